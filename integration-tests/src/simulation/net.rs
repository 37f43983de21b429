//! An in-memory network with latency and fault injection.
//!
//! Within a connection, bytes arrive in order, and each write has its own random latency. Data on different connections
//! can be reordered. A link can be blocked in one or both directions, and then delivers nothing until it heals. After
//! that, either the data in transit arrives or the connection is reset. Killing a process resets its connections. A
//! machine without power stays silent, and its peers get a reset only after its power returns.

mod late_resets;
mod pipe;
mod stream;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::sync::{Arc, Weak};
use std::time::Duration;

use doldam_runtime::net::{BoxFuture, BoxStream, Incoming, Listener, Net, write_at_once};
use doldam_runtime::random::{Random, SeededRandom};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::pipe::Pipe;
use self::stream::SimStream;
use super::process::Incarnation;
use super::trace::{Fault, Trace};

/// The maximum number of connections that wait to be accepted on one port.
const BACKLOG: usize = 128;

/// The latency and the faults that apply to all links.
#[derive(Debug, Clone)]
pub struct LinkFaults {
    /// The minimum latency of a write, in milliseconds.
    pub latency_min_ms: u64,
    /// The maximum latency of a write, in milliseconds.
    pub latency_max_ms: u64,
    /// How many connection attempts in a thousand are refused.
    pub refused: u64,
    /// How many writes in a thousand reset their connection.
    pub resets: u64,
}

impl Default for LinkFaults {
    fn default() -> Self {
        Self { latency_min_ms: 0, latency_max_ms: 2, refused: 0, resets: 0 }
    }
}

/// The simulated network that connects all machines.
#[derive(Debug)]
pub struct Network {
    state: Mutex<State>,
    changed: Notify,
    chance: SeededRandom,
    trace: Arc<Trace>,
}

#[derive(Debug, Default)]
struct State {
    listeners: BTreeMap<String, Arc<Port>>,
    blocked: BTreeSet<(String, String)>,
    off: BTreeSet<String>,
    frozen: BTreeSet<String>,
    slow: BTreeMap<String, Duration>,
    /// The names of all machines that have used the network.
    machines: BTreeSet<String>,
    /// For a machine and an address: the address to which that machine's DNS wrongly resolves it.
    wrong_names: BTreeMap<(String, String), String>,
    /// The machine of each address that has another machine's host name.
    guests: BTreeMap<String, String>,
    faults: LinkFaults,
    connections: Vec<Connection>,
    opened: u64,
}

#[derive(Debug)]
struct Connection {
    ends: [Arc<Incarnation>; 2],
    pipes: [Weak<Pipe>; 2],
}

#[derive(Debug)]
struct Port {
    process: Arc<Incarnation>,
    waiting: Mutex<VecDeque<Arrived>>,
    arrived: Notify,
}

impl Network {
    /// Creates an empty network.
    pub fn new(seed: u64, trace: Arc<Trace>) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            changed: Notify::new(),
            chance: SeededRandom::new(seed),
            trace,
        })
    }

    /// Returns the handle through which `process` accesses the network.
    pub fn net_of(self: &Arc<Self>, process: &Arc<Incarnation>) -> SimNet {
        self.state.lock().machines.insert(process.name().to_owned());
        SimNet { network: Arc::clone(self), process: Arc::clone(process) }
    }

    /// Returns the names of all machines that have used the network.
    pub fn machines(&self) -> Vec<String> {
        self.state.lock().machines.iter().cloned().collect()
    }

    /// Routes `address` to `machine`, whatever its host name. So the datanodes of one host can fail separately.
    pub fn route(&self, address: &str, machine: &str) {
        self.state.lock().guests.insert(address.to_owned(), machine.to_owned());
    }

    /// Makes `machines` resolve each of two addresses to the other, until [`correct_names`](Self::correct_names).
    pub fn swap_names(&self, machines: &[String], [one, other]: [&str; 2]) {
        self.trace.line("net", format_args!("{machines:?} mistake {one} for {other}"));
        let wrong = &mut self.state.lock().wrong_names;
        for (from, to) in [(one, other), (other, one)] {
            wrong.extend(machines.iter().map(|it| ((it.clone(), from.to_owned()), to.to_owned())));
        }
    }

    /// Makes all names resolve correctly. Open connections stay as they are.
    pub fn correct_names(&self) {
        self.trace.line("net", format_args!("names are correct"));
        self.state.lock().wrong_names.clear();
    }

    /// Sets the latency and the fault rates of all links.
    pub fn set_faults(&self, faults: LinkFaults) {
        self.trace.line("net", format_args!("{faults:?}"));
        self.state.lock().faults = faults;
    }

    /// Adds `delay` to all traffic to and from `machine`.
    pub fn set_slow(&self, machine: &str, delay: Duration) {
        self.trace.line("net", format_args!("{machine} is {delay:?} slower"));
        self.state.lock().slow.insert(machine.to_owned(), delay);
    }

    /// Blocks all traffic from machine `from` to machine `to`.
    pub fn block(&self, from: &str, to: &str) {
        self.trace.line("net", format_args!("{from} cannot reach {to}"));
        self.state.lock().blocked.insert((from.to_owned(), to.to_owned()));
    }

    /// Unblocks all links and clears all link faults. About half of the blocked connections are reset.
    pub fn heal(&self) {
        self.trace.line("net", format_args!("heals"));
        let mut state = self.state.lock();
        let blocked = std::mem::take(&mut state.blocked);
        state.slow.clear();
        state.faults = LinkFaults::default();
        drop(state);
        self.unblock(&blocked);
    }

    /// Unblocks the given links. About half of the connections that were blocked on them are reset.
    pub fn unblock(&self, blocked: &BTreeSet<(String, String)>) {
        let mut state = self.state.lock();
        state.blocked.retain(|link| !blocked.contains(link));
        for connection in &state.connections {
            for pipe in connection.pipes.iter().filter_map(Weak::upgrade) {
                let link = (pipe.from.name().to_owned(), pipe.to.name().to_owned());
                if blocked.contains(&link) {
                    if self.chance.below(2) == 0 {
                        pipe.reset();
                    } else {
                        pipe.wake();
                    }
                }
            }
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Holds back all traffic to and from `machine` until [`thaw`](Self::thaw).
    pub fn freeze(&self, machine: &str) {
        self.state.lock().frozen.insert(machine.to_owned());
    }

    /// Delivers the traffic that was held back for a frozen machine. No connection is reset.
    pub fn thaw(&self, machine: &str) {
        let mut state = self.state.lock();
        if state.frozen.remove(machine) {
            let pipes = state.connections.iter().flat_map(|connection| &connection.pipes);
            pipes.filter_map(Weak::upgrade).for_each(|pipe| pipe.wake());
            drop(state);
            self.changed.notify_waiters();
        }
    }

    /// Resets each open connection with a probability of one in `one_in`.
    pub fn reset_some(&self, one_in: u64) {
        let state = self.state.lock();
        for connection in &state.connections {
            if self.chance.below(one_in) == 0 {
                connection.reset();
            }
        }
    }

    /// Closes the listeners and connections of a dead process. With `loud`, as after a kill, its peers get a reset
    /// immediately. Otherwise, as after a power failure, the connections just go silent.
    pub fn drop_process(&self, process: &Arc<Incarnation>, loud: bool) {
        let mut state = self.state.lock();
        state.listeners.retain(|_, port| !Arc::ptr_eq(&port.process, process));
        if !loud {
            state.off.insert(process.name().to_owned());
        }
        for connection in &state.connections {
            if connection.ends.iter().any(|end| Arc::ptr_eq(end, process)) {
                if loud {
                    connection.reset();
                } else {
                    connection.silence();
                }
            }
        }
        state
            .connections
            .retain(|connection| connection.pipes.iter().any(|pipe| pipe.strong_count() > 0));
        drop(state);
        self.changed.notify_waiters();
    }

    /// Restores a machine's power, and resets its connections from before the power failure.
    pub fn power_on(&self, machine: &str) {
        let mut state = self.state.lock();
        if state.off.remove(machine) {
            for connection in &state.connections {
                let is_old = |end: &Arc<Incarnation>| end.name() == machine && !end.is_alive();
                if connection.ends.iter().any(is_old) {
                    connection.reset();
                }
            }
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Draws the latency of one write from `from` to `to`. Returns `None` while the link is blocked.
    fn latency(&self, from: &str, to: &str) -> Option<Duration> {
        let state = self.state.lock();
        if state.is_blocked(from, to) {
            if state.is_cut(from, to) {
                self.trace.met(Fault::CutLink);
            }
            return None;
        }
        let spread = state.faults.latency_max_ms - state.faults.latency_min_ms + 1;
        let slow =
            [from, to].iter().filter_map(|machine| state.slow.get(*machine)).sum::<Duration>();
        let latency_ms = state.faults.latency_min_ms + self.chance.below(spread);
        if latency_ms > LinkFaults::default().latency_max_ms || !slow.is_zero() {
            self.trace.met(Fault::SlowLink);
        }
        Some(Duration::from_millis(latency_ms) + slow)
    }

    fn is_blocked(&self, from: &str, to: &str) -> bool {
        self.state.lock().is_blocked(from, to)
    }

    /// Randomly decides whether the current write resets its connection.
    fn resets(&self) -> bool {
        let resets = self.state.lock().faults.resets;
        self.draws_fault(resets, Fault::Reset)
    }

    fn refuses(&self) -> bool {
        let refused = self.state.lock().faults.refused;
        self.draws_fault(refused, Fault::Refusal)
    }

    /// Returns true with a probability of `per_mille` in a thousand, and then records `fault` in the trace.
    fn draws_fault(&self, per_mille: u64, fault: Fault) -> bool {
        let draws_fault = per_mille > 0 && self.chance.below(1000) < per_mille;
        if draws_fault {
            self.trace.met(fault);
        }
        draws_fault
    }

    /// Waits until the two machines can reach each other in both directions, and then for one round trip time.
    async fn round_trip(&self, from: &str, to: &str) {
        loop {
            let changed = self.changed.notified();
            if let (Some(there), Some(back)) = (self.latency(from, to), self.latency(to, from)) {
                return tokio::time::sleep(there + back).await;
            }
            changed.await;
        }
    }
}

impl State {
    fn is_blocked(&self, from: &str, to: &str) -> bool {
        let is_silent = |machine| self.off.contains(machine) || self.frozen.contains(machine);
        is_silent(to) || is_silent(from) || self.is_cut(from, to)
    }

    fn is_cut(&self, from: &str, to: &str) -> bool {
        self.blocked.contains(&(from.to_owned(), to.to_owned()))
    }
}

impl Connection {
    fn reset(&self) {
        self.pipes.iter().filter_map(Weak::upgrade).for_each(|pipe| pipe.reset());
    }

    fn silence(&self) {
        self.pipes.iter().filter_map(Weak::upgrade).for_each(|pipe| pipe.silence());
    }
}

/// The handle through which one process accesses the network.
#[derive(Debug, Clone)]
pub struct SimNet {
    network: Arc<Network>,
    process: Arc<Incarnation>,
}

impl SimNet {
    /// Opens a connection to the listener `port`.
    fn open(&self, address: &str, port: &Arc<Port>) -> io::Result<BoxStream> {
        let network = &self.network;
        let mut state = network.state.lock();
        state.opened += 1;
        let number = state.opened;
        let (us, them) = (&self.process, &port.process);
        let pipe = |from, to, label| {
            Pipe::new(
                Arc::clone(network),
                Arc::clone(from),
                Arc::clone(to),
                format!("#{number}{label}"),
            )
        };
        let (there, back) = (pipe(us, them, '>'), pipe(them, us, '<'));
        let pipes = [Arc::downgrade(&there), Arc::downgrade(&back)];
        state
            .connections
            .retain(|connection| connection.pipes.iter().any(|pipe| pipe.strong_count() > 0));
        state.connections.push(Connection { ends: [Arc::clone(us), Arc::clone(them)], pipes });
        drop(state);
        network.trace.line(us.name(), format_args!("connects to {address} #{number}"));
        let ours = SimStream::new(Arc::clone(&back), Arc::clone(&there));
        let arrived = Arrived {
            stream: SimStream::new(there, back),
            peer: format!("{}:{number}", us.name()),
        };
        let mut waiting = port.waiting.lock();
        if waiting.len() == BACKLOG {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        waiting.push_back(arrived);
        drop(waiting);
        port.arrived.notify_one();
        Ok(Box::new(ours))
    }
}

impl Net for SimNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            self.process.check()?;
            let name = (self.process.name().to_owned(), address.to_owned());
            let wrong = self.network.state.lock().wrong_names.get(&name).cloned();
            let address = wrong.as_deref().unwrap_or(address);
            let guest = self.network.state.lock().guests.get(address).cloned();
            let machine = guest.as_deref().or(address.split(':').next()).unwrap_or_default();
            self.network.round_trip(self.process.name(), machine).await;
            self.process.check()?;
            let port = self.network.state.lock().listeners.get(address).cloned();
            let port = port.filter(|port| port.process.is_alive() && !self.network.refuses());
            if let Some(port) = port {
                return self.open(address, &port);
            }
            let us = self.process.name();
            self.network.trace.line(us, format_args!("is refused by {address}"));
            Err(ErrorKind::ConnectionRefused.into())
        })
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            self.process.check()?;
            let mut state = self.network.state.lock();
            if state.listeners.get(address).is_some_and(|port| port.process.is_alive()) {
                return Err(ErrorKind::AddrInUse.into());
            }
            let process = Arc::clone(&self.process);
            let port =
                Arc::new(Port { process, waiting: Mutex::default(), arrived: Notify::new() });
            state.listeners.insert(address.to_owned(), Arc::clone(&port));
            let (network, address) = (Arc::clone(&self.network), address.to_owned());
            Ok(Box::new(SimListener { network, address, port }) as Box<dyn Listener>)
        })
    }
}

struct SimListener {
    network: Arc<Network>,
    address: String,
    port: Arc<Port>,
}

impl Listener for SimListener {
    fn is_simulated(&self) -> bool {
        true
    }

    fn local_addr(&self) -> io::Result<String> {
        Ok(self.address.clone())
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(async move {
            loop {
                let arrived = self.port.arrived.notified();
                let next = self.port.waiting.lock().pop_front();
                match next {
                    Some(next) => return Ok(Box::new(next) as Box<dyn Incoming>),
                    None => arrived.await,
                }
            }
        })
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        let listeners = &mut self.network.state.lock().listeners;
        if listeners.get(&self.address).is_some_and(|port| Arc::ptr_eq(port, &self.port)) {
            listeners.remove(&self.address);
        }
    }
}

#[derive(Debug)]
struct Arrived {
    stream: SimStream,
    peer: String,
}

impl Incoming for Arrived {
    fn peer(&self) -> String {
        self.peer.clone()
    }

    fn first_byte(&mut self) -> BoxFuture<'_, Option<u8>> {
        Box::pin(self.stream.peek())
    }

    fn greet(&mut self, bytes: &[u8]) -> io::Result<()> {
        write_at_once(&mut self.stream, bytes)
    }

    fn register(self: Box<Self>) -> io::Result<BoxStream> {
        Ok(Box::new(self.stream))
    }
}

#[cfg(test)]
mod tests;
