//! Simulations of namenodes that all have the same `join` list.

use doldam_integration_tests::simulation::formation::{ONE_CLUSTER, Options, Script, run};
use doldam_integration_tests::test_size;
use doldam_runtime::planted::Safeguard;

fn three(seed: u64, script: Script) -> Options {
    Options { seed, script, namenodes: 3, is_secured: false, without: None }
}

fn assert_passes(options: Options) {
    let (violation, trace) = run(options);
    assert!(violation.is_none(), "{trace}\n{options:?}: {violation:?}");
}

fn assert_passes_open_and_secured(options: Options) {
    assert_passes(options);
    assert_passes(Options { is_secured: true, ..options });
}

#[test]
fn listed_namenodes_form_one_cluster_amid_faults() {
    for seed in test_size(1..4, 1..200) {
        let namenodes = if seed % 3 == 2 { 5 } else { 3 };
        for script in [Script::Faults, Script::Wipes] {
            assert_passes_open_and_secured(Options { namenodes, ..three(seed, script) });
        }
    }
}

#[test]
fn a_power_failure_while_formatting_needs_no_operator() {
    for changes in (0..150).step_by(test_size(37, 1)) {
        assert_passes_open_and_secured(three(changes, Script::CrashWhileFormatting(changes)));
    }
}

#[test]
fn a_founder_that_is_wiped_while_others_join_creates_no_second_cluster() {
    for seed in test_size(1..2, 1..20) {
        for holders in 1..=3 {
            assert_passes_open_and_secured(three(seed, Script::WipeFounder(holders)));
        }
    }
}

#[test]
fn each_wiped_member_rejoins_after_its_removal_without_a_restart() {
    for seed in test_size(1..2, 1..10) {
        assert_passes_open_and_secured(three(seed, Script::LostDisks));
    }
}

#[test]
fn the_first_listed_namenode_joins_a_lone_one() {
    assert_passes_open_and_secured(three(1, Script::Grow));
}

#[test]
fn a_stale_report_creates_a_second_cluster_only_without_the_second_round() {
    let options = three(1, Script::StaleReport);
    assert_passes(options);
    let (violation, trace) = run(Options { without: Some(Safeguard::ConfirmEmptiness), ..options });
    assert_eq!(violation.map(|it| it.promise), Some(ONE_CLUSTER), "{trace}");
}
