//! Tests of the findings that `doctor` reports.

use doldam_proto::wire;

use super::*;

/// Returns the report of a datanode whose data directories have the given sync times, in microseconds.
fn datanode(id: u32, syncs_us: &[u64]) -> DatanodeReport {
    let volume = |(number, sync_us): (u32, &u64)| wire::WorkingVolume {
        path: format!("/disk{number}"),
        sync_us: *sync_us,
        ..Default::default()
    };
    let address = format!("dn{id}:8030");
    let report = wire::DatanodeReport {
        node: Some(wire::NodeAddress { node_id: id, address, ..Default::default() }),
        node_uuid: vec![1; 16].into(),
        volumes: (1..).zip(syncs_us).map(volume).collect(),
        ..Default::default()
    };
    report.try_into().unwrap()
}

fn reached(address: &str) -> Probe {
    let resolved = vec![address.to_owned()];
    Probe { address: address.to_owned(), resolved, answer_us: Some(300), ..Probe::default() }
}

fn failed(address: &str, step: ProbeStep) -> Probe {
    let failure = Some(ProbeFailure { step, cause: "so".to_owned(), is_unauthenticated: false });
    Probe { failure, ..reached(address) }
}

fn severities(found: &[Alarm]) -> Vec<Severity> {
    found.iter().map(|finding| finding.severity).collect()
}

#[test]
fn an_unreachable_namenode_is_a_danger_only_if_no_other_responds() {
    let away = failed("a:1", ProbeStep::Connect);
    let found = of_namenodes(&[away.clone(), failed("b:1", ProbeStep::Resolve)], "1");
    assert_eq!(severities(&found), [Severity::Danger, Severity::Danger]);
    assert_eq!(found[0].what, "namenode a:1: no connection: so");
    assert!(found[1].next_step.contains("/etc/hosts"), "{found:?}");
    assert_eq!(severities(&of_namenodes(&[away, reached("b:1")], "1")), [Severity::Warning]);
    assert_eq!(of_namenodes(&[reached("b:1")], "1"), []);
    let resolved = vec!["127.0.0.1:1".to_owned(), "[::1]:1".to_owned()];
    let named = Probe { resolved, ..failed("localhost:1", ProbeStep::Connect) };
    let found = of_namenodes(&[named], "1");
    assert_eq!(found[0].what, "namenode localhost:1 at 127.0.0.1:1, [::1]:1: no connection: so");
}

#[test]
fn clocks_and_releases_are_compared() {
    let probe = |ahead, version: &str| Probe {
        clock_ahead_ms: Some(ahead),
        version: Some(version.to_owned()),
        ..reached("a:1")
    };
    assert_eq!(of_namenodes(&[probe(-1_000, "1")], "1"), []);
    let found = of_namenodes(&[probe(-2_500, "2")], "1");
    assert_eq!(severities(&found), [Severity::Warning, Severity::Notice]);
    assert_eq!(found[0].what, "the clock of namenode a:1 is 2.5 s behind this machine's");
}

#[test]
fn a_datanode_that_is_reached_from_one_side_only_is_named() {
    let told = |state, probe: &Probe| {
        let (mut node, mut found) = (datanode(1, &[]), Vec::new());
        node.node.state = state;
        ways(&[(&node, probe)], &mut found);
        found
    };
    let barred = told(NodeState::Live, &failed("dn1:8030", ProbeStep::Resolve));
    let what = "connected to the namenode but unreachable from this machine: its host name cannot be resolved: \
                dn1:8030 (so)";
    assert_eq!((severities(&barred), barred[0].what.as_str()), (vec![Severity::Danger], what));
    let unheard = told(NodeState::Dead, &reached("dn1:8030"));
    let what = "reachable from this machine but not connected to the namenode: dn1:8030";
    assert_eq!((severities(&unheard), unheard[0].what.as_str()), (vec![Severity::Warning], what));
    assert_eq!(told(NodeState::Live, &reached("dn1:8030")), []);
    assert_eq!(told(NodeState::Dead, &failed("dn1:8030", ProbeStep::Connect)), []);
}

#[test]
fn two_names_for_one_socket_are_found() {
    let mut nodes = [datanode(1, &[]), datanode(2, &[])];
    for node in &mut nodes {
        node.node.state = NodeState::Live;
    }
    let check = |sockets: [&str; 2]| {
        let (probes, mut found) = (sockets.map(reached), Vec::new());
        shared_addresses(&nodes.iter().zip(&probes).collect::<Vec<_>>(), &mut found);
        found
    };
    assert_eq!(check(["10.0.0.1:8030", "10.0.0.2:8030"]), []);
    let found = check(["10.0.0.1:8030"; 2]);
    let names = "datanode 1 (dn1:8030) and datanode 2 (dn2:8030) at 10.0.0.1:8030";
    assert!(found[0].what.ends_with(names), "{found:?}");
}

#[test]
fn one_slow_disk_among_many_is_named() {
    let nodes = [datanode(1, &[2_000, 900_000, 3_000]), datanode(2, &[1_000, 0])];
    let (probe, mut found) = (Probe::default(), Vec::new());
    let probed: Vec<_> = nodes.iter().map(|node| (node, &probe)).collect();
    speed(&probed, &mut found);
    let what = "much slower than the others to write a block to disk: dn1:8030 /disk2 (900 ms)";
    let said: Vec<&str> = found.iter().map(|finding| finding.what.as_str()).collect();
    assert_eq!(said, [what]);
}

/// Returns the free space findings for a cluster. `available` gives the free GiB of each 100 GiB data directory of each
/// datanode.
fn free_space_findings(available: &[&[u64]]) -> Vec<(Severity, String)> {
    findings_without(available, &[])
}

/// Like `free_space_findings`, but leaves out the directories `excluded` of the first datanode.
fn findings_without(available: &[&[u64]], excluded: &[&str]) -> Vec<(Severity, String)> {
    const GIB: u64 = 1 << 30;
    let node = |(id, left): (u32, &&[u64])| {
        let mut node = datanode(id, &vec![0; left.len()]);
        for (volume, left) in node.volumes.iter_mut().zip(*left) {
            (volume.capacity, volume.available) = (100 * GIB, left * GIB);
        }
        node.node.state = NodeState::Live;
        node.capacity = node.volumes.iter().map(|volume| volume.capacity).sum();
        node.available = node.volumes.iter().map(|volume| volume.available).sum();
        node
    };
    let datanodes: Vec<DatanodeReport> = (1..).zip(available).map(node).collect();
    let report = wire::ReportResponse { cluster_id: vec![1; 16].into(), ..Default::default() };
    let mut report: ClusterReport = report.try_into().unwrap();
    report.datanodes = datanodes;
    for path in excluded {
        leave_out_directory(&mut report, NodeId(1), path);
    }
    let mut found = Vec::new();
    room(&report, &mut found);
    found.into_iter().map(|finding| (finding.severity, finding.what)).collect()
}

#[test]
fn a_full_datanode_or_data_directory_is_reported_if_others_have_free_space() {
    assert_eq!(free_space_findings(&[&[50, 10], &[10]]), []);
    let what = "nearly full, while other datanodes have free space: dn1:8030 (9.0 GiB left)";
    assert_eq!(free_space_findings(&[&[9], &[50]]), [(Severity::Warning, what.to_owned())]);
    let what = "nearly full, while their datanodes have other data directories: dn2:8030 /disk2 (0 B left)";
    assert_eq!(free_space_findings(&[&[50], &[50, 0]]), [(Severity::Notice, what.to_owned())]);
    assert_eq!(free_space_findings(&[&[9, 0], &[1]]), [], "nobody has room");
    assert_eq!(free_space_findings(&[&[9], &[]]), [], "a datanode without a disk has no room");
}

#[test]
fn an_excluded_plain_directory_is_not_full_but_its_spare_can_be() {
    assert_eq!(findings_without(&[&[0, 15], &[50]], &["/disk1"]), []);
    let what = "nearly full, while other datanodes have free space: dn1:8030 (9.0 GiB left)";
    let found = findings_without(&[&[0, 9], &[50]], &["/disk1"]);
    assert_eq!(found, [(Severity::Warning, what.to_owned())]);
}

#[test]
fn long_lists_are_truncated() {
    let names = |count: usize| listed((0..count).map(|number| number.to_string()));
    assert_eq!(names(0), None);
    assert_eq!(names(5).unwrap(), "0, 1, 2, 3, 4");
    assert_eq!(names(6).unwrap(), "0, 1, 2, 3, 4 and 1 other");
}
