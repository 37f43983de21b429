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

/// A full test runs `options` both open and secured.
fn check(options: Options) {
    assert_passes(options);
    if test_size(false, true) {
        assert_passes(Options { is_secured: !options.is_secured, ..options });
    }
}

/// Secured runs do not replay exactly, so by default only those with a fixed script are secured.
fn secured(seed: u64, script: Script) -> Options {
    Options { is_secured: true, ..three(seed, script) }
}

#[test]
fn listed_namenodes_form_one_cluster_amid_faults() {
    for seed in test_size(1..2, 1..200) {
        let namenodes = if seed % 3 == 2 { 5 } else { 3 };
        for script in [Script::Faults, Script::Wipes] {
            check(Options { namenodes, ..three(seed, script) });
        }
    }
}

#[test]
fn a_power_failure_while_formatting_needs_no_operator() {
    for changes in test_size(37..38, 0..150) {
        check(secured(changes, Script::CrashWhileFormatting(changes)));
    }
}

#[test]
fn a_founder_that_is_wiped_while_others_join_creates_no_second_cluster() {
    for seed in test_size(1..2, 1..20) {
        for holders in test_size(2..3, 1..4) {
            check(three(seed, Script::WipeFounder(holders)));
        }
    }
}

#[test]
fn each_wiped_member_rejoins_after_its_removal_without_a_restart() {
    for seed in test_size(1..2, 1..10) {
        for member in 0..test_size(1, 3) {
            check(secured(seed, Script::LostDisk(member)));
        }
    }
}

#[test]
fn one_survivor_or_one_token_prevents_a_second_cluster() {
    for seed in test_size(1..2, 1..10) {
        check(secured(seed, Script::LostQuorum));
    }
}

#[test]
fn the_first_listed_namenode_joins_a_lone_one() {
    check(three(1, Script::Grow));
}

#[test]
fn a_stale_report_creates_a_second_cluster_only_without_the_second_round() {
    let options = three(1, Script::StaleReport);
    assert_passes(options);
    let (violation, trace) = run(Options { without: Some(Safeguard::ConfirmEmptiness), ..options });
    assert_eq!(violation.map(|it| it.promise), Some(ONE_CLUSTER), "{trace}");
}
