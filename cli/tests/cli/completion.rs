//! Tests of shell tab completion.

use std::process::Command;

use crate::support::terminal::Terminal;
use crate::support::{Cluster, Home, finish};

/// The completion timeout. It is long because the test machine may be heavily loaded.
const LONG: &str = "1m";

/// Returns the completion candidates for the last of `words`.
fn completed(mut command: Command, words: &[&str]) -> Vec<String> {
    command.env("COMPLETE", "bash").env("_CLAP_IFS", "\n");
    command.env("_CLAP_COMPLETE_INDEX", (words.len() - 1).to_string());
    let finished = finish(command.arg("--").args(words), b"").ok();
    assert_eq!(finished.stderr, "");
    finished.text().lines().map(ToOwned::to_owned).collect()
}

#[test]
fn paths_in_the_cluster_are_completed_step_by_step() {
    let cluster = Cluster::start();
    for path in ["/logs/a.log", "/logs/b.log", "/lib/x", "/other", "/My Documents/plan"] {
        cluster.store(path, "");
    }
    cluster.home().write("local.txt", "");
    cluster.home().write("my notes.txt", "");
    let complete = |words: &[&str]| {
        let mut command = cluster.command();
        command.env("DOLDAM_COMPLETE_TIMEOUT", LONG);
        completed(command, words)
    };
    assert_eq!(complete(&["doldam", "ls", "/l"]), ["/lib/", "/logs/"]);
    assert_eq!(complete(&["doldam", "cat", "/logs/"]), ["/logs/a.log", "/logs/b.log"]);
    assert_eq!(complete(&["doldam", "get", "/logs/a"]), ["/logs/a.log"]);
    assert_eq!(complete(&["doldam", "put", "loc"]), ["local.txt"]);
    assert_eq!(complete(&["doldam", "put", "local.txt", "/ot"]), ["/other"]);
    for nested in [["snapshot", "create"], ["quota", "set"], ["defaults", "set"]] {
        let words = ["doldam", nested[0], nested[1], "/l"];
        assert_eq!(complete(&words), ["/lib/", "/logs/"], "{nested:?}");
    }
    assert_eq!(complete(&["doldam", "sync", "loc"]), ["local.txt"]);
    assert_eq!(complete(&["doldam", "sync", "t", ":/l"]), [":/lib/", ":/logs/"]);
    // Bash passes `:/l` as two words, split at the colon.
    assert_eq!(complete(&["doldam", "sync", "t", ":", "/l"]), ["/lib/", "/logs/"]);
    // Words arrive with the quotes and escapes that the user typed.
    assert_eq!(complete(&["doldam", "ls", r"/My\ Do"]), ["/My Documents/"]);
    assert_eq!(complete(&["doldam", "cat", r#""/My Documents/"p"#]), ["/My Documents/plan"]);
    assert_eq!(complete(&["doldam", "put", r"my\ n"]), ["my notes.txt"]);
    assert_eq!(complete(&["doldam", "setr"]), ["setrep"]);
    assert!(complete(&["doldam", "put", "--resu"]).contains(&"--resume".to_owned()));
}

#[test]
fn uris_and_relative_paths_are_completed_as_they_are_spelled() {
    let cluster = Cluster::start();
    cluster.store("/user/ann/logs/a", "");
    let complete = |namenode: &str, words: &[&str]| {
        let mut command = cluster.command();
        command.env("DOLDAM_COMPLETE_TIMEOUT", LONG).env("DOLDAM_NAMENODE", namenode);
        completed(command, &[&["doldam", "--user", "ann"], words].concat())
    };
    assert_eq!(complete(&cluster.address, &["ls", "lo"]), ["logs/"]);
    assert_eq!(complete(&cluster.address, &["cat", "./logs/"]), ["./logs/a"]);
    assert_eq!(complete(&cluster.address, &["ls", "hdfs", ":", "///u"]), ["///user/"]);
    let uri = format!("hdfs://{}/u", cluster.address);
    for command in ["get", "sync"] {
        assert_eq!(complete("127.0.0.1:1", &[command, &uri]), [format!("{uri}ser/")]);
    }
    // Bash splits a word at each colon.
    let last = format!("{}/u", cluster.address.rsplit_once(':').unwrap().1);
    let words = ["fsck", "hdfs", ":", "//127.0.0.1", ":", &last];
    assert_eq!(complete("127.0.0.1:1", &words), [format!("{last}ser/")]);
}

#[test]
fn completion_prints_nothing_if_the_cluster_is_unreachable() {
    let home = Home::new();
    let mut command = home.command();
    command.env("DOLDAM_NAMENODE", "127.0.0.1:1");
    assert_eq!(completed(command, &["doldam", "ls", "/l"]), Vec::<String>::new());
}

/// The paths and contents of the files that the interactive shell tests complete and print.
const FILES: [(&str, &str); 2] =
    [("/logs/today", "all went well"), ("/My Documents/to do", "quote names")];
const PROMPT: &str = "ready> ";

/// Starts a shell with the command line `words`, and enables completion by typing the command `told`. Then checks that
/// Tab completes the paths of [`FILES`]. Returns `None` if the shell is not installed.
fn shell(cluster: &Cluster, words: &[&str], told: &str) -> Option<Terminal> {
    let installed = Command::new(words[0]).arg("-c").arg("exit").status().is_ok();
    if !installed {
        let is_required =
            std::env::var_os("DOLDAM_TEST_SANDBOX").is_some_and(|it| it == "required");
        assert!(!is_required, "{} is needed", words[0]);
        eprintln!("SKIPPED: there is no {} here", words[0]);
        return None;
    }
    for (path, content) in FILES {
        cluster.store(path, content);
    }
    let home = cluster.home().path("");
    let programs = env!("CARGO_BIN_EXE_doldam").trim_end_matches("/doldam");
    // Run the shell in a new session, because fish requires a controlling terminal.
    let mut shell = Command::new("setsid");
    shell.args(["--ctty", "--wait"]).args(words).env_clear().env("HOME", &home).current_dir(&home);
    shell.env("PATH", format!("{programs}:/usr/bin:/bin"));
    shell.env("DOLDAM_NAMENODE", &cluster.address).env("DOLDAM_COMPLETE_TIMEOUT", LONG);
    shell.env("PS1", PROMPT);
    let mut terminal = Terminal::start(shell);
    terminal.see(PROMPT);
    terminal.press(told);
    terminal.see(PROMPT);
    // The first Tab completes the directory, and the second completes the file in it.
    for (keys, (_, content)) in
        ["doldam cat /lo\tto\t\r", "doldam cat /My\tto\t\r"].iter().zip(FILES)
    {
        terminal.press(keys);
        terminal.see(content);
        terminal.see(PROMPT);
    }
    Some(terminal)
}

#[test]
fn bash_completes_a_path_in_the_cluster_at_the_tab_key() {
    let cluster = Cluster::start();
    let bash = ["bash", "--norc", "--noprofile"];
    let Some(mut terminal) = shell(&cluster, &bash, "source <(doldam completions bash)\r") else {
        return;
    };
    terminal.press("doldam cat \"/My\tto\t\rexit\r");
    let shown = terminal.finish().ok();
    assert_eq!(shown.text().matches("quote names").count(), 2, "{}", shown.text());
}

#[test]
fn zsh_completes_a_path_in_the_cluster_at_the_tab_key() {
    let cluster = Cluster::start();
    let told = "autoload -U compinit; compinit -u -D; source <(doldam completions zsh)\r";
    if let Some(mut terminal) = shell(&cluster, &["zsh", "-f"], told) {
        terminal.press("exit\r");
        terminal.finish().ok();
    }
}

#[test]
fn fish_completes_a_path_in_the_cluster_at_the_tab_key() {
    let cluster = Cluster::start();
    let prompt = "function fish_prompt; echo -n $PS1; end";
    let fish = ["fish", "--no-config", "--init-command", prompt];
    if let Some(mut terminal) = shell(&cluster, &fish, "doldam completions fish | source\r") {
        terminal.press("exit\r");
        terminal.finish().ok();
    }
}
