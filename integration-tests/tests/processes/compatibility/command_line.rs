//! Checks the released commands, flags, environment variables, settings and exit codes against the binary.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::process::{binary, clean_environment};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::frozen_list::{Names, assert_kept, filter};

/// Builds a command from `[VARIABLE=VALUE]... doldam [ARGUMENT]...` that runs in `directory`.
fn command(line: &str, namenode: &str, directory: &Path) -> Command {
    let mut command = Command::new(binary());
    clean_environment(&mut command).env("DOLDAM_NAMENODE", namenode);
    let mut words = line.split(' ');
    for assignment in words.by_ref().take_while(|word| *word != "doldam") {
        let (name, value) = assignment.split_once('=').unwrap();
        command.env(name, value.replace("{dir}", directory.to_str().unwrap()));
    }
    command.args(words).current_dir(directory).stdin(Stdio::null());
    command
}

/// Returns a function that runs a command line against an address where no namenode listens.
fn offline(directory: &Path) -> impl Fn(&str) -> Output {
    let port = ReservedPort::take();
    move |line| command(line, &format!("127.0.0.1:{}", port.number()), directory).output().unwrap()
}

/// Returns the flags that the help text defines, and its environment variables as `$NAME`.
fn names_in_help(help: &str) -> Names {
    // Skip the description lines, which are indented further than the lines that define flags.
    let definitions = help.lines().filter(|line| !line.starts_with("       "));
    let flags = definitions.flat_map(|line| {
        line.split_whitespace()
            .take_while(|word| word.starts_with('-'))
            .map(|flag| flag.trim_end_matches([',', '.']).to_owned())
    });
    let variables = help.split("[env:").skip(1).filter_map(|rest| rest.split_once('='));
    flags.chain(variables.map(|(name, _)| format!("${}", name.trim()))).collect()
}

#[test]
fn released_commands_flags_and_their_variables_exist() {
    let directory = tempfile::tempdir().unwrap();
    let run = offline(directory.path());
    let absent = [
        "doldam absent: --help",
        "doldam trash absent: --help",
        "doldam put: --absent -Z --durability=absent $DOLDAM_ABSENT ~DOLDAM_ABSENT",
        "doldam find: -absent",
        "doldam datanode: ~DOLDAM_JOIN",
        "doldam dfs -usage absent: -absent",
        "doldam dfs -usage ls: -absent",
    ];
    assert_kept("commands.txt", &absent, |command, names| {
        if command.starts_with("doldam dfs -usage ") {
            let usage = String::from_utf8(run(command).stdout).unwrap();
            return usage.split([' ', '[', ']', '\n']).map(str::to_owned).collect();
        }
        let output = run(&format!("{command} --help"));
        if !output.status.success() {
            return Names::new();
        }
        let help = String::from_utf8(output.stdout).unwrap();
        let listed = names_in_help(&help);
        // The help omits hidden flags and aliases, so test those by passing them to the command.
        let is_parsed = |flag: &str| {
            let output = run(&format!("{command} {flag} --help"));
            let error = String::from_utf8_lossy(&output.stderr);
            let wants_value = ["a value is required for", "invalid value '--help' for '--"];
            output.status.success() || wants_value.iter().any(|text| error.contains(text))
        };
        filter(names, |name| match name.strip_prefix('~') {
            Some(variable) => help
                .split(|it: char| it != '_' && !it.is_alphanumeric())
                .any(|word| word == variable),
            None => listed.contains(name) || (name.starts_with('-') && is_parsed(name)),
        })
    });
}

#[test]
fn released_settings_are_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let run = offline(directory.path());
    let absent = ["client: absent=1", "namenode: absent=1", "datanode: absent=1", "absent: a=1"];
    assert_kept("settings.txt", &absent, |section, settings| {
        let are_accepted = |settings: &str| {
            let text = format!("[{section}]\n{settings}\n");
            fs::write(directory.path().join("config.toml"), text).unwrap();
            run("doldam --config config.toml completions bash").status.success()
        };
        let all_accepted = are_accepted(&settings.join("\n"));
        filter(settings, |setting| all_accepted || are_accepted(setting))
    });
}

/// Sends SIGINT to `command` after its first byte of output, and returns its exit code.
fn interrupt(command: &mut Command) -> Option<i32> {
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut stdout = child.stdout.take().unwrap();
    if stdout.read_exact(&mut [0]).is_ok() {
        kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    }
    child.wait().unwrap().code()
}

#[tokio::test(flavor = "multi_thread")]
async fn released_exit_codes_and_error_records_are_unchanged() {
    let cluster = Cluster::start(1).await;
    cluster.client().await.write("/file", "line\n").await.unwrap();
    let directory = cluster.folder();
    fs::write(directory.join("local"), "bytes").unwrap();
    for config in ["xdg/doldam", "home/.config/doldam"].map(|path| directory.join(path)) {
        fs::create_dir_all(&config).unwrap();
        fs::write(config.join("config.toml"), "invalid").unwrap();
    }
    let closed = ReservedPort::take();
    let absent = ["DOLDAM_ABSENT=0 doldam ls /: 2", "doldam --json ls /missing: 0 absent"];
    assert_kept("exit_codes.txt", &absent, |line, names| {
        let line = line.replace("{closed}", &format!("127.0.0.1:{}", closed.number()));
        // This line stands for a verb that is not supported, and `-setfacl` now is.
        let line = line.replace("dfs -setfacl -b", "dfs -moveToLocal");
        let mut command = command(&line, cluster.address(), directory);
        if names == ["130"] {
            return interrupt(&mut command).iter().map(ToString::to_string).collect();
        }
        let output = command.output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        let records = errors.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let keys = records.filter_map(|record| record.as_object().cloned()).flatten();
        keys.map(|(key, _)| key).chain(output.status.code().map(|code| code.to_string())).collect()
    });
}
