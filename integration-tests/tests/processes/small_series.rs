//! Copies and S3 objects in a series of small files, which use spare blocks.

use std::collections::BTreeSet;

use doldam_client::objects::{NewObject, Original};
use doldam_client::{Client, CopyOptions, FsError, Permissions};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::{
    Conditions, ContentTag, ObjectEnd, ObjectName, VersioningCommand, versioning_command,
};
use futures::future::{join_all, try_join_all};

const FILES: u64 = 100;

fn content(number: u64) -> Vec<u8> {
    bytes(number, [0, 1, 700, 4096, 65_536, 65_537][number as usize % 6])
}

async fn copy_all(client: &Client, target: &str) {
    let options = || CopyOptions { parents: true, ..CopyOptions::default() };
    let copy = |it| client.copy(format!("/a/{it}"), format!("{target}/{it}"), options());
    try_join_all((0..FILES).map(copy)).await.unwrap();
    for number in 0..FILES {
        let (source, copy) = (format!("/a/{number}"), format!("{target}/{number}"));
        assert!(client.read(&copy).await.unwrap() == content(number), "{copy}");
        let [source, copy] = [client.stat(source).await.unwrap(), client.stat(copy).await.unwrap()];
        assert_eq!((copy.permissions, copy.replication), (source.permissions, source.replication));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn copies_keep_their_modes_and_replicas_and_survive_a_dead_datanode() {
    let mut cluster = Box::pin(Cluster::start_as(Layout::new(4).secure())).await;
    let client = cluster.client().await;
    let write = |number: u64| {
        let mode = Permissions::new([0o600, 0o644][number as usize % 2]).unwrap();
        let file = client.create(format!("/a/{number}")).parents(true).permissions(mode);
        file.replication(2 + u32::from(number.is_multiple_of(5))).write(content(number))
    };
    try_join_all((0..FILES).map(write)).await.unwrap();
    copy_all(&client, "/b").await;
    let again = |it| client.copy("/a/2", format!("/b/{it}"), CopyOptions::default());
    for refused in join_all((0..FILES).map(again)).await {
        assert!(matches!(refused.unwrap_err().refusal(), Some(FsError::AlreadyExists { .. })));
    }
    cluster.wait_until_healed("/b").await;
    cluster.datanodes[0].server.kill();
    copy_all(&client, "/c").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_get_their_tags_and_versions_and_meet_their_conditions() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let name = |key: &str| ObjectName { bucket: "/b".to_owned(), key: key.to_owned() };
    client.create_bucket("/b", None).await.unwrap();
    let enable = VersioningCommand { change: Some(versioning_command::Change::IsEnabled(true)) };
    client.change_object(name(""), Change::Versioning(enable)).await.unwrap();
    let end = |number: u64| {
        let tag = ContentTag { md5: vec![number as u8; 16].into(), ..ContentTag::default() };
        ObjectEnd { tag: Some(tag), ..ObjectEnd::default() }
    };
    let put = async |key: String, number, conditions| {
        let object = NewObject { name: name(&key), conditions, ..NewObject::default() };
        client.put_object(&object, &content(number), end(number)).await
    };
    let first = (0..FILES).map(|it| put(format!("d{it}/k"), it, Conditions::default()));
    let stored = try_join_all(first).await.unwrap();
    let copy = async |number| {
        let (source, _) = client.open_object(&name(&format!("d{number}/k"))).await?;
        let (name, original) = (name(&format!("copy{number}")), Some(Original::of(&source)));
        let object = NewObject { name, source: original, ..NewObject::default() };
        client.copy_object(&source, &object, end(number)).await
    };
    let copies = try_join_all((0..FILES).map(copy)).await.unwrap();
    for (number, object) in (0..).zip(&stored).chain((0..).zip(&copies)) {
        let key = object.status.path.strip_prefix("/b/").unwrap();
        let status = client.stat_object(name(key), false).await.unwrap().status.unwrap();
        assert_eq!(status.etag, format!("{number:02x}").repeat(16));
        assert_eq!(status.version_id, object.version_id);
        assert!(client.read(&object.status.path).await.unwrap() == content(number), "{key}");
    }
    let versions: BTreeSet<_> = stored.iter().chain(&copies).map(|it| it.version_id).collect();
    assert_eq!(versions.len() as u64, 2 * FILES);

    let if_new = Conditions { if_none_match: vec!["*".to_owned()], ..Conditions::default() };
    let racing = (0..FILES).map(|it| put("once".to_owned(), 6 * it + 2, if_new.clone()));
    assert_eq!(join_all(racing).await.iter().flatten().count(), 1);
}
