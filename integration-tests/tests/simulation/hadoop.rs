//! Simulations with Hadoop clients.

use std::collections::BTreeSet;
use std::ops::Range;

use doldam_integration_tests::hadoop_client::Event;
use doldam_integration_tests::simulation::{Options, run};

use super::{assert_keeps_promises, assert_replays};

/// The seeds to try. Across them, the Hadoop clients must report every event in [`PATHS`].
const SEEDS: Range<u64> = 1..40;
const PATHS: [Event; 11] = [
    Event::FanOut,
    Event::Retry,
    Event::AbandonedBlock,
    Event::Append,
    Event::AppendRecovery,
    Event::StreamingRecovery,
    Event::CloseRecovery,
    Event::Replacement,
    Event::Heartbeat,
    Event::ReadFailover,
    Event::LeaseRecovery,
];

fn with_hadoop(seed: u64, namenodes: usize) -> Options {
    Options { namenodes: Some(namenodes), hadoop: Some(true), ..Options::new(seed).plain() }
}

#[test]
fn hadoop_clients_keep_every_promise() {
    let run = run(with_hadoop(SEEDS.start, 1));
    assert_keeps_promises(&run);
    assert!(!run.hadoop.is_empty());
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn hadoop_clients_take_every_recovery_path_and_no_promise_is_broken() {
    let mut missing = BTreeSet::from(PATHS);
    for seed in SEEDS {
        let run = run(with_hadoop(seed, 1));
        assert_keeps_promises(&run);
        missing.retain(|event| !run.hadoop.contains_key(event));
        if missing.is_empty() {
            return;
        }
    }
    panic!("the seeds {SEEDS:?} never caused {missing:?}");
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn hadoop_clients_follow_the_leader_and_replay_byte_for_byte() {
    let run = assert_replays(Options { skips_recovery: true, ..with_hadoop(1, 3) });
    assert_keeps_promises(&run);
    assert!(run.hadoop.contains_key(&Event::Standby), "{:?}", run.hadoop);
    assert!(run.result.unwrap().leaders > 1, "the leader never changed");
}
