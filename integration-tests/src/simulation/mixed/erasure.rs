//! Erasure coding in the mixed workload.
//!
//! During the faults, the administrator changes the policy of the root, so the files of all clients are converted back
//! and forth under their oracles. An [`Archive`] is converted beforehand, so that every fault meets sealed stripes.
//! Random faults rarely hit a given step of a conversion. So in the healthy cluster, [`check_step`] also injects one
//! fault at each step, while a client changes the file.

use std::cell::RefCell;
use std::time::Duration;

use doldam_client::{Client, ClientError, ErasureOptions, FsckFile, Scheme, StripeState};
use doldam_runtime::random::{Random, SeededRandom};
use doldam_runtime::tasks::with_causes;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep};

use super::MACHINE;
use crate::simulation::convergence::{HEALING_MAX, retry, until_healthy};
use crate::simulation::disk::Journal;
use crate::simulation::oracle::content::{ContentId, bytes_of};
use crate::simulation::settings::pick;
use crate::simulation::world::World;
use crate::simulation::{Violation, schedule};

/// The guarantee that this module checks.
pub const CONVERTED: &str = "converted files are read";
/// The states of a stripe in which a fault is injected.
pub(in crate::simulation) const STEPS: [StripeState; 4] =
    [StripeState::Encoding, StripeState::Encoded, StripeState::Sealed, StripeState::Dissolving];
/// The snapshot that [`check_step`] may take.
pub const SNAPSHOT: &str = "/cold/.snapshot/s";
const DIRECTORY: &str = "/cold";
const PATH: &str = "/cold/f";
const BLOCK_BYTES: u64 = 64 << 10;
/// How long a cluster without faults may take to convert the archive.
const ARCHIVE_MAX: Duration = Duration::from_secs(20);
/// The number of the client that writes the archive. The administrator's clients on the same machine count from 0.
const ARCHIVIST: u64 = 1 << 40;
/// The only datanode that is ever decommissioned.
const LEAVING: &str = "dn0:8030";

fn at_once() -> ErasureOptions {
    ErasureOptions::default().after(Duration::ZERO)
}

/// Sets or removes the policy of the root.
pub(super) async fn change_policy(
    client: &Client,
    chance: &SeededRandom,
) -> Result<(), ClientError> {
    match chance.below(8) {
        0 | 1 => client.unset_erasure_policy("/").await,
        // Two racks cannot hold five blocks with at most two in each.
        2 | 3 => {
            client.set_erasure_policy("/", Scheme::Rs32, at_once().ignore_topology(true)).await
        }
        _ => client.set_erasure_policy("/", Scheme::Rs22, at_once()).await,
    }
}

/// Checks that no conversion of `file` is due, and that each of its stripes has its full margin.
pub(in crate::simulation) fn check_settled(file: &FsckFile) -> Result<(), String> {
    let is_settled = file.erasure.as_ref().is_none_or(|erasure| {
        erasure.pending_bytes == 0
            && erasure.misplaced_stripes == 0
            && erasure.stripes.iter().all(|stripe| {
                stripe.margin == Some(stripe.scheme.parity_blocks() as u32)
                    && stripe.members.iter().all(|member| member.replicas.len() == 1)
            })
    });
    if is_settled { Ok(()) } else { Err(format!("{} has {:?}", file.path, file.erasure)) }
}

/// Files that are converted before the faults begin, and must be readable after them.
#[derive(Debug, Default)]
pub struct Archive(RefCell<Vec<(String, Vec<u8>)>>);

impl Archive {
    /// Writes the files, and waits until they are converted. A part of them follows the policy of the root.
    pub(in crate::simulation) async fn create(&self, world: &World) -> Result<(), Violation> {
        let connect =
            async || world.connect_from(MACHINE, ARCHIVIST, world.settings.addresses_for(0)).await;
        let client = retry(connect).await?;
        for (number, directory) in (0..).zip(["/archive", "/archive/fixed"]) {
            let bytes = bytes_of(ContentId((1 << 59) + number), 6 * BLOCK_BYTES);
            let path = format!("{directory}/f");
            world.contents.borrow_mut().knows(&bytes, BLOCK_BYTES);
            retry(async || client.mkdir(directory, true).await).await?;
            retry(async || client.write(&path, &bytes).await).await?;
            self.0.borrow_mut().push((path, bytes));
        }
        for directory in ["/", "/archive/fixed"] {
            retry(async || client.set_erasure_policy(directory, Scheme::Rs22, at_once()).await)
                .await?;
        }
        let deadline = Instant::now() + ARCHIVE_MAX;
        while retry(async || client.erasure_usage("/").await).await?.coded_bytes < 12 * BLOCK_BYTES
        {
            if Instant::now() >= deadline {
                return Err(Violation::new(CONVERTED, "the archive is not converted"));
            }
            sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }

    /// Reads all files. Wrong bytes are reported as a violation.
    pub(in crate::simulation) async fn read(
        &self,
        world: &World,
        client: &Client,
    ) -> Result<(), ClientError> {
        let files = self.0.borrow().clone();
        for (path, bytes) in files {
            if client.read(&path).await? != bytes {
                world.probes.report(Violation::new(CONVERTED, format!("{path} has other bytes")));
            }
        }
        Ok(())
    }
}

struct Trial<'a> {
    world: &'a World,
    client: &'a Client,
    chance: SeededRandom,
}

/// Converts a file, and injects a fault when one of its stripes reaches `step`.
pub(in crate::simulation) async fn check_step(
    world: &World,
    client: &Client,
    step: StripeState,
) -> Result<(), Violation> {
    let trial = Trial { world, client, chance: world.chance(&format!("{step:?}")) };
    let heal = || until_healthy(world, client, Instant::now() + HEALING_MAX);
    let set =
        |scheme| retry(async move || client.set_erasure_policy(DIRECTORY, scheme, at_once()).await);
    let all = bytes_of(ContentId((1 << 60) + step as u64), 6 * BLOCK_BYTES + 100);
    // The last two blocks form a split stripe, if the run has shrunk the limit for that.
    let written = 3 * BLOCK_BYTES as usize + 40_000;
    retry(async || client.mkdir(DIRECTORY, true).await).await?;
    set(Scheme::Replicated).await?;
    retry(async || trial.write(&all[..written], 0).await).await?;
    set(Scheme::Rs22).await?;
    if step == StripeState::Dissolving {
        heal().await?;
        set(Scheme::Replicated).await?;
    }
    trial.until(step).await?;
    trial.inject_fault();
    let (length, has_snapshot) = Box::pin(trial.change(&all, written)).await?;
    heal().await?;
    retry(async || client.recommission(LEAVING).await).await?;

    let file = retry(async || client.explain(PATH, 0, 8).await).await?;
    let last_stripe = file.erasure.and_then(|mut erasure| erasure.stripes.pop());
    let holders =
        last_stripe.as_ref().map_or(&file.blocks[0].replicas, |it| &it.members[0].replicas);
    let is_holder =
        |server: &usize| holders[0].address == world.settings.topology.address(server - 1);
    world.kill(
        (1..=world.settings.datanodes).find(is_holder).unwrap(),
        true,
        Duration::from_secs(5),
    );
    let snapshot = has_snapshot.then_some(("/cold/.snapshot/s/f", written));
    for (path, length) in snapshot.into_iter().chain([(PATH, length)]) {
        let found = client.read(path).await.map_err(|error| with_causes(&error));
        if found.as_deref() != Ok(&all[..length]) {
            let what =
                format!("{step:?}: {path} has {:?} of {length} bytes", found.map(|it| it.len()));
            return Err(Violation::new(CONVERTED, what));
        }
    }
    if has_snapshot {
        retry(async || client.delete_snapshot(DIRECTORY, "s").await).await?;
        world.mixed.has_cold_snapshot.set(false);
        heal().await?;
    }
    retry(async || client.delete(DIRECTORY, true).await).await?;
    heal().await
}

impl Trial<'_> {
    /// Makes `bytes` the file's content, and keeps the first `kept` bytes that it has.
    async fn write(&self, bytes: &[u8], kept: usize) -> Result<(), ClientError> {
        self.world.contents.borrow_mut().knows(bytes, BLOCK_BYTES);
        let mut writer = if kept == 0 {
            self.client.create(PATH).overwrite(true).block_bytes(BLOCK_BYTES).open().await?
        } else {
            self.client.append(PATH).open().await?
        };
        let from = writer.length() as usize;
        let _ = writer.write_all(&bytes[from..]).await; // `close` returns the error again.
        writer.close().await.map(drop)
    }

    /// Waits until the file's latest stripe has reached `step`, and then for a random moment.
    async fn until(&self, step: StripeState) -> Result<(), Violation> {
        let deadline = Instant::now() + HEALING_MAX;
        loop {
            let erasure = retry(async || self.client.explain(PATH, 0, 8).await).await?.erasure;
            let state = erasure.as_ref().and_then(|it| it.stripes.last()).map(|it| it.state);
            if state.map_or(step == StripeState::Dissolving, |state| state >= step) {
                sleep(Duration::from_millis(self.chance.below(30))).await;
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(Violation::new(CONVERTED, format!("never {step:?}: {erasure:?}")));
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    fn inject_fault(&self) {
        let (world, chance) = (self.world, &self.chance);
        let down = Duration::from_millis(pick(chance, &[0, 2000, 12_000]));
        match chance.below(5) {
            0 | 1 => world.kill(world.settings.server_of(world.group.last_leader()), true, down),
            2 => world.cut_power_of_datanodes(Journal::Writeback, down),
            3 => world.kill(1 + chance.below(world.settings.datanodes as u64) as usize, true, down),
            _ => schedule::flip(world, chance, ""),
        }
    }

    /// Changes the file, which has the first `length` bytes of `all`, or the cluster. Returns the new length, and
    /// whether a snapshot has the old content.
    async fn change(&self, all: &[u8], length: usize) -> Result<(usize, bool), Violation> {
        let (client, has_snapshot) = (self.client, self.chance.below(2) == 0);
        if has_snapshot {
            let create = async || match client.try_stat(SNAPSHOT).await? {
                None => client.create_snapshot(DIRECTORY, "s").await.map(drop),
                Some(_) => Ok(()),
            };
            retry(create).await?;
            self.world.mixed.has_cold_snapshot.set(true);
        }
        let length = match self.chance.below(4) {
            0 => {
                // The remaining datanodes are too few for a stripe of `rs-3-2`.
                retry(async || client.set_erasure_policy("/", Scheme::Rs22, at_once()).await)
                    .await?;
                retry(async || client.decommission(LEAVING, false).await).await.map(|_| length)?
            }
            1 => retry(async || self.write(all, length).await).await.map(|()| all.len())?,
            _ => {
                let cut = pick(&self.chance, &[100, BLOCK_BYTES, 3 * BLOCK_BYTES + 7]);
                self.world.contents.borrow_mut().knows(&all[..cut as usize], BLOCK_BYTES);
                retry(async || client.truncate(PATH, cut).await).await.map(|_| cut as usize)?
            }
        };
        Ok((length, has_snapshot))
    }
}
