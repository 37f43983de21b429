//! Open files that a snapshot holds. Each is synced, flushed further and snapshotted. It is then deleted, replaced or
//! left alone, and its writer dies or gives up. Whatever follows, the snapshot must keep the synced bytes.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::time::Duration;

use doldam_client::{Client, ClientError, FileWriter};
use doldam_runtime::random::{Random, SeededRandom};
use doldam_runtime::tasks::with_causes;
use tokio::time::{Instant, sleep};

use super::convergence::{HEALING_MAX, retry};
use super::oracle::content::{ContentId, bytes_of};
use super::oracle::tree::snapshot_path;
use super::process::Incarnation;
use super::settings::pick;
use super::world::World;
use super::{Violation, hadoop};

/// The guarantee that this module checks.
pub const KEPT: &str = "a snapshot keeps the synced bytes of an open file";
/// The directory that has one subdirectory for each file.
pub const DIRECTORY: &str = "/held";
/// The machine of the writers.
pub const MACHINE: &str = "held";
/// The time in which a lease expires and its file is recovered.
pub(super) const RECOVERY_MAX: Duration = Duration::from_secs(40);
const SNAPSHOT: &str = "s";
/// The maximum number of files that are written during the faults.
const FILES_MAX: usize = 4;

/// The snapshots that were requested and not deleted since.
#[derive(Debug, Default)]
pub struct HeldFiles {
    started: Cell<u64>,
    snapshots: RefCell<Vec<Held>>,
}

#[derive(Debug, Clone)]
struct Held {
    number: u64,
    /// The length at which the file was closed before it was opened again, or 0.
    closed: usize,
    synced: usize,
    flushed: usize,
    /// Whether the snapshot is known to exist.
    exists: bool,
}

impl HeldFiles {
    /// Returns the paths of the snapshots that are known to exist.
    pub(super) fn snapshot_paths(&self) -> Vec<String> {
        let snapshots = self.snapshots.borrow();
        let known = snapshots.iter().filter(|held| held.exists);
        known.map(|held| snapshot_path(&held.directory(), SNAPSHOT)).collect()
    }
}

/// Writes files until the faults end. Any step may fail.
pub(super) async fn run(world: &World) {
    let chance = world.chance(MACHINE);
    for _ in (0..FILES_MAX).filter(|_| world.settings.has_outages()) {
        let pause = world.settings.trouble / FILES_MAX as u32;
        sleep(Duration::from_millis(chance.below(2 * pause.as_millis() as u64))).await;
        if !world.is_injecting_faults.get() {
            return;
        }
        if let Err(why) = Box::pin(hold(world)).await {
            world.trace.line(MACHINE, format_args!("{why}"));
        }
    }
}

/// Writes one file, and returns its path in the snapshot.
pub(super) async fn hold(world: &World) -> Result<String, String> {
    let number = world.held.started.replace(world.held.started.get() + 1);
    let chance = world.chance(&format!("{MACHINE} {number}"));
    let closed = pick(&chance, &[0, 0, 5000, 65_536, 100_000]);
    let synced = (closed + pick(&chance, &[0, 1000, 70_000])).max(1);
    let flushed = synced + pick(&chance, &[0, 1000, 1000, 70_000]);
    let held = Held { number, closed, synced, flushed, exists: false };
    let process = Incarnation::new(MACHINE, number);
    let client = world.connect_process(&process, world.settings.addresses_for(0)).await;
    let client = client.map_err(|error| with_causes(&error))?;
    held.write(world, &client, &chance).await.map_err(|error| with_causes(&*error))?;
    if chance.below(3) > 0 {
        world.trace.line(MACHINE, format_args!("is killed"));
        process.die();
        world.network.drop_process(&process, true);
    }
    world.mixed.writer_died();
    Ok(held.path_in_snapshot())
}

/// Checks all snapshots in a cluster without faults, and deletes those that have lost unsynced bytes.
pub(super) async fn settle(world: &World, client: &Client) -> Result<(), Violation> {
    for held in world.held.snapshots.take() {
        let path = held.path_in_snapshot();
        if !held.exists && retry(async || client.try_stat(&path).await).await?.is_none() {
            continue;
        }
        let may_be_lost = world.memory_lost.get() || world.may_have_failed_sync.get();
        let wait_max = if may_be_lost { RECOVERY_MAX } else { HEALING_MAX };
        match held.read(client, held.flushed, wait_max).await {
            Ok(()) => world.held.snapshots.borrow_mut().push(Held { exists: true, ..held }),
            Err(_) if may_be_lost => {
                let bytes = retry(async || client.read(&path).await).await;
                let bytes =
                    bytes.map_err(|it| Violation::new(KEPT, format!("{held:?}: {}", it.what)))?;
                if bytes.len() < held.synced || !held.bytes().starts_with(&bytes) {
                    return Err(Violation::new(KEPT, format!("{} bytes of {held:?}", bytes.len())));
                }
                retry(async || held.delete_snapshot(client).await).await?;
            }
            Err(violation) => return Err(violation),
        }
    }
    Ok(())
}

/// Checks all snapshots once more, and deletes them and the files.
pub(super) async fn clear(world: &World, client: &Client) -> Result<(), Violation> {
    settle(world, client).await?;
    for held in world.held.snapshots.take() {
        retry(async || held.delete_snapshot(client).await).await?;
    }
    retry(async || unless_absent(client.delete(DIRECTORY, true).await)).await
}

fn unless_absent(result: Result<(), ClientError>) -> Result<(), ClientError> {
    result.or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })
}

impl Held {
    fn directory(&self) -> String {
        format!("{DIRECTORY}/{}", self.number)
    }

    fn path(&self) -> String {
        format!("{}/f", self.directory())
    }

    fn path_in_snapshot(&self) -> String {
        format!("{}/f", snapshot_path(&self.directory(), SNAPSHOT))
    }

    fn bytes(&self) -> Vec<u8> {
        bytes_of(ContentId((1 << 58) + self.number), self.flushed as u64)
    }

    async fn write(
        &self,
        world: &World,
        client: &Client,
        chance: &SeededRandom,
    ) -> Result<(), Box<dyn Error>> {
        let path = self.path();
        let bytes = self.bytes();
        let parts = [(self.closed..self.synced, true), (self.synced..self.flushed, false)];
        let create = client.create(&path).parents(true).replication(pick(chance, &[1, 2, 3]));
        let mut writer: FileWriter =
            create.block_bytes(world.settings.stream_block_bytes()).open().await?;
        writer.write_chunk(&bytes[..self.closed]).await?;
        if world.settings.has_hadoop && chance.below(2) == 0 {
            writer.close().await?;
            let hadoop = hadoop::client(world);
            let mut writer = hadoop.append(&path).await?;
            for (part, syncs) in parts.into_iter().filter(|(part, _)| !part.is_empty()) {
                writer.write(&bytes[part]).await?;
                writer.flush(syncs).await?;
            }
            return Ok(self.snapshot(world, client, chance).await?);
        }
        if self.closed > 0 {
            writer.close().await?;
            writer = client.append(&path).open().await?;
        }
        for (part, syncs) in parts {
            writer.write_chunk(&bytes[part]).await?;
            if syncs { writer.sync().await } else { writer.flush().await }?;
        }
        Ok(self.snapshot(world, client, chance).await?)
    }

    /// Takes the snapshot, and then deletes the open file, replaces it or leaves it.
    async fn snapshot(
        &self,
        world: &World,
        client: &Client,
        chance: &SeededRandom,
    ) -> Result<(), ClientError> {
        let created = client.create_snapshot(self.directory(), SNAPSHOT).await;
        let held = Self { exists: created.is_ok(), ..self.clone() };
        world.trace.line(MACHINE, format_args!("{held:?}"));
        world.held.snapshots.borrow_mut().push(held);
        created?;
        match chance.below(4) {
            0 | 1 => client.delete(self.path(), false).await,
            2 => {
                let other = format!("{}/other", self.directory());
                client.write(&other, b"").await?;
                client.rename(other, self.path(), true).await
            }
            _ => Ok(()),
        }
    }

    /// Waits until the snapshot returns the first `length` bytes.
    async fn read(
        &self,
        client: &Client,
        length: usize,
        within: Duration,
    ) -> Result<(), Violation> {
        let deadline = Instant::now() + within;
        loop {
            let read =
                async { client.open(self.path_in_snapshot()).await?.read_at(0, length).await };
            let what = match read.await {
                Ok(bytes) if bytes == self.bytes()[..length] => return Ok(()),
                Ok(bytes) => format!("it returns {} other bytes", bytes.len()),
                Err(error) if Instant::now() >= deadline => with_causes(&error),
                Err(_) => {
                    sleep(Duration::from_secs(5)).await;
                    continue;
                }
            };
            return Err(Violation::new(KEPT, format!("{length} bytes of {self:?}: {what}")));
        }
    }

    async fn delete_snapshot(&self, client: &Client) -> Result<(), ClientError> {
        unless_absent(client.delete_snapshot(self.directory(), SNAPSHOT).await)
    }
}
