//! Tests that `concat` joins the bytes of all files in order and deletes the source files.

use crate::support::stalled::Stalled;
use crate::support::{Cluster, interrupt, noise};

#[test]
fn files_of_any_length_and_block_size_are_joined_in_order() {
    let cluster = Cluster::start();
    let parts: Vec<Vec<u8>> =
        [200_000, 0, 65_536, 1, 300_001].iter().zip(0..).map(|(n, seed)| noise(seed, *n)).collect();
    let put = |size: &str, path: &str, content: &[u8]| {
        cluster.run_with(&["put", "-p", "--block-size", size, "-", path], content).ok();
    };
    put("64KiB", "/all", &parts[0]);
    for (part, name) in parts[1..].iter().zip(["a", "b", "c", "d"]) {
        put("128KiB", &format!("/parts/{name}"), part);
    }
    let joined = cluster.run(&["--json", "concat", "/all", "/parts/*"]).ok().json();
    let all = parts.concat();
    assert_eq!(joined[0]["bytes"], all.len());
    assert_eq!(joined[0]["digest"], blake3::hash(&all).to_hex().as_str());
    assert!(cluster.content("/all") == all);
    assert_eq!(cluster.run(&["ls", "-R", "/"]).ok().text(), "/all\n/parts/\n");
    cluster.run(&["fsck", "/"]).ok();
}

#[test]
fn nothing_changes_if_one_of_the_files_cannot_be_joined() {
    let cluster = Cluster::start();
    cluster.store("/a", "a");
    cluster.store("/b", "b");
    cluster.run(&["mkdir", "/d"]).ok();
    cluster.run(&["concat", "/a", "/b", "/none"]).expect(2).says(&["/none", "no such file"]);
    cluster.run(&["concat", "/a", "/b", "/d"]).expect(2).says(&["/d", "directory"]);
    cluster.run(&["concat", "/a", "/b", "/b"]).expect(2).says(&["/b is specified twice"]);
    cluster.run(&["concat", "/a", "/a"]).expect(2).says(&["/a is specified twice"]);
    cluster.run(&["concat", "/new", "/b"]).expect(2).says(&["/new", "no such file"]);
    assert_eq!(cluster.content("/a"), b"a");
    assert_eq!(cluster.content("/b"), b"b");
}

#[test]
fn an_interrupted_concat_says_so_and_leaves_every_file_as_it_was() {
    let stalled = Stalled::start();
    let before = stalled.names();
    // The command creates the temporary file that will replace `/a`, and then waits for the datanode.
    let concat = ["concat", "/a", "/empty"];
    let has_begun = || stalled.has_client() && stalled.names() == before + 1;
    let said = interrupt(stalled.begin_until(&concat, has_begun));
    assert!(said.contains("interrupted: 0 of 1 file done"), "{said}");
    assert_eq!(stalled.run(&["ls", "/"]).ok().text(), "a\nempty\n");
    assert_eq!(stalled.names(), before);
}
