//! Runs the `object_store` test suite, and tests of this store's extra guarantees, against a cluster of real processes.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_integration_tests::cluster::Cluster;
use doldam_object_store::DoldamStore;
use futures::TryStreamExt;
use object_store::integration;
use object_store::limit::LimitStore;
use object_store::path::Path;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use object_store::{
    Error, GetOptions, MultipartUpload, ObjectStore, ObjectStoreExt, PutMode, PutPayload,
    UpdateVersion,
};

async fn store(cluster: &Cluster) -> DoldamStore {
    DoldamStore::new(cluster.client().await)
}

async fn run_suite(store: &dyn ObjectStore) {
    integration::put_get_delete_list(store).await;
    integration::list_with_offset_exclusivity(store).await;
    integration::get_opts(store).await;
    integration::put_opts(store, true).await;
    integration::put_get_attributes(store).await;
    integration::list_uses_directories_correctly(store).await;
    integration::list_with_delimiter(store).await;
    integration::rename_and_copy(store).await;
    integration::copy_if_not_exists(store).await;
    integration::copy_rename_nonexistent_object(store).await;
    integration::multipart_race_condition(store, true).await;
    integration::multipart_out_of_order(store).await;
    let missing = integration::get_nonexistent_object(store, None).await.unwrap_err();
    assert!(matches!(missing, Error::NotFound { .. }), "{missing}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_object_store_conformance_suite_passes() {
    let cluster = Cluster::start(3).await;
    let store = store(&cluster).await;
    // This test must run first: it needs a completely empty store, without even directories.
    integration::stream_get(&store).await;
    run_suite(&store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_suite_passes_behind_wrappers() {
    let cluster = Cluster::start(1).await;
    let config =
        ThrottleConfig { wait_get_per_call: Duration::from_millis(1), ..Default::default() };
    let throttled = ThrottledStore::new(store(&cluster).await, config);
    run_suite(&LimitStore::new(throttled, 4)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_e_tag_is_the_digest_and_decides_about_updates() {
    let cluster = Cluster::start(1).await;
    let store = store(&cluster).await;
    let (location, content) = (Path::from("a/b"), Bytes::from(vec![7; 3 << 20]));
    let put = store.put(&location, content.clone().into()).await.unwrap();
    let e_tag = blake3::hash(&content).to_string();
    assert_eq!(put.e_tag.as_deref(), Some(&*e_tag));
    let printed = cluster.doldam_ok(&["checksum", "/a/b"]);
    assert!(printed.starts_with(&e_tag), "{printed}");

    let update = |e_tag: &str| {
        let version = UpdateVersion { e_tag: Some(e_tag.to_owned()), version: None };
        store.put_opts(&location, PutPayload::from("new"), PutMode::Update(version).into())
    };
    for wrong in [&*"0".repeat(64), "no digest"] {
        let refusal = update(wrong).await.unwrap_err();
        assert!(matches!(refusal, Error::Precondition { .. }), "{refusal}");
    }
    update(&e_tag).await.unwrap();
    let refusal = update(&e_tag).await.unwrap_err();
    assert!(matches!(refusal, Error::Precondition { .. }), "{refusal}");
    assert_eq!(store.get(&location).await.unwrap().bytes().await.unwrap(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_are_not_listed_or_treated_as_objects() {
    let cluster = Cluster::start(1).await;
    let store = store(&cluster).await;
    let client = store.client();
    client.mkdir("/empty/below", true).await.unwrap();
    store.put(&Path::from("full/below/object"), PutPayload::default()).await.unwrap();
    let listed = store.list_with_delimiter(None).await.unwrap();
    assert_eq!((listed.common_prefixes, listed.objects), (vec![Path::from("full")], vec![]));
    let objects: Vec<_> = store.list(None).try_collect().await.unwrap();
    assert_eq!(objects.len(), 1);

    let (directory, elsewhere) = (Path::from("empty/below"), Path::from("elsewhere"));
    let refusals = [
        store.delete(&directory).await.unwrap_err(),
        store.rename(&directory, &elsewhere).await.unwrap_err(),
        store.copy(&directory, &elsewhere).await.unwrap_err(),
        store.head(&directory).await.unwrap_err(),
    ];
    for refusal in refusals {
        assert!(matches!(refusal, Error::NotFound { .. }), "{refusal}");
    }
    assert!(client.stat("/empty/below").await.unwrap().is_dir());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_is_dropped_or_aborted_leaves_nothing() {
    let cluster = Cluster::start(1).await;
    let store: Arc<dyn ObjectStore> = Arc::new(store(&cluster).await);
    let location = Path::from("a");
    let mut aborted = store.put_multipart(&location).await.unwrap();
    aborted.put_part("one".into()).await.unwrap();
    aborted.abort().await.unwrap();
    assert!(aborted.put_part("two".into()).await.is_err());
    assert!(aborted.complete().await.is_err());
    let mut dropped = store.put_multipart(&location).await.unwrap();
    dropped.put_part("one".into()).await.unwrap();
    drop(dropped);
    let missing = store.get_opts(&location, GetOptions::default()).await.unwrap_err();
    assert!(matches!(missing, Error::NotFound { .. }), "{missing}");
    cluster
        .until("its blocks are gone from the disks", || async {
            let stored: u64 = cluster
                .datanodes
                .iter()
                .map(|node| doldam_integration_tests::cluster::disk_fault::stored_bytes(&node.dir))
                .sum();
            (stored == 0).then_some(())
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_omit_the_trash_and_partial_uploads() {
    let cluster = Cluster::start(1).await;
    let store = store(&cluster).await;
    let trashed = Path::from(format!("{}/old", doldam_proto::trash::TRASH_NAME));
    for path in [&Path::from("data/kept"), &Path::from("data/.upload.doldam-part"), &trashed] {
        store.put(path, PutPayload::default()).await.unwrap();
    }
    let listed: Vec<_> =
        store.list(None).map_ok(|object| object.location).try_collect().await.unwrap();
    assert_eq!(listed, [Path::from("data/kept")]);
    let top = store.list_with_delimiter(None).await.unwrap();
    assert_eq!(top.common_prefixes, [Path::from("data")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_is_an_object_that_cannot_be_read_or_copied() {
    let cluster = Cluster::start(1).await;
    let store = store(&cluster).await;
    cluster.client().await.symlink("elsewhere", "/link").await.unwrap();
    let [link, other] = ["link", "other"].map(Path::from);
    assert_eq!(store.list_with_delimiter(None).await.unwrap().objects[0].location, link);
    for error in [store.get(&link).await.unwrap_err(), store.copy(&link, &other).await.unwrap_err()]
    {
        assert!(
            matches!(error, Error::Generic { .. }) && error.to_string().contains("elsewhere"),
            "{error}"
        );
    }
    store.rename(&link, &other).await.unwrap();
    store.delete(&other).await.unwrap();
}
