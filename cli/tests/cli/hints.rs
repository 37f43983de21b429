//! Tests that the `help:` line of an error fits the cause and the command.

use crate::support::Cluster;

#[test]
fn a_hint_fits_its_cause_and_names_only_options_of_the_command() {
    let cluster = Cluster::start();
    cluster.run(&["mkdir", "/d"]).ok();
    cluster.store("/d/f", "x");
    cluster.run(&["snapshot", "create", "/d", "s"]).ok();
    cluster.home().write("f", "x");
    let cases: [(&[&str], &str); 11] = [
        (&["rm", "/nope"], "check the path with `doldam ls`"),
        (&["mkdir", "/d"], "add -p to accept an existing directory"),
        (&["mkdir", "/d/f/g"], "a file is where a directory is required"),
        (&["mv", "/d/f", "/nope/f"], "create the destination's parent directory"),
        (&["cp", "/d/f", "/nope/f"], "create the destination's parent directory"),
        (
            &["cp", "-r", "/d", "/nope/d"],
            "create the parent directory first with `doldam mkdir -p`",
        ),
        (&["get", "/d/f", "f"], "--overwrite"),
        (&["getmerge", "/d", "nope/f"], "check that the local directory exists"),
        (&["snapshot", "create", "/d", "s"], "choose another name, or delete the existing entry"),
        (&["snapshot", "delete", "/d", "t"], "`doldam snapshot ls`"),
        (&["rm", "-r", "--skip-trash", "/d"], "`doldam snapshot delete`"),
    ];
    for (arguments, hint) in cases {
        let said = cluster.run(arguments).expect(2).stderr;
        let help = said.lines().find(|line| line.starts_with("help: "));
        assert!(help.is_some_and(|help| help.contains(hint)), "{arguments:?}: {said}");
    }
}
