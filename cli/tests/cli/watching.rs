//! Tests of the diagnostic commands `explain` (replica placement), `doctor` (problems) and `top` (current activity).

use std::net::TcpListener;
use std::os::unix::process::CommandExt;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::support::terminal::Terminal;
use crate::support::{Cluster, Home, Server, noise, until};

#[test]
fn each_block_is_explained_with_its_replicas_and_what_it_is_verified_against() {
    let cluster = Cluster::start();
    let content = noise(1, 150_000);
    cluster.run_with(&["put", "--block-size", "64KiB", "-", "/file"], &content).ok();
    let blocks = cluster.run(&["--json", "explain", "/file"]).ok().json();
    let facts: Vec<_> = blocks.iter().map(|block| (&block["index"], &block["length"])).collect();
    let length = |index: u32, bytes: u32| (index.into(), bytes.into());
    let due: [(serde_json::Value, serde_json::Value); 3] =
        [length(0, 65_536), length(1, 65_536), length(2, 18_928)];
    assert_eq!(facts, due.iter().map(|(index, bytes)| (index, bytes)).collect::<Vec<_>>());
    for block in &blocks {
        assert_eq!((&block["path"], &block["wanted"]), (&"/file".into(), &3.into()));
        assert_eq!((&block["live"], &block["health"]), (&3.into(), &"healthy".into()));
        assert_eq!(block["replicas"].as_array().unwrap().len(), 3);
        assert_eq!(block["value"].as_str().unwrap().len(), 64);
        assert!(block["waiting"].is_null(), "{block}");
    }
    let one = cluster.run(&["explain", "--block", "2", "/file"]).ok();
    assert!(one.text().contains("in 3 blocks of up to 64.0 KiB, 3 replicas required"));
    assert!(one.text().contains("block 2: healthy, 3 of 3 live, 18.5 KiB"), "{}", one.text());
    assert!(!one.text().contains("block 1:"), "{}", one.text());
    assert!(one.text().contains("spread     all on rack /"), "{}", one.text());
    cluster.run(&["explain", "--block", "3", "/file"]).expect(2).says(&["3 blocks", "from 0"]);
    cluster.run(&["explain", "/nothing"]).expect(2).says(&["/nothing", "no such file"]);
    cluster.run(&["explain", "/"]).expect(2).says(&["directory"]);
}

#[test]
fn explain_shows_why_a_block_awaits_repair_and_limits_the_block_list() {
    let cluster = Cluster::with_datanodes(2);
    cluster.run_with(&["put", "--block-size", "64KiB", "-", "/file"], &noise(1, 12 << 16)).ok();
    cluster.run(&["setrep", "3", "/file"]).ok();
    let why = "repair     no datanode can accept another replica; retry in ";
    let text = until(|| {
        let text = cluster.run(&["explain", "/file"]).ok();
        text.text().contains(why).then_some(text)
    });
    assert!(text.text().contains("block 9: under-replicated, 2 of 3 live"), "{}", text.text());
    assert!(text.text().contains(": already has the block\n"), "{}", text.text());
    assert!(text.text().contains("and 2 more blocks: use --all"), "{}", text.text());
    assert_eq!(cluster.run(&["--json", "explain", "--all", "/file"]).ok().json().len(), 12);
}

#[test]
fn doctor_probes_every_server_and_finds_no_danger_in_a_healthy_cluster() {
    let cluster = Cluster::start();
    cluster.store("/file", "content");
    let found = until(|| {
        // The exit code is not checked, because `doctor` also reports low disk space on the test machine.
        let found = cluster.run(&["--json", "doctor"]).json().remove(0);
        let is_measured =
            |node: &serde_json::Value| node["volumes"][0]["sync_us"].as_u64() > Some(0);
        let has_looked = found["report"]["namenode_capacity"].as_u64() > Some(0);
        let nodes = found["report"]["datanodes"].as_array().filter(|_| has_looked);
        nodes
            .is_some_and(|nodes| nodes.len() == 3 && nodes.iter().all(is_measured))
            .then_some(found)
    });
    assert!(found["namenodes"][0]["answer_us"].as_u64().unwrap() > 0);
    assert!(found["namenodes"][0]["clock_ahead_ms"].as_i64().unwrap().abs() < 60_000);
    for datanode in found["datanodes"].as_array().unwrap() {
        assert!(datanode["failure"].is_null(), "{datanode}");
        assert!(datanode["answer_us"].as_u64().unwrap() > 0);
    }
    assert!(found["report"]["journal_sync_us"].as_u64().unwrap() > 0);
    let directory = &found["report"]["datanodes"][0]["volumes"][0];
    assert!(directory["capacity"].as_u64() > Some(0), "{directory}");
    let text = cluster.run(&["doctor"]);
    assert!(text.text().contains("reached at"), "{}", text.text());
    let protocol = format!("protocol {}; all reachable", found["protocol_version"]);
    assert!(text.text().contains(&protocol), "{}", text.text());
    assert!(!text.text().contains("DANGER"), "{}", text.text());
}

#[test]
fn doctor_reports_an_unreachable_namenode_with_the_failed_step_and_a_hint() {
    let home = Home::new();
    // Nothing listens on port 1, because binding it requires root.
    let found = home.run(&["--namenode", "127.0.0.1:1", "doctor"]).expect(3);
    assert!(found.text().contains("NO: no connection"), "{}", found.text());
    assert!(found.text().contains("1. DANGER: namenode 127.0.0.1:1: "), "{}", found.text());
    assert!(found.text().contains("-> start it, or check the address"), "{}", found.text());
}

#[test]
fn doctor_reports_a_datanode_that_only_the_namenode_can_reach() {
    let home = Home::new();
    let listen = ["--listen", "127.0.0.1:0"];
    let namenode = Server::start(&home, &[&["namenode", "--dir", "nn"], &listen[..]].concat());
    let at = ["--namenode", &namenode.address];
    // Nothing listens on port 1, because binding it requires root.
    let elsewhere = ["--advertise", "127.0.0.1:1"];
    let start = [&["datanode", "--dir", "dn"], &listen[..], &elsewhere[..], &at[..]].concat();
    let _datanode = Server::start(&home, &start);
    let found = until(|| {
        // Retry, because the datanode may not have registered with the namenode yet.
        let found = home.run(&[&at, &["doctor"][..]].concat());
        found.text().contains("unreachable from this machine").then(|| found.expect(1))
    });
    let what = "DANGER: connected to the namenode but unreachable from this machine: no connection: 127.0.0.1:1 (";
    assert!(found.text().contains(what), "{}", found.text());
    assert!(found.text().contains("-> open the firewall for clients, or "), "{}", found.text());
    // Retry, because `top` shows a different state while the datanode's heartbeat is late.
    let top = || home.run(&[&at, &["top", "--once"][..]].concat()).ok();
    until(|| top().text().contains("CUT OFF").then_some(()));
}

#[test]
fn top_prints_a_single_sample_without_a_terminal() {
    let cluster = Cluster::start();
    cluster.store("/file", "content");
    // `top` needs two heartbeats from every datanode, which takes one second, but it takes at most five samples. The
    // long interval makes sure that they cover enough time.
    let look = &cluster.run(&["--json", "top", "--every", "2s"]).ok().json()[0];
    assert_eq!((&look["live"], &look["files"]), (&3.into(), &1.into()));
    let datanodes = look["datanodes"].as_array().unwrap();
    assert_eq!(datanodes.len(), 3);
    assert!(datanodes.iter().all(|node| node["sent_per_sec"].is_u64()), "{look}");
    assert!(datanodes.iter().all(|node| node["answer_us"].as_u64() > Some(0)), "{look}");
    let text = cluster.run(&["top", "--once"]).ok();
    assert!(text.text().starts_with("datanodes  3 live of 3, "), "{}", text.text());
    assert!(!text.text().contains('\x1b'), "{}", text.text());
}

#[test]
fn top_refreshes_until_q_is_pressed_and_restores_the_terminal() {
    let cluster = Cluster::start();
    let mut command = cluster.command();
    command.args(["top", "--every", "100ms"]);
    let mut terminal = Terminal::start(command);
    terminal.see("3 live of 3, ");
    terminal.see(", 0 files");
    assert!(!terminal.is_canonical_with_echo(), "keys come at once, and are not shown");
    cluster.store("/file", "content");
    terminal.see(", 1 file");
    terminal.press("q");
    let shown = terminal.finish().ok();
    // `top` switches to the terminal's alternate screen, and switches back when it exits.
    assert!(shown.text().starts_with("\x1b[?1049h"), "{:?}", shown.text());
    assert!(shown.text().ends_with("\x1b[?1049l"), "{:?}", shown.text());
    assert!(terminal.is_canonical_with_echo());
}

#[test]
fn ctrl_z_suspends_top_with_the_terminal_restored() {
    let cluster = Cluster::with_datanodes(1);
    let mut command = cluster.command();
    command.args(["top", "--every", "1h"]).process_group(0);
    let mut terminal = Terminal::start(command);
    terminal.see("1 live of 1, ");
    terminal.press("\x1a");
    terminal.see("\x1b[?1049l");
    let top = Pid::from_child(&terminal.process);
    let (_, status) = waitpid(Some(top), WaitOptions::UNTRACED).unwrap().unwrap();
    assert!(status.stopped() && terminal.is_canonical_with_echo());
    kill_process(top, Signal::CONT).unwrap();
    terminal.press("x");
    terminal.see("1 live of 1, ");
    assert!(!terminal.is_canonical_with_echo());
    terminal.press("q");
    terminal.finish().ok();
}

#[test]
fn ctrl_c_interrupts_top_and_restores_the_terminal() {
    let cluster = Cluster::start();
    let mut command = cluster.command();
    command.arg("top");
    let mut terminal = Terminal::start(command);
    terminal.see("3 live of 3, ");
    terminal.press("\x03");
    terminal.finish().expect(130);
    assert!(terminal.is_canonical_with_echo());
}

#[test]
fn a_copy_that_is_under_way_is_shown_with_both_ends() {
    let cluster = Cluster::with_datanodes(1);
    cluster.run_with(&["put", "--replication", "1", "-", "/file"], &noise(1, 1 << 20)).ok();
    // Replication to a target that never responds stays in progress and is retried. A normal copy could finish between
    // two runs of `top`.
    let deaf = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = deaf.local_addr().unwrap().to_string();
    let start = ["datanode", "--dir", "deaf", "--listen", "127.0.0.1:0"];
    let others = ["--namenode", &cluster.address, "--advertise", &target];
    let _datanode = Server::start(cluster.home(), &[&start[..], &others[..]].concat());
    cluster.run(&["setrep", "2", "/file"]).ok();
    let mut looks = (0..1000).map(|_| cluster.run(&["top", "--once"]).ok());
    let look = looks.find(|look| look.text().contains(" -> ")).expect("a copy is shown");
    assert!(look.text().contains(" running, "), "{}", look.text());
    assert!(look.text().contains(": 1.0 MiB for "), "{}", look.text());
}
