//! Tests that the commands and settings in the documentation work with the real binary. The quick start is run by
//! `.ci/quickstart` instead, and the container commands by `.ci/containers`.

mod guides;
mod systemd;

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use doldam_client::{Client, ClientError};
use doldam_datanode::DatanodeConfig;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::process::Server;
use doldam_integration_tests::cluster::{Cluster, process, sandbox};
use doldam_namenode::NamenodeConfig;
use serde_json::Value;

pub(crate) fn document(name: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    fs::read_to_string(root.join(name)).unwrap()
}

/// Returns the fenced code blocks in `text` whose language is `language`.
pub(crate) fn code(text: &str, language: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut block: Option<String> = None;
    for line in text.lines() {
        match (line.strip_prefix("```"), &mut block) {
            (Some(_), Some(_)) => blocks.extend(block.take()),
            (Some(found), None) => block = (found == language).then(String::new),
            // Join lines that end with a backslash into one command.
            (None, Some(block)) => match line.strip_suffix('\\') {
                Some(begun) => *block += begun,
                None => *block += &format!("{line}\n"),
            },
            (None, None) => {}
        }
    }
    blocks
}

#[test]
fn the_sample_settings_are_accepted_and_the_defaults_are_as_documented() {
    let sample = code(&document("docs/operations.md"), "toml").remove(0);
    let mut sample: toml::Table = sample.parse().unwrap();
    let namenode: NamenodeConfig = sample.remove("namenode").unwrap().try_into().unwrap();
    assert_eq!(namenode, NamenodeConfig::default());
    let mut datanode: DatanodeConfig = sample.remove("datanode").unwrap().try_into().unwrap();
    datanode.dirs.push("/disk1".into());
    datanode.check().unwrap();
    let told = (datanode.scrub_bytes_per_sec, datanode.scrub_interval, datanode.streams_max);
    let default = DatanodeConfig::default();
    assert_eq!(told, (default.scrub_bytes_per_sec, default.scrub_interval, default.streams_max));
    assert_eq!(datanode.reserve_bytes, default.reserve_bytes);
}

#[test]
fn ci_runs_the_test_command_of_the_readme() {
    let readme = document("README.md");
    for command in ["cargo test-core", "cargo test --workspace"] {
        assert!(code(&readme, "sh").contains(&format!("{command}\n")));
        let is_run = |line: &str| line.contains(command) && !line.contains("--no-run");
        assert!(document(".ci/run").lines().any(is_run), "{command}");
    }
    let aliases = document(".cargo/config.toml");
    for rest in document(".ci/run").split("--exclude ").skip(1) {
        let package = rest.split_whitespace().next().unwrap();
        let mut words = aliases.split(|it: char| it.is_whitespace() || it == '"');
        assert!(words.any(|word| word == package), "{package} is never tested");
    }
    for mark in [
        "<!-- build and start -->",
        "<!-- quick start: install -->",
        "<!-- quick start: first terminal -->",
        "<!-- quick start: second terminal -->",
    ] {
        assert_eq!(readme.lines().filter(|line| *line == mark).count(), 1, "{mark}");
    }
    let demos = document("docs/demos.md");
    for mark in ["<!-- break it -->", "<!-- erasure coding -->", "## In containers"] {
        assert_eq!(demos.lines().filter(|line| *line == mark).count(), 1, "{mark}");
    }
}

/// Checks that the subcommand and long options of every `doldam ...` line in the documentation exist.
#[test]
fn every_command_shown_is_one_that_the_binary_knows() {
    let mut checked = 0;
    for name in [
        "README.md",
        "docs/access-control.md",
        "docs/development/architecture.md",
        "docs/backup.md",
        "docs/demos.md",
        "docs/erasure-coding.md",
        "docs/high-availability.md",
        "docs/monitoring.md",
        "docs/mount.md",
        "docs/operations.md",
        "docs/development/benchmarking.md",
        "docs/development/testing.md",
        "docs/user-guide.md",
    ] {
        let blocks = code(&document(name), "sh");
        let lines = blocks.iter().flat_map(|block| block.lines());
        for line in lines.filter_map(|line| line.strip_prefix("doldam ")) {
            let line = line.split('#').next().unwrap();
            let words: Vec<&str> = line.split_whitespace().collect();
            let subcommand: Vec<&str> = match words[0] {
                "admin" | "bench" | "defaults" | "ec" | "quota" | "setup" | "snapshot"
                | "trash" => words[..2].to_vec(),
                _ => words[..1].to_vec(),
            };
            let mut command = Command::new(process::binary());
            let help = command.args(&subcommand).arg("--help").output().unwrap();
            let help = String::from_utf8(help.stdout).unwrap();
            assert!(help.contains("Usage:"), "{name}: doldam {line}");
            for option in words.iter().filter(|word| word.starts_with("--")) {
                assert!(help.contains(option), "{name}: {option} of doldam {line}");
            }
            checked += 1;
        }
    }
    assert!(checked > 10, "{checked} commands");
}

/// The files that exist in the cluster before each documented command runs.
const REMOTE: &[&str] = &[
    "a.csv",
    "all",
    "archive/2025/x",
    "backups/a",
    "data/x",
    "home/ann/x",
    "jobs/done",
    "logs/app.log",
    "output/1",
    "output/2",
    "part-1",
    "part-2",
    "projects/a/x",
    "projects/plan",
    "reports/r",
    "scratch/x",
];

/// Extracts the `doldam` commands from the second column of the tables that map HDFS commands to Doldam's.
fn commands_in_tables(text: &str) -> Vec<String> {
    let cells = text.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").nth(1));
    let code = cells.filter_map(|cell| cell.strip_prefix('`')?.split('`').next());
    code.filter(|code| code.starts_with("doldam ")).map(str::to_owned).collect()
}

/// Extracts the `doldam` commands that act on a running cluster from a document's shell blocks.
fn commands_in_blocks(text: &str) -> Vec<String> {
    let blocks = code(text, "sh");
    // `.ci/containers-secure` runs the commands for the secured containers.
    let blocks = blocks.iter().filter(|block| !block.contains("deploy/compose/secure"));
    // The tests of the production set-up run these.
    let production = ["doldam setup", "/etc/doldam/admin", "/var/lib/doldam-namenode"];
    let blocks = blocks.filter(|block| !production.iter().any(|text| block.contains(text)));
    let lines = blocks.flat_map(|block| block.lines());
    let starts_a_server = ["doldam namenode", "doldam datanode", "doldam admin health"];
    lines
        .filter(|line| line.starts_with("doldam "))
        .filter(|line| !starts_a_server.iter().any(|start| line.starts_with(start)))
        .map(str::to_owned)
        .collect()
}

/// Returns whether preparing and running `line` leaves the cluster's files unchanged.
fn leaves_files_unchanged(line: &str) -> bool {
    const VERBS: &str =
        "admin cat checksum count df doctor du find fsck get getmerge head ls stat tail test text";
    let is_harmless =
        |rest: &str| VERBS.split(' ').any(|verb| rest.split(' ').next() == Some(verb));
    line.split("doldam ").skip(1).all(is_harmless) && !line.contains("/.snapshot/")
}

struct Stage {
    cluster: Cluster,
}

impl Stage {
    /// Runs `line` in a shell, and returns whether it succeeded and its output.
    fn run(&self, line: &str) -> (bool, String) {
        let output = self.shell(line).output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    }

    fn shell(&self, line: &str) -> Command {
        let mut shell = Command::new("sh");
        let programs = process::binary().parent().unwrap().display();
        let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
        process::clean_environment(&mut shell)
            .args(["-c", line])
            .current_dir(self.folder())
            .env("PATH", path)
            .env("DOLDAM_NAMENODE", self.cluster.address());
        shell
    }

    fn folder(&self) -> PathBuf {
        self.cluster.folder().join("here")
    }

    /// Resets the local files to their initial state before `line` runs, and the cluster's files too if `was_changed`.
    fn prepare(&self, line: &str, was_changed: bool) {
        _ = fs::remove_dir_all(self.folder());
        for path in REMOTE.iter().map(|path| format!("remote/{path}")) {
            self.write(&path);
        }
        self.write("logs/app.log");
        self.write("today.log");
        self.run("gzip -c logs/app.log > remote/logs/app.gz");
        if was_changed {
            // This may fail in part, because directories with snapshots cannot be deleted.
            self.run("doldam rm -r --skip-trash '/*'");
            let (is_done, said) = self.run("doldam put -f remote/. /");
            assert!(is_done, "{said}");
        }
        if line.starts_with("doldam put") {
            self.write("a.csv");
        }
        if line.starts_with("doldam put a.csv") {
            self.run("doldam rm --skip-trash /a.csv");
        }
        if line.starts_with("doldam snapshot diff") {
            self.run("doldam snapshot create /projects monday");
        }
        if line.starts_with("doldam snapshot rename") {
            self.run("doldam snapshot create /projects latest");
        }
        if line.contains("/.snapshot/") || line.starts_with("doldam snapshot restore") {
            self.run("doldam rm -r --skip-trash /projects/a");
        }
    }

    fn write(&self, path: &str) {
        let path = self.folder().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "hello\n".repeat(1000)).unwrap();
    }

    /// Starts a command that never exits, and returns whether it prints any output before it is killed.
    fn begins(&self, line: &str) -> bool {
        let mut child = self.shell(&format!("exec {line}")).stdout(Stdio::piped()).spawn().unwrap();
        let read = child.stdout.as_mut().unwrap().read(&mut [0; 1]).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        read > 0
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_that_is_shown_for_a_running_cluster_does_what_it_should() {
    let logs = tempfile::tempdir().unwrap();
    let settings = format!("audit_log = \"{}/audit.log\"", logs.path().display());
    let layout = Layout::new(4).settings(&settings);
    let mut stage = Stage { cluster: Cluster::start_as(layout).await };
    let mut commands = commands_in_tables(&document("docs/reference/hdfs-commands.md"));
    assert!(commands.len() > 50, "{commands:#?}");
    for page in
        ["operations", "user-guide", "access-control", "monitoring", "backup", "reference/json"]
    {
        commands.extend(commands_in_blocks(&document(&format!("docs/{page}.md"))));
    }
    // Skip the commands that need `jq` if it is missing. `.ci/run` installs it.
    let has_jq = Command::new("jq").arg("--version").output().is_ok();
    commands.retain(|command| has_jq || !command.contains("| jq "));
    let (mut failed, mut was_changed) = (Vec::new(), true);
    for command in &commands {
        stage.prepare(command, was_changed);
        was_changed = !leaves_files_unchanged(command);
        let line = command.replace("10.0.0.11:8030", &stage.cluster.datanodes[3].address);
        // In the documented migration commands, this cluster also plays the old HDFS cluster.
        let line = line.replace("old:8020/logs", &format!("{}/projects", stage.cluster.address()));
        let line = line.replace("10.0.0.2", &stage.cluster.datanodes[0].address);
        let line = line.replace("/srv/doldam/namenode", "restored");
        assert!(!line.contains("10.0.0."), "replace the sample address in: {line}");
        if line.contains("fsck") {
            stage.cluster.wait_until_healed("/").await;
        }
        let (is_done, said) = match line.as_str() {
            endless if line.contains("tail -f") || line.contains("--watch") => {
                (stage.begins(endless), String::new())
            }
            line if line.starts_with("doldam doctor") => {
                // Accept exit code 1: `doctor` also warns if the test machine is slow or full. It must report no
                // danger.
                let (is_done, said) = stage.run(&format!("{line}\ntest $? -le 1"));
                (is_done && !said.contains("DANGER"), said)
            }
            line => stage.run(line),
        };
        if !is_done {
            failed.push(format!("{command}\n{said}"));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    // The audit log is complete only after the namenode has stopped.
    assert!(stage.cluster.namenode.stop());
    let blocks = code(&document("docs/access-control.md"), "sh");
    let question = blocks.iter().find(|block| block.starts_with("jq ")).unwrap();
    let (is_done, told) = stage.run(&format!("cd {} && {question}", logs.path().display()));
    assert!(!has_jq || (is_done && told.contains("\tTrash\t/")), "{told}");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_fields_that_commands_print_are_documented() {
    let stage = Stage { cluster: Cluster::start(4).await };
    let lines = PRINTING.lines().filter(|line| !line.starts_with("bench faults"));
    assert_eq!(fields_not_documented(&stage, lines), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes most of a minute; `.ci/full long` runs it"]
async fn all_fields_that_the_fault_benchmark_prints_are_documented() {
    let stage = Stage { cluster: Cluster::start(4).await };
    let line = PRINTING.lines().find(|line| line.starts_with("bench faults")).unwrap();
    assert_eq!(fields_not_documented(&stage, [line].into_iter()), Vec::<String>::new());
}

/// Commands that print JSON records, in the order in which they must run.
const PRINTING: &str = "\
put a /b
append a /b
get /b b
getmerge /output c
sync remote :/copied
ls --live /
stat --blocks /b
find /output
touch /b
mkdir /d
rmdir /d
cp /b /c
mv /c /d
concat /all /part-1 /part-2
truncate 1KiB /all
du /
df
quota set /home --names 1000 --space 1GiB
quota ls /home
count -Q /home
quota clear /home
defaults set /home --replication 2 --block-size 1MiB
defaults ls /home
defaults clear /home
ec set rs-2-2 /home
ec get /home
ec list
ec status /home
du --saved /home
ec unset /home
snapshot create /projects friday
snapshot ls /projects
rm /projects/plan
snapshot diff /projects friday
snapshot delete /projects friday
trash ls
trash restore /projects/plan
trash empty
test -e /b
setrep 2 /b
chmod 600 /b
chgrp analysts /b
chown ann /b
setfattr -n user.source -v import /b
getfattr -d /b
checksum /b
checksum --check sums
fsck --all /b
explain /b
doctor
top --every 200ms
admin report
admin repair
admin recommission 10.0.0.11:8030
admin balance --status
admin confirm-restore
bench io --size 1MiB --runs 1
bench pread --size 1MiB --ops 10 --readers 2
bench meta --ops 10 --clients 2 --entries 2
bench small --files 10 --clients 2
bench load --seconds 1 --rate 10 --files 1
bench faults --size 16MiB --block-size 1MiB --files 100 --dead-after 5s --runs 1
ls /missing";

/// Runs `commands` and returns a message for each output field that `docs/reference/json.md` does not document for that
/// command.
fn fields_not_documented(
    stage: &Stage,
    commands: impl Iterator<Item = &'static str>,
) -> Vec<String> {
    let page = document("docs/reference/json.md");
    stage.prepare("", true);
    stage.run("echo hello > a; doldam checksum /a.csv > sums");
    let mut found = Vec::new();
    for command in commands {
        let line = command.replace("10.0.0.11:8030", &stage.cluster.datanodes[3].address);
        let (_, said) = stage.run(&format!("doldam --json {line}"));
        let record = said.lines().next().and_then(|line| serde_json::from_str(line).ok());
        let record: Value = record.unwrap_or_else(|| panic!("{command}: {said}"));
        let is_error = record.get("error").is_some();
        assert_eq!(is_error, command == "ls /missing", "{command}: {said}");
        let section = if is_error { page.as_str() } else { section(&page, command) };
        let mut inner = BTreeSet::new();
        for (name, value) in record.as_object().unwrap() {
            if !section.contains(&format!("\n| `{name}` |")) {
                found.push(format!("docs/reference/json.md lacks `{name}` of `{command}`"));
            }
            // Skip the keys of `attributes`, which are chosen by users.
            if name != "attributes" {
                add_names(&mut inner, value);
            }
        }
        for name in inner {
            // A nested field is documented either by its own name or as `outer.name`.
            if !["`", "."].iter().any(|start| page.contains(&format!("{start}{name}` |"))) {
                found.push(format!(
                    "docs/reference/json.md lacks `{name}` in what `{command}` prints"
                ));
            }
        }
    }
    found
}

/// Returns the section of `page` that documents the output of `command`, or the whole page if that section only refers
/// to another.
fn section<'a>(page: &'a str, command: &str) -> &'a str {
    let words: Vec<&str> = command.split(' ').collect();
    let names = [words[..words.len().min(2)].join(" "), words[0].to_owned()];
    let found = names.iter().find_map(|name| {
        let (title, mut sections) = (format!("`{name}`"), page.split("\n## "));
        sections.find(|section| section.lines().next().is_some_and(|line| line.contains(&title)))
    });
    let found =
        found.unwrap_or_else(|| panic!("docs/reference/json.md has nothing of `{command}`"));
    if found.contains("\n| ") { found } else { page }
}

/// Adds the names of all fields in `value` to `names`, recursively.
fn add_names(names: &mut BTreeSet<String>, value: &Value) {
    for value in value.as_array().into_iter().flatten() {
        add_names(names, value);
    }
    for (name, value) in value.as_object().into_iter().flatten() {
        names.insert(name.clone());
        add_names(names, value);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_that_restore_a_backup_bring_back_the_namespace() {
    let mut stage = Stage { cluster: Cluster::start(3).await };
    stage.prepare("", true);
    assert!(stage.cluster.namenode.stop());
    let dir = stage.cluster.namenodes[0].dir.clone();
    fs::remove_dir_all(&dir).unwrap();
    // The systemd test follows the steps for a secured cluster.
    let blocks = code(&document("docs/backup.md"), "sh");
    let line = blocks.iter().find(|block| block.starts_with("doldam admin restore")).unwrap();
    let line = line.trim().replace("10.0.0.2", &stage.cluster.datanodes[1].address);
    let (is_done, said) = stage.run(&line.replace("/srv/doldam/namenode", dir.to_str().unwrap()));
    assert!(is_done, "{line}: {said}");
    stage.cluster.namenode.restart();
    stage.cluster.wait_until_healed("/").await;
    let (is_back, said) = stage.run("doldam test -f /a.csv");
    assert!(is_back, "{said}");
}

/// Adds `addresses` to the sandbox's loopback interface, so that one machine can stand in for several. They are
/// invisible outside the sandbox.
fn add_loopback_addresses(addresses: &[&str]) {
    let ip = |arguments: &[&str]| {
        let output = Command::new("ip").args(arguments).output().unwrap();
        assert!(output.status.success(), "ip {arguments:?}: {output:?}");
    };
    ip(&["link", "set", "lo", "up"]);
    for address in addresses {
        ip(&["address", "add", address, "dev", "lo"]);
    }
}

/// Waits until the namenode responds and knows at least `datanodes` datanodes. Returns false on timeout.
async fn wait_for_datanodes(datanodes: usize, namenode: &str) -> bool {
    let are_there = async || {
        let report = Client::connect(namenode).await?.report().await?;
        Ok::<_, ClientError>(report.datanodes.len() >= datanodes)
    };
    let until = async {
        while !are_there().await.unwrap_or(false) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(90), until).await.is_ok()
}

/// A script prefix that makes the script exit at the first failed command, including a `curl` that gets an HTTP error.
const CURL: &str = "set -e\ncurl() { command curl -sSf \"$@\"; }";

#[test]
fn the_commands_for_several_machines_make_a_cluster() {
    sandbox::run(sandbox::NETWORK, || async {
        add_loopback_addresses(&["10.0.0.1", "10.0.0.11"]);
        let demos = document("docs/demos.md");
        let (_, section) = demos.split_once("\n## A cluster of several machines\n").unwrap();
        let commands = code(section, "sh").remove(0);
        let monitoring = code(&document("docs/monitoring.md"), "sh");
        let lines = monitoring.iter().flat_map(|block| block.lines());
        let asks_a_page =
            |line: &&str| line.starts_with("doldam admin health") || line.starts_with("curl ");
        let pages: Vec<&str> = lines.filter(asks_a_page).collect();
        assert_eq!(pages.len(), 2);
        let folder = tempfile::tempdir().unwrap();
        let shell = |line: &str| {
            let mut shell = Command::new("sh");
            let programs = process::binary().parent().unwrap().display();
            let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
            process::clean_environment(&mut shell).args(["-c", line]).env("PATH", path);
            shell.current_dir(folder.path());
            shell
        };
        fs::create_dir(folder.path().join("backup")).unwrap();
        fs::write(folder.path().join("backup/a"), "hello").unwrap();
        fs::write(folder.path().join("report.pdf"), "figures").unwrap();
        // Create the data directories in the test's directory, not in the machine's root directory.
        let commands = commands.replace("--dir /", "--dir ./");
        let is_server = |line: &&str| {
            line.starts_with("doldam namenode") || line.starts_with("doldam datanode")
        };
        let (servers, others): (Vec<&str>, Vec<&str>) = commands.lines().partition(is_server);
        let start = |line: &&str| {
            let name = line[7..15].to_owned();
            let log = folder.path().join(&name);
            Server::start(&name, shell(&format!("exec {line}")), &log)
        };
        let servers: Vec<Server> = servers.iter().map(start).collect();
        assert_eq!(servers.len(), 2);
        assert!(wait_for_datanodes(1, "10.0.0.1:8020").await, "{}", servers[1].log());
        let others = [others, pages].concat().join("\n");
        // A second run must write to the same paths as the first.
        let check = "test \"$(doldam find /backups -type f)\" = /backups/a";
        let rest = format!("{CURL}\n{others}\n{others}\n{check}\ndoldam cat /backups/a");
        let output = shell(&rest).output().unwrap();
        assert!(output.status.success(), "{output:?}\n{}\n{}", servers[0].log(), servers[1].log());
        assert!(output.stdout.ends_with(b"\nhello"), "{output:?}");
        // Also run the documented HTTP requests against this cluster.
        let requests = code(&document("docs/http.md"), "sh").remove(0);
        let output = shell(&format!("{CURL}\n{requests}")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(fs::read(folder.path().join("copy.pdf")).unwrap(), b"figures");
    });
}
