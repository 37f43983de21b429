//! The mixed workload, which looks for faults where features meet.
//!
//! A mixed run has all client features, Hadoop clients and direct I/O. It adds:
//!
//! - Writers that leave unflushed bytes and die, followed by a power failure that damages all datanodes alike.
//! - An `administrator`, who decommissions, balances, lowers replication factors, and botches copies of disks.
//!   The administrator also changes `acls` and `links`, creates names in `bursts`, writes S3 `objects`, and enters
//!   safe mode for a moment.
//! - The guarded `rewrites` with which a mount commits.
//! - [`erasure`] coding of the files of all clients.
//! - The `expiry` of a file during its download.
//! - Lifecycle rules under wrong [`clocks`], and [`restores`] of older and newer backups.
//! - S3 [`versions`] and their locks.
//! - Random writes as [`patches`], and locks on files.
//! - Server-side copies on nearly full disks, whose [`space`] automatic work must not use up.
//! - Delegation [`tokens`], if the run is secured.
//! - Final checks of reserved space and of the replicas that a concatenation gets.

mod acls;
mod administrator;
mod bursts;
pub mod clocks;
pub mod deputies;
pub mod erasure;
pub(super) mod expiry;
pub mod history;
mod links;
mod objects;
pub mod patches;
pub mod restores;
mod rewrites;
pub mod space;
pub mod tokens;
pub mod versions;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use doldam_client::{Client, ClientError, ConcatOptions};
use doldam_runtime::random::{Random, SeededRandom};
use doldam_runtime::tasks::with_causes;
use futures::future::join;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use self::administrator::Administrator;
use super::Violation;
use super::disk::{Faults, Journal};
use super::oracle::content::{ContentId, bytes_of};
use super::settings::pick;
use super::world::World;
use crate::invariant::stripes_protect_data::SealedStripes;

/// The machine from which the administrator works.
pub const MACHINE: &str = "adm";
/// The invariant that reserved space is counted while a file is open, and released when its write ends.
pub const RESERVATIONS: &str = "reservations follow the writes";
/// The invariant that a healthy cluster gives a file the replicas that it asks for, and reports a file with fewer.
pub const REPLICATION: &str = "files get their replicas";
/// The maximum number of power failures that follow a writer's death. With more, the cluster would rarely work.
const POWER_CUTS_MAX: usize = 3;
/// The delay of each sync on a slow datanode. The syncs of one block together exceed the clients' write timeout.
const SLOW_SYNC: Duration = Duration::from_millis(2500);

/// The state of the mixed workload.
#[derive(Debug, Default)]
pub struct Mixed {
    /// The stripes that were sealed.
    pub stripes: SealedStripes,
    /// Whether the snapshot [`erasure::SNAPSHOT`] exists.
    pub has_cold_snapshot: Cell<bool>,
    /// The files that are converted before the faults.
    pub archive: erasure::Archive,
    /// The keys of an encrypted run.
    pub encryption: super::encryption::Encryption,
    /// The delegation tokens of a secured run.
    pub tokens: tokens::Tokens,
    grants: acls::Grants,
    bursts: bursts::Bursts,
    links: links::Links,
    objects: objects::Objects,
    rewrites: rewrites::Rewrites,
    writer_died: Notify,
    /// The ids of the replica files that a botched copy has created.
    forged: RefCell<BTreeSet<u64>>,
}

impl Mixed {
    /// Reports that a writer has died, so that a power failure may follow.
    pub(super) fn writer_died(&self) {
        self.writer_died.notify_waiters();
    }

    /// Returns whether the file with this id was created by a botched copy.
    pub fn is_forged(&self, file: u64) -> bool {
        self.forged.borrow().contains(&file)
    }

    pub(super) fn has_forged(&self) -> bool {
        !self.forged.borrow().is_empty()
    }
}

/// Returns new content for a streamed file. In a mixed run it sometimes ends with zeros, like data that was lost.
pub(super) fn new_bytes(world: &World, chance: &SeededRandom, size: u64) -> Vec<u8> {
    let mut bytes = bytes_of(ContentId((1 << 62) + chance.below(1 << 60)), size);
    if world.settings.is_mixed && chance.below(8) == 0 {
        // The start stays random, so that different writes remain distinct.
        bytes.iter_mut().skip(16).for_each(|byte| *byte = 0);
    }
    bytes
}

/// Returns how many bytes a writer writes between its last sync and its death.
pub(super) fn unflushed_bytes(chance: &SeededRandom) -> u64 {
    70_000 + chance.below(100_000)
}

/// Runs the administrator and the power failures until the faults end.
pub async fn run(world: &World) {
    if world.settings.is_mixed {
        join(Box::pin(Administrator::new(world, 0).work()), cut_power_after_deaths(world)).await;
    }
}

async fn cut_power_after_deaths(world: &World) {
    let (chance, mut cuts) = (world.chance("power cuts"), 0);
    while world.is_injecting_faults.get() && cuts < POWER_CUTS_MAX {
        if timeout(Duration::from_secs(1), world.mixed.writer_died.notified()).await.is_err() {
            continue;
        }
        // Sometimes lease recovery has begun.
        sleep(Duration::from_millis(pick(&chance, &[3, 3, 3, 8, 300]))).await;
        if world.is_injecting_faults.get() {
            let journal =
                pick(&chance, &[Journal::Ordered, Journal::Writeback, Journal::Writeback]);
            world.trace.line("world", format_args!("all datanodes lose power: {journal:?}"));
            world.cut_power_of_datanodes(journal, Duration::from_millis(chance.below(2000)));
            cuts += 1;
        }
    }
}

/// Returns all datanodes to service and stops the balancer.
pub(super) async fn settle(world: &World, deadline: Instant) -> Result<(), Violation> {
    if !world.settings.is_mixed {
        return Ok(());
    }
    Box::pin(Administrator::new(world, 1).undo(deadline)).await
}

/// Checks in a healthy cluster that open files are accounted for, and that a concatenation gets all its replicas.
pub(super) async fn write_last(world: &World, client: &Client) -> Result<(), Violation> {
    if !world.settings.is_mixed {
        return Ok(());
    }
    if world.settings.is_secured {
        Box::pin(tokens::check_last(world)).await?;
    }
    let checks = async {
        world.mixed.archive.read(world, client).await?;
        client.mkdir("/last", true).await?;
        let violation = delete_open_file(world, client).await?.or(concat(world, client).await?);
        client.delete("/last", true).await?;
        Ok(violation)
    };
    let failed =
        |error: ClientError| Violation::new("a healthy cluster takes files", with_causes(&error));
    Box::pin(checks).await.map_err(failed)?.map_or(Ok(()), Err)
}

/// Runs the phases that come last, because the oracles of the clients know nothing of restores.
pub(super) async fn check_clocks_and_restores(
    world: &World,
    client: &Client,
) -> Result<(), Violation> {
    // Certificates need true clocks.
    if !world.settings.is_mixed || world.settings.is_secured {
        return Ok(());
    }
    Box::pin(deputies::check(world, client)).await?;
    Box::pin(clocks::check(world, client)).await?;
    Box::pin(history::check(world, client)).await?;
    Box::pin(versions::check(world, client)).await?;
    Box::pin(patches::check(world, client)).await?;
    Box::pin(restores::check(world, client)).await?;
    crate::invariant::check(world)
}

/// Opens a file that asks for more replicas than there are datanodes, and deletes it while it is open.
async fn delete_open_file(
    world: &World,
    client: &Client,
) -> Result<Option<Violation>, ClientError> {
    let (path, replication) = ("/last/open", world.settings.datanodes as u32 + 1);
    let mut writer = client.create(path).replication(replication).open().await?;
    let _ = writer.write_all(b"open").await; // `flush` returns the error again.
    writer.flush().await?;
    let open = client.cluster_status().await?.open_files;
    client.delete(path, false).await?;
    let deleted = client.cluster_status().await?.open_files;
    let promise = if open.under_replicated_paths != [path] {
        REPLICATION
    } else if open.reserved == 0 || deleted.reserved > 0 {
        RESERVATIONS
    } else {
        return Ok(None);
    };
    Ok(Some(Violation::new(promise, format!("open: {open:?}, deleted: {deleted:?}"))))
}

/// Appends a file with one replica to an empty file that asks for three, while one datanode is slow.
async fn concat(world: &World, client: &Client) -> Result<Option<Violation>, ClientError> {
    let (source, target) = ("/last/source", "/last/target");
    let mut writer = client.create(source).replication(1).open().await?;
    let _ = writer.write_all(&bytes_of(ContentId(1 << 61), 50_000)).await; // `close` returns the error again.
    writer.close().await?;
    client.create(target).replication(3).open().await?.close().await?;
    let slow = 1 + world.chance("slow datanode").below(world.settings.datanodes as u64) as usize;
    let machine = std::sync::Arc::clone(&world.servers.borrow()[slow].machine);
    machine.set_faults(Faults { slow: SLOW_SYNC, ..Faults::default() });
    let joined = client.concat(target, &[source], ConcatOptions::default()).await;
    machine.set_faults(Faults::default());
    let joined = joined?;
    Ok((joined.under_replicated_blocks > 0)
        .then(|| Violation::new(REPLICATION, format!("{joined:?}"))))
}
