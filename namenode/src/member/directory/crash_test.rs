//! Tests that cut the power at every disk operation of a conversion, a snapshot installation and a recovery.

use std::ops::{Bound, ControlFlow};

use doldam_proto::id::JournalIndex;
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change as Command;
use doldam_proto::wire::raft_record::Content;
use doldam_proto::wire::{self, LogPosition, MkdirCommand};
use doldam_runtime::disk::RealDisk;
use doldam_runtime::disk::unreliable::{Bytes, Fault, Names, UnreliableDisk};
use doldam_runtime::tasks::BackgroundTasks;
use prometheus_client::registry::Registry;
use tempfile::TempDir;

use super::*;
use crate::driver::Driver;
use crate::engine::namespace::{apply, view};
use crate::engine::tables::{Table, Tables, WriteSet};
use crate::journal::{self, JournalOptions};
use crate::member::log::HardState;
use crate::member::recovery::recover_with;
use crate::member::{identity, replay};
use crate::metrics::Metrics;
use crate::store::StoreBuilder;
use crate::verify::verify;

const VOTE: (u64, u64) = (9, 77);
const SNAPSHOT: LogPosition = LogPosition { index: 500, term: 3 };

fn options(dir: &Path) -> DriverOptions {
    let journal = JournalOptions { segment_bytes: 16 << 10, ..JournalOptions::default() };
    DriverOptions { journal, ..DriverOptions::new(dir) }
}

fn real() -> Arc<dyn Disk> {
    Arc::new(RealDisk)
}

fn mkdir(path: &str) -> Command {
    Command::Mkdir(MkdirCommand {
        path: path.to_owned(),
        parents: false,
        permissions: None,
        masked_bits: 0,
    })
}

fn has(tables: &dyn Tables, path: &str) -> bool {
    view::stat_if_exists(tables, &FsPath::parse(path).unwrap()).unwrap().is_some()
}

fn convert_on(disk: Arc<dyn Disk>, dir: &Path) -> Result<(), StartError> {
    let cluster = crate::directory::identity::read(&RealDisk, dir).unwrap().unwrap().cluster;
    convert(&Seams { disk, ..Seams::system() }, &options(dir), cluster, "nn:1".to_owned())
}

fn open_member(dir: &Path) -> Opened {
    open(&real(), &options(dir), &identity::complete(&real(), dir).unwrap()).unwrap()
}

/// Runs a lone namenode on `dir`, and creates `path` in its namespace.
async fn run_alone(dir: &Path, path: &str) {
    let tasks = BackgroundTasks::default();
    let metrics = Metrics::register(&mut Registry::default());
    let driver =
        Driver::start(options(dir), Seams::system(), &tasks, Arc::new(metrics)).await.unwrap();
    driver.propose(None, mkdir(path)).await.unwrap();
    tasks.finish().await;
}

async fn lone_directory() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    run_alone(dir.path(), "/old").await;
    dir
}

/// Returns the directory of a member that has voted, and whose log has an uncommitted entry that creates `/tail`.
async fn member_directory() -> TempDir {
    let dir = lone_directory().await;
    convert_on(real(), dir.path()).unwrap();
    let Opened { store, log, .. } = open_member(dir.path());
    let command = wire::Command { change: Some(mkdir("/tail")), ..wire::Command::default() };
    let data =
        replay::command_data(&command.encode_to_vec(), &apply(&store, &command).unwrap().changes);
    let entry = LogEntry { index: log.state.commit + 1, term: 1, kind: Kind::Command.into(), data };
    let state = HardState { term: VOTE.0, vote: VOTE.1, ..log.state };
    let record = state.record(log.end.last_index().next(), Some(Content::Entry(entry)));
    journal::append_now(log.end, &[record], options(dir.path()).journal).unwrap();
    dir
}

fn copy_tree(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy_tree(&entry.path(), &to.join(entry.file_name()));
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

/// Runs `step` repeatedly, each time on a fresh copy of the directory `template`, and calls `check` after each run.
/// Each run loses power at a different disk write, or after the last write.
async fn crash_everywhere(
    template: &Path,
    step: impl Fn(Arc<dyn Disk>, &Path) -> Result<(), StartError>,
    check: impl AsyncFn(&Path),
) {
    for at in 0.. {
        let mut has_crashed = false;
        for names in [Names::Synced, Names::Kept] {
            let dir = tempfile::tempdir().unwrap();
            copy_tree(template, dir.path());
            let disk = UnreliableDisk::over(dir.path()).unwrap();
            disk.plan(Fault::Crash { at });
            let result = step(Arc::new(disk.clone()), dir.path());
            has_crashed = disk.has_crashed();
            assert!(has_crashed || result.is_ok(), "{result:?}");
            disk.lose_power(names, Bytes::Synced).unwrap();
            check(dir.path()).await;
        }
        if !has_crashed {
            return assert!(at > 10, "the step changes the disk");
        }
    }
}

#[tokio::test]
async fn a_conversion_leaves_a_lone_namenode_or_a_member() {
    let template = lone_directory().await;
    crash_everywhere(template.path(), convert_on, async |dir| {
        if identity::read(&RealDisk, dir).unwrap().is_none() {
            run_alone(dir, "/new").await;
            convert_on(real(), dir).unwrap();
        }
        let opened = open_member(dir);
        assert!(has(&opened.store, "/old"));
        assert_eq!(opened.membership.members.len(), 1);
        assert!(!dir.join(JOURNAL_DIR).exists());
    })
    .await;
}

#[tokio::test]
async fn an_installation_keeps_the_vote_and_either_the_log_or_the_snapshot() {
    let template = member_directory().await;
    let Opened { store, .. } = open_member(template.path());
    let mut records = WriteSet::new(&store);
    for table in Table::ALL {
        let mut copy = |key: &[u8], value: &[u8]| {
            records.put(table, key, value.to_vec());
            ControlFlow::Continue(())
        };
        store.scan(table, Bound::Unbounded, &mut copy).unwrap();
    }
    meta::put_term(&mut records, SNAPSHOT.term);
    recreate(&RealDisk, template.path(), SNAPSHOT_DIR).unwrap();
    let index = JournalIndex(SNAPSHOT.index);
    let mut builder =
        StoreBuilder::create(&real(), &template.path().join(SNAPSHOT_DIR), index).unwrap();
    let records = records.into_changes().into_entries();
    let records = records
        .map(|(table, key, change)| (table, key.to_vec().into(), change.value().unwrap().clone()));
    builder.add(records.collect()).unwrap();
    drop((builder.finish().unwrap(), store));
    let resume = |disk: Arc<dyn Disk>, dir: &Path| {
        install(&disk, &options(dir), &identity::read(&RealDisk, dir)?.unwrap()).map(drop)
    };
    crash_everywhere(template.path(), resume, async |dir| {
        if identity::read(&RealDisk, dir).unwrap().unwrap().state == State::Installing {
            resume(real(), dir).unwrap();
        }
        let Opened { store, log, tail, .. } = open_member(dir);
        assert_eq!((log.state.term, log.state.vote), VOTE);
        assert!(has(&store, "/old"));
        assert!((position_of(&store).unwrap() == SNAPSHOT) != (tail.len() == 1), "{tail:?}");
    })
    .await;
}

#[tokio::test]
async fn a_recovery_keeps_uncommitted_entries_and_never_leaves_them_to_a_member() {
    let template = member_directory().await;
    let recover = |disk: Arc<dyn Disk>, dir: &Path| recover_with(&disk, &options(dir)).map(drop);
    crash_everywhere(template.path(), recover, async |dir| {
        if let Some(identity) = identity::read(&RealDisk, dir).unwrap() {
            assert!(identity.state == State::Recovering || !has(&open_member(dir).store, "/tail"));
            recover(real(), dir).unwrap();
        }
        run_alone(dir, "/new").await;
        let verified = verify(&real(), dir).unwrap();
        assert!(["/old", "/tail", "/new"].iter().all(|path| has(&verified.store, path)));
        assert!(dir.join(crate::directory::RECOVERED_FILE).exists());
    })
    .await;
}

#[tokio::test]
async fn a_member_without_its_log_or_its_store_is_damaged() {
    for lost in [LOG_DIR, STORE_DIR] {
        let dir = member_directory().await;
        recreate(&RealDisk, dir.path(), lost).unwrap();
        let identity = identity::complete(&real(), dir.path()).unwrap();
        let error = open(&real(), &options(dir.path()), &identity).err().unwrap();
        assert!(error.is_damage(), "{error}");
    }
}
