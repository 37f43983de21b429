//! Saves the files that programs write slowly and keep open, such as logs.
//!
//! No program has asked for these saves, so they wait for the end of an outage instead of failing in it.

use std::time::Duration;

use futures::stream::{self, StreamExt};
use rustix::io::Errno;

use super::writing::{Content, Save};
use super::{FileSystem, Step, failed};
use crate::engine::inode::Presence;

/// How often the open files are examined.
const TICK: Duration = Duration::from_secs(1);
/// The number of files that are saved concurrently.
const PARALLEL: usize = 32;

impl FileSystem {
    /// Makes the changes of each open file durable and visible once they have arrived slowly for five seconds. It never
    /// ends.
    pub(crate) async fn save_slow_writes(&self) {
        loop {
            tokio::time::sleep(TICK).await;
            self.release_pins().await;
            let now = self.now().uptime;
            let mut due = self.table.lock().written_inodes();
            // Readers hold the lock too, and must not wait for a file that has nothing to save.
            due.retain(|ino| {
                self.file(*ino).content.try_read().is_ok_and(|it| it.pace.is_due(now))
            });
            if !due.is_empty() && Box::pin(self.is_cluster_writable()).await {
                let saved = stream::iter(due).map(|ino| self.save_if_slow(ino));
                saved.buffer_unordered(PARALLEL).count().await;
            }
        }
    }

    async fn is_cluster_writable(&self) -> bool {
        let status = self.client.cluster_summary().await;
        status.is_ok_and(|status| !status.safe_mode && status.report.available > 0)
    }

    fn save_if_slow(&self, ino: u64) -> Step<'_> {
        Box::pin(async move {
            let file = self.file(ino);
            let mut content = file.content.write().await;
            let draft = self.table.lock().get(ino)?.draft;
            let is_named = self.is(ino, Presence::Listed) || self.is(ino, Presence::New);
            // Each save of an S3 version would stay as another one.
            if !content.pace.end_period(self.now().uptime) || !is_named || content.is_version {
                return Ok(());
            }
            let saved = match (&mut *content, draft) {
                (Content { deferred: Some(_), .. }, _) => {
                    return self.commit(&file, &mut content, Save::Data).await;
                }
                // Closing the writer would cost a version in history, and a verification of the last block.
                (Content { writer: Some(writer), .. }, _) => {
                    let synced = writer.sync().await.map_err(failed);
                    synced.map(|()| self.table.lock().note_visible(ino, self.now()))
                }
                (Content { stage: Some(stage), .. }, Some(draft)) if stage.patch.has_changes() => {
                    match self.commit_stage(&file, &mut content, draft.end, None).await {
                        Err(errno) if errno != Errno::STALE => {
                            content.pace.written(self.now().uptime, 0);
                            Ok(())
                        }
                        committed => committed,
                    }
                }
                _ => Ok(()),
            };
            self.discard_on_failure(ino, &mut content, saved).await
        })
    }
}
