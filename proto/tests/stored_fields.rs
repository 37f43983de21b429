//! Fails if a stored message gains a field that release 0.1.2 would ignore or drop, without a decision about it.
//!
//! Such a field usually needs a new format version (`namenode/src/engine/records/format.rs`).

use std::collections::{BTreeMap, BTreeSet};

/// The type, number and target type of every field and enum value.
const FIELDS: &str = include_str!(concat!(env!("OUT_DIR"), "/fields.txt"));
/// The stored types of release 0.1.2, each with its numbers. Do not edit it.
const BASELINE: &str = include_str!("stored_fields.txt");
/// The stored messages that are neither named `...Record` nor part of another.
const ROOTS: &str = "Command ErasurePolicy FailureDomains FileHold KerberosSettings Lifecycle Membership ProxyRule \
                     SkippedBlocks UserUsage";

/// The later fields. Each has the format version that its first use raises, or the reason why it needs none.
const ADDED: &[(&str, u32, &str)] = &[
    ("IdentityRecord", 7, "each grant sets it again"),
    ("SecurityRecord", 7, "format 5"),
    ("SecurityCommand", 18, "format 5"),
    ("EnrollServer", 4, "format 5"),
    ("ClockHistory", 1, "format 5"),
    ("ClockSpan", 1, "format 5"),
    ("ClockSpan", 2, "format 5"),
    ("ClockSpan", 3, "format 5"),
    ("ClockSpan", 4, "format 5"),
    ("ClockSpan", 5, "format 5"),
    ("Command", 81, "format 5"),
    ("Command", 82, "format 5"),
    ("LifecycleRule", 19, "only affects how an empty prefix is shown"),
    ("NoteGenerationCommand", 1, "format 5"),
    ("NoteGenerationCommand", 2, "format 5"),
    ("Lifecycle", 3, "only responses have it"),
    ("FormatCommand", 2, "format 5"),
    ("NewAccess", 7, "format 5"),
    ("NewAccess", 8, "format 5"),
    ("NewAccess", 9, "format 5"),
    ("SetNodeModeCommand", 9, "format 5"),
    ("InodeRecord", 32, "format 5"),
    ("EntryCommand", 7, "format 5"),
    ("EntryRelink", 1, "format 5"),
    ("EntryRelink", 2, "format 5"),
    ("EntryRelink", 3, "format 5"),
    ("EntryRelink", 4, "format 5"),
    ("EntryRelink", 11, "format 5"),
    ("RequestId", 4, "format 5"),
    ("InodeRecord", 33, "format 5"),
    ("CountersRecord", 37, "format 5"),
    ("Command", 83, "format 5"),
    ("Command", 84, "format 5"),
    ("Command", 85, "format 5"),
    ("Command", 86, "format 5"),
    ("Command", 87, "format 5"),
    ("RequestId", 5, "it only refuses a command, and the journal has no refused ones"),
    ("PendingWrite", 22, "format 5"),
    ("ObjectStart", 4, "format 5"),
    ("CompleteCommand", 5, "format 5"),
    ("FileRecord", 13, "only S3 versions have it, which need format 5"),
    (
        "SnapshotRecord",
        7,
        "an older release only lets more users delete the snapshot, as it always did",
    ),
    ("SnapshotRecord", 8, "format 5"),
    ("SnapshotRecord", 9, "format 5"),
    ("SnapshotRecord", 10, "format 5"),
    ("EntryCommand", 8, "format 5"),
    ("CountersRecord", 38, "format 5"),
    ("DirectoryTotals", 12, "format 5"),
    ("InodeRecord", 34, "format 5"),
    ("InodeRecord", 35, "format 5"),
    ("LifecycleRule", 20, "format 5"),
    ("LifecycleRule", 21, "only has an effect together with field 20"),
    ("ObjectAttributes", 4, "format 5"),
    ("ObjectCommand", 12, "format 5"),
    ("ObjectCommand", 13, "format 5"),
    ("BucketSettings", 4, "only responses have it"),
    ("FlushCommand", 7, "it only refuses a command, and the journal has no refused ones"),
];

/// The later types that need format 5 as a whole, each with its numbers.
const ADDED_TYPES: &str = "\
AgeHistoryCommand 1 2 3 4 5 6
DiskEncryption 1 2 3
DiskEncryption.Stage 0 1 2
Ending 1 2 3 4 5
EntryRestore 1 2 3 4
Era 1 2
ErasRecord 1
HistoryCommand 1 2 3 4
ClockReading 1 2
PastAccess 1 2 3 4
PastCause 0 1 2 3 4 5
PastCounters 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16
PastRecord 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15
BeginPatchCommand 1 2 3 4 5 6
PatchedFile 1 2 3 4
LockFence 1 2
LockRange 1 2 3
LockRecord 1 2 3
SetLocksCommand 1 2 3 4
PurgeRows 1
RowId 1 2
ScheduleRecord 1 2 3 4
SnapshotCommand 1 2 3 4 5
SnapshotLock 1 2
SnapshotPeriod 0 1 2 3
Stamps 1 2 3 4 5 6 7 8 9
DefaultRetention 1 2 3
EnableLocks 1
Noncurrent 1 2 3 4 5 6
ObjectLock 1 2
ObjectVersion 1 2 3 4
Retention 1 2
SetRetention 1
VersionCommand 1 2 3 4 5 6 7 8
Versioning 1 2 3 4
VersioningCommand 1 2";

fn stored_fields() -> BTreeSet<(&'static str, u32)> {
    let mut types = BTreeMap::<&str, Vec<(u32, &str)>>::new();
    for line in FIELDS.lines() {
        let [name, number, target] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        types.entry(name).or_default().push((number.parse().expect("a number"), target));
    }
    let mut pending: Vec<&str> = ROOTS.split(' ').collect();
    assert!(pending.iter().all(|root| types.contains_key(root)), "a stored message was renamed");
    pending.extend(types.keys().filter(|name| name.ends_with("Record")));
    let mut stored = BTreeSet::new();
    while let Some(name) = pending.pop() {
        for (number, target) in types.remove(name).unwrap_or_default() {
            stored.insert((name, number));
            pending.push(target);
        }
    }
    stored
}

#[test]
fn every_new_stored_field_has_a_format_version_or_a_reason() {
    let mut known: BTreeSet<_> = ADDED.iter().map(|(name, number, _)| (*name, *number)).collect();
    for line in BASELINE.lines().chain(ADDED_TYPES.lines()) {
        let (name, numbers) = line.split_once(' ').unwrap();
        known.extend(numbers.split(' ').map(|number| (name, number.parse().unwrap())));
    }
    let stored = stored_fields();
    let new: Vec<_> = stored.difference(&known).collect();
    assert!(
        new.is_empty(),
        "raise the format version with their first use, and list them in ADDED: {new:?}"
    );
    let lost: Vec<_> = known.difference(&stored).collect();
    assert!(lost.is_empty(), "stored data has these fields: {lost:?}");
}
