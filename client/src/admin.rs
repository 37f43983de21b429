//! Administration: cluster reports, file health and re-replication status, and the operations that manage them.

mod backup;
mod disks;
mod explain;
mod group;
mod membership;
mod open_files;
mod operations;
mod placement;
mod probe;
mod repair;
mod scaling;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use doldam_proto::id::{BlockId, ClusterId, Generation, NodeUuid};
use doldam_proto::node::NodeAddress;
use doldam_proto::path::FsPath;
use doldam_proto::wire;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use serde::Serialize;

pub use self::backup::BackupReport;
pub use self::disks::{DiskEncryption, DiskReport, DiskState};
pub use self::explain::{ExplainedBlock, ExplainedFile};
pub use self::group::{
    Group, Handover, Member, MemberHealth, MemberRole, NamenodeIdentity, RemovedMember,
};
pub use self::membership::{
    ClusterStatus, DatanodeName, ForgottenDatanode, RefusalCause, RefusedDatanode,
    ReplacedDatanode, SlowDatanode,
};
pub use self::open_files::{BlockingFile, OpenFiles, SpaceHolder, StuckRecovery};
pub use self::placement::MisreplicatedBlock;
pub use self::probe::{Probe, ProbeFailure, ProbeStep};
pub use self::repair::{
    AtRisk, BalanceReport, CopyReason, NodeMode, NodeReason, RepairReport, RunningCopy, StuckFile,
    WaitingBlock,
};
pub use self::scaling::{DatanodeCounts, ScaleReport};
use crate::erasure::report::FileErasure;
use crate::error::ClientError;
use crate::metadata::{Metadata, bad_answer};
pub use backup::BackupPart;

/// The namenode's current view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClusterReport {
    /// The cluster's id, in hexadecimal.
    pub cluster_id: String,
    /// Version of the namenode.
    pub version: String,
    /// Time since the namenode started.
    pub uptime_ms: u64,
    /// Number of files.
    pub files: u64,
    /// Number of directories.
    pub directories: u64,
    /// Number of blocks.
    pub blocks: u64,
    /// Number of blocks with too few replicas on live datanodes. Only replicas that their datanode has confirmed count.
    /// An open file with too few replicas counts as one block.
    pub under_replicated: u64,
    /// Number of blocks with a replica that is known to be corrupt, or whose last replica is lost.
    pub corrupt: u64,
    /// Number of blocks without a good replica on any live datanode.
    pub missing: u64,
    /// Number of active re-replication transfers.
    pub repairs_running: u64,
    /// Number of waiting re-replication transfers.
    pub repairs_waiting: u64,
    /// Whether re-replication is paused because too many datanodes went offline together.
    pub repair_paused: bool,
    /// Total capacity of all data directories.
    pub capacity: u64,
    /// Total size of all replicas.
    pub used: u64,
    /// Free space for new replicas.
    pub available: u64,
    /// Recent latency of journal syncs, in microseconds; 0 if nothing was written.
    pub journal_sync_us: u64,
    /// Number of client calls served since the namenode started.
    pub calls: u64,
    /// Number of orphaned replicas: replicas of no file, which are kept until a restore is confirmed.
    ///
    /// See [`Client::discard_unknown`](crate::Client::discard_unknown).
    pub unknown_replicas: u64,
    /// Capacity of the disk that holds the namenode's metadata; 0 if it is not yet known.
    pub namenode_capacity: u64,
    /// Free space on the namenode's metadata disk. The namenode cannot accept changes when that disk is full.
    pub namenode_available: u64,
    /// Every datanode that has registered, except those that an administrator has since removed.
    pub datanodes: Vec<DatanodeReport>,
}

/// The current state of a datanode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DatanodeReport {
    /// The datanode's id, address, rack and liveness state.
    #[serde(flatten)]
    pub node: NodeAddress,
    /// The UUID that the datanode generated at its first start, in hexadecimal.
    pub uuid: String,
    /// Total capacity of the datanode's data directories.
    pub capacity: u64,
    /// Total size of the datanode's replicas.
    pub used: u64,
    /// Free space for new replicas.
    pub available: u64,
    /// Number of replicas.
    pub replicas: u64,
    /// Time since the datanode's last heartbeat.
    pub silent_ms: u64,
    /// Number of open block streams.
    pub active_streams: u32,
    /// Software version of the datanode.
    pub version: String,
    /// The datanode's failed data directories, each with the cause of the failure.
    pub failed_volumes: Vec<String>,
    /// Number of completed scrubber (block scanner) passes. This is the minimum over the datanode's working data
    /// directories.
    pub scrub_passes: u64,
    /// Every replica on the datanode was verified within this many seconds; 0 before the first scrub pass begins.
    pub scrub_oldest_secs: u64,
    /// Approximately how far the datanode's wall clock is ahead of the namenode's; 0 if they agree or it is unknown.
    pub clock_ahead_ms: i64,
    /// Recent latency of block syncs in the slowest data directory, in microseconds; 0 if no block was written.
    pub sync_us: u64,
    /// The datanode's data directories that are in service.
    pub volumes: Vec<VolumeReport>,
    /// Block bytes received since the datanode started.
    pub received_bytes: u64,
    /// Block bytes sent since the datanode started.
    pub sent_bytes: u64,
    /// The datanode's admin state.
    pub mode: NodeMode,
    /// Remaining maintenance time; 0 if the datanode is not in maintenance.
    pub maintenance_left_ms: u64,
    /// End of the maintenance period, in milliseconds since the Unix epoch; 0 if the datanode is not in maintenance.
    pub maintenance_until_ms: u64,
    /// While draining, the number of blocks that still have a replica on this datanode. In maintenance, the number of
    /// its blocks with too few live replicas elsewhere.
    pub blocks_left: u64,
    /// While draining or in maintenance, the number of blocks being written to this datanode.
    pub open_blocks_left: u64,
    /// While draining or in maintenance, whether the datanode can be stopped safely.
    pub safe_to_stop: bool,
    /// Whether the datanode is live, but its block report has not confirmed its replicas yet.
    pub unconfirmed: bool,
}

/// A working data directory of a datanode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct VolumeReport {
    /// Path of the directory on the datanode.
    pub path: String,
    /// Recent latency of block syncs, in microseconds; 0 if no block was written.
    pub sync_us: u64,
    /// Capacity of the directory's disk.
    pub capacity: u64,
    /// Free space for new replicas.
    pub available: u64,
}

/// The health of a block, from best to worst. A file has the health of its worst block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BlockHealth {
    /// Live datanodes have enough confirmed good replicas.
    Healthy,
    /// Live datanodes have too few good replicas. A replica on a datanode that has just rejoined counts only after its
    /// block report confirms it.
    UnderReplicated,
    /// A replica is corrupt, but good ones remain.
    Corrupt,
    /// No live datanode has a good replica.
    Missing,
}

/// The health of one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FsckFile {
    /// Path of the file.
    pub path: String,
    /// Length of the file in bytes.
    pub length: u64,
    /// Replication factor of the file.
    pub replication: u32,
    /// The health of the file's worst block, which does not depend on placement.
    pub health: BlockHealth,
    /// Number of blocks.
    pub block_count: u32,
    /// The file's blocks; only the unhealthy ones if only problems were requested.
    pub blocks: Vec<FsckBlock>,
    /// Number of blocks whose replicas are all on one host or in one rack, although a datanode elsewhere is live,
    /// or whose stripe is misplaced. It is 0 unless placement was checked.
    pub misreplicated: u32,
    /// The mis-replicated blocks among those listed in `blocks`.
    pub misreplicated_blocks: Vec<MisreplicatedBlock>,
    /// Why datanodes with its bad replicas cannot open some of their files, and the fix. Such replicas may be intact.
    pub denials: Vec<String>,
    /// The file's stripes; `None` if no erasure coding policy was ever set.
    pub erasure: Option<FileErasure>,
    /// Whether its conversion, or the deletion of its excess replicas, waits for the confirmation of a restore.
    pub awaits_confirmation: bool,
}

/// The health of one block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FsckBlock {
    /// The block's id.
    pub id: BlockId,
    /// The block's generation stamp.
    pub generation: Generation,
    /// Index of the block in the file.
    pub index: u32,
    /// The block's health.
    pub health: BlockHealth,
    /// Number of good replicas on live datanodes.
    pub live: u32,
    /// Number of live replicas that are not yet confirmed by a block report, because their datanode has just rejoined.
    pub unconfirmed: u32,
    /// Locations of all good replicas.
    pub replicas: Vec<NodeAddress>,
    /// Replicas that are known to be corrupt, and a last replica that its datanode no longer has.
    pub bad_replicas: Vec<NodeAddress>,
}

/// The results of [`fsck`](crate::Client::fsck), one file at a time as the namenode walks the tree.
///
/// Dropping the stream ends the walk.
pub struct FsckStream(BoxStream<'static, Result<FsckFile, ClientError>>);

impl FsckStream {
    pub(crate) fn new(metadata: Arc<Metadata>, path: FsPath, only_findings: bool) -> Self {
        let start = async move {
            let options = wire::FsckRequest { only_findings, ..Default::default() };
            let files = metadata.fsck(&path, options).await?;
            Ok::<_, ClientError>(files.and_then(|file| async { file.try_into() }))
        };
        Self(stream::once(start).try_flatten().boxed())
    }

    /// Returns a stream that yields only `error`.
    pub(crate) fn failed(error: ClientError) -> Self {
        Self(stream::iter([Err(error)]).boxed())
    }
}

impl fmt::Debug for FsckStream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("FsckStream").finish_non_exhaustive()
    }
}

impl Stream for FsckStream {
    type Item = Result<FsckFile, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

impl TryFrom<wire::ReportResponse> for ClusterReport {
    type Error = ClientError;

    fn try_from(report: wire::ReportResponse) -> Result<Self, ClientError> {
        let cluster = ClusterId::from_slice(&report.cluster_id)
            .ok_or_else(|| bad_answer("a report without a cluster id"))?;
        let datanodes = report.datanodes.into_iter().map(TryInto::try_into);
        Ok(Self {
            cluster_id: cluster.to_string(),
            version: report.version,
            uptime_ms: report.uptime_ms,
            files: report.files,
            directories: report.directories,
            blocks: report.blocks,
            under_replicated: report.under_replicated,
            corrupt: report.corrupt,
            missing: report.missing,
            repairs_running: report.repairs_running,
            repairs_waiting: report.repairs_waiting,
            repair_paused: report.repair_paused,
            capacity: report.capacity,
            used: report.used,
            available: report.available,
            journal_sync_us: report.journal_sync_us,
            calls: report.calls,
            unknown_replicas: report.unknown_replicas,
            namenode_capacity: report.namenode_capacity,
            namenode_available: report.namenode_available,
            datanodes: datanodes.collect::<Result<_, _>>()?,
        })
    }
}

impl TryFrom<wire::DatanodeReport> for DatanodeReport {
    type Error = ClientError;

    fn try_from(report: wire::DatanodeReport) -> Result<Self, ClientError> {
        let node = report.node.ok_or_else(|| bad_answer("a datanode without an address"))?;
        let uuid = NodeUuid::from_slice(&report.node_uuid)
            .ok_or_else(|| bad_answer("a datanode without a uuid"))?;
        let volume = |volume: wire::WorkingVolume| VolumeReport {
            path: volume.path,
            sync_us: volume.sync_us,
            capacity: volume.capacity,
            available: volume.available,
        };
        Ok(Self {
            node: node.try_into()?,
            uuid: uuid.to_string(),
            capacity: report.capacity,
            used: report.used,
            available: report.available,
            replicas: report.replicas,
            silent_ms: report.silent_ms,
            active_streams: report.active_streams,
            version: report.version,
            failed_volumes: report.failed_volumes,
            scrub_passes: report.scrub_passes,
            scrub_oldest_secs: report.scrub_oldest_secs,
            clock_ahead_ms: report.clock_ahead_ms,
            sync_us: report.sync_us,
            volumes: report.volumes.into_iter().map(volume).collect(),
            received_bytes: report.received_bytes,
            sent_bytes: report.sent_bytes,
            mode: report.mode.try_into()?,
            maintenance_left_ms: report.maintenance_left_ms,
            maintenance_until_ms: report.maintenance_until_ms,
            blocks_left: report.blocks_left,
            open_blocks_left: report.open_blocks_left,
            safe_to_stop: report.safe_to_stop,
            unconfirmed: report.unconfirmed,
        })
    }
}

fn health(health: wire::BlockHealth) -> Result<BlockHealth, ClientError> {
    match health {
        wire::BlockHealth::Healthy => Ok(BlockHealth::Healthy),
        wire::BlockHealth::UnderReplicated => Ok(BlockHealth::UnderReplicated),
        wire::BlockHealth::Corrupt => Ok(BlockHealth::Corrupt),
        wire::BlockHealth::Missing => Ok(BlockHealth::Missing),
        wire::BlockHealth::Unspecified => Err(bad_answer("an unknown health state")),
    }
}

impl TryFrom<wire::FsckFile> for FsckFile {
    type Error = ClientError;

    fn try_from(file: wire::FsckFile) -> Result<Self, ClientError> {
        Ok(Self {
            health: health(file.health())?,
            path: file.path,
            length: file.length,
            replication: file.replication,
            block_count: file.block_count,
            misreplicated: file.misreplicated,
            misreplicated_blocks: file.blocks.iter().filter_map(MisreplicatedBlock::of).collect(),
            denials: file.denials,
            awaits_confirmation: file.awaits_confirmation,
            erasure: file.erasure.map(TryInto::try_into).transpose()?,
            blocks: file.blocks.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
        })
    }
}

impl TryFrom<wire::FsckBlock> for FsckBlock {
    type Error = ClientError;

    fn try_from(block: wire::FsckBlock) -> Result<Self, ClientError> {
        let nodes = |nodes: Vec<wire::NodeAddress>| {
            nodes.into_iter().map(NodeAddress::try_from).collect::<Result<Vec<_>, _>>()
        };
        Ok(Self {
            health: health(block.health())?,
            id: BlockId(block.block_id),
            generation: Generation(block.generation),
            index: block.index,
            live: block.live,
            unconfirmed: block.unconfirmed,
            replicas: nodes(block.replicas)?,
            bad_replicas: nodes(block.bad_replicas)?,
        })
    }
}
