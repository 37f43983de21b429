//! Server-side copies on nearly full disks, while the balancer and erasure coding work.
//!
//! The oracle reads the disks, where hard links have one file id, and writes like any client.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use doldam_client::{Client, ClientError, CopyOptions, ErasureOptions, Scheme, WriteReport};
use doldam_runtime::disk::Disk;
use doldam_runtime::random::{Random, SeededRandom};
use doldam_runtime::tasks::with_causes;
use tokio::time::{Instant, sleep};

use crate::invariant::replica_copies;
use crate::simulation::Violation;
use crate::simulation::convergence::{HEALING_MAX, retry, until_healthy};
use crate::simulation::disk::Faults;
use crate::simulation::oracle::content::{ContentId, bytes_of};
use crate::simulation::process::Incarnation;
use crate::simulation::settings::{DATANODE_RESERVE_BYTES, pick};
use crate::simulation::world::World;

/// The guarantee that automatic work never fills the disks so far that a write fails or lacks a replica.
pub const ROOM: &str = "automatic work leaves room for clients";
/// The guarantee that balancing and conversion leave no more bytes on the disks than they found.
pub const NO_GROWTH: &str = "automatic work does not multiply copies";
/// The guarantee that the reported used space is what the replicas take on the disks.
pub const COUNTED_ONCE: &str = "shared bytes count once";
const DIRECTORY: &str = "/space";
/// The smallest block that a copy shares.
const BLOCK_BYTES: u64 = 128 << 10;
/// The time in which the namenode learns of a change on a disk.
const SPACE_KNOWN: Duration = Duration::from_secs(12);
/// The time in which the source of a finished move is deleted.
const MOVES_END: Duration = Duration::from_secs(30);
/// The number of writes while the disks are nearly full, and the pause after each.
const WRITES: u64 = 10;
const WRITE_PAUSE: Duration = Duration::from_millis(700);
const WATCH_INTERVAL: Duration = Duration::from_millis(10);

struct Trial<'a> {
    world: &'a World,
    client: &'a Client,
    chance: SeededRandom,
}

/// Runs the scenario in a healthy cluster, and leaves it healthy.
pub(in crate::simulation) async fn check(world: &World, client: &Client) -> Result<(), Violation> {
    let trial = Trial { world, client, chance: world.chance("space") };
    retry(async || client.mkdir(DIRECTORY, true).await).await?;
    trial.set_policy(Scheme::Replicated).await?;
    let files = trial.write_files().await?;
    if trial.chance.below(2) == 0 {
        // Start-up must find the links again.
        let datanode = trial.chance.below(world.settings.datanodes as u64) as usize;
        world.kill(1 + datanode, true, Duration::ZERO);
    }
    trial.heal().await?;
    trial.fill_disks();
    sleep(SPACE_KNOWN).await;
    trial.check_used().await?;
    let before = bytes_on_disks(world);

    Box::pin(trial.write_during_automatic_work()).await?;
    retry(async || client.stop_balance().await).await?;
    (0..world.settings.datanodes).for_each(|datanode| trial.set_room(datanode, None));
    trial.heal().await?;
    until_no_more_than(world, before).await?;
    trial.check_used().await?;
    for (path, bytes) in files {
        if retry(async || client.read(&path).await).await? != bytes {
            return Err(Violation::new("acknowledged files are read", path));
        }
    }
    retry(async || client.delete(DIRECTORY, true).await).await?;
    trial.heal().await
}

/// Waits for the balancer's last moves to delete their sources, which a healthy cluster may still list.
async fn until_no_more_than(world: &World, before: u64) -> Result<(), Violation> {
    let deadline = Instant::now() + MOVES_END;
    loop {
        let after = bytes_on_disks(world);
        if after <= before {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Violation::new(NO_GROWTH, format!("{before} bytes became {after}")));
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Returns the total length of the replicas on all disks. Those with the same file and length count once.
fn bytes_on_disks(world: &World) -> u64 {
    let mut stored = BTreeMap::new();
    for (name, copies) in replica_copies(world) {
        let length: u64 = name.rsplit('_').next().and_then(|last| last.parse().ok()).unwrap();
        for copy in copies {
            let record = copy.record.map(|record| record.start);
            stored.insert((copy.server, copy.file, record, length), length);
        }
    }
    stored.values().sum()
}

impl Trial<'_> {
    async fn heal(&self) -> Result<(), Violation> {
        until_healthy(self.world, self.client, Instant::now() + HEALING_MAX).await
    }

    async fn set_policy(&self, scheme: Scheme) -> Result<(), Violation> {
        let options = ErasureOptions::default().after(Duration::ZERO);
        retry(async || self.client.set_erasure_policy(DIRECTORY, scheme, options).await).await
    }

    async fn write(
        &self,
        path: &str,
        bytes: &[u8],
        block_bytes: u64,
    ) -> Result<WriteReport, ClientError> {
        self.world.contents.borrow_mut().knows(bytes, block_bytes);
        let create = self.client.create(path).overwrite(true).block_bytes(block_bytes);
        let mut writer = create.replication(3).open().await?;
        writer.write_chunk(bytes).await?;
        writer.close().await
    }

    /// Writes two files, and makes copies of the second and of its copies. Returns the first file and the last copy.
    async fn write_files(&self) -> Result<[(String, Vec<u8>); 2], Violation> {
        let path = |number: u64| format!("{DIRECTORY}/f{number}");
        let content = |number| bytes_of(ContentId((1 << 55) + number), 2 * BLOCK_BYTES);
        for number in 0..2 {
            retry(async || self.write(&path(number), &content(number), BLOCK_BYTES).await).await?;
        }
        let last = 8 + self.chance.below(6);
        for number in 2..=last {
            let source = path(1 + self.chance.below(number - 1));
            let options = || CopyOptions { overwrite: true, ..CopyOptions::default() };
            retry(async || self.client.copy(&source, path(number), options()).await).await?;
        }
        Ok([(path(0), content(0)), (path(last), content(1))])
    }

    /// Leaves each datanode between three blocks and a few stripes of free space. One may keep an empty disk.
    fn fill_disks(&self) {
        let datanodes = self.world.settings.datanodes;
        // Two data directories both report the free space of the machine's only disk.
        let least = if self.world.settings.folders == 1 { 3 } else { 8 };
        let most = pick(&self.chance, &[least, least, 8, 16]);
        let spared = self.chance.below(3 * datanodes as u64) as usize;
        for datanode in (0..datanodes).filter(|datanode| *datanode != spared) {
            let blocks = least + self.chance.below(most - least + 1);
            // Work that takes every whole block must sometimes leave too little for a client's smaller one.
            let room = blocks * BLOCK_BYTES + self.chance.below(BLOCK_BYTES / 2);
            self.set_room(datanode, Some(DATANODE_RESERVE_BYTES + room));
        }
    }

    fn set_room(&self, datanode: usize, room: Option<u64>) {
        let faults = Faults { room, regains_room: true, ..Faults::default() };
        self.world.servers.borrow()[1 + datanode].machine.set_faults(faults);
    }

    /// Starts the balancer, conversion or both, and checks that a client can still write blocks of the default size.
    async fn write_during_automatic_work(&self) -> Result<(), Violation> {
        let work = self.chance.below(4);
        if work != 0 {
            self.set_policy(Scheme::Rs22).await?;
        }
        if work < 2 {
            retry(async || self.client.start_balance(1, None).await).await?;
        }
        // Replacing one file would fill history, and a writer waits for its eviction instead of failing.
        let written = format!("{DIRECTORY}/written");
        retry(async || self.client.mkdir(&written, true).await).await?;
        let fails_over_after = self.chance.below(3 * WRITES);
        for number in 0..WRITES {
            let bytes = bytes_of(ContentId((1 << 55) + 100 + number), 100);
            let report = self.write(&format!("{written}/{number}"), &bytes, BLOCK_BYTES / 2).await;
            let report = report.map_err(|error| Violation::new(ROOM, with_causes(&error)))?;
            if report.under_replicated_blocks > 0 {
                return Err(Violation::new(ROOM, format!("too few replicas: {report:?}")));
            }
            if number == fails_over_after {
                let leader = self.world.settings.server_of(self.world.group.last_leader());
                self.world.kill(leader, false, Duration::ZERO);
                sleep(SPACE_KNOWN).await;
            }
            self.watch_room(WRITE_PAUSE).await?;
        }
        retry(async || self.client.delete(&written, true).await).await.map(drop)
    }

    /// Checks for `time` that each disk has room for a client's block. A write needs only some, and is retried.
    async fn watch_room(&self, time: Duration) -> Result<(), Violation> {
        let (end, process) = (Instant::now() + time, Incarnation::new("operator", 1));
        let free_on = |datanode: usize| {
            let disk = self.world.servers.borrow()[1 + datanode].machine.disk_of(&process);
            let space = disk.space(Path::new("/")).expect("every disk has a root");
            space.available.saturating_sub(DATANODE_RESERVE_BYTES)
        };
        while Instant::now() < end {
            let free: Vec<u64> = (0..self.world.settings.datanodes).map(free_on).collect();
            if free.iter().any(|free| *free < BLOCK_BYTES / 2) {
                return Err(Violation::new(
                    ROOM,
                    format!("the datanodes have {free:?} bytes free"),
                ));
            }
            sleep(WATCH_INTERVAL).await;
        }
        Ok(())
    }

    async fn check_used(&self) -> Result<(), Violation> {
        let deadline = Instant::now() + SPACE_KNOWN;
        loop {
            let reported = retry(async || self.client.report().await).await?.used;
            let stored = bytes_on_disks(self.world);
            if reported == stored {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let what = format!("{reported} bytes are reported, and the disks hold {stored}");
                return Err(Violation::new(COUNTED_ONCE, what));
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
}
