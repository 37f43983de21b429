//! Reports all abandoned open blocks and quarantined replicas again, so that the namenode can command their deletion.
//!
//! Block reports omit both kinds, so nothing else makes up for a lost event. There may be more of them than the outbox
//! holds, so a [`Sweep`] queues only what fits, and continues later.

use super::store::BlockStore;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::ReplicaKey;

/// The position of a sweep: its phase, and the last replica that it has reported in that phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sweep {
    Abandoned(Option<ReplicaKey>),
    Quarantined(Option<ReplicaKey>),
}

impl Sweep {
    pub(crate) const START: Self = Self::Abandoned(None);
}

impl BlockStore {
    /// Queues up to `max` events of a sweep. Returns its new position, or `None` if it has ended.
    pub(crate) fn sweep(&self, position: Sweep, max: usize) -> Option<Sweep> {
        let reports = self.pending_reports();
        let room = reports.room_for_events().min(max);
        match position {
            Sweep::Abandoned(after) => {
                let page: Vec<(ReplicaKey, u64)> = {
                    let state = self.state();
                    let left = state.open.without_writer().filter(|(key, _)| Some(*key) > after);
                    left.take(room).map(|(key, file)| (key, file.length())).collect()
                };
                for &(key, length) in &page {
                    reports.event(key, ReplicaEvent::Open { length });
                }
                if page.len() < room {
                    return self.sweep(Sweep::Quarantined(None), room - page.len());
                }
                Some(Sweep::Abandoned(page.last().map(|(key, _)| *key).or(after)))
            }
            Sweep::Quarantined(after) => {
                let page: Vec<ReplicaKey> = {
                    let state = self.state();
                    let keys = state.inventory.quarantined_after(after);
                    keys.filter(|key| !reports.has_pending_event(*key)).take(room).collect()
                };
                for key in &page {
                    self.report_bad(*key, "already known to be corrupt");
                }
                (page.len() == room).then(|| Sweep::Quarantined(page.last().copied().or(after)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;
    use crate::engine::replica::{Replica, ReplicaState, VolumeIndex};
    use crate::testing::bytes;
    use crate::testing::cluster::key;
    use crate::testing::open::{fixture, writer};

    #[test]
    fn a_sweep_reports_more_replicas_than_the_outbox_holds() {
        let fixture = fixture();
        let store = &fixture.store;
        let count = store.pending_reports().room_for_events() as u64 + 10;
        drop(writer(store, key(0), &bytes(10)));
        let state = ReplicaState::Quarantined;
        let replica = Replica { length: 1, volume: VolumeIndex(0), state, packed: None };
        for block in 1..count {
            store.state().inventory.insert(key(block), replica);
        }
        let mut reported = BTreeSet::new();
        let mut position = Some(Sweep::START);
        while let Some(from) = position {
            position = store.sweep(from, usize::MAX);
            let events = store.pending_reports().take(Duration::ZERO, usize::MAX).events;
            reported.extend(events.into_iter().map(|(key, _)| key));
        }
        assert_eq!(reported.len() as u64, count);
    }
}
