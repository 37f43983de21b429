//! The simulated machines, their processes, and the state shared by all parts of a run.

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
use doldam_runtime::tasks::{BackgroundTasks, with_causes};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{Instrument, info_span};

use super::clock::SimClock;
use super::disk::{Journal, Machine};
use super::features::{Feature, Note};
use super::group::Group;
use super::hadoop::Hadoop;
use super::held_files::HeldFiles;
use super::metadata_rot::MetadataRot;
use super::mixed::Mixed;
use super::net::Network;
use super::oracle::linearizability::SharedHistory;
use super::probes::Probes;
use super::process::Incarnation;
use super::settings::{Settings, client_config, datanode_config, namenode_config, namenode_name};
use super::stream_snapshots::StreamSnapshot;
use super::trace::{Fault, Trace};
use super::trash::Trash;
use super::{Options, Summary, Violation, pace};
use crate::invariant::survival::BlockHashes;
use crate::oracle::stream::StreamFile;
use crate::simulation::oracle::content::Contents;
use crate::simulation::oracle::history::History;

/// The pause between a process's exit and its restart.
const RESTART_PAUSE: Duration = Duration::from_millis(500);
/// The timeout for a process to start. A process that takes longer is killed.
const START_TIMEOUT: Duration = Duration::from_mins(1);
/// For this long after its acknowledgement, a write with a weak durability level may still be unsynced, so a power
/// failure may lose it.
const LATE_SYNC_WINDOW: Duration = Duration::from_secs(40);
/// The initial trash retention. It is longer than any run, although a simulated wall clock jump may exceed it.
const TRASH_KEEP: Duration = Duration::from_hours(1);

/// The operation timeout of the simulated clients that have no home directory. It is shorter than some outages, so that
/// some operations end with an unknown outcome.
const SHORT_OPERATION: Duration = Duration::from_secs(6);
/// The number of streamed files, which all clients flush, append to and truncate.
const STREAMS: usize = 3;

/// The kind of process that runs on a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The namenode with this number. Namenode 0 formats the cluster.
    Namenode(usize),
    /// The datanode with this number.
    Datanode(usize),
}

/// A simulated server, running or stopped. See [`Settings::server_of`] for the order of the servers.
#[derive(Debug)]
pub struct Server {
    /// The name of the server's machine.
    pub name: String,
    /// Whether the server is a namenode or a datanode, and its number.
    pub role: Role,
    /// Whether the server should be running. This is false for a spare namenode.
    pub is_enabled: bool,
    /// The machine that holds the server's disks.
    pub machine: Arc<Machine>,
    /// The current run of the server's process, or the last one if it is down.
    pub incarnation: Arc<Incarnation>,
    /// Whether the process has finished starting and has not exited.
    pub is_up: bool,
    /// The handle of the namenode, while one is running on this server.
    pub namenode: Option<NamenodeHandle>,
    tasks: BackgroundTasks,
    /// Whether the machine loses power when the current process dies.
    loses_power: bool,
    /// Decides what survives that power failure. Without it, chance does.
    journal: Option<Journal>,
    /// When a bit was last flipped on the server's disk, since the start of the run.
    pub flipped_at: Option<Duration>,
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
            journal: None,
            flipped_at: None,
            down_until: Instant::now(),
            jumped_ms: Arc::default(),
            name,
        }
    }

    /// Returns whether this server is a datanode.
    pub fn is_datanode(&self) -> bool {
        matches!(self.role, Role::Datanode(_))
    }

    /// Returns the number of background tasks that the server is running.
    pub fn tasks_running(&self) -> usize {
        self.tasks.running().len()
    }
}

/// The state of one simulation run: its machines, network, oracles and trace.
#[derive(Debug)]
pub struct World {
    /// The seed from which all random choices are derived.
    pub seed: u64,
    /// The cluster settings that were derived from the seed.
    pub settings: Settings,
    /// The run's event log.
    pub trace: Arc<Trace>,
    /// The network that connects the machines.
    pub network: Arc<Network>,
    /// All namenodes and datanodes, including spares.
    pub servers: RefCell<Vec<Server>>,
    /// The current process of each client.
    pub clients: RefCell<Vec<Arc<Incarnation>>>,
    /// All file contents that clients have generated.
    pub contents: RefCell<Contents>,
    /// The possible states of each client's home directory.
    pub histories: RefCell<Vec<History>>,
    /// The oracle of each streamed file, which all clients flush, append to and truncate.
    pub streams: RefCell<Vec<StreamFile>>,
    /// The optional features that clients use in this run.
    pub features: Vec<Feature>,
    /// The items in each client's trash.
    pub trash: RefCell<Vec<Trash>>,
    /// The trash retention that a namenode gets at its next start.
    pub trash_keep: Cell<Duration>,
    /// Likewise for history. It is short if the oracles will wait until deleted blocks are freed.
    pub history_keep: Cell<Duration>,
    /// The interval of lifecycle sweeps with which namenodes start, if it is not the default.
    pub lifecycle_interval: Cell<Option<Duration>>,
    /// The possible values of the tracked extended attribute on each client's home directory.
    pub notes: RefCell<Vec<Note>>,
    /// Whether the directory of the streamed files exists and is writable by all clients.
    pub has_streams: Cell<bool>,
    /// For each client, whether it has created its private file for the permission checks.
    pub kept: RefCell<Vec<bool>>,
    /// Whether the shared quota directory exists and has its quotas set.
    pub has_quota: Cell<bool>,
    /// The snapshots of the streamed files' directory, by name.
    pub stream_snapshots: RefCell<BTreeMap<String, StreamSnapshot>>,
    /// Whether unsynced data may have been lost at any time in this run.
    pub memory_lost: Cell<bool>,
    /// Whether a failed disk sync may have dropped unsynced data.
    pub may_have_failed_sync: Cell<bool>,
    /// The run's statistics.
    pub summary: RefCell<Summary>,
    /// A cache of replica hashes, by file id, file version and length.
    pub hashes: RefCell<BTreeMap<(u64, u64, u64), blake3::Hash>>,
    /// A cache of the replicas in each pack, by its name.
    pub packs: RefCell<BTreeMap<String, crate::invariant::KnownPack>>,
    /// The survival oracle's cache.
    pub block_hashes: BlockHashes,
    /// The open files that snapshots hold.
    pub held: HeldFiles,
    /// The names of the replicas in which a bit was flipped.
    pub flipped: RefCell<BTreeSet<String>>,
    /// The bit rot that was injected into the namenode's metadata files.
    pub metadata_rot: MetadataRot,
    /// The simulator's record of the namenode group.
    pub group: Group,
    /// The operations on the paths that several clients share.
    pub shared_history: RefCell<SharedHistory>,
    /// The files and events of Hadoop clients.
    pub hadoop: Hadoop,
    /// The state of the mixed workload.
    pub mixed: Mixed,
    /// Receives the violations that probes inside the servers find.
    pub probes: Probes,
    /// Whether faults are still being injected.
    pub is_injecting_faults: Cell<bool>,
    began: Instant,
    allowed: Notify,
}

/// Derives an independent seed from `seed`, `label` and `number`.
pub fn derive(seed: u64, label: &str, number: u64) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes()).update(&number.to_le_bytes()).update(label.as_bytes());
    let mut bytes = [0; 8];
    hasher.finalize_xof().fill(&mut bytes);
    u64::from_le_bytes(bytes)
}

/// Returns the path of a client's home directory.
pub fn home(client: usize) -> String {
    format!("/h{client}")
}

impl World {
    /// Creates the machines of a run, without starting any process.
    pub fn new(options: &Options, trace: &Arc<Trace>) -> Rc<Self> {
        let (seed, settings) = (options.seed, Settings::new(options));
        let roles = std::iter::once(Role::Namenode(0))
            .chain((0..settings.datanodes).map(Role::Datanode))
            .chain((1..settings.namenode_machines()).map(Role::Namenode));
        let servers = roles.map(|role| Server::new(role, seed, trace)).collect();
        let clients = (0..settings.clients).map(|index| Incarnation::new(&format!("c{index}"), 0));
        let features =
            Feature::mix(&SeededRandom::new(derive(seed, "features", 0)), settings.is_mixed);
        trace.line("world", format_args!("seed {seed}: {settings:?}, {features:?}"));
        let network = Network::new(derive(seed, "network", 0), Arc::clone(trace));
        for number in settings.topology.hosts..settings.datanodes {
            network.route(&settings.topology.address(number), &format!("dn{number}"));
        }
        Rc::new(Self {
            seed,
            settings,
            trace: Arc::clone(trace),
            network,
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
            history_keep: Cell::new(Duration::from_secs(if options.skips_recovery {
                3600
            } else {
                3
            })),
            lifecycle_interval: Cell::new(None),
            notes: RefCell::new((0..settings.clients).map(|_| Note::default()).collect()),
            has_streams: Cell::new(false),
            kept: RefCell::new(vec![false; settings.clients]),
            has_quota: Cell::new(false),
            stream_snapshots: RefCell::default(),
            memory_lost: Cell::new(false),
            may_have_failed_sync: Cell::new(false),
            summary: RefCell::default(),
            hashes: RefCell::default(),
            packs: RefCell::default(),
            block_hashes: BlockHashes::default(),
            held: HeldFiles::default(),
            flipped: RefCell::default(),
            metadata_rot: MetadataRot::default(),
            group: Group::default(),
            shared_history: RefCell::default(),
            hadoop: Hadoop::default(),
            mixed: Mixed::default(),
            probes: Probes::default(),
            is_injecting_faults: Cell::new(true),
            began: Instant::now(),
            allowed: Notify::new(),
        })
    }

    /// Returns a random number generator that is derived from the run's seed and `label`.
    pub fn chance(&self, label: &str) -> SeededRandom {
        SeededRandom::new(derive(self.seed, label, 1))
    }

    /// Returns the simulated time since the start of the run.
    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Kills a server like `kill -9`, or cuts its machine's power if `loses_power` is set. The server stays down for
    /// `down`.
    pub fn kill(&self, index: usize, loses_power: bool, down: Duration) {
        let mut servers = self.servers.borrow_mut();
        let server = &mut servers[index];
        let how = if loses_power { "loses power" } else { "is killed" };
        self.trace.line(&server.name, format_args!("{how} for {down:?}"));
        server.loses_power = loses_power;
        server.down_until = Instant::now() + down;
        server.incarnation.die();
    }

    /// Cuts the power of all running datanodes. Their disks lose the same data, as `journal` determines.
    pub fn cut_power_of_datanodes(&self, journal: Journal, down: Duration) {
        for index in 1..=self.settings.datanodes {
            if self.servers.borrow()[index].is_up {
                self.kill(index, true, down);
                self.servers.borrow_mut()[index].journal = Some(journal);
            }
        }
    }

    /// Sets whether the machine also loses power when the server crashes at a disk operation.
    pub fn set_power_loss_on_crash(&self, index: usize, loses_power: bool) {
        self.servers.borrow_mut()[index].loses_power = loses_power;
    }

    /// Stops a server gracefully, as an operator would.
    pub fn stop(&self, index: usize) {
        let servers = self.servers.borrow();
        self.trace.line(&servers[index].name, format_args!("is stopped"));
        servers[index].tasks.stop();
    }

    /// Makes a machine's wall clock jump by `by_ms` milliseconds.
    pub fn jump(&self, index: usize, by_ms: i64) {
        let servers = self.servers.borrow();
        self.trace.line(&servers[index].name, format_args!("clock jumps by {by_ms} ms"));
        self.trace.met(Fault::ClockJump);
        servers[index].jumped_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Returns how many milliseconds a machine's wall clock is ahead.
    pub fn clock_error_ms(&self, index: usize) -> i64 {
        self.servers.borrow()[index].jumped_ms.load(Ordering::Relaxed)
    }

    /// Lets all stopped servers restart immediately. Servers whose disk has failed are restarted too, as an operator
    /// would do after fixing the disk, because a failed data directory stays unused until a restart.
    pub fn allow_all(&self) {
        for server in self.servers.borrow_mut().iter_mut() {
            server.down_until = Instant::now();
            if server.machine.has_failed() {
                self.trace.line(&server.name, format_args!("is restarted"));
                server.incarnation.die();
            }
        }
        self.allowed.notify_waiters();
    }

    /// Lets a spare or stopped server start.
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

    /// Kills a server and restarts it on the disk of `machine`. Returns its previous machine.
    pub fn swap_disk(&self, index: usize, machine: Arc<Machine>) -> Arc<Machine> {
        self.kill(index, false, Duration::ZERO);
        std::mem::replace(&mut self.servers.borrow_mut()[index].machine, machine)
    }

    /// Returns whether every enabled server is running.
    pub fn all_up(&self) -> bool {
        self.servers.borrow().iter().all(|server| server.is_up || !server.is_enabled)
    }

    /// Keeps server `index` running: restarts it after each exit, as soon as it is allowed to run.
    ///
    /// # Errors
    /// Never returns, not even with an error.
    pub async fn supervise(self: Rc<Self>, index: usize) -> Result<Infallible, Violation> {
        loop {
            self.until_allowed(index).await;
            let (incarnation, tasks) = self.start(index).await;
            tokio::select! {
                biased;
                () = incarnation.died() => {}
                () = async {
                    tasks.stopping().cancelled().await;
                    let _ = tasks.shutdown(Duration::from_secs(10)).await; // On timeout, the process is killed.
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
                self.metadata_rot.before_start(disk).map_err(|cause| with_causes(&cause))?;
                let mut config = NamenodeConfig {
                    superusers: self.superusers(),
                    trash_keep: HumanDuration(self.trash_keep.get()),
                    history_keep: HumanDuration(self.history_keep.get()),
                    join: self.join_addresses(number),
                    ..namenode_config(number, &self.settings)
                };
                if let Some(interval) = self.lifecycle_interval.get() {
                    config.lifecycle_interval = HumanDuration(interval);
                }
                if self.settings.is_secured {
                    let secured = self.mixed.tokens.configure(&mut config, disk);
                    secured.map_err(|cause| with_causes(&cause))?;
                }
                let started = doldam_namenode::run(config, seams.clone(), tasks, None).await;
                let namenode = started.map_err(|cause| with_causes(&cause))?;
                super::hadoop::moving::attach(&namenode, seams);
                Ok(Some(namenode))
            }
            Role::Datanode(number) => {
                let mut config = datanode_config(number, &self.settings);
                super::encryption::configure(self, &mut config, &*seams.disk)?;
                let started = doldam_datanode::run(config, seams, tasks).await;
                started.map(|_| None).map_err(|cause| with_causes(&cause))
            }
        }
    }

    /// Releases the tasks and connections of a dead process, and simulates the power failure if it had one.
    fn clean_up(&self, index: usize) {
        let mut servers = self.servers.borrow_mut();
        let server = &mut servers[index];
        server.is_up = false;
        server.namenode = None;
        server.tasks.kill();
        pace::thaw(&server.name);
        self.network.thaw(&server.name);
        self.network.drop_process(&server.incarnation, !server.loses_power);
        let journal = server.journal.take();
        if std::mem::take(&mut server.loses_power) {
            self.trace.line(&server.name, format_args!("has lost power"));
            match journal {
                Some(journal) => server.machine.lose_page_cache(journal),
                None => server.machine.lose_power(),
            }
            self.contents.borrow_mut().power_lost(self.began.elapsed(), LATE_SYNC_WINDOW);
            if server.is_datanode() {
                self.lose_memory();
            }
        }
    }

    /// Tells the oracles of all streamed files that unsynced data may have been lost.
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
            clock: Arc::new(
                SimClock::new(self.began, jumped_ms).ahead_if(self.settings.is_secured),
            ),
            random: Arc::new(SeededRandom::new(seed)),
            disk: Arc::new(machine.disk_of(incarnation)),
            net: Arc::new(self.network.net_of(incarnation)),
        }
    }

    pub(super) fn client_seams(&self, process: &Arc<Incarnation>) -> Seams {
        let seed = derive(self.seed, process.name(), process.number());
        let machine = Machine::new(process.name(), seed, Arc::clone(&self.trace));
        self.seams(process, &machine, Arc::default())
    }

    /// Kills the previous process of client number `client`, and connects a new one.
    ///
    /// # Errors
    /// Fails if no namenode responds.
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

    /// Connects a superuser's client from the machine `name`. It has no home directory and is never killed. Each
    /// `attempt` has its own randomness, and thus its own client id.
    ///
    /// # Errors
    /// Fails if no namenode responds.
    pub async fn connect_from(
        &self,
        name: &str,
        attempt: u64,
        addresses: Vec<String>,
    ) -> Result<Client, ClientError> {
        self.connect_process(&Incarnation::new(name, attempt), addresses).await
    }

    /// Like [`connect_from`](Self::connect_from), for a `process` that the caller can kill.
    ///
    /// # Errors
    /// Fails if no namenode responds.
    pub async fn connect_process(
        &self,
        process: &Arc<Incarnation>,
        addresses: Vec<String>,
    ) -> Result<Client, ClientError> {
        let seams = self.client_seams(process);
        let config = ClientConfig { operation_timeout: SHORT_OPERATION, ..client_config(0) };
        Client::builder().namenodes(addresses).seams(seams).config(config).connect().await
    }
}
