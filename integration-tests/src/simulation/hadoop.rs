//! Hadoop clients that run alongside the native clients in some runs.
//!
//! Their files are checked by the same oracle as natively streamed files ([`StreamFile`]), with `hflush` as `flush` and
//! `hsync` as `sync`. The difference is that a file is visible from its creation, and may grow with any write.
//!
//! - `writing`: creates, flushes, appends, lease recovery, and calls that must be applied exactly once.
//! - `fan_out`: a writer without a pipeline, like HBase's log.
//! - `deferred`: flushes that only the datanodes know of, with one fault at a time.
//! - `moving`: `concat` and `truncate`, in mixed runs.
//! - `reading`: Hadoop and native readers of these files, and Hadoop readers of native files.

pub mod deferred;
mod fan_out;
pub(super) mod moving;
mod reading;
mod writing;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::random::{Random, SeededRandom};
use doldam_runtime::tasks::with_causes;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::Violation;
use super::process::Incarnation;
use super::settings::namenode_address;
use super::world::World;
use crate::hadoop_client::{Client, Config, Event};
use crate::oracle::stream::StreamFile;

/// The machines of the Hadoop clients. The client on the first one only reads.
pub const MACHINES: [&str; 3] = ["j0", "j1", "j2"];
/// The invariant that is violated if a client reports an [`Event::Violation`].
pub const PROTOCOL: &str = "servers follow Hadoop's protocols";

/// The Hadoop clients' timeout. It is shortened from Java's default, like the servers' timeouts.
const TIMEOUT: Duration = Duration::from_secs(8);
/// The time limit for one operation. Every wait within an operation has a timeout, so exceeding this indicates a hang.
const OPERATION_MAX: Duration = Duration::from_mins(15);
/// The user as which Hadoop clients act. It is a superuser in every run.
const USER: &str = "c0";

/// The state that all Hadoop clients of a run share.
#[derive(Debug, Default)]
pub struct Hadoop {
    /// The oracle of each file. A file's index determines its path.
    files: RefCell<Vec<StreamFile>>,
    pairs: RefCell<Vec<moving::Pair>>,
    events: Rc<RefCell<BTreeMap<Event, u64>>>,
    violation: Rc<RefCell<Option<String>>>,
    /// A counter that provides unique numbers for client processes and for single-use paths.
    counter: Cell<u64>,
}

impl Hadoop {
    /// Returns how often each client event occurred.
    pub fn events(&self) -> BTreeMap<Event, u64> {
        self.events.borrow().clone()
    }

    /// Tells the oracle of each Hadoop file that unsynced data may have been lost.
    pub(super) fn lose_memory(&self) {
        self.files.borrow_mut().iter_mut().for_each(StreamFile::memory_lost);
    }

    fn next_number(&self) -> u64 {
        self.counter.set(self.counter.get() + 1);
        self.counter.get()
    }
}

fn path_of(file: usize) -> String {
    format!("/hadoop/f{file}")
}

fn broken(promise: &'static str, path: &str, what: impl std::fmt::Display) -> Violation {
    Violation::new(promise, format!("{path}: {what}"))
}

/// Runs all Hadoop clients until the faults end.
///
/// # Errors
/// Returns the first violated guarantee.
pub async fn run(world: &World) -> Result<(), Violation> {
    let machines = MACHINES.into_iter().filter(|_| world.settings.has_hadoop);
    try_join_all(machines.map(|machine| Actor::new(world, machine).work())).await.map(drop)
}

/// Checks after the faults that every Hadoop file gets closed and can be read over both protocols.
pub(super) async fn settle(world: &World, deadline: Instant) -> Result<(), Violation> {
    let actor = Actor::new(world, MACHINES[0]);
    let files = world.hadoop.files.borrow().len();
    for file in 0..files {
        actor.bounded(actor.settle(&actor.client(false), file, deadline)).await?;
    }
    for pair in world.hadoop.pairs.take() {
        actor.bounded(actor.settle_pair(&actor.client(false), &pair, deadline)).await?;
    }
    Ok(())
}

/// Checks that in a healthy cluster, a Hadoop write survives the failure of a datanode, and that `concat` and
/// `truncate` succeed.
pub(super) async fn write_last(world: &World) -> Result<(), Violation> {
    if !world.settings.has_hadoop {
        return Ok(());
    }
    let actor = Actor::new(world, MACHINES[1]);
    actor.bounded(actor.write_last()).await?;
    if !world.settings.is_mixed {
        return Ok(());
    }
    let client = actor.client(false);
    let moved = async {
        let result = actor.concat_and_truncate(&client).await?;
        result.map_err(|error| broken(writing::HEALTHY, "concat and truncate", error))
    };
    actor.bounded(with_leases(&client, moved)).await
}

/// Returns a client with Java's defaults, which does not renew its leases.
pub(super) fn client(world: &World) -> Client {
    Actor::new(world, MACHINES[1]).client(false)
}

/// A machine that runs one Hadoop client after another.
struct Actor<'a> {
    world: &'a World,
    machine: &'static str,
    chance: SeededRandom,
    native: RefCell<Option<doldam_client::Client>>,
}

impl<'a> Actor<'a> {
    fn new(world: &'a World, machine: &'static str) -> Self {
        let chance = world.chance(&format!("{machine} {}", world.hadoop.next_number()));
        Self { world, machine, chance, native: RefCell::default() }
    }

    async fn work(self) -> Result<(), Violation> {
        while self.world.is_injecting_faults.get() {
            sleep(Duration::from_millis(self.chance.below(1000))).await;
            let client = self.client(true);
            let operation = async {
                match self.chance.below(6) {
                    _ if self.machine == MACHINES[0] => self.read_any(&client).await,
                    0 => self.change_names(&client).await,
                    1 => Box::pin(self.write_log(&client)).await,
                    2 if self.world.settings.is_mixed => {
                        Box::pin(self.concat_and_truncate(&client)).await.map(drop)
                    }
                    _ => Box::pin(self.write_file(&client)).await,
                }
            };
            Box::pin(self.bounded(with_leases(&client, operation))).await?;
        }
        Ok(())
    }

    /// Runs `operation`. Fails if it exceeds `OPERATION_MAX` or a server violates Hadoop's protocols meanwhile.
    async fn bounded(
        &self,
        operation: impl Future<Output = Result<(), Violation>>,
    ) -> Result<(), Violation> {
        let ended = timeout(OPERATION_MAX, Box::pin(operation)).await;
        if let Some(what) = self.world.hadoop.violation.take() {
            return Err(Violation::new(PROTOCOL, what));
        }
        ended.map_err(|_| Violation::new("every operation ends", self.machine))?
    }

    /// Creates a client in a new simulated process. With `varies`, the client may interrupt its own calls and deviate
    /// from Java's defaults.
    fn client(&self, varies: bool) -> Client {
        let (world, machine) = (self.world, self.machine);
        let mut namenodes: Vec<String> =
            world.enabled_namenodes().into_iter().map(namenode_address).collect();
        let first = self.chance.below(namenodes.len() as u64) as usize;
        namenodes.rotate_left(first);
        let mut config = Config { timeout: TIMEOUT, ..Config::new(namenodes, USER) };
        if varies {
            config.interrupts_one_call_in = self.one_in(2).then_some(4);
            config.is_best_effort = self.one_in(2);
            config.replaces_at_close = self.one_in(2);
        }
        let events = Rc::clone(&world.hadoop.events);
        let violation = Rc::clone(&world.hadoop.violation);
        let trace = Arc::clone(&world.trace);
        let observer = Rc::new(move |event: Event, details: &str| {
            trace.line(machine, format_args!("{event:?}: {details}"));
            *events.borrow_mut().entry(event).or_default() += 1;
            if event == Event::Violation {
                violation.borrow_mut().get_or_insert_with(|| details.to_owned());
            }
        });
        let net = world.network.net_of(&Incarnation::new(machine, world.hadoop.next_number()));
        let random = SeededRandom::new(self.chance.next_u64());
        Client::new(Arc::new(net), Arc::new(random), config, observer)
    }

    fn one_in(&self, count: u64) -> bool {
        self.chance.below(count) == 0
    }

    fn tell(&self, path: &str, what: impl std::fmt::Display) {
        self.world.trace.line(self.machine, format_args!("{path}: {what}"));
    }

    /// Returns the value of a successful step. Logs an error to the trace and returns `None`, because any step may fail
    /// during faults.
    fn tolerate<T, E: std::error::Error + 'static>(
        &self,
        path: &str,
        step: &str,
        result: Result<T, E>,
    ) -> Option<T> {
        let tell = |error: E| self.tell(path, format!("{step}: {}", with_causes(&error)));
        result.map_err(tell).ok()
    }

    /// Runs `call` on the oracle of `file`.
    fn oracle<T>(&self, file: usize, call: impl FnOnce(&mut StreamFile) -> T) -> T {
        call(&mut self.world.hadoop.files.borrow_mut()[file])
    }
}

/// Runs `work` while `client` renews its leases.
async fn with_leases<T>(client: &Client, work: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        output = Box::pin(work) => output,
        never = client.renew_leases() => match never {},
    }
}
