//! Explains the blocks of one file: their replica locations, placement and pending re-replication.

use doldam_proto::block::LocatedBlock;
use doldam_proto::file::FileStatus;
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::node::NodeAddress;
use doldam_proto::wire;
use serde::Serialize;

use super::{BlockHealth, RunningCopy, WaitingBlock, health};
use crate::client::{Client, parse};
use crate::erasure::report::FileErasure;
use crate::error::ClientError;
use crate::metadata::bad_answer;

/// A file and the details of some of its blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExplainedFile {
    /// The file's status.
    pub status: FileStatus,
    /// The requested blocks, in file order.
    pub blocks: Vec<ExplainedBlock>,
    /// A human-readable description of the placement policy for new replicas.
    pub rule: String,
    /// The stripes of these blocks; `None` if no erasure coding policy was ever set.
    pub erasure: Option<FileErasure>,
}

/// The details of one block: its position, hash, replicas and repair state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ExplainedBlock {
    /// The block's id.
    pub id: BlockId,
    /// The block's generation stamp.
    pub generation: Generation,
    /// Index of the block in the file.
    pub index: u32,
    /// Byte offset of the block in the file.
    pub offset: u64,
    /// Length of the block in bytes.
    pub length: u64,
    /// The BLAKE3 hash that the block's data is verified against, in hexadecimal.
    pub value: String,
    /// The block's health.
    pub health: BlockHealth,
    /// Number of good replicas on live datanodes.
    pub live: u32,
    /// Locations of all good replicas.
    pub replicas: Vec<NodeAddress>,
    /// Replicas that are known to be corrupt.
    pub bad_replicas: Vec<NodeAddress>,
    /// A description of how the good replicas are spread, and whether that meets the placement policy.
    pub placement: String,
    /// Whether a client is appending to the block.
    pub being_written: bool,
    /// Why the block is waiting for repair; `None` if it is healthy.
    pub waiting: Option<WaitingBlock>,
    /// The active re-replication transfers of the block.
    pub copies: Vec<RunningCopy>,
}

impl Client {
    /// Returns the locations and repair state of up to `blocks_max` blocks (at most 256) of the file at `path`,
    /// starting at index `first_block`. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the file does not exist or no namenode responds.
    pub async fn explain(
        &self,
        path: impl AsRef<str>,
        first_block: u32,
        blocks_max: u32,
    ) -> Result<ExplainedFile, ClientError> {
        let path = parse(path.as_ref())?.to_string();
        let request = wire::ExplainRequest { path, first_block, blocks_max };
        self.metadata().explain(request).await?.try_into()
    }
}

impl TryFrom<wire::ExplainResponse> for ExplainedFile {
    type Error = ClientError;

    fn try_from(answer: wire::ExplainResponse) -> Result<Self, ClientError> {
        let status = answer.status.ok_or_else(|| bad_answer("a response without a status"))?;
        let blocks = answer.blocks.into_iter().map(TryInto::try_into);
        Ok(Self {
            status: status.try_into()?,
            blocks: blocks.collect::<Result<_, _>>()?,
            rule: answer.rule,
            erasure: answer.erasure.map(TryInto::try_into).transpose()?,
        })
    }
}

impl TryFrom<wire::ExplainedBlock> for ExplainedBlock {
    type Error = ClientError;

    fn try_from(explained: wire::ExplainedBlock) -> Result<Self, ClientError> {
        let health = health(explained.health())?;
        let block = explained.block.ok_or_else(|| bad_answer("an explanation without a block"))?;
        let block = LocatedBlock::try_from(block)?;
        let bad_replicas = explained.bad_replicas.into_iter().map(NodeAddress::try_from);
        let copies = explained.copies.into_iter().map(TryInto::try_into);
        Ok(Self {
            id: block.id,
            generation: block.generation,
            index: block.index,
            offset: block.offset,
            length: block.length,
            value: block.chaining_value.to_string(),
            health,
            live: explained.live,
            replicas: block.replicas,
            bad_replicas: bad_replicas.collect::<Result<_, _>>()?,
            placement: explained.placement,
            being_written: explained.being_written,
            waiting: explained.waiting.map(Into::into),
            copies: copies.collect::<Result<_, _>>()?,
        })
    }
}
