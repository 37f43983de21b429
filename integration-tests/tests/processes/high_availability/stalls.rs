//! Tests that `stall_allowance` protects a silent leader, but not a dead one.

use std::time::Duration;

use doldam_client::Group;
use doldam_integration_tests::cluster::Cluster;
use futures::future::join_all;

use super::{ALL, layout, others};

/// Far above the default `election_timeout` and the timeout of a link, and far below the allowance.
const SILENCE: Duration = Duration::from_secs(5);

/// Returns the view of `witness`, once it has not heard from `silent` for [`SILENCE`].
async fn view_after_silence(cluster: &Cluster, witness: usize, silent: usize) -> Group {
    let is_silent = || async {
        let view = cluster.namenodes[witness].view().await?;
        let member =
            view.members.iter().find(|it| it.address == cluster.namenodes[silent].address)?;
        (Duration::from_millis(member.silent_ms) >= SILENCE).then_some(view)
    };
    cluster.until("a member has been silent for long enough", is_silent).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_leader_keeps_its_role_and_a_killed_one_is_replaced_without_that_wait() {
    let mut cluster = Cluster::start_as(layout(0).settings("stall_allowance = '1m'")).await;
    let leader = cluster.wait_for_group(&ALL).await;
    let followers = others(leader);
    let leader_in = |view: &Group| (view.term, view.leader().map(|it| it.address.clone()));
    let first = leader_in(&cluster.namenodes[leader].view().await.unwrap());

    for member in followers {
        cluster.server(member).freeze();
    }
    assert_eq!(leader_in(&view_after_silence(&cluster, leader, followers[0]).await), first);
    for member in followers {
        cluster.server(member).thaw();
    }
    cluster.client().await.mkdir("/after", false).await.unwrap();
    cluster.wait_for_group(&ALL).await;

    cluster.server(leader).freeze();
    for view in join_all(followers.map(|it| view_after_silence(&cluster, it, leader))).await {
        assert_eq!(leader_in(&view), first);
    }
    cluster.server(leader).kill();
    let next = cluster.wait_for_leader(&followers).await;
    let view = cluster.namenodes[next].view().await.unwrap();
    let old = view.members.iter().find(|it| Some(&it.address) == first.1.as_ref()).unwrap();
    assert!(old.silent_ms < 60_000, "the followers waited for the allowance");
}
