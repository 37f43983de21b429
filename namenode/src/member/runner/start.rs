//! Starts the threads of a member whose directory is open.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::id::Epoch;
use doldam_proto::wire::{GroupHistory, PeerStatus};
use doldam_runtime::limit::Limit;
use doldam_runtime::tasks::{BackgroundTasks, inline, with_causes};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, oneshot, watch};

use super::admin::Requests;
use super::checkpoints::Checkpoints;
use super::health::Health;
use super::stalls::Stalls;
use super::yielding::Yielding;
use super::{Ending, Runner};
use crate::directory::StartError;
use crate::driver::{Driver, TermParts, start_scrub};
use crate::engine::features::FEATURE_LEVEL;
use crate::journal::{self, JournalEnd, JournalWriter};
use crate::member::consensus::Consensus;
use crate::member::directory::Opened;
use crate::member::link::Linker;
use crate::member::log::{HardState, Log, StoredLog};
use crate::member::peers::Peers;
use crate::member::probe::{self, Event};
use crate::member::snapshot::blocking;
use crate::member::spares::Spares;
use crate::member::{INPUTS_MAX, Member, MemberIdentity};
use crate::security::notice::Notifying;
use crate::setup::Setup;

/// Maximum memory for caching log entries that are committed and durable.
const CACHE_BYTES_MAX: Limit = Limit::new("namenode.member.log_cache_bytes", 8 << 20);
const LINK_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// A member that runs until its tasks are stopped, or it ends by itself.
pub(in crate::member) struct Running {
    pub(in crate::member) member: Arc<Member>,
    /// The handle for submitting metadata operations while this member is the leader, and `None` otherwise.
    pub(in crate::member) leading: watch::Receiver<Option<Driver>>,
    pub(in crate::member) ended: oneshot::Receiver<Result<Ending, StartError>>,
}

pub(in crate::member) async fn start(
    setup: &Setup,
    identity: &MemberIdentity,
    opened: Opened,
    tasks: &BackgroundTasks,
) -> Result<Running, StartError> {
    let Opened { store, log: StoredLog { index, state, end, reader }, tail, membership } = opened;
    let HardState { term, vote, .. } = state;
    probe::emit(|| Event::Opened { member: identity.id, term, vote });
    start_scrub(store.scrubber(), &setup.options, &setup.seams, tasks);
    let parts = TermParts {
        cluster: identity.cluster,
        seams: setup.seams.clone(),
        store: Arc::new(RwLock::new(store)),
        journal: Arc::new(start_journal(setup, end, Epoch(term), tasks).await?),
        tasks: tasks.clone(),
        metrics: Arc::clone(&setup.metrics),
        proposals_max: setup.options.proposals_max,
        wakeup: Arc::default(),
        store_damaged: Arc::default(),
    };
    let cache_bytes = CACHE_BYTES_MAX.get().min((setup.options.journal.segment_bytes / 4) as usize);
    let (journal, wakeup) = (Arc::clone(&parts.journal), Arc::clone(&parts.wakeup));
    let log = Log::new(index, state, reader, tail, journal, cache_bytes, wakeup);
    let consensus = Consensus::new(identity.id, log, membership)?;
    let runner = Runner::new(setup, identity, parts, consensus)?;
    let check = Arc::clone(&runner.health.disk);
    let seams = setup.seams.clone();
    let dir = setup.config.dir.clone();
    let stopping = tasks.stopping();
    tasks.spawn("disk check", async move {
        stopping.run_until_cancelled(check.run(seams, dir)).await;
    });
    let (member, leading) = (Arc::clone(&runner.member), runner.leading.subscribe());
    let (end, ended) = oneshot::channel();
    let work = async move {
        _ = end.send(runner.run().await); // The receiver is dropped only at process exit.
        Ok::<_, std::convert::Infallible>(())
    };
    let failed = StartError::io("starting a thread for", &setup.config.dir);
    tasks.spawn_critical_loop("raft", work).map_err(failed)?;
    Ok(Running { member, leading, ended })
}

async fn start_journal(
    setup: &Setup,
    end: JournalEnd,
    term: Epoch,
    tasks: &BackgroundTasks,
) -> Result<JournalWriter, StartError> {
    let options = setup.options.journal;
    let clock = Arc::clone(&setup.seams.clock);
    let metrics = Arc::clone(&setup.metrics);
    let batch_clock = Arc::clone(&clock);
    let on_batch = Box::new(move |batch| metrics.journal_batch(batch_clock.now(), batch));
    let start =
        move || journal::start(end, term, options, clock, on_batch).map_err(StartError::from);
    let (writer, commit_loop, keeper) = blocking(start).await?;
    let failed = || StartError::io("starting a thread for", &setup.config.dir);
    let work = async move { commit_loop.work().await.map_err(|cause| with_causes(&cause)) };
    tasks.spawn_critical_loop("journal", work).map_err(failed())?;
    if !inline::is_entered() {
        let work = move || keeper.run().map_err(|cause| with_causes(&cause));
        tasks.spawn_critical_thread("journal segments", work).map_err(failed())?;
    }
    Ok(writer)
}

fn notifying_net(setup: &Setup, identity: &MemberIdentity) -> Notifying {
    Notifying {
        net: Arc::clone(&setup.seams.net),
        plain: Arc::clone(&setup.role.security.seams.net),
        history: GroupHistory {
            cluster_id: identity.cluster.to_bytes(),
            group_id: identity.group.to_bytes(),
            addresses: vec![identity.address.clone()],
            ..GroupHistory::default()
        },
    }
}

impl Runner {
    fn new(
        setup: &Setup,
        identity: &MemberIdentity,
        parts: TermParts,
        consensus: Consensus,
    ) -> Result<Self, StartError> {
        let (config, now) = (setup.config.clone(), setup.seams.clock.now());
        let (sender, inputs) = mpsc::channel(INPUTS_MAX.get());
        let member = Arc::new(Member {
            identity: identity.clone(),
            stopping: parts.tasks.stopping(),
            membership: Mutex::default(),
            downloads: Mutex::default(),
            ignored: Mutex::default(),
            inputs: sender,
            parts: parts.clone(),
        });
        let linker = Linker {
            member: Arc::clone(&member),
            net: Arc::new(notifying_net(setup, identity)),
            tasks: parts.tasks.clone(),
            runtime: tokio::runtime::Handle::current(),
            timeout: LINK_TIMEOUT_MIN.max(3 * config.election_timeout()),
        };
        let status = PeerStatus {
            cluster_id: identity.cluster.to_bytes(),
            group_id: identity.group.to_bytes(),
            from: identity.id,
            incarnation: setup.seams.random.next_u64(),
            address: identity.address.clone(),
            external_address: config.advertise_external.clone().unwrap_or_default(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: FEATURE_LEVEL,
            has_certificate: setup.role.security.identity.cluster().is_some(),
            ..PeerStatus::default()
        };
        let mut runner = Self {
            id: identity.id,
            checkpoints: Checkpoints::start(&setup.options, &parts, now)?,
            peers: Peers::new(linker.clone(), status, 2 * config.election_timeout()),
            spares: Spares::new(identity.id),
            role: Arc::clone(&setup.role),
            metrics: setup.group_metrics.clone(),
            options: setup.options.clone(),
            requests: Requests::default(),
            health: Health::new(now, consensus.committed()),
            yielding: Yielding::default(),
            stalls: Stalls::new(setup.config.fixed_stall_allowance()),
            term: None,
            leading: watch::Sender::new(None),
            is_fetching: Arc::default(),
            tick_at: now,
            ticks: 0,
            published: (0, None, 0),
            last_leader: None,
            reported_commit: 0,
            member,
            config,
            parts,
            inputs,
            consensus,
            linker,
            now,
        };
        runner.follow_membership();
        runner.publish(true);
        Ok(runner)
    }
}
