//! Tests of admission: restarts rejoin, and second processes are refused.

use super::*;
use crate::engine::cluster::{LivenessLimits, Load, NodeIdentity};

const LIMITS: LivenessLimits =
    LivenessLimits { suspect_after: Duration::from_secs(3), dead_after: Duration::from_secs(30) };
const REJOIN_WAIT: Duration = Duration::from_secs(4);
const FIRST: NodeId = NodeId(1);

fn at(seconds: u64) -> Uptime {
    Duration::from_secs(seconds)
}

fn claim(uuid: u8, address: &str, incarnation: u64) -> Claim {
    Claim { address: address.to_owned(), uuid: NodeUuid([uuid; 16]), incarnation }
}

fn identity(claim: &Claim) -> NodeIdentity {
    let (id, address) = (NodeId(claim.uuid.0[0].into()), claim.address.clone());
    NodeIdentity::new(id, claim.uuid, address, "/r".to_owned())
}

/// Registers the process and makes it live, if it is admitted.
fn join(cluster: &mut Cluster, now: Uptime, claim: &Claim) -> Result<(), Refusal> {
    cluster.tick(now);
    cluster.admit(now, claim)?;
    let id = identity(claim).id;
    cluster.register(now, identity(claim), String::new());
    cluster.assign(id, claim);
    cluster.open_stream(id).unwrap();
    beat(cluster, now, id);
    Ok(())
}

fn beat(cluster: &mut Cluster, now: Uptime, id: NodeId) {
    let session = cluster.node(id).unwrap().session();
    cluster.heartbeat(now, id, session, Load::default()).unwrap();
}

fn kill(cluster: &mut Cluster, now: Uptime, id: NodeId) {
    let session = cluster.node(id).unwrap().session();
    cluster.stream_closed(now, id, session);
}

/// Returns a cluster in which datanode 1 is live at address `a:1` from time zero.
fn cluster(incarnation: u64) -> Cluster {
    let mut cluster = Cluster::new(LIMITS, [], at(0));
    join(&mut cluster, at(0), &claim(1, "a:1", incarnation)).unwrap();
    cluster
}

/// Confirms a conflict: `newcomer` tries to register every second up to second 3, while datanode 1 keeps sending
/// heartbeats.
fn confirm(cluster: &mut Cluster, newcomer: &Claim) -> Conflict {
    for second in 0..3 {
        beat(cluster, at(second), FIRST);
        assert_eq!(join(cluster, at(second), newcomer).unwrap_err().confirmed_at, None);
        assert_eq!(cluster.refused().count(), 0, "the incumbent may already be gone");
    }
    beat(cluster, at(3), FIRST);
    let refusal = join(cluster, at(3), newcomer).unwrap_err();
    assert_eq!((refusal.confirmed_at, cluster.refused().count()), (Some(at(3)), 1));
    refusal.conflict
}

#[test]
fn a_second_process_with_the_same_identity_or_address_is_refused() {
    let duplicate = Conflict::DuplicateIdentity(FIRST);
    for (incumbent, newcomer, conflict) in [
        (7, claim(1, "b:1", 8), duplicate),
        (7, claim(1, "a:1", 8), duplicate),
        (0, claim(1, "b:1", 0), duplicate),
        (7, claim(2, "a:1", 8), Conflict::AddressInUse(FIRST)),
        (0, claim(2, "a:1", 0), Conflict::AddressInUse(FIRST)),
    ] {
        let mut cluster = cluster(incumbent);
        assert_eq!(confirm(&mut cluster, &newcomer), conflict, "{newcomer:?}");
        assert_eq!(cluster.address(FIRST).unwrap().address, "a:1");
    }
}

#[test]
fn the_same_process_may_reconnect_while_its_old_stream_is_open() {
    for incarnation in [0, 7] {
        join(&mut cluster(incarnation), at(1), &claim(1, "a:1", incarnation)).unwrap();
    }
}

#[test]
fn a_successor_joins_immediately_after_a_kill() {
    for successor in [claim(1, "a:1", 8), claim(1, "b:1", 8), claim(2, "a:1", 8)] {
        let mut cluster = cluster(7);
        kill(&mut cluster, at(1), FIRST);
        join(&mut cluster, at(1), &successor).unwrap();
    }
}

#[test]
fn a_successor_joins_after_a_power_cut_without_an_alarm() {
    for (successor, second) in
        [(claim(1, "a:1", 8), 3), (claim(2, "a:1", 8), 3), (claim(1, "b:1", 8), 30)]
    {
        let mut cluster = cluster(7);
        let joined = (1..60).find(|second| {
            assert_eq!(cluster.refused().count(), 0);
            join(&mut cluster, at(*second), &successor).is_ok()
        });
        assert_eq!(joined, Some(second), "{successor:?}");
    }
}

#[test]
fn a_replaced_datanode_cannot_return_through_a_late_heartbeat() {
    let mut cluster = cluster(7);
    join(&mut cluster, at(3), &claim(2, "a:1", 8)).unwrap();
    let former = cluster.node(FIRST).unwrap();
    assert_eq!(former.replaced_by(), Some(NodeId(2)));
    assert!(cluster.heartbeat(at(3), FIRST, former.session(), Load::default()).is_err());
    join(&mut cluster, at(3), &claim(1, "b:1", 9)).unwrap();
    assert_eq!(cluster.node(FIRST).unwrap().replaced_by(), None);
}

#[test]
fn a_confirmed_clone_stays_out_while_the_original_is_offline() {
    let (mut cluster, clone) = (cluster(7), claim(1, "b:1", 8));
    confirm(&mut cluster, &clone);
    kill(&mut cluster, at(3), FIRST);
    assert!((4..100).all(|second| join(&mut cluster, at(second), &clone).is_err()));
    join(&mut cluster.clone(), at(100), &claim(1, "a:1", 9)).expect("the original rejoins");
    join(&mut cluster, at(100), &claim(1, "b:1", 10)).expect("a restart promotes the copy");
}

#[test]
fn a_contested_address_is_free_when_its_owner_is_dead() {
    let (mut cluster, newcomer) = (cluster(7), claim(2, "a:1", 8));
    confirm(&mut cluster, &newcomer);
    kill(&mut cluster, at(3), FIRST);
    let joined = (4..100).find(|second| join(&mut cluster, at(*second), &newcomer).is_ok());
    assert_eq!(joined, Some(33));
}

#[test]
fn after_a_namenode_restart_the_stored_address_has_priority() {
    let original = claim(1, "a:1", 7);
    for newcomer in [claim(1, "b:1", 8), claim(2, "a:1", 8)] {
        let mut cluster =
            Cluster::new(LIMITS, [identity(&original)], at(0)).with_rejoin_wait(REJOIN_WAIT);
        assert!(join(&mut cluster, at(3), &newcomer).is_err());
        join(&mut cluster.clone(), at(3), &original).unwrap();
        join(&mut cluster, REJOIN_WAIT, &newcomer).expect("the original did not return");
    }
}

#[test]
fn refusals_are_bounded_and_expire() {
    let mut cluster = cluster(7);
    let foreign = Conflict::ForeignCluster(ClusterId([9; 16]));
    for incarnation in 0..2 * REFUSALS_MAX as u64 {
        cluster.refuse(at(0), &claim(2, "b:1", incarnation), foreign);
    }
    assert_eq!(cluster.refused().count(), REFUSALS_MAX);
    cluster.tick(REFUSAL_KEPT);
    assert_eq!(cluster.refused().count(), 0);
}

#[test]
fn after_a_failover_the_last_datanodes_are_expected_only_briefly_and_dead_ones_stay_dead() {
    use crate::engine::cluster::{LivenessLimits, NodeIdentity};

    let millis = Duration::from_millis;
    let identity = |id: u8| {
        NodeIdentity::new(
            NodeId(id.into()),
            NodeUuid([id; 16]),
            format!("h{id}:1"),
            "/r".to_owned(),
        )
    };
    let limits = LivenessLimits { suspect_after: millis(3000), dead_after: millis(30_000) };
    let mut cluster = Cluster::new(limits, [1, 2, 3].map(identity), Duration::ZERO)
        .with_rejoin_wait(millis(4000));
    cluster.take_over([NodeId(3)]);
    let awaits_third = |cluster: &Cluster, now| {
        cluster.returning(millis(now)).any(|(node, _)| node.identity.id == NodeId(3))
    };
    assert!(awaits_third(&cluster, 3999), "no datanode has shown how long they take");
    cluster.register(millis(100), identity(1), String::new());
    assert!(awaits_third(&cluster, 899) && !awaits_third(&cluster, 900));
    cluster.register(millis(800), identity(2), String::new());
    assert!(awaits_third(&cluster, 1599) && !awaits_third(&cluster, 1600));
    assert_eq!((cluster.count(NodeState::Dead), cluster.is_surveyed(millis(2000))), (1, false));
    cluster.register(millis(2000), identity(3), String::new());
    assert_eq!((cluster.count(NodeState::Dead), cluster.is_surveyed(millis(2000))), (0, false));
    for id in 1..=3 {
        cluster.confirm(NodeId(id));
    }
    assert!(cluster.is_surveyed(millis(2000)));
}
