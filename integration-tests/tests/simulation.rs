//! Simulation tests, each of which runs a whole cluster in one process for a set of seeds. See "Simulation" in
//! `docs/development/testing.md`.
//!
//! `DOLDAM_SIM_SEEDS=N` also runs N random seeds. A failing seed is printed. Replay it with `cargo run -p
//! doldam-integration-tests --bin doldam-sim -- --seed N`, and fix the bug.

#![cfg(feature = "simulation")]

#[path = "simulation/checkers.rs"]
mod checkers;
#[path = "simulation/formation.rs"]
mod formation;
#[path = "simulation/groups.rs"]
mod groups;
#[path = "simulation/hadoop.rs"]
mod hadoop;
#[path = "simulation/mixed.rs"]
mod mixed;
#[path = "simulation/outages.rs"]
mod outages;
#[path = "simulation/single_faults.rs"]
mod single_faults;

use std::collections::BTreeSet;
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use doldam_integration_tests::simulation::oracle::linearizability::LINEARIZABLE;
use doldam_integration_tests::simulation::schedule::FaultKind;
use doldam_integration_tests::simulation::trace::Fault;
use doldam_integration_tests::simulation::{Options, Run, run};
use doldam_integration_tests::test_size;
use doldam_runtime::planted::Bug;
use doldam_runtime::random::{Random, SystemRandom};

/// Seeds that are always run with a single namenode.
const FIXED: Range<u64> = 1..9;
/// The seeds to try. Each deliberately planted bug must be detected in at least one of them.
const BUG_SEEDS: Range<u64> = 100..220;

fn lone(seed: u64) -> Options {
    Options { namenodes: Some(1), hadoop: Some(false), ..Options::new(seed).plain() }
}

fn assert_keeps_promises(run: &Run) {
    if let Err(broken) = &run.result {
        let seed = run.seed;
        let promise = broken.promise;
        let what = &broken.what;
        panic!("{}\nseed {seed}: {promise}: {what}\nlimits: {:?}", run.trace, run.limits);
    }
}

#[test]
fn the_fixed_seeds_keep_every_promise() {
    for seed in FIXED {
        assert_keeps_promises(&run(lone(seed)));
    }
}

/// Runs no seeds unless `DOLDAM_SIM_SEEDS` is set, so that by default every test run uses the same seeds.
#[test]
fn fresh_seeds_keep_every_promise() {
    let count: u64 = std::env::var("DOLDAM_SIM_SEEDS").map_or(0, |text| text.parse().unwrap());
    let next = AtomicU64::new(0);
    let run_seeds = || {
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for number in numbers.take_while(|number| *number < count) {
            let (seed, mixed) = (SystemRandom.next_u64() >> 16, number % 2 == 1);
            let encrypted = number % 10 == 9;
            let flags = if encrypted { " --secured --encrypted" } else { "" };
            println!("seed {seed}{}{flags}", if mixed { " --mixed" } else { "" });
            let options = Options { mixed, secured: encrypted, encrypted, ..Options::new(seed) };
            assert_keeps_promises(&run(options));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(run_seeds);
        }
    });
}

/// A run proves nothing about a fault that never occurred.
#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn the_seeds_meet_every_kind_of_fault() {
    let mut missing = BTreeSet::from(Fault::ALL);
    for seed in FIXED.end..60 {
        let run = run(lone(seed));
        assert_keeps_promises(&run);
        missing = &missing - &run.faults;
        if missing.is_empty() {
            return;
        }
    }
    panic!("no process met {missing:?}");
}

#[test]
fn one_seed_has_one_trace_byte_for_byte() {
    let mut hashes = BTreeSet::new();
    // Seed 360 and the higher seeds cover a namenode that is stopped or exits while it is handling a request.
    for seed in test_size(vec![3, 360], vec![3, 4, 360, 10324, 56823]) {
        assert!(hashes.insert(assert_replays(lone(seed)).hash), "another seed, another run");
    }
}

/// Runs the simulation twice, asserts that the whole traces are identical, and returns one of the runs.
fn assert_replays(options: Options) -> Run {
    let whole = Options { whole_trace: true, ..options };
    let (first, second) = (run(whole), run(whole));
    let differing = first.trace.lines().zip(second.trace.lines()).find(|(a, b)| a != b);
    assert_eq!(differing, None, "{options:?}");
    assert_eq!(first.trace.len(), second.trace.len());
    assert_eq!(first.hash, second.hash);
    first
}

/// Tests the command with which a developer replays the seed that a failed run printed.
#[test]
fn the_command_replays_a_seed_with_its_full_trace() {
    let command = env!("CARGO_BIN_EXE_doldam-sim");
    let words = ["--seed", "1", "--namenodes", "1", "--hadoop", "false", "--plain", "--trace"];
    let replayed = Command::new(command).args(words).output().unwrap();
    let printed = String::from_utf8(replayed.stdout).unwrap();
    let run = run(Options { whole_trace: true, ..lone(1) });
    assert!(printed.starts_with(&run.trace), "another trace");
    assert!(printed.contains(&format!("seed 1 {} ", run.hash)), "another run");
    assert_eq!(replayed.status.success(), run.result.is_ok());
}

#[test]
fn the_command_refuses_invalid_arguments() {
    for words in [
        "--seeds 5..5",
        "--seeds 9..5",
        "--seed 1 --bug Typo",
        "--seed 1 --without Typo",
        "--typo --seed 1",
        "--seed 1 --namenodes 2",
        "--seed 1 --hadoop maybe",
        "--seed 1 --limits typo",
        "--seed 1 --outage Typo",
        "--seed 1 --shared-hosts maybe",
        "--seed 1 --fault Typo",
        "--seed 1 --fault Flip --pattern Freeze",
        "--seed 1 --pattern Typo",
        "--seed 1 --pattern Freeze --namenodes 1",
    ] {
        let ran = Command::new(env!("CARGO_BIN_EXE_doldam-sim")).args(words.split(' ')).output();
        assert_eq!(ran.unwrap().status.code(), Some(2), "{words}");
    }
}

fn assert_found(bug: Bug, promises: &[&str]) {
    assert_found_by(None, bug, promises);
}

fn assert_found_by(fault: Option<FaultKind>, bug: Bug, promises: &[&str]) {
    for seed in BUG_SEEDS {
        let found = run(Options { bug: Some(bug), fault, ..lone(seed) }).result.err();
        if let Some(broken) = found.filter(|broken| promises.contains(&broken.promise)) {
            println!("{bug:?} found by seed {seed}: {broken:?}");
            return;
        }
    }
    panic!("{bug:?} was not found by the seeds {BUG_SEEDS:?}");
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_datanode_that_acknowledges_before_it_syncs_is_found() {
    assert_found(Bug::AckBeforeSync, &["acknowledged bytes exist"]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_datanode_that_deletes_on_a_hint_is_found() {
    // Every holder of a block must be killed before it syncs, and no power failure may excuse the loss.
    let kills = Some(FaultKind::KillDatanode);
    assert_found_by(kills, Bug::DeleteOnHint, &["acknowledged bytes exist"]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_datanode_that_drops_the_wrong_generation_is_found() {
    assert_found(Bug::ForgottenGeneration, &["the cluster heals", "acknowledged files are read"]);
}

#[test]
fn a_datanode_that_drops_an_acknowledgement_is_found() {
    assert_found(Bug::DroppedAck, &["a healthy cluster takes files"]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_namenode_that_answers_before_its_journal_is_synced_is_found() {
    let promises = [
        "answers are true",
        "what is seen is so",
        "what is listed is there",
        "what is flushed is seen",
        "the trash has what was deleted",
        "attributes are what was set",
        LINEARIZABLE,
        "acknowledged bytes exist",
    ];
    assert_found(Bug::AnswerBeforeJournal, &promises);
}
