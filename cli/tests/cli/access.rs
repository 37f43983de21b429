//! Without `--secure` or `--insecure`, a server listens only on loopback, and admits only its own account and root.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, chown};
use std::process::{Child, Stdio};

use serde_json::Value;

use crate::run_as::{command, shared_home};
use crate::support::{Finished, Home, Server, finish};

const OWNER: &str = "65532:65532";
const OTHER: &str = "65533:65533";
const BOTH_FLAGS: [&str; 2] = ["--secure", "--insecure"];

#[test]
fn no_port_of_an_open_server_listens_beyond_loopback() {
    let home = Home::of_servers("");
    let elsewhere = "--namenode 127.0.0.1:1";
    for line in [
        "namenode --dir nn --listen",
        "namenode --dir nn --listen 127.0.0.1:0 --http",
        "namenode --dir nn --listen 127.0.0.1:0 --metrics-listen",
        "datanode --dir dn --listen",
        "datanode --dir dn --listen 127.0.0.1:0 --http",
        "datanode --dir dn --listen 127.0.0.1:0 --metrics-listen",
        "local --dir local --listen",
        "local --dir local --listen 127.0.0.1:0 --http",
        "local --dir local --listen 127.0.0.1:0 --s3",
        "s3 --listen",
        "s3 --listen 127.0.0.1:0 --metrics-listen",
        "web --listen",
        "web --listen 127.0.0.1:0 --metrics-listen",
        "mirror /a /b --interval 1m --metrics-listen",
    ] {
        let line = format!("{elsewhere} {line} 0.0.0.0:0");
        let refused = finish(home.command().args(line.split(' ')), b"");
        assert_ne!(refused.code, Some(0), "{line}");
        refused.says(&["only on loopback"]).says(&BOTH_FLAGS);
    }
    for dir in ["nn", "dn", "local/namenode", "local/addresses.toml"] {
        assert!(!home.path(dir).exists(), "a refused server has created {dir}");
    }
}

/// A `doldam local` that runs as [`OWNER`], and is killed on drop.
struct Trial {
    home: Home,
    process: Child,
    addresses: Value,
}

impl Trial {
    /// Returns `None` unless the tests run as root.
    fn start(options: &[&str]) -> Option<Self> {
        let home = shared_home()?;
        std::fs::create_dir(home.path("data")).unwrap();
        chown(home.path("data"), Some(65532), None).unwrap();
        let mut local = command(&home, OWNER);
        local.args("local --json --dir data --datanodes 1 --listen 127.0.0.1:0".split(' '));
        let mut process = local.args(options).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        Some(Self { home, process, addresses: serde_json::from_str(&line).unwrap() })
    }

    fn address(&self, name: &str) -> &str {
        self.addresses.pointer(name).unwrap().as_str().unwrap()
    }

    fn run(&self, account: &str, line: &str) -> Finished {
        let mut client = command(&self.home, account);
        client.env("DOLDAM_NAMENODE", self.address("/namenode")).env("DOLDAM_USER", "ann");
        finish(client.args(line.split(' ')), b"salaries")
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Sends `request` from a socket that belongs to the account `uid`, and returns the response.
fn exchange(uid: u32, address: &str, request: &[u8]) -> String {
    let socket = rustix::net::socket(
        rustix::net::AddressFamily::INET,
        rustix::net::SocketType::STREAM,
        None,
    )
    .unwrap();
    std::os::unix::fs::fchown(&socket, Some(uid), None).unwrap();
    rustix::net::connect(&socket, &address.parse::<std::net::SocketAddr>().unwrap()).unwrap();
    let mut stream = TcpStream::from(socket);
    stream.write_all(request).unwrap();
    let mut response = Vec::new();
    let mut buffer = [0; 4096];
    while !response.windows(8).any(|word| word == b"insecure" || word == b"salaries") {
        match stream.read(&mut buffer).unwrap() {
            0 => break,
            count => response.extend_from_slice(&buffer[..count]),
        }
    }
    String::from_utf8_lossy(&response).into_owned()
}

fn get(path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").into_bytes()
}

#[test]
fn another_account_is_told_why_every_protocol_refuses_it() {
    let Some(trial) = Trial::start(&[]) else { return };
    trial.run(OWNER, "put -p - /bucket/file").ok();
    for account in [OWNER, "0:0"] {
        assert_eq!(trial.run(account, "cat /bucket/file").ok().text(), "salaries");
    }
    let refused = trial.run(OTHER, "--timeout 1h cat /bucket/file").says(&BOTH_FLAGS);
    assert!(refused.code != Some(0) && refused.stdout.is_empty());

    assert!(
        exchange(65532, trial.address("/http"), &get("/files/bucket/file")).contains("salaries")
    );
    for (port, request) in [
        ("/http", get("/files/bucket/file")),
        ("/http", get("/webhdfs/v1/bucket/file?op=OPEN")),
        ("/s3", get("/bucket/file")),
        ("/namenode", b"hrpc\x09\0\0".to_vec()),
        ("/datanodes/0", b"DLDM".to_vec()),
        ("/datanodes/0", b"\0\x1c\x51".to_vec()),
    ] {
        let response = exchange(65533, trial.address(port), &request);
        assert!(BOTH_FLAGS.iter().all(|flag| response.contains(flag)), "{port}: {response}");
    }
    for dir in ["data/namenode", "data/datanode-1"] {
        assert_eq!(trial.home.path(dir).metadata().unwrap().mode() & 0o077, 0, "{dir}");
    }
}

#[test]
fn insecure_admits_another_account() {
    let Some(trial) = Trial::start(&["--insecure"]) else { return };
    trial.run(OTHER, "put -p - /bucket/file").ok();
    assert!(exchange(65533, trial.address("/s3"), &get("/bucket/file")).contains("salaries"));
}

#[test]
fn permissive_mode_admits_another_account_only_with_credentials() {
    let Some(home) = shared_home() else { return };
    let line = "namenode --dir nn --listen 127.0.0.1:0 --secure=permissive";
    let arguments: Vec<_> = line.split(' ').collect();
    home.run(&[&arguments[..], &["--format"]].concat()).ok();
    let namenode = Server::start(&home, &arguments);
    let credentials = home.path("admin.credentials");
    std::fs::copy(home.path("nn/admin.credentials"), &credentials).unwrap();
    chown(&credentials, Some(65533), None).unwrap();
    let list = |options: &[&str]| {
        let mut client = command(&home, OTHER);
        finish(client.args(["--namenode", &namenode.address, "ls", "/"]).args(options), b"")
    };
    assert_ne!(list(&[]).says(&BOTH_FLAGS).code, Some(0));
    list(&["--credentials", "admin.credentials"]).ok();
}
