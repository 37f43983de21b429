//! A whole cluster with its clients in one process, on one thread, under one seed.
//!
//! Every server and client is the code that runs in production, with simulated doors to time, chance, disk and
//! network ([`Seams`](doldam_runtime::Seams)). Time stands still while anything can happen and then jumps to the next
//! moment at which something does, so that minutes pass in a fraction of a second. All chance comes from the seed: the
//! same seed has the same trace, byte for byte.
//!
//! * [`world`]: the machines and the processes on them; [`process`], [`disk`], [`net`], [`clock`]: what they stand on.
//! * [`schedule`]: which trouble comes when. [`workload`], `streaming`, [`features`]: what clients do meanwhile.
//! * [`group`]: faults and membership changes of a group of namenodes. [`shared_paths`]: clients that compete.
//! * [`hadoop`]: clients that use Hadoop's protocols.
//! * [`scenario`]: one run from the start to the verdict; [`convergence`]: what must be true after all healed.
//! * [`oracle`], [`invariant`](crate::invariant): what must hold for clients, and inside.
//! * [`trace`], [`log`]: what happened.

mod change;
pub mod clock;
pub mod convergence;
pub mod disk;
pub mod features;
pub mod group;
pub mod hadoop;
pub mod log;
pub mod metadata_rot;
pub mod net;
pub mod oracle;
mod pace;
pub mod process;
mod quota;
mod rights;
pub mod scenario;
pub mod schedule;
pub mod settings;
pub mod shared_paths;
pub mod stream_snapshots;
mod streaming;
pub mod trace;
pub mod trash;
pub mod workload;
pub mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use doldam_namenode::member::probe;
use doldam_runtime::planted::{Bug, plant};
use doldam_runtime::tasks::inline;
use tokio::runtime::Builder;

use self::group::patterns::Pattern;
use self::log::Panics;
use self::trace::{Fault, Trace};
use self::world::World;
use crate::hadoop_client::Event;

/// What to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Decides everything.
    pub seed: u64,
    /// Keeps every line of the trace, with the logs of all processes.
    pub whole_trace: bool,
    /// A bug to plant.
    pub bug: Option<Bug>,
    /// The number of namenodes, one of [`settings::NAMENODE_COUNTS`]. By default the seed decides.
    pub namenodes: Option<usize>,
    /// Whether Hadoop clients take part. By default the seed decides.
    pub hadoop: Option<bool>,
    /// Injects only this pattern of faults into a group of namenodes.
    pub pattern: Option<Pattern>,
    /// Ends the run when the clients have finished, without the recovery and the final verification. That is several
    /// times faster, and enough to find a bug that shows during the faults.
    pub skips_recovery: bool,
}

impl Options {
    /// Of `seed`, keeping the end of the trace only.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            whole_trace: false,
            bug: None,
            namenodes: None,
            hadoop: None,
            pattern: None,
            skips_recovery: false,
        }
    }
}

/// A promise that was broken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Which, by the name of the invariant or the check.
    pub promise: &'static str,
    /// How it shows.
    pub what: String,
}

impl Violation {
    /// Of `promise`.
    pub fn new(promise: &'static str, what: impl Into<String>) -> Self {
        Self { promise, what: what.into() }
    }
}

/// What a run came to.
#[derive(Debug, Clone)]
pub struct Run {
    /// Its seed.
    pub seed: u64,
    /// What was done, or what was broken.
    pub result: Result<Summary, Violation>,
    /// Of the whole trace.
    pub hash: String,
    /// The trace, or its end.
    pub trace: String,
    /// The faults that processes met.
    pub faults: BTreeSet<Fault>,
    /// How often Hadoop clients retried, recovered or failed over.
    pub hadoop: BTreeMap<Event, u64>,
}

/// What a run without a violation did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Summary {
    /// Namenodes at the end.
    pub namenodes: u64,
    /// Terms in which a member of a group served.
    pub leaders: u64,
    /// Operations on shared paths whose history was checked for linearizability.
    pub shared_operations: u64,
    /// Operations of clients in their homes.
    pub operations: u64,
    /// Of them with an outcome that the client knows.
    pub known: u64,
    /// Troubles.
    pub faults: u64,
    /// Files at the end.
    pub files: u64,
    /// Simulated seconds in all.
    pub secs: u64,
    /// Simulated seconds from the end of the troubles to full health.
    pub healing_secs: u64,
}

/// Runs one seed from the start to the verdict.
///
/// # Panics
/// If no runtime can be made.
pub fn run(options: Options) -> Run {
    let trace = Trace::new(options.whole_trace);
    let panics = Panics::watch();
    let _logging = log::to_trace(&trace);
    plant(options.bug);
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let entered = inline::enter(Rc::new(pace::DiskPace));
    let (result, shared_history, hadoop) = runtime.block_on(async {
        trace.start();
        let world = World::new(&options, &trace);
        pace::reset(world.settings.group.is_some());
        probe::observe(Some(group::observer(&world)));
        let result = scenario::run(&world, options.skips_recovery).await;
        probe::observe(None);
        let result = match panics.first() {
            Some(panic) => Err(Violation::new("nothing panics", panic)),
            None => result,
        };
        trace.line("end", format_args!("{result:?}"));
        (result, world.shared_history.take(), world.hadoop.events())
    });
    let (hash, text, faults) = (trace.hash(), trace.text(), trace.faults());
    drop(runtime);
    drop(entered);
    plant(None);
    // The checker uses threads and real time, so it runs after the simulation.
    let result = result.and_then(|summary| {
        shared_history.check()?;
        Ok(Summary { shared_operations: shared_history.operations() as u64, ..summary })
    });
    Run { seed: options.seed, result, hash, trace: text, faults, hadoop }
}
