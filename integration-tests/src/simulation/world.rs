//! The machines, the processes on them, and what all parts of a run share.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use doldam_client::{Client, ClientConfig, ClientError};
use doldam_namenode::{NamenodeConfig, NamenodeHandle};
use doldam_runtime::Seams;
use doldam_runtime::config::HumanDuration;
use doldam_runtime::random::SeededRandom;
use doldam_runtime::tasks::BackgroundTasks;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{Instrument, info_span};

use super::clock::SimClock;
use super::disk::Machine;
use super::features::{Feature, Note};
use super::group::Group;
use super::hadoop::Hadoop;
use super::metadata_rot::MetadataRot;
use super::net::Network;
use super::oracle::linearizability::SharedHistory;
use super::process::Incarnation;
use super::settings::{Settings, client_config, datanode_config, namenode_config, namenode_name};
use super::stream_snapshots::StreamSnapshot;
use super::trace::{Fault, Trace};
use super::trash::Trash;
use super::{Options, Summary, Violation, pace};
use crate::oracle::stream::StreamFile;
use crate::simulation::oracle::content::Contents;
use crate::simulation::oracle::history::History;

/// From the end of a process to its next start.
const RESTART_PAUSE: Duration = Duration::from_millis(500);
/// Time for a process to start or to stop; those that take longer are killed.
const START_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a write that was acknowledged before its sync may be lost by a power loss.
const LATE_SYNC_WINDOW: Duration = Duration::from_secs(40);
/// How long the trash is kept at first: longer than any run takes, though wall clocks may jump further.
const TRASH_KEEP: Duration = Duration::from_hours(1);

/// The operation timeout of clients without a home: shorter than some outages, so that some outcomes stay unknown.
const SHORT_OPERATION: Duration = Duration::from_secs(6);
/// Files that any client streams into.
const STREAMS: usize = 3;

/// What runs on a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The namenode with this number. Namenode 0 formats the cluster.
    Namenode(usize),
    /// The datanode with this number.
    Datanode(usize),
}

/// A server, whether it runs or not. See [`Settings::server_of`] for their order.
#[derive(Debug)]
pub struct Server {
    /// Of its machine.
    pub name: String,
    /// What runs on it.
    pub role: Role,
    /// Whether it is to run. A spare namenode is not.
    pub is_enabled: bool,
    /// Its disks.
    pub machine: Arc<Machine>,
    /// Its present or last run.
    pub incarnation: Arc<Incarnation>,
    /// It has started and not ended.
    pub is_up: bool,
    /// The namenode, while it is up.
    pub namenode: Option<NamenodeHandle>,
    tasks: BackgroundTasks,
    /// Its end is a power loss.
    loses_power: bool,
    down_until: Instant,
    jumped_ms: Arc<AtomicI64>,
}

impl Server {
    fn new(role: Role, seed: u64, trace: &Arc<Trace>) -> Self {
        let name = match role {
            Role::Namenode(number) => namenode_name(number),
            Role::Datanode(number) => format!("dn{number}"),
        };
        Self {
            role,
            is_enabled: matches!(role, Role::Namenode(0) | Role::Datanode(_)),
            machine: Machine::new(&name, derive(seed, &name, 0), Arc::clone(trace)),
            incarnation: Incarnation::new(&name, 0),
            tasks: BackgroundTasks::default(),
            is_up: false,
            namenode: None,
            loses_power: false,
            down_until: Instant::now(),
            jumped_ms: Arc::default(),
            name,
        }
    }

    /// Whether a datanode runs on it.
    pub fn is_datanode(&self) -> bool {
        matches!(self.role, Role::Datanode(_))
    }

    /// Its tasks at present.
    pub fn tasks_running(&self) -> usize {
        self.tasks.running().len()
    }
}

/// The version of a log's bytes, and the hashes of the blocks in them.
pub type Logged = (u64, Vec<[u8; 32]>);

/// See the module.
#[derive(Debug)]
pub struct World {
    /// The seed.
    pub seed: u64,
    /// What it decides about the cluster.
    pub settings: Settings,
    /// What happens.
    pub trace: Arc<Trace>,
    /// Between the machines.
    pub network: Arc<Network>,
    /// The servers.
    pub servers: RefCell<Vec<Server>>,
    /// The present run of each client.
    pub clients: RefCell<Vec<Arc<Incarnation>>>,
    /// What was written.
    pub contents: RefCell<Contents>,
    /// What each client was told.
    pub histories: RefCell<Vec<History>>,
    /// What may be seen of the files that any client streams into.
    pub streams: RefCell<Vec<StreamFile>>,
    /// What clients use beside files and directories.
    pub features: Vec<Feature>,
    /// What each client moved to the trash.
    pub trash: RefCell<Vec<Trash>>,
    /// How long the namenode keeps that, from its next start on.
    pub trash_keep: Cell<Duration>,
    /// What each client noted at its home.
    pub notes: RefCell<Vec<Note>>,
    /// The directory of the files that any client streams into is there, for all of them.
    pub has_streams: Cell<bool>,
    /// Whether each client has a file that is its alone.
    pub kept: RefCell<Vec<bool>>,
    /// The shared directory has its quota.
    pub has_quota: Cell<bool>,
    /// Snapshots of the directory of the files that any client streams into.
    pub stream_snapshots: RefCell<BTreeMap<String, StreamSnapshot>>,
    /// What was not synced may have been lost at some time.
    pub memory_lost: Cell<bool>,
    /// A disk may have dropped what it was to sync.
    pub drops_memory: Cell<bool>,
    /// What was done.
    pub summary: RefCell<Summary>,
    /// Of the bytes of files, by what changes with them.
    pub hashes: RefCell<BTreeMap<(u64, u64, u64), blake3::Hash>>,
    /// What each log had when it was looked into last, by its file.
    pub logged: RefCell<BTreeMap<u64, Logged>>,
    /// Replicas of which a bit was flipped, by their names.
    pub flipped: RefCell<BTreeSet<String>>,
    /// The damage to the namenode's files.
    pub metadata_rot: MetadataRot,
    /// What is known about the group of namenodes.
    pub group: Group,
    /// The operations on the paths that several clients share.
    pub shared_history: RefCell<SharedHistory>,
    /// The files and events of Hadoop clients.
    pub hadoop: Hadoop,
    /// Whether there is trouble.
    pub is_troubled: Cell<bool>,
    began: Instant,
    allowed: Notify,
}

/// A number for `label`, decided by `seed`.
pub fn derive(seed: u64, label: &str, number: u64) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes()).update(&number.to_le_bytes()).update(label.as_bytes());
    let mut bytes = [0; 8];
    hasher.finalize_xof().fill(&mut bytes);
    u64::from_le_bytes(bytes)
}

/// The home of a client.
pub fn home(client: usize) -> String {
    format!("/h{client}")
}

impl World {
    /// The machines of a run; nothing runs yet.
    pub fn new(options: &Options, trace: &Arc<Trace>) -> Rc<Self> {
        let (seed, settings) = (options.seed, Settings::new(options));
        let roles = std::iter::once(Role::Namenode(0))
            .chain((0..settings.datanodes).map(Role::Datanode))
            .chain((1..settings.namenode_machines()).map(Role::Namenode));
        let servers = roles.map(|role| Server::new(role, seed, trace)).collect();
        let clients = (0..settings.clients).map(|index| Incarnation::new(&format!("c{index}"), 0));
        let features = Feature::mix(&SeededRandom::new(derive(seed, "features", 0)));
        trace.line("world", format_args!("seed {seed}: {settings:?}, {features:?}"));
        Rc::new(Self {
            seed,
            settings,
            trace: Arc::clone(trace),
            network: Network::new(derive(seed, "network", 0), Arc::clone(trace)),
            servers: RefCell::new(servers),
            clients: RefCell::new(clients.collect()),
            contents: RefCell::default(),
            histories: RefCell::new(
                (0..settings.clients).map(|it| History::new(&home(it))).collect(),
            ),
            streams: RefCell::new((0..STREAMS).map(|_| StreamFile::default()).collect()),
            features,
            trash: RefCell::new((0..settings.clients).map(|_| Trash::default()).collect()),
            trash_keep: Cell::new(TRASH_KEEP),
            notes: RefCell::new((0..settings.clients).map(|_| Note::default()).collect()),
            has_streams: Cell::new(false),
            kept: RefCell::new(vec![false; settings.clients]),
            has_quota: Cell::new(false),
            stream_snapshots: RefCell::default(),
            memory_lost: Cell::new(false),
            drops_memory: Cell::new(false),
            summary: RefCell::default(),
            hashes: RefCell::default(),
            logged: RefCell::default(),
            flipped: RefCell::default(),
            metadata_rot: MetadataRot::default(),
            group: Group::default(),
            shared_history: RefCell::default(),
            hadoop: Hadoop::default(),
            is_troubled: Cell::new(true),
            began: Instant::now(),
            allowed: Notify::new(),
        })
    }

    /// Chance for one purpose.
    pub fn chance(&self, label: &str) -> SeededRandom {
        SeededRandom::new(derive(self.seed, label, 1))
    }

    /// Since the beginning.
    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Lets a server end: by `kill -9`, or with the power of its machine. It stays down for `down`.
    pub fn kill(&self, index: usize, loses_power: bool, down: Duration) {
        let mut servers = self.servers.borrow_mut();
        let server = &mut servers[index];
        let how = if loses_power { "loses power" } else { "is killed" };
        self.trace.line(&server.name, format_args!("{how} for {down:?}"));
        server.loses_power = loses_power;
        server.down_until = Instant::now() + down;
        server.incarnation.die();
    }

    /// How a server that dies at its disk ends.
    pub fn dies_by_power(&self, index: usize, loses_power: bool) {
        self.servers.borrow_mut()[index].loses_power = loses_power;
    }

    /// Stops a server as its operator does.
    pub fn stop(&self, index: usize) {
        let servers = self.servers.borrow();
        self.trace.line(&servers[index].name, format_args!("is stopped"));
        servers[index].tasks.stop();
    }

    /// Lets the wall clock of a machine jump.
    pub fn jump(&self, index: usize, by_ms: i64) {
        let servers = self.servers.borrow();
        self.trace.line(&servers[index].name, format_args!("clock jumps by {by_ms} ms"));
        self.trace.met(Fault::ClockJump);
        servers[index].jumped_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Lets every server start again at once. One whose disk failed it is started anew, as its operator would, who
    /// has put a good disk in: a data folder that failed is not used again before.
    pub fn allow_all(&self) {
        for server in self.servers.borrow_mut().iter_mut() {
            server.down_until = Instant::now();
            if server.machine.has_failed() {
                self.trace.line(&server.name, format_args!("is started anew"));
                server.incarnation.die();
            }
        }
        self.allowed.notify_waiters();
    }

    /// Lets a spare server start.
    pub fn enable(&self, index: usize) {
        let server = &mut self.servers.borrow_mut()[index];
        self.trace.line(&server.name, format_args!("is enabled"));
        server.is_enabled = true;
        server.down_until = Instant::now();
        self.allowed.notify_waiters();
    }

    /// Kills a server, replaces its disk with an empty one, and makes it a spare.
    pub fn wipe(&self, index: usize) {
        let server = &mut self.servers.borrow_mut()[index];
        self.trace.line(&server.name, format_args!("is wiped"));
        server.incarnation.die();
        server.is_enabled = false;
        let seed = derive(self.seed, &server.name, server.incarnation.number());
        server.machine = Machine::new(&server.name, seed, Arc::clone(&self.trace));
    }

    /// Whether every enabled server runs.
    pub fn all_up(&self) -> bool {
        self.servers.borrow().iter().all(|server| server.is_up || !server.is_enabled)
    }

    /// Starts a server whenever it may run and does not.
    ///
    /// # Errors
    /// None so far; it never ends.
    pub async fn supervise(self: Rc<Self>, index: usize) -> Result<Infallible, Violation> {
        loop {
            self.until_allowed(index).await;
            let (incarnation, tasks) = self.start(index).await;
            tokio::select! {
                biased;
                () = incarnation.died() => {}
                () = async {
                    tasks.stopping().cancelled().await;
                    let _ = tasks.shutdown(Duration::from_secs(10)).await; // Killed then.
                } => incarnation.die(),
            }
            self.clean_up(index);
            sleep(RESTART_PAUSE).await;
        }
    }

    async fn until_allowed(&self, index: usize) {
        loop {
            let allowed = self.allowed.notified();
            if !self.servers.borrow()[index].is_enabled {
                allowed.await;
                continue;
            }
            let until = self.servers.borrow()[index].down_until;
            if until <= Instant::now() {
                return;
            }
            tokio::select! {
                biased;
                () = allowed => {}
                () = sleep_until(until) => {}
            }
        }
    }

    async fn start(&self, index: usize) -> (Arc<Incarnation>, BackgroundTasks) {
        let tasks = BackgroundTasks::default();
        let (incarnation, seams) = {
            let mut servers = self.servers.borrow_mut();
            let server = &mut servers[index];
            let number = server.incarnation.number() + 1;
            server.incarnation = Incarnation::new(&server.name, number);
            server.tasks = tasks.clone();
            server.loses_power = false;
            self.network.power_on(&server.name);
            let jumped = Arc::clone(&server.jumped_ms);
            let seams = self.seams(&server.incarnation, &server.machine, jumped);
            (Arc::clone(&server.incarnation), seams)
        };
        let name = incarnation.name();
        self.trace.line(name, format_args!("starts, run {}", incarnation.number()));
        let span = info_span!("process", name);
        let started = timeout(START_TIMEOUT, self.run(index, seams, &tasks).instrument(span));
        let result = tokio::select! {
            biased;
            () = incarnation.died() => Err("it died".to_owned()),
            started = started => started.unwrap_or_else(|_| Err("it takes too long".to_owned())),
        };
        match result {
            Ok(namenode) => {
                let mut servers = self.servers.borrow_mut();
                servers[index].is_up = true;
                servers[index].namenode = namenode;
                self.trace.line(name, format_args!("is up"));
            }
            Err(why) => {
                self.trace.line(name, format_args!("does not start: {why}"));
                incarnation.die();
            }
        }
        (incarnation, tasks)
    }

    async fn run(
        &self,
        index: usize,
        seams: Seams,
        tasks: &BackgroundTasks,
    ) -> Result<Option<NamenodeHandle>, String> {
        let role = self.servers.borrow()[index].role;
        match role {
            Role::Namenode(number) => {
                let disk = seams.disk.as_ref();
                self.metadata_rot.before_start(disk).map_err(|cause| chain(&cause))?;
                let config = NamenodeConfig {
                    superusers: self.superusers(),
                    trash_keep: HumanDuration(self.trash_keep.get()),
                    join: self.join_addresses(number),
                    ..namenode_config(number, &self.settings)
                };
                let started = doldam_namenode::run(config, seams, tasks).await;
                started.map(Some).map_err(|cause| chain(&cause))
            }
            Role::Datanode(number) => {
                let config = datanode_config(number, &self.settings);
                let started = doldam_datanode::run(config, seams, tasks).await;
                started.map(|_| None).map_err(|cause| chain(&cause))
            }
        }
    }

    /// After the end of a process: what it held is gone.
    fn clean_up(&self, index: usize) {
        let mut servers = self.servers.borrow_mut();
        let server = &mut servers[index];
        server.is_up = false;
        server.namenode = None;
        server.tasks.kill();
        pace::thaw(&server.name);
        self.network.thaw(&server.name);
        self.network.drop_process(&server.incarnation, !server.loses_power);
        if std::mem::take(&mut server.loses_power) {
            self.trace.line(&server.name, format_args!("has lost power"));
            server.machine.lose_power();
            self.contents.borrow_mut().power_lost(self.began.elapsed(), LATE_SYNC_WINDOW);
            if server.is_datanode() {
                self.lose_memory();
            }
        }
    }

    /// What is in memory only may be gone.
    pub fn lose_memory(&self) {
        self.memory_lost.set(true);
        self.streams.borrow_mut().iter_mut().for_each(StreamFile::memory_lost);
        self.hadoop.lose_memory();
    }

    fn seams(
        &self,
        incarnation: &Arc<Incarnation>,
        machine: &Arc<Machine>,
        jumped_ms: Arc<AtomicI64>,
    ) -> Seams {
        let seed = derive(self.seed, incarnation.name(), 1000 + incarnation.number());
        Seams {
            clock: Arc::new(SimClock::new(self.began, jumped_ms)),
            random: Arc::new(SeededRandom::new(seed)),
            disk: Arc::new(machine.disk_of(incarnation)),
            net: Arc::new(self.network.net_of(incarnation)),
        }
    }

    /// A new run of a client, connected.
    ///
    /// # Errors
    /// If no namenode answers.
    pub async fn connect(&self, client: usize) -> Result<Client, ClientError> {
        let seams = {
            let mut clients = self.clients.borrow_mut();
            let (name, number) = (format!("c{client}"), clients[client].number() + 1);
            clients[client].die();
            self.network.drop_process(&clients[client], true);
            clients[client] = Incarnation::new(&name, number);
            let machine =
                Machine::new(&name, derive(self.seed, &name, number), Arc::clone(&self.trace));
            self.seams(&clients[client], &machine, Arc::default())
        };
        let builder = Client::builder().namenodes(self.settings.addresses_for(client)).seams(seams);
        builder.config(client_config(client)).connect().await
    }

    /// Connects a superuser's client that has no home and is never killed, from the machine `name`. Each `attempt` has
    /// its own randomness, and thus its own client id.
    ///
    /// # Errors
    /// If no namenode responds.
    pub async fn connect_from(
        &self,
        name: &str,
        attempt: u64,
        addresses: Vec<String>,
    ) -> Result<Client, ClientError> {
        let machine = Machine::new(name, derive(self.seed, name, attempt), Arc::clone(&self.trace));
        let seams = self.seams(&Incarnation::new(name, attempt), &machine, Arc::default());
        let config = ClientConfig { operation_timeout: SHORT_OPERATION, ..client_config(0) };
        Client::builder().namenodes(addresses).seams(seams).config(config).connect().await
    }
}

/// An error with all that caused it.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
