//! `checksum --check LIST --base DIR` with the lists that `b3sum` writes for a local tree.

use crate::support::{Cluster, Finished};

fn check(cluster: &Cluster, list: &[u8]) -> Finished {
    cluster.run_with(&["checksum", "--check", "-", "--base", "/copy"], list)
}

#[test]
fn a_list_of_a_local_tree_is_checked_in_every_encoding() {
    let cluster = Cluster::start();
    for path in ["/copy/a[1]", "/copy/sub/b\\n", "/copy/한 글"] {
        cluster.store(path, "x");
    }
    let digest = blake3::hash(b"x");
    let list = format!("{digest}  ./a[1]\n\\{digest}  sub/b\\\\n\nBLAKE3 (한 글) = {digest}\n");
    let windows = format!("\u{feff}{}", list.replace('\n', "\r\n"));
    for bytes in [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into_bytes(),
        list.clone().into_bytes(),
    ] {
        assert_eq!(check(&cluster, &bytes).ok().text().matches(": OK\n").count(), 3);
    }
    cluster.store("/copy/a[1]", "changed");
    let failed = check(&cluster, list.as_bytes()).expect(1);
    assert!(failed.text().starts_with("/copy/a[1]: FAILED\n"), "{}", failed.text());
}

#[test]
fn a_name_that_is_not_under_the_base_is_never_reported_as_intact() {
    let cluster = Cluster::start();
    cluster.store("/original", "x");
    let line = |name: &str| format!("{}  {name}\n", blake3::hash(b"x")).into_bytes();
    for name in ["/original", "../original"] {
        check(&cluster, &line(name)).expect(2).says(&["-:1: the file is outside --base"]);
    }
    let without_base = cluster.run_with(&["checksum", "-c", "-"], &line("original"));
    without_base.expect(2).says(&["add --base DIR"]);
    cluster.run(&["checksum", "--base", "/copy", "/original"]).expect(2);
}
