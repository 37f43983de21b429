//! Batches access time updates, so that no read waits for the journal.

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_proto::file::FileStatus;
use doldam_proto::id::InodeId;
use doldam_proto::limits::READS_NOTED_MAX;
use doldam_proto::wire::NoteReadsCommand;
use doldam_proto::wire::command::Change;
use parking_lot::Mutex;

/// The maximum number of files with a pending access time update. While the set is full, reads of other files are not
/// recorded.
const WAITING_MAX: usize = 100_000;

/// The files whose access times need to be updated.
#[derive(Debug)]
pub(crate) struct AccessTimes {
    precision_ms: u64,
    waiting: Mutex<BTreeSet<InodeId>>,
}

impl AccessTimes {
    /// Creates an empty set. A read is recorded only if the stored access time is off by at least `precision`. A
    /// `precision` of 0 disables access times.
    pub(crate) fn new(precision: Duration) -> Self {
        Self { precision_ms: precision.as_millis() as u64, waiting: Mutex::default() }
    }

    /// Records a read of the file that `status` describes.
    pub(crate) fn note(&self, status: &FileStatus, now_ms: u64) {
        // The absolute difference also corrects the access time after the clock was set back.
        if self.precision_ms == 0 || now_ms.abs_diff(status.accessed_ms) < self.precision_ms {
            return;
        }
        let mut waiting = self.waiting.lock();
        if waiting.len() < WAITING_MAX {
            waiting.insert(status.inode);
        }
    }

    /// Returns the change that updates the access times of the next batch of files, or `None` if no update is pending.
    pub(super) fn take(&self) -> Option<Change> {
        let mut waiting = self.waiting.lock();
        let first_left = waiting.iter().nth(READS_NOTED_MAX).copied();
        let left = first_left.map_or_default(|first| waiting.split_off(&first));
        let files = std::mem::replace(&mut *waiting, left);
        drop(waiting);
        let inode_ids: Vec<u64> = files.into_iter().map(|file| file.0).collect();
        (!inode_ids.is_empty()).then_some(Change::NoteReads(NoteReadsCommand { inode_ids }))
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::file::{DirectoryPolicy, FileKind};
    use doldam_proto::permissions::Permissions;

    use super::*;

    fn read_at(accessed_ms: u64, inode: u64) -> FileStatus {
        FileStatus {
            path: "/f".to_owned(),
            inode: InodeId(inode),
            kind: FileKind::File,
            length: 0,
            replication: 1,
            block_bytes: 1 << 20,
            modified_ms: 0,
            created_ms: 0,
            digest: None,
            durability: None,
            being_written: false,
            owner: String::new(),
            group: String::new(),
            permissions: Permissions::FILE,
            accessed_ms,
            below: None,
            policy: DirectoryPolicy::default(),
            changed_below: None,
            link_target: None,
            first_inode: None,
        }
    }

    fn taken(reads: &AccessTimes) -> usize {
        match reads.take() {
            Some(Change::NoteReads(command)) => command.inode_ids.len(),
            other => {
                assert_eq!(other, None);
                0
            }
        }
    }

    #[test]
    fn access_times_are_recorded_once_per_precision_interval_and_never_if_disabled() {
        for (precision, accessed_ms, noted) in
            [(1000, 5000, 1), (1000, 5001, 0), (1000, 7000, 1), (0, 0, 0)]
        {
            let reads = AccessTimes::new(Duration::from_millis(precision));
            reads.note(&read_at(accessed_ms, 2), 6000);
            reads.note(&read_at(accessed_ms, 2), 6000);
            assert_eq!(taken(&reads), noted, "{precision} {accessed_ms}");
        }
    }

    #[test]
    fn access_times_are_recorded_in_bounded_batches() {
        let reads = AccessTimes::new(Duration::from_secs(1));
        let count = READS_NOTED_MAX as u64 + 5;
        (0..count).for_each(|inode| reads.note(&read_at(0, inode), 6000));
        assert_eq!([taken(&reads), taken(&reads), taken(&reads)], [READS_NOTED_MAX, 5, 0]);
    }
}
