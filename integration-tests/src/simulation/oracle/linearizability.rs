//! Checks with Porcupine that the operations of several clients on shared paths are linearizable.
//!
//! The model is one directory with up to [`NAMES`] subdirectories, each with one extended attribute. Every value that
//! is written is unique. A change with an unknown outcome never returns, so it may take effect at any later time or
//! never.

use std::fmt::Write;
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

use crate::simulation::Violation;

/// The invariant that the history is linearizable.
pub const LINEARIZABLE: &str = "operations on shared paths are linearizable";
/// The invariant that the checker finishes before its timeout.
pub const CHECKED: &str = "the linearizability check finishes";
/// The number of subdirectory names that the clients share.
pub const NAMES: usize = 3;
/// The checker's timeout, in real time. A check normally takes milliseconds.
const CHECK_TIMEOUT: Duration = Duration::from_mins(1);

/// An operation on the shared subdirectories. Each is identified by a number below [`NAMES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    /// Creates a directory.
    Mkdir(usize),
    /// Deletes a directory.
    Delete(usize),
    /// Renames the first directory to a different name, which must be free.
    Rename(usize, usize),
    /// Sets the attribute to a value above 0.
    Set(usize, u64),
    /// Reads the attribute.
    Get(usize),
    /// Checks whether a directory exists.
    Stat(usize),
    /// Lists the shared directory.
    List,
}

impl Request {
    /// Returns whether the request can change the state.
    pub fn is_change(self) -> bool {
        !matches!(self, Self::Get(_) | Self::Stat(_) | Self::List)
    }
}

/// The known outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Response {
    /// The change was made, or the directory exists.
    Ok,
    /// The directory does not exist.
    NotFound,
    /// The name is taken.
    AlreadyExists,
    /// The attribute's value, or 0 if it is not set.
    Value(u64),
    /// For each name, whether the directory exists.
    Names([bool; NAMES]),
}

/// For each name, the directory's attribute value, or `None` if the directory does not exist.
type State = [Option<u64>; NAMES];

#[derive(Debug, Clone)]
struct Directory;

impl Model for Directory {
    type State = State;
    type Op = (Request, Option<Response>);
    type Metadata = ();

    fn init() -> State {
        [None; NAMES]
    }

    fn step(state: &State, operation: &Self::Op) -> (bool, State) {
        let (request, response) = operation;
        let mut next = *state;
        let expected = apply(&mut next, *request);
        (response.is_none_or(|response| response == expected), next)
    }
}

fn apply(state: &mut State, request: Request) -> Response {
    match request {
        Request::List => return Response::Names(state.map(|value| value.is_some())),
        Request::Get(name) => return state[name].map_or(Response::NotFound, Response::Value),
        Request::Delete(name)
        | Request::Rename(name, _)
        | Request::Set(name, _)
        | Request::Stat(name)
            if state[name].is_none() =>
        {
            return Response::NotFound;
        }
        Request::Mkdir(name) | Request::Rename(_, name) if state[name].is_some() => {
            return Response::AlreadyExists;
        }
        Request::Mkdir(name) => state[name] = Some(0),
        Request::Delete(name) => state[name] = None,
        Request::Rename(from, to) => state.swap(from, to),
        Request::Set(name, value) => state[name] = Some(value),
        Request::Stat(_) => {}
    }
    Response::Ok
}

/// The calls and returns of all clients, in the order in which they happened.
#[derive(Debug, Default)]
pub struct SharedHistory {
    operations: Vec<Operation<Directory>>,
    events: i64,
}

impl SharedHistory {
    /// Records the start of an operation, and returns its number.
    pub fn call(&mut self, client: u32, request: Request) -> usize {
        self.events += 1;
        self.operations.push(Operation {
            client_id: Some(client),
            call_time: self.events,
            return_time: i64::MAX,
            op: (request, None),
            metadata: None,
        });
        self.operations.len() - 1
    }

    /// Records the definite outcome of operation `number`.
    pub fn returned(&mut self, number: usize, response: Response) {
        self.events += 1;
        self.operations[number].return_time = self.events;
        self.operations[number].op.1 = Some(response);
    }

    /// Returns the number of operations with a known outcome.
    pub fn operations(&self) -> usize {
        self.operations.iter().filter(|operation| operation.op.1.is_some()).count()
    }

    /// Returns the number of changes with an unknown outcome. Each can double the checker's work.
    pub fn open_changes(&self) -> usize {
        self.operations.iter().filter(|it| it.op.1.is_none() && it.op.0.is_change()).count()
    }

    /// Checks the history. This starts threads, so it must not be called inside a simulation.
    ///
    /// # Errors
    /// Fails if the history is not linearizable or the checker times out.
    pub fn check(&self) -> Result<(), Violation> {
        self.check_within(CHECK_TIMEOUT)
    }

    /// Like [`check`](Self::check), with a custom timeout.
    ///
    /// # Errors
    /// Fails if the history is not linearizable or the checker times out.
    pub fn check_within(&self, timeout: Duration) -> Result<(), Violation> {
        match self.check_until(self.events, timeout) {
            CheckResult::Ok => Ok(()),
            CheckResult::Illegal => Err(Violation::new(LINEARIZABLE, self.explain(timeout))),
            CheckResult::Unknown => {
                let (all, open) = (self.operations.len(), self.open_changes());
                Err(Violation::new(CHECKED, format!("{all} operations, {open} open changes")))
            }
        }
    }

    /// Checks the prefix of the history up to and including event number `event`.
    fn check_until(&self, event: i64, timeout: Duration) -> CheckResult {
        let mut prefix = self.operations.clone();
        for operation in prefix.iter_mut().filter(|operation| operation.return_time > event) {
            (operation.return_time, operation.op.1) = (i64::MAX, None);
        }
        // A read without a response constrains nothing.
        prefix.retain(|it| it.call_time <= event && (it.op.1.is_some() || it.op.0.is_change()));
        check_operations_timeout(&prefix, timeout)
    }

    /// Describes the first response that no order of the operations allows. Its operation number can be looked up in
    /// the trace.
    fn explain(&self, timeout: Duration) -> String {
        let events: Vec<i64> = (0..=self.events).collect();
        let is_legal = |event: &i64| self.check_until(*event, timeout) != CheckResult::Illegal;
        let first = events[events.partition_point(is_legal).min(events.len() - 1)];
        let mut text = "the first impossible response is that of".to_owned();
        for (number, operation) in self.operations.iter().enumerate() {
            if operation.return_time == first {
                let _ = write!(text, " operation {number}: {:?}", operation.op);
            }
        }
        text
    }
}
