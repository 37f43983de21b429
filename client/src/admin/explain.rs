//! The blocks of one file: where each is and why, and what repair has to do with it.

use doldam_proto::block::LocatedBlock;
use doldam_proto::file::FileStatus;
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::node::NodeAddress;
use doldam_proto::wire;
use serde::Serialize;

use super::{BlockHealth, RunningCopy, WaitingBlock, health};
use crate::client::{Client, parse};
use crate::error::ClientError;
use crate::metadata::bad_answer;

/// A file with some of its blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExplainedFile {
    /// The file.
    pub status: FileStatus,
    /// The blocks that were asked for, in order.
    pub blocks: Vec<ExplainedBlock>,
    /// By which rule new replicas are placed, for people.
    pub rule: String,
}

/// A block with everything that is known of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ExplainedBlock {
    /// The block.
    pub id: BlockId,
    /// Its generation.
    pub generation: Generation,
    /// Position in the file.
    pub index: u32,
    /// Where it starts in the file.
    pub offset: u64,
    /// Its length in bytes.
    pub length: u64,
    /// The BLAKE3 hash that its data is verified against, in hexadecimal.
    pub value: String,
    /// Its health.
    pub health: BlockHealth,
    /// Good replicas on live nodes.
    pub live: u32,
    /// All good replicas.
    pub replicas: Vec<NodeAddress>,
    /// Replicas that are known to be corrupt.
    pub bad_replicas: Vec<NodeAddress>,
    /// A description of how the good replicas are spread, and whether that meets the placement policy.
    pub placement: String,
    /// Whether a client is appending to it.
    pub being_written: bool,
    /// Description of its problem; `None` if it is healthy.
    pub waiting: Option<WaitingBlock>,
    /// Its active transfers.
    pub copies: Vec<RunningCopy>,
}

impl Client {
    /// Up to so many blocks (256 at most) of the file at `path`, from the one at position `first_block` on, with what
    /// repair has to do with them. Cancel-safe.
    ///
    /// # Errors
    /// If there is no such file, or no namenode answers.
    pub async fn explain(
        &self,
        path: impl AsRef<str>,
        first_block: u32,
        blocks_max: u32,
    ) -> Result<ExplainedFile, ClientError> {
        let path = parse(path.as_ref())?.to_string();
        self.metadata().explain(wire::ExplainRequest { path, first_block, blocks_max }).await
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
