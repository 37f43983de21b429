//! A put that can resume an interrupted one.
//!
//! The data goes to a partial file next to the target ([`crate::resume`]), which is renamed at the end. A flush makes
//! the partial file visible after its first block. If the writer then aborts, crashes or is partitioned, the namenode
//! closes the file with every block that it knows to be finished ([`ResumeProgress`]). Being resumable therefore costs
//! only a few small requests.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::limits::BLOCK_BYTES_MIN;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Permissions;
use futures::StreamExt;

use super::{FileBlockProvider, PutOptions, ResumeProgress, put_directly, send};
use crate::client::{Inner, parse};
use crate::engine::write_pipeline::WriteStart;
use crate::error::ClientError;
use crate::metadata::Attributes;
use crate::metadata::FirstBlock;
use crate::read::open_file::OpenFile;
use crate::resume::{Resume, common_blocks, has_same_content, partial_name};
use crate::write::create::{NewFile, WriteOptions};
use crate::write::driver::OpenWrite;
use crate::write::source::LocalFile;
use crate::write::writer::WriteReport;

pub(super) async fn put(
    inner: &Arc<Inner>,
    file: Arc<LocalFile>,
    target: FsPath,
    options: PutOptions,
) -> Result<WriteReport, ClientError> {
    if options.resume == Resume::Now
        && let Some(status) = same_at_target(inner, &file, &target).await?
        && (!options.create.overwrite || has_settings(&status, &options.create))
    {
        file.verify(status.digest).await?;
        return Ok(nothing_sent(status, &file, &options));
    }
    let may_have_parts = file.bytes() > options.create.block_bytes.unwrap_or(BLOCK_BYTES_MIN);
    let partial = may_have_parts.then(|| partial_path(&target)).flatten();
    let Some(partial) = partial else { return put_directly(inner, file, target, options).await };
    // Reserve the target like any other write, so that problems with it are reported immediately. The final rename
    // would report them late.
    let (reserved, _) =
        OpenWrite::create(inner, target.clone(), &options.create, FirstBlock::Later).await?;
    // A directory can set the default block size, so it is known only after the create call.
    let block_bytes = reserved.block_bytes.get();
    let replace = options.create.overwrite;
    let stored = if file.bytes() <= block_bytes {
        None
    } else {
        let stored =
            put_partial_file(inner, Arc::clone(&file), &partial, &target, options.clone()).await;
        stored.map_err(|error| with_target_path(error, &partial, &target))?
    };
    let Some(report) = stored else {
        let supply = FileBlockProvider { file, block_bytes, kept: None, is_partial: false };
        return send(reserved, WriteStart::New { first: None }, supply, options).await;
    };
    file.verify(report.status.digest).await?;
    let access = NewFile::new(&options.create, "").access(inner.config.umask);
    inner.metadata.rename(&partial, &target, replace, Some(access)).await?;
    if let Err(error) = reserved.abandon().await {
        tracing::debug!(%target, %error, "cannot release a path; it stays reserved until the lease expires");
    }
    // The rename has decided the permissions. The upload has succeeded even if they cannot be read.
    let renamed = inner.metadata.stat(&target, None).await.ok();
    let FileStatus { owner, group, permissions, .. } = renamed
        .filter(|it| it.inode == report.status.inode)
        .unwrap_or_else(|| report.status.clone());
    let status =
        FileStatus { path: target.to_string(), owner, group, permissions, ..report.status };
    Ok(WriteReport { status, ..report })
}

/// Returns the path of the partial file for `target`, or `None` if that path would be invalid, such as too long.
fn partial_path(target: &FsPath) -> Option<FsPath> {
    target.parent()?.join(&partial_name(target.name()?.as_bytes())).ok()
}

/// Returns the target's status if it already has the same content as `file`.
async fn same_at_target(
    inner: &Arc<Inner>,
    file: &Arc<LocalFile>,
    target: &FsPath,
) -> Result<Option<FileStatus>, ClientError> {
    let status = match inner.metadata.stat(target, None).await {
        Err(error) if error.is_not_found() => return Ok(None),
        status => status?,
    };
    if status.is_dir() || status.is_link() || status.length != file.bytes() || status.being_written
    {
        return Ok(None);
    }
    let there = OpenFile::open(inner, target.clone()).await?;
    Ok(has_same_content(&there, file).await?.then(|| there.status.clone()))
}

fn nothing_sent(status: FileStatus, file: &LocalFile, options: &PutOptions) -> WriteReport {
    if let Some(progress) = &options.progress {
        progress(file.bytes());
    }
    WriteReport {
        status,
        bytes: 0,
        under_replicated_blocks: 0,
        rewritten_blocks: 0,
        recovered_blocks: 0,
    }
}

/// Uploads `file` to the partial file, reusing the matching blocks of an earlier upload if resuming. Returns
/// `None` if another user occupies its path, which anyone can predict in a shared directory, or if a name quota has
/// no space for it.
async fn put_partial_file(
    inner: &Arc<Inner>,
    file: Arc<LocalFile>,
    partial: &FsPath,
    target: &FsPath,
    options: PutOptions,
) -> Result<Option<WriteReport>, ClientError> {
    let replaced = options.create.replaced_name(target);
    let existing = match inner.metadata.stat(partial, None).await {
        Err(error) if error.is_not_found() => None,
        status => Some(status?),
    };
    // Another user could change such a file after its blocks were compared, and would own the result.
    let user = inner.config.user_name()?;
    let is_own = existing.as_ref().is_some_and(|it| {
        !it.is_dir() && !it.is_link() && (it.owner.is_empty() || user == it.owner)
    });
    let left = match options.resume {
        Resume::Now if is_own => {
            find_resumable_partial(inner, &file, partial, &options.create).await?
        }
        Resume::Now | Resume::Later | Resume::Never => None,
    };
    let left = match left {
        Some(left) if !replaced.is_empty() && is_wider(inner, &left.status, target).await? => None,
        left => left,
    };
    let Some(ResumablePartial { mut status, proven }) = left else {
        let create = WriteOptions { overwrite: true, ..options.create.clone() };
        let (write, first) = match OpenWrite::create_with(
            inner,
            partial.clone(),
            NewFile::new(&create, replaced),
            FirstBlock::Now,
        )
        .await
        {
            Err(ClientError::Refused(
                FsError::AccessDenied { .. }
                | FsError::IsADirectory { .. }
                | FsError::LeaseHeld { .. },
            )) if !is_own => return Ok(None),
            Err(ClientError::Refused(FsError::NamesQuotaExceeded { .. })) => return Ok(None),
            created => created?,
        };
        return send_remainder(write, WriteStart::New { first }, 0, file, options).await.map(Some);
    };
    // The source may have become more private since the earlier upload.
    let limited = |source: Permissions| status.permissions.for_content_of(source.bits());
    let wanted = options.create.permissions.or(options.create.source_permissions.map(limited));
    if let Some(wanted) = wanted.filter(|wanted| wanted.mode() != status.permissions.mode()) {
        let attributes = Attributes { permissions: Some(wanted), ..Attributes::default() };
        inner.metadata.set_attributes(partial, attributes).await?;
        status.permissions = wanted;
    }
    if proven == file.bytes() && proven == status.length {
        return Ok(Some(nothing_sent(status, &file, &options)));
    }
    let (write, appended) = OpenWrite::append(inner, partial.clone(), Some(proven), None).await?;
    let now = &appended.status;
    if (now.inode, now.length, now.digest) != (status.inode, status.length, status.digest) {
        write.abandon().await?;
        return Err(FsError::FileChanged { path: partial.to_string() }.into());
    }
    if let Some(progress) = &options.progress {
        progress(proven);
    }
    send_remainder(write, WriteStart::Behind { length: proven, tail: None }, proven, file, options)
        .await
        .map(Some)
}

/// Returns whether the partial file grants more access than the file at `target`, for example after a `chmod` of the
/// target.
async fn is_wider(
    inner: &Inner,
    partial: &FileStatus,
    target: &FsPath,
) -> Result<bool, ClientError> {
    let target = match inner.metadata.stat(target, None).await {
        Err(error) if error.is_not_found() => return Ok(false),
        status => status?,
    };
    if target.is_link() {
        return Ok(false); // A file that replaces a link gets nothing from it.
    }
    let added = partial.permissions.bits() & !target.permissions.bits();
    if added & 0o077 != 0 || partial.group != target.group {
        return Ok(true);
    }
    if !partial.permissions.has_acl() && !target.permissions.has_acl() {
        return Ok(false);
    }
    let of_partial = inner.metadata.acl(&parse(&partial.path)?).await?;
    let of_target = inner.metadata.acl(&parse(&target.path)?).await?;
    Ok(!of_partial.extension().eq(of_target.extension()))
}

/// Uploads the rest of `file`, starting at offset `length`.
async fn send_remainder(
    write: OpenWrite,
    start: WriteStart,
    length: u64,
    file: Arc<LocalFile>,
    options: PutOptions,
) -> Result<WriteReport, ClientError> {
    let block_bytes = write.block_bytes.get();
    let kept = ResumeProgress::behind(length, file.bytes(), block_bytes);
    let supply = FileBlockProvider { file, block_bytes, kept, is_partial: true };
    send(write, start, supply, options).await
}

/// Returns whether an existing file has the block size, replication factor and durability that the writer requests.
fn has_settings(status: &FileStatus, wanted: &WriteOptions) -> bool {
    wanted.block_bytes.is_none_or(|bytes| bytes == status.block_bytes)
        && wanted.replication.is_none_or(|replicas| replicas == status.replication)
        && status.durability == Some(wanted.durability)
}

/// The partial file of an interrupted upload.
struct ResumablePartial {
    status: FileStatus,
    /// The length of the prefix that matches the source: a number of whole blocks, or the entire file.
    proven: u64,
}

/// Returns the partial file to resume, if there is a usable one. Fails with [`FsError::LeaseHeld`] if another writer
/// may still be writing it.
async fn find_resumable_partial(
    inner: &Arc<Inner>,
    file: &Arc<LocalFile>,
    partial: &FsPath,
    wanted: &WriteOptions,
) -> Result<Option<ResumablePartial>, ClientError> {
    let mut there = match OpenFile::open(inner, partial.clone()).await {
        Err(error) if error.is_not_found() => return Ok(None),
        there => there?,
    };
    if there.status.being_written {
        // Opening for append recovers the lease of a dead writer. The file then contains all finished blocks.
        let (write, _) = OpenWrite::append(inner, partial.clone(), None, None).await?;
        write.abandon().await?;
        there = OpenFile::open(inner, partial.clone()).await?;
    }
    let status = there.status.clone();
    if !has_settings(&status, wanted) {
        return Ok(None);
    }
    let mut blocks = std::pin::pin!(common_blocks(&there, file));
    let mut count = 0;
    while let Some(block) = blocks.next().await {
        if block?.is_none() {
            break;
        }
        count += 1;
    }
    let is_all = count == there.block_count() && status.length == file.bytes();
    let whole = u64::from(count).min(status.length / status.block_bytes) * status.block_bytes;
    let proven = if is_all { status.length } else { whole };
    Ok((proven > 0).then_some(ResumablePartial { status, proven }))
}

/// Replaces the partial file's path in `error` with the target's path, because the caller does not know about the
/// partial file.
fn with_target_path(mut error: ClientError, partial: &FsPath, target: &FsPath) -> ClientError {
    if let ClientError::Refused(
        FsError::NotFound { path }
        | FsError::NotADirectory { path }
        | FsError::IsADirectory { path }
        | FsError::NotAllowed { path, .. }
        | FsError::LeaseHeld { path, .. }
        | FsError::FileChanged { path }
        | FsError::NoDatanodes { path, .. },
    )
    | ClientError::BlockUnwritable { path, .. } = &mut error
        && path == partial.as_str()
    {
        target.as_str().clone_into(path);
    }
    error
}
