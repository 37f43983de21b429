//! Starts the driver: locks the directory, checks its identity, opens the checkpoint, replays the journal and spawns
//! the threads.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use doldam_proto::id::{ClusterId, Epoch};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{Caller, Command, FormatCommand};
use doldam_runtime::Seams;
use doldam_runtime::disk::{DirLock, create_dir_durably, make_private};
use doldam_runtime::tasks::{BackgroundTasks, inline, with_causes};
use parking_lot::{Mutex, RwLock};
use prost::Message;
use tokio::sync::{Notify, oneshot};
use tracing::{info, warn};

use super::checkpoint::{checkpoints, policy};
use super::durable_index::DurableIndex;
use super::queue::ProposalQueue;
use super::scrub::{self, ScrubMetrics, ScrubOptions};
use super::{BlockChanges, Driver, Shared, writer};
use crate::directory::identity::{self, IdentityError};
use crate::directory::{JOURNAL_DIR, LOCK_FILE, STORE_DIR, StartError, lock_dir};
use crate::engine::namespace::{apply_again, view};
use crate::journal::{self, JournalEnd, JournalOptions, RecordRef, Replay};
use crate::metrics::Metrics;
use crate::migrate;
use crate::store::{Store, StoreOptions};

/// A new epoch exceeds the previous one by a random amount, up to this limit. A namenode restored from an old copy must
/// not reuse an epoch that datanodes remember, or they would mistake its commands for ones that they have already
/// executed.
const EPOCH_GAP_MAX: u64 = 1 << 32;

/// Settings of the driver.
#[derive(Debug, Clone)]
pub struct DriverOptions {
    /// The namenode's directory.
    pub dir: PathBuf,
    /// A checkpoint starts when the changes held in memory reach this size.
    pub overlay_bytes: usize,
    /// The size of the store's page cache.
    pub cache_bytes: usize,
    /// Longest time between two checkpoints.
    pub checkpoint_interval: Duration,
    /// Maximum number of queued proposals.
    pub proposals_max: usize,
    /// Settings of the journal.
    pub journal: JournalOptions,
    /// The owner of the root directory of a new namespace. If `None`, the root has no owner and is open to all users.
    pub founder: Option<Caller>,
    /// Whether a directory without a namespace is formatted as a new cluster. Otherwise the start fails.
    pub allow_format: bool,
    /// Whether the metadata records that no operator asked for that format.
    pub is_format_automatic: bool,
    /// Settings of the background scrub of the store.
    pub scrub: ScrubOptions,
    /// The metrics that the scrub updates. The default instance is not in any registry.
    pub scrub_metrics: ScrubMetrics,
}

impl DriverOptions {
    /// Returns the default options for the directory `dir`.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            overlay_bytes: crate::store::OVERLAY_BYTES_DEFAULT,
            cache_bytes: crate::store::CACHE_BYTES_DEFAULT,
            checkpoint_interval: crate::store::CHECKPOINT_INTERVAL_DEFAULT,
            proposals_max: 8192,
            journal: JournalOptions::default(),
            founder: None,
            allow_format: true,
            is_format_automatic: false,
            scrub: ScrubOptions::default(),
            scrub_metrics: ScrubMetrics::default(),
        }
    }
}

/// A locked namenode directory whose journal has been replayed into the store.
struct Opened {
    lock: DirLock,
    cluster: ClusterId,
    store: Store,
    end: JournalEnd,
}

pub(super) async fn start(
    options: DriverOptions,
    seams: Seams,
    tasks: &BackgroundTasks,
    metrics: Arc<Metrics>,
) -> Result<Driver, StartError> {
    let opened = open_in_thread(options.clone(), seams.clone(), tasks).await?;
    let driver = start_threads(opened, &options, seams, tasks, metrics)?;
    let format = |tables: &dyn crate::engine::tables::Tables| Ok(view::cluster_id(tables)?);
    let cluster = driver.read(format).await.map_err(StartError::Format)?;
    let directory = driver.cluster_id();
    match cluster {
        Some(state) if state == directory => {}
        Some(state) => return Err(StartError::MixedUp { directory, state }),
        None => {
            let change = Change::Format(FormatCommand {
                cluster_id: directory.to_bytes(),
                is_automatic: options.is_format_automatic,
            });
            let formatted = driver.submit(None, options.founder.clone(), change).await;
            formatted.map_err(StartError::Format)?;
            info!(cluster = %directory, "formatted a new namenode");
        }
    }
    let has_totals = driver.read(|tables| Ok(view::totals_are_kept(tables)?)).await;
    if !has_totals.map_err(StartError::Count)? {
        let counted = migrate::count_totals(|change| driver.propose(None, change)).await;
        counted.map_err(StartError::Count)?;
    }
    Ok(driver)
}

/// Opens the directory on a separate thread, because reading the checkpoint and the journal blocks for a long time.
async fn open_in_thread(
    options: DriverOptions,
    seams: Seams,
    tasks: &BackgroundTasks,
) -> Result<Opened, StartError> {
    let dir = options.dir.clone();
    let (done, opened) = oneshot::channel();
    let work = move || _ = done.send(open(&options, &seams));
    tasks.spawn_thread("start", work).map_err(StartError::io("starting a thread for", &dir))?;
    opened.await.unwrap_or(Err(StartError::Panicked))
}

fn open(options: &DriverOptions, seams: &Seams) -> Result<Opened, StartError> {
    let (dir, disk) = (&options.dir, &seams.disk);
    let unusable = |source| StartError::Identity { dir: dir.clone(), source };
    let format_disabled = || StartError::FormatDisabled { dir: dir.clone() };
    // Check this before creating anything: the directory may be the mount point of a disk that is not mounted.
    if !options.allow_format && identity::read(disk.as_ref(), dir).map_err(unusable)?.is_none() {
        return Err(format_disabled());
    }
    create_dir_durably(disk.as_ref(), dir).map_err(StartError::io("creating", dir))?;
    let lock = lock_dir(disk.as_ref(), dir)?;
    let cluster = match identity::read(disk.as_ref(), dir).map_err(unusable)? {
        Some(identity) if identity.format == identity::FORMAT => identity.cluster,
        Some(identity) if identity.format == identity::MEMBER_FORMAT => {
            return Err(unusable(IdentityError::Member));
        }
        Some(identity) => migrate::directory(disk, dir, identity)?,
        None => {
            let new_id = || ClusterId(seams.random.next_id());
            identity::open(disk.as_ref(), dir, &[LOCK_FILE], new_id).map_err(unusable)?
        }
    };
    make_private(disk.as_ref(), dir);
    let [journal_dir, store_dir] = [JOURNAL_DIR, STORE_DIR].map(|name| dir.join(name));
    for subdir in [&journal_dir, &store_dir] {
        create_dir_durably(disk.as_ref(), subdir).map_err(StartError::io("creating", subdir))?;
    }
    let store_options = StoreOptions { cache_bytes: options.cache_bytes, ..Default::default() };
    let mut store = Store::open(disk, &store_dir, store_options)?;
    let end = replay(&mut store, options, seams, &journal_dir)?;
    if !options.allow_format && view::cluster_id(&store)?.is_none() {
        return Err(format_disabled());
    }
    Ok(Opened { lock, cluster, store, end })
}

/// Applies a journal record that follows the last command in `store`.
pub(crate) fn apply_record(store: &mut Store, record: RecordRef<'_>) -> Result<(), StartError> {
    let index = record.index;
    let refuse = |what: String| StartError::Replay { index, what };
    let command = Command::decode(record.payload)
        .map_err(|cause| refuse(format!("it cannot be decoded: {cause}")))?;
    let applied = apply_again(&*store, &command)?;
    applied.outcome.map_err(|refusal| refuse(refusal.to_string()))?;
    store.commit(applied.changes, index);
    Ok(())
}

/// Applies the journal records that follow the checkpoint.
fn replay(
    store: &mut Store,
    options: &DriverOptions,
    seams: &Seams,
    journal_dir: &Path,
) -> Result<JournalEnd, StartError> {
    let started = seams.clock.now();
    let checkpoint = store.applied_index();
    let mut replay = Replay::open(Arc::clone(&seams.disk), journal_dir, checkpoint.next())?;
    while let Some(record) = replay.next_record()? {
        apply_record(store, record)?;
        if store.load().active_bytes >= options.overlay_bytes {
            store.checkpoint(store.applied_index())?;
        }
    }
    for damage in replay.covered_damage() {
        warn!(%damage, "skipped damage in the journal");
    }
    let end = replay.finish()?;
    if let Some(cut) = end.cut_tail() {
        let path = cut.path.display();
        let offset = cut.offset;
        let bytes = cut.bytes;
        warn!(%path, offset, bytes, "truncated unacknowledged journal records");
    }
    let took = seams.clock.now().saturating_sub(started);
    info!(%checkpoint, last = %end.last_index(), ?took, "replayed the journal");
    Ok(end)
}

fn start_threads(
    opened: Opened,
    options: &DriverOptions,
    seams: Seams,
    tasks: &BackgroundTasks,
    metrics: Arc<Metrics>,
) -> Result<Driver, StartError> {
    let Opened { lock, cluster, store, end } = opened;
    let epoch = Epoch(end.last_epoch().0 + 1 + seams.random.below(EPOCH_GAP_MAX));
    let (applied, journal_metrics) = (store.applied_index(), Arc::clone(&metrics));
    let batch_clock = Arc::clone(&seams.clock);
    let on_batch = Box::new(move |batch| journal_metrics.journal_batch(batch_clock.now(), batch));
    let clock = Arc::clone(&seams.clock);
    let (journal, commit_loop, keeper) =
        journal::start(end, epoch, options.journal, clock, on_batch)?;
    let policy = policy(options.overlay_bytes, options.checkpoint_interval);
    let (checkpoints, flusher) = checkpoints(policy, seams.clock.now());
    let shared = Arc::new(Shared {
        cluster,
        epoch,
        store: Arc::new(RwLock::new(store)),
        journal: Arc::new(journal),
        quorum: None,
        ended: AtomicBool::new(false),
        queue: ProposalQueue::new(options.proposals_max),
        progress: DurableIndex::new(applied),
        block_changes: Mutex::new(BlockChanges::default()),
        has_news: Notify::new(),
        reservations: Mutex::default(),
        turns: Mutex::default(),
        failed: AtomicBool::new(false),
        last_change: AtomicU64::new(0),
        backed_up: AtomicU64::new(0),
        refuses_until_ms: AtomicU64::new(0),
        tasks: tasks.clone(),
        metrics,
        seams,
    });
    let failed = StartError::io("starting a thread for", &options.dir);
    let on_journal = Arc::downgrade(&shared);
    let threads = || -> io::Result<()> {
        tasks
            .spawn_critical_loop("journal", async move { error_chain(commit_loop.work().await) })?;
        if !inline::is_entered() {
            // Without this thread, journal segments are preallocated on demand.
            tasks.spawn_critical_thread("journal segments", move || error_chain(keeper.run()))?;
        }
        let flushing = Arc::clone(&shared);
        tasks.spawn_critical_loop("checkpoints", async move {
            error_chain(flusher.run(&flushing).await)
        })?;
        let writing = Arc::clone(&shared);
        tasks.spawn_critical_loop("driver", async move {
            let _lock = lock; // Held until the last checkpoint is written.
            error_chain(writer::run(&writing, checkpoints).await)
        })
    };
    threads().map_err(failed)?;
    scrub::start(shared.store.read().scrubber(), options, &shared.seams, tasks);
    let stopping = tasks.stopping();
    tasks.spawn("driver stop", async move {
        stopping.cancelled().await;
        if let Some(shared) = on_journal.upgrade() {
            shared.queue.close();
        }
    });
    Ok(Driver { shared })
}

/// Formats a thread's error with all its causes for the final log line. The root cause, such as a full disk, may be
/// several levels below the journal's error.
fn error_chain<E: Error + 'static>(ended: Result<(), E>) -> Result<(), String> {
    ended.map_err(|error| with_causes(&error))
}
