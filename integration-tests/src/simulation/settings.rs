//! The cluster settings that are derived from the seed, and the resulting configuration of each process.

use std::time::Duration;

use doldam_client::ClientConfig;
use doldam_datanode::DatanodeConfig;
use doldam_namenode::NamenodeConfig;
use doldam_runtime::config::{ByteSize, HumanDuration};
use doldam_runtime::limit::Limit;
use doldam_runtime::random::{Random, SeededRandom};

use super::Options;
use super::group::patterns::Pattern;
use super::oracle::tree::{BLOCK_BYTES, REPLICATION};
use super::outage::{Outage, Outages};
use super::schedule::FaultKind;
use super::topology::{Domain, Topology};
use super::world::derive;

/// The data directory of every namenode.
pub const NAMENODE_DIR: &str = "/nn";
/// The numbers of namenodes with which a run can start.
pub const NAMENODE_COUNTS: [usize; 3] = [1, 3, 5];
/// The number of namenode machines in a run with a group. Machines that the group does not need are spares.
pub const NAMENODES_MAX: usize = 5;
/// The maximum number of clients with a home directory.
const CLIENTS_MAX: usize = 3;
/// How long faults are injected in a run that is restricted to one fault pattern.
const PATTERN_TROUBLE: Duration = Duration::from_secs(12);
/// How long faults are injected in a run that is restricted to one outage.
const OUTAGE_TROUBLE: Duration = Duration::from_secs(6);
/// The longest wait for a dead datanode, in the runs that have one.
pub(super) const REBOOT_WAIT: Duration = Duration::from_secs(24);
/// The free space that a datanode leaves on its disk.
pub(super) const DATANODE_RESERVE_BYTES: u64 = 1 << 20;
/// How often a datanode verifies all its replicas.
pub(super) const SCRUB_INTERVAL: Duration = Duration::from_secs(20);

/// The cluster settings that are derived from the seed.
#[derive(Debug, Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag of `doldam-sim`")]
pub struct Settings {
    /// The number of datanodes.
    pub datanodes: usize,
    /// The hosts and racks of the datanodes.
    pub topology: Topology,
    /// The number of data directories on each datanode.
    pub folders: usize,
    /// The number of clients. Each has a home directory that no other client changes.
    pub clients: usize,
    /// How long faults are injected.
    pub trouble: Duration,
    /// The number of bytes of a block after which datanodes switch to direct I/O. Simulated blocks are too small to
    /// reach the default.
    pub direct_io_after: ByteSize,
    /// Whether Hadoop clients take part.
    pub has_hadoop: bool,
    /// Whether the [`mixed`](super::mixed) workload runs.
    pub is_mixed: bool,
    /// Whether it includes delegation [tokens](super::mixed::tokens).
    pub is_secured: bool,
    /// Whether the datanodes have certificates, and encrypt.
    pub is_encrypted: bool,
    /// If set, the only kind of fault that the schedule injects.
    pub fault: Option<FaultKind>,
    /// The lasting outages that follow the recovery.
    pub outages: Outages,
    /// The settings of the namenode group, or `None` for a single namenode.
    pub group: Option<GroupSettings>,
}

/// The settings of a namenode group that are derived from the seed.
#[derive(Debug, Clone, Copy)]
pub struct GroupSettings {
    /// The number of members before any resizing.
    pub members: usize,
    /// Whether the faults and the workload begin while the first namenode is still alone.
    pub starts_alone: bool,
    /// The number of the namenode that serves as the contact for processes that are configured with only one namenode
    /// address. It is never removed permanently.
    pub contact: usize,
    /// If set, the only fault pattern to inject.
    pub pattern: Option<Pattern>,
    election_timeout: Duration,
    checkpoint_interval: Duration,
    raft_log_bytes: ByteSize,
}

impl Settings {
    /// Derives the settings from the seed, unless `options` force them.
    pub fn new(options: &Options) -> Self {
        let chance = SeededRandom::new(derive(options.seed, "settings", 0));
        let drawn = 3 + chance.below(3) as usize;
        let is_unattended = Outage::UNATTENDED.map(Outages::Only).contains(&options.outages);
        // A stripe needs four datanodes, and decommissioning needs one to spare.
        let datanodes = if options.mixed || is_unattended { 5 } else { drawn };
        let mut settings = Self {
            datanodes,
            topology: Topology::new(options, datanodes),
            folders: 1 + chance.below(2) as usize,
            clients: 2 + chance.below(CLIENTS_MAX as u64 - 1) as usize,
            trouble: Duration::from_secs(20 + chance.below(30)),
            direct_io_after: ByteSize(pick(&chance, &[0, 64 << 10, 4 << 20])),
            has_hadoop: options.hadoop.unwrap_or(chance.below(2) == 0),
            is_mixed: options.mixed,
            is_secured: options.mixed && options.secured,
            is_encrypted: options.mixed && options.secured && options.encrypted,
            fault: options.fault,
            outages: options.outages,
            group: GroupSettings::new(options),
        };
        if settings.is_mixed {
            settings.direct_io_after = ByteSize(pick(&chance, &[0, 64 << 10]));
            settings.has_hadoop = options.hadoop.unwrap_or(true);
        }
        if matches!(settings.outages, Outages::Only(_)) {
            settings.trouble = OUTAGE_TROUBLE;
        }
        if settings.group.is_some_and(|group| group.pattern.is_some()) {
            settings.trouble = PATTERN_TROUBLE;
        }
        settings
    }

    /// Returns whether the run has outages, and with them audits and held files.
    pub fn has_outages(&self) -> bool {
        self.outages != Outages::None
    }

    /// Returns the block size of the streamed files. In a mixed run, an open block can have several 64 KiB groups.
    pub fn stream_block_bytes(&self) -> u64 {
        if self.is_mixed { 256 << 10 } else { 64 << 10 }
    }

    /// Returns the number of namenode machines, including spares.
    pub fn namenode_machines(&self) -> usize {
        if self.group.is_some() { NAMENODES_MAX } else { 1 }
    }

    /// Returns the index of namenode `number` in `World::servers`. Namenode 0 precedes the datanodes, and the other
    /// namenodes follow them.
    pub fn server_of(&self, number: usize) -> usize {
        if number == 0 { 0 } else { self.datanodes + number }
    }

    /// Returns the namenode addresses for client or datanode `number`. Odd-numbered ones get a single address, and must
    /// discover the other members.
    pub fn addresses_for(&self, number: usize) -> Vec<String> {
        match self.group {
            None => vec![namenode_address(0)],
            Some(group) if number % 2 == 1 => vec![namenode_address(group.contact)],
            Some(group) => (0..group.members).map(namenode_address).collect(),
        }
    }
}

impl GroupSettings {
    fn new(options: &Options) -> Option<Self> {
        let chance = SeededRandom::new(derive(options.seed, "group", 0));
        let pattern = options.pattern;
        let counts: &[usize] = if pattern.is_some() { &[3, 3, 5] } else { &[1, 1, 3, 3, 3, 5] };
        let drawn = pick(&chance, counts);
        let members = options.namenodes.unwrap_or(drawn);
        let starts_alone = chance.below(4) == 0 && pattern.is_none();
        let contact = chance.below(3) as usize;
        let mut settings = Self {
            members,
            starts_alone,
            contact: if starts_alone { 0 } else { contact },
            pattern,
            election_timeout: Duration::from_millis(pick(&chance, &[600, 1200, 1200, 1200])),
            checkpoint_interval: Duration::from_millis(pick(&chance, &[700, 2000, 10_000])),
            // Usually make the Raft log so small that a member that was offline for a few seconds needs a Raft snapshot
            // to catch up.
            raft_log_bytes: ByteSize(pick(&chance, &[16 << 10, 48 << 10, 1 << 20])),
        };
        if pattern.is_some_and(Pattern::is_single_fault) {
            // The limit on pauses holds for the default settings.
            let normal = NamenodeConfig::default();
            (settings.election_timeout, settings.raft_log_bytes) =
                (normal.election_timeout(), normal.raft_log_bytes);
        }
        (members > 1).then_some(settings)
    }
}

/// Picks a random element of `choices`, which must not be empty.
pub(super) fn pick<T: Copy>(chance: &SeededRandom, choices: &[T]) -> T {
    choices[chance.below(choices.len() as u64) as usize]
}

/// Returns the machine name of namenode `number`.
pub fn namenode_name(number: usize) -> String {
    if number == 0 { "nn".to_owned() } else { format!("nn{number}") }
}

/// Returns the address on which namenode `number` listens.
pub fn namenode_address(number: usize) -> String {
    format!("{}:8020", namenode_name(number))
}

fn secs(secs: u64) -> HumanDuration {
    HumanDuration(Duration::from_secs(secs))
}

/// Returns a setting that is shrunk like any [`Limit`].
fn count(name: &'static str, normal: usize) -> usize {
    Limit::new(name, normal).get()
}

/// Returns a size setting that is shrunk to a few `unit`s.
fn size(name: &'static str, normal: ByteSize, unit: u64) -> ByteSize {
    ByteSize(count(name, (normal.0 / unit) as usize) as u64 * unit)
}

/// Returns the configuration of namenode `number`.
pub(super) fn namenode_config(number: usize, settings: &Settings) -> NamenodeConfig {
    let normal = NamenodeConfig::default();
    let mut lone = NamenodeConfig {
        dir: NAMENODE_DIR.into(),
        listen: namenode_address(number),
        dead_after: Some(secs(8)),
        lease_soft: secs(10),
        lease_hard: secs(20),
        default_replication: REPLICATION,
        default_block_bytes: ByteSize(BLOCK_BYTES),
        checkpoint_interval: secs(10),
        cache_bytes: size("namenode.cache_bytes", ByteSize(1 << 20), 4 << 10),
        overlay_bytes: size("namenode.overlay_bytes", normal.overlay_bytes, 4 << 10),
        audit_log_bytes: size("namenode.audit_log_bytes", normal.audit_log_bytes, 1 << 10),
        repair_copies_per_node: count(
            "namenode.repair_copies_per_node",
            normal.repair_copies_per_node,
        ),
        repair_bytes_per_node: size(
            "namenode.repair_bytes_per_node",
            normal.repair_bytes_per_node,
            1,
        ),
        // Small segments, so that faults also hit segment rollover and the removal of old segments.
        journal_segment_bytes: ByteSize(32 << 10),
        repair_copy_timeout: secs(10),
        repair_pause_window: secs(20),
        access_time_precision: secs(2),
        audit_log: Some("/audit.log".into()),
        ..normal
    };
    if settings.is_mixed || settings.outages == Outages::Only(Outage::Reboot) {
        lone.reboot_wait = Some(HumanDuration(REBOOT_WAIT));
        lone.reboot_wait_bytes = ByteSize(1 << 20);
    }
    let Some(group) = settings.group else { return lone };
    let allows_stalls = group.members == NAMENODES_MAX && group.pattern.is_none();
    NamenodeConfig {
        stall_allowance: allows_stalls.then(|| secs(2)),
        election_timeout: Some(HumanDuration(group.election_timeout)),
        checkpoint_interval: HumanDuration(group.checkpoint_interval),
        raft_log_bytes: size("namenode.raft_log_bytes", group.raft_log_bytes, 1 << 10),
        journal_segment_bytes: ByteSize(16 << 10),
        scrub_interval: secs(15),
        ..lone
    }
}

/// Returns the configuration of datanode `index`, counted from 0.
pub(super) fn datanode_config(index: usize, settings: &Settings) -> DatanodeConfig {
    let normal = DatanodeConfig::default();
    let (name, host) = settings.topology.name_and_host(index).unzip();
    DatanodeConfig {
        name,
        host,
        dirs: (0..settings.folders).map(|folder| format!("/d{folder}").into()).collect(),
        listen: settings.topology.address(index),
        namenodes: settings.addresses_for(index),
        rack: format!("/r{}", settings.topology.place(Domain::Rack, index)),
        reserve_bytes: ByteSize(DATANODE_RESERVE_BYTES),
        // Small enough that packs fill up and are compacted.
        small_log_bytes: ByteSize(256 << 10),
        direct_io_after: settings.direct_io_after,
        scrub_interval: HumanDuration(SCRUB_INTERVAL),
        copies_max: count("datanode.copies_max", normal.copies_max),
        data_threads: 1,
        connect_timeout: secs(2),
        client_timeout: secs(15),
        downstream_timeout: secs(4),
        sync_timeout: secs(10),
        idle_timeout: secs(30),
        ..normal
    }
}

/// Returns the configuration of client number `client`.
pub(super) fn client_config(client: usize) -> ClientConfig {
    ClientConfig {
        operation_timeout: Duration::from_secs(20),
        attempt_timeout: Duration::from_secs(5),
        datanode_connect_timeout: Duration::from_secs(2),
        read_timeout: Duration::from_secs(4),
        write_timeout: Duration::from_secs(5),
        sync_timeout: Duration::from_secs(12),
        probe_after: Duration::from_secs(2),
        stall_timeout: Duration::from_secs(3),
        block_attempts_max: 4,
        retained_bytes_max: 16 << 20,
        holder: Some(format!("c{client}")),
        // A separate user gives each client its own trash.
        user: Some(format!("c{client}")),
        ..ClientConfig::default()
    }
}
