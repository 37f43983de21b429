//! The in-memory state of one datanode, and how each liveness state affects its use.
//!
//! | Liveness | New blocks | Read order | Copy source | Its replicas count as | Entered by |
//! |---|---|---|---|---|---|
//! | awaited | no | last | no | present | start of the namenode |
//! | joining | no | last | no | present | registration |
//! | live | yes | first | yes | live | first heartbeat of a stream |
//! | suspect | no | last | no | present, but a sole live replica is copied | closed stream, `suspect_after` |
//! | dead | no | after all others | no | lost, but see [`reboot`](super::reboot) | `dead_after` |

use doldam_proto::id::{NodeId, NodeUuid};
use doldam_proto::node::{NodeAddress, NodeState};
use doldam_proto::wire::{VolumeMode, VolumeStatus};

use super::{Mode, Uptime};

/// A datanode's identity, as stored in the metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The short id that the namenode assigned.
    pub id: NodeId,
    /// The UUID stored in the node's data directories.
    pub uuid: NodeUuid,
    /// The `HOST:PORT` of the node's data transfer server.
    pub address: String,
    /// The node's rack, such as `/r1`.
    pub rack: String,
    /// The node's name; empty if it has none.
    pub name: String,
    /// The machine that the node runs on, in lower case; empty means the host of `address`.
    pub host: String,
}

impl NodeIdentity {
    /// Creates the identity of a datanode that has neither a name nor a configured host.
    pub fn new(id: NodeId, uuid: NodeUuid, address: String, rack: String) -> Self {
        Self { id, uuid, address, rack, name: String::new(), host: String::new() }
    }

    /// Returns the node's name, or else its address.
    pub fn label(&self) -> &str {
        if self.name.is_empty() { &self.address } else { &self.name }
    }
}

/// Identifies one registration of a datanode. Each heartbeat stream belongs to exactly one session. Numbers start at 1
/// whenever the namenode starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Session(pub u64);

/// A datanode's liveness. The module documentation lists how each state affects the node's use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Liveness {
    /// Known from the stored metadata, but not registered since the namenode started.
    Awaited,
    /// Registered, but has not sent a heartbeat yet.
    Joining,
    /// Has sent a heartbeat recently.
    Live,
    /// Disconnected, or has missed heartbeats. HDFS calls this stale.
    Suspect,
    /// Unresponsive for so long that its blocks are re-replicated.
    Dead,
}

impl Liveness {
    /// Maps the liveness to the three states of the wire protocol.
    pub fn state(self) -> NodeState {
        match self {
            Self::Live => NodeState::Live,
            Self::Awaited | Self::Joining | Self::Suspect => NodeState::Suspect,
            Self::Dead => NodeState::Dead,
        }
    }

    /// Returns whether the node is live, so that it can receive new blocks, serve as a copy source and be read first.
    pub fn is_live(self) -> bool {
        self == Self::Live
    }

    /// Returns whether the node's replicas are assumed to still exist.
    pub fn is_present(self) -> bool {
        self != Self::Dead
    }

    /// Returns whether the node is suspect or dead. Its blocks are then re-replicated urgently if they have only one
    /// live replica.
    pub fn is_lost(self) -> bool {
        matches!(self, Self::Suspect | Self::Dead)
    }
}

/// The usage and statistics from a datanode's latest heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Load {
    /// The total size of the node's working volumes, in bytes.
    pub capacity: u64,
    /// The bytes used by blocks. A file that several replicas share counts once.
    pub used: u64,
    /// The further bytes that the blocks would use if none [shared](super::sharing) its file.
    pub shared: u64,
    /// The bytes available for new blocks.
    pub available: u64,
    /// The number of open block streams.
    pub active_streams: u32,
    /// The number of finalized replicas.
    pub replicas: u64,
    /// The number of finalized replicas that a power failure may have corrupted, and that the node has not verified
    /// yet.
    pub unverified: u64,
    /// The path of each failed volume, with the cause.
    pub failed_volumes: Vec<String>,
    /// The lowest number of complete block scanner passes among the working volumes.
    pub scrub_passes: u64,
    /// The longest time that any replica has gone unverified, in seconds; 0 before the first scan began.
    pub scrub_oldest_secs: u64,
    /// How far the node's wall clock is ahead of the namenode's, in milliseconds; 0 if unknown.
    pub clock_ahead_ms: i64,
    /// The recent time to sync a block on the slowest volume, in microseconds; 0 if no block was written.
    pub sync_us: u64,
    /// The state of each volume.
    pub volumes: Vec<VolumeStatus>,
    /// The block bytes received since the datanode started.
    pub received_bytes: u64,
    /// The block bytes sent since the datanode started.
    pub sent_bytes: u64,
    /// Whether the node is still offering its parity blocks to this restored namenode.
    pub offers_parity: bool,
    /// Whether the node slows its background work, because clients are active.
    pub yields_to_clients: bool,
}

/// Returns whether a data directory accepts new blocks while it has free space.
pub(crate) fn is_in_service(volume: &VolumeStatus) -> bool {
    !volume.failed && matches!(volume.mode(), VolumeMode::Unspecified | VolumeMode::InService)
}

/// The namenode's in-memory state for one datanode.
#[derive(Debug, Clone)]
pub struct Node {
    /// The node's ids, address and rack.
    pub identity: NodeIdentity,
    /// The rack with which the node registered. `identity` has another if the node's host is in that one.
    pub configured_rack: String,
    /// The node's software version; empty until it registers.
    pub version: String,
    /// The node's `HOST:PORT` for clients outside the cluster's network; empty if it has none or has not registered.
    pub external_address: String,
    /// The usage and statistics from the node's latest heartbeat.
    pub load: Load,
    /// Whether the node's block report has been reconciled with the metadata since it last registered. Replicas on an
    /// unconfirmed node never justify deleting another replica.
    pub confirmed: bool,
    /// The node's admin state.
    pub mode: Mode,
    pub(super) standing: Liveness,
    pub(super) heard_at: Uptime,
    pub(super) lost_at: Option<Uptime>,
    /// When the node first registered with this namenode, or last did so after it had been declared dead.
    pub revived_at: Option<Uptime>,
    pub(super) session: Session,
    pub(super) stream: Stream,
    /// Identifies the datanode process that registered last; 0 if that process sent no incarnation number.
    pub(super) incarnation: u64,
    /// The time until which writes wait for this node to return after a namenode restart.
    pub(super) expected_until: Uptime,
    pub(super) replaced_by: Option<NodeId>,
    /// Whether the node is not expected back, so that its absence does not pause repair. The next heartbeat clears
    /// this.
    pub(super) written_off: bool,
    pub(super) forgotten: bool,
    /// The state to report while the node is awaited: dead if the previous leader had declared it so.
    pub(super) awaited_as: NodeState,
    /// Until the node's first heartbeat: the number of replicas that the metadata listed for it at the start.
    pub(super) listed_replicas: Option<u64>,
    /// The end of the [reboot wait](super::reboot), while the node is dead and in one.
    pub(super) reboot_wait_end: Option<Uptime>,
    pub(super) shared_lists: super::sharing::SharedLists,
}

/// The state of a session's heartbeat stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stream {
    /// The node has registered and may open one stream, but has not done so yet.
    Admitted,
    /// The stream is open.
    Open,
    /// The stream has ended or was never admitted. The node must register before it opens another.
    Closed,
}

impl Node {
    /// Creates the state of a known node that has not contacted this namenode yet.
    pub(super) fn awaited(identity: NodeIdentity, now: Uptime) -> Self {
        Self {
            configured_rack: identity.rack.clone(),
            identity,
            version: String::new(),
            external_address: String::new(),
            load: Load::default(),
            confirmed: false,
            mode: Mode::InService,
            standing: Liveness::Awaited,
            heard_at: now,
            lost_at: None,
            revived_at: None,
            session: Session(0),
            stream: Stream::Closed,
            incarnation: 0,
            expected_until: Uptime::ZERO,
            replaced_by: None,
            written_off: false,
            forgotten: false,
            awaited_as: NodeState::Suspect,
            listed_replicas: None,
            reboot_wait_end: None,
            shared_lists: super::sharing::SharedLists::default(),
        }
    }

    /// Returns the node's liveness.
    pub fn standing(&self) -> Liveness {
        self.standing
    }

    /// Returns the state to report. A node that the previous leader had declared dead stays dead until it registers.
    pub fn state(&self) -> NodeState {
        if self.standing == Liveness::Awaited { self.awaited_as } else { self.standing.state() }
    }

    /// Returns the time of the node's last heartbeat or registration, or the namenode's start time if there was none.
    pub fn heard_at(&self) -> Uptime {
        self.heard_at
    }

    /// Returns when the node became suspect or dead, or `None` if it has sent a heartbeat since or was never lost.
    pub fn lost_at(&self) -> Option<Uptime> {
        self.lost_at
    }

    /// Returns the session of the node's latest registration.
    pub fn session(&self) -> Session {
        self.session
    }

    /// Returns whether the node's heartbeat stream is open, so that commands can reach it.
    pub fn has_stream(&self) -> bool {
        self.stream == Stream::Open
    }

    /// Returns whether a process has registered as this node and is neither suspect nor dead.
    pub fn is_connected(&self) -> bool {
        matches!(self.standing, Liveness::Joining | Liveness::Live)
    }

    /// Returns the other datanode that has taken over this node's name, or else its address, if any.
    pub fn replaced_by(&self) -> Option<NodeId> {
        self.replaced_by
    }

    /// Returns the node's id, address, rack and state as sent to clients and datanodes.
    pub fn to_address(&self) -> NodeAddress {
        NodeAddress {
            id: self.identity.id,
            address: self.identity.address.clone(),
            rack: self.identity.rack.clone(),
            state: self.state(),
        }
    }
}
