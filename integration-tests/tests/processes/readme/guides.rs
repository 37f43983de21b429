//! Runs the examples of the tutorial and the guides.

use std::fs;

use doldam_integration_tests::cluster::Cluster;

use super::{Stage, code, document};

async fn empty_stage() -> Stage {
    let stage = Stage { cluster: Cluster::start(3).await };
    fs::create_dir(stage.folder()).unwrap();
    stage
}

/// Runs `script`, asserts that each of its commands succeeds, and returns its standard output.
fn run(stage: &Stage, script: &str) -> String {
    let output = stage.shell(&format!("set -e\n{script}")).output().unwrap();
    assert!(output.status.success(), "{script}\n{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_of_the_tutorial_print_what_it_shows() {
    let tutorial = document("docs/tutorial.md");
    let steps: Vec<&str> = tutorial.split("```sh\n").skip(1).collect();
    assert!(steps.len() > 5, "{steps:#?}");
    // The first step starts the cluster of the quick start, which `.ci/quickstart` runs.
    assert!(code(&document("README.md"), "sh").contains(&code(&tutorial, "sh")[0]));
    let stage = empty_stage().await;
    for step in &steps[1..] {
        let (script, explanation) = step.split_once("```\n").unwrap();
        if script.contains("fsck") {
            stage.cluster.wait_until_healed("/").await;
        }
        let printed = run(&stage, script);
        for shown in code(explanation, "text") {
            assert!(printed.ends_with(&shown), "{script}\n{printed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mirror_script_keeps_deleted_files_and_refuses_an_empty_source() {
    let stage = empty_stage().await;
    let script = code(&document("docs/sync.md"), "sh").remove(0);
    fs::write(stage.folder().join("mirror"), script).unwrap();
    run(&stage, "mkdir photos empty; cd photos; touch .mirror-source b c.tmp; echo old > a");
    run(&stage, "sh mirror photos /m; rm photos/a; sh mirror photos /m");
    run(&stage, "! sh mirror empty /m");
    assert_eq!(run(&stage, "doldam find /m -type f"), "/m/.mirror-source\n/m/b\n");
    assert_eq!(run(&stage, "doldam cat '/m/.snapshot/*/a'"), "old\n");
}

/// `examples.rs` runs these programs against a cluster.
#[test]
fn the_code_of_the_library_guide_is_that_of_the_example_programs() {
    let guide = document("docs/library.md");
    let mut checked = 0;
    for part in guide.split("](../client/examples/").skip(1) {
        let (name, text) = part.split_once(')').unwrap();
        let program = document(&format!("client/examples/{name}")).replace("\n    ", "\n");
        for block in code(text, "rust") {
            assert!(program.contains(&block), "{name} lacks:\n{block}");
            checked += 1;
        }
    }
    assert!(checked > 0);
    assert_eq!(checked, code(&guide, "rust").len());
}
