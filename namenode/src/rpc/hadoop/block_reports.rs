//! Records the pipelines, flushes and commits that datanodes report for Hadoop clients' blocks.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, ClientId, InodeId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::hadoop_command::Change as HadoopChange;
use doldam_proto::wire::{self, BlockToken, RequestId, outcome};
use doldam_runtime::Seams;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tonic::Request;

use super::fan_out::WaitingReports;
use super::tokens::write_claims;
use super::{client_id, common, invalid};
use crate::config::NamenodeConfig;
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::fan_out::{Report, Stage};
use crate::engine::namespace::view;
use crate::role::Role;
use crate::rpc::client::catch_up::DeferredFlushes;
use crate::rpc::client::tokens::BlockTokens;
use crate::rpc::client::write::placement::{BlockToPlace, Placer};
use crate::rpc::entry::guard::Server;
use crate::rpc::{Gate, Leader, addresses, note_commits, wrong_outcome};

/// Records what the datanodes of Hadoop clients' pipelines report.
pub(in crate::rpc) struct Pipelines {
    pub(super) driver: Driver,
    pub(super) cluster_state: Arc<ClusterState>,
    pub(super) config: Arc<NamenodeConfig>,
    pub(super) seams: Seams,
    pub(super) role: Arc<Role>,
    pub(super) gate: Arc<Gate>,
    pub(super) stopping: CancellationToken,
    pub(super) tokens: Arc<BlockTokens>,
    pub(super) placer: Arc<Placer>,
    pub(super) flushes: Arc<DeferredFlushes>,
    /// Notified when a datanode has flushed or committed a block.
    pub(super) reported: Notify,
    pub(super) waiting_reports: WaitingReports,
}

impl Pipelines {
    pub(in crate::rpc) fn new(
        leader: &Leader,
        tokens: &Arc<BlockTokens>,
        placer: &Arc<Placer>,
        flushes: &Arc<DeferredFlushes>,
    ) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            config: Arc::clone(&leader.config),
            seams: leader.seams.clone(),
            role: Arc::clone(&leader.role),
            gate: Arc::clone(&leader.gate),
            stopping: leader.stopping.clone(),
            tokens: Arc::clone(tokens),
            placer: Arc::clone(placer),
            flushes: Arc::clone(flushes),
            reported: Notify::new(),
            waiting_reports: WaitingReports::default(),
        }
    }

    /// Returns the id of the calling datanode, if the cluster requires credentials.
    pub(super) fn checked_sender<Q>(&self, request: &Request<Q>) -> Option<u32> {
        let server = request.extensions().get::<Server>();
        server.filter(|_| self.role.security.is_required()).map(|server| server.0.node_id)
    }

    /// Registers a pipeline. If the client's token is signed, exchanges it for a write token for that pipeline.
    pub(super) async fn resume_as(
        &self,
        sender: Option<u32>,
        request: wire::ResumeBlockRequest,
    ) -> Result<wire::ResumeBlockResponse, FsError> {
        if let Some(node) = sender.filter(|node| request.node_ids.first() != Some(node)) {
            return Err(not_of_pipeline(node));
        }
        if sender.is_none() && request.signed_token.is_empty() {
            return self.resume_block(request).await;
        }
        let (user, token) = self.resume_token(&request.signed_token)?;
        let request = wire::ResumeBlockRequest { token: Some(token.clone()), ..request };
        let resumed = self.resume_block(request).await?;
        let signed_token = self.tokens.sign(write_claims(&user, &token, &resumed.pipeline));
        Ok(wire::ResumeBlockResponse { signed_token, ..resumed })
    }

    /// Checks that a report comes from a datanode that is writing the block. No signature is needed, so a block can
    /// stay open for longer than its token and its key last. Returns false if the report repeats the block's commit.
    async fn check_reporter(
        &self,
        node: u32,
        token: &BlockToken,
        block: Option<&wire::BlockCommit>,
    ) -> Result<bool, FsError> {
        let inode = InodeId(token.inode_id);
        let id = BlockId(token.block_id);
        let progress =
            self.driver.read(|tables| Ok(view::block_progress(tables, inode, id)?)).await?;
        let progress = progress.filter(|progress| progress.generation == token.generation);
        let progress = progress.ok_or(FsError::LeaseLost { inode: inode.0 })?;
        match (progress.targets, block) {
            (_, Some(block))
                if block.node_ids.first() != Some(&node)
                    || block.generation != token.generation =>
            {
                Err(not_of_pipeline(node))
            }
            (Some(targets), _) if targets.contains(&node) => Ok(true),
            (None, Some(block))
                if (block.length, &block.chaining_value)
                    == (progress.length, &progress.chaining_value) =>
            {
                Ok(false)
            }
            _ => Err(not_of_pipeline(node)),
        }
    }

    async fn resume_block(
        &self,
        request: wire::ResumeBlockRequest,
    ) -> Result<wire::ResumeBlockResponse, FsError> {
        let (token, holder) = writer_of(request.token)?;
        let inode = InodeId(token.inode_id);
        let block = BlockId(token.block_id);
        let read = |tables: &dyn crate::engine::tables::Tables| {
            Ok((view::block_state(tables, block)?, view::seen_block(tables, block)?))
        };
        if let (Some(state), Some(seen)) = self.driver.read(read).await?
            && state.is_committed
            && (state.inode, state.generation.0) == (inode, token.generation)
        {
            let length = seen.length;
            let visible = seen.length;
            return Ok(wire::ResumeBlockResponse {
                length,
                visible,
                committed: true,
                ..Default::default()
            });
        }
        self.flushes.end_deferral(&token).await?;
        let mut command = wire::RecoverBlockCommand {
            inode_id: inode.0,
            block_id: block.0,
            generation: token.generation,
            length: request.acknowledged,
            holders: Vec::new(),
            targets: request.node_ids,
        };
        // Derive a request id from the command, so that a retry gets the first attempt's stored outcome. Running the
        // command again would be wrong: the pipeline then already lists a replacement datanode that does not have the
        // data yet.
        let client = client_id("resume:", &prost::Message::encode_to_vec(&command));
        let once = RequestId {
            client_id: client.to_bytes(),
            sequence: 1,
            answered_below: 0,
            ignores_quotas: false,
            fence: None,
        };
        command.targets = self.reach_minimum(inode, block, command.targets).await?;
        let outcome = self.driver.propose_hadoop(
            Some(once),
            None,
            Some(holder),
            HadoopChange::ResumeBlock(command),
        );
        let Some(outcome::Kind::RecoverBlock(resumed)) = outcome.await?.kind else {
            return Err(wrong_outcome());
        };
        let (_, seen) = self.driver.read(read).await?;
        let known = seen.as_ref().filter(|seen| seen.length == resumed.length);
        Ok(wire::ResumeBlockResponse {
            length: resumed.length,
            chaining_value: known.map_or_default(|seen| seen.chaining_value.to_bytes()),
            holders: resumed.holders,
            pipeline: addresses(&self.cluster_state, &resumed.targets),
            visible: seen.map_or(0, |seen| seen.length),
            ..Default::default()
        })
    }

    /// Adds datanodes to the `survivors` of a pipeline if they are fewer than the minimum replication. Hadoop clients
    /// often continue without a replacement, for example at a replication factor of 2. They never learn of these.
    async fn reach_minimum(
        &self,
        inode: InodeId,
        block: BlockId,
        survivors: Vec<u32>,
    ) -> Result<Vec<u32>, FsError> {
        if self.placer.shortage(u32::MAX, survivors.len()).is_none() {
            return Ok(survivors);
        }
        let found = self.driver.read(|tables| {
            Ok(view::unfinished_write(tables, inode)?
                .zip(view::writing_block(tables, inode, block)?))
        });
        let Some((write, writing)) = found.await? else { return Ok(survivors) };
        let Some(shortage) = self.placer.shortage(write.replication, survivors.len()) else {
            return Ok(survivors);
        };
        let holders: Vec<NodeId> = survivors.iter().copied().map(NodeId).collect();
        let dropped: Vec<u32> = writing
            .targets
            .iter()
            .map(|node| node.0)
            .filter(|node| !survivors.contains(node))
            .collect();
        let wish = BlockToPlace {
            writer: write.writer(),
            replicas: shortage.needed as usize,
            block_bytes: write.block_bytes,
            may_be_small: false,
            client_host: "",
            excluded: &dropped,
            holders: &holders,
        };
        self.placer.await_returning(&wish).await;
        let extend = |excluded| {
            self.placer.extend_pipeline(
                &write.path,
                shortage.needed,
                &BlockToPlace { excluded, ..wish },
            )
        };
        // A dropped datanode may be back, or may be one that was added here before.
        extend(&dropped).or_else(|_| extend(&[]))
    }

    pub(super) async fn report_block(
        &self,
        sender: Option<u32>,
        request: wire::ReportBlockRequest,
    ) -> Result<wire::ReportBlockResponse, FsError> {
        let (token, holder) = writer_of(request.token)?;
        if let Some(node) = sender
            && !self.check_reporter(node, &token, request.block.as_ref()).await?
        {
            return Ok(wire::ReportBlockResponse::default());
        }
        if request.grow_to != 0 {
            let command = wire::BlockCommand {
                inode_id: token.inode_id,
                block_id: token.block_id,
                length: request.grow_to,
            };
            self.driver
                .propose_hadoop(None, None, Some(holder), HadoopChange::GrowBlock(command))
                .await?;
            return Ok(wire::ReportBlockResponse::default());
        }
        let block = request.block.filter(|block| block.block_id == token.block_id);
        let block = block.ok_or_else(|| invalid("block", "differs from the token's"))?;
        let stage = match (request.finalized, request.synced) {
            (true, _) => Stage::Finalized,
            (false, true) => Stage::Synced,
            (false, false) => Stage::Received,
        };
        if request.independent {
            self.report_independently(&token, holder, Report { block, stage }, request.defer)
                .await?;
        } else {
            self.record_report(&token, holder, Report { block, stage }, request.defer).await?;
        }
        let is_own = |deferred: view::DeferredBlock| {
            (deferred.id.0, deferred.generation.0) == (token.block_id, token.generation)
        };
        let deferred = request.defer
            && self.flushes.deferred_block(InodeId(token.inode_id)).await?.is_some_and(is_own);
        Ok(wire::ReportBlockResponse { deferred })
    }

    /// Flushes or commits a block for all of its datanodes.
    pub(super) async fn record_report(
        &self,
        token: &BlockToken,
        holder: ClientId,
        Report { block, stage }: Report,
        defer: bool,
    ) -> Result<(), FsError> {
        self.placer.check_commits(holder, token.inode_id, [&block])?;
        let length = token.file_offset.saturating_add(block.length);
        let (commits, open) =
            if stage == Stage::Finalized { (vec![block], None) } else { (Vec::new(), Some(block)) };
        let inode_id = token.inode_id;
        let synced = stage == Stage::Synced;
        let command = wire::FlushCommand {
            inode_id,
            length,
            commits: commits.clone(),
            open,
            synced,
            defer,
            keeps_existing: false,
        };
        self.driver
            .propose_hadoop(None, None, Some(holder), common(Change::Flush(command)))
            .await?;
        self.cluster_state.leases().renew_known(holder, self.cluster_state.now());
        note_commits(&self.cluster_state, &commits);
        self.reported.notify_waiters();
        Ok(())
    }
}

fn writer_of(token: Option<BlockToken>) -> Result<(BlockToken, ClientId), FsError> {
    let holder = token.as_ref().and_then(|token| ClientId::from_slice(&token.lease_holder));
    token.zip(holder).ok_or_else(|| invalid("token", "is not a token for writing"))
}

fn not_of_pipeline(node: u32) -> FsError {
    FsError::NotAllowed {
        path: format!("datanode {node}"),
        why: "it is not in the block's pipeline".to_owned(),
        cause: None,
    }
}
