//! Tests of uploading a local file while another program appends to it.

use std::fs::File;
use std::io::Write;

use crate::support::wired::Wired;
use crate::support::{Home, noise, read_all};

const MIB: usize = 1 << 20;

#[test]
fn the_bytes_that_existed_at_the_start_are_stored_with_a_warning() {
    let cluster = Wired::start(Home::of_servers("default_replication = 1\n"));
    let content = noise(1, 8 * MIB);
    let commands: [(&[&str], &str); 4] = [
        (&["put", "logs/app", "/file"], "/file"),
        (&["put", "--resume", "--block-size", "1MiB", "logs/app", "/resumed"], "/resumed"),
        (&["put", "logs", "/tree"], "/tree/app"),
        (&["sync", "logs", ":/synced"], "/synced/app"),
    ];
    for (arguments, stored) in commands {
        let log = cluster.home.write("logs/app", &content);
        let mut process = cluster.begin(arguments, MIB);
        File::options().append(true).open(log).unwrap().write_all(b"line\n").unwrap();
        cluster.let_through();
        let said = read_all(process.stderr.take().unwrap());
        assert!(process.wait().unwrap().success(), "{arguments:?}: {said}");
        let warning =
            "app grew during the upload: stored the 8,388,608 bytes that existed at the start";
        assert!(said.contains(warning), "{arguments:?}: {said}");
        assert!(cluster.run(&["cat", stored]).ok().stdout == content, "{arguments:?}");
    }
}

#[test]
fn append_stops_at_the_length_that_its_source_had() {
    let cluster = Wired::start(Home::of_servers("default_replication = 1\n"));
    cluster.run(&["put", "--block-size", "64KiB", "-", "/log"]).ok();
    // The file is far larger than the writer's buffers with such small blocks, so `put` is still reading it when the
    // proxy pauses the transfer.
    let content = noise(2, 16 * MIB);
    let log = cluster.home.write("app", &content);
    let mut process = cluster.begin(&["append", "app", "/log"], MIB / 8);
    File::options().append(true).open(log).unwrap().write_all(b"line\n").unwrap();
    cluster.let_through();
    let said = read_all(process.stderr.take().unwrap());
    assert!(process.wait().unwrap().success(), "{said}");
    assert!(said.contains("but not the 5 appended since"), "{said}");
    assert!(cluster.run(&["cat", "/log"]).ok().stdout == content);
}
