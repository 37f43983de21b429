//! Tests the order in which replicas are tried, and how long a slow or failed datanode is penalized.

use proptest::prelude::*;

use super::*;

const NOW: Uptime = Duration::from_secs(1000);

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn node(id: u32) -> NodeAddress {
    let (address, rack) = (format!("h{id}:1"), format!("/r{}", id % 2));
    NodeAddress { id: NodeId(id), address, rack, state: NodeState::Live }
}

/// Returns the read order of datanodes 1 to 4 for a client on `hosts` and `rack`. The datanodes in `suspect` are marked
/// as suspect (stale).
fn order_for(
    latencies: &Latencies,
    suspect: &[u32],
    hosts: &str,
    rack: &str,
    now: Uptime,
) -> Vec<u32> {
    let mut nodes: Vec<NodeAddress> = (1..=4).map(node).collect();
    for node in &mut nodes {
        if suspect.contains(&node.id.0) {
            node.state = NodeState::Suspect;
        }
    }
    latencies.order(&mut nodes, |node| node.nearness(hosts, rack), now);
    nodes.iter().map(|node| node.id.0).collect()
}

fn order(latencies: &Latencies, now: Uptime) -> Vec<u32> {
    order_for(latencies, &[], "", "", now)
}

#[test]
fn the_own_host_comes_first_then_the_own_rack_then_the_namenodes_order_and_suspects_last() {
    let latencies = Latencies::default();
    assert_eq!(order(&latencies, NOW), [1, 2, 3, 4]);
    assert_eq!(order_for(&latencies, &[], "h3", "/r0", NOW), [3, 2, 4, 1]);
    assert_eq!(order_for(&latencies, &[3, 2], "h3", "/r0", NOW), [4, 1, 3, 2]);
}

#[test]
fn a_failed_datanode_ranks_last_with_exponential_backoff_until_it_delivers() {
    let mut latencies = Latencies::default();
    let hold = |expected: u64, latencies: &mut Latencies, now: Uptime| {
        latencies.failed(NodeId(1), now);
        let end = now + Duration::from_secs(expected);
        let before = end.saturating_sub(ms(1));
        assert_eq!(order_for(latencies, &[2], "h1", "", before), [3, 4, 2, 1]);
        assert!(latencies.is_penalized(NodeId(1), before));
        assert_eq!(order_for(latencies, &[2], "h1", "", end), [1, 3, 4, 2]);
        assert!(!latencies.is_penalized(NodeId(1), end));
        end
    };
    let mut now = NOW;
    for seconds in [10, 20, 40, 80, 80] {
        now = hold(seconds, &mut latencies, now);
    }
    latencies.failed(NodeId(1), now);
    latencies.delivered(NodeId(1), 1, None, now);
    assert!(!latencies.is_penalized(NodeId(1), now));
    hold(10, &mut latencies, now);
}

#[test]
fn datanodes_over_twice_as_slow_as_the_best_are_ranked_by_latency() {
    let mut latencies = Latencies::default();
    latencies.answered(NodeId(4), ms(10), NOW);
    latencies.answered(NodeId(1), ms(20), NOW);
    assert_eq!(order(&latencies, NOW), [1, 2, 3, 4], "twice is as good, and so is unknown");
    latencies.answered(NodeId(2), ms(21), NOW);
    latencies.answered(NodeId(3), ms(200), NOW);
    assert_eq!(order(&latencies, NOW), [1, 4, 2, 3]);
    // Locality outranks speed, but a recent failure outranks locality.
    assert_eq!(order_for(&latencies, &[], "h3", "", NOW), [3, 1, 4, 2]);
    latencies.failed(NodeId(3), NOW);
    assert_eq!(order_for(&latencies, &[], "h3", "", NOW), [1, 4, 2, 3]);
}

#[test]
fn latency_differences_up_to_a_millisecond_are_ignored() {
    let mut latencies = Latencies::default();
    latencies.answered(NodeId(4), Duration::from_micros(10), NOW);
    latencies.answered(NodeId(1), Duration::from_micros(1010), NOW);
    assert_eq!(order(&latencies, NOW), [1, 2, 3, 4]);
    latencies.answered(NodeId(2), Duration::from_micros(1011), NOW);
    assert_eq!(order(&latencies, NOW), [1, 3, 4, 2]);
}

#[test]
fn throughput_affects_the_ranking_but_small_pieces_are_ignored() {
    let mut latencies = Latencies::default();
    latencies.delivered(NodeId(2), 1 << 20, Some(ms(5)), NOW);
    latencies.delivered(NodeId(1), 512 << 10, Some(ms(100)), NOW);
    latencies.delivered(NodeId(3), PIECE_BYTES_MIN - 1, Some(ms(100)), NOW);
    latencies.delivered(NodeId(4), 1 << 20, None, NOW);
    assert_eq!(order(&latencies, NOW), [2, 3, 4, 1]);
}

#[test]
fn latency_is_a_moving_average_that_decays_over_time() {
    let mut latencies = Latencies::default();
    latencies.answered(NodeId(2), ms(10), NOW);
    latencies.answered(NodeId(1), ms(50), NOW);
    let second_halving = NOW + 2 * HALF_LIFE;
    let before = second_halving.saturating_sub(ms(1));
    assert_eq!(order(&latencies, before), [2, 3, 4, 1], "20 ms above 10");
    assert_eq!(order(&latencies, second_halving), [1, 2, 3, 4], "10 ms above 10");
    // The moving average goes through 50, 40, 32.5, 26.8, 22.6 and 19.5 ms.
    for _ in 0..4 {
        latencies.answered(NodeId(1), ms(10), NOW);
    }
    assert_eq!(order(&latencies, NOW), [2, 3, 4, 1]);
    latencies.answered(NodeId(1), ms(10), NOW);
    assert_eq!(order(&latencies, NOW), [1, 2, 3, 4]);
}

#[test]
fn the_number_of_tracked_datanodes_is_bounded() {
    let mut latencies = Latencies::default();
    for id in 0..NODES_MAX as u32 {
        latencies.failed(NodeId(id), NOW + ms(u64::from(id)));
    }
    latencies.failed(NodeId(0), NOW + ms(5000));
    latencies.failed(NodeId(7_000), NOW + ms(5000));
    assert_eq!(latencies.nodes.len(), NODES_MAX);
    assert!(latencies.is_penalized(NodeId(0), NOW + ms(5000)), "heard of since");
    assert!(!latencies.is_penalized(NodeId(1), NOW + ms(5000)), "the oldest");
    assert!(latencies.is_penalized(NodeId(7_000), NOW + ms(5000)));
}

proptest! {
    #[test]
    fn the_ranking_contains_every_replica_exactly_once_for_any_samples(
        samples in proptest::collection::vec((1_u32..5, 0_u8..4, any::<u64>(), any::<u32>()), 0..60),
        later in any::<u32>(),
    ) {
        let mut latencies = Latencies::default();
        let mut now = Uptime::ZERO;
        for (id, kind, value, by) in samples {
            now += Duration::from_micros(u64::from(by));
            let (node, took) = (NodeId(id), Duration::from_micros(value));
            match kind {
                0 => latencies.answered(node, took, now),
                1 => latencies.delivered(node, value, Some(took), now),
                2 => latencies.delivered(node, value, None, now),
                _ => latencies.failed(node, now),
            }
        }
        let mut found = order(&latencies, now + Duration::from_millis(u64::from(later)));
        found.sort_unstable();
        prop_assert_eq!(found, [1, 2, 3, 4]);
    }
}

#[test]
fn a_stuck_datanode_is_excluded_from_writes_until_it_delivers_or_the_penalty_expires() {
    let mut latencies = Latencies::default();
    latencies.failed(NodeId(2), NOW);
    assert_eq!(
        latencies.excluded_from_writes(NOW),
        [],
        "late for a reader is not gone for a writer"
    );
    latencies.stuck(NodeId(1), NOW);
    let end = NOW + Duration::from_secs(10);
    assert_eq!(latencies.excluded_from_writes(end.saturating_sub(ms(1))), [NodeId(1)]);
    assert_eq!(latencies.excluded_from_writes(end), []);
    assert!(latencies.is_penalized(NodeId(1), NOW));
    latencies.stuck(NodeId(1), end);
    assert_eq!(
        latencies.excluded_from_writes(end + Duration::from_secs(19)),
        [NodeId(1)],
        "twice as long"
    );
    latencies.delivered(NodeId(1), 1, None, end);
    assert_eq!(latencies.excluded_from_writes(end), []);
}
