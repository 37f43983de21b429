//! Simulations of the single faults that must not split or stall a group.

use doldam_integration_tests::simulation::group::patterns::Pattern;
use doldam_integration_tests::simulation::group::single_faults::{
    NO_FLAPPING, ONE_CLUSTER, RETURNS, SHORT_PAUSE, TRUE_HEALTH,
};
use doldam_integration_tests::simulation::{Options, run};
use doldam_runtime::planted::Safeguard;

use super::assert_keeps_promises;

fn directed(seed: u64, namenodes: usize, pattern: Pattern) -> Options {
    Options { pattern: Some(pattern), namenodes: Some(namenodes), ..Options::new(seed).plain() }
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn a_partitioned_leader_hands_over_and_an_old_image_serves_no_client() {
    for pattern in [Pattern::CutOffDatanodes, Pattern::OldImage] {
        assert_keeps_promises(&run(Options { skips_recovery: true, ..directed(1, 3, pattern) }));
    }
}

fn assert_survives_each(seed: u64, namenodes: usize) {
    for pattern in Pattern::ALL.into_iter().filter(|pattern| pattern.is_single_fault()) {
        println!("{pattern:?}");
        assert_keeps_promises(&run(directed(seed, namenodes, pattern)));
    }
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn three_namenodes_survive_each_single_fault() {
    assert_survives_each(2, 3);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn five_namenodes_survive_each_single_fault() {
    assert_survives_each(3, 5);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn disabling_any_safeguard_against_a_single_fault_is_detected() {
    for (safeguard, pattern, promise) in [
        (Safeguard::StopWhenSuperseded, Pattern::EmptyDisk, ONE_CLUSTER),
        (Safeguard::StopWhenSuperseded, Pattern::OldImage, ONE_CLUSTER),
        (Safeguard::ShortRejoinWait, Pattern::LoseLeaderHost, SHORT_PAUSE),
        (Safeguard::HandOverWhenCutOff, Pattern::CutOffDatanodes, SHORT_PAUSE),
        (Safeguard::HandOverWhenCutOff, Pattern::CutOffClients, SHORT_PAUSE),
        (Safeguard::CountLostCallers, Pattern::CutOffEqually, NO_FLAPPING),
        (Safeguard::ResolveAgain, Pattern::SwapNames, SHORT_PAUSE),
        (Safeguard::LogYieldsSpace, Pattern::SmallDisks, SHORT_PAUSE),
        (Safeguard::RepairIdentity, Pattern::DamageIdentity, RETURNS),
        (Safeguard::MemberChecks, Pattern::HangDisk, TRUE_HEALTH),
        (Safeguard::MemberChecks, Pattern::BreakLink, TRUE_HEALTH),
    ] {
        let is_missed = |seed| {
            let options = Options {
                without: Some(safeguard),
                skips_recovery: true,
                ..directed(seed, 3, pattern)
            };
            run(options).result.is_err_and(|broken| broken.promise == promise)
        };
        assert!((1..8).any(is_missed), "{pattern:?} did not miss {safeguard:?}");
    }
}
