//! Tests a group of namenodes in virtual time: finding the leader, failover and administration.

use std::sync::Arc;
use std::time::Duration;

use doldam_client::{Client, ClientError, FsError};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::fakes::group::FakeGroup;
use crate::fakes::{Answer, FakeCluster, virtual_seams};

const ELECTION: Duration = Duration::from_secs(2);
/// The maximum delay that the client may add to an election.
const DETECTION: Duration = Duration::from_millis(200);

/// Freezes the first member of the namenode group, and runs `operation` while the third is elected as the leader.
async fn across_a_freeze<T>(group: &FakeGroup, operation: impl Future<Output = T>) -> T {
    group.script().frozen.insert(1);
    let started = Instant::now();
    let (result, ()) = tokio::join!(operation, group.elect_after(3, ELECTION));
    assert!(started.elapsed() <= ELECTION + DETECTION, "{:?}", started.elapsed());
    result
}

#[tokio::test(start_paused = true)]
async fn a_follower_leads_the_client_to_an_unconfigured_leader_without_a_pause() {
    let (group, started) = (FakeGroup::start().await, Instant::now());
    let client = group.client(&["n2:1"]).await;
    group.script().elect(3);
    client.mkdir("/d", false).await.unwrap();
    assert_eq!(group.received("Mkdir"), [(1, Some(1)), (3, Some(2))]);
    assert!(started.elapsed() < Duration::from_millis(20), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_reelected_leader_is_greeted_again_for_its_epoch() {
    let group = FakeGroup::start().await;
    let client = group.client(&["n1:1"]).await;
    group.script().elect(1);
    client.report().await.unwrap();
    assert_eq!(group.received("Report"), [(1, Some(1)), (1, Some(2))]);
}

#[tokio::test(start_paused = true)]
async fn calls_at_a_frozen_leader_move_to_its_successor_and_share_their_polls() {
    let group = FakeGroup::start().await;
    let client = group.client(&["n1:1"]).await;
    let calls = (0..50).map(|index| client.mkdir(format!("/{index}"), false));
    let both = async { tokio::try_join!(try_join_all(calls), client.report()) };
    across_a_freeze(&group, both).await.unwrap();
    assert_eq!(group.accepted().len(), 50);
    let polls = group.received("Members").iter().filter(|(member, _)| *member == 2).count();
    assert!((1..=25).contains(&polls), "{polls}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_keeps_its_call_and_the_successor_gets_the_same_request() {
    let group = FakeGroup::start().await;
    let client = group.client(&["n1:1"]).await;
    group.answer_next("mkdir", Answer::Silence);
    let (created, ()) = tokio::join!(client.mkdir("/d", false), async {
        sleep(ELECTION).await;
        assert_eq!(group.accepted().len(), 1);
        group.script().elect(2);
    });
    assert!(created.unwrap());
    let [first, second] = &group.accepted()[..] else { panic!("{:?}", group.accepted()) };
    assert_eq!(first, second);
}

#[tokio::test(start_paused = true)]
async fn connecting_outlasts_an_election_while_the_first_address_is_unresponsive() {
    for is_black_hole in [false, true] {
        let group = FakeGroup::start().await;
        if is_black_hole {
            group.net.swallow("n1:1");
        }
        let client = across_a_freeze(&group, group.client(&["n1:1", "n2:1"])).await;
        client.stat("/").await.unwrap();
        assert_eq!(group.received("Stat"), [(3, Some(2))]);
    }
}

#[tokio::test(start_paused = true)]
async fn members_are_reached_at_an_external_address_or_a_configured_spelling() {
    let group = FakeGroup::start_at(["alias:1", "127.0.0.1:2", "127.0.0.1:3"]).await;
    for address in ["n1:1", "n2:1", "n3:1", "127.0.0.1:1"] {
        group.net.swallow(address);
    }
    let client = group.client(&["alias:1"]).await;
    for leader in [2, 3, 1] {
        group.script().elect(leader);
        let started = Instant::now();
        client.stat("/").await.unwrap();
        assert_eq!(group.received("Stat").last().unwrap().0, leader);
        assert!(started.elapsed() <= DETECTION, "{:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_namenode_of_another_cluster_is_skipped() {
    let group = FakeGroup::start().await;
    let client = group.client(&["n1:1"]).await;
    group.script().foreign.insert(2);
    // Member 1 now redirects to member 2, whose address is served by a namenode of another cluster.
    group.script().elect(2);
    let (created, ()) = tokio::join!(client.mkdir("/d", false), async {
        sleep(ELECTION).await;
        group.script().elect(3);
    });
    assert!(created.unwrap());
    assert!(group.received("Hello").contains(&(2, None)));
    assert!(group.received("Mkdir").iter().all(|(member, _)| *member != 2));
    assert!(group.script().received.len() < 300, "the client must not spin");
}

#[tokio::test(start_paused = true)]
async fn another_cluster_is_reported_if_our_lone_namenode_stays_down() {
    let group = FakeGroup::start().await;
    group.script().members.clear();
    group.script().foreign.insert(2);
    let client = group.client(&["n1:1", "n2:1"]).await;
    group.script().frozen.insert(1);
    // Our namenode may have applied the change, and the namenode of the other cluster cannot report the outcome.
    let open = client.mkdir("/d", false).await.unwrap_err();
    assert!(matches!(open, ClientError::Unreachable { operation: "mkdir", .. }), "{open:?}");
    let error = client.stat("/d").await.unwrap_err();
    assert!(matches!(error.refusal(), Some(FsError::WrongCluster { .. })), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_client_of_a_lone_namenode_sends_nothing_extra_and_learns_of_the_group() {
    let group = FakeGroup::start().await;
    group.script().members.clear();
    let client = group.client(&["n1:1"]).await;
    client.stat("/").await.unwrap();
    assert_eq!(group.script().received, [(1, "Hello".into(), None), (1, "Stat".into(), None)]);
    group.script().members = vec![1, 2, 3];
    client.stat("/").await.unwrap();
    across_a_freeze(&group, client.stat("/")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_errors_say_so_and_the_members_are_still_listed() {
    let group = FakeGroup::start().await;
    let client = group.client(&["n1:1"]).await;
    group.script().frozen.extend([1, 2]);
    group.script().leader = 0;
    let open = client.mkdir("/d", false).await.unwrap_err();
    assert!(matches!(open, ClientError::Unreachable { .. }), "{open:?}");
    assert!(open.to_string().contains("cannot reach a quorum"), "{open}");
    assert!(open.next_step().unwrap().contains("majority"));
    let no_quorum = FsError::NotLeader { leader: String::new() };
    assert_eq!(client.stat("/").await.unwrap_err().refusal(), Some(&no_quorum));
    let builder = group.builder(&["n1:1", "n3:1"]);
    assert_eq!(builder.clone().connect().await.unwrap_err().refusal(), Some(&no_quorum));
    let members = builder.members().await.unwrap();
    assert_eq!((members.leader(), members.voters(), members.reachable_voters()), (None, 3, 1));
}

#[tokio::test(start_paused = true)]
async fn a_namenode_that_cannot_list_its_members_must_be_upgraded() {
    let client = FakeCluster::start_virtual(0).await.client().await;
    let error = client.members().await.unwrap_err();
    assert!(error.to_string().contains("namenode:1 is too old; upgrade it"), "{error}");
    assert_eq!(client.cluster_status().await.unwrap().group.members, []);

    let nobody = Client::builder().namenodes(["n1:1"]).seams(virtual_seams(Arc::default()));
    let error = nobody.members().await.unwrap_err();
    assert!(error.to_string().contains("n1:1 (connection refused)"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_handover_whose_response_is_lost_moves_the_leadership_once() {
    let group = FakeGroup::start().await;
    let client = group.client(&["n1:1"]).await;
    group.script().loses_response = true;
    let handover = client.handover(None).await.unwrap();
    assert_eq!((&*handover.from, &*handover.to), ("n1:1", "n2:1"));
    assert_eq!(client.members().await.unwrap().leader().unwrap().address, "n2:1");
}

#[tokio::test(start_paused = true)]
async fn a_lost_removal_succeeds_only_if_the_address_was_a_member() {
    let group = FakeGroup::start().await;
    let client = group.client(&["n1:1"]).await;
    group.script().loses_response = true;
    let removed = client.remove_member("n3:1").await.unwrap();
    assert_eq!((&*removed.address, removed.voters), ("n3:1", 2));
    assert_eq!(group.script().removals, [3, 3], "a retry must name the same member");
    group.script().loses_response = true;
    let error = client.remove_member("n3:1").await.unwrap_err();
    assert!(matches!(error.refusal(), Some(FsError::InvalidArgument { .. })), "{error:?}");
}
