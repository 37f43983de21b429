//! Tests of starting and stopping `local`, `namenode` and `datanode`.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::support::{Home, Server, read_all, signal};

#[test]
fn a_local_cluster_prints_its_address_and_stops_on_ctrl_c() {
    let home = Home::new();
    let mut command = home.command();
    command.args(["local", "--dir", "data", "--listen", "127.0.0.1:0", "--datanodes", "2"]);
    let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let said: Vec<String> = lines.by_ref().take(11).map(Result::unwrap).collect();
    assert_eq!(said[0], "Doldam is running.");
    let address = said[1].split_whitespace().last().unwrap().to_owned();
    assert_eq!(said[2].split_whitespace().count(), 3, "{said:?}");
    assert!(said[3].contains("web UI     http://127.0.0.1:"), "{said:?}");
    assert!(said[4].contains("S3         http://127.0.0.1:"), "{said:?}");
    assert!(said[7].contains(&format!("doldam --namenode {address} put ")), "{said:?}");
    home.run(&["--namenode", &address, "mkdir", "/a"]).ok();

    // A second cluster in the same directory fails to start, and the first keeps running.
    let second = ["local", "--dir", "data", "--listen", "127.0.0.1:0"];
    home.run(&second).expect(3).says(&["cannot use data: another process runs a cluster in it"]);
    // A second cluster on the same address also fails to start.
    let taken = ["local", "--dir", "other", "--listen", &address];
    home.run(&taken).expect(3).says(&["cannot start the namenode", &address, "--listen"]);
    home.run(&["--namenode", &address, "test", "-d", "/a"]).ok();

    signal(&process, "INT");
    let status = process.wait().unwrap();
    let log = read_all(process.stderr.take().unwrap());
    assert_eq!(status.code(), Some(0), "{log}");
    assert!(!log.contains("not mounted"), "a first start is no reason for a warning: {log}");
}

#[test]
fn the_allocator_leaves_huge_pages_to_direct_io() {
    let home = Home::new();
    let server = Server::start(&home, &["namenode", "--dir", "nn", "--listen", "127.0.0.1:0"]);
    let has_huge_pages = |process: u32| {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
        status.contains("THP_enabled:\t1")
    };
    assert!(has_huge_pages(server.process.id()) || !has_huge_pages(std::process::id()));
}

#[test]
fn separate_processes_make_a_cluster_too() {
    let home = Home::new();
    let listen = ["--listen", "127.0.0.1:0"];
    let http = ["--http", "127.0.0.1:0"];
    let start = [&["namenode", "--dir", "nn"], &listen[..], &http[..]].concat();
    home.run(&["namenode", "--dir", "nn", "--format"]).ok();
    let namenode = Server::start(&home, &start);
    let at = ["--namenode", &namenode.address];
    // Without datanodes, an empty file can be created, because it has no blocks. Other files fail with an error that
    // names the cause.
    home.run(&[&at, &["touch", "/empty"][..]].concat()).ok();
    home.write("x", "x");
    let put = [&at, &["put", "x", "/x"][..]].concat();
    home.run(&put).expect(3).says(&["cannot store /x", "datanode", "help: "]);

    let with = ["--dir", "dn1", "--dir", "dn2", "--rack", "/r1"];
    let start = [&["datanode"], &listen[..], &with[..], &at[..]].concat();
    let datanode = Server::start(&home, &start);
    home.wait_until_live(&namenode.address, 1);
    let put = [&at, &["put", "--replication", "1", "x", "/x"][..]].concat();
    home.run(&put).ok();
    assert_eq!(home.run(&[&at, &["cat", "/x"][..]].concat()).ok().text(), "x");
    let report = &home.run(&[&at, &["--json", "admin", "report"][..]].concat()).ok().json()[0];
    assert_eq!(report["datanodes"][0]["rack"], "/r1");
    assert_eq!(report["datanodes"][0]["address"], datanode.address);

    // A second process cannot use a data directory that is in use.
    home.run(&["namenode", "--dir", "nn", "--listen", "127.0.0.1:0"])
        .expect(3)
        .says(&["cannot start the namenode", "help: "]);
    let start = [&["datanode", "--dir", "dn2"], &listen[..], &at[..]].concat();
    home.run(&start).expect(3).says(&["cannot start the datanode", "help: "]);
    datanode.stop();
    namenode.stop();
}

#[test]
fn each_line_of_a_json_log_is_valid_json() {
    let home = Home::new();
    for (flag, variable) in [(&["--log-format", "json"][..], "text"), (&[], "json")] {
        let mut command = home.command();
        command.args(["namenode", "--dir", "nn", "--listen", "127.0.0.1:0"]).args(flag);
        command.env("DOLDAM_LOG_FORMAT", variable).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();
        // The namenode is ready once it prints its address.
        BufReader::new(process.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
        signal(&process, "TERM");
        let log = read_all(process.stderr.take().unwrap());
        assert_eq!(process.wait().unwrap().code(), Some(0), "{log}");
        let read = |line| serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"));
        let lines: Vec<serde_json::Value> = log.lines().map(read).collect();
        assert!(lines.iter().any(|line| line["message"] == "the namenode is ready"), "{log}");
    }
}
