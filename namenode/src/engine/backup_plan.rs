//! Decides when the leader backs up the metadata to the datanodes, and to which.
//!
//! A *round* first surveys the live datanodes for their backups, and then takes a backup if one is needed. The pause
//! between two backups grows with their size, so a small namespace is backed up within seconds, at the same low cost.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_proto::id::{JournalIndex, NodeId};
use doldam_runtime::clock::Uptime;

use super::cluster::topology::Location;
use super::cluster::{Cluster, Liveness, Session};

/// The number of datanodes that hold each backup.
const COPIES: usize = 3;
/// With fewer holders, a backup has failed, unless the cluster has no other datanode.
pub(crate) const COPIES_MIN: usize = 2;
/// The delay of a round, in which related changes and the datanodes of a starting cluster arrive.
const SETTLE: Duration = Duration::from_secs(3);
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_PER_MIB: Duration = Duration::from_mins(1);
const RETRY_MAX: Duration = Duration::from_mins(5);
/// The age at which a backup is replaced although nothing has changed, because disks corrupt files.
const AGE_MAX: Duration = Duration::from_hours(24);

/// What the plan needs to know about a datanode.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Datanode<'a> {
    pub(crate) id: NodeId,
    pub(crate) session: Session,
    pub(crate) liveness: Liveness,
    pub(crate) is_in_service: bool,
    pub(crate) location: Location<'a>,
}

/// The state of the namenode at one moment.
#[derive(Debug, Clone)]
pub(crate) struct Situation<'a> {
    pub(crate) now: Uptime,
    /// The last command of this run that a backup must contain; 0 if there is none.
    pub(crate) last_change: JournalIndex,
    pub(crate) datanodes: Vec<Datanode<'a>>,
}

impl<'a> Situation<'a> {
    pub(crate) fn of(cluster: &'a Cluster, now: Uptime, last_change: JournalIndex) -> Self {
        let datanodes = cluster.nodes().map(|node| Datanode {
            id: node.identity.id,
            session: node.session(),
            liveness: node.standing(),
            is_in_service: node.mode.is_in_service(),
            location: node.identity.location(),
        });
        Self { now, last_change, datanodes: datanodes.collect() }
    }

    fn live(&self) -> impl Iterator<Item = &Datanode<'a>> {
        self.datanodes.iter().filter(|node| node.liveness.is_live())
    }
}

/// The newest backup on the datanodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Newest {
    /// Its last command, or `None` if it is not a state of this run of the namenode.
    pub(crate) index: Option<JournalIndex>,
    pub(crate) holders: BTreeSet<NodeId>,
    pub(crate) bytes: u64,
    /// Its age at the time `seen_at`.
    pub(crate) age: Duration,
    pub(crate) seen_at: Uptime,
}

/// The schedule of one leadership. A restarted datanode has a new session, so it is surveyed and tried again.
#[derive(Debug, Default)]
pub(crate) struct BackupPlan {
    interval: Duration,
    newest: Option<Newest>,
    surveyed: BTreeSet<(NodeId, Session)>,
    surveyed_at: Uptime,
    /// The datanodes that failed to store a backup. They are chosen last.
    shunned: BTreeSet<(NodeId, Session)>,
    failures: u32,
    retry_at: Uptime,
    /// When the reason for the next round arose.
    wanted_since: Option<Uptime>,
}

impl BackupPlan {
    /// Plans backups that are at most `interval` apart while the metadata changes.
    pub(crate) fn new(interval: Duration) -> Self {
        Self { interval, ..Self::default() }
    }

    pub(crate) fn newest(&self) -> Option<&Newest> {
        self.newest.as_ref()
    }

    /// Returns the number of consecutive rounds that failed.
    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// Returns whether a round should start.
    pub(crate) fn is_round_due(&mut self, situation: &Situation<'_>) -> bool {
        let now = situation.now;
        let needs_survey = now >= self.surveyed_at + self.interval
            || situation.live().any(|node| !self.surveyed.contains(&(node.id, node.session)));
        if situation.live().next().is_none() || !(needs_survey || self.needs_backup(situation)) {
            self.wanted_since = None;
            return false;
        }
        let since = *self.wanted_since.get_or_insert(now);
        now >= since + SETTLE && (needs_survey || self.is_backup_due(situation))
    }

    /// Records the start of a survey, and returns the datanodes to ask.
    pub(crate) fn begin_survey(&mut self, situation: &Situation<'_>) -> Vec<NodeId> {
        self.surveyed = situation.live().map(|node| (node.id, node.session)).collect();
        self.shunned.retain(|node| self.surveyed.contains(node));
        self.surveyed_at = situation.now;
        self.wanted_since = None;
        situation.live().map(|node| node.id).collect()
    }

    /// Records the newest backup, which a survey found or this namenode took.
    pub(crate) fn learn(&mut self, newest: Option<Newest>) {
        self.newest = newest;
    }

    /// Returns whether the newest backup lacks a change.
    pub(crate) fn is_behind(&self, last_change: JournalIndex) -> bool {
        self.newest.as_ref().and_then(|newest| newest.index).is_none_or(|index| index < last_change)
    }

    /// Returns whether a backup is needed, however recent the last one is.
    pub(crate) fn needs_backup(&self, situation: &Situation<'_>) -> bool {
        self.is_behind(situation.last_change)
            || self.lacks_copies(situation)
            || self.age(situation.now) >= AGE_MAX
    }

    /// Returns whether a backup is needed, and the pause after the last one has ended.
    pub(crate) fn is_backup_due(&self, situation: &Situation<'_>) -> bool {
        let bytes = self.newest.as_ref().map_or(0, |newest| newest.bytes);
        let by_size = Duration::from_secs(bytes.saturating_mul(PAUSE_PER_MIB.as_secs()) >> 20);
        let pause = if self.lacks_copies(situation) { PAUSE_MIN } else { by_size.max(PAUSE_MIN) };
        self.needs_backup(situation)
            && situation.now >= self.retry_at
            && self.age(situation.now) >= pause.min(self.interval)
    }

    /// Chooses the holders of a backup. They span racks and hosts, and stay the same while the cluster does.
    pub(crate) fn choose_holders(&self, situation: &Situation<'_>) -> Vec<NodeId> {
        let mut left: Vec<_> = situation.live().filter(|node| node.is_in_service).collect();
        let mut chosen: Vec<&Datanode<'_>> = Vec::new();
        while chosen.len() < COPIES {
            let cost = |node: &Datanode<'_>| {
                let shares_host = chosen.iter().any(|other| other.location == node.location);
                let shares_rack =
                    chosen.iter().any(|other| other.location.rack == node.location.rack);
                (self.is_shunned(node), shares_host, shares_rack, node.id)
            };
            let Some(best) = (0..left.len()).min_by_key(|position| cost(left[*position])) else {
                break;
            };
            chosen.push(left.swap_remove(best));
        }
        chosen.into_iter().map(|node| node.id).collect()
    }

    /// Records whether `holder` has stored a backup.
    pub(crate) fn note_transfer(&mut self, holder: NodeId, is_stored: bool) {
        self.shunned.retain(|(id, _)| *id != holder);
        if !is_stored {
            self.shunned.extend(self.surveyed.iter().filter(|(id, _)| *id == holder));
        }
    }

    pub(crate) fn note_success(&mut self) {
        self.failures = 0;
        self.retry_at = Uptime::ZERO;
    }

    pub(crate) fn note_failure(&mut self, now: Uptime) {
        self.failures = self.failures.saturating_add(1);
        self.retry_at = now + PAUSE_MIN.saturating_mul(self.failures).min(RETRY_MAX);
    }

    fn is_shunned(&self, node: &Datanode<'_>) -> bool {
        self.shunned.contains(&(node.id, node.session))
    }

    /// Returns whether the newest backup has too few holders, and a datanode could become another.
    fn lacks_copies(&self, situation: &Situation<'_>) -> bool {
        let Some(Newest { holders, .. }) = &self.newest else { return false };
        let staying = situation.datanodes.iter().filter(|node| {
            holders.contains(&node.id) && node.liveness.is_present() && node.is_in_service
        });
        let staying = staying.count();
        let is_spare = |node: &Datanode<'_>| {
            let is_worth_trying = staying < COPIES_MIN || !self.is_shunned(node);
            node.is_in_service && !holders.contains(&node.id) && is_worth_trying
        };
        staying < COPIES && situation.live().any(is_spare)
    }

    fn age(&self, now: Uptime) -> Duration {
        let age = |newest: &Newest| newest.age.saturating_add(now.saturating_sub(newest.seen_at));
        self.newest.as_ref().map_or(Duration::MAX, age)
    }
}
