//! Deterministic simulation of a whole cluster and its clients, in one process, on one thread, from one seed.
//!
//! Every server and client runs its production code, with simulated implementations of the clock, randomness, disk and
//! network ([`Seams`](doldam_runtime::Seams)). Simulated time stands still while any task can run, and then jumps to
//! the next timer, so minutes pass in a fraction of a second. All randomness comes from the seed, so the same seed
//! always produces the same trace, byte for byte.
//!
//! - [`world`]: the machines and their processes. It builds on [`process`], [`disk`], [`net`] and [`clock`].
//! - [`schedule`]: decides which faults are injected when.
//! - [`workload`], `streaming`, [`features`]: the operations that clients run during the faults.
//! - [`group`]: faults and membership changes of a group of namenodes.
//! - [`formation`]: separate runs in which namenodes with the same `join` list form a group.
//! - [`shared_paths`]: clients that compete for the same paths.
//! - [`hadoop`]: clients that use Hadoop's protocols.
//! - [`mixed`]: runs that combine all features with an administrator's work and with faults that hit machines alike.
//! - [`scenario`]: drives one run from startup to its result.
//! - [`convergence`]: the final checks after the faults have ended.
//! - [`outage`], [`audit`]: failures that last, and the comparison of all reports with what the data survives.
//! - [`held_files`]: open files that snapshots hold.
//! - [`limits`], [`topology`]: the tiny limits, and the hosts and racks of a run.
//! - [`oracle`], [`invariant`](crate::invariant): check the guarantees to clients, and the servers' internal state.
//! - [`trace`], [`log`]: record the events of a run.

pub mod audit;
mod backups;
mod change;
pub mod clock;
pub mod convergence;
pub mod disk;
pub mod encryption;
pub mod features;
pub mod formation;
pub mod group;
pub mod hadoop;
pub mod held_files;
pub mod limits;
pub mod log;
pub mod metadata_rot;
pub mod mixed;
pub mod net;
pub mod oracle;
pub mod outage;
mod pace;
pub mod probes;
pub mod process;
mod quota;
mod rights;
pub mod scenario;
pub mod schedule;
pub mod settings;
pub mod shared_paths;
pub mod stream_snapshots;
mod streaming;
pub mod topology;
pub mod trace;
pub mod trash;
pub mod workload;
pub mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::rc::Rc;

use doldam_namenode::engine::repair::replica_probe;
use doldam_namenode::member::probe;
use doldam_runtime::encryption::ledger::Ledger;
use doldam_runtime::planted::{Bug, Safeguard, plant, turn_off};
use doldam_runtime::tasks::inline;
use futures::FutureExt;
use tokio::runtime::Builder;

use self::group::patterns::Pattern;
use self::limits::{Limits, Shrinking};
use self::log::Panics;
use self::outage::Outages;
use self::schedule::FaultKind;
use self::trace::{Fault, Trace};
use self::world::World;
use crate::hadoop_client::Event;
use crate::invariant::good_replicas_remain;

const NO_PANIC: &str = "nothing panics";

/// The parameters of one simulation run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag of `doldam-sim`")]
pub struct Options {
    /// The seed from which all random choices are derived.
    pub seed: u64,
    /// Whether to keep every line of the trace, including the logs of all processes, instead of only the last lines.
    pub whole_trace: bool,
    /// A deliberate bug to enable, which tests whether the simulator detects it.
    pub bug: Option<Bug>,
    /// A safeguard to turn off, which tests whether the simulator notices.
    pub without: Option<Safeguard>,
    /// Whether to run the [`mixed`] workload.
    pub mixed: bool,
    /// Whether a mixed run is secured, and has delegation [tokens](mixed::tokens). It then does not replay exactly.
    pub secured: bool,
    /// Whether the datanodes of a secured run enroll, and encrypt their data directories.
    pub encrypted: bool,
    /// The number of namenodes, one of [`settings::NAMENODE_COUNTS`]. By default the seed decides.
    pub namenodes: Option<usize>,
    /// Whether Hadoop clients take part. By default the seed decides.
    pub hadoop: Option<bool>,
    /// If set, this is the only kind of fault that the [`schedule`] injects.
    pub fault: Option<FaultKind>,
    /// If set, this is the only fault pattern that is injected into the group of namenodes.
    pub pattern: Option<Pattern>,
    /// Ends the run when the clients have finished, without the recovery and the final verification. That is several
    /// times faster, and enough to find a bug that shows during the faults.
    pub skips_recovery: bool,
    /// Runs only a mixed run's last phases, with nearly full disks, wrong clocks and restores, on a new cluster.
    pub only_automatic_work: bool,
    /// Which limits are shrunk.
    pub limits: Limits,
    /// Whether some datanodes share a host. By default the seed decides.
    pub shares_hosts: Option<bool>,
    /// The lasting outages that follow the recovery.
    pub outages: Outages,
}

impl Options {
    /// Returns the default options for `seed`, which keep only the end of the trace.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            whole_trace: false,
            bug: None,
            without: None,
            mixed: false,
            secured: false,
            encrypted: false,
            namenodes: None,
            hadoop: None,
            fault: None,
            pattern: None,
            skips_recovery: false,
            only_automatic_work: false,
            limits: Limits::BySeed,
            shares_hosts: None,
            outages: Outages::BySeed,
        }
    }

    /// Returns these options with normal limits, one datanode on each host and no outages. Such a run is faster, and
    /// does not change when a limit is added.
    #[must_use]
    pub fn plain(self) -> Self {
        Self { limits: Limits::Normal, shares_hosts: Some(false), outages: Outages::None, ..self }
    }
}

/// A violated guarantee or invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the invariant or check that failed.
    pub promise: &'static str,
    /// The details of the violation.
    pub what: String,
}

impl Violation {
    /// Creates a violation of the invariant named `promise`.
    pub fn new(promise: &'static str, what: impl Into<String>) -> Self {
        Self { promise, what: what.into() }
    }
}

/// The result of one simulation run.
#[derive(Debug, Clone)]
pub struct Run {
    /// The run's seed.
    pub seed: u64,
    /// The statistics of a successful run, or the first violation.
    pub result: Result<Summary, Violation>,
    /// The hash of the whole trace.
    pub hash: String,
    /// The trace, or only its last lines unless `Options::whole_trace` is set.
    pub trace: String,
    /// The kinds of faults that actually affected a process.
    pub faults: BTreeSet<Fault>,
    /// How often Hadoop clients retried, recovered or failed over.
    pub hadoop: BTreeMap<Event, u64>,
    /// The shrunk limits that the run has used. A limit ignores a size below its minimum.
    pub limits: BTreeMap<&'static str, usize>,
}

/// Statistics of a run without a violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Summary {
    /// The number of namenodes at the end of the run.
    pub namenodes: u64,
    /// The number of terms in which a member of the group served as leader.
    pub leaders: u64,
    /// The number of operations on shared paths whose history was checked for linearizability.
    pub shared_operations: u64,
    /// The number of operations by the clients that have a home directory.
    pub operations: u64,
    /// How many of those `operations` were changes with a known outcome.
    pub known: u64,
    /// The number of injected faults.
    pub faults: u64,
    /// The number of files and directories in the clients' home directories after the faults.
    pub files: u64,
    /// The number of stripes that were sealed.
    pub stripes: u64,
    /// The number of those that are split.
    pub split_stripes: u64,
    /// The uses of delegation tokens that were checked.
    pub tokens: mixed::tokens::Verdicts,
    /// The number of bytes that datanodes have encrypted. A part of a keystream that is used twice causes a panic.
    pub encrypted_bytes: u64,
    /// The run's total simulated time, in seconds.
    pub secs: u64,
    /// Simulated seconds from the end of the faults until the cluster was fully healthy.
    pub healing_secs: u64,
}

/// Runs the simulation for one seed and returns its result.
///
/// # Panics
/// Panics if the Tokio runtime cannot be created.
pub fn run(options: Options) -> Run {
    let trace = Trace::new(options.whole_trace);
    let panics = Panics::watch();
    let _logging = log::to_trace(&trace);
    plant(options.bug);
    turn_off(options.without);
    let ledger = Ledger::start();
    let limits = match options.limits {
        // The limit on pauses holds for the default settings.
        Limits::BySeed if options.pattern.is_some_and(Pattern::is_single_fault) => Limits::Normal,
        limits => limits,
    };
    let shrinking = Shrinking::start(options.seed, limits);
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let entered = inline::enter(Rc::new(pace::DiskPace));
    let (result, shared_history, hadoop) = runtime.block_on(async {
        trace.start();
        let world = World::new(&options, &trace);
        pace::reset(world.settings.group.is_some());
        probe::observe(Some(group::observer(&world)));
        replica_probe::observe(Some(good_replicas_remain::observer(&world)));
        // Servers start on this task, so their panics can end up here.
        let result = AssertUnwindSafe(scenario::run(&world, &options)).catch_unwind();
        let result = result.await.unwrap_or_else(|_| Err(Violation::new(NO_PANIC, "")));
        probe::observe(None);
        replica_probe::observe(None);
        let result = match panics.first() {
            Some(panic) => Err(Violation::new(NO_PANIC, panic)),
            None => result,
        };
        trace.line("end", format_args!("{result:?}"));
        (result, world.shared_history.take(), world.hadoop.events())
    });
    let hash = trace.hash();
    let text = trace.text();
    let faults = trace.faults();
    drop(runtime);
    drop(entered);
    plant(None);
    turn_off(None);
    // The linearizability checker uses threads and real time, so it runs after the simulation.
    let result = result.and_then(|summary| {
        shared_history.check()?;
        Ok(Summary { shared_operations: shared_history.operations() as u64, ..summary })
    });
    let result = result.map(|summary| Summary { encrypted_bytes: ledger.bytes(), ..summary });
    let limits = shrinking.shrunk();
    let result = result.and_then(|summary| match options.limits {
        Limits::Only(name) if limits.is_empty() => Err(Violation::new("the limit is used", name)),
        _ => Ok(summary),
    });
    Run { seed: options.seed, result, hash, trace: text, faults, hadoop, limits }
}
