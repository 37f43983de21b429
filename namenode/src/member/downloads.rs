//! Tracks the members that download a snapshot from this one, so that the log after the snapshot is kept for them. No
//! I/O.
//!
//! Such a member copies the log while it builds its store, so usually little is kept. More is kept while it is slow or
//! paused, and from its installation of the snapshot until it has caught up.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_runtime::clock::Uptime;

use crate::engine::member_health::Download;

/// How long the log is kept for a member that makes no request and no progress.
const ABANDONED_AFTER: Duration = Duration::from_mins(10);
/// How long after its last request a member is reported as downloading.
const ACTIVE_FOR: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
struct Progress {
    /// The last entry that the member has, in a snapshot, a copy of the log or its own log.
    index: u64,
    requested_at: Uptime,
    advanced_at: Uptime,
    download: Download,
}

/// The progress of each member that has begun a download and has not caught up since.
#[derive(Debug, Default)]
pub(super) struct Downloads(BTreeMap<u64, Progress>);

impl Downloads {
    /// Records that member `id` is receiving the metadata up to entry `index`, and needs the later entries.
    pub(super) fn note_request(&mut self, id: u64, index: u64, now: Uptime) {
        let download = self.0.get(&id).map_or(Download::First, |known| known.download);
        self.0.insert(id, Progress { index, requested_at: now, advanced_at: now, download });
    }

    /// Records that member `id` is still receiving its snapshot.
    pub(super) fn renew(&mut self, id: u64, now: Uptime) {
        if let Some(progress) = self.0.get_mut(&id) {
            progress.requested_at = now;
            progress.advanced_at = now;
        }
    }

    /// Forgets the members that have caught up with the `checkpoint`, left the group or given up. `stored` returns the
    /// last entry in the log of a member, or `None` if it is no longer a member.
    pub(super) fn review(
        &mut self,
        checkpoint: u64,
        now: Uptime,
        stored: impl Fn(u64) -> Option<u64>,
    ) {
        self.0.retain(|id, progress| {
            let Some(stored) = stored(*id) else { return false };
            if stored > progress.index {
                progress.index = stored;
                progress.advanced_at = now;
            }
            stored < checkpoint && now < progress.advanced_at + ABANDONED_AFTER
        });
    }

    /// Returns the oldest entry to keep in a log that starts after entry `base`. Members that the log has already left
    /// behind do not count.
    pub(super) fn needed(&self, base: u64) -> Option<u64> {
        self.0.values().map(|progress| progress.index).filter(|index| *index >= base).min()
    }

    /// Records that the log now starts after entry `base`, instead of `before`. Returns the members that it has thereby
    /// left behind.
    pub(super) fn note_removal(&mut self, before: u64, base: u64) -> Vec<u64> {
        let overtaken = self.0.iter_mut().filter(|(_, it)| (before..base).contains(&it.index));
        overtaken
            .map(|(id, progress)| {
                progress.download = Download::Overtaken;
                *id
            })
            .collect()
    }

    /// Returns the download that member `id`, whose log ends at `stored`, is working on.
    pub(super) fn active(&self, id: u64, stored: u64, now: Uptime) -> Option<Download> {
        let progress = self.0.get(&id)?;
        let is_active = stored < progress.index && now < progress.requested_at + ACTIVE_FOR;
        is_active.then_some(progress.download)
    }
}

/// Returns how many segments the log may have for a member that downloads, if `fitting` segments fit on the disk.
///
/// It may exceed the `configured` number by half of the remaining space. The store needs the other half to grow.
pub(super) fn segments_max(configured: usize, fitting: usize) -> usize {
    fitting.min(configured.midpoint(fitting))
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Uptime = Uptime::ZERO;

    fn downloading() -> Downloads {
        let mut downloads = Downloads::default();
        downloads.note_request(7, 100, START);
        downloads
    }

    #[test]
    fn the_log_is_kept_until_the_member_has_caught_up() {
        let mut downloads = downloading();
        downloads.review(900, START, |_| Some(0));
        assert_eq!(downloads.needed(0), Some(100));
        downloads.note_request(7, 300, START);
        assert_eq!(downloads.needed(0), Some(300));
        assert_eq!(downloads.active(7, 0, START), Some(Download::First));

        downloads.review(900, START + ABANDONED_AFTER, |_| Some(500));
        assert_eq!(downloads.needed(0), Some(500), "it has installed the snapshot, and advances");
        assert_eq!(downloads.active(7, 500, START), None);
        downloads.review(900, START + ABANDONED_AFTER, |_| Some(900));
        assert_eq!(downloads.needed(0), None);
    }

    #[test]
    fn nothing_is_kept_for_a_member_that_is_removed_or_unresponsive() {
        for (now, stored) in [(START, None), (START + ABANDONED_AFTER, Some(0))] {
            let mut downloads = downloading();
            downloads.review(900, now, |_| stored);
            assert_eq!(downloads.needed(0), None);
        }
        assert_eq!(downloading().active(7, 0, START + ACTIVE_FOR), None);
    }

    #[test]
    fn a_member_that_the_log_has_left_behind_is_reported_and_holds_nothing_back() {
        let mut downloads = downloading();
        downloads.note_request(8, 400, START);
        assert_eq!(downloads.note_removal(0, 100), [0; 0]);
        assert_eq!(downloads.note_removal(100, 200), [7]);
        assert_eq!(downloads.note_removal(200, 300), [0; 0]);
        assert_eq!(downloads.needed(300), Some(400));
        downloads.note_request(7, 900, START);
        assert_eq!(downloads.active(7, 0, START), Some(Download::Overtaken));
    }

    #[test]
    fn a_download_gets_half_of_the_spare_space() {
        assert_eq!([2, 10, 30].map(|fitting| segments_max(10, fitting)), [2, 10, 20]);
    }
}
