//! Simulations with lasting outages and tiny limits, and tests of the survival oracle.

use std::ops::Range;

use doldam_client::BlockId;
use doldam_integration_tests::invariant::blocks_are_repaired::REPAIRED;
use doldam_integration_tests::invariant::reports_are_true::{COUNTS, FSCK, SAFE_TO_STOP};
use doldam_integration_tests::invariant::survival::{Stored, StoredBlock, StoredStripe};
use doldam_integration_tests::simulation::held_files::KEPT;
use doldam_integration_tests::simulation::limits::Limits;
use doldam_integration_tests::simulation::outage::{MINIMUM, Outage, Outages};
use doldam_integration_tests::simulation::topology::{Datanodes, Domain, Topology};
use doldam_integration_tests::simulation::{Options, run};
use doldam_runtime::planted::Safeguard;

use super::{assert_keeps_promises, assert_replays};

/// The seeds to try. Each safeguard that is turned off must be missed in at least one of them.
const SEEDS: Range<u64> = 1..20;
/// Datanodes 0 and 4 share a host. The even ones are in one rack, and the odd ones in the other.
const TOPOLOGY: Topology = Topology { datanodes: 5, hosts: 4, racks: 2, has_names: false };

fn directed(seed: u64, outage: Outage) -> Options {
    Options {
        namenodes: Some(1),
        hadoop: Some(false),
        limits: Limits::Tiny,
        outages: Outages::Only(outage),
        ..Options::new(seed)
    }
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn reports_are_true_in_each_outage_with_tiny_limits() {
    for (seed, outage) in (1..).zip(Outage::ALL) {
        println!("{outage:?}");
        let run = run(directed(seed, outage));
        assert_keeps_promises(&run);
        assert!(run.limits.contains_key("namenode.repair_queue"), "{:?}", run.limits);
        assert!(run.limits["namenode.placement_sample"] < 3, "even three datanodes are sampled");
    }
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn a_slow_datanode_is_reported_and_avoided_until_it_recovers() {
    assert_needs_no_operator(Outage::SlowLink);
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn a_reboot_copies_only_last_replicas() {
    assert_needs_no_operator(Outage::Reboot);
}

#[test]
fn a_full_datanode_is_relieved_without_a_command() {
    assert_needs_no_operator(Outage::Imbalance);
}

#[test]
fn one_datanode_alone_acknowledges_no_write() {
    for seed in 1..4 {
        assert_keeps_promises(&run(directed(seed, Outage::AllButOne).plain()));
    }
    assert_missed(Safeguard::MinReplication, Outage::AllButOne, &[MINIMUM]);
}

fn assert_needs_no_operator(outage: Outage) {
    assert_keeps_promises(&run(Options {
        outages: Outages::Only(outage),
        ..directed(1, outage).plain()
    }));
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn reports_are_true_in_each_outage_of_a_group_with_stripes_and_shared_hosts() {
    for (seed, outage) in (1..).zip(Outage::ALL) {
        println!("{outage:?}");
        assert_keeps_promises(&run(Options {
            namenodes: Some(3),
            hadoop: Some(true),
            mixed: true,
            shares_hosts: Some(true),
            ..directed(seed, outage)
        }));
    }
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn an_outage_with_tiny_limits_replays_byte_for_byte() {
    assert_keeps_promises(&assert_replays(directed(1, Outage::Rack)));
}

#[test]
fn membership_changes_do_not_exhaust_the_limit_on_uncommitted_entries() {
    assert_keeps_promises(&run(Options {
        namenodes: Some(3),
        limits: Limits::Only("namenode.member.unsynced_bytes"),
        skips_recovery: true,
        ..directed(200, Outage::Datanode)
    }));
}

fn assert_missed(safeguard: Safeguard, outage: Outage, promises: &[&str]) {
    for seed in SEEDS {
        let limits = Limits::Only("namenode.repair_queue");
        let options = Options { without: Some(safeguard), limits, ..directed(seed, outage) };
        if let Some(broken) = run(options).result.err().filter(|it| promises.contains(&it.promise))
        {
            println!("{safeguard:?} is missed by seed {seed}: {broken:?}");
            return;
        }
    }
    panic!("{safeguard:?} was not missed by the seeds {SEEDS:?}");
}

#[test]
fn blocks_that_a_full_queue_forgets_are_found() {
    // The same scan counts these blocks, and the counts are checked first.
    assert_missed(Safeguard::RescanAfterOverflow, Outage::Datanode, &[REPAIRED, COUNTS]);
}

#[test]
fn a_report_that_counts_only_queued_blocks_is_found() {
    assert_missed(Safeguard::CountOutsideQueue, Outage::Datanode, &[COUNTS]);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_deleted_open_file_that_is_never_recovered_is_found() {
    let promises = [SAFE_TO_STOP, COUNTS, FSCK];
    assert_missed(Safeguard::RecoverDeletedFiles, Outage::Decommission, &promises);
}

#[test]
#[ignore = "runs many seeds; `.ci/full long` runs it"]
fn a_snapshot_that_loses_its_synced_bytes_with_the_flushed_ones_is_found() {
    assert_missed(Safeguard::ShortenSnapshots, Outage::PowerCut, &[KEPT]);
}

/// Returns how many datanode, host and rack failures a block survives.
fn survives(holders: &[usize], members: &[&[usize]], online: &Datanodes) -> [Option<usize>; 3] {
    let set = |datanodes: &[usize]| datanodes.iter().copied().collect();
    let members: Vec<Datanodes> = members.iter().map(|member| set(member)).collect();
    let stripe = (!members.is_empty()).then_some(StoredStripe { id: 1, data_blocks: 2, members });
    let block = StoredBlock {
        id: BlockId(1),
        factor: 3,
        is_open: false,
        holders: set(holders),
        stripe,
        pieces: Vec::new(),
    };
    [Domain::Datanode, Domain::Host, Domain::Rack].map(|it| block.survives(&TOPOLOGY, it, online))
}

#[test]
fn the_oracle_counts_the_failures_that_replicas_survive() {
    let all = TOPOLOGY.all();
    assert_eq!(survives(&[0, 1, 2], &[], &all), [Some(2), Some(2), Some(1)]);
    assert_eq!(survives(&[0, 2, 4], &[], &all), [Some(2), Some(1), Some(0)]);
    assert_eq!(survives(&[0, 4], &[], &all), [Some(1), Some(0), Some(0)]);
    assert_eq!(survives(&[0, 1, 2], &[], &[1, 3].into()), [Some(0); 3]);
    assert_eq!(survives(&[0, 2], &[], &[1, 3].into()), [None; 3]);
    assert_eq!(survives(&[], &[], &all), [None; 3]);
}

#[test]
fn the_oracle_counts_the_failures_that_stripes_survive() {
    let all = TOPOLOGY.all();
    assert_eq!(survives(&[0], &[&[0], &[1], &[2], &[3]], &all), [Some(2), Some(2), Some(1)]);
    assert_eq!(survives(&[0], &[&[0], &[1], &[2], &[4]], &all), [Some(2), Some(1), Some(0)]);
    assert_eq!(survives(&[0], &[&[0], &[0], &[1], &[3]], &all), [Some(1), Some(1), Some(1)]);
    assert_eq!(survives(&[], &[&[], &[1], &[2], &[]], &all), [Some(0); 3]);
    assert_eq!(survives(&[], &[&[], &[1], &[], &[]], &all), [None; 3]);
}
