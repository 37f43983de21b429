//! A member's Raft log, stored as a journal of [`RaftRecord`]s.
//!
//! Every record also carries the current term (in the journal's epoch field), the vote and the commit index. One sync
//! therefore stores entries and votes in order, and removing old segments never loses the vote.

#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;

use doldam_proto::id::{Epoch, JournalIndex};
use doldam_proto::wire::raft_record::Content;
use doldam_proto::wire::{LogEntry, LogPosition, RaftRecord};
use doldam_runtime::disk::Disk;
use prost::Message;

use super::log_index::LogIndex;
use crate::directory::StartError;
use crate::driver::Wakeup;
use crate::journal::{
    self, JournalEnd, JournalError, JournalOptions, JournalReader, JournalWriter, Record, Replay,
    SegmentStart,
};

/// The directory of the log's segments.
pub(super) const LOG_DIR: &str = "raft";
/// An upper bound on the overhead of one log entry beyond its data, both on disk and in memory.
const ENTRY_OVERHEAD_BYTES: usize = 128;

pub(super) fn entry_bytes(entry: &LogEntry) -> usize {
    entry.data.len() + ENTRY_OVERHEAD_BYTES
}

pub(super) fn damaged(what: impl Into<String>) -> StartError {
    StartError::DamagedLog { what: what.into() }
}

/// The state that Raft requires a member to persist: term, vote and commit index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct HardState {
    pub(super) term: u64,
    pub(super) vote: u64,
    pub(super) commit: u64,
}

impl HardState {
    pub(super) fn record(self, number: JournalIndex, content: Option<Content>) -> Record {
        // Never record a commit index beyond this record's entry, because a crash may keep this record and lose the
        // later entries of its batch.
        let commit = match &content {
            Some(Content::Entry(entry)) => self.commit.min(entry.index),
            Some(Content::Reset(_)) | None => self.commit,
        };
        let payload = RaftRecord { vote: self.vote, commit, content }.encode_to_vec().into();
        Record { index: number, epoch: Epoch(self.term), payload }
    }
}

/// A Raft log on disk that is not open for writing.
pub(super) struct StoredLog {
    pub(super) index: LogIndex,
    pub(super) state: HardState,
    pub(super) end: JournalEnd,
    pub(super) reader: JournalReader,
}

impl StoredLog {
    /// Reads and verifies the whole log of the member directory `dir`. If `repairs` is set, also truncates a partially
    /// written last record.
    pub(super) fn scan(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        repairs: bool,
    ) -> Result<Self, StartError> {
        let dir = dir.join(LOG_DIR);
        if disk.file_bytes(&dir).map_err(StartError::io("reading", &dir))?.is_none() {
            return Err(damaged(format!("{} is missing", dir.display())));
        }
        let from = journal::first_record(disk.as_ref(), &dir)?.unwrap_or(JournalIndex(1));
        let open = if repairs { Replay::open } else { Replay::inspect };
        let mut replay = open(Arc::clone(disk), &dir, from)?;
        let (mut index, mut state) = (None, HardState::default());
        while let Some(found) = replay.next_record()? {
            let record = RaftRecord::decode(found.payload)
                .map_err(|cause| damaged(format!("record {} is invalid: {cause}", found.index)))?;
            let commit = state.commit.max(record.commit);
            state = HardState { term: found.epoch.0, vote: record.vote, commit };
            index = follow(index, record.content, found.index)?;
        }
        let end = replay.finish()?;
        if end.last_epoch().0 > state.term {
            state = HardState { term: end.last_epoch().0, vote: 0, ..state };
        }
        let index = index.unwrap_or_else(|| LogIndex::after(LogPosition::default()));
        Ok(Self { index, state, end, reader: JournalReader::new(Arc::clone(disk), dir) })
    }

    /// Reads the first entries of `range`, like [`Log::entries`].
    pub(super) fn entries(
        &mut self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StartError> {
        read(&self.index, &mut self.reader, self.end.segments(), range, bytes_max)
    }

    /// Durably removes the segments that hold only entries before the one at index `checkpoint`.
    pub(super) fn remove_before(&mut self, checkpoint: u64) -> Result<(), StartError> {
        if let Some((record, _)) = self.index.locate(checkpoint)
            && let Some(first) = self.end.remove_before(record)?
        {
            self.index.forget_before(first);
        }
        Ok(())
    }

    /// Durably discards all entries, and makes the log continue after the position `base`. If `committed` is given, it
    /// becomes the first entry and is marked as committed.
    pub(super) fn reset(
        self,
        base: LogPosition,
        committed: Option<LogEntry>,
        options: JournalOptions,
    ) -> Result<(), StartError> {
        let vote = if base.term > self.state.term { 0 } else { self.state.vote };
        let state = HardState { term: self.state.term.max(base.term), vote, commit: base.index };
        let number = self.end.last_index().next();
        let mut records = vec![state.record(number, Some(Content::Reset(base)))];
        records.extend(committed.map(|entry| {
            HardState { commit: entry.index, ..state }
                .record(number.next(), Some(Content::Entry(entry)))
        }));
        Ok(journal::append_now(self.end, &records, options)?)
    }
}

/// Updates `index`, the map from Raft entries to journal records, with the `content` of the journal record `record`.
fn follow(
    index: Option<LogIndex>,
    content: Option<Content>,
    record: JournalIndex,
) -> Result<Option<LogIndex>, StartError> {
    let position = match content {
        None => return Ok(index),
        Some(Content::Reset(base)) => return Ok(Some(LogIndex::after(base))),
        Some(Content::Entry(entry)) => LogPosition { index: entry.index, term: entry.term },
    };
    match index {
        Some(mut index) if index.accepts(position.index) => {
            index.push(position, record);
            Ok(Some(index))
        }
        Some(index) if position.index > index.base().index => {
            Err(damaged(format!("entry {} follows entry {}", position.index, index.last().index)))
        }
        // The earlier entries were in segments that have been removed, so the log now starts just after this entry.
        Some(_) | None => Ok(Some(LogIndex::after(position))),
    }
}

fn read(
    index: &LogIndex,
    reader: &mut JournalReader,
    segments: &[SegmentStart],
    range: Range<u64>,
    bytes_max: usize,
) -> Result<Vec<LogEntry>, StartError> {
    let missing = || damaged(format!("entry {} is not in its record", range.start));
    let (record, last) = index.locate(range.start).ok_or_else(missing)?;
    let end = range.end.min(last + 1);
    let (mut entries, mut bytes) = (Vec::new(), 0);
    reader.read(segments, record, |payload| {
        let expected = range.start + entries.len() as u64;
        match RaftRecord::decode(payload).map(|record| record.content) {
            Ok(Some(Content::Entry(entry))) if entry.index == expected => {
                bytes += entry_bytes(&entry);
                entries.push(entry);
            }
            _ => return ControlFlow::Break(()),
        }
        if expected + 1 < end && bytes < bytes_max {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    if entries.is_empty() { Err(missing()) } else { Ok(entries) }
}

/// A request to keep the entries from `index` on, as long as the log fits in `segments_max` segments.
#[derive(Debug, Clone, Copy)]
pub(super) struct Need {
    pub(super) index: u64,
    pub(super) segments_max: usize,
}

/// The log of a running member, with its newest entries in memory.
pub(super) struct Log {
    index: LogIndex,
    state: HardState,
    cache: VecDeque<LogEntry>,
    cache_bytes: usize,
    cache_bytes_max: usize,
    journal: Arc<JournalWriter>,
    /// The oldest journal record still needed. Earlier records are removed, or about to be.
    first_record: JournalIndex,
    /// The last record that was handed to the journal.
    last_record: JournalIndex,
    reader: RefCell<JournalReader>,
    /// Woken when records become durable.
    wakeup: Arc<Wakeup>,
}

impl Log {
    /// Creates the running log. `tail` must hold every entry after `state.commit`.
    pub(super) fn new(
        index: LogIndex,
        state: HardState,
        reader: JournalReader,
        tail: Vec<LogEntry>,
        journal: Arc<JournalWriter>,
        cache_bytes_max: usize,
        wakeup: Arc<Wakeup>,
    ) -> Self {
        let cache_bytes = tail.iter().map(entry_bytes).sum();
        let last_record = journal.durable_index();
        let (cache, reader) = (tail.into(), RefCell::new(reader));
        let first_record = JournalIndex(0);
        Self {
            index,
            state,
            cache,
            cache_bytes,
            cache_bytes_max,
            journal,
            first_record,
            last_record,
            reader,
            wakeup,
        }
    }

    pub(super) const fn index(&self) -> &LogIndex {
        &self.index
    }

    pub(super) const fn state(&self) -> HardState {
        self.state
    }

    pub(super) const fn last_record(&self) -> JournalIndex {
        self.last_record
    }

    pub(super) fn durable_record(&self) -> JournalIndex {
        self.journal.durable_index()
    }

    /// Starts writing `state` and `entries` to the journal. Any existing entries at or after the first new entry's
    /// index are replaced.
    pub(super) fn append(
        &mut self,
        state: HardState,
        entries: Vec<LogEntry>,
    ) -> Result<(), JournalError> {
        self.state = state;
        let mut records = Vec::with_capacity(entries.len().max(1));
        for entry in entries {
            self.last_record = self.last_record.next();
            self.index.push(LogPosition { index: entry.index, term: entry.term }, self.last_record);
            while let Some(replaced) = self.cache.pop_back_if(|last| last.index >= entry.index) {
                self.cache_bytes -= entry_bytes(&replaced);
            }
            self.cache_bytes += entry_bytes(&entry);
            self.cache.push_back(entry.clone());
            records.push(state.record(self.last_record, Some(Content::Entry(entry))));
        }
        if records.is_empty() {
            self.last_record = self.last_record.next();
            records.push(state.record(self.last_record, None));
        }
        // If the write fails, the journal's thread stops the member.
        let wakeup = Arc::clone(&self.wakeup);
        self.journal.append(records, Box::new(move |_written| wakeup.wake()))
    }

    /// Returns entries from the start of `range`. It returns at least one, and stops once their total size reaches
    /// `bytes_max`. May read the disk.
    pub(super) fn entries(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StartError> {
        let cached_from = self.cache.front().map_or(u64::MAX, |first| first.index);
        if range.start < cached_from {
            let range = range.start..range.end.min(cached_from);
            let segments = self.journal.segments();
            return read(&self.index, &mut self.reader.borrow_mut(), &segments, range, bytes_max);
        }
        let places = (range.start - cached_from) as usize..(range.end - cached_from) as usize;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in self.cache.range(places) {
            entries.push(entry.clone());
            bytes += entry_bytes(entry);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    /// Shrinks the entry cache to its size limit, but never evicts an entry after index `settled`. All entries up to
    /// `settled` must be durable and committed.
    pub(super) fn evict(&mut self, settled: u64) {
        while self.cache_bytes > self.cache_bytes_max
            && let Some(oldest) = self.cache.pop_front_if(|oldest| oldest.index <= settled)
        {
            self.cache_bytes -= entry_bytes(&oldest);
        }
    }

    /// Whether entry `index` is stored before the newest segment.
    pub(super) fn spans_segments(&self, index: u64) -> bool {
        let record = self.index.locate(index).map_or(JournalIndex(0), |(record, _)| record);
        self.journal.segments()[1..].last().is_some_and(|(_, first)| record < *first)
    }

    /// Discards old entries. Returns the journal record before which segments can now be removed, or `None` if no more
    /// can.
    ///
    /// The entry at index `checkpoint` and all later ones are always kept. Older entries are kept as far as one of the
    /// `needs` of other members says.
    pub(super) fn compact(
        &mut self,
        checkpoint: u64,
        needs: impl IntoIterator<Item = Need>,
    ) -> Option<JournalIndex> {
        let segments = self.journal.segments();
        let (required, _) = self.index.locate(checkpoint)?;
        let first_kept = |need: Need| {
            let wanted =
                self.index.locate(need.index).map_or(JournalIndex(0), |(record, _)| record);
            let (_, allowed) = segments[segments.len().saturating_sub(need.segments_max.max(1))];
            wanted.max(allowed)
        };
        let needs = needs.into_iter().filter(|need| need.index <= checkpoint);
        let keep = needs.map(first_kept).fold(required, JournalIndex::min);
        let (_, first) = *segments[1..].iter().rfind(|(_, first)| *first <= keep)?;
        if first > self.first_record {
            self.index.forget_before(first);
            self.first_record = first;
            return Some(first);
        }
        None
    }
}
