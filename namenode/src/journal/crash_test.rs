//! Property tests that run random appends, failures and crashes on a journal, and compare it with a plain list of the
//! appended records.

use std::sync::Arc;

use doldam_proto::id::JournalIndex;
use doldam_runtime::random::SeededRandom;
use doldam_test_support::disk::{SimDisk, SyncFailure};
use proptest::prelude::*;

use super::record::Record;
use super::test_journal::{DIR, read_all, record_of, segment_path, small, start_small, start_with};
use super::{CommitLoop, JournalOptions, JournalWriter};

#[derive(Debug, Clone)]
enum Step {
    /// Appends a batch with these payload lengths.
    Append(Vec<usize>),
    Mark,
    /// Sets the segment size, which takes effect at the next restart.
    Configure(u64),
    /// Removes the segments before this percentage of the acknowledged records.
    Remove(u64),
    /// Appends a batch during which a write or sync fails, and then the machine crashes.
    CrashInAppend {
        batch: Vec<usize>,
        after_syncs: u64,
        fault: SyncFailure,
        seed: u64,
    },
    /// The machine crashes between batches.
    Crash {
        seed: u64,
    },
    /// Like `CrashInAppend`, but only the process dies, so its unsynced writes can still be read.
    DieInAppend {
        batch: Vec<usize>,
        after_syncs: u64,
    },
}

fn batch() -> impl Strategy<Value = Vec<usize>> {
    let payload_bytes = prop_oneof![3 => 0..200_usize, 1 => 200..1800_usize];
    prop::collection::vec(payload_bytes, 1..3)
}

/// Generates the number of syncs before the failure. Usually the batch's own sync fails, and otherwise one that starts
/// a new segment.
fn after_syncs() -> impl Strategy<Value = u64> {
    prop_oneof![2 => Just(0), 1 => 1..5_u64]
}

fn fault() -> impl Strategy<Value = SyncFailure> {
    prop_oneof![3 => Just(SyncFailure::Power), 1 => Just(SyncFailure::Medium)]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => batch().prop_map(Step::Append),
        2 => Just(Step::Mark),
        1 => (2..5_u64).prop_map(|pages| Step::Configure(pages * 4096)),
        1 => (0..=100_u64).prop_map(Step::Remove),
        4 => (batch(), after_syncs(), fault(), any::<u64>()).prop_map(
            |(batch, after_syncs, fault, seed)| {
                Step::CrashInAppend { batch, after_syncs, fault, seed }
            }
        ),
        2 => any::<u64>().prop_map(|seed| Step::Crash { seed }),
        2 => (batch(), after_syncs())
            .prop_map(|(batch, after_syncs)| Step::DieInAppend { batch, after_syncs }),
    ]
}

/// A journal under test, and a model of its expected contents.
struct World {
    disk: Arc<SimDisk>,
    writer: JournalWriter,
    commit_loop: CommitLoop,
    /// All appended records that a replay may find.
    appended: Vec<Record>,
    /// How many of the `appended` records were acknowledged, and so must be found.
    acknowledged: usize,
    /// The index of the first record that is still needed.
    from: u64,
    /// The segment size for the next restart.
    segment_bytes: u64,
}

impl World {
    fn new() -> Self {
        let disk = SimDisk::with_directory(DIR);
        let (_, end) = read_all(&disk, 1).unwrap();
        let (writer, commit_loop, _) = start_small(end).unwrap();
        let (appended, segment_bytes) = (Vec::new(), small().segment_bytes);
        Self { disk, writer, commit_loop, appended, acknowledged: 0, from: 1, segment_bytes }
    }

    fn append(&mut self, batch: &[usize]) {
        let first = self.appended.len() as u64 + 1;
        let batch: Vec<Record> =
            (first..).zip(batch).map(|(index, bytes)| record_of(index, *bytes)).collect();
        let result = self.commit_loop.appender.append(&batch);
        self.appended.extend(batch);
        if result.is_ok() {
            self.acknowledged = self.appended.len();
        }
    }

    fn remove(&mut self, percent: u64) {
        let before = 1 + self.acknowledged as u64 * percent / 100;
        self.from = self.from.max(before);
        self.writer.remove_before(JournalIndex(before)).unwrap();
    }

    /// Reopens the journal as a new process would, and compares its records with the model.
    fn restart(&mut self, disk: Arc<SimDisk>) {
        self.disk = disk;
        let skipped = self.from as usize - 1;
        let (found, end) = read_all(&self.disk, self.from).unwrap();
        let total = skipped + found.len();
        assert!(total >= self.acknowledged, "{total} of {} acknowledged", self.acknowledged);
        assert!(total <= self.appended.len(), "records out of nowhere");
        assert!(found == self.appended[skipped..total], "other records than were appended");
        assert_eq!(end.last_index(), JournalIndex(total as u64));
        // Replayed records may be served to clients, so they must survive a crash even if nothing more is written.
        let again = self.disk.after_crash(&SeededRandom::new(total as u64));
        assert!(read_all(&again, self.from).unwrap().0 == found, "found once and lost after");
        self.appended.truncate(total);
        self.acknowledged = total;
        let options = JournalOptions { segment_bytes: self.segment_bytes, ..small() };
        let (writer, commit_loop, _) = start_with(end, options).unwrap();
        (self.writer, self.commit_loop) = (writer, commit_loop);
    }

    fn crash(&mut self, seed: u64) {
        self.restart(self.disk.after_crash(&SeededRandom::new(seed)));
    }

    fn run(&mut self, step: Step) {
        match step {
            Step::Append(batch) => self.append(&batch),
            Step::Mark => self.commit_loop.appender.mark().unwrap(),
            Step::Configure(bytes) => self.segment_bytes = bytes,
            Step::Remove(percent) => self.remove(percent),
            Step::CrashInAppend { batch, after_syncs, fault, seed } => {
                self.disk.fail_after_syncs(after_syncs, fault);
                self.append(&batch);
                self.crash(seed);
            }
            Step::Crash { seed } => self.crash(seed),
            Step::DieInAppend { batch, after_syncs } => {
                self.disk.fail_after_syncs(after_syncs, SyncFailure::Medium);
                self.append(&batch);
                self.disk.heal();
                self.restart(Arc::clone(&self.disk));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(doldam_test_support::cases(1000)))]

    #[test]
    fn replay_after_a_crash_finds_every_acknowledged_record_and_no_spurious_ones(
        steps in prop::collection::vec(step(), 1..40),
        seed in any::<u64>(),
    ) {
        let mut world = World::new();
        for step in steps {
            world.run(step);
        }
        world.crash(seed);
    }
}

#[test]
fn a_record_read_after_a_failed_sync_survives_the_next_crash() {
    let mut world = World::new();
    world.append(&[50]);
    world.disk.fail_after_syncs(0, SyncFailure::Medium);
    world.append(&[60]);
    assert_eq!(world.acknowledged, 1);
    world.disk.heal();
    world.restart(Arc::clone(&world.disk));
    assert_eq!(world.acknowledged, 2, "the process that died had written it");
    world.crash(1);
}

#[test]
fn a_segment_that_was_never_finished_is_forgotten() {
    let mut world = World::new();
    world.append(&[1200, 1200]);
    // Preallocating the next segment succeeds, but the failure comes before it is renamed into place.
    world.disk.fail_after_syncs(1, SyncFailure::Power);
    world.append(&[1200, 1200]);
    assert_eq!(world.acknowledged, 2);
    world.disk.heal();
    world.restart(Arc::clone(&world.disk));
    assert_eq!(world.disk.paths(), [segment_path(1)]);
    world.append(&[1200, 1200]);
    world.crash(7);
    assert_eq!(world.acknowledged, 4);
}
