//! The ways to start a write: creating a file or a part of an object, opening a file for append, or patching it.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::block::{AllocatedBlock, BlockBytes};
use doldam_proto::file::{Durability, FileStatus};
use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::object::ObjectPath;
use doldam_proto::path::FsPath;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::{CreatePart, ObjectName, PatchedFile, UploadOutcome};
use doldam_runtime::net::BoxFuture;
use doldam_runtime::telemetry::TraceId;

use super::OpenWrite;
use crate::client::Inner;
use crate::error::ClientError;
use crate::metadata::{Appended, Created, FirstBlock, Lease, bad_answer};
use crate::write::create::{NewFile, WriteOptions};

impl OpenWrite {
    /// Creates the file on the namenode. Also returns block 0 if `first` asks for it.
    pub(crate) async fn create(
        inner: &Arc<Inner>,
        path: FsPath,
        options: &WriteOptions,
        first: FirstBlock,
    ) -> Result<(Self, Option<AllocatedBlock>), ClientError> {
        let replaced = options.replaced_name(&path).to_owned();
        Self::create_with(inner, path, NewFile::new(options, &replaced), first).await
    }

    /// Like [`create`](Self::create), but the file may be a copy, a partial file or an S3 object.
    pub(crate) fn create_with<'a>(
        inner: &'a Arc<Inner>,
        path: FsPath,
        file: NewFile<'a>,
        first: FirstBlock,
    ) -> BoxFuture<'a, Result<(Self, Option<AllocatedBlock>), ClientError>> {
        Box::pin(async move {
            let trace = inner.metadata.new_trace();
            let lease = Lease::hold(&inner.metadata);
            // Exclude unresponsive datanodes only if one replica is enough. With a higher minimum replication, a
            // possibly unresponsive datanode is better than a pipeline that is certainly too short.
            let may_exclude = first.is_allocated() && inner.config.min_replication == 1;
            let excluded_from_writes =
                if may_exclude { inner.choice.excluded_from_writes() } else { Vec::new() };
            let create = |excluded| inner.metadata.create(&path, file, first, excluded, &trace);
            let created = match create(&excluded_from_writes).await {
                // Retry without exclusions: a possibly unresponsive datanode is better than none.
                Err(ClientError::Refused(FsError::NoDatanodes { .. }))
                    if !excluded_from_writes.is_empty() =>
                {
                    create(&[]).await?
                }
                created => created?,
            };
            let Created {
                inode,
                block_bytes,
                durability,
                first,
                is_object,
                is_spare,
                completed,
                ..
            } = created;
            let mut write = Self::new(inner, path, inode, block_bytes, durability, trace, lease);
            write.is_spare = is_spare;
            write.settled = completed.is_some();
            write.completed = completed;
            if is_object != file.object.is_some() {
                return Err(bad_answer("a write of another kind than was requested"));
            }
            Ok((write, first))
        })
    }

    /// Starts the write of a part of a multipart upload. It must begin at the block that the outcome names.
    pub(crate) async fn create_part(
        inner: &Arc<Inner>,
        name: &ObjectName,
        part: CreatePart,
    ) -> Result<(Self, UploadOutcome), ClientError> {
        let (path, trace) = (ObjectPath::of(name)?.path, inner.metadata.new_trace());
        let lease = Lease::hold(&inner.metadata);
        let part =
            Change::CreatePart(CreatePart { holder: inner.metadata.holder().to_owned(), ..part });
        let created = inner.metadata.change_object(name.clone(), part, &trace).await?;
        let created = created.upload.unwrap_or_default();
        let block_bytes = BlockBytes::new(created.block_bytes)
            .ok_or_else(|| bad_answer(format!("block size {}", created.block_bytes)))?;
        let write = Self::new(
            inner,
            path,
            InodeId(created.inode_id),
            block_bytes,
            Durability::All,
            trace,
            lease,
        );
        Ok((write, created))
    }

    /// Opens a file for writing at its end, or after its first `truncate_to` bytes.
    pub(crate) async fn append(
        inner: &Arc<Inner>,
        path: FsPath,
        truncate_to: Option<u64>,
        expected: Option<InodeId>,
    ) -> Result<(Self, Appended), ClientError> {
        let trace = inner.metadata.new_trace();
        let lease = Lease::hold(&inner.metadata);
        let appended = inner.metadata.append(&path, truncate_to, expected, &trace).await?;
        let Appended { inode, block_bytes, durability, again, .. } = appended;
        // The block that is rewritten may be on stable storage, whatever the file's durability.
        let durability = if again > 0 { Durability::All } else { durability };
        let mut write = Self::new(inner, path, inode, block_bytes, durability, trace, lease);
        write.rewritten = appended.again;
        Ok((write, appended))
    }

    /// Starts the write of a patch of the file with this `status`. It may return the block that `near` names.
    pub(crate) async fn patch(
        inner: &Arc<Inner>,
        path: FsPath,
        status: &FileStatus,
        file: PatchedFile,
        near: Option<(u32, BlockId)>,
    ) -> Result<(Self, Option<AllocatedBlock>), ClientError> {
        let block_bytes = BlockBytes::new(status.block_bytes)
            .ok_or_else(|| bad_answer(format!("block size {}", status.block_bytes)))?;
        let (trace, lease) = (inner.metadata.new_trace(), Lease::hold(&inner.metadata));
        let (inode, first) = inner.metadata.begin_patch(&path, file, near, &trace).await?;
        // The blocks that it replaces may be on stable storage, whatever the file's durability.
        Ok((Self::new(inner, path, inode, block_bytes, Durability::All, trace, lease), first))
    }

    fn new(
        inner: &Arc<Inner>,
        path: FsPath,
        inode: InodeId,
        block_bytes: BlockBytes,
        durability: Durability,
        trace: TraceId,
        lease: Lease,
    ) -> Self {
        let unfinished = inner.unfinished.token();
        let (inner, settled) = (Arc::clone(inner), false);
        Self {
            inner,
            path,
            inode,
            block_bytes,
            durability,
            trace,
            object_end: None,
            update: None,
            rewritten: 0,
            is_spare: false,
            completed: None,
            settled,
            unfinished,
            _lease: lease,
        }
    }
}
