//! Tests that a new member needs one download, although more than `raft_log_bytes` is written meanwhile.

use std::path::PathBuf;

use doldam_client::{Client, XattrMode};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::files_below;
use doldam_integration_tests::cluster::layout::STABLE_LEADER;
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_proto::wire::member_service_client::MemberServiceClient;
use doldam_proto::wire::peer_service_client::PeerServiceClient;
use doldam_proto::wire::{JoinRequest, MembersRequest, ReadLogRequest, SnapshotRequest};

use super::{ALL, hand_over, layout};

const SHORT_LOG: &str = "raft_log_bytes = \"5MiB\"\noverlay_bytes = \"512KiB\"";
const VALUE_BYTES: usize = 60_000;
/// This many values fill three log segments.
const VALUES: u64 = 270;

async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start_as(layout(0).settings(SHORT_LOG).settings(STABLE_LEADER)).await;
    hand_over(&cluster, 0).await;
    let client = cluster.client().await;
    (cluster, client)
}

/// Creates directories with one large extended attribute each.
async fn write(client: &Client, prefix: &str) {
    for number in 0..VALUES {
        let path = format!("/{prefix}-{number}");
        client.mkdir(&path, false).await.unwrap();
        let value = bytes(number, VALUE_BYTES);
        client.set_xattr(&path, "user.value", value, XattrMode::Any).await.unwrap();
    }
}

fn segments(cluster: &Cluster) -> Vec<PathBuf> {
    let mut segments = files_below(&cluster.namenodes[0].dir.join("raft"));
    segments.retain(|path| path.extension().is_some_and(|end| end == "journal"));
    segments
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn the_leader_keeps_the_log_after_a_snapshot_until_the_new_member_has_copied_it() {
    let (cluster, client) = start().await;
    // The test plays the new member, so that it decides how long the build takes.
    let port = ReservedPort::take();
    let channel = cluster.namenodes[0].channel().await.unwrap();
    let view = MemberServiceClient::new(channel.clone()).members(MembersRequest::default()).await;
    let mut leader = PeerServiceClient::new(channel);
    let member_id = 7;
    let join = JoinRequest {
        cluster_id: view.unwrap().into_inner().cluster_id,
        member_id,
        address: format!("127.0.0.1:{}", port.number()),
        contacted_address: cluster.namenodes[0].address.clone(),
        replaces: 0,
        feature_level: u32::MAX,
    };
    let group_id = leader.join(join).await.unwrap().into_inner().group_id;
    let request = SnapshotRequest { group_id: group_id.clone(), member_id };
    let mut parts = leader.snapshot(request).await.unwrap().into_inner();
    let mut after = parts.message().await.unwrap().unwrap().index;
    drop(parts);
    let read_log = |after| {
        let mut leader = leader.clone();
        let request = ReadLogRequest { group_id: group_id.clone(), member_id, after };
        async move { leader.read_log(request).await.unwrap().into_inner() }
    };

    write(&client, "first").await;
    write(&client, "second").await;
    let kept = segments(&cluster);
    let is_reported = || async {
        // A leader whose disk stalls hands over, and its successor knows no download.
        hand_over(&cluster, 0).await;
        assert!(!read_log(after).await.is_removed);
        cluster.doldam_ok(&["admin", "members"]).contains("is downloading").then_some(())
    };
    cluster.until("the download is reported", is_reported).await;
    let mut copied_bytes = 0;
    while copied_bytes <= 2 * VALUES as usize * VALUE_BYTES {
        // The leader's own log can trail what the followers have committed.
        let next = || async { Some(read_log(after).await.entries).filter(|it| !it.is_empty()) };
        for entry in cluster.until("the leader has more entries", next).await {
            after += 1;
            assert_eq!(entry.index, after);
            copied_bytes += entry.data.len();
        }
    }
    let is_freed = || async {
        read_log(after).await;
        (!kept[2].exists()).then_some(())
    };
    cluster.until("the copied log is removed", is_freed).await;
    assert!(read_log(1).await.is_removed);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn a_member_that_is_paused_while_it_builds_its_store_downloads_once() {
    let (mut cluster, client) = start().await;
    write(&client, "before").await;
    let logs = ["namenode", "namenode-1", "namenode-2"];
    let logs = logs.map(|name| cluster.folder().join(format!("{name}.log")));
    let elections = || -> usize {
        let texts = logs.iter().map(|log| std::fs::read_to_string(log).unwrap());
        texts.map(|text| text.matches("is now the leader").count()).sum()
    };
    let elections_before = elections();
    let member = cluster.add_namenode();
    let log = cluster.folder().join(format!("namenode-{member}.log"));
    let count = |line: &str| std::fs::read_to_string(&log).unwrap().matches(line).count();
    let is_building = || async { (count("building a store") > 0).then_some(()) };
    cluster.until("the member builds its store", is_building).await;
    cluster.server(member).freeze();
    // On a busy machine, the pause can come too late. The member is then an ordinary one that has fallen behind.
    let downloads_max = 1 + count("installed a snapshot");
    write(&client, "meanwhile").await;
    write(&client, "later").await;
    cluster.server(member).thaw();

    cluster.wait_for_group(&[&ALL[..], &[member]].concat()).await;
    // A busy machine can also depose the leader. Its successor has not kept the log for a member that was paused.
    assert!(count("downloading a snapshot") <= downloads_max + elections() - elections_before);
    hand_over(&cluster, member).await;
    for prefix in ["before", "meanwhile", "later"] {
        let last = VALUES - 1;
        let value = client.xattr(format!("/{prefix}-{last}"), "user.value").await.unwrap();
        assert!(value.unwrap() == bytes(last, VALUE_BYTES));
    }
}
