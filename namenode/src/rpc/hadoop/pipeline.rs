//! Block allocation and pipeline recovery for Hadoop writers. The client drives recovery: it drops the failed datanode,
//! may request a replacement, and gets a new generation stamp. The first datanode then registers the new pipeline
//! ([`super::service`]).

use doldam_hadoop::exception::class;
use doldam_hadoop::wire;
use doldam_proto::FsError;
use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::limits::REPLICATION_MAX;
use doldam_proto::node::NodeAddress;
use doldam_proto::wire::hadoop_command::Change as HadoopChange;
use doldam_proto::wire::{AddBlockCommand, BlockToken, Durability, outcome};

use super::locations::{Position, node_ids};
use super::tokens::Purpose;
use super::write::block_command;
use super::{Invocation, Refusal, Reply, invalid};
use crate::engine::namespace::view::{self, WriteView};
use crate::engine::placement::favoured::Favoured;
use crate::rpc::client::write::placement::{BlockToPlace, check_placement_fields};
use crate::rpc::wrong_outcome;

impl Invocation<'_> {
    /// Looks up the open file that `block` belongs to, and the block's state. Fails unless the client holds the file's
    /// lease.
    async fn write_of(
        &self,
        client_name: &str,
        block: u64,
    ) -> Reply<(WriteView, view::BlockState)> {
        let state =
            self.context.driver.read(|tables| Ok(view::block_state(tables, BlockId(block))?));
        let why = "does not exist; its file was deleted or recovered".to_owned();
        let gone = || {
            Refusal::of_class(
                class::LEASE_EXPIRED,
                FsError::BlockMismatch { block, generation: 0, why },
            )
        };
        let state = state.await?.ok_or_else(gone)?;
        Ok((self.own_write(state.inode, self.lease_holder(client_name)).await?, state))
    }

    /// Builds a located block with a token for writing it to `targets`.
    pub(super) async fn writable(
        &self,
        position: &Position,
        purpose: Purpose,
        client_name: &str,
        block_id: u64,
        generation: u64,
        targets: &[u32],
    ) -> Reply<wire::LocatedBlock> {
        let (write, state) = self.write_of(client_name, block_id).await?;
        let nodes: Vec<NodeId> = targets.iter().copied().map(NodeId).collect();
        let cluster = self.context.cluster_state.cluster();
        let nodes: Vec<NodeAddress> =
            nodes.into_iter().filter_map(|node| cluster.address(node)).collect();
        let token = BlockToken {
            block_id,
            generation,
            file_offset: u64::from(state.index) * write.block_bytes,
            block_bytes: write.block_bytes,
            inode_id: write.inode.0,
            lease_holder: write.client.to_bytes(),
            durability: Durability::from(write.durability).into(),
            pipeline: nodes.iter().cloned().map(Into::into).collect(),
            allows_fan_out: state.index == 0,
            ..BlockToken::default()
        };
        let wrapped = self.block_token(purpose, &token, targets.iter().copied().map(NodeId));
        Ok(position.located(&cluster, &token, wrapped, &nodes))
    }

    pub(super) async fn add_block(
        &self,
        request: wire::AddBlockRequest,
    ) -> Reply<wire::BlockResponse> {
        let inode = self.inode_of(request.file_id(), &request.path).await?;
        let excluded = node_ids(&request.excluded)?;
        let position = self.position();
        check_placement_fields("", &excluded)?;
        let write = self.own_write(inode, self.lease_holder(&request.client)).await?;
        let wish = BlockToPlace {
            writer: write.writer(),
            replicas: write.replication as usize,
            block_bytes: write.block_bytes,
            may_be_small: request.previous.is_none(),
            client_host: if request.flags.is_empty() { &position.hosts } else { "" },
            excluded: &excluded,
            holders: &[],
        };
        self.context.placer.await_returning(&wish).await;
        let placed =
            self.context.placer.place_with(&Favoured(&request.favoured), &write.path, &wish);
        let previous = Some(block_command(inode, request.previous.as_ref()));
        let command =
            AddBlockCommand { previous, targets: placed.clone().unwrap_or_default(), excluded };
        let allocated = match (
            self.propose_for(&request.client, HadoopChange::AddBlock(command)).await,
            placed,
        ) {
            // Prefer the placement error, which says why each datanode was rejected.
            (Err(FsError::NoDatanodes { .. }), Err(reasons)) => return Err(reasons.into()),
            (outcome, _) => outcome?.kind,
        };
        let Some(outcome::Kind::Allocate(block)) = allocated else {
            return Err(wrong_outcome().into());
        };
        Ok(wire::BlockResponse {
            block: self
                .writable(
                    &position,
                    Purpose::Create,
                    &request.client,
                    block.block_id,
                    block.generation,
                    &block.targets,
                )
                .await?,
        })
    }

    pub(super) async fn abandon_block(
        &self,
        request: wire::AbandonBlockRequest,
    ) -> Reply<wire::Empty> {
        let inode = self.inode_of(request.file_id(), &request.path).await?;
        let change = HadoopChange::AbandonBlock(block_command(inode, Some(&request.block)));
        self.propose_for(&request.client, change).await?;
        Ok(wire::Empty {})
    }

    /// Returns a pipeline's surviving datanodes, followed by any available replacements. The first datanode copies the
    /// block to the replacements.
    pub(super) async fn additional_datanode(
        &self,
        request: wire::AdditionalDatanodeRequest,
    ) -> Reply<wire::BlockResponse> {
        let survivors = node_ids(&request.survivors)?;
        let excluded = node_ids(&request.excluded)?;
        check_placement_fields("", &excluded)?;
        let wanted = request.count.saturating_add(survivors.len() as u32);
        if wanted > REPLICATION_MAX {
            return Err(
                invalid("datanodes", format!("a pipeline has at most {REPLICATION_MAX}")).into()
            );
        }
        let (write, state) = self.write_of(&request.client, request.block.id).await?;
        let (holders, position): (Vec<NodeId>, _) =
            (survivors.into_iter().map(NodeId).collect(), self.position());
        let wish = BlockToPlace {
            writer: write.writer(),
            replicas: wanted as usize,
            block_bytes: write.block_bytes,
            may_be_small: false,
            client_host: "",
            excluded: &excluded,
            holders: &holders,
        };
        self.context.placer.await_returning(&wish).await;
        let targets = self.context.placer.extend_pipeline(&write.path, wanted, &wish)?;
        let mut block = self
            .writable(
                &position,
                Purpose::Resume,
                &request.client,
                request.block.id,
                state.generation.0,
                &targets,
            )
            .await?;
        block.block = request.block;
        Ok(wire::BlockResponse { block })
    }

    pub(super) async fn update_block(
        &self,
        request: wire::UpdateBlockRequest,
    ) -> Reply<wire::BlockResponse> {
        let (write, _) = self.write_of(&request.client, request.block.id).await?;
        let change =
            HadoopChange::RenewGeneration(block_command(write.inode, Some(&request.block)));
        // Use the retry cache. Otherwise a delayed duplicate of this call would issue another generation stamp, and so
        // fence the pipeline that the client has set up in the meantime.
        let Some(outcome::Kind::Allocate(block)) =
            self.propose_once(Some(write.client), change).await?.kind
        else {
            return Err(wrong_outcome().into());
        };
        let mut block = self
            .writable(
                &self.position(),
                Purpose::Resume,
                &request.client,
                block.block_id,
                block.generation,
                &block.targets,
            )
            .await?;
        block.block.length = request.block.length;
        Ok(wire::BlockResponse { block })
    }

    /// Only checks the generation stamp, because the first datanode has already registered the new pipeline.
    pub(super) async fn update_pipeline(
        &self,
        request: wire::UpdatePipelineRequest,
    ) -> Reply<wire::Empty> {
        let wire::Block { id: block, generation, .. } = request.new_block;
        let (_, state) = self.write_of(&request.client, block).await?;
        if state.generation.0 != generation {
            let why = format!("now has generation {}", state.generation);
            return Err(FsError::BlockMismatch { block, generation, why }.into());
        }
        Ok(wire::Empty {})
    }
}
