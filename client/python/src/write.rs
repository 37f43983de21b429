//! A write in progress, within the memory limit of all writes of the process.
//!
//! A write that finds the limit exceeded releases its own memory. It never waits for another write, which may belong
//! to the same thread.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_client::{Client, ClientError, FileEditor, FileWriter};
use doldam_proto::limits::FRAME_PAYLOAD_BYTES;
use doldam_runtime::tasks::with_causes;
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};

/// How long an abort may delay the exception that caused it. It then continues in the background.
const ABORT_WAIT: Duration = Duration::from_secs(2);
const ENDED: ClientError = ClientError::Stopped { operation: "write" };
const UNCLOSED: &str =
    "it was never closed, and only close() replaces an existing file; use `with`";

pub(crate) struct Write {
    pub(crate) path: String,
    client: Client,
    file: Mutex<Option<File>>,
}

enum File {
    Streamed(Box<Open>),
    Edited(Box<FileEditor>),
}

impl Write {
    pub(crate) fn new(client: Client, file: FileWriter, share: Share) -> Self {
        let path = file.path().to_string();
        Self {
            path,
            client,
            file: Mutex::new(Some(File::Streamed(Box::new(Open { file, share })))),
        }
    }

    pub(crate) fn of_editor(client: Client, path: &str, file: FileEditor) -> Self {
        Self { path: path.to_owned(), client, file: Mutex::new(Some(File::Edited(Box::new(file)))) }
    }

    pub(crate) async fn editor(&self) -> Result<MappedMutexGuard<'_, FileEditor>, ClientError> {
        let editor = MutexGuard::try_map(self.file.lock().await, |file| match file {
            Some(File::Edited(editor)) => Some(&mut **editor),
            Some(File::Streamed(_)) | None => None,
        });
        editor.map_err(|_| ENDED)
    }

    pub(crate) async fn write(&self, bytes: &[u8]) -> Result<(), ClientError> {
        let mut slot = self.file.lock().await;
        // An interruption drops the file, so it cannot be completed with only some of these bytes.
        let Some(File::Streamed(mut open)) = slot.take() else { return Err(ENDED) };
        open.write(bytes).await?;
        *slot = Some(File::Streamed(open));
        Ok(())
    }

    pub(crate) async fn publish(&self, sync: bool) -> Result<(), ClientError> {
        match self.file.lock().await.as_mut().ok_or(ENDED)? {
            File::Streamed(open) if sync => open.file.sync().await,
            File::Streamed(open) => open.file.flush().await,
            File::Edited(editor) => editor.commit().await.map(drop),
        }
    }

    pub(crate) async fn release_memory(&self) -> Result<(), ClientError> {
        match self.file.lock().await.as_mut().ok_or(ENDED)? {
            File::Streamed(open) => open.release_memory().await,
            File::Edited(_) => Ok(()),
        }
    }

    pub(crate) async fn complete(&self) -> Result<(), ClientError> {
        let file = self.file.lock().await.take();
        match file.ok_or(ENDED)? {
            File::Streamed(open) => open.file.close().await.map(drop),
            File::Edited(mut editor) => editor.commit().await.map(drop),
        }
    }

    /// Returns whether it is an edit that has nothing to save.
    pub(crate) fn is_unchanged(&self) -> bool {
        let is_it = |file: &File| matches!(file, File::Edited(editor) if !editor.has_changes());
        self.file.try_lock().is_ok_and(|slot| slot.as_ref().is_some_and(is_it))
    }

    /// Completes a file that the program has not closed, unless that would replace another. Otherwise returns why not.
    pub(crate) async fn complete_unclosed(&self) -> Result<(), String> {
        let file = self.file.try_lock().ok().and_then(|mut slot| slot.take());
        let open = match file.ok_or("its write was interrupted")? {
            File::Streamed(open) => open,
            File::Edited(editor) if editor.has_changes() => return Err(UNCLOSED.into()),
            File::Edited(_) => return Ok(()),
        };
        let failed = |error| format!("saving it failed: {}", with_causes(&error));
        let reason = match self.client.stat(&self.path).await {
            // An appended or published file is already at its path.
            Ok(status) if status.inode != open.file.inode() => UNCLOSED.into(),
            Err(error) if !error.is_not_found() => failed(error),
            _ => return open.file.close().await.map(drop).map_err(failed),
        };
        _ = tokio::time::timeout(ABORT_WAIT, open.file.abandon()).await;
        Err(reason)
    }

    pub(crate) async fn abort(&self) {
        let abort = async {
            let file = self.file.lock().await.take();
            if let Some(File::Streamed(open)) = file {
                _ = open.file.abandon().await;
            }
        };
        _ = tokio::time::timeout(ABORT_WAIT, abort).await; // At worst, the write ends with its lease.
    }
}

struct Open {
    file: FileWriter,
    share: Share,
}

impl Open {
    async fn write(&mut self, bytes: &[u8]) -> Result<(), ClientError> {
        for frame in bytes.chunks(FRAME_PAYLOAD_BYTES) {
            self.file.write_chunk(frame).await?;
            let share = &mut self.share;
            let added = (frame.len() as u64).min(self.file.retained_bytes_max() - share.bytes);
            share.bytes += added;
            let total = share.total.fetch_add(added, Ordering::Relaxed) + added;
            if total > share.limit && share.bytes >= FRAME_PAYLOAD_BYTES as u64 {
                self.release_memory().await?;
            }
        }
        Ok(())
    }

    async fn release_memory(&mut self) -> Result<(), ClientError> {
        self.file.release_memory().await?;
        self.share.clear();
        Ok(())
    }
}

/// One write's part of the `total` that all writes may be retaining.
pub(crate) struct Share {
    bytes: u64,
    total: &'static AtomicU64,
    limit: u64,
}

impl Share {
    pub(crate) fn new(total: &'static AtomicU64, limit: u64) -> Self {
        Self { bytes: 0, total, limit }
    }

    fn clear(&mut self) {
        self.total.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.clear();
    }
}
