//! The runner's part in downloads of the metadata: this member's own, and those of other members from this one.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use doldam_proto::wire::ReadLogResponse;
use doldam_runtime::limit::Limit;
use doldam_runtime::tasks::with_causes;
use tracing::warn;

use super::Runner;
use crate::directory::StartError;
use crate::engine::member_health::Download;
use crate::engine::membership;
use crate::member::Input;
use crate::member::directory::{SNAPSHOT_DIR, remove_tree};
use crate::member::lifecycle::RETRY_PAUSE;
use crate::member::snapshot::{Fetch, blocking};

/// A response to `ReadLog` ends when its entries reach this total size.
const RESPONSE_BYTES: Limit = Limit::new("namenode.member.read_log_bytes", 1 << 20);

impl Runner {
    /// Starts downloading a snapshot from `leader`, unless a download is running.
    pub(super) fn fetch_snapshot(&self, leader: u64) {
        let Some(leader) = self.peers.get(leader).map(|peer| peer.address.clone()) else { return };
        if self.is_fetching.swap(true, Ordering::AcqRel) {
            return;
        }
        let (member, is_fetching) = (Arc::clone(&self.member), Arc::clone(&self.is_fetching));
        let fetch = Fetch {
            seams: self.parts.seams.clone(),
            dir: self.config.dir.clone(),
            identity: member.identity.clone(),
            overlay_bytes: self.options.overlay_bytes,
            stopping: member.stopping.clone(),
        };
        let _entered = self.linker.runtime.enter();
        self.parts.tasks.spawn("snapshot", async move {
            match Box::pin(fetch.run(&leader)).await {
                Ok(position) => {
                    let (discard, discarded) = tokio::sync::oneshot::channel();
                    member.send(Input::Downloaded(position, discard)).await;
                    if discarded.await.is_err() {
                        return;
                    }
                }
                Err(_) if member.stopping.is_cancelled() => return,
                Err(cause) => warn!(cause = with_causes(&cause), "cannot get a snapshot; retrying"),
            }
            // Remove the unused download. Ignore errors, because the next download or the next start reports them.
            _ = blocking(move || remove_tree(fetch.seams.disk.as_ref(), &fetch.dir, SNAPSHOT_DIR))
                .await;
            member.stopping.run_until_cancelled(tokio::time::sleep(RETRY_PAUSE)).await;
            is_fetching.store(false, Ordering::Release);
        });
    }

    /// Returns the next committed entries after the index `after`, for member `id`.
    pub(super) fn read_log(&self, id: u64, after: u64) -> Result<ReadLogResponse, StartError> {
        let log = self.consensus.log();
        // A committed entry that is not durable here may not have replaced an older one in the log yet.
        let committed = self.consensus.committed().min(self.consensus.persisted());
        let is_removed = after < log.index().base().index;
        let entries = if is_removed || after >= committed {
            Vec::new()
        } else {
            log.entries(after + 1..committed + 1, RESPONSE_BYTES.get())?
        };
        let others = self.consensus.membership().members.iter();
        let others = others.filter(|member| ![id, self.id].contains(&member.id));
        let members = others.map(|member| member.address.clone()).collect();
        let lacks_leader = self.consensus.leader().is_none();
        Ok(ReadLogResponse { entries, is_removed, committed, members, lacks_leader })
    }

    /// Returns the oldest entry that a member needs after its download from this one.
    pub(super) fn needed_by_downloads(&self, checkpoint: u64) -> Option<u64> {
        let current = self.consensus.membership();
        let stored = |id| membership::member(current, id).map(|_| self.stored_index(id));
        let mut downloads = self.member.downloads.lock();
        downloads.review(checkpoint, self.now, stored);
        downloads.needed(self.consensus.log().index().base().index)
    }

    /// Reports the downloads that have become useless, because the log no longer starts after entry `before`.
    pub(super) fn note_overtaken_downloads(&self, before: u64) {
        let base = self.consensus.log().index().base().index;
        let overtaken = self.member.downloads.lock().note_removal(before, base);
        for peer in overtaken.into_iter().filter_map(|id| self.peers.get(id)) {
            warn!(
                member = peer.address,
                "this disk has too little free space for the log that a member needs after its download"
            );
        }
    }

    /// Returns the download from this member that member `id` is working on.
    pub(super) fn download_of(&self, id: u64) -> Option<Download> {
        self.member.downloads.lock().active(id, self.stored_index(id), self.now)
    }
}
