//! The checksum groups that small reads have fetched last. A datanode sends a whole group for a single page.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;

/// The most groups of all files, which take 4 MiB.
const GROUPS_MAX: usize = 64;

/// Identifies a reader, and the offset of a group in its file.
pub(crate) type GroupKey = (u64, u64);

/// The groups in the order of their last use.
#[derive(Debug, Default)]
pub(crate) struct RecentGroups(Mutex<VecDeque<(GroupKey, Bytes)>>);

impl RecentGroups {
    pub(crate) fn get(&self, key: GroupKey) -> Option<Bytes> {
        let mut groups = self.0.lock();
        let position = groups.iter().rposition(|(known, _)| *known == key)?;
        let used = groups.remove(position)?;
        Some(groups.push_back_mut(used).1.clone())
    }

    /// Keeps a copy of `group`, which may be part of a larger buffer.
    pub(crate) fn keep(&self, key: GroupKey, group: &[u8]) {
        let (group, mut groups) = (Bytes::copy_from_slice(group), self.0.lock());
        if groups.len() == GROUPS_MAX {
            groups.pop_front();
        }
        groups.push_back((key, group));
    }
}
