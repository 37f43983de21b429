//! Tests of which directories the driver agrees to start on.

use std::sync::Arc;

use doldam_proto::id::ClusterId;
use doldam_runtime::disk::RealDisk;

use super::{options, start, start_with};
use crate::directory::StartError;
use crate::directory::identity::{FILE_NAME, IdentityError};
use crate::driver::DriverOptions;
use crate::verify::verify;

#[tokio::test]
async fn two_namenodes_cannot_share_a_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path()).await;
    let second = start_with(options(dir.path()), Arc::new(RealDisk)).await;
    assert!(matches!(second.map(|_| ()), Err(StartError::InUse { .. })));
    running.stop().await;
    start(dir.path()).await.stop().await;
}

#[tokio::test]
async fn a_cluster_keeps_its_id_and_another_clusters_state_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path()).await;
    let cluster = running.driver.cluster_id();
    running.stop().await;
    let running = start(dir.path()).await;
    assert_eq!(running.driver.cluster_id(), cluster);
    running.stop().await;

    let version = dir.path().join(FILE_NAME);
    let other = ClusterId([0xee; 16]);
    let text = std::fs::read_to_string(&version).unwrap();
    std::fs::write(&version, text.replace(&cluster.to_string(), &other.to_string())).unwrap();
    let mixed = start_with(options(dir.path()), Arc::new(RealDisk)).await;
    assert!(matches!(
        mixed.map(|_| ()),
        Err(StartError::MixedUp { directory, state }) if directory == other && state == cluster
    ));
}

#[tokio::test]
async fn a_directory_without_its_identity_file_is_refused_and_not_reformatted() {
    let dir = tempfile::tempdir().unwrap();
    start(dir.path()).await.stop().await;
    std::fs::remove_file(dir.path().join(FILE_NAME)).unwrap();
    let refused = start_with(options(dir.path()), Arc::new(RealDisk)).await;
    assert!(matches!(
        refused.map(|_| ()),
        Err(StartError::Identity { source: IdentityError::Foreign { .. }, .. })
    ));
}

#[tokio::test]
async fn a_lost_journal_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path()).await;
    running.mkdir(1).await.unwrap();
    running.stop().await;
    std::fs::remove_dir_all(dir.path().join("journal")).unwrap();
    let refused = start_with(options(dir.path()), Arc::new(RealDisk)).await;
    assert!(matches!(refused.map(|_| ()), Err(StartError::Journal(_))));
}

#[tokio::test]
async fn the_root_of_a_new_file_system_counts_as_empty() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("lost+found")).unwrap();
    start(dir.path()).await.stop().await;
}

#[tokio::test]
async fn without_formatting_only_a_directory_with_a_namespace_starts() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("namenode");
    let start_strictly =
        || start_with(DriverOptions { allow_format: false, ..options(&dir) }, Arc::new(RealDisk));
    assert!(matches!(start_strictly().await.map(drop), Err(StartError::FormatDisabled { .. })));
    assert!(!dir.exists());

    start(&dir).await.stop().await;
    start_strictly().await.unwrap().stop().await;

    for name in ["store", "journal"] {
        std::fs::remove_dir_all(dir.join(name)).unwrap();
    }
    assert!(matches!(start_strictly().await.map(drop), Err(StartError::FormatDisabled { .. })));
}

#[tokio::test]
async fn verify_refuses_a_running_namenode_and_an_empty_directory() {
    let dir = tempfile::tempdir().unwrap();
    let verified = || verify(&(Arc::new(RealDisk) as Arc<_>), dir.path());
    assert!(matches!(verified(), Err(StartError::Identity { source: IdentityError::Missing, .. })));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    let running = start(dir.path()).await;
    assert!(matches!(verified(), Err(StartError::InUse { .. })));
    let cluster = running.driver.cluster_id();
    running.stop().await;
    assert_eq!(verified().unwrap().cluster, cluster);
}
