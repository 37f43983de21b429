//! Tests `doldam mount` through the kernel. The sandbox removes the mount however a test ends.
//!
//! The full suite is `integration-tests/mount`.

use std::fs;
use std::process::Command;

use doldam_integration_tests::cluster::process::{self, Server};
use doldam_integration_tests::cluster::{Cluster, sandbox};

/// A cluster whose root is mounted. Only child processes use the mount, so a hang cannot block the test.
struct Mounted {
    /// Dropped first, because killing it frees a script that waits for it.
    mount: Server,
    script: Option<Server>,
    cluster: Cluster,
}

impl Mounted {
    async fn start() -> Self {
        let cluster = Cluster::start(1).await;
        let point = cluster.folder().join("mnt");
        fs::create_dir(&point).unwrap();
        let mut command = Command::new(process::binary());
        process::clean_environment(&mut command);
        command
            .args(["--namenode", cluster.address(), "mount", "--replication", "1", "/"])
            .arg(point);
        let mount = Server::start("mount", command, &cluster.folder().join("mount.log"));
        let mut mounted = Self { mount, script: None, cluster };
        mounted.wait_until_ready().await;
        mounted
    }

    async fn wait_until_ready(&mut self) {
        let mount = &mut self.mount;
        let is_ready = || {
            assert_eq!(mount.ended(), None, "the mount exited");
            std::future::ready(mount.log_since_start().contains("mount ready at").then_some(()))
        };
        self.cluster.until("the mount is ready", is_ready).await;
    }

    /// Runs `script`, which must succeed, in the parent of the mount point `mnt`.
    async fn sh(&mut self, script: &str) {
        let mut command = Command::new("sh");
        command.args(["-exc", script]).current_dir(self.cluster.folder());
        let log = self.cluster.folder().join("script.log");
        let shell = self.script.insert(Server::start("script", command, &log));
        assert_eq!(shell.wait_for_exit().await, 0);
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.mount.print_log();
            if let Some(script) = &self.script {
                script.print_log();
            }
        }
    }
}

#[test]
fn changes_reach_the_cluster_and_sigterm_unmounts() {
    sandbox::run(sandbox::FUSE, || async {
        let mut mounted = Mounted::start().await;
        let script =
            "cd mnt; mkdir draft; echo one >draft/file; echo two >>draft/file; mv draft final
            printf O | dd of=final/file conv=notrunc
            ln -s final/file link; cmp link final/file; rm link; test $(ls -A) = final";
        mounted.sh(script).await;
        assert_eq!(mounted.cluster.doldam_ok(&["cat", "/final/file"]), "One\ntwo\n");

        mounted.mount.terminate();
        assert_eq!(mounted.mount.wait_for_exit().await, 0);
        mounted.sh("rmdir mnt").await;
    });
}

#[test]
fn a_closed_file_survives_a_kill_and_the_dead_mount_is_cleared() {
    sandbox::run(sandbox::FUSE, || async {
        let mut mounted = Mounted::start().await;
        mounted.sh("seq 400000 >source; cp source mnt/copy").await;
        mounted.mount.kill();
        mounted.mount.restart();
        mounted.wait_until_ready().await;
        mounted.sh("cmp source mnt/copy; umount mnt; rmdir mnt").await;
        assert_eq!(mounted.mount.wait_for_exit().await, 0);
    });
}

#[test]
fn a_refused_write_reaches_the_program() {
    sandbox::run(sandbox::FUSE, || async {
        let mut mounted = Mounted::start().await;
        mounted.sh("seq 400000 >source; mkdir mnt/small").await;
        mounted.cluster.doldam_ok(&["quota", "set", "--space", "1MiB", "/small"]);
        mounted.sh("LC_ALL=C cp source mnt/small/copy 2>&1 | grep -i 'quota exceeded'").await;
    });
}
