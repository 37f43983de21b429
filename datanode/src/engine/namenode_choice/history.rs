//! Tracks the newest point of the cluster's history that the datanode has seen, so that it never goes back.

use bytes::Bytes;
use doldam_proto::id::ClusterId;
use doldam_proto::wire::GroupHistory;

use super::NamenodeChoice;

impl NamenodeChoice {
    /// Adopts the newest of the histories that the data directories store.
    pub(crate) fn restore_history(&mut self, stored: &[GroupHistory]) {
        for history in stored {
            self.advance_history(history);
        }
        if stored.iter().all(|history| *history == self.history) {
            self.saved_history = self.history.clone();
        }
    }

    /// The history that the datanode has followed. It is empty as long as the cluster has had only a lone namenode.
    pub(crate) const fn history(&self) -> &GroupHistory {
        &self.history
    }

    /// Adopts `seen` if it continues the datanode's history.
    pub(crate) fn advance_history(&mut self, seen: &GroupHistory) {
        let cluster =
            ClusterId::from_slice(&seen.cluster_id).filter(|it| Some(*it) == self.cluster);
        if let Some(cluster) = cluster
            && seen.groups().next().is_some()
            && seen.continues(&self.history)
            && stage(seen) != stage(&self.history)
        {
            self.note_retired(cluster, &seen.retired_groups);
            self.history = seen.clone();
        }
    }

    pub(crate) fn unsaved_history(&self) -> Option<GroupHistory> {
        (self.history != self.saved_history).then(|| self.history.clone())
    }

    pub(crate) fn history_saved(&mut self, history: GroupHistory) {
        self.saved_history = history;
    }

    /// Returns whether the current group is stored, although its newest membership may not be.
    pub(crate) fn is_group_saved(&self) -> bool {
        self.saved_history.groups().next() == self.history.groups().next()
            && self.saved_history.group_id == self.history.group_id
    }
}

/// The part of a history that orders it. The addresses of a lone namenode can change without a new stage.
fn stage(history: &GroupHistory) -> (&[u8], u64, usize, Option<&Bytes>) {
    (&history.group_id, history.version, history.retired_groups.len(), history.groups().next())
}
