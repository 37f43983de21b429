//! Tests that the log keeps entries and votes across restarts, truncations and the removal of segments.

use doldam_runtime::clock::SystemClock;
use doldam_runtime::disk::RealDisk;
use doldam_runtime::tasks::BackgroundTasks;

use super::*;

const BASE: LogPosition = LogPosition { index: 100, term: 1 };

fn options() -> JournalOptions {
    JournalOptions { segment_bytes: 16 << 10, ..JournalOptions::default() }
}

fn scan(dir: &Path) -> Result<StoredLog, StartError> {
    StoredLog::scan(&(Arc::new(RealDisk) as Arc<dyn Disk>), dir, true)
}

fn new_directory() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join(LOG_DIR)).unwrap();
    scan(dir.path()).unwrap().reset(BASE, None, options()).unwrap();
    dir
}

fn entries(indexes: Range<u64>, term: u64) -> Vec<LogEntry> {
    let entry = |index| LogEntry { index, term, kind: 1, data: format!("{index:0200}").into() };
    indexes.map(entry).collect()
}

/// Runs `write` on a log without a cache, and returns once everything is durable.
async fn running(dir: &Path, write: impl AsyncFnOnce(&mut Log)) {
    let StoredLog { index, state, end, reader } = scan(dir).unwrap();
    let (clock, tasks) = (Arc::new(SystemClock::default()), BackgroundTasks::default());
    let (journal, commit_loop, _keeper) =
        journal::start(end, Epoch(state.term), options(), clock, Box::new(|_| {})).unwrap();
    tasks.spawn_thread("journal", move || commit_loop.run().unwrap()).unwrap();
    let mut log = Log::new(index, state, reader, Vec::new(), Arc::new(journal), 0, Arc::default());
    write(&mut log).await;
    drop(log);
    tasks.finish().await;
}

async fn sync(log: &mut Log) {
    while log.durable_record() < log.last_record() {
        log.wakeup.wait(std::time::Duration::from_mins(1)).await;
    }
    log.evict(u64::MAX);
}

fn all(mut read: impl FnMut(Range<u64>) -> Vec<LogEntry>, range: Range<u64>) -> Vec<LogEntry> {
    let mut found = Vec::new();
    while range.start + (found.len() as u64) < range.end {
        found.extend(read(range.start + found.len() as u64..range.end));
    }
    found
}

#[tokio::test]
async fn a_later_entry_replaces_the_end_of_the_log() {
    let dir = new_directory();
    let expected = [entries(101..180, 2), entries(180..190, 4)].concat();
    let last = HardState { term: 4, vote: 9, commit: 185 };
    running(dir.path(), async |log| {
        log.append(HardState { term: 2, vote: 7, commit: 150 }, entries(101..300, 2)).unwrap();
        log.append(HardState { term: 3, vote: 8, commit: 150 }, Vec::new()).unwrap();
        log.append(last, entries(180..190, 4)).unwrap();
        assert_eq!(
            all(|range| log.entries(range, 1000).unwrap(), 101..190),
            expected,
            "from memory"
        );
        sync(log).await;
        assert_eq!(all(|range| log.entries(range, 1000).unwrap(), 101..190), expected, "from disk");
    })
    .await;
    let mut stored = scan(dir.path()).unwrap();
    assert_eq!((stored.state, stored.index.last()), (last, LogPosition { index: 189, term: 4 }));
    assert_eq!(all(|range| stored.entries(range, 1000).unwrap(), 101..190), expected);
}

#[tokio::test]
async fn removing_segments_keeps_the_vote_the_checkpoint_and_what_a_member_needs() {
    let dir = new_directory();
    let state = HardState { term: 2, vote: 7, commit: 599 };
    running(dir.path(), async |log| {
        log.append(state, entries(101..600, 2)).unwrap();
        sync(log).await;
        let need = |index, segments_max| Need { index, segments_max };
        assert_eq!(log.compact(500, [need(0, 100)]), None, "a member needs everything");
        log.compact(500, [need(0, 1), need(300, 100)]).unwrap();
        assert!((200..=300).contains(&log.index().base().index));
        let record = log.compact(500, [need(300, 1)]).unwrap();
        assert!((400..=500).contains(&log.index().base().index), "the limit wins");
        assert!(log.journal.remove_before(record).unwrap() > 0);
    })
    .await;
    let mut stored = scan(dir.path()).unwrap();
    assert_eq!(
        (stored.state, stored.index.term(500), stored.index.term(300)),
        (state, Some(2), None)
    );
    assert_eq!(all(|range| stored.entries(range, 1000).unwrap(), 501..600), entries(501..600, 2));
}

#[tokio::test]
async fn a_reset_keeps_a_vote_only_within_its_term() {
    let dir = new_directory();
    let state = HardState { term: 5, vote: 7, commit: 100 };
    running(dir.path(), async |log| log.append(state, entries(101..300, 2)).unwrap()).await;
    for (index, term, expected) in [(200, 4, (5, 7)), (250, 6, (6, 0))] {
        let base = LogPosition { index, term };
        scan(dir.path()).unwrap().reset(base, None, options()).unwrap();
        let StoredLog { index, state, .. } = scan(dir.path()).unwrap();
        assert_eq!((index.base(), index.last(), (state.term, state.vote)), (base, base, expected));
    }
}

#[test]
fn a_record_never_claims_a_commit_beyond_its_entry() {
    let content = entries(7..8, 2).pop().map(Content::Entry);
    let record = HardState { term: 2, vote: 1, commit: 9 }.record(JournalIndex(1), content);
    assert_eq!(RaftRecord::decode(record.payload).unwrap().commit, 7);
}
