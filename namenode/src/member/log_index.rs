//! Maps the index of a Raft entry to its term and to the journal record that holds it. No I/O.
//!
//! The journal is append-only, so an entry that replaces an earlier one goes into a new record. Record numbers and
//! entry indexes therefore drift apart. A *run* is a sequence of entries of one term in consecutive records. It ends at
//! a new term, or at a record without an entry, such as a vote.

use doldam_proto::id::JournalIndex;
use doldam_proto::wire::LogPosition;

#[derive(Debug, Clone, Copy)]
struct Run {
    first: u64,
    term: u64,
    record: u64,
}

#[derive(Debug, Clone)]
pub(super) struct LogIndex {
    /// The position just before the log's first entry. Only the index and term of the entry there are known, not its
    /// data.
    base: LogPosition,
    runs: Vec<Run>,
    last: u64,
}

impl LogIndex {
    pub(super) const fn after(base: LogPosition) -> Self {
        Self { base, runs: Vec::new(), last: base.index }
    }

    pub(super) const fn base(&self) -> LogPosition {
        self.base
    }

    pub(super) fn last(&self) -> LogPosition {
        LogPosition {
            index: self.last,
            term: self.runs.last().map_or(self.base.term, |run| run.term),
        }
    }

    /// Whether an entry with this index can be added to the log without leaving a gap.
    pub(super) const fn accepts(&self, index: u64) -> bool {
        index > self.base.index && index - 1 <= self.last
    }

    /// Adds an entry, which replaces all existing entries from its index on.
    pub(super) fn push(&mut self, LogPosition { index, term }: LogPosition, record: JournalIndex) {
        assert!(self.accepts(index), "entry {index} does not fit a log that ends at {}", self.last);
        while self.runs.pop_if(|run| run.first >= index).is_some() {}
        let continues =
            |run: &Run| run.term == term && run.record + (index - run.first) == record.0;
        if !self.runs.last().is_some_and(continues) {
            self.runs.push(Run { first: index, term, record: record.0 });
        }
        self.last = index;
    }

    /// Returns the run of consecutively stored entries that contains entry `index`, and the index of that run's last
    /// entry.
    fn run_of(&self, index: u64) -> Option<(Run, u64)> {
        if index <= self.base.index || index > self.last {
            return None;
        }
        let after = self.runs.partition_point(|run| run.first <= index);
        let last = self.runs.get(after).map_or(self.last, |next| next.first - 1);
        Some((*self.runs[..after].last()?, last))
    }

    pub(super) fn term(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.run_of(index).map(|(run, _)| run.term)
    }

    /// Returns the journal record that holds entry `index`, and the index of the last entry that can be read from there
    /// in consecutive records.
    pub(super) fn locate(&self, index: u64) -> Option<(JournalIndex, u64)> {
        self.run_of(index).map(|(run, last)| (JournalIndex(run.record + (index - run.first)), last))
    }

    /// Forgets the entries that are stored before the journal record `record`. The oldest remaining entry becomes
    /// `base`, so the log starts just after it.
    pub(super) fn forget_before(&mut self, record: JournalIndex) {
        let first_kept = self.runs.iter().find_map(|run| {
            let index = (run.first + record.0.saturating_sub(run.record)).max(self.base.index + 1);
            self.run_of(index).filter(|(found, _)| found.first == run.first).map(|_| (*run, index))
        });
        let Some((run, index)) = first_kept else { return };
        self.base = LogPosition { index, term: run.term };
        self.runs.retain(|kept| kept.first >= run.first);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_log_index_matches_a_list_model(steps in prop::collection::vec((0..6_u8, 0..5_usize), 0..80)) {
            let mut index = LogIndex::after(LogPosition { index: 10, term: 1 });
            let mut model: Vec<(u64, u64, u64)> = Vec::new();
            let (mut term, mut record) = (1, 0);
            for (kind, amount) in steps {
                record += 1;
                match kind {
                    0 => {} // A vote uses a record but adds no entry.
                    1 if amount < model.len() => {
                        let (first_kept, _, its_record) = model[amount];
                        index.forget_before(JournalIndex(its_record));
                        model.drain(..=amount);
                        prop_assert_eq!(index.base().index, first_kept);
                    }
                    _ => {
                        if kind == 2 {
                            term += 1;
                            model.truncate(model.len().saturating_sub(amount));
                        }
                        let next = model.last().map_or(index.base().index, |last| last.0) + 1;
                        index.push(LogPosition { index: next, term }, JournalIndex(record));
                        model.push((next, term, record));
                    }
                }
                for (entry, term, record) in &model {
                    prop_assert_eq!(index.term(*entry), Some(*term));
                    let (found, last) = index.locate(*entry).unwrap();
                    prop_assert_eq!(found.0, *record);
                    prop_assert_eq!(index.locate(last).unwrap().0.0 - record, last - entry);
                }
                prop_assert_eq!(index.term(index.last().index + 1), None);
                prop_assert_eq!(index.locate(index.base().index), None);
            }
        }
    }
}
