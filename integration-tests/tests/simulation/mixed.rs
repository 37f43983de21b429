//! Simulations of the mixed workload.

use std::ops::Range;

use doldam_integration_tests::invariant::good_replicas_remain::{REMAIN, VERIFIED};
use doldam_integration_tests::invariant::stripes_protect_data::RIGHT_PARITY;
use doldam_integration_tests::simulation::hadoop::deferred::SURVIVE;
use doldam_integration_tests::simulation::limits::Limits;
use doldam_integration_tests::simulation::mixed::space::{NO_GROWTH, ROOM};
use doldam_integration_tests::simulation::mixed::{
    REPLICATION, RESERVATIONS, clocks, deputies, history, patches, restores, versions,
};
use doldam_integration_tests::simulation::{Options, run};
use doldam_integration_tests::test_size;
use doldam_runtime::planted::Safeguard;

use super::assert_keeps_promises;

/// The seeds to try. Each safeguard that is turned off must be missed in at least one of them.
const SEEDS: Range<u64> = 1..40;

fn mixed(seed: u64, namenodes: usize) -> Options {
    Options { mixed: true, namenodes: Some(namenodes), ..Options::new(seed).plain() }
}

#[test]
fn the_mixed_workload_keeps_every_promise() {
    for (seed, namenodes) in test_size(vec![(1, 1)], vec![(1, 1), (2, 3), (3, 1), (4, 5)]) {
        let run = run(Options { limits: Limits::Split, ..mixed(seed, namenodes) });
        assert_keeps_promises(&run);
        let summary = run.result.unwrap();
        assert!((1..summary.stripes).contains(&summary.split_stripes), "{summary:?}");
    }
}

#[test]
#[ignore = "does not replay exactly; `.ci/full long` runs it"]
fn delegation_tokens_last_as_promised_in_the_mixed_workload() {
    let verdicts = [(1, 1), (2, 3), (3, 3), (4, 5)].map(|(seed, namenodes)| {
        let run = run(Options { secured: true, ..mixed(seed, namenodes) });
        assert_keeps_promises(&run);
        run.result.unwrap().tokens
    });
    let has_all =
        verdicts.iter().any(|it| ![it.fresh, it.renewed, it.cancelled, it.expired].contains(&0));
    assert!(has_all, "{verdicts:?}");
}

fn encrypted(seed: u64, namenodes: usize) -> Options {
    Options { secured: true, encrypted: true, ..mixed(seed, namenodes) }
}

#[test]
#[ignore = "does not replay exactly; `.ci/full long` runs it"]
fn encrypted_datanodes_keep_all_promises_and_use_no_keystream_twice() {
    for (seed, namenodes) in [(1, 1), (2, 3), (3, 1), (4, 3)] {
        let run = run(encrypted(seed, namenodes));
        assert_keeps_promises(&run);
        assert!(run.result.unwrap().encrypted_bytes > 1 << 20);
    }
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn writing_that_resumes_without_a_new_nonce_is_found() {
    let without =
        |seed| run(Options { without: Some(Safeguard::FreshNonce), ..encrypted(seed, 1) }).result;
    assert!(
        SEEDS
            .map(without)
            .any(|result| format!("{result:?}").contains("a keystream is used twice"))
    );
}

/// Asserts that a run without `safeguard` has a violation whose description contains one of `signs`.
fn assert_missed(safeguard: Safeguard, signs: &[&str]) {
    for seed in SEEDS {
        let result = run(Options { without: Some(safeguard), ..mixed(seed, 1) }).result;
        if signs.iter().any(|sign| format!("{result:?}").contains(sign)) {
            println!("{safeguard:?} is missed by seed {seed}: {result:?}");
            return;
        }
    }
    panic!("{safeguard:?} was not missed by the seeds {SEEDS:?}");
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_length_that_is_durable_ahead_of_its_bytes_is_found() {
    assert_missed(Safeguard::SyncBeforeTruncate, &["durable ahead of its bytes"]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn recovered_bytes_that_no_writer_sent_are_found() {
    assert_missed(
        Safeguard::WriterHashes,
        &["what is flushed is seen", "what is read was written"],
    );
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_forged_replica_that_counts_is_found() {
    assert_missed(Safeguard::VerifyUnlisted, &[VERIFIED]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_removal_that_relies_on_a_corrupt_replica_is_found() {
    assert_missed(Safeguard::VerifyRemaining, &[REMAIN]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_reservation_that_outlives_its_write_is_found() {
    assert_missed(Safeguard::ReleaseWithLease, &[RESERVATIONS, "which has no writer"]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_concatenation_with_too_few_replicas_is_found() {
    assert_missed(Safeguard::ComposeElsewhere, &[REPLICATION]);
    // The namenode refuses a block with one replica, so an earlier upload already fails.
    assert_missed(Safeguard::ComposeWaitsForAll, &[REPLICATION, "while min_replication is 2"]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_flush_acknowledged_by_only_one_datanode_is_found() {
    assert_missed(Safeguard::FanOutWaitsForAll, &["flushed bytes are on all datanodes"]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_lost_deferred_flush_is_found() {
    assert_missed(Safeguard::CatchUp, &["what is flushed is seen"]);
    assert_missed(Safeguard::HashesOfShortBlocks, &[SURVIVE]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn automatic_work_that_fills_the_disks_is_found() {
    assert_missed(Safeguard::LeaveShared, &[NO_GROWTH]);
    assert_missed(Safeguard::RoomForClients, &[ROOM]);
}

#[test]
fn wrong_parity_is_discarded_before_any_replica_is_deleted() {
    let run =
        run(Options { without: Some(Safeguard::RightParity), whole_trace: true, ..mixed(1, 1) });
    assert_eq!(run.result.unwrap_err().what, "the archive is not converted");
    assert!(run.trace.contains("the parity of a stripe is wrong"));
    assert_missed(Safeguard::CheckParity, &[RIGHT_PARITY]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn parity_that_is_deleted_too_early_is_found() {
    assert_missed(Safeguard::ParityUntilReplicated, &["intact without parity"]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_restore_that_destroys_anything_before_its_confirmation_is_found() {
    assert_missed(Safeguard::KeepAfterRestore, &[restores::RESTORABLE]);
    assert_missed(Safeguard::RefuseAfterRestore, &[restores::HELD_BACK]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_background_task_that_deletes_for_a_user_without_the_right_is_found() {
    assert_missed(Safeguard::CheckMovesToExpiry, &[deputies::NO_DEPUTY]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_history_that_loses_or_reveals_a_file_is_found() {
    assert_missed(Safeguard::RetireDeleted, &[history::AS_IT_WAS]);
    assert_missed(Safeguard::RecordPermissions, &[history::NO_NEW_READER]);
    assert_missed(Safeguard::CheckPresentPermissions, &[history::NO_NEW_READER]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_bucket_that_loses_a_locked_version_or_reveals_a_private_one_is_found() {
    assert_missed(Safeguard::KeepLocked, &[versions::KEPT]);
    assert_missed(Safeguard::CheckVersionGate, &[versions::PRIVATE]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_patch_that_is_not_synced_or_not_fenced_is_found() {
    assert_missed(Safeguard::SyncLayers, &[patches::WHOLE]);
    assert_missed(Safeguard::FenceLocks, &[patches::EXCLUSIVE]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_lifecycle_rule_that_trusts_the_wall_clock_is_found() {
    assert_missed(Safeguard::AgeByRunningTime, &[clocks::ON_TIME]);
}
