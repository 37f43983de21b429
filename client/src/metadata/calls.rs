//! Typed wrappers for the namenode's client calls. Each builds the request and validates the response.

use std::time::Duration;

use doldam_proto::block::{AllocatedBlock, BlockBytes, BlockCommit, LocatedBlock};
use doldam_proto::convert::BadMessage;
use doldam_proto::digest::FileDigest;
use doldam_proto::file::{Durability, FileStatus};
use doldam_proto::id::{BlockId, Generation, InodeId, NodeId};
use doldam_proto::limits::{STAT_BATCH_MAX, TEXT_BYTES_MAX};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::{Access, Permissions};
use doldam_proto::wire;
use doldam_runtime::telemetry::TraceId;

use super::{Metadata, Timeouts};
use crate::engine::write_pipeline::Allocation;
use crate::error::ClientError;
use crate::namespace::listing::ListPage;
use crate::namespace::policy::PolicyChange;
use crate::objects::ObjectEnding;
use crate::write::create::NewFile;

/// Whether the call that creates a file also allocates its first block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstBlock {
    /// The file is empty, and the call also completes it.
    Never,
    Later,
    Now,
    /// Now, unless the file will be empty. The namenode reserves no more space than this length needs.
    ForLength(u64),
}

impl FirstBlock {
    pub(crate) fn is_allocated(self) -> bool {
        !matches!(self, Self::Never | Self::Later | Self::ForLength(0))
    }
}

/// The result of creating a file for writing.
#[derive(Debug)]
pub(crate) struct Created {
    pub(crate) inode: InodeId,
    pub(crate) block_bytes: BlockBytes,
    pub(crate) durability: Durability,
    pub(crate) first: Option<AllocatedBlock>,
    /// Whether the namenode treats the file as an S3 object.
    pub(crate) is_object: bool,
    /// Whether the write holds a spare block, instead of being that of the file.
    pub(crate) is_spare: bool,
    /// The file's status, if the call has also completed it.
    pub(crate) completed: Option<Box<FileStatus>>,
    /// The version id of a completed S3 object.
    pub(crate) version_id: u64,
}

/// A file's status and the locations of some of its blocks.
#[derive(Debug)]
pub(crate) struct Located {
    pub(crate) status: FileStatus,
    pub(crate) blocks: Vec<LocatedBlock>,
    /// For each of `blocks`: its pieces, if they were requested and it is in a split stripe.
    pub(crate) pieces: Vec<Vec<LocatedBlock>>,
    /// How many times the file has lost visible bytes, through truncation or the loss of flushed data.
    pub(crate) cuts: u32,
    pub(crate) object: Option<Box<wire::ObjectInfo>>,
}

/// The maximum time that reporting a corrupt replica may delay a read.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum time that aborting a failed write may delay returning its error.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes a `ClientService` call that does not modify the namespace.
macro_rules! call {
    ($self:ident.$method:ident($operation:literal, $timeouts:expr, $trace:expr, $request:expr)) => {
        $self.call(
            &mut $crate::metadata::retry::Retry::new($self, $operation, $timeouts),
            $trace,
            &$crate::metadata::method::$method,
            $request,
        )
    };
}

/// Makes a `ClientService` call that modifies the namespace. Its request must carry a request id.
macro_rules! change {
    ($self:ident.$method:ident($operation:literal, $timeouts:expr, $trace:expr, $request:expr)) => {
        $self.call(
            &mut $crate::metadata::retry::Retry::for_change($self, $operation, $timeouts),
            $trace,
            &$crate::metadata::method::$method,
            $request,
        )
    };
}

pub(super) use call;
pub(super) use change;

/// Returns the error for a namenode response that violates the protocol.
pub(crate) fn bad_answer(what: impl Into<String>) -> ClientError {
    ClientError::BadAnswer { peer: "the namenode".to_owned(), what: what.into() }
}

impl From<BadMessage> for ClientError {
    fn from(bad: BadMessage) -> Self {
        bad_answer(bad.to_string())
    }
}

/// Converts the file status of a response. Fails if the response has none.
pub(super) fn status(status: Option<wire::FileStatus>) -> Result<FileStatus, ClientError> {
    Ok(status.ok_or_else(|| bad_answer("a response without a status"))?.try_into()?)
}

impl Metadata {
    pub(crate) async fn create(
        &self,
        path: &FsPath,
        file: NewFile<'_>,
        first: FirstBlock,
        excluded: &[NodeId],
        trace: &TraceId,
    ) -> Result<Created, ClientError> {
        let NewFile { options, replaced_name, object, .. } = file;
        let unmasked = options.source_permissions.map_or(Permissions::OLD_FILE, Permissions::mode);
        let permissions = options.permissions.unwrap_or(unmasked.with_umask(self.config.umask));
        let guard = self.requests.begin();
        let request = wire::CreateRequest {
            request: guard.id(),
            path: path.to_string(),
            replication: options.replication.unwrap_or(0),
            block_bytes: options.block_bytes.unwrap_or(0),
            durability: wire::Durability::from(options.durability) as i32,
            overwrite: options.overwrite,
            parents: options.parents,
            allocate_first: first.is_allocated(),
            expected_bytes: if let FirstBlock::ForLength(bytes) = first { bytes } else { 0 },
            holder: self.holder().to_owned(),
            excluded_nodes: excluded.iter().map(|node| node.0).collect(),
            client_host: self.client_host(),
            permissions: Some(permissions.bits()),
            masked_bits: permissions.masked_bits(),
            shared: options.shared,
            replaced_name: replaced_name.to_owned(),
            expected_digest: options.replaces.map_or_default(FileDigest::to_bytes),
            object: object.cloned(),
            access: Some(file.access(self.config.umask)),
            spare: file.spare.cloned().map(Box::new),
            complete_empty: first == FirstBlock::Never,
        };
        let timeouts = self.timeouts_excluding(excluded);
        let answer = change!(self.CREATE("create", timeouts, trace, request)).await?;
        let block_bytes = BlockBytes::new(answer.block_bytes)
            .ok_or_else(|| bad_answer(format!("block size {}", answer.block_bytes)))?;
        let durability = answer.durability().into();
        self.external.learn(answer.first.iter().flat_map(|block| &block.targets));
        self.learn_tokens(answer.first.iter().map(|block| &block.token));
        let first: Option<AllocatedBlock> = answer.first.map(TryInto::try_into).transpose()?;
        if first.as_ref().is_some_and(|block| block.index != 0) {
            return Err(bad_answer("the index of the first block is not 0"));
        }
        Ok(Created {
            inode: InodeId(answer.inode_id),
            block_bytes,
            durability,
            first,
            is_object: answer.is_object,
            is_spare: answer.is_spare,
            version_id: answer.completed.as_ref().map_or(0, |it| it.version_id),
            completed: answer.completed.map(|it| status(it.status).map(Box::new)).transpose()?,
        })
    }

    pub(crate) async fn allocate(
        &self,
        inode: InodeId,
        allocation: &Allocation,
        trace: &TraceId,
    ) -> Result<AllocatedBlock, ClientError> {
        self.allocate_near(inode, allocation, None, trace).await
    }

    /// Allocates a block. With `near`, the namenode chooses only datanodes that hold that block.
    pub(crate) async fn allocate_near(
        &self,
        inode: InodeId,
        allocation: &Allocation,
        near: Option<BlockId>,
        trace: &TraceId,
    ) -> Result<AllocatedBlock, ClientError> {
        let guard = self.requests.begin();
        let request = wire::AllocateBlockRequest {
            request: guard.id(),
            inode_id: inode.0,
            index: allocation.index,
            commits: allocation.commits.iter().cloned().map(Into::into).collect(),
            replaces_block_id: allocation.replaces.map_or(0, |block| block.0),
            excluded_nodes: allocation.excluded.iter().map(|node| node.0).collect(),
            client_host: self.client_host(),
            near_block_id: near.map_or(0, |block| block.0),
        };
        let timeouts = match near {
            Some(_) => self.timeouts(),
            None => self.timeouts_excluding(&allocation.excluded),
        };
        let answer = change!(self.ALLOCATE_BLOCK("allocate", timeouts, trace, request)).await?;
        let block = answer.block.ok_or_else(|| bad_answer("an allocation without a block"))?;
        self.external.learn(&block.targets);
        self.learn_tokens([&block.token]);
        let block: AllocatedBlock = block.try_into()?;
        if block.index != allocation.index {
            let what =
                format!("block {} instead of the requested {}", block.index, allocation.index);
            return Err(bad_answer(what));
        }
        Ok(block)
    }

    pub(crate) async fn commit_blocks(
        &self,
        inode: InodeId,
        commits: Vec<BlockCommit>,
        trace: &TraceId,
    ) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let commits = commits.into_iter().map(Into::into).collect();
        let request = wire::CommitBlocksRequest { request: guard.id(), inode_id: inode.0, commits };
        change!(self.COMMIT_BLOCKS("commit blocks", self.timeouts(), trace, request)).await?;
        Ok(())
    }

    pub(crate) async fn complete(
        &self,
        inode: InodeId,
        length: u64,
        commits: Vec<BlockCommit>,
        object: Option<&ObjectEnding>,
        update: Option<Box<wire::EntryUpdate>>,
        trace: &TraceId,
    ) -> Result<(FileStatus, u32), ClientError> {
        let guard = self.requests.begin();
        let request = wire::CompleteRequest {
            request: guard.id(),
            inode_id: inode.0,
            length,
            commits: commits.into_iter().map(Into::into).collect(),
            object: object.and_then(|object| object.end.get()).cloned(),
            update,
        };
        let answer = change!(self.COMPLETE("complete", self.timeouts(), trace, request)).await?;
        if let Some(object) = object {
            object.version_id.get_or_init(|| answer.version_id);
        }
        Ok((status(answer.status)?, answer.under_replicated_blocks))
    }

    pub(crate) async fn abandon(&self, inode: InodeId, trace: &TraceId) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let request = wire::AbandonRequest { request: guard.id(), inode_id: inode.0 };
        let timeouts = Timeouts { total: ABANDON_TIMEOUT, placement: Duration::ZERO };
        change!(self.ABANDON("abandon", timeouts, trace, request)).await?;
        Ok(())
    }

    pub(crate) async fn locate(
        &self,
        path: &FsPath,
        offset: u64,
        max_blocks: u32,
        expected: Option<InodeId>,
        trace: &TraceId,
    ) -> Result<Located, ClientError> {
        let expected_inode_id = expected.map_or(0, |inode| inode.0);
        let request =
            wire::LocateRequest { offset, max_blocks, expected_inode_id, ..Default::default() };
        self.locate_with(path, request, trace).await
    }

    /// Like [`locate`](Self::locate), with all options of the `request`.
    pub(crate) async fn locate_with(
        &self,
        path: &FsPath,
        request: wire::LocateRequest,
        trace: &TraceId,
    ) -> Result<Located, ClientError> {
        let request = wire::LocateRequest {
            path: path.to_string(),
            client_host: self.client_host(),
            client_rack: self.config.client_rack.clone().unwrap_or_default(),
            ..request
        };
        let answer = call!(self.LOCATE("locate", self.timeouts(), trace, request)).await?;
        if *self.rack.lock() != answer.client_rack {
            self.rack.lock().clone_from(&answer.client_rack);
        }
        let all =
            || answer.blocks.iter().flat_map(|block| std::iter::once(block).chain(&block.pieces));
        self.external.learn(all().flat_map(|block| &block.replicas));
        self.learn_tokens(all().map(|block| &block.token));
        let (mut blocks, mut pieces) = (Vec::new(), Vec::new());
        for mut block in answer.blocks {
            let of_block = std::mem::take(&mut block.pieces).into_iter().map(TryInto::try_into);
            pieces.push(of_block.collect::<Result<_, _>>()?);
            blocks.push(block.try_into()?);
        }
        Ok(Located {
            status: status(answer.status)?,
            blocks,
            pieces,
            cuts: answer.cuts,
            object: answer.object,
        })
    }

    pub(crate) async fn report_bad_replica(
        &self,
        block: BlockId,
        generation: Generation,
        node: NodeId,
        what: &str,
        trace: &TraceId,
    ) -> Result<(), ClientError> {
        let end = (0..=what.len().min(TEXT_BYTES_MAX)).rev().find(|&at| what.is_char_boundary(at));
        let request = wire::ReportBadReplicaRequest {
            block_id: block.0,
            generation: generation.0,
            node_id: node.0,
            what: what[..end.unwrap_or(0)].to_owned(),
        };
        let timeouts = Timeouts { total: REPORT_TIMEOUT, placement: Duration::ZERO };
        call!(self.REPORT_BAD_REPLICA("report bad replica", timeouts, trace, request)).await?;
        Ok(())
    }

    pub(crate) async fn stat(
        &self,
        path: &FsPath,
        wanted: Option<Access>,
    ) -> Result<FileStatus, ClientError> {
        let request = wire::StatRequest {
            path: path.to_string(),
            to_read: wanted == Some(Access::Read),
            to_write: wanted == Some(Access::Write),
            summary_optional: true,
            ..Default::default()
        };
        let trace = self.new_trace();
        status(call!(self.STAT("stat", self.timeouts(), &trace, request)).await?.status)
    }

    pub(crate) async fn stat_many(
        &self,
        paths: &[FsPath],
    ) -> Result<Vec<Option<FileStatus>>, ClientError> {
        let mut found = Vec::with_capacity(paths.len());
        // A full batch of the longest paths and link targets would not fit a response.
        for batch in paths.chunks(STAT_BATCH_MAX / 2) {
            let paths = batch.iter().map(ToString::to_string).collect();
            let request = wire::StatBatchRequest { paths, summary_optional: true };
            let trace = self.new_trace();
            let answer = call!(self.STAT_BATCH("stat", self.timeouts(), &trace, request)).await?;
            if answer.entries.len() != batch.len() {
                return Err(bad_answer("a different number of entries than requested"));
            }
            for entry in answer.entries {
                found.push(entry.status.map(TryInto::try_into).transpose()?);
            }
        }
        Ok(found)
    }

    pub(crate) async fn list(
        &self,
        path: &FsPath,
        start_after: String,
        max_entries: u32,
        trace: &TraceId,
    ) -> Result<ListPage, ClientError> {
        let request = wire::ListRequest {
            with_attributes: false,
            path: path.to_string(),
            start_after,
            max_entries,
            summary_optional: true,
        };
        let answer = call!(self.LIST("list", self.timeouts(), trace, request)).await?;
        let entries: Vec<FileStatus> =
            answer.entries.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        if answer.more && entries.is_empty() {
            return Err(bad_answer("an empty page that is not the last"));
        }
        Ok(ListPage {
            entries,
            more: answer.more,
            directory: InodeId(answer.inode_id),
            has_no_user_xattrs: answer.has_no_user_xattrs,
        })
    }

    pub(crate) async fn mkdir(&self, path: &FsPath, parents: bool) -> Result<bool, ClientError> {
        self.mkdir_with(path, parents, Permissions::OLD_DIRECTORY.with_umask(self.config.umask))
            .await
    }

    pub(crate) async fn mkdir_with(
        &self,
        path: &FsPath,
        parents: bool,
        permissions: Permissions,
    ) -> Result<bool, ClientError> {
        let guard = self.requests.begin();
        let request = wire::MkdirRequest {
            request: guard.id(),
            path: path.to_string(),
            parents,
            permissions: Some(permissions.bits()),
            masked_bits: permissions.masked_bits(),
        };
        let trace = self.new_trace();
        Ok(change!(self.MKDIR("mkdir", self.timeouts(), &trace, request)).await?.created)
    }

    pub(crate) async fn rename(
        &self,
        from: &FsPath,
        to: &FsPath,
        replace: bool,
        access: Option<wire::NewAccess>,
    ) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let request = wire::RenameRequest {
            request: guard.id(),
            from: from.to_string(),
            to: to.to_string(),
            replace,
            access,
        };
        let trace = self.new_trace();
        change!(self.RENAME("rename", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    pub(crate) async fn delete(&self, path: &FsPath, recursive: bool) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let request =
            wire::DeleteRequest { request: guard.id(), path: path.to_string(), recursive };
        let trace = self.new_trace();
        change!(self.DELETE("delete", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    /// Moves `path` to the trash, and returns its new path there.
    pub(crate) async fn trash(
        &self,
        path: &FsPath,
        recursive: bool,
    ) -> Result<String, ClientError> {
        let guard = self.requests.begin();
        let request = wire::TrashRequest { request: guard.id(), path: path.to_string(), recursive };
        let trace = self.new_trace();
        Ok(change!(self.TRASH("trash", self.timeouts(), &trace, request)).await?.path)
    }

    pub(crate) async fn list_trash(
        &self,
        from: String,
    ) -> Result<wire::ListTrashResponse, ClientError> {
        let request = wire::ListTrashRequest { from, max_entries: 0, with_hadoop: true };
        let trace = self.new_trace();
        call!(self.LIST_TRASH("list trash", self.timeouts(), &trace, request)).await
    }

    pub(crate) async fn set_replication(
        &self,
        path: &FsPath,
        replication: u32,
    ) -> Result<u32, ClientError> {
        let guard = self.requests.begin();
        let request = wire::SetReplicationRequest {
            request: guard.id(),
            path: path.to_string(),
            replication,
            keeps_stripes: true,
        };
        let trace = self.new_trace();
        let answer =
            change!(self.SET_REPLICATION("set replication", self.timeouts(), &trace, request))
                .await?;
        Ok(answer.previous)
    }

    pub(crate) async fn set_modified(
        &self,
        path: &FsPath,
        modified_ms: u64,
    ) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let request =
            wire::SetTimesRequest { request: guard.id(), path: path.to_string(), modified_ms };
        let trace = self.new_trace();
        change!(self.SET_TIMES("set times", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    pub(crate) async fn set_policy(
        &self,
        path: &FsPath,
        change: PolicyChange,
    ) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let PolicyChange { names_quota, space_quota, replication, block_bytes } = change;
        let request = wire::SetPolicyRequest {
            request: guard.id(),
            path: path.to_string(),
            names_quota,
            space_quota,
            replication,
            block_bytes,
        };
        let trace = self.new_trace();
        change!(self.SET_POLICY("set policy", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    pub(crate) async fn create_snapshot(
        &self,
        path: &FsPath,
        name: &str,
    ) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let (path, name) = (path.to_string(), name.to_owned());
        let request = wire::CreateSnapshotRequest { request: guard.id(), path, name };
        let trace = self.new_trace();
        change!(self.CREATE_SNAPSHOT("create snapshot", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    pub(crate) async fn rename_snapshot(
        &self,
        path: &FsPath,
        from: String,
        to: String,
    ) -> Result<(), ClientError> {
        let (guard, trace) = (self.requests.begin(), self.new_trace());
        let request =
            wire::RenameSnapshotRequest { request: guard.id(), path: path.to_string(), from, to };
        change!(self.RENAME_SNAPSHOT("rename snapshot", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    pub(crate) async fn delete_snapshot(
        &self,
        path: &FsPath,
        name: &str,
    ) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let (path, name) = (path.to_string(), name.to_owned());
        let request = wire::DeleteSnapshotRequest { request: guard.id(), path, name };
        let trace = self.new_trace();
        change!(self.DELETE_SNAPSHOT("delete snapshot", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    /// Returns the timeouts for a block allocation. If datanodes are excluded, a `NoDatanodes` refusal is not retried,
    /// because the caller then retries with fewer exclusions.
    pub(super) fn timeouts_excluding(&self, excluded: &[NodeId]) -> Timeouts {
        if excluded.is_empty() { self.placement_timeouts() } else { self.timeouts() }
    }

    /// Returns timeouts that keep retrying while no datanode is available, because datanodes take a moment to register
    /// after a start.
    fn placement_timeouts(&self) -> Timeouts {
        Timeouts { placement: self.config.placement_timeout, ..self.timeouts() }
    }
}
