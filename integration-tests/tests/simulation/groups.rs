//! Simulations with three and five namenodes.

use std::collections::BTreeSet;
use std::ops::Range;

use doldam_integration_tests::invariant::{deposed_leaders_are_fenced, members_agree};
use doldam_integration_tests::simulation::group::patterns::Pattern;
use doldam_integration_tests::simulation::oracle::linearizability::LINEARIZABLE;
use doldam_integration_tests::simulation::trace::Fault;
use doldam_integration_tests::simulation::{Options, run};
use doldam_integration_tests::test_size;
use doldam_runtime::planted::Bug;

use super::{assert_keeps_promises, assert_replays};

/// The seeds to try. In at least one of them, a fault pattern must cause each of its expected faults, or expose a
/// deliberately planted bug.
const PATTERN_SEEDS: Range<u64> = 1..13;

fn group(seed: u64, namenodes: usize) -> Options {
    Options { namenodes: Some(namenodes), hadoop: Some(false), ..Options::new(seed).plain() }
}

fn directed(seed: u64, pattern: Pattern) -> Options {
    Options { pattern: Some(pattern), ..group(seed, 3) }
}

#[test]
fn three_namenodes_keep_every_promise() {
    let mut leaders = 0;
    for seed in test_size(1..2, 1..9) {
        let run = run(group(seed, 3));
        assert_keeps_promises(&run);
        let summary = run.result.unwrap();
        assert!(summary.namenodes >= 3 && summary.shared_operations > 0, "{summary:?}");
        leaders = leaders.max(summary.leaders);
    }
    assert!(leaders > 2, "the leader changed too rarely");
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn five_namenodes_keep_every_promise_and_replay_byte_for_byte() {
    for seed in test_size(1..2, 1..5) {
        let options = Options { skips_recovery: test_size(true, false), ..group(seed, 5) };
        assert_keeps_promises(&assert_replays(options));
    }
}

/// Runs seeds with `pattern` until all of `faults` have occurred. A successful run without them would prove little.
fn assert_survives(pattern: Pattern, faults: &[Fault]) {
    let mut missing: BTreeSet<Fault> = faults.iter().copied().collect();
    for seed in PATTERN_SEEDS {
        let run = run(directed(seed, pattern));
        assert_keeps_promises(&run);
        missing = &missing - &run.faults;
        if missing.is_empty() {
            return;
        }
    }
    panic!("{pattern:?} did not cause {missing:?}");
}

#[test]
fn a_deposed_leader_is_harmless() {
    assert_survives(Pattern::StaleLeader, &[Fault::Freeze, Fault::StaleRegister]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn the_other_patterns_have_their_effect_and_break_nothing() {
    assert_survives(Pattern::Damage, &[Fault::MetadataRot, Fault::Rebuild]);
    assert_survives(Pattern::LagFollower, &[Fault::SnapshotCatchUp]);
    assert_survives(Pattern::PowerAfterVote, &[Fault::PowerLossAfterVote]);
    assert_survives(Pattern::PowerOfMembers, &[Fault::PowerLoss]);
    assert_survives(Pattern::IsolateLeader, &[Fault::CutLink, Fault::Rollback]);
    assert_survives(Pattern::OneWayLeader, &[Fault::CutLink]);
    assert_survives(Pattern::PartitionMembers, &[Fault::CutLink]);
    assert_survives(Pattern::FailDisk, &[Fault::SlowSync, Fault::SyncError]);
    assert_survives(Pattern::Handover, &[Fault::Handover]);
    assert_survives(Pattern::Replace, &[Fault::Removal]);
    assert_survives(Pattern::Resize, &[Fault::Removal]);
}

fn assert_found(bug: Bug, pattern: Pattern, promises: &[&str]) {
    let mut others = Vec::new();
    for seed in PATTERN_SEEDS {
        let options = Options { bug: Some(bug), skips_recovery: true, ..directed(seed, pattern) };
        let Err(broken) = run(options).result else { continue };
        if promises.contains(&broken.promise) {
            println!("{bug:?} found by seed {seed}: {broken:?}");
            return;
        }
        others.push(broken.promise);
    }
    panic!("{bug:?} broke none of {promises:?} in the seeds {PATTERN_SEEDS:?}, but {others:?}");
}

#[test]
fn a_leader_that_responds_before_it_commits_is_found() {
    let promises =
        [LINEARIZABLE, "answers are true", "what is seen is so", "what is listed is there"];
    assert_found(Bug::AnswerBeforeCommit, Pattern::IsolateLeader, &promises);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_leader_that_reads_without_a_quorum_is_found() {
    assert_found(Bug::ReadWithoutQuorum, Pattern::StaleLeader, &[LINEARIZABLE]);
}

#[test]
fn a_leader_that_registers_without_a_quorum_is_found() {
    let promises = [deposed_leaders_are_fenced::PROMISE];
    assert_found(Bug::RegisterWithoutQuorum, Pattern::StaleLeader, &promises);
}

#[test]
fn a_deposed_leader_that_keeps_its_speculative_state_is_found() {
    let promises = [members_agree::EQUAL_TABLES, members_agree::ONE_ENTRY];
    assert_found(Bug::KeepSpeculativeState, Pattern::IsolateLeader, &promises);
}

#[test]
fn a_leader_that_checkpoints_uncommitted_entries_is_found() {
    let promises = [members_agree::COMMITTED_CHECKPOINTS];
    assert_found(Bug::CheckpointUncommitted, Pattern::IsolateLeader, &promises);
}

#[test]
fn a_member_that_does_not_sync_its_vote_is_found() {
    assert_found(Bug::VoteNotSynced, Pattern::PowerAfterVote, &[members_agree::ONE_VOTE]);
}
