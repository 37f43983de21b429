//! Handlers for writing a file: create, allocate, commit, flush, complete and abandon. They also place blocks and renew
//! leases.

pub(in crate::rpc) mod append;
mod concat;
pub(in crate::rpc) mod lease_takeover;
mod min_replication;
mod patch;
mod pipeline_recovery;
pub(in crate::rpc) mod placement;

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::block::BlockBytes;
use doldam_proto::id::{BlockId, ClientId, InodeId};
use doldam_proto::limits::{BLOCK_BYTES_MIN, REPLICATION_MAX};
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller, Outcome, outcome};
use doldam_runtime::Seams;

use self::placement::{BlockToPlace, check_placement_fields};
use super::tokens::BlockTokens;
use super::tokens::token_user;
use crate::callers::own_client_id;
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::driver::RequestContext;
use crate::engine::cluster::capacity::Writer;
use crate::engine::features::Level;
use crate::engine::namespace::view;
use crate::engine::namespace::write::create::change_of;
use crate::engine::placement::SMALL_BYTES;
use crate::rpc::client::write::lease_takeover::LeaseTakeover;
use crate::rpc::client::write::placement::Placer;
use crate::rpc::tail_rewrites::TailRewrites;
use crate::rpc::{Leader, addresses, check_text, note_commits, request_of, wrong_outcome};

/// The maximum number of uncommitted blocks of one file.
const OPEN_BLOCKS_MAX: usize = 1024;

/// The calls that create, extend and close files.
pub(in crate::rpc) struct Writes {
    driver: Driver,
    cluster_state: Arc<ClusterState>,
    seams: Seams,
    tokens: Arc<BlockTokens>,
    placer: Arc<Placer>,
    takeover: Arc<LeaseTakeover>,
    tail_rewrites: Arc<TailRewrites>,
}

impl Writes {
    pub(in crate::rpc) fn new(
        leader: &Leader,
        tokens: &Arc<BlockTokens>,
        placer: &Arc<Placer>,
        takeover: &Arc<LeaseTakeover>,
        tail_rewrites: &Arc<TailRewrites>,
    ) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            seams: leader.seams.clone(),
            tokens: Arc::clone(tokens),
            placer: Arc::clone(placer),
            takeover: Arc::clone(takeover),
            tail_rewrites: Arc::clone(tail_rewrites),
        }
    }

    pub(in crate::rpc) async fn create(
        &self,
        caller: Caller,
        request: wire::CreateRequest,
    ) -> Result<wire::CreateResponse, FsError> {
        let path = view::parse_path(&request.path)?;
        let user = token_user(&caller);
        let owner = caller.user.clone();
        let (asked, client) = request_of(caller, request.request.clone())?;
        let mut command = self.create_command(&path, &request)?;
        let wish = BlockToPlace {
            writer: Writer { owner: &owner, ..Writer::default() },
            replicas: command.replication as usize,
            block_bytes: match command.expected_bytes {
                0 => command.block_bytes,
                length => length.min(command.block_bytes),
            },
            may_be_small: command.expected_bytes <= SMALL_BYTES,
            client_host: &request.client_host,
            excluded: &request.excluded_nodes,
            holders: &[],
        };
        let mut nobody = None;
        if command.allocate_first {
            self.placer.await_returning(&wish).await;
            match self.placer.place(path.as_str(), &wish) {
                Ok(targets) => command.first_targets = targets,
                Err(refusal) => nobody = Some(refusal),
            }
        }
        self.cluster_state.leases().renew(client, self.cluster_state.now());
        let commit = command.spare.as_ref().and_then(|spare| spare.commit.as_ref());
        let propose = |take_over| change_of(wire::CreateCommand { take_over, ..command.clone() });
        // A file that is already written needs no targets.
        let outcome = match nobody.filter(|_| commit.is_none()) {
            None => self.takeover.propose_or_take_over(asked, client, &path, propose).await?,
            Some(nobody) => self.propose_without_targets(asked, propose(false), nobody).await?,
        };
        let Some(outcome::Kind::Create(created)) = outcome.kind else {
            return Err(wrong_outcome());
        };
        if let Some(commit) = commit {
            note_commits(&self.cluster_state, std::slice::from_ref(commit));
        }
        Ok(self.create_response(user.as_deref(), &command, created))
    }

    fn create_response(
        &self,
        user: Option<&str>,
        command: &wire::CreateCommand,
        created: wire::CreateOutcome,
    ) -> wire::CreateResponse {
        let block_bytes = if created.is_spare { BLOCK_BYTES_MIN } else { command.block_bytes };
        let first = (created.block_id != 0).then(|| {
            self.allocated(
                user,
                BlockId(created.block_id),
                created.generation,
                0,
                &created.targets,
                block_bytes,
            )
        });
        let completed = created.completed.map(|completed| {
            let wire::CompleteOutcome { status, under_replicated_blocks, version_id } = *completed;
            Box::new(wire::CompleteResponse { status, under_replicated_blocks, version_id })
        });
        wire::CreateResponse {
            inode_id: created.inode_id,
            replication: command.replication,
            block_bytes,
            durability: command.durability,
            first,
            is_object: command.object.is_some(),
            is_spare: created.is_spare,
            completed,
        }
    }

    /// Validates a create request and builds its command. Unset fields get the defaults of the directory or the
    /// cluster.
    pub(in crate::rpc) fn create_command(
        &self,
        path: &FsPath,
        request: &wire::CreateRequest,
    ) -> Result<wire::CreateCommand, FsError> {
        check_text("holder", &request.holder)?;
        check_text("replaced_name", &request.replaced_name)?;
        check_placement_fields(&request.client_host, &request.excluded_nodes)?;
        let (replication, block_bytes) =
            self.placer.resolve_file_defaults(path, request.replication, request.block_bytes)?;
        if replication > REPLICATION_MAX {
            let why = format!("{replication} exceeds the limit of {REPLICATION_MAX}");
            return Err(FsError::InvalidArgument { field: "replication".to_owned(), why });
        }
        self.placer.check_replication(replication)?;
        if BlockBytes::new(block_bytes).is_none() {
            let why = format!("{block_bytes} is not a power of two from 64 KiB to 1 GiB");
            return Err(FsError::InvalidArgument { field: "block_bytes".to_owned(), why });
        }
        let durability = match request.durability() {
            wire::Durability::Unspecified => wire::Durability::All,
            known => known,
        };
        let mut object = request.object.clone().map(Box::new);
        let may_use_spare = match &object {
            Some(it) => it.upload_id.is_empty() && self.driver.supports(Level::SafeDefaults)?,
            None => true,
        };
        let spare = request.spare.clone().filter(|_| may_use_spare);
        if let Some(object) = &mut object {
            object.end.take_if(|_| spare.as_ref().is_none_or(|spare| spare.commit.is_none()));
        }
        Ok(wire::CreateCommand {
            path: request.path.clone(),
            replication,
            block_bytes,
            durability: durability as i32,
            overwrite: request.overwrite,
            parents: request.parents,
            holder: request.holder.clone(),
            masked_bits: request.masked_bits,
            allocate_first: request.allocate_first,
            first_targets: Vec::new(),
            take_over: false,
            permissions: request.permissions,
            shared: request.shared,
            expected_digest: request.expected_digest.clone(),
            replaced_name: request.replaced_name.clone(),
            expected_bytes: request.expected_bytes,
            object,
            access: request.access.clone().map(Box::new),
            spare,
            complete_empty: request.complete_empty && request.object.is_none(),
        })
    }

    /// Proposes a change even though block placement has failed. The change may be a retry of one that already
    /// succeeded, or it may be invalid for another reason. In both cases the client gets that result. Otherwise it gets
    /// the placement error, which is passed as `nobody`.
    async fn propose_without_targets(
        &self,
        asked: RequestContext,
        change: Change,
        nobody: FsError,
    ) -> Result<Outcome, FsError> {
        match self.driver.propose(Some(asked), change).await {
            Err(FsError::NoDatanodes { .. } | FsError::LeaseHeld { .. }) => Err(nobody),
            outcome => outcome,
        }
    }

    pub(in crate::rpc) async fn allocate_block(
        &self,
        caller: Caller,
        request: wire::AllocateBlockRequest,
    ) -> Result<wire::AllocateBlockResponse, FsError> {
        let user = token_user(&caller);
        let (asked, client) = request_of(caller, request.request.clone())?;
        check_placement_fields(&request.client_host, &request.excluded_nodes)?;
        self.placer.check_commits(client, request.inode_id, &request.commits)?;
        let inode = InodeId(request.inode_id);
        let write = self.driver.read(|tables| view::unfinished_write(tables, inode)).await?;
        let write = write
            .filter(|write| write.client == client)
            .ok_or(FsError::LeaseLost { inode: inode.0 })?;
        self.check_open_blocks(&request)?;
        self.cluster_state.leases().renew(client, self.cluster_state.now());
        let wish = BlockToPlace {
            writer: write.writer(),
            replicas: write.replication as usize,
            block_bytes: write.block_bytes,
            may_be_small: request.index == 0,
            client_host: &request.client_host,
            excluded: &request.excluded_nodes,
            holders: &[],
        };
        let placed = match request.near_block_id {
            0 => {
                self.placer.await_returning(&wish).await;
                self.placer.place(&write.path, &wish)
            }
            near => self.placer.place_near(&write.path, BlockId(near), &wish).await,
        };
        let change = |targets| {
            Change::AllocateBlock(wire::AllocateBlockCommand {
                inode_id: inode.0,
                index: request.index,
                commits: request.commits.clone(),
                replaces_block_id: request.replaces_block_id,
                targets,
            })
        };
        let outcome = match placed {
            Ok(targets) => self.driver.propose(Some(asked), change(targets)).await?,
            Err(nobody) => self.propose_without_targets(asked, change(Vec::new()), nobody).await?,
        };
        let Some(outcome::Kind::Allocate(allocated)) = outcome.kind else {
            return Err(wrong_outcome());
        };
        note_commits(&self.cluster_state, &request.commits);
        let id = BlockId(allocated.block_id);
        let generation = allocated.generation;
        let index = request.index;
        let targets = &allocated.targets;
        let block =
            self.allocated(user.as_deref(), id, generation, index, targets, write.block_bytes);
        Ok(wire::AllocateBlockResponse { block: Some(block) })
    }

    pub(super) async fn commit_blocks(
        &self,
        caller: Caller,
        request: wire::CommitBlocksRequest,
    ) -> Result<wire::CommitBlocksResponse, FsError> {
        let (asked, client) = request_of(caller, request.request)?;
        self.cluster_state.leases().renew(client, self.cluster_state.now());
        self.placer.check_commits(client, request.inode_id, &request.commits)?;
        let inode_id = request.inode_id;
        let commits = request.commits.clone();
        let command = wire::CommitBlocksCommand { inode_id, commits };
        self.driver.propose(Some(asked), Change::CommitBlocks(command)).await?;
        note_commits(&self.cluster_state, &request.commits);
        Ok(wire::CommitBlocksResponse {})
    }

    pub(in crate::rpc) async fn complete(
        &self,
        caller: Caller,
        request: wire::CompleteRequest,
    ) -> Result<wire::CompleteResponse, FsError> {
        let (asked, client) = request_of(caller, request.request)?;
        let wire::CompleteRequest { inode_id, length, commits, object, update, .. } = request;
        self.placer.check_commits(client, inode_id, &commits)?;
        let may_update = update.is_some() && self.driver.supports(Level::SafeDefaults)?;
        let command = wire::CompleteCommand {
            inode_id,
            length,
            commits: commits.clone(),
            object: object.map(Box::new),
            update: update.filter(|_| may_update),
        };
        let outcome = self.driver.propose(Some(asked), Change::Complete(command)).await?;
        let Some(outcome::Kind::Complete(completed)) = outcome.kind else {
            return Err(wrong_outcome());
        };
        note_commits(&self.cluster_state, &commits);
        Ok(wire::CompleteResponse {
            status: completed.status,
            under_replicated_blocks: completed.under_replicated_blocks,
            version_id: completed.version_id,
        })
    }

    pub(in crate::rpc) async fn flush(
        &self,
        caller: Caller,
        request: wire::FlushRequest,
    ) -> Result<wire::FlushResponse, FsError> {
        let (asked, client) = request_of(caller, request.request)?;
        self.cluster_state.leases().renew(client, self.cluster_state.now());
        let wire::FlushRequest { inode_id, length, commits, open, synced, .. } = request;
        self.placer.check_commits(client, inode_id, commits.iter().chain(&open))?;
        let asked_about = open.as_ref().filter(|_| request.ask_for_nodes);
        let holders = asked_about.map(|open| open.node_ids.clone());
        let told = commits.clone();
        let command = wire::FlushCommand {
            inode_id,
            length,
            commits: told,
            open,
            synced,
            defer: false,
            keeps_existing: request.keeps_existing,
        };
        let outcome = self.driver.propose(Some(asked), Change::Flush(command)).await?;
        let Some(outcome::Kind::Flush(flushed)) = outcome.kind else {
            return Err(wrong_outcome());
        };
        note_commits(&self.cluster_state, &commits);
        let status = flushed.status;
        let written = status.as_ref().zip(holders);
        let more_nodes =
            written.is_some_and(|(file, holders)| self.placer.can_extend_pipeline(file, &holders));
        Ok(wire::FlushResponse { status, more_nodes })
    }

    pub(in crate::rpc) async fn abandon(
        &self,
        caller: Caller,
        request: wire::AbandonRequest,
    ) -> Result<wire::AbandonResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let command = wire::AbandonCommand { inode_id: request.inode_id };
        self.driver.propose(Some(asked), Change::Abandon(command)).await?;
        self.cluster_state.note_abandoned();
        Ok(wire::AbandonResponse {})
    }

    pub(in crate::rpc) async fn renew_lease(
        &self,
        caller: Caller,
        request: wire::RenewLeaseRequest,
    ) -> Result<wire::RenewLeaseResponse, FsError> {
        let bad = || FsError::InvalidArgument {
            field: "client_id".to_owned(),
            why: format!("{} bytes, expected 16", request.client_id.len()),
        };
        let client =
            ClientId::from_slice(&own_client_id(&caller, &request.client_id)).ok_or_else(bad)?;
        // Any client may call this, so track a lease only if the client has an open file.
        let is_known = self.cluster_state.leases().renew_known(client, self.cluster_state.now());
        let writes =
            |tables: &dyn crate::engine::tables::Tables| Ok(view::has_lease(tables, client)?);
        if !is_known && self.driver.read(writes).await? {
            self.cluster_state.leases().renew(client, self.cluster_state.now());
        }
        Ok(wire::RenewLeaseResponse {})
    }

    /// Refuses a further block for a file that already has too many uncommitted ones.
    fn check_open_blocks(&self, request: &wire::AllocateBlockRequest) -> Result<(), FsError> {
        let open = self.driver.reservations().open_blocks(InodeId(request.inode_id));
        let ending = request.commits.len() + usize::from(request.replaces_block_id != 0);
        if open.saturating_sub(ending) < OPEN_BLOCKS_MAX {
            return Ok(());
        }
        let why =
            format!("the file has {open} uncommitted blocks; commit them before allocating more");
        Err(FsError::InvalidArgument { field: "index".to_owned(), why })
    }

    fn allocated(
        &self,
        user: Option<&str>,
        block: BlockId,
        generation: u64,
        index: u32,
        targets: &[u32],
        bytes: u64,
    ) -> wire::AllocatedBlock {
        let targets = addresses(&self.cluster_state, targets);
        let mut block = wire::AllocatedBlock {
            block_id: block.0,
            generation,
            index,
            targets,
            ..Default::default()
        };
        self.tokens.allow_writing(user, &mut block, bytes);
        block
    }
}
