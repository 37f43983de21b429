//! Tests that unprintable and bidirectional control characters in names are escaped in output.

use crate::support::Cluster;
use crate::support::terminal::Terminal;

const NAME: &str = "/a\u{202e}txt.exe";
const ESCAPED: &str = r"a\u{202e}txt.exe";

fn on_terminal(cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = cluster.command();
    command.args(arguments);
    Terminal::start(command).finish().ok().text().to_owned()
}

#[test]
fn a_terminal_gets_escaped_names_and_a_pipe_exact_ones() {
    let cluster = Cluster::start();
    cluster.store(NAME, "x");
    for arguments in [&["ls", "/"][..], &["find", "/"], &["stat", NAME], &["du", "-a", "/"]] {
        let shown = on_terminal(&cluster, arguments);
        assert!(shown.contains(ESCAPED) && !shown.contains('\u{202e}'), "{shown:?}");
        assert!(cluster.run(arguments).ok().text().contains(&NAME[1..]), "{arguments:?}");
    }
    let json = on_terminal(&cluster, &["--json", "stat", NAME]);
    assert!(!json.contains('\u{202e}'), "{json:?}");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["path"], NAME);
}

#[test]
fn a_local_name_cannot_control_the_terminal_or_forge_a_line() {
    let cluster = Cluster::start();
    cluster.run(&["mkdir", "/empty"]).ok();
    cluster.home().write("d/x\u{1b}[2J\ny", "");
    let shown = on_terminal(
        &cluster,
        &["sync", "--delete", "--allow-empty-source", "--dry-run", ":/empty", "d"],
    );
    assert!(shown.contains(r"delete  x\u{1b}[2J\ny"), "{shown:?}");
    cluster.run(&["put", "no\n  such\u{1b}", "/x"]).expect(2).says(&[r"no\n  such\u{1b}"]);
    cluster.run(&["cat", NAME]).expect(2).says(&[ESCAPED]);
    // This path is rejected by the argument parser, whose error must escape it too.
    cluster.run(&["cat", "/a\n\u{202e}"]).expect(2).says(&[r"'/a\n\u{202e}'"]);
}
