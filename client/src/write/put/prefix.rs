//! Uploads of local files that another program is still appending to.
//!
//! The upload takes the bytes that existed when the file was opened. A file that is longer afterwards might also have
//! been rewritten, so those bytes are hashed again, and the upload completes only if they match the bytes that were
//! sent.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use doldam_proto::digest::BlockTree;
use doldam_proto::digest::file::FileTree;
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_runtime::tasks::run_blocking;
use futures::future::BoxFuture;

use super::{PutOptions, put_opened};
use crate::Progress;
use crate::client::{Client, parse};
use crate::error::ClientError;
use crate::write::source::{Growth, LocalFile};
use crate::write::writer::{FileWriter, WriteReport};

/// How much of a local file was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourcePrefix {
    /// The file's length when it was opened. These bytes were written.
    pub bytes: u64,
    /// Bytes that were appended to the file meanwhile. They were not written.
    pub appended_bytes: u64,
}

impl SourcePrefix {
    fn of(file: &LocalFile) -> Self {
        Self { bytes: file.bytes(), appended_bytes: file.appended_bytes() }
    }
}

impl Client {
    /// Like [`put_file`](Self::put_file), but accepts a source that grows, such as a log. Uploads the bytes that
    /// existed when the source was opened.
    ///
    /// A source that grew is read again, to verify that those bytes were not modified.
    ///
    /// # Errors
    /// Fails in the same cases as `put_file`, and with [`ClientError::SourceChanged`] if the source shrinks or is
    /// modified in place.
    pub async fn put_prefix(
        &self,
        source: &Path,
        target: impl AsRef<str>,
        options: PutOptions,
    ) -> Result<(WriteReport, SourcePrefix), ClientError> {
        let target = parse(target.as_ref())?;
        options.check()?;
        let file = Arc::new(LocalFile::open(source.to_owned())?.with_growth(Growth::Allowed));
        let options = options.for_source(self.inner(), &file)?;
        let furthest = Arc::new(AtomicU64::new(0));
        let progress = || options.progress.as_ref().map(|told| attempt_progress(told, &furthest));
        let first = PutOptions { progress: progress(), ..options.clone() };
        let stored = put_opened(self.inner(), Arc::clone(&file), target.clone(), first).await;
        let report = match stored {
            // The concurrent upload stopped because the source grew. Retry sequentially, which yields the digest of the
            // sent bytes, so that they can be verified before the file becomes visible.
            Err(ClientError::SourceChanged { .. }) if file.has_unverified_growth() => {
                let mut writer =
                    self.create(&target).options(options.create.clone()).open().await?;
                if let Err(error) = copy(&file, &mut writer, progress()).await {
                    // If the abort fails too, the lease's expiry has the same effect.
                    drop(writer.abandon().await);
                    return Err(error);
                }
                writer.close().await?
            }
            stored => stored?,
        };
        Ok((report, SourcePrefix::of(&file)))
    }
}

impl FileWriter {
    /// Writes the current content of the local file `source`. Bytes that are appended to it meanwhile are not written.
    ///
    /// Not cancel-safe. After an error, some of the bytes may have been written: [`abandon`](Self::abandon) the write.
    ///
    /// # Errors
    /// Fails if the source cannot be read or the write fails, and with [`ClientError::SourceChanged`] if the source
    /// shrinks or is modified in place.
    pub async fn write_prefix(
        &mut self,
        source: &Path,
        progress: Option<Progress>,
    ) -> Result<SourcePrefix, ClientError> {
        let file = Arc::new(LocalFile::open(source.to_owned())?.with_growth(Growth::Allowed));
        copy(&file, self, progress).await?;
        Ok(SourcePrefix::of(&file))
    }
}

/// Writes `file` sequentially, and then verifies that it still starts with the bytes that were written.
fn copy<'a>(
    file: &'a Arc<LocalFile>,
    writer: &'a mut FileWriter,
    progress: Option<Progress>,
) -> BoxFuture<'a, Result<(), ClientError>> {
    Box::pin(async move {
        let mut tree = FileTree::new();
        for offset in (0..file.bytes()).step_by(FRAME_PAYLOAD_BYTES) {
            let file = Arc::clone(file);
            let read = run_blocking(move || {
                let length = (file.bytes() - offset).min(FRAME_PAYLOAD_BYTES as u64);
                let (mut chunk, mut piece) = (vec![0; length as usize], BlockTree::new(offset));
                file.read(offset, &mut chunk)?;
                for group in chunk.chunks(GROUP_BYTES as usize) {
                    piece.push_group(group);
                }
                Ok::<_, ClientError>((chunk, piece.digest()))
            });
            let (chunk, digest) =
                read.await.map_err(|_| ClientError::Stopped { operation: "put" })??;
            if let Some(digest) = digest {
                tree.push(&digest);
            }
            writer.write_chunk(&chunk).await?;
            if let Some(progress) = &progress {
                progress(chunk.len() as u64);
            }
        }
        file.verify(tree.finish()).await
    })
}

/// Returns the progress callback for one attempt. It reports only the bytes beyond the `furthest` point of earlier
/// attempts.
fn attempt_progress(told: &Progress, furthest: &Arc<AtomicU64>) -> Progress {
    let told = Arc::clone(told);
    let furthest = Arc::clone(furthest);
    let done = AtomicU64::new(0);
    Arc::new(move |bytes| {
        let reached = done.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let before = furthest.fetch_max(reached, Ordering::Relaxed);
        if reached > before {
            told(reached - before);
        }
    })
}
