//! Starts a datanode by connecting its components. It contains no decision logic.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use doldam_proto::id::{ClusterId, NodeId, NodeUuid};
use doldam_proto::wire::disk_encryption::Stage;
use doldam_runtime::access::Access;
use doldam_runtime::descriptors::{self, Budget};
use doldam_runtime::net::{BoxFuture, Listener};
use doldam_runtime::planted::{Bug, is_planted};
use doldam_runtime::security::secret_file::FileError;
use doldam_runtime::shares::Shares;
use doldam_runtime::tasks::{BackgroundTasks, DataRuntimes, run_blocking, with_causes};
use doldam_runtime::{Seams, http};
use tracing::{info, warn};

use self::listener::listen;
use self::pages::{Started, pages};
use self::unlock::Unlocker;
use crate::blocks::directories::Unlisted;
use crate::blocks::disk_keys::DiskKeys;
use crate::blocks::format::layout::Layout;
use crate::blocks::format::version_file::DirectoryIdentity;
use crate::blocks::opening::{Opened, open_layouts, require_one};
use crate::blocks::startup::{Duplicate, Scan, resolve_duplicate, scan};
use crate::blocks::storage::Storage;
use crate::blocks::store::BlockStore;
use crate::blocks::volume::DirectoryError;
use crate::buffers::BufferPool;
use crate::config::{BadSetting, DatanodeConfig};
use crate::degraded_reads::DegradedReads;
use crate::descriptor_limits::DescriptorLimits;
use crate::driver::Driver;
use crate::engine::inventory::Inventory;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};
use crate::membership::Membership;
use crate::metrics::Metrics;
use crate::namenode_link::{LinkError, keep_link};
use crate::node::security::{Security, identity_dirs};
use crate::node::{Node, Repairs};
use crate::slots::StreamSlots;
use crate::workers::compactor::compact_packs;
use crate::workers::disk_manager::{self, Origin};
use crate::workers::key_keeper::keep_keys;
use crate::workers::quarantine_checker::check_quarantine;
use crate::workers::scrubber::scrub_volumes;
use crate::workers::sync_worker::sync_all_deferred;
use crate::workers::volume_checker::watch_volumes;

/// Blocking threads of each data runtime: syncs, bulk writes and uncached reads that may run concurrently.
const BLOCKING_THREADS: usize = 32;

/// The reason why a datanode cannot start.
#[derive(Debug, thiserror::Error)]
pub enum DatanodeError {
    /// A setting is invalid.
    #[error(transparent)]
    Setting(#[from] BadSetting),
    /// A data directory cannot be used.
    #[error("cannot use the data directory {}", path.display())]
    Directory {
        /// The path of the data directory.
        path: PathBuf,
        /// The cause of the failure.
        source: DirectoryError,
    },
    /// The datanode cannot listen on an address.
    #[error("cannot listen at {address}")]
    Listen {
        /// The address that could not be bound.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file with the datanode's key and certificate is corrupt.
    #[error(
        "the datanode's identity cannot be used; remove the file, revoke the datanode, and restart it with a join token"
    )]
    Identity(#[source] FileError),
    /// The datanode was stopped while it waited for a key.
    #[error("{0}")]
    Locked(String),
    /// The datanode's threads cannot be started.
    #[error("cannot start the threads of the datanode")]
    Threads {
        /// The underlying error.
        source: io::Error,
    },
}

/// A handle to a running datanode. Dropping it does not stop the datanode; stop its background tasks instead.
#[derive(Clone)]
pub struct DatanodeHandle {
    node: Arc<Node>,
    local_addr: String,
    http_addr: Option<String>,
    metrics_addr: Option<String>,
    failure: Arc<OnceLock<String>>,
}

impl DatanodeHandle {
    /// Returns the `HOST:PORT` on which the block stream server listens.
    pub fn local_addr(&self) -> &str {
        &self.local_addr
    }

    /// Returns the `HOST:PORT` that is advertised to clients and other datanodes.
    pub fn advertised_addr(&self) -> &str {
        &self.node.membership.address
    }

    /// Returns the `HOST:PORT` of the status page, metrics and health checks, if they are enabled.
    pub fn http_addr(&self) -> Option<&str> {
        self.http_addr.as_deref()
    }

    /// `HOST:PORT` of the metrics-only listener, if there is one.
    pub fn metrics_addr(&self) -> Option<&str> {
        self.metrics_addr.as_deref()
    }

    /// Returns the datanode's permanent UUID.
    pub fn uuid(&self) -> NodeUuid {
        self.node.membership.uuid
    }

    /// Returns the datanode's cluster id, if it has joined a cluster.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.node.membership.cluster()
    }

    /// Waits until the datanode has registered with a namenode for the first time since it started. Cancel-safe.
    pub async fn registered(&self) -> NodeId {
        self.node.membership.registered().await
    }

    /// Starts to use the data directory `dir`, or returns it to service if it is draining. Add it to
    /// [`DatanodeConfig::dirs`] too, or the next start will be without it.
    ///
    /// # Errors
    /// Fails if the directory cannot be used or formatted, or already has replicas.
    pub fn add_directory(&self, dir: PathBuf) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            disk_manager::add(&self.node, dir, Origin::Settings)
                .await
                .map(drop)
                .map_err(io::Error::other)
        })
    }

    /// Starts to move the replicas of the data directory `dir` to the others. It stays in use until it is empty, even
    /// if the next start does not name it in [`DatanodeConfig::dirs`].
    ///
    /// # Errors
    /// Fails if the directory is unknown, has failed, or is the last one in service.
    pub fn drain_directory(&self, dir: PathBuf) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            disk_manager::drain(&self.node, dir).await.map(drop).map_err(io::Error::other)
        })
    }

    /// Returns the error that made the datanode stop itself, if any.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }
}

impl std::fmt::Debug for DatanodeHandle {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("DatanodeHandle")
            .field("local_addr", &self.local_addr)
            .finish_non_exhaustive()
    }
}

/// Starts a datanode. When this returns, the datanode is listening and has scanned its replicas. It registers in the
/// background, and registers again whenever necessary. It stops when `tasks` stop, and stops them after a fatal error
/// ([`DatanodeHandle::failure`]). This call waits as long as no key unlocks an encrypted data directory.
///
/// # Errors
/// Fails if a setting is invalid, a data directory cannot be used, or an address cannot be bound.
pub fn run(
    config: DatanodeConfig,
    seams: Seams,
    tasks: &BackgroundTasks,
) -> BoxFuture<'_, Result<DatanodeHandle, DatanodeError>> {
    // An `async fn` would be compiled in each crate that awaits it, with all tasks that it spawns.
    Box::pin(start(config, seams, tasks))
}

async fn start(
    config: DatanodeConfig,
    seams: Seams,
    tasks: &BackgroundTasks,
) -> Result<DatanodeHandle, DatanodeError> {
    config.check()?;
    config.log_adjustments();
    // Bind the port first, so that a second process for the same datanode fails before it touches the data directories.
    let (listener, local_addr) = bind(&seams, &config.listen).await?;
    let access = access::before_start(&config, &seams);
    access.check(listener.as_ref()).map_err(cannot_listen(&config.listen))?;
    let (http, http_addr) = bind_http(&seams, config.http.as_deref(), &access).await?;
    let (monitoring, metrics_addr) =
        bind_http(&seams, config.metrics_listen.as_deref(), &access).await?;
    let (metrics, registry) = Metrics::new();
    let address = config.advertise.clone().unwrap_or_else(|| reachable(&local_addr));
    let started = Started::default();
    let listeners = http::Listeners { http, metrics: monitoring, https: None };
    let (pages, readiness, synced) = pages(&address, &started, registry);
    let endpoints = http::Endpoints::new(pages, Some(readiness), Some(synced), tasks);
    // If the start fails, dropping the guard frees the ports.
    let http_guard = endpoints.serve(listeners, None).drop_guard();
    let disk_keys = Arc::new(DiskKeys::new(&config, &seams));
    let (store, identity, security) =
        open_all(&config, &seams, &disk_keys, &address, tasks).await?;
    let membership = Membership::new(identity.node, address);
    if let Some(cluster) = identity.cluster {
        membership.join(cluster, &seams.net, &security.secure_net, config.forwarding_deadlines());
    }
    let limits = descriptor_limits(&config);
    store.map.limit_handle_cache(limits.cached_replicas);
    let runtimes = DataRuntimes::start(tasks, "data", config.thread_count(), BLOCKING_THREADS)
        .map_err(|source| DatanodeError::Threads { source })?;
    let node = Arc::new(Node {
        limits,
        streams: StreamSlots::new(&config),
        user_connections: Shares::new(limits.connections),
        config,
        seams,
        store,
        metrics,
        buffers: BufferPool::default(),
        degraded_reads: DegradedReads::new(limits.connections),
        crcs: parking_lot::Mutex::default(),
        peer_delays: parking_lot::Mutex::default(),
        repairs: Repairs::default(),
        clients_until_ms: 0.into(),
        backup_lock: Arc::default(),
        membership,
        security,
        disk_keys,
        stopping: tasks.stopping(),
    });
    let listener =
        access::guard_blocks(&node, listener).map_err(cannot_listen(&node.config.listen))?;
    let failure = Arc::new(OnceLock::new());
    let handle = DatanodeHandle {
        node: Arc::clone(&node),
        local_addr,
        http_addr,
        metrics_addr,
        failure: Arc::clone(&failure),
    };
    started.get_or_init(|| Arc::clone(&node));
    http_guard.disarm();
    start_tasks(&node, listener, Arc::new(runtimes), tasks, failure);
    Ok(handle)
}

/// Opens, unlocks and scans the data directories, and loads the datanode's private key from them.
async fn open_all(
    config: &DatanodeConfig,
    seams: &Seams,
    keys: &Arc<DiskKeys>,
    address: &str,
    tasks: &BackgroundTasks,
) -> Result<(Arc<BlockStore>, DirectoryIdentity, Security), DatanodeError> {
    let (opened, removed) = open_directories(config, seams).await?;
    let recovered =
        Unlocker { config, seams, keys, opened: &opened, address }.run(tasks.stopping()).await?;
    let (store, identity) = open_store(config, seams, opened, keys).await?;
    store.disks.note_removed(removed);
    if let Some(recovered) = recovered {
        let dirs = identity_dirs(store.disks.all());
        recovered.identity.move_to(dirs).await.map_err(DatanodeError::Identity)?;
    }
    let security =
        Security::open(config, seams, store.disks.all()).map_err(DatanodeError::Identity)?;
    if security.identity.encryption() != Stage::Optional {
        store.disks.all().for_each(|volume| volume.encryption.require());
    }
    Ok((store, identity, security))
}

fn descriptor_limits(config: &DatanodeConfig) -> DescriptorLimits {
    let limits = DescriptorLimits::new(config, Budget::of_server());
    if limits.connections < config.connections_max {
        let open_files_max = descriptors::limit();
        info!(
            open_files_max,
            limits.connections, "the limit on open files reduces connections_max"
        );
    }
    limits
}

fn start_tasks(
    node: &Arc<Node>,
    listener: Box<dyn Listener>,
    runtimes: Arc<DataRuntimes>,
    tasks: &BackgroundTasks,
    failure: Arc<OnceLock<String>>,
) {
    let (driver, heard) = Driver::new(Arc::clone(node), Arc::clone(&runtimes), tasks.clone());
    let link = keep_link(Arc::clone(node), heard);
    tasks.spawn_critical("block stream listener", listen(Arc::clone(node), listener, runtimes));
    tasks.spawn_critical("order driver", driver.run());
    tasks.spawn_critical("namenode link", async move {
        let ended: Result<(), LinkError> = link.await;
        ended.map_err(|cause| failure.get_or_init(|| with_causes(&cause)).clone())
    });
    tasks.spawn_critical("late syncer", sync_all_deferred(Arc::clone(node)));
    tasks.spawn_critical("directory watch", watch_volumes(Arc::clone(node)));
    tasks.spawn_critical("key keeper", keep_keys(Arc::clone(node)));
    tasks.spawn_critical("quarantine checker", check_quarantine(Arc::clone(node)));
    tasks.spawn_critical("compactor", compact_packs(Arc::clone(node)));
    tasks.spawn_critical("scrubber", scrub_volumes(Arc::clone(node)));
    tasks.spawn_critical("disk drainer", disk_manager::drain_volumes(Arc::clone(node)));
    tasks.spawn_before_stop("last backup", Box::pin(crate::backups::before_stop(Arc::clone(node))));
}

async fn bind_http(
    seams: &Seams,
    address: Option<&str>,
    access: &Access,
) -> Result<(Option<Box<dyn Listener>>, Option<String>), DatanodeError> {
    let Some(address) = address else { return Ok((None, None)) };
    let (listener, local) = bind(seams, address).await?;
    let listener = access.guard(listener, http::HttpPort::Text).map_err(cannot_listen(address))?;
    Ok((Some(listener), Some(local)))
}

async fn bind(seams: &Seams, address: &str) -> Result<(Box<dyn Listener>, String), DatanodeError> {
    let listener = seams.net.bind(address).await.map_err(cannot_listen(address))?;
    let local = listener.local_addr().map_err(cannot_listen(address))?;
    Ok((listener, local))
}

fn cannot_listen(address: &str) -> impl FnOnce(io::Error) -> DatanodeError {
    move |source| DatanodeError::Listen { address: address.to_owned(), source }
}

/// Returns `local`, with this machine's host name in place of a wildcard address.
fn reachable(local: &str) -> String {
    match local.parse::<std::net::SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() => {
            let name = doldam_runtime::net::host_name();
            format!("{name}:{}", address.port())
        }
        _ => local.to_owned(),
    }
}

/// Also returns the directories of the previous run that are no longer used.
async fn open_directories(
    config: &DatanodeConfig,
    seams: &Seams,
) -> Result<(Opened, Vec<PathBuf>), DatanodeError> {
    let layouts: Vec<Layout> = config.dirs.iter().cloned().map(Layout::new).collect();
    let reserve = config.reserve_bytes.0;
    let auto_format = config.auto_format;
    let opening = seams.clone();
    let (opened, removed) = in_thread(move || {
        let Unlisted { added, removed } = Unlisted::find(&*opening.disk, &layouts);
        (open_layouts(&opening, layouts.into_iter().chain(added), reserve, auto_format), removed)
    })
    .await?;
    Ok((opened.map_err(|(path, source)| DatanodeError::Directory { path, source })?, removed))
}

async fn open_store(
    config: &DatanodeConfig,
    seams: &Seams,
    opened: Opened,
    keys: &Arc<DiskKeys>,
) -> Result<(Arc<BlockStore>, DirectoryIdentity), DatanodeError> {
    let failed = |(path, source)| DatanodeError::Directory { path, source };
    let keys = Arc::clone(keys);
    let (volumes, identity) = in_thread(move || opened.format(&keys)).await?.map_err(failed)?;
    let storages: Vec<_> = volumes.iter().map(Storage::of).collect();
    for storage in &storages {
        storage.packs.configure(config.small_log_bytes.0, seams.random.next_u64());
    }

    let started = seams.clock.now();
    // Scan all data directories concurrently, because they are normally on different disks.
    let scan_one = |storage: &Arc<Storage>| {
        let storage = Arc::clone(storage);
        let usable = !storage.volume.has_failed();
        run_blocking(move || if usable { scan(&storage) } else { Ok(Scan::default()) })
    };
    let scans: Vec<_> = storages.iter().map(scan_one).collect();
    let mut found = Vec::new();
    for (volume, scan) in volumes.iter().zip(scans) {
        let scanned = scan
            .await
            .map_err(|panicked| DatanodeError::Threads { source: io::Error::other(panicked) })?;
        match scanned.map_err(DirectoryError::io("listing its replicas")) {
            Ok(scan) => found.push(scan),
            Err(cause) if cause.is_broken_disk() => {
                volume.give_up(&cause);
                found.push(Scan::default());
            }
            Err(cause) => return Err(failed((volume.layout().root().to_owned(), cause))),
        }
    }
    require_one(&volumes).map_err(failed)?;
    let store = in_thread(move || build_store(storages, found)).await?;
    let took = seams.clock.now().saturating_sub(started);
    let replicas = store.map.lock().inventory.len();
    info!(node = %identity.node, replicas, ?took, "scanned the data directories");
    Ok((store, identity))
}

async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, DatanodeError> {
    let panicked = |cause| DatanodeError::Threads { source: io::Error::other(cause) };
    run_blocking(work).await.map_err(panicked)
}

/// Builds the block store from the startup scans of all data directories.
pub(crate) fn build_store(storages: Vec<Arc<Storage>>, found: Vec<Scan>) -> Arc<BlockStore> {
    let mut inventory = Inventory::new();
    let mut duplicates = Vec::new();
    let mut damage = Vec::new();
    let mut open = Vec::new();
    let mut unsynced = BTreeSet::new();
    let mut oversized = Vec::new();
    for (scan, storage) in found.into_iter().zip(&storages) {
        open.extend(scan.open.into_iter().map(|found| (Arc::clone(&storage.volume), found)));
        for (key, replica) in scan.replicas {
            if inventory.get(key).is_some() {
                duplicates.push((key, replica));
                continue;
            }
            if replica.state == ReplicaState::Unsynced {
                if is_planted(Bug::DeleteOnHint) {
                    storages[usize::from(replica.volume.0)].delete_duplicate(key, replica);
                    continue;
                }
                unsynced.insert(key);
            }
            inventory.insert(key, replica);
        }
        for (original, link) in scan.shared {
            inventory.share(storage.volume.index(), original, link);
        }
        damage.extend(scan.damage);
        oversized.extend(scan.oversized);
        if scan.removed > 0 {
            info!(blocks = scan.removed, "removed unfinished blocks left by a crash");
        }
    }
    let store = Arc::new(BlockStore::new(storages, inventory));
    let left: Vec<ReplicaKey> = open.iter().map(|(_, found)| found.key).collect();
    for (volume, found) in open {
        store.register_open_block(&volume, found);
    }
    for (key, replica) in duplicates {
        settle_duplicate(&store, key, replica);
        unsynced.insert(key); // The copy that was kept may be unsynced.
    }
    for key in left {
        store.replicas.remove_superseded_open(key);
    }
    for key in oversized {
        store.replicas.trim(key.block);
        store.map.lock().inventory.note_extended(key);
    }
    store.deferred_syncs.queue_found_unsynced(unsynced);
    for (key, what) in damage {
        store.replicas.report_bad(key, &what);
    }
    store
}

fn settle_duplicate(store: &Arc<BlockStore>, key: ReplicaKey, mut second: Replica) {
    let directory =
        |replica: &Replica| store.disks.volume(replica.volume).layout().root().to_owned();
    let held = |store: &BlockStore| store.map.lock().inventory.get(key);
    let Some(mut first) = held(store) else { return };
    // Prefer the synced copy. An unsynced copy can pass verification and still be lost in a power failure, so the
    // synced one must not be deleted in its favour.
    if (first.state, second.state) == (ReplicaState::Unsynced, ReplicaState::Final) {
        std::mem::swap(&mut first, &mut second);
        store.map.lock().inventory.insert(key, first);
    }
    let mut judged =
        resolve_duplicate(&first, &second, || store.replicas.verify(key, None).is_ok());
    // If the first copy failed verification, it is now in quarantine, and the second may replace it.
    let first = held(store).unwrap_or(first);
    if judged == Duplicate::LeaveSecond && !first.is_good() {
        judged = resolve_duplicate(&first, &second, || false);
    }
    let kept = directory(&first);
    let other = directory(&second);
    let kept = kept.display();
    let other = other.display();
    warn!(%key, first = %kept, second = %other, ?judged, "replica found in two data directories");
    match judged {
        Duplicate::RemoveSecond => store.disks.storage(second.volume).delete_duplicate(key, second),
        Duplicate::RemoveFirst => {
            store.disks.storage(first.volume).delete_duplicate(key, first);
            store.map.lock().inventory.insert(key, second);
        }
        Duplicate::LeaveSecond if !second.is_good() => {
            store.map.lock().other_bad.entry(key).or_default().push(second);
        }
        Duplicate::LeaveSecond => {}
    }
}

mod access;
pub(crate) mod identify;
pub(crate) mod listener;
pub(crate) mod pages;
pub(crate) mod serve;
#[cfg(test)]
mod tests;
mod unlock;
