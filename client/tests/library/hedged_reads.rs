//! Tests that a slow replica does not block a read. The tests run in virtual time, so every delay is exact and takes no
//! real time.

use std::time::Duration;

use doldam_client::{Client, ClientConfig, ClientError, GetOptions, Verification};
use doldam_proto::wire::block_failure::Code;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use crate::fakes::namenode::Call;
use crate::fakes::{FakeCluster, Fault, bytes, config};

const BLOCK_BYTES: u64 = 4 << 20;
/// The longest stall that a reader may experience.
const STALL_MAX: Duration = Duration::from_secs(1);

fn hedging() -> ClientConfig {
    ClientConfig {
        hedged_reads: true,
        read_timeout: Duration::from_secs(5),
        // Disable locality, so that only measured latency determines the replica order.
        client_host: Some(String::new()),
        ..config()
    }
}

/// Starts three datanodes with a file of two blocks, whose replicas are listed in the order 1, 2, 3.
async fn cluster_with(content: &[u8]) -> FakeCluster {
    let cluster = FakeCluster::start_virtual(3).await;
    cluster.add_file("/f", content, BLOCK_BYTES, &[1, 2, 3]);
    cluster
}

fn content() -> Vec<u8> {
    bytes(BLOCK_BYTES as usize + 100_000)
}

/// Reads the whole file, and returns the read statistics and the longest wait for a piece.
async fn read(client: &Client, expected: &[u8]) -> (Verification, Duration) {
    let mut file = client.open("/f").await.unwrap();
    let (mut at, mut longest) = (0, Duration::ZERO);
    loop {
        let asked = Instant::now();
        let Some(piece) = file.read_chunk().await.unwrap() else { break };
        longest = longest.max(asked.elapsed());
        assert!(piece == expected[at..at + piece.len()], "wrong bytes at {at}");
        at += piece.len();
    }
    assert_eq!(at, expected.len());
    (file.verification(), longest)
}

/// Returns the number of hedged reads, and how many of them won.
fn hedges(seen: &Verification) -> (u64, u64) {
    (seen.hedges, seen.hedges_won)
}

fn reports(cluster: &FakeCluster) -> usize {
    let calls = cluster.namenode.calls();
    calls.iter().filter(|call| matches!(call, Call::Report(_))).count()
}

/// Reads twice after `prepare` has made datanode 1 slow. The first read costs one short stall and one hedged read. The
/// second has no delay, because it uses other datanodes.
async fn is_passed_over(prepare: impl FnOnce(&FakeCluster)) {
    let content = content();
    let cluster = cluster_with(&content).await;
    let client = cluster.client_with(hedging()).await;
    prepare(&cluster);
    let (seen, longest) = read(&client, &content).await;
    assert_eq!((hedges(&seen), seen.failovers), ((1, 1), 1));
    assert!(longest >= Duration::from_millis(400) && longest < STALL_MAX, "{longest:?}");
    let asked = (cluster.datanode(1).connections(), cluster.datanode(1).requests());
    let (seen, longest) = read(&client, &content).await;
    assert_eq!((hedges(&seen), longest), ((0, 0), Duration::ZERO));
    let asked_since = (cluster.datanode(1).connections(), cluster.datanode(1).requests());
    assert_eq!(asked_since, asked, "not read again soon");
    assert_eq!(cluster.datanode(3).requests(), (0, 0), "one hedge is enough");
    assert_eq!(reports(&cluster), 0, "who is late is not bad");
}

#[tokio::test(start_paused = true)]
async fn a_datanode_that_accepts_connections_but_never_responds_is_skipped() {
    is_passed_over(|cluster| cluster.datanode(1).freeze()).await;
}

#[tokio::test(start_paused = true)]
async fn a_datanode_that_does_not_accept_connections_is_skipped() {
    is_passed_over(|cluster| cluster.net().swallow(&cluster.datanode(1).address)).await;
}

#[tokio::test(start_paused = true)]
async fn a_datanode_that_stalls_mid_block_is_skipped() {
    for frame in [0, 1, 3] {
        is_passed_over(|cluster| cluster.datanode(1).next_fails(Fault::Stall { frame })).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_datanode_is_skipped() {
    let by = Duration::from_secs(2);
    is_passed_over(|cluster| cluster.datanode(1).delay_reads(by)).await;
    let slow = Fault::Slow { frame: 2, by };
    is_passed_over(|cluster| cluster.datanode(1).next_fails(slow)).await;
}

#[tokio::test(start_paused = true)]
async fn two_unresponsive_datanodes_of_three_cause_two_short_stalls() {
    let content = content();
    let cluster = cluster_with(&content).await;
    let client = cluster.client_with(hedging()).await;
    cluster.datanode(1).freeze();
    cluster.datanode(2).freeze();
    let (seen, longest) = read(&client, &content).await;
    assert_eq!(hedges(&seen), (2, 1));
    assert!(longest < STALL_MAX, "{longest:?}");
    assert_eq!(cluster.net().to_datanodes().1, 2, "the first makes room for the third");
    assert_eq!(hedges(&read(&client, &content).await.0), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn small_reads_are_hedged_too() {
    let content = content();
    let cluster = cluster_with(&content).await;
    let client = cluster.client_with(hedging()).await;
    let file = client.open("/f").await.unwrap();
    cluster.datanode(1).freeze();
    for at in [10, 70_000, BLOCK_BYTES as usize - 5] {
        assert_eq!(file.read_at(at as u64, 100).await.unwrap(), content[at..at + 100]);
    }
    assert_eq!(hedges(&file.verification()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_download_is_complete_although_a_datanode_stops_responding() {
    let content = content();
    let cluster = cluster_with(&content).await;
    let client = cluster.client_with(hedging()).await;
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().join("f");
    cluster.datanode(1).next_fails(Fault::Stall { frame: 2 });
    cluster.datanode(1).next_fails(Fault::Stall { frame: 0 });
    let report = client.get_file("/f", &target, GetOptions::default()).await.unwrap();
    assert!(std::fs::read(&target).unwrap() == content);
    assert_eq!(hedges(&report.verification), (2, 2), "one for each block in flight");
}

#[tokio::test(start_paused = true)]
async fn if_the_first_read_wins_the_hedge_connection_is_closed() {
    let content = bytes(1000);
    let cluster = cluster_with(&content).await;
    let client = cluster.client_with(hedging()).await;
    cluster.datanode(1).delay_reads(Duration::from_millis(500));
    cluster.datanode(2).delay_reads(Duration::from_millis(500));
    let (seen, _) = read(&client, &content).await;
    assert_eq!((hedges(&seen), seen.failovers), ((1, 0), 0));
    assert_eq!(cluster.net().to_datanodes().0, 1, "only the winner's");
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_another_is_waited_for() {
    let content = bytes(1000);
    let cluster = FakeCluster::start_virtual(1).await;
    cluster.add_file("/f", &content, BLOCK_BYTES, &[1]);
    let client = cluster.client_with(hedging()).await;
    cluster.datanode(1).delay_reads(Duration::from_millis(4900));
    assert_eq!(hedges(&read(&client, &content).await.0), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn without_hedging_an_unresponsive_datanode_costs_the_full_timeout() {
    let content = content();
    let cluster = cluster_with(&content).await;
    let config = ClientConfig { hedged_reads: false, ..hedging() };
    let client = cluster.client_with(config).await;
    cluster.datanode(1).freeze();
    let (seen, longest) = read(&client, &content).await;
    assert_eq!((hedges(&seen), seen.failovers), ((0, 0), 1));
    assert!(longest >= Duration::from_secs(5), "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn where_all_nodes_are_slow_hedges_end_and_reads_go_on() {
    let content = bytes(1000);
    let cluster = cluster_with(&content).await;
    let client = cluster.client_with(hedging()).await;
    for id in 1..=3 {
        cluster.datanode(id).delay_reads(Duration::from_millis(600));
    }
    let file = client.open("/f").await.unwrap();
    for _ in 0..100 {
        assert_eq!(file.read_at(0, 1000).await.unwrap(), content);
    }
    assert_eq!(hedges(&file.verification()), (32, 0), "what was saved up, and not one more");
    let requests: usize = (1..=3).map(|id| cluster.datanode(id).requests().1).sum();
    assert_eq!(requests, 132);
    // All three datanodes fail once and are penalized. The client then waits for the fourth request instead of
    // abandoning it, because no other datanode is better.
    for id in 1..=3 {
        cluster.datanode(id).next_fails(Fault::Reset { frame: 0 });
    }
    assert_eq!(file.read_at(0, 1000).await.unwrap(), content);
    let requests: usize = (1..=3).map(|id| cluster.datanode(id).requests().1).sum();
    assert_eq!(requests, 136);
}

#[tokio::test(start_paused = true)]
async fn without_hedge_budget_a_read_fails_over_from_a_known_unresponsive_datanode() {
    let content = content();
    let cluster = cluster_with(&content).await;
    let client = cluster.client_with(hedging()).await;
    let late = Duration::from_millis(600);
    (1..=3).for_each(|id| cluster.datanode(id).delay_reads(late));
    let file = client.open("/f").await.unwrap();
    for _ in 0..40 {
        file.read_at(0, 1000).await.unwrap();
    }
    assert_eq!(hedges(&file.verification()), (32, 0));
    (1..=3).for_each(|id| cluster.datanode(id).delay_reads(Duration::ZERO));
    // Two block reads are in flight when node 1 stops responding. Both wait, because the node is not yet known to be at
    // fault.
    cluster.datanode(1).next_fails(Fault::Stall { frame: 0 });
    cluster.datanode(1).next_fails(Fault::Stall { frame: 0 });
    let second_block = async {
        // Start later, so that this read is still waiting when the first one times out.
        tokio::time::sleep(Duration::from_secs(2)).await;
        file.read_at(BLOCK_BYTES, 1000).await.unwrap();
        Instant::now()
    };
    let first_block = async {
        file.read_at(0, 1000).await.unwrap();
        Instant::now()
    };
    let (first, second) = tokio::join!(first_block, second_block);
    assert!(second < first + STALL_MAX, "it knows from the other: {:?}", second - first);
    assert_eq!(hedges(&file.verification()), (32, 0));
    assert_eq!(file.verification().failovers, 2);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_late_gets_another_chance() {
    let content = bytes(1000);
    let cluster = cluster_with(&content).await;
    let client = cluster.client_with(hedging()).await;
    cluster.datanode(1).next_fails(Fault::Stall { frame: 0 });
    read(&client, &content).await;
    tokio::time::sleep(Duration::from_secs(11)).await;
    read(&client, &content).await;
    assert_eq!(cluster.datanode(1).requests(), (0, 2));
    assert_eq!(cluster.datanode(2).requests(), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_faster_goes_before_the_namenodes_order() {
    let content = bytes(1000);
    let cluster = cluster_with(&content).await;
    cluster.add_file("/g", &content, BLOCK_BYTES, &[2]);
    let client = cluster.client_with(hedging()).await;
    cluster.datanode(1).delay_reads(Duration::from_millis(100));
    read(&client, &content).await;
    read(&client, &content).await;
    assert_eq!(cluster.datanode(1).requests(), (0, 2), "nothing is known of others");
    let mut other = client.open("/g").await.unwrap();
    other.read_to_end(&mut Vec::new()).await.unwrap();
    read(&client, &content).await;
    assert_eq!(cluster.datanode(1).requests(), (0, 2));
}

#[tokio::test(start_paused = true)]
async fn a_replica_on_the_own_host_or_rack_is_read_first() {
    let content = bytes(1000);
    let cluster = FakeCluster::start_virtual(3).await;
    cluster.move_to_rack(2, "/other");
    cluster.add_file("/f", &content, BLOCK_BYTES, &[1, 2, 3]);
    let on_host = ClientConfig { client_host: Some("me,datanode3".into()), ..hedging() };
    read(&cluster.client_with(on_host).await, &content).await;
    assert_eq!(cluster.datanode(3).requests(), (0, 1));
    let on_rack = ClientConfig { client_rack: Some("/other".into()), ..hedging() };
    read(&cluster.client_with(on_rack).await, &content).await;
    assert_eq!(cluster.datanode(2).requests(), (0, 1));
    assert_eq!((cluster.datanode(1).requests(), cluster.datanode(3).requests()), ((0, 0), (0, 1)));
}

/// Generates a datanode's behaviour for one block stream.
fn fault() -> impl Strategy<Value = Option<Fault>> {
    let by = (0_u64..3000).prop_map(Duration::from_millis);
    prop_oneof![
        4 => Just(None),
        2 => (0_usize..5, by).prop_map(|(frame, by)| Some(Fault::Slow { frame, by })),
        2 => (0_usize..5).prop_map(|frame| Some(Fault::Stall { frame })),
        1 => (0_usize..5).prop_map(|frame| Some(Fault::Reset { frame })),
        1 => (0_usize..5).prop_map(|frame| Some(Fault::FlipByte { frame })),
        1 => Just(Some(Fault::RepeatFrame)),
        // Do not fail at frame 0, because the connection would return to the pool and inflate the count of open
        // connections.
        1 => (1_usize..4)
            .prop_map(|frame| Some(Fault::Fail { frame, code: Code::Busy, node: 0 })),
    ]
}

/// Reads while each datanode injects its faults. Asserts that the result is the correct data or a typed error, and that
/// the number of requests is bounded.
async fn reads_right_or_says_why(faults: &[Vec<Option<Fault>>], frozen: Option<u32>) {
    let content = bytes(BLOCK_BYTES as usize);
    let cluster = cluster_with(&content).await;
    for (id, faults) in (1..).zip(faults) {
        for fault in faults {
            match fault {
                Some(fault) => cluster.datanode(id).next_fails(fault.clone()),
                None => cluster.datanode(id).next_succeeds(),
            }
        }
    }
    if let Some(id) = frozen {
        cluster.datanode(id).freeze();
    }
    let client = cluster.client_with(hedging()).await;
    let mut file = client.open("/f").await.unwrap();
    let mut found = Vec::new();
    loop {
        match file.read_chunk().await {
            Ok(Some(piece)) => found.extend_from_slice(&piece),
            Ok(None) => {
                assert!(found == content, "all of it, or an error");
                break;
            }
            Err(error) => {
                assert!(matches!(error, ClientError::BlockUnreadable { .. }), "{error:?}");
                assert!(content.starts_with(&found), "what came before is right");
                break;
            }
        }
    }
    let requests: usize = (1..=3).map(|id| cluster.datanode(id).requests().1).sum();
    // Each of the block's four frames may cause two more requests, one to each datanode of a hedged read. In addition,
    // each of the three datanodes is tried twice.
    assert!(requests <= 4 * 2 + 2 * 3 + 1, "{requests} requests for one block");
    assert!(cluster.net().to_datanodes().1 <= 2, "more than two at a time");
}

#[test]
fn under_any_faults_a_read_uses_two_datanodes_at_most_and_is_correct_or_a_typed_error() {
    let histories = proptest::collection::vec(proptest::collection::vec(fault(), 0..5), 3);
    let frozen = proptest::option::weighted(0.2, 1_u32..=3);
    let mut runner = TestRunner::new(ProptestConfig::with_cases(48));
    let outcome = runner.run(&(histories, frozen), |(faults, frozen)| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(reads_right_or_says_why(&faults, frozen));
        Ok(())
    });
    outcome.unwrap();
}
