//! The locks that this machine's programs hold on one file.

use std::collections::BTreeMap;

use doldam_client::locks::LockRange;

/// A lock, or a request for one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lock {
    /// The kernel's id of a process or of an open file. One owner's locks never conflict.
    pub owner: u64,
    /// The handle whose release also ends it.
    pub handle: u64,
    /// The process that took it, or 0 on another machine.
    pub pid: u32,
    /// What it locks.
    pub range: LockRange,
}

/// The ranges of one owner never overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LockTable(Vec<Lock>);

impl LockTable {
    pub(crate) fn locks(&self) -> &[Lock] {
        &self.0
    }

    /// Returns another owner's lock that excludes `wanted`.
    pub(crate) fn conflict(&self, wanted: &Lock) -> Option<Lock> {
        let excludes = |it: &&Lock| it.owner != wanted.owner && it.range.conflicts(&wanted.range);
        self.0.iter().find(excludes).copied()
    }

    /// Returns the table in which `owner` holds nothing of `range`.
    pub(crate) fn unlocked(&self, owner: u64, range: LockRange) -> Self {
        let mut left = Vec::new();
        for lock in &self.0 {
            let part =
                |first, last| Lock { range: LockRange { first, last, ..lock.range }, ..*lock };
            if lock.owner != owner || !lock.range.overlaps(&range) {
                left.push(*lock);
                continue;
            }
            if lock.range.first < range.first {
                left.push(part(lock.range.first, range.first - 1));
            }
            if range.last < lock.range.last {
                left.push(part(range.last + 1, lock.range.last));
            }
        }
        Self(left)
    }

    /// Returns the table in which `lock` replaces what its owner held of that range, and is joined with its like.
    pub(crate) fn locked(&self, mut lock: Lock) -> Self {
        let Self(mut locks) = self.unlocked(lock.owner, lock.range);
        locks.retain(|other| {
            let (own, theirs) = (&mut lock.range, other.range);
            let touches = own.last.checked_add(1) == Some(theirs.first)
                || theirs.last.checked_add(1) == Some(own.first);
            let joins = touches && (other.owner, theirs.exclusive) == (lock.owner, own.exclusive);
            if joins {
                (own.first, own.last) = (own.first.min(theirs.first), own.last.max(theirs.last));
            }
            !joins
        });
        locks.push(lock);
        Self(locks)
    }

    /// Returns the table without the locks that were taken through `handle`.
    pub(crate) fn released(&self, handle: u64) -> Self {
        Self(self.0.iter().filter(|lock| lock.handle != handle).copied().collect())
    }
}

/// Returns the ranges that the cluster must hold for `locks`: in order, and without those that others cover.
pub(crate) fn ranges_of<'a>(locks: impl IntoIterator<Item = &'a Lock>) -> Vec<LockRange> {
    let mut all: Vec<LockRange> = locks.into_iter().map(|lock| lock.range).collect();
    all.sort_by_key(|range| (range.first, !range.last, !range.exclusive));
    let mut needed: Vec<LockRange> = Vec::new();
    for range in all {
        if !needed.iter().rev().any(|other| other.covers(&range)) {
            needed.push(range);
        }
    }
    needed
}

/// Which owners wait for which, in all files of the mount.
#[derive(Debug, Default)]
pub(crate) struct Waits(BTreeMap<u64, u64>);

impl Waits {
    /// Notes that `waiter` waits for `holder`. Returns false instead if they would wait for each other forever.
    pub(crate) fn begin(&mut self, waiter: u64, holder: u64) -> bool {
        let chain = std::iter::successors(Some(holder), |owner| self.0.get(owner).copied());
        let is_cycle = chain.take(self.0.len() + 1).any(|owner| owner == waiter);
        if !is_cycle {
            self.0.insert(waiter, holder);
        }
        !is_cycle
    }

    pub(crate) fn end(&mut self, waiter: u64) {
        self.0.remove(&waiter);
    }

    /// Forgets the waits for `holder`, which has released a lock. Its waiters must look again.
    pub(crate) fn end_for(&mut self, holder: u64) {
        self.0.retain(|_, other| *other != holder);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_table_and_its_ranges_match_a_lock_per_byte(
            steps in prop::collection::vec((0..3_usize, 0..12_u64, 0..5_u64, any::<Option<bool>>()), 0..40),
        ) {
            let (mut table, mut bytes) = (LockTable::default(), [[None; 3]; 16]);
            for (owner, first, more, kind) in steps {
                let range = LockRange { first, last: first + more, exclusive: kind == Some(true) };
                let lock = Lock { owner: owner as u64, handle: 0, pid: 0, range };
                let wanted = &mut bytes[first as usize..=range.last as usize];
                let is_blocked = kind.is_some() && wanted.iter().any(|byte| (0..3).any(|other| {
                    other != owner && byte[other].is_some_and(|held| held || range.exclusive)
                }));
                prop_assert_eq!(kind.and(table.conflict(&lock)).is_some(), is_blocked);
                if !is_blocked {
                    for byte in wanted {
                        byte[owner] = kind;
                    }
                    table = if kind.is_some() { table.locked(lock) } else { table.unlocked(lock.owner, range) };
                }
                let ranges = ranges_of(table.locks());
                for (at, byte) in (0..).zip(bytes) {
                    let here = ranges.iter().filter(|it| (it.first..=it.last).contains(&at));
                    prop_assert_eq!(here.map(|it| it.exclusive).max(), byte.into_iter().flatten().max());
                }
            }
        }
    }

    #[test]
    fn a_wait_that_closes_a_cycle_is_refused() {
        let mut waits = Waits::default();
        assert!(waits.begin(1, 2) && waits.begin(2, 3) && !waits.begin(3, 1));
        waits.end_for(2);
        assert!(waits.begin(3, 1));
    }
}
