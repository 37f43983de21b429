//! Adds and drains data directories while the datanode keeps serving.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::access::Mode;
use doldam_runtime::limit::Limit;
use doldam_runtime::tasks::{run_blocking, with_causes};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::backups;
use crate::blocks::disk_keys::NEEDS_SECURITY;
pub(crate) use crate::blocks::disks::Origin;
use crate::blocks::format::version_file::DirectoryIdentity;
use crate::blocks::volume::Volume;
use crate::blocks::volume::service::Obstacle;
use crate::node::Node;
use crate::node::security::identity_dirs;
use crate::workers::key_keeper::until_recoverable;

/// The pause between two passes over a draining directory.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of inventory entries per step. It limits the packed replicas in memory to 16 MiB.
const SLICE: Limit = Limit::new("datanode.drain_slice", 256);
/// The maximum number of blocks that an obstacle names.
const BLOCKS_NAMED_MAX: usize = 5;

/// Runs one change of the data directories on a blocking thread. Dropping the future does not interrupt it.
async fn change<T: Send + 'static>(
    node: &Arc<Node>,
    work: impl FnOnce(&Node) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let alone = Arc::clone(&node.store.disks.changing).lock_owned().await;
    let node = Arc::clone(node);
    let changed = run_blocking(move || {
        let _alone = alone;
        work(&node)
    });
    changed.await.map_err(|panicked| panicked.to_string())?
}

/// Puts the directory `path` into service.
pub(crate) async fn add(
    node: &Arc<Node>,
    path: PathBuf,
    origin: Origin,
) -> Result<Arc<Volume>, String> {
    let cluster = node.membership.cluster().ok_or("the datanode has not joined a cluster yet")?;
    if node.disk_keys.machine().is_some() && node.security.mode() == Mode::Open {
        return Err(NEEDS_SECURITY.to_owned());
    }
    let identity = DirectoryIdentity { node: node.membership.uuid, cluster: Some(cluster) };
    let volume = change(node, move |node| {
        node.store.disks.add_volume(
            path,
            origin,
            &identity,
            &node.config,
            &node.seams,
            &node.disk_keys,
        )
    })
    .await?;
    info!(directory = %volume.layout().root().display(), "a data directory is in service");
    store_identity(node).await.map(|()| volume)
}

/// Starts to drain the directory `path`.
pub(crate) async fn drain(node: &Arc<Node>, path: PathBuf) -> Result<Arc<Volume>, String> {
    let volume = change(node, move |node| node.store.disks.begin_drain(&path)).await?;
    info!(directory = %volume.layout().root().display(), "draining a data directory");
    Ok(volume)
}

/// Keeps the datanode's private key in exactly the directories that are in service.
async fn store_identity(node: &Node) -> Result<(), String> {
    let _alone = node.store.disks.changing.lock().await;
    let serving = node.store.disks.all().filter(|volume| volume.is_in_service());
    let dirs = identity_dirs(serving);
    node.security.identity.move_to(dirs).await.map_err(|failure| with_causes(&failure))
}

/// Empties the draining directories until the server stops.
pub(crate) async fn drain_volumes(node: Arc<Node>) -> Result<(), Infallible> {
    node.stopping.run_until_cancelled(node.for_each_volume(drain_volume)).await;
    Ok(())
}

async fn drain_volume(node: Arc<Node>, volume: Arc<Volume>) {
    let mut draining = volume.service.draining.subscribe();
    while draining.wait_for(|is_draining| *is_draining).await.is_ok() && !volume.has_failed() {
        until_recoverable(&node).await;
        let obstacle =
            pass(&node, &volume).await.unwrap_or_else(|why| Obstacle { why, blocks: Vec::new() });
        *volume.service.obstacle.lock() =
            if volume.is_draining() { obstacle } else { Obstacle::default() };
        sleep(RETRY_INTERVAL).await;
    }
}

/// Moves every replica that can be moved, and releases the directory if that empties it.
async fn pass(node: &Arc<Node>, volume: &Arc<Volume>) -> Result<Obstacle, String> {
    let (mut after, mut corrupt) = (None, Vec::new());
    let is_empty = || node.store.map.lock().inventory.count_in(volume.index()) == 0;
    while volume.is_draining() && !is_empty() {
        let mut slice = node.store.map.lock().inventory.slice_after(after, SLICE.get());
        let Some((last, _)) = slice.last() else { break };
        after = Some(*last);
        slice.retain(|(_, replica)| replica.volume == volume.index());
        corrupt.extend(
            slice.iter().filter(|(_, replica)| !replica.is_good()).map(|(key, _)| key.block),
        );
        corrupt.truncate(BLOCKS_NAMED_MAX);
        slice.sort_by_key(|(_, replica)| replica.packed);
        let (files, packed) =
            slice.split_at(slice.partition_point(|(_, replica)| replica.packed.is_none()));
        for batch in files.chunks(1).chain([packed]) {
            if batch.is_empty() || !volume.is_draining() {
                break;
            }
            let store = Arc::clone(&node.store);
            let batch = batch.to_vec();
            let began = node.seams.clock.now();
            let moved = run_blocking(move || store.replicas.relocate(&batch))
                .await
                .map_err(|panicked| panicked.to_string())?;
            let bytes = moved.map_err(|failure| {
                let advice = if failure.is_full() {
                    "; add a disk, or free space on this datanode"
                } else {
                    ""
                };
                with_causes(&failure) + advice
            })?;
            if bytes > 0 {
                *volume.service.obstacle.lock() = Obstacle::default();
                let took = node.seams.clock.now().saturating_sub(began);
                sleep(node.config.repair_share().pause_after(bytes, took, node.has_clients(), 1))
                    .await;
            }
        }
        tokio::task::yield_now().await;
    }
    if !corrupt.is_empty() {
        return Ok(Obstacle {
            why: "corrupt replicas are kept until good ones replace them".to_owned(),
            blocks: corrupt,
        });
    }
    if let (1.., why) = volume.denial() {
        return Ok(Obstacle { why, blocks: Vec::new() });
    }
    let open: Vec<_> = node.store.map.lock().open_in(volume).take(BLOCKS_NAMED_MAX).collect();
    if !open.is_empty() {
        return Ok(Obstacle { why: "blocks are being written".to_owned(), blocks: open });
    }
    if is_empty() {
        release(node, volume).await?;
    }
    Ok(Obstacle::default())
}

/// Deletes the key and the backups in an emptied directory, and stops using it.
async fn release(node: &Arc<Node>, volume: &Arc<Volume>) -> Result<(), String> {
    store_identity(node).await?;
    let volume = Arc::clone(volume);
    change(node, move |node| {
            if let Err(cause) = backups::remove_all(&volume) {
                warn!(directory = %volume.layout().root().display(), %cause, "cannot delete the metadata backups");
            }
            if node.store.release(&volume) {
                info!(directory = %volume.layout().root().display(), "drained a data directory; it is no longer used");
            }
            Ok(())
        })
        .await
}
