//! Tests `doldam mirror` between two real clusters. The oracle reads both trees whole, with the ordinary calls.

mod faults;
mod fixtures;
mod safeguards;
mod service;

use std::collections::BTreeMap;
use std::process::Command;

use doldam_client::{Client, XattrMode};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::process::{Server, binary, clean_environment};
use doldam_integration_tests::hadoop_client::CreateOptions;
use futures::TryStreamExt;
use serde_json::Value;

use crate::hadoop::hadoop_client;
use crate::monitoring::{page, value};

const STAGING: &str = "/d/.mirror.doldam-part";

struct Site {
    cluster: Cluster,
    client: Client,
}

impl Site {
    async fn start(layout: Layout) -> Self {
        let layout = layout.settings("default_replication = 1\nlease_soft = \"3s\"");
        let cluster = Cluster::start_as(layout).await;
        Self { client: cluster.client().await, cluster }
    }

    fn run(&self, lines: &[&str]) {
        for line in lines {
            self.cluster.doldam_ok(&line.split(' ').collect::<Vec<_>>());
        }
    }

    async fn write(&self, path: &str, length: usize) {
        let file = self.client.create(path).parents(true).overwrite(true).block_bytes(256 << 10);
        file.write(bytes(length as u64, length)).await.unwrap();
    }

    /// Returns the arguments that name `path` as the mirror's `side`.
    fn arguments(&self, side: &str, path: &str) -> Vec<String> {
        match &self.cluster.credentials {
            Some(file) => vec![path.to_owned(), format!("--{side}-credentials={}", file.display())],
            None => vec![format!("doldam://{}{path}", self.cluster.address())],
        }
    }

    fn mirror_to(&self, target: &Self, options: &[&str]) -> Command {
        let mut command = mirror(options);
        command.args(self.arguments("source", "/d")).args(target.arguments("target", "/d"));
        command
    }

    async fn tree(&self, top: &str) -> BTreeMap<String, String> {
        let client = &self.client;
        let mut found = BTreeMap::new();
        let mut waiting = vec![top.to_owned()];
        while let Some(path) = waiting.pop() {
            let status = client.stat(&path).await.unwrap();
            let content = if status.is_dir() {
                let paths = client.list(&path).map_ok(|entry| format!("{path}/{}", entry.path));
                waiting.extend(paths.try_collect::<Vec<_>>().await.unwrap());
                "directory".to_owned()
            } else if status.is_link() {
                client.read_link(&path).await.unwrap()
            } else {
                blake3::hash(&client.read(&path).await.unwrap()).to_string()
            };
            let xattrs = client.xattrs(&path).await.unwrap().into_iter();
            let xattrs: Vec<_> = xattrs.map(|(name, value)| (name, blake3::hash(&value))).collect();
            let access =
                (status.owner, status.group, status.permissions, client.acl(&path).await.unwrap());
            found.insert(
                path[top.len()..].to_owned(),
                format!("{content} {} {access:?} {xattrs:?}", status.modified_ms),
            );
        }
        found
    }

    async fn snapshots(&self, prefix: &str) -> Vec<String> {
        let entries =
            self.client.list_page("/d/.snapshot", "", 0).await.unwrap().entries.into_iter();
        entries
            .filter(|it| it.path.starts_with(prefix))
            .map(|it| format!("/d/.snapshot/{}", it.path))
            .collect()
    }

    /// Mirrors to `target`, checks the result, and returns the record of the first pass.
    async fn catch_up(&self, target: &Self, options: &[&str]) -> Value {
        let printed = expect(&mut self.mirror_to(target, options), 0, "");
        let wanted = self.tree("/d").await;
        assert_eq!(target.tree("/d").await, wanted);
        assert_eq!(target.tree(target.snapshots("").await.last().unwrap()).await, wanted);
        serde_json::from_str(printed.lines().next().unwrap()).unwrap()
    }

    fn spawn(&self, command: Command) -> Server {
        Server::start("mirror", command, &self.cluster.folder().join("mirror.log"))
    }

    async fn wait_for(&self, path: &str) {
        self.cluster.until(path, || async { self.client.stat(path).await.ok() }).await;
    }
}

fn mirror(options: &[&str]) -> Command {
    let mut command = Command::new(binary());
    clean_environment(&mut command).args(["--json", "mirror"]).args(options);
    command
}

#[track_caller]
fn expect(command: &mut Command, code: i32, message: &str) -> String {
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(code) && errors.contains(message),
        "{}: {errors}",
        output.status
    );
    String::from_utf8(output.stdout).unwrap()
}

async fn sites(layout: fn() -> Layout) -> (Site, Site) {
    tokio::join!(Box::pin(Site::start(layout())), Box::pin(Site::start(layout())))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn only_differences_are_copied_and_every_attribute_is_kept() {
    let (a, b) = sites(|| Layout::new(1)).await;
    for (path, length) in
        [("/d/x/y/big", 600_000), ("/d/x/y/f", 9), ("/d/z/empty", 0), ("/d/type", 3)]
    {
        a.write(path, length).await;
    }
    // These attributes end a page of the listing early.
    for index in 0..9 {
        a.client
            .set_xattr("/d/type", &format!("raw.{index}"), vec![index; 60_000], XattrMode::Any)
            .await
            .unwrap();
    }
    let mut log = a.client.create("/d/x/log").open().await.unwrap();
    log.write_chunk(&bytes(1, 70_000)).await.unwrap();
    log.flush().await.unwrap();
    a.run(&[
        "ln -s ../nowhere /d/z/link",
        "chown -R ann:staff /d/z",
        "setfacl -m default:user:eve:rwx /d",
    ]);
    assert_eq!(a.catch_up(&b, &[]).await["bytes"], 670_012);
    assert_eq!(a.catch_up(&b, &[]).await["changed"], false);

    for change in [
        "chmod 1700 /d/x/y",
        "chown bob /d/x/y/f",
        "setfacl -m user:eve:r-- /d/x/y/f",
        "setfacl -m user:eve:--- /d/x/y/f",
        "setfattr -n trusted.a --value 1 /d/x/y/f",
        "setfattr -n trusted.a --value 2 /d/x/y/f",
        "setfattr -x trusted.a /d/x/y/f",
        "setfacl -k /d",
    ] {
        a.run(&[change]);
        assert_eq!(a.catch_up(&b, &[]).await["bytes"], 0, "{change}");
    }

    log.write_chunk(b"12345").await.unwrap();
    log.flush().await.unwrap();
    a.client.truncate("/d/x/y/big", 300_000).await.unwrap();
    a.run(&[
        "mv /d/x /d/t",
        "mv /d/z /d/x",
        "mv /d/t /d/z",
        "rm /d/type",
        "mkdir /d/type",
        "mv /d/z/y /d/type/y",
    ]);
    let record = a.catch_up(&b, &["--keep=2", "--keep-days=0", "--bwlimit=10M"]).await;
    assert_eq!([&record["bytes"], &record["renamed"]], [5, 4]);
    assert_eq!([a.snapshots("").await.len(), b.snapshots("mirror-").await.len()], [1, 2]);

    let mut rewrite = a.client.append("/d/type/y/f").truncate_to(2).open().await.unwrap();
    rewrite.write_chunk(b"another").await.unwrap();
    rewrite.close().await.unwrap();
    assert_eq!(a.catch_up(&b, &[]).await["bytes"], 9);

    b.run(&["chmod 600 /d/type/y/f"]);
    expect(&mut a.mirror_to(&b, &[]), 2, "./type/y/f (modified)");
    expect(&mut a.mirror_to(&a, &[]), 2, "overlap in the same cluster");
    expect(&mut a.mirror_to(&b, &["--user=ann", "--interval=1s"]), 5, "superuser");
    expect(mirror(&[]).args(a.arguments("source", "/")).args(b.arguments("target", "/all")), 0, "");
    assert_eq!(b.tree("/all/d").await, a.tree("/d").await);
    assert!(a.client.stat("/.trash").await.is_ok() && b.client.stat("/all/.trash").await.is_err());
}

/// Follows the steps of `docs/reference/mirror.md`.
#[tokio::test(flavor = "multi_thread")]
async fn of_random_writes_only_the_changed_groups_are_copied() {
    let (a, b) = sites(|| Layout::new(1)).await;
    a.write("/d/image", 2_000_000).await;
    a.catch_up(&b, &[]).await;
    let mut file = a.client.edit("/d/image").open().await.unwrap();
    for offset in [5, 700_000, 2_000_000] {
        file.write_at(offset, "changed").await.unwrap();
    }
    file.commit().await.unwrap();
    assert_eq!(a.catch_up(&b, &[]).await["bytes"], 2 * 65_536 + 7);
    assert_eq!(b.tree("/d").await, a.tree("/d").await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn secured_sites_switch_over_after_a_disaster_and_back() {
    let (mut a, b) = sites(|| Layout::new(1).secure()).await;
    a.write("/d/tables/t", 400_000).await;
    a.write("/d/deleted", 10).await;
    a.run(&["chown -R ann:staff /d", "chmod 700 /d/tables"]);
    a.catch_up(&b, &[]).await;
    let mirrored = a.tree("/d").await;

    // The source is lost in a pass that has renamed and deleted entries, and cannot store a file.
    a.run(&["mv /d/tables /d/renamed", "rm /d/deleted"]);
    a.write("/d/late", 2 << 20).await;
    b.run(&["quota set /d --space 1MiB"]);
    expect(&mut a.mirror_to(&b, &["--parallel=1"]), 2, "raise the quota on the target");
    assert!(b.client.stat("/d/deleted").await.is_err());
    expect(&mut b.mirror_to(&a, &["--overwrite"]), 2, "is incomplete");
    let lost = a.tree("/d").await;
    a.cluster.namenode.kill();

    expect(
        mirror(&["--roll-back"]).args(b.arguments("target", "/d")),
        0,
        "undoing an unfinished pass",
    );
    assert_eq!(b.tree("/d").await, mirrored);
    b.write("/d/tables/new", 100).await;

    a.cluster.namenode.restart();
    a.cluster.wait_until_live(1).await;
    expect(&mut a.mirror_to(&b, &[]), 2, "./tables/new (added)");
    expect(&mut b.mirror_to(&a, &[]), 2, "./late (added)");
    b.catch_up(&a, &["--overwrite"]).await;
    assert_eq!(a.tree(&a.snapshots("before-mirror").await[0]).await, lost);

    b.write("/d/last", 20).await;
    assert_eq!(b.catch_up(&a, &[]).await["bytes"], 20);
    a.write("/d/back", 30).await;
    assert_eq!(a.catch_up(&b, &[]).await["bytes"], 30);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_mirror_resumes_within_a_file_and_an_unreadable_one_fails_the_pass() {
    let (mut a, b) = sites(|| Layout::new(1)).await;
    a.write("/d/big", 24 << 20).await;
    let partial = format!("{STAGING}/file-{}", a.client.stat("/d/big").await.unwrap().inode.0);
    let mut process = a.spawn(a.mirror_to(&b, &["--bwlimit=256K"]));
    b.wait_for(&partial).await;
    expect(&mut a.mirror_to(&b, &[]), 3, "is already mirroring");
    process.kill();
    let saved = b.client.stat(&partial).await.unwrap().length;
    assert!(saved > 0 && b.snapshots("mirror").await.is_empty());
    a.write("/d/later", 5).await;
    let copied = a.catch_up(&b, &[]).await["bytes"].as_u64().unwrap();
    assert!(copied > 5 && copied + saved <= 24 << 20, "{copied} after {saved}");

    let verified = b.snapshots("mirror").await;
    a.write("/d/unreadable", 5).await;
    a.cluster.datanodes[0].server.kill();
    expect(&mut a.mirror_to(&b, &[]), 3, "/unreadable");
    expect(&mut a.mirror_to(&b, &[]), 3, "run once with --overwrite");
    assert_eq!(b.snapshots("mirror").await, verified);

    // A pass that only deletes needs no space.
    a.run(&["rm /d/unreadable /d/big /d/later"]);
    b.run(&["quota set /d --space 1"]);
    assert_eq!(a.catch_up(&b, &["--overwrite"]).await["removed"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_roll_back_closes_the_file_that_a_killed_mirror_was_appending_to() {
    let (a, b) = sites(|| Layout::new(1)).await;
    a.write("/d/log", 1_100_000).await;
    a.catch_up(&b, &[]).await;
    let mirrored = a.tree("/d").await;
    let mut log = a.client.append("/d/log").open().await.unwrap();
    log.write_chunk(&bytes(1, 1 << 20)).await.unwrap();
    log.close().await.unwrap();
    let mut process = a.spawn(a.mirror_to(&b, &["--bwlimit=16K"]));
    let is_open = || async { b.client.stat("/d/log").await.ok().filter(|it| it.being_written) };
    b.cluster.until("the mirror appends", is_open).await;
    process.kill();
    expect(mirror(&["--roll-back"]).args(b.arguments("target", "/d")), 0, "undoing");
    assert_eq!(b.tree("/d").await, mirrored);
    assert_eq!(a.catch_up(&b, &[]).await["bytes"], 1 << 20);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn a_continuous_mirror_survives_failovers_and_exports_its_lag() {
    let (mut a, mut b) = sites(|| Layout::new(1).namenodes(3)).await;
    let leaders =
        [a.cluster.wait_for_leader(&[0, 1, 2]).await, b.cluster.wait_for_leader(&[0, 1, 2]).await];
    a.write("/d/big", 3 << 20).await;
    let port = ReservedPort::take();
    let listen = format!("--metrics-listen=127.0.0.1:{}", port.number());
    let _process = a.spawn(a.mirror_to(&b, &["--interval=200ms", "--bwlimit=512K", &listen]));
    let metric = |name| value(&page(&port), &format!("doldam_mirror_{name}"));
    b.wait_for(STAGING).await;
    a.cluster.server(leaders[0]).kill();
    b.cluster.server(leaders[1]).kill();
    assert!(metric("lag_seconds").is_infinite() || !b.snapshots("mirror").await.is_empty());
    let until = async |what, test: &dyn Fn() -> bool| {
        b.cluster.until(what, || async { test().then_some(()) }).await;
    };
    until("the mirror catches up", &|| metric("lag_seconds") < 2.0).await;
    assert_eq!(b.tree(&b.snapshots("mirror").await[0]).await, a.tree("/d").await);

    let failures = metric("failures_total");
    b.write("/d/own", 1).await;
    until("the lag grows", &|| metric("failures_total") > failures && metric("lag_seconds") > 2.0)
        .await;
    a.write("/d/next", 1).await;
    b.run(&["rm /d/own"]);
    b.wait_for("/d/next").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hadoop_trash_and_the_name_of_the_lock_are_ignored_on_both_sides() {
    let (a, b) = sites(|| Layout::new(1)).await;
    let pass = || {
        let mut command = mirror(&[]);
        expect(
            command.args(a.arguments("source", "/user")).args(b.arguments("target", "/user")),
            0,
            "",
        )
    };
    for path in ["ann/.Trash/Current/old", "ann/laptop/.Trash/kept", ".mirror-lock.doldam-part/f"] {
        a.write(&format!("/user/{path}"), 7).await;
    }
    pass();
    assert!(b.client.stat("/user/ann/.Trash").await.is_err());
    assert_eq!(b.tree("/user/ann/laptop").await, a.tree("/user/ann/laptop").await);
    b.write("/user/ann/.Trash/own", 1).await;
    a.run(&["mkdir /user/former", "mv /user/ann /user/former/ann"]);
    assert!(pass().contains(r#""bytes":7,"#));
    assert_eq!(b.tree("/user/former").await, a.tree("/user/former").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn small_copies_need_no_status_calls_and_missing_replicas_are_reported() {
    let port = ReservedPort::take();
    let layout = Layout::new(1).settings(&format!("http = \"127.0.0.1:{}\"", port.number()));
    let (a, b) = tokio::join!(Box::pin(Site::start(Layout::new(1))), Box::pin(Site::start(layout)));
    for length in 0..40 {
        a.write(&format!("/d/{length}"), length).await;
    }
    expect(&mut a.mirror_to(&b, &[]), 0, "");
    let calls =
        value(&page(&port), r#"doldam_namenode_requests_total{method="Stat",outcome="done"}"#);
    assert!(calls < 20.0, "{calls}");
    assert_eq!(b.tree("/d").await, a.tree("/d").await);

    b.run(&["defaults set /d --replication 2"]);
    a.write("/d/small", 5).await;
    a.write("/d/large", 100_000).await;
    expect(&mut a.mirror_to(&b, &[]), 0, "stored 2 files with too few replicas");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pass_that_cannot_finish_names_the_remedy_and_can_be_rolled_back() {
    let (a, b) = sites(|| Layout::new(1)).await;
    let roll_back = |warning| {
        expect(mirror(&["--roll-back"]).args(b.arguments("target", "/d")), 0, warning);
    };
    a.write("/d/x/f", 5).await;
    a.write("/d/a", 5).await;
    b.write("/d/own", 5).await;
    expect(&mut a.mirror_to(&b, &[]), 2, "no snapshot in common");
    a.catch_up(&b, &["--overwrite"]).await;

    b.run(&["snapshot create /d/x mine"]);
    a.run(&["rm -r /d/x"]);
    expect(&mut a.mirror_to(&b, &[]), 2, "/d/x: it has snapshots");
    b.run(&["snapshot delete /d/x mine"]);
    a.catch_up(&b, &[]).await;

    // This path is too long only in a snapshot.
    let mirrored = a.tree("/d").await;
    a.client
        .mkdir(format!("/d{}", format!("/{}", "n".repeat(254)).repeat(16)), true)
        .await
        .unwrap();
    expect(&mut a.mirror_to(&b, &["--parallel=1"]), 2, "shorten");
    roll_back("undoing");
    assert_eq!(b.tree("/d").await, mirrored);

    b.run(&["rm /d/a"]);
    roll_back("differs from its newest verified snapshot: ./a (removed)");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pass_includes_the_hadoop_flushes_that_the_namenode_has_not_heard_of() {
    let (a, b) = sites(|| Layout::new(1)).await;
    let hadoop = hadoop_client(&a.cluster);
    let options = CreateOptions { overwrite: false, replication: 1, block_bytes: 1 << 20 };
    let mut log = hadoop.create("/d/logs/log", options).await.unwrap();
    for records in 1..=5 {
        log.write(b"record").await.unwrap();
        log.flush(false).await.unwrap();
        let printed = expect(&mut a.mirror_to(&b, &[]), 0, "");
        assert_eq!(serde_json::from_str::<Value>(&printed).unwrap()["bytes"], 6);
        assert_eq!(b.client.read("/d/logs/log").await.unwrap(), b"record".repeat(records));
        // The datanode's own report of that flush can still change the open file's modification time.
        let snapshot = a.snapshots("mirror-").await.pop().unwrap();
        assert_eq!(b.tree(&snapshot).await, a.tree(&snapshot).await);
    }
}
