//! Tests of the output of `top`.

use std::time::Duration;

use doldam_client::{BalanceReport, NodeAddress, NodeId};

use doldam_client::ClusterReport;

use super::*;

pub(crate) fn node(id: u32, state: NodeState) -> DatanodeReport {
    let (address, rack) = (format!("10.0.0.{id}:8030"), "/r1".to_owned());
    DatanodeReport {
        node: NodeAddress { id: NodeId(id), address, rack, state },
        uuid: String::new(),
        capacity: 100,
        used: 10,
        available: 90,
        replicas: 1,
        silent_ms: 0,
        active_streams: 0,
        version: String::new(),
        failed_volumes: Vec::new(),
        scrub_passes: 0,
        scrub_oldest_secs: 0,
        clock_ahead_ms: 0,
        sync_us: 1_000,
        volumes: Vec::new(),
        received_bytes: 0,
        sent_bytes: 0,
        mode: NodeMode::InService,
        maintenance_left_ms: 0,
        maintenance_until_ms: 0,
        blocks_left: 0,
        open_blocks_left: 0,
        safe_to_stop: false,
        unconfirmed: false,
    }
}

pub(crate) fn report(datanodes: Vec<DatanodeReport>) -> ClusterReport {
    ClusterReport {
        cluster_id: String::new(),
        version: String::new(),
        uptime_ms: 0,
        files: 1_234_567,
        directories: 1,
        blocks: 1,
        under_replicated: 0,
        corrupt: 0,
        missing: 0,
        repairs_running: 0,
        repairs_waiting: 0,
        repair_paused: false,
        capacity: 300,
        used: 30,
        available: 270,
        journal_sync_us: 800,
        calls: 0,
        unknown_replicas: 0,
        namenode_capacity: 0,
        namenode_available: 0,
        datanodes,
    }
}

fn repair() -> RepairReport {
    RepairReport {
        paused: false,
        alarm: String::new(),
        at_risk: Vec::new(),
        running: 0,
        waiting: 0,
        copies: Vec::new(),
        blocks: Vec::new(),
        todo_bytes: 0,
        minute_bytes: 0,
        minute_copies: 0,
        estimate_ms: None,
        leaving: Vec::new(),
        balance: BalanceReport::default(),
        bytes_per_sec: 0,
        drops_waiting: 0,
        stuck: 0,
        stuck_files: Vec::new(),
    }
}

/// Returns the view after two reports that are one second apart. In that second, the datanode with id N has received N
/// MB.
fn look(nodes: &[DatanodeReport]) -> TopRecord {
    look_with(nodes, &ResponseTimes::default())
}

fn look_with(nodes: &[DatanodeReport], answers: &ResponseTimes) -> TopRecord {
    let mut rates = Rates::default();
    rates.note(Duration::from_secs(1), &report(nodes.to_vec()), 0);
    let busy = |node: &DatanodeReport| DatanodeReport {
        received_bytes: u64::from(node.node.id.0) * 1_000_000,
        ..node.clone()
    };
    let later = report(nodes.iter().map(busy).collect());
    rates.note(Duration::from_secs(2), &later, 0);
    TopRecord::new(&later.into(), &repair(), &rates, answers)
}

#[test]
fn unhealthy_datanodes_are_listed_first_and_then_the_busiest() {
    let slow = DatanodeReport { sync_us: 900_000, ..node(2, NodeState::Live) };
    let nodes =
        [node(1, NodeState::Live), slow, node(3, NodeState::Live), node(4, NodeState::Dead)];
    let look = look(&nodes);
    let order: Vec<u32> = look.datanodes.iter().map(|node| node.id).collect();
    assert_eq!(order, [2, 4, 3, 1]);
    let text = look.to_string();
    assert!(text.contains("3 live of 4"), "{text}");
    assert!(text.contains("SLOW") && text.contains("DEAD") && text.contains("3.0 MB/s"), "{text}");
    assert!(text.contains("6.0 MB/s in, 0.0 MB/s out, 0 calls/s"), "{text}");
}

#[test]
fn slow_and_unreachable_datanodes_are_marked() {
    let nodes: Vec<DatanodeReport> = (1..=4).map(|id| node(id, NodeState::Live)).collect();
    let mut answers = ResponseTimes::default();
    let found = [(1, Some(300)), (2, Some(90_000)), (3, None), (4, Some(19_000))];
    answers.note(found.into_iter().map(|(id, micros)| (NodeId(id), micros)));
    let look = look_with(&nodes, &answers);
    let told: Vec<(u32, String)> =
        look.datanodes.iter().map(|node| (node.id, node.in_words())).collect();
    let due = [(3, "CUT OFF"), (2, "SLOW"), (4, "live"), (1, "live")];
    assert_eq!(told, due.map(|(id, state)| (id, state.to_owned())));
    assert!(look.to_string().contains("90 ms"), "{look}");
}

#[test]
fn a_frame_fits_its_terminal() {
    let nodes: Vec<DatanodeReport> = (1..=100).map(|id| node(id, NodeState::Live)).collect();
    let look = look(&nodes);
    let shown = frame(Some(&look), None, 24, 80, false);
    let lines: Vec<&str> = shown.split("\r\n").collect();
    assert!((20..=24).contains(&lines.len()), "{shown}");
    let text = |line: &&str| line.replace("\x1b[H", "").replace("\x1b[K", "").replace("\x1b[J", "");
    let longest = lines.iter().map(|line| text(line).chars().count()).max();
    assert!(longest <= Some(80), "{shown}");
    let header = lines.iter().map(text).find(|line| line.contains("datanode ")).unwrap();
    assert!(header.ends_with("use"), "no column is cut off: {header}");
    assert!(lines.iter().all(|line| !line.contains("[31m")), "no colours are wanted");
}

#[test]
fn members_are_shown_only_for_a_group() {
    let mut look = look(&[node(1, NodeState::Live)]);
    assert!(!look.to_string().contains("namenodes"), "{look}");
    look.group = crate::command::admin::report::tests::group();
    let shown = frame(Some(&look), None, 24, 80, false);
    for text in ["namenodes  leader nn1:8020", "UNREACHABLE", "1,234", "10.0.0.1:8030"] {
        assert!(shown.contains(text), "{text}: {shown}");
    }
}

#[test]
fn an_error_is_shown_above_the_last_successful_sample() {
    let look = look(&[node(1, NodeState::Suspect)]);
    let shown = frame(Some(&look), Some("cannot ask"), 24, 80, true);
    assert!(shown.starts_with("\x1b[H\x1b[31mcannot ask; retrying\x1b[0m"), "{shown}");
    assert!(shown.contains("suspect"), "{shown}");
    assert!(frame(None, Some("cannot ask"), 1, 6, false).contains("cannot\x1b[K"));
}
