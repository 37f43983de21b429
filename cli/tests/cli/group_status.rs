//! Tests of `admin report`, `doctor`, `top` and the HTTP API while three namenodes fail one after another.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};

use serde_json::Value;

use crate::support::{Finished, Home, Server, read_all, until};

const ANY_PORT: &str = "127.0.0.1:0";

/// A namenode process with an HTTP address; killed when dropped.
struct Member {
    address: String,
    http: String,
    process: Child,
}

impl Member {
    fn start(home: &Home, dir: &str, options: &[&str]) -> Self {
        let mut command = home.command();
        command
            .args(["--json", "namenode", "--dir", dir, "--listen", ANY_PORT, "--http", ANY_PORT]);
        let process = command.args(options).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut member =
            Self { address: String::new(), http: String::new(), process: process.unwrap() };
        let mut line = String::new();
        BufReader::new(member.process.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let ready: Value = serde_json::from_str(&line).unwrap();
        ready["address"].as_str().unwrap().clone_into(&mut member.address);
        ready["http"].as_str().unwrap().clone_into(&mut member.http);
        member
    }

    /// Runs a command that knows only this member's address.
    fn run(&self, home: &Home, arguments: &[&str]) -> Finished {
        home.run(&[&["--namenode", &self.address], arguments].concat())
    }

    /// Sends `request`, a method and a path. Returns the status and the body.
    fn http(&self, request: &str, body: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(&self.http).unwrap();
        let headers =
            format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
        write!(stream, "{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}").unwrap();
        let response = read_all(stream);
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Returns the addresses of the members of `group` whose JSON field `key` equals `value`.
fn select(group: &Value, key: &str, value: impl Into<Value>) -> Vec<String> {
    let (members, value) = (group["members"].as_array().unwrap().iter(), value.into());
    let selected = members.filter(|member| member[key] == value);
    selected.map(|member| member["address"].as_str().unwrap().to_owned()).collect()
}

/// Kills the leader, and returns its address.
fn kill_leader(home: &Home, members: &mut Vec<Member>) -> String {
    let report = members[0].run(home, &["--json", "admin", "report"]).ok().json().remove(0);
    let leader = select(&report["group"], "role", "leader").remove(0);
    members.retain(|member| member.address != leader);
    leader
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

/// Starts three voting namenodes and one datanode.
fn start(home: &Home) -> (Vec<Member>, Server) {
    let mut members = vec![Member::start(home, "nn1", &[])];
    let first = members[0].address.clone();
    let datanode = ["datanode", "--dir", "dn", "--listen", ANY_PORT, "--namenode", &first];
    let datanode = Server::start(home, &datanode);
    home.wait_until_live(&first, 1);
    let lone = members[0].run(home, &["admin", "report"]).ok();
    assert!(!lone.text().contains("leader"), "{}", lone.text());
    members.extend(["nn2", "nn3"].map(|dir| Member::start(home, dir, &["--join", &first])));
    until(|| {
        let report = members[0].run(home, &["--json", "admin", "report"]).ok().json().remove(0);
        (select(&report["group"], "role", "follower").len() == 2).then_some(())
    });
    (members, datanode)
}

#[test]
fn commands_show_the_members_and_explain_each_failure() {
    let home = Home::of_servers("");
    let (mut members, _datanode) = start(&home);
    for command in [&["admin", "report"][..], &["top", "--once"]] {
        let shown = members[1].run(&home, command).ok();
        assert_contains(shown.text(), &["3 of 3 voters reachable", &members[2].address]);
    }
    let examined = members[1].run(&home, &["--json", "doctor"]).json().remove(0);
    let probes = examined["namenodes"].as_array().unwrap();
    assert!(probes.len() == 3 && probes.iter().all(|it| it["failure"].is_null()), "{examined}");

    let killed = kill_leader(&home, &mut members);
    let warning =
        format!("unreachable namenodes: {killed}; the group tolerates no further failure");
    until(|| {
        let doctor = members[0].run(&home, &["doctor"]);
        (doctor.code == Some(1) && doctor.text().contains(&warning)).then_some(())
    });

    let second = kill_leader(&home, &mut members);
    let doctor = until(|| {
        let doctor = members[0].run(&home, &["doctor"]).expect(3);
        doctor.text().contains("no quorum").then_some(doctor)
    });
    let finding = doctor.text().lines().find(|line| line.starts_with("1. DANGER")).unwrap();
    assert_contains(finding, &["1 of 3 voters reachable, 2 needed", &killed, &second]);
}

#[test]
fn every_member_serves_http_across_a_failover_and_explains_a_lost_quorum() {
    let home = Home::of_servers("default_replication = 1");
    let (mut members, _datanode) = start(&home);
    assert_eq!(members[1].http("PUT /files/before", "first").0, 201);
    // Only two members serve a request now, so that the third one's gateway first connects to the cluster after the
    // failover.
    assert_eq!(members[0].http("GET /files/before", ""), (200, "first".to_owned()));

    kill_leader(&home, &mut members);
    let (status, body) = members[0].http("PUT /files/after", "second");
    assert_eq!(status, 201, "{body}");
    for member in &members {
        assert_eq!(member.http("GET /files/after", ""), (200, "second".to_owned()));
        let state: Value = serde_json::from_str(&member.http("GET /api/cluster", "").1).unwrap();
        assert_eq!(select(&state["report"]["group"], "role", "leader").len(), 1, "{state}");
    }

    kill_leader(&home, &mut members);
    for request in ["GET /files/after", "MKCOL /files/d", "GET /api/cluster", "GET /api/trash"] {
        let (status, body) = members[0].http(request, "");
        assert_eq!(status, 503, "{request}: {body}");
        let error: Value = serde_json::from_str(&body).unwrap();
        assert_contains(error["error"].as_str().unwrap(), &["the namenodes have no quorum"]);
        assert_eq!(select(&error["group"], "reachable", false).len(), 2, "{request}: {body}");
    }
}
