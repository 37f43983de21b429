//! Reports on the stripes of a file and of the cluster.

use doldam_proto::erasure::Scheme;
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::node::NodeAddress;
use doldam_proto::wire;
use futures::stream::BoxStream;
use serde::Serialize;

use super::{ErasurePolicy, scheme, unless_empty};
use crate::admin::FsckFile;
use crate::client::Client;
use crate::error::ClientError;

/// The state of erasure coding in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ErasureReport {
    /// Number of sealed stripes.
    pub stripes: u64,
    /// Number of stripes with a block that has no live replica.
    pub degraded_stripes: u64,
    /// Number of stripes with too many blocks on one datanode, host or rack.
    pub misplaced_stripes: u64,
    /// Number of stripes whose parity is being computed, placed or checked.
    pub encoding_stripes: u64,
    /// Number of stripes that are being converted back to replicas.
    pub dissolving_stripes: u64,
    /// Bytes of files that are erasure-coded, without those that only snapshots contain.
    pub coded_bytes: u64,
    /// How much less disk space they take than their replicas would.
    pub saved_bytes: u64,
    /// Number of conversions that failed since this namenode began to serve. Their data stayed replicated.
    pub failed_conversions: u64,
    /// Why the latest conversion failed; `None` if it succeeded.
    pub last_failure: Option<String>,
    /// Up to ten policies under which the cluster cannot convert files.
    pub blocked: Vec<ErasurePolicy>,
    /// Whether files are not converted to or from erasure coding, because that would fill the cluster.
    pub lacks_space: bool,
}

/// How much of a file is erasure-coded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FileErasure {
    /// Bytes of the file that are erasure-coded.
    pub coded_bytes: u64,
    /// How much less disk space they take than their replicas would.
    pub saved_bytes: u64,
    /// Bytes that are due to be converted, in either direction.
    pub pending_bytes: u64,
    /// Number of stripes whose parity protects blocks of the file.
    pub stripe_count: u32,
    /// Number of those stripes with a block that has no confirmed live replica.
    pub degraded_stripes: u32,
    /// Number of those stripes with too many blocks on one datanode, host or rack.
    pub misplaced_stripes: u32,
    /// Why the file is not being converted; `None` if it is, or if no more of it can be.
    pub why_replicated: Option<String>,
    /// Whether bytes are due, but the cluster lacks datanodes, hosts, racks or space.
    pub is_blocked: bool,
    /// Up to 2,000 of the file's stripes; only the degraded and misplaced ones if only problems were requested.
    pub stripes: Vec<StripeReport>,
}

/// Consecutive blocks of a file, and their parity blocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StripeReport {
    /// The stripe's id.
    pub id: u64,
    /// The scheme with which the stripe was made.
    pub scheme: Scheme,
    /// `encoding`, `encoded`, `sealed` or `dissolving`. Parity protects the data in the last two states.
    pub state: StripeState,
    /// The number of further datanode failures that the stripe survives; `None` if too few of its blocks are live.
    pub margin: Option<u32>,
    /// Which datanode, host or rack has too many of its blocks; `None` if none has.
    pub misplacement: Option<String>,
    /// The data blocks or pieces in file order, and then the parity blocks.
    pub members: Vec<StripeMember>,
    /// If the data members are pieces: the ids of the file's blocks that they hold. Otherwise empty.
    pub split_blocks: Vec<BlockId>,
}

/// How far the conversion of a stripe has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StripeState {
    /// The parity is being computed.
    Encoding,
    /// The parity is being placed and checked.
    Encoded,
    /// Each block needs one replica.
    Sealed,
    /// The data blocks are being re-replicated.
    Dissolving,
}

/// A block of a stripe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StripeMember {
    /// The block's id.
    pub id: BlockId,
    /// The block's generation stamp.
    pub generation: Generation,
    /// Index of the block in the file, or of the block in which a piece starts; `None` for a parity block.
    pub index: Option<u32>,
    /// Locations of all good replicas.
    pub replicas: Vec<NodeAddress>,
}

impl StripeReport {
    /// Whether `block` is a member or a split block.
    pub fn contains(&self, block: BlockId) -> bool {
        self.split_blocks.contains(&block) || self.members.iter().any(|member| member.id == block)
    }

    /// Whether the stripe contains `block`, and the parity protects it.
    pub fn protects(&self, block: BlockId) -> bool {
        self.state >= StripeState::Sealed && self.contains(block)
    }
}

impl Client {
    /// Like [`fsck`](Self::fsck) for all files, but lists no blocks and no stripes. Each file's
    /// [`erasure`](FsckFile::erasure) says how far its conversion has come.
    pub fn erasure_progress(
        &self,
        path: impl AsRef<str>,
    ) -> BoxStream<'static, Result<FsckFile, ClientError>> {
        self.check_files(
            path.as_ref(),
            wire::FsckRequest { only_erasure: true, ..Default::default() },
        )
    }
}

impl TryFrom<wire::ErasureReport> for ErasureReport {
    type Error = ClientError;

    fn try_from(report: wire::ErasureReport) -> Result<Self, ClientError> {
        Ok(Self {
            stripes: report.stripes,
            degraded_stripes: report.degraded_stripes,
            misplaced_stripes: report.misplaced_stripes,
            lacks_space: report.lacks_space,
            encoding_stripes: report.encoding_stripes,
            dissolving_stripes: report.dissolving_stripes,
            coded_bytes: report.coded_bytes,
            saved_bytes: report.saved_bytes,
            failed_conversions: report.failed_conversions,
            last_failure: unless_empty(report.last_failure),
            blocked: report.blocked.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
        })
    }
}

impl TryFrom<wire::FileErasure> for FileErasure {
    type Error = ClientError;

    fn try_from(file: wire::FileErasure) -> Result<Self, ClientError> {
        Ok(Self {
            coded_bytes: file.coded_bytes,
            saved_bytes: file.saved_bytes,
            pending_bytes: file.pending_bytes,
            stripe_count: file.stripes,
            degraded_stripes: file.degraded_stripes,
            misplaced_stripes: file.misplaced_stripes,
            why_replicated: unless_empty(file.why_replicated),
            is_blocked: file.is_blocked,
            stripes: file.listed.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
        })
    }
}

impl TryFrom<wire::StripeReport> for StripeReport {
    type Error = ClientError;

    fn try_from(stripe: wire::StripeReport) -> Result<Self, ClientError> {
        let scheme = scheme(stripe.scheme)?;
        let state = match stripe.state() {
            wire::StripeState::Encoding => StripeState::Encoding,
            wire::StripeState::Encoded => StripeState::Encoded,
            wire::StripeState::Sealed => StripeState::Sealed,
            wire::StripeState::Dissolving => StripeState::Dissolving,
        };
        let data_blocks = stripe.members.len().saturating_sub(scheme.parity_blocks());
        let member = |(position, block): (usize, wire::LocatedBlock)| {
            let replicas = block.replicas.into_iter().map(NodeAddress::try_from);
            Ok::<_, ClientError>(StripeMember {
                id: BlockId(block.block_id),
                generation: Generation(block.generation),
                index: (position < data_blocks).then_some(block.index),
                replicas: replicas.collect::<Result<_, _>>()?,
            })
        };
        let members =
            stripe.members.into_iter().enumerate().map(member).collect::<Result<_, _>>()?;
        Ok(Self {
            id: stripe.stripe_id,
            scheme,
            state,
            margin: stripe.margin,
            misplacement: unless_empty(stripe.misplacement),
            members,
            split_blocks: stripe.split_blocks.into_iter().map(BlockId).collect(),
        })
    }
}
