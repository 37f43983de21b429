//! Runs the client library's example programs against a real cluster.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::{b3sum, write_file};
use doldam_integration_tests::cluster::process::example;

/// Runs the example `name` with `input` on its standard input, asserts that it succeeds, and returns its output.
fn run(cluster: &Cluster, name: &str, arguments: &[&str], input: &str) -> String {
    let path = cluster.folder().join("input");
    fs::write(&path, input).unwrap();
    let mut command = Command::new(example(name));
    command.arg(cluster.address()).args(arguments).stdin(File::open(&path).unwrap());
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{name} {arguments:?}: {}\n{errors}", output.status);
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_example_does_what_it_says() {
    let cluster = Cluster::start(3).await;
    let (local, copy) = (cluster.folder().join("local"), cluster.folder().join("copy"));
    let digest = write_file(&local, 1, 3 << 20);
    let (local, copy) = (local.to_str().unwrap(), copy.to_str().unwrap());

    let printed = run(&cluster, "put_and_get", &[local, "/d/file", copy], "");
    assert!(printed.ends_with(&format!("\n{digest}  {copy}\n")), "{printed}");
    assert_eq!(b3sum(Path::new(copy)), digest);
    let printed = run(&cluster, "stream_lines", &["/d/numbers"], "1\n2\n3\n");
    assert_eq!(printed, "6 bytes are stored\n3 lines were read back\n");
    for bytes in [8, 16] {
        let printed = run(&cluster, "append_log", &["/log", "one", "two"], "");
        assert_eq!(printed, format!("{bytes} bytes so far\n8 bytes were added\n"));
    }
    let printed = run(&cluster, "range_read", &["/d/numbers"], "");
    assert!(printed.ends_with("\n6 bytes of 6 were read and verified\n"), "{printed}");
    let printed = run(&cluster, "list_tree", &["/"], "");
    let expected = "/d/\n/d/file (3145728 bytes)\n/d/numbers (6 bytes)\n/log (16 bytes)\n";
    assert_eq!(printed, expected);
    assert_eq!(run(&cluster, "readme", &[], ""), "hello\n");

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("client/examples");
    let there = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let there: BTreeSet<_> =
        there.map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned()).collect();
    let run = ["append_log", "list_tree", "put_and_get", "range_read", "readme", "stream_lines"];
    assert_eq!(there, run.map(str::to_owned).into(), "each of them was run");
}
