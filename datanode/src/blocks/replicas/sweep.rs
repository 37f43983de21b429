//! Reports all abandoned open blocks and quarantined replicas again, so that the namenode can command their deletion.
//!
//! Block reports omit both kinds, so nothing else makes up for a lost event. There may be more of them than the outbox
//! holds, so a [`Sweep`] queues only what fits, and continues later.

use std::time::Duration;

use super::Replicas;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::ReplicaKey;

/// The longest interval between two sweeps. The namenode may have missed the earlier report, or may still have needed
/// the data at that time.
const INTERVAL_MAX: Duration = Duration::from_mins(1);
/// The shortest interval between two sweeps.
const INTERVAL_MIN: Duration = Duration::from_secs(2);

/// Returns whether a sweep is due, `elapsed` after one that began with `before` replicas to report.
///
/// While their number falls, the namenode is deleting them, and its queue may have had no space for the rest.
pub(crate) fn is_due(elapsed: Duration, before: u64, now: impl FnOnce() -> u64) -> bool {
    let has_rested = elapsed >= INTERVAL_MIN + Duration::from_millis(before);
    elapsed >= INTERVAL_MAX || (before > 1 && has_rested && (1..before).contains(&now()))
}

/// The position of a sweep: its phase, and the last replica that it has reported in that phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sweep {
    Abandoned(Option<ReplicaKey>),
    Quarantined(Option<ReplicaKey>),
}

impl Sweep {
    pub(crate) const START: Self = Self::Abandoned(None);
}

impl Replicas {
    /// Queues up to `max` events of a sweep. Returns its new position, or `None` if it has ended.
    pub(crate) fn sweep(&self, position: Sweep, max: usize) -> Option<Sweep> {
        let reports = &self.reports;
        let room = reports.room_for_events().min(max);
        match position {
            Sweep::Abandoned(after) => {
                let page: Vec<(ReplicaKey, u64)> = {
                    let state = self.map.lock();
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
                    let state = self.map.lock();
                    let keys = state.inventory.quarantined_after(after);
                    keys.filter(|key| !reports.has_unsent_event(*key)).take(room).collect()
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

    use super::*;
    use crate::engine::replica::{Replica, ReplicaState, VolumeIndex};
    use crate::testing::bytes;
    use crate::testing::cluster::key;
    use crate::testing::open::{fixture, writer};

    #[test]
    fn a_sweep_is_repeated_early_only_while_some_of_its_replicas_are_being_deleted() {
        let due = |seconds, before, now| is_due(Duration::from_secs(seconds), before, || now);
        assert!(due(3, 10, 9) && due(60, 10, 10) && due(60, 0, 0));
        assert!(!due(1, 10, 9) && !due(59, 10, 10) && !due(59, 10, 0) && !due(59, 0, 5));
        assert!(!due(30, 50_000, 9), "a large sweep is followed by a long pause");
    }

    #[test]
    fn a_sweep_reports_more_replicas_than_the_outbox_holds() {
        let fixture = fixture();
        let store = &fixture.store;
        let count = store.reports.room_for_events() as u64 + 10;
        drop(writer(store, key(0), &bytes(10)));
        let state = ReplicaState::Quarantined;
        let replica = Replica { length: 1, volume: VolumeIndex(0), state, packed: None };
        for block in 1..count {
            store.map.lock().inventory.insert(key(block), replica);
        }
        let mut reported = BTreeSet::new();
        let mut position = Some(Sweep::START);
        while let Some(from) = position {
            position = store.replicas.sweep(from, usize::MAX);
            let events = store.reports.take(Duration::ZERO, usize::MAX).events;
            reported.extend(events.into_iter().map(|(key, _)| key));
        }
        assert_eq!(reported.len() as u64, count);

        store.replicas.sweep(Sweep::Quarantined(Some(key(count - 3))), usize::MAX);
        let again = store.reports.take(Duration::ZERO, usize::MAX).events;
        assert_eq!(again.len(), 2, "an early sweep repeats what was sent a moment ago");
    }
}
