//! Pipeline recovery: chooses replacement datanodes and a new generation stamp for a block.

use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_proto::limits::REPLICATION_MAX;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome;
use doldam_proto::{FsError, wire};

use super::Writes;
use super::placement::{BlockToPlace, check_placement_fields};
use crate::engine::namespace::view::{self, WriteView, WritingBlock};
use crate::rpc::client::tokens::token_user;
use crate::rpc::{request_of, wrong_outcome};

impl Writes {
    pub(in crate::rpc) async fn recover_block(
        &self,
        caller: wire::Caller,
        request: wire::RecoverBlockRequest,
    ) -> Result<wire::RecoverBlockResponse, FsError> {
        let user = token_user(&caller);
        let (asked, client) = request_of(caller, request.request.clone())?;
        check_placement_fields(&request.client_host, &request.excluded_nodes)?;
        if request.survivors.len() > REPLICATION_MAX as usize {
            let why = format!("{} exceed the limit of {REPLICATION_MAX}", request.survivors.len());
            return Err(FsError::InvalidArgument { field: "survivors".to_owned(), why });
        }
        let inode = InodeId(request.inode_id);
        let block = BlockId(request.block_id);
        let read = self.driver.read(|tables| {
            let write = view::unfinished_write(tables, inode)?;
            Ok((write, view::writing_block(tables, inode, block)?))
        });
        let (write, writing) = read.await?;
        let write = write
            .filter(|write| write.client == client)
            .ok_or(FsError::LeaseLost { inode: inode.0 })?;
        self.cluster_state.leases().renew(client, self.cluster_state.now());
        let command = self.recover_block_command(&request, &write, writing.as_ref()).await?;
        let outcome = self.driver.propose(Some(asked), Change::RecoverBlock(command)).await?;
        let Some(outcome::Kind::RecoverBlock(recovered)) = outcome.kind else {
            return Err(wrong_outcome());
        };
        let index = recovered.index;
        let targets = &recovered.targets;
        let bytes = write.block_bytes;
        let block =
            self.allocated(user.as_deref(), block, recovered.generation, index, targets, bytes);
        Ok(wire::RecoverBlockResponse {
            block: Some(block),
            length: recovered.length,
            holders: recovered.holders,
        })
    }

    /// Chooses the length at which the block resumes, and its new pipeline. Normally it resumes after the bytes that
    /// the surviving datanodes acknowledged. If there are no survivors or they acknowledged too little, it resumes
    /// after the bytes that were flushed or that existed before an append, on the datanodes known to have them.
    async fn recover_block_command(
        &self,
        request: &wire::RecoverBlockRequest,
        write: &WriteView,
        writing: Option<&WritingBlock>,
    ) -> Result<wire::RecoverBlockCommand, FsError> {
        let excluded = &request.excluded_nodes;
        let survivors: Vec<NodeId> = request.survivors.iter().copied().map(NodeId).collect();
        let (floor, known) =
            writing.map_or((0, &[][..]), |block| (block.floor, block.holders.as_slice()));
        let wish = BlockToPlace {
            writer: write.writer(),
            replicas: write.replication as usize,
            block_bytes: write.block_bytes,
            may_be_small: false,
            client_host: &request.client_host,
            excluded,
            holders: known,
        };
        self.placer.await_returning(&wish).await;
        let (length, holders) = if !survivors.is_empty() && request.acknowledged >= floor.max(1) {
            (request.acknowledged, survivors)
        } else {
            let first = survivors.iter().filter(|node| known.contains(node));
            let others = known.iter().filter(|node| !survivors.contains(node));
            let all: Vec<NodeId> = first.chain(others).copied().collect();
            let mut usable = self.placer.usable(&all, excluded);
            usable.truncate(write.replication as usize);
            if floor > 0 && usable.is_empty() {
                return Err(self.placer.no_usable_holder_error(&write.path, known, &[], excluded));
            }
            (floor, usable)
        };
        let wish = BlockToPlace { holders: &holders, ..wish };
        let targets = if holders.is_empty() {
            self.placer.place(&write.path, &wish)?
        } else {
            self.placer.extend_pipeline(&write.path, write.replication, &wish)?
        };
        Ok(wire::RecoverBlockCommand {
            inode_id: request.inode_id,
            block_id: request.block_id,
            generation: request.generation,
            length,
            holders: holders.iter().map(|node| node.0).collect(),
            targets,
        })
    }
}
