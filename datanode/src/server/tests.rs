//! Tests starting a complete datanode from its data directories, without a namenode.

use std::time::Duration;

use doldam_runtime::disk::RealDisk;

use super::*;
use crate::testing::cluster::{LONG, key};
use crate::testing::{Operation, UnreliableDisk, bytes, files, open_store, store_block};

fn config(dirs: &[&tempfile::TempDir]) -> DatanodeConfig {
    DatanodeConfig {
        dirs: dirs.iter().map(|dir| dir.path().into()).collect(),
        listen: "127.0.0.1:0".to_owned(),
        // Nothing listens at this address, so the datanode keeps retrying.
        namenodes: vec!["127.0.0.1:1".to_owned()],
        data_threads: 1,
        ..Default::default()
    }
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir().unwrap()
}

fn with_replica(content: &[u8]) -> tempfile::TempDir {
    let dir = temp_dir();
    let store = open_store(Arc::new(RealDisk), &[dir.path()]);
    store_block(&store, key(1), content, true);
    dir
}

/// Gives the second data directory the identity of the first.
fn same_node(first: &tempfile::TempDir, second: &tempfile::TempDir) {
    std::fs::copy(first.path().join("VERSION"), second.path().join("VERSION")).unwrap();
}

async fn opened(dirs: &[&tempfile::TempDir]) -> Arc<BlockStore> {
    open_store_of(&config(dirs)).await
}

async fn open_store_of(config: &DatanodeConfig) -> Arc<BlockStore> {
    try_open(config, &Seams::system()).await.unwrap()
}

async fn try_open(
    config: &DatanodeConfig,
    seams: &Seams,
) -> Result<Arc<BlockStore>, DatanodeError> {
    let (opened, _) = open_directories(config, seams).await?;
    Ok(super::open_store(config, seams, opened, &Arc::new(DiskKeys::new(config, seams))).await?.0)
}

fn data_file(dir: &tempfile::TempDir, length: usize) -> PathBuf {
    dir.path().join(format!("blocks/01/0000000000000001_1_{length}.data"))
}

#[tokio::test]
async fn it_starts_without_a_namenode_and_stops_cleanly() {
    let tasks = BackgroundTasks::default();
    let dir = temp_dir();
    let http = Some("127.0.0.1:0".to_owned());
    let config = DatanodeConfig { http, ..config(&[&dir]) };
    let handle = run(config, Seams::system(), &tasks).await.unwrap();
    assert_eq!((handle.cluster(), handle.failure()), (None, None));
    assert_eq!(handle.local_addr(), handle.advertised_addr());
    assert!(handle.http_addr().is_some());
    tasks.shutdown(LONG).await.unwrap();
}

#[tokio::test]
async fn startup_errors_name_their_cause() {
    let tasks = BackgroundTasks::default();
    let dir = temp_dir();
    let refused = run(DatanodeConfig::default(), Seams::system(), &tasks).await.unwrap_err();
    assert!(matches!(refused, DatanodeError::Setting(_)), "{refused}");
    let taken = run(config(&[&dir]), Seams::system(), &tasks).await.unwrap();
    let again = run(config(&[&dir]), Seams::system(), &tasks).await.unwrap_err();
    assert!(
        matches!(&again, DatanodeError::Directory { source: DirectoryError::InUse, .. }),
        "{again}"
    );
    let listen = taken.local_addr().to_owned();
    let other = temp_dir();
    let refused =
        run(DatanodeConfig { listen, ..config(&[&other]) }, Seams::system(), &tasks).await;
    assert!(matches!(refused, Err(DatanodeError::Listen { .. })));
    tasks.shutdown(LONG).await.unwrap();
}

#[tokio::test]
async fn corrupt_duplicates_in_two_directories_are_removed_together() {
    let content = bytes(1000);
    let drop_them =
        |store: &Arc<BlockStore>| assert!(store.replicas.drop_bad_replica(key(1)).unwrap());
    let replace_them = |store: &Arc<BlockStore>| store_block(store, key(1), &bytes(1000), true);
    for let_go in [&drop_them as &dyn Fn(&Arc<BlockStore>), &replace_them] {
        let (first, second) = (with_replica(&content), with_replica(&content));
        same_node(&first, &second);
        for dir in [&first, &second] {
            std::fs::remove_file(data_file(dir, 1000).with_extension("side")).unwrap();
        }
        let store = opened(&[&first, &second]).await;
        let bad = |dir: &tempfile::TempDir| {
            files(dir.path()).iter().any(|it| it.starts_with("quarantine/0000000000000001_1_"))
        };
        assert!(bad(&first) && bad(&second));
        let_go(&store);
        assert!(!bad(&first) && !bad(&second));
    }
}

#[tokio::test]
async fn one_of_two_good_duplicates_in_two_directories_is_removed() {
    let (one, two) = (with_replica(&bytes(500)), with_replica(&bytes(500)));
    same_node(&one, &two);
    let store = opened(&[&one, &two]).await;
    assert!(store.replicas.verify(key(1), None).is_ok());
    assert!(data_file(&one, 500).exists() && !data_file(&two, 500).exists());
}

#[tokio::test]
async fn of_two_copies_the_one_on_stable_storage_is_kept() {
    let (one, two) = (temp_dir(), with_replica(&bytes(500)));
    let store = open_store(Arc::new(RealDisk), &[one.path()]);
    store_block(&store, key(1), &bytes(500), false);
    drop(store);
    same_node(&one, &two);
    let store = opened(&[&one, &two]).await;
    assert!(store.replicas.verify(key(1), None).is_ok());
    assert!(!data_file(&one, 500).exists() && data_file(&two, 500).exists());
}

#[tokio::test]
async fn an_unsynced_duplicate_of_a_corrupt_replica_is_synced_and_not_reported_as_corrupt() {
    let (one, two) = (with_replica(&bytes(500)), temp_dir());
    std::fs::remove_file(data_file(&one, 500).with_extension("side")).unwrap();
    store_block(&open_store(Arc::new(RealDisk), &[two.path()]), key(1), &bytes(500), false);
    same_node(&one, &two);
    let store = opened(&[&one, &two]).await;
    assert_eq!(store.map.find(key(1)).unwrap().state, ReplicaState::Unsynced);
    let events = store.reports.take(Duration::ZERO, 10).events;
    assert!(events.is_empty(), "{events:?}");
    store.deferred_syncs.sync_all_deferred();
    assert_eq!(store.map.find(key(1)).unwrap().state, ReplicaState::Final);
}

#[tokio::test]
async fn of_a_damaged_and_a_good_copy_the_good_one_is_kept() {
    let (one, two) = (with_replica(&bytes(500)), with_replica(&bytes(500)));
    same_node(&one, &two);
    std::fs::write(data_file(&one, 500), vec![0; 500]).unwrap();
    let store = opened(&[&one, &two]).await;
    assert!(store.replicas.verify(key(1), None).is_ok());
    assert!(!data_file(&one, 500).exists() && data_file(&two, 500).exists());
    drop(store);
    // Restart with the directories in reverse order: the good replica is still served.
    let store = opened(&[&two, &one]).await;
    assert!(store.replicas.verify(key(1), None).is_ok());
}

/// Creates two data directories of one datanode. The first has a replica, and the second an abandoned open copy of the
/// same block.
fn with_left(content: &[u8], sync: bool) -> (tempfile::TempDir, tempfile::TempDir, PathBuf) {
    let (first, second) = (temp_dir(), temp_dir());
    let store = open_store(Arc::new(RealDisk), &[first.path()]);
    store_block(&store, key(1), content, sync);
    drop(open_store(Arc::new(RealDisk), &[second.path()]));
    same_node(&first, &second);
    let left = second.path().join("writing/0000000000000001_1@0.data");
    std::fs::write(&left, content).unwrap();
    (first, second, left)
}

#[tokio::test]
async fn an_abandoned_open_block_is_deleted_once_its_replica_is_durable() {
    let content = bytes(100);
    let (first, second, left) = with_left(&content, true);
    drop(opened(&[&first, &second]).await);
    assert!(!left.exists());

    let (first, second, left) = with_left(&content, false);
    let store = opened(&[&first, &second]).await;
    assert!(left.exists(), "its bytes may be the last if the power goes now");
    store.deferred_syncs.sync_all_deferred();
    assert!(!left.exists());
    store.replicas.verify(key(1), None).unwrap();
}

#[tokio::test]
async fn an_abandoned_open_block_is_kept_if_its_replica_is_corrupt() {
    let content = bytes(100);
    let (first, second, left) = with_left(&content, true);
    std::fs::write(data_file(&first, 100), [&content[..99], &[!content[99]]].concat()).unwrap();
    let store = opened(&[&first, &second]).await;
    assert!(left.exists());
    assert!(store.map.lock().open.get(key(1)).is_some());
}

#[tokio::test]
async fn a_thousand_replicas_are_found_from_their_names() {
    let dir = temp_dir();
    {
        let store = open_store(Arc::new(RealDisk), &[dir.path()]);
        for block in 1..=1000 {
            store_block(&store, key(block), &bytes(10), false);
        }
    }
    let store = opened(&[&dir]).await;
    assert_eq!(store.map.lock().inventory.len(), 1000);
    assert!(!store.reports.take(Duration::ZERO, 10).events.iter().any(|_| true));
}

#[tokio::test]
async fn a_broken_disk_is_passed_over_and_the_others_are_served() {
    let (one, two) = (with_replica(&bytes(500)), temp_dir());
    let disk = UnreliableDisk::untracked();
    drop(opened(&[&one, &two]).await);
    let dead = two.path().file_name().unwrap().to_string_lossy().into_owned();
    for (operation, block) in [(Operation::List, 2), (Operation::Read, 3)] {
        let path: &'static str = dead.clone().leak();
        disk.fail(operation, path, 5);
        let seams = Seams { disk: disk.handle(), ..Seams::system() };
        let store = try_open(&config(&[&one, &two]), &seams).await.unwrap();
        let failed: Vec<bool> = store.disks.volumes().iter().map(|it| it.has_failed()).collect();
        assert_eq!(failed, [false, true], "{operation:?}");
        assert!(store.replicas.verify(key(1), None).is_ok());
        store_block(&store, key(block), &bytes(10), true);
        disk.heal();
    }
    // If every data directory has failed, the datanode does not start.
    disk.fail(Operation::List, "blocks", 5);
    let seams = Seams { disk: disk.handle(), ..Seams::system() };
    let refused = try_open(&config(&[&one, &two]), &seams).await.err().unwrap();
    let DatanodeError::Directory { source, .. } = refused else { panic!("{refused}") };
    assert!(matches!(source, DirectoryError::AllFailed { .. }), "{source}");
}
