//! The files that wait for a lease recovery attempt.
//!
//! Files that can only wait must not delay the others. So retries take at most half of the concurrent attempts, and
//! attempts start in the order in which they became due. If more files need recovery than the queue holds, files that
//! have had an attempt yield their places. The scan of the metadata is circular, so it finds them again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::id::{InodeId, NodeId};
use doldam_runtime::limit::Limit;

use super::stuck::StuckFile;
use crate::engine::cluster::Uptime;
use crate::engine::namespace::view;
use crate::engine::tables::{StoreError, Tables};

/// The maximum number of files tracked at a time.
const FILES_MAX: Limit = Limit::new("namenode.recovery_files", 10_000);
/// The maximum number of concurrent attempts. Each keeps the checksums of several replicas in memory.
const ATTEMPTS_MAX: Limit = Limit::new("namenode.recovery_attempts", 16).at_least(2);
/// The maximum number of files that yield their places per scan. Each new file costs a journal write.
const YIELDS_MAX: usize = 100;
/// The interval at which the metadata is scanned for files that need lease recovery.
const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Entry {
    /// When the next attempt may start; `None` during an attempt.
    due: Option<Uptime>,
    is_retry: bool,
    /// The datanodes whose state changed during the running attempt, which may not have asked them, and when.
    changed_nodes: BTreeMap<NodeId, Uptime>,
    /// When recovery stops waiting for dead datanodes that may have deferred flushes.
    gives_up_at: Option<Uptime>,
}

/// What one circle of the scan has found.
#[derive(Debug, Default, Clone, Copy)]
struct Circle {
    files: usize,
    /// The stuck files that yielded their places.
    yielded_stuck: usize,
}

#[derive(Debug)]
pub(super) struct Queue {
    files_max: usize,
    attempts_max: usize,
    files: BTreeMap<InodeId, Entry>,
    first_attempts: BTreeSet<(Uptime, InodeId)>,
    retries: BTreeSet<(Uptime, InodeId)>,
    running_retries: usize,
    /// Why the last attempt of each file failed. An entry stays during the next attempt.
    stuck: BTreeMap<InodeId, StuckFile>,
    /// The files whose entry in `stuck` has changed.
    changed: BTreeSet<InodeId>,
    look_at: Uptime,
    looked_to: InodeId,
    circle: Circle,
    /// The files outside the queue at the end of the last circle, and how many of them were stuck.
    outside: Circle,
}

impl Default for Queue {
    fn default() -> Self {
        Self::new(FILES_MAX.get(), ATTEMPTS_MAX.get())
    }
}

impl Queue {
    pub(super) fn new(files_max: usize, attempts_max: usize) -> Self {
        Self {
            files_max,
            attempts_max,
            files: BTreeMap::new(),
            first_attempts: BTreeSet::new(),
            retries: BTreeSet::new(),
            running_retries: 0,
            stuck: BTreeMap::new(),
            changed: BTreeSet::new(),
            look_at: Uptime::ZERO,
            looked_to: InodeId(0),
            circle: Circle::default(),
            outside: Circle::default(),
        }
    }

    /// Returns the number of files that wait for an attempt, including those outside the queue.
    pub(super) fn waiting(&self) -> usize {
        self.first_attempts.len() + self.retries.len() + self.outside.files
    }

    /// Returns the number of stuck files, including those outside the queue.
    pub(super) fn stuck_count(&self) -> usize {
        self.stuck.len() + self.outside.yielded_stuck
    }

    pub(super) fn stuck(&self) -> impl Iterator<Item = &StuckFile> {
        self.stuck.values()
    }

    /// Returns the files that have become stuck, have another cause, or are no longer stuck since the last call.
    pub(super) fn take_changes(&mut self) -> Vec<(InodeId, Option<StuckFile>)> {
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.map(|inode| (inode, self.stuck.get(&inode).cloned())).collect()
    }

    pub(super) fn look_now(&mut self) {
        self.look_at = Uptime::ZERO;
    }

    /// Scans the metadata for a bounded batch of files that need lease recovery, if that is due.
    pub(super) fn look(&mut self, now: Uptime, tables: &dyn Tables) -> Result<(), StoreError> {
        if now < self.look_at {
            return Ok(());
        }
        self.look_at = now + LOOK_EVERY;
        let found = view::in_recovery(tables, self.looked_to, self.files_max + 1)?;
        let is_last = found.len() <= self.files_max;
        let mut yields = 0;
        for inode in found {
            if !self.files.contains_key(&inode) {
                if self.files.len() >= self.files_max {
                    if yields == YIELDS_MAX || !self.make_room() {
                        return Ok(());
                    }
                    yields += 1;
                }
                self.files.insert(inode, Entry { due: Some(now), ..Entry::default() });
                self.first_attempts.insert((now, inode));
            }
            self.looked_to = inode;
            self.circle.files += 1;
        }
        if is_last {
            self.looked_to = InodeId(0);
            let circle = std::mem::take(&mut self.circle);
            let files = circle.files.saturating_sub(self.files.len());
            self.outside = Circle { files, yielded_stuck: circle.yielded_stuck.min(files) };
        }
        Ok(())
    }

    /// Removes a file that waits for a retry, if there is one. A file that waits for a limited time keeps its place,
    /// because it would otherwise start that wait again.
    fn make_room(&mut self) -> bool {
        let may_yield = |inode: &InodeId| self.stuck.get(inode).is_none_or(|file| !file.gives_up);
        let Some(inode) = self.retries.iter().map(|(_, inode)| *inode).find(may_yield) else {
            return false;
        };
        self.circle.yielded_stuck += usize::from(self.stuck.contains_key(&inode));
        self.remove(inode);
        true
    }

    /// Starts the attempt that has been due for the longest time, if there is one and it may run now.
    pub(super) fn start_next(&mut self, now: Uptime) -> Option<InodeId> {
        let running = self.files.len() - self.first_attempts.len() - self.retries.len();
        let retry = self.retries.first().filter(|_| self.running_retries < self.attempts_max / 2);
        let (due, inode) = *self.first_attempts.first().into_iter().chain(retry).min()?;
        if due > now || running >= self.attempts_max {
            return None;
        }
        self.leave_state(inode);
        let entry = self.files.get_mut(&inode)?;
        entry.due = None;
        entry.changed_nodes.clear();
        self.running_retries += usize::from(entry.is_retry);
        Some(inode)
    }

    /// Ends the file's attempt or wait, and schedules the next attempt at `due`.
    pub(super) fn retry_at(&mut self, due: Uptime, inode: InodeId) {
        self.leave_state(inode);
        if let Some(entry) = self.files.get_mut(&inode) {
            entry.due = Some(due);
            entry.is_retry = true;
            self.retries.insert((due, inode));
        }
    }

    /// Ends an attempt that has made progress. The next one is scheduled like a first attempt.
    pub(super) fn continue_at(&mut self, now: Uptime, inode: InodeId) {
        self.leave_state(inode);
        if let Some(entry) = self.files.get_mut(&inode) {
            *entry = Entry { due: Some(now), ..Entry::default() };
            self.first_attempts.insert((now, inode));
        }
    }

    /// Records why an attempt has failed, and schedules the next at `due`. It is due immediately if one of the file's
    /// datanodes has changed its state meanwhile.
    pub(super) fn park(&mut self, due: Uptime, file: StuckFile) {
        let inode = file.inode;
        assert!(self.files.contains_key(&inode), "only a tracked file has attempts");
        let changed = &self.files[&inode].changed_nodes;
        let times = file.nodes.iter().filter_map(|node| changed.get(node));
        self.retry_at(times.fold(due, |due, at| due.min(*at)), inode);
        if self.stuck.get(&inode).is_none_or(|known| !known.has_same_cause(&file)) {
            self.changed.insert(inode);
        }
        self.stuck.insert(inode, file);
    }

    /// Schedules an immediate retry for the files that wait for `node`.
    pub(super) fn retry_for(&mut self, now: Uptime, node: NodeId) {
        for entry in self.files.values_mut().filter(|entry| entry.due.is_none()) {
            entry.changed_nodes.insert(node, now);
        }
        let is_later = |inode: &InodeId| self.files[inode].due.is_some_and(|due| due > now);
        let stuck = self.stuck.values().filter(|file| file.nodes.contains(&node));
        for inode in stuck.map(|file| file.inode).filter(is_later).collect::<Vec<_>>() {
            self.retry_at(now, inode);
        }
    }

    /// Returns when the file stops waiting for dead datanodes. The first call sets that time to `proposed`.
    pub(super) fn gives_up_at(&mut self, inode: InodeId, proposed: Uptime) -> Uptime {
        let entry = self.files.get_mut(&inode);
        entry.map_or(proposed, |entry| *entry.gives_up_at.get_or_insert(proposed))
    }

    pub(super) fn remove(&mut self, inode: InodeId) {
        self.leave_state(inode);
        self.files.remove(&inode);
        if self.stuck.remove(&inode).is_some() {
            self.changed.insert(inode);
        }
    }

    /// Removes the file from the index of its current state. The caller sets the next state.
    fn leave_state(&mut self, inode: InodeId) {
        let Some(entry) = self.files.get(&inode) else { return };
        let Some(due) = entry.due else {
            self.running_retries -= usize::from(entry.is_retry);
            return;
        };
        let index = if entry.is_retry { &mut self.retries } else { &mut self.first_attempts };
        assert!(index.remove(&(due, inode)), "a waiting file is in the index of its state");
    }
}
