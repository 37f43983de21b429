//! Follows the procedures of `docs/backup.md` word for word, on the cluster of `docs/production.md`.

use doldam_integration_tests::cluster::sandbox;

use super::{FIRST, SECOND, Shells, THIRD, code, document, make, steps};

const ALL: [&str; 3] = [FIRST, SECOND, THIRD];
const NAMENODE_DIR: &str = "/var/lib/doldam-namenode";
const STOP_NAMENODE: &str = "systemctl stop doldam-namenode";
const AS_ADMIN: &str = "doldam --credentials /etc/doldam/admin.credentials";

/// Returns the commands under `heading`.
fn procedure(heading: &str) -> Vec<String> {
    let page = document("docs/backup.md");
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    code(section, "sh").concat().lines().map(str::to_owned).collect()
}

/// A cluster with a file for each change that must survive.
struct Site {
    shells: Shells,
    files: Vec<&'static str>,
}

impl Site {
    fn start() -> Self {
        make(include_str!("../../machines.sh"));
        let mounted = format!("/media/{THIRD}/system{NAMENODE_DIR}");
        make(&format!("mkdir {mounted}\nmount -t tmpfs tmpfs {mounted}"));
        let mut shells = Shells::default();
        for (host, line) in steps() {
            shells.run(&host, &line);
        }
        shells.run(FIRST, "head -c 300000 /dev/urandom > /mnt/vault/data\ncp *.deb /mnt/vault");
        let mut site = Self { shells, files: Vec::new() };
        site.assert_healthy();
        site.write("/first");
        site
    }

    fn write(&mut self, file: &'static str) {
        self.shells.wait_until(FIRST, &format!("{AS_ADMIN} put -f /mnt/vault/data {file}"));
        self.files.push(file);
    }

    fn follow(&mut self, commands: &[String]) {
        for command in commands {
            self.shells.run(FIRST, command);
        }
    }

    fn assert_healthy(&mut self) {
        let members = format!("{AS_ADMIN} admin members --json | grep failures_tolerated.:1");
        self.shells.wait_until(FIRST, &members);
        self.shells.wait_until(FIRST, &format!("{AS_ADMIN} fsck /"));
        for file in &self.files {
            self.shells.run(FIRST, &format!("{AS_ADMIN} cat {file} | cmp - /mnt/vault/data"));
        }
        let report = self.shells.run(FIRST, &format!("{AS_ADMIN} admin report"));
        assert_eq!(report.matches(":8030").count(), 3, "{report}");
        let status = self.shells.run(FIRST, &format!("{AS_ADMIN} admin security status"));
        assert!(status.contains("all data directories are encrypted"), "{status}");
    }

    /// A clean stop backs up the latest changes.
    fn stop_namenodes(&mut self) {
        for host in ALL {
            self.shells.run(host, STOP_NAMENODE);
        }
    }

    fn newest_backup(&mut self, host: &str, key: &str) -> String {
        let listed = self
            .shells
            .run(host, &format!("doldam admin restore --from /disk1,/disk2 --list {key}"));
        listed.split_whitespace().next().unwrap().to_owned()
    }

    /// Keeps only the data disks. The new system has the package, and another id for its user.
    fn reinstall(&mut self, host: &str, uid: u32) {
        self.shells.0.remove(host);
        self.shells.run(
            host,
            &format!(
                "for server in namenode datanode s3; do systemctl stop doldam-$server; done\n\
                 dpkg --purge doldam\n\
                 find {NAMENODE_DIR} -mindepth 1 -delete\n\
                 rm -rf /root/* /etc/doldam /var/lib/doldam-s3 {NAMENODE_DIR}.* /var/backups/doldam\n\
                 rm -rf /var/lib/doldam-datanode\n\
                 userdel doldam\n\
                 useradd --system --user-group --uid {uid} doldam\n\
                 dpkg --install /mnt/vault/*.deb"
            ),
        );
    }
}

#[test]
fn each_recovery_takes_at_most_five_plain_commands() {
    for heading in ["One lost namenode", "All namenodes", "All system disks"] {
        let commands = procedure(heading);
        assert!((1..=5).contains(&commands.len()), "{commands:#?}");
        assert!(!commands.concat().contains(['&', '|', ';', '`', '(']), "{commands:#?}");
    }
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn a_lost_namenode_joins_again_with_or_without_its_system_disk() {
    sandbox::run(sandbox::NETWORK, || async {
        let mut site = Site::start();
        let commands = procedure("One lost namenode");
        let [_, invite, join, _] = &commands[..] else { panic!("{commands:?}") };
        site.shells.run(THIRD, &format!("{STOP_NAMENODE}\nrm -r {NAMENODE_DIR}/*"));
        site.shells.run(THIRD, "systemctl start doldam-namenode");
        site.shells.run(FIRST, invite);
        site.shells.assert_refused(FIRST, join, "remove-member");
        site.follow(&commands);
        site.assert_healthy();

        // A repeated join keeps the member's directory, even while the member is stopped.
        site.shells.run(THIRD, STOP_NAMENODE);
        site.shells.run(FIRST, join);
        site.shells.run(THIRD, &format!("test ! -e {NAMENODE_DIR}/lost+found"));

        site.reinstall(THIRD, 777);
        site.follow(&commands[..2]);
        site.shells.assert_refused(FIRST, join, "--disk");
        site.shells.run(FIRST, &format!("{join} --disk /disk1 --disk /disk2"));
        site.write("/second");
        site.assert_healthy();

        // The disks stay untouched by another cluster. A running member would stop that cluster's namenode.
        site.stop_namenodes();
        site.reinstall(THIRD, 778);
        site.reinstall(SECOND, 778);
        site.shells.run(SECOND, "rm -r /disk*/doldam\ndoldam setup init 10.0.0.2 --disk /disk1");
        site.shells.run(SECOND, &format!("{AS_ADMIN} setup invite {THIRD}"));
        let foreign = format!("{join} --disk /disk1 --disk /disk2");
        site.shells.assert_refused(SECOND, &foreign, "not to the cluster");
        site.shells.run(THIRD, "test $(stat -c %u /disk1/doldam) = 777");
    });
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn all_namenodes_are_restored_and_an_interrupted_restore_loses_nothing() {
    sandbox::run(sandbox::NETWORK, || async {
        let mut site = Site::start();
        let commands = procedure("All namenodes");
        let restore = &commands[1];
        site.stop_namenodes();
        site.shells.run(FIRST, &format!("echo damaged > {NAMENODE_DIR}/VERSION\n{}", commands[0]));
        site.shells.run(SECOND, &format!("rm -r {NAMENODE_DIR}\nsystemctl start doldam-namenode"));

        site.shells.run(THIRD, "systemctl start doldam-namenode");
        site.shells.wait_until(THIRD, "curl -sf http://10.0.0.3:8024/livez");
        site.shells.assert_refused(FIRST, restore, "a namenode is running at 10.0.0.3:8020,");
        site.shells.run(THIRD, STOP_NAMENODE);
        site.shells.assert_refused(FIRST, &format!("{restore} --number 999"), "no backup");
        site.shells.run(THIRD, "ip link set eth0 down");
        site.shells.assert_refused(FIRST, restore, "pass --lost 10.0.0.3");
        site.shells.assert_refused(
            FIRST,
            &format!("{restore} --lost {THIRD} --number 999"),
            "no backup",
        );
        site.shells.run(THIRD, "ip link set eth0 up");
        site.shells.wait_until(FIRST, "curl -sm 1 10.0.0.3:8020; test $? = 7");
        let other = "doldam --config /dev/null namenode --dir other --listen 127.0.0.1:0 --secure";
        site.shells.run(FIRST, &format!("{other} > out 2> log &\necho $! > pid"));
        site.shells.wait_until(FIRST, "test -s out");
        site.shells.run(FIRST, "kill $(cat pid)");
        site.shells.wait_until(FIRST, "flock -n other/LOCK true");
        let file = "$(ls /disk*/doldam/backups/*.backup | head -n 1)";
        let wrong_key = format!(
            "doldam setup restore --cluster-key other/security/cluster.key --backup {file}"
        );
        site.shells.assert_refused(FIRST, &wrong_key, "other/security/cluster.key");
        site.shells.run(FIRST, &format!("grep damaged {NAMENODE_DIR}/VERSION"));

        site.shells.assert_refused(FIRST, &format!("{restore} --timeout 1ms"), "not ready");
        site.write("/during");
        site.follow(&commands[..3]);
        site.shells.assert_refused(FIRST, &commands[3], "is intact");
        site.shells.run(THIRD, &format!("echo damaged > {NAMENODE_DIR}/VERSION"));
        site.follow(&commands[3..]);
        site.assert_healthy();
        site.shells.run(FIRST, &format!("grep damaged {NAMENODE_DIR}.old-1/VERSION"));
        site.shells.run(FIRST, &format!("test ! -e {NAMENODE_DIR}.old-2"));
        site.shells.run(THIRD, &format!("ls {NAMENODE_DIR}/lost+found/namenode.old-1/VERSION"));
        site.shells.assert_refused(FIRST, restore, "a namenode is running");

        // Another machine restores, with the key in the directory that it replaces. The first one joins.
        site.stop_namenodes();
        let key = format!("{NAMENODE_DIR}/security/cluster.key");
        let restore = format!("doldam setup restore --cluster-key {key}");
        site.shells.assert_refused(THIRD, &restore, "is intact");
        let in_use = format!("flock {NAMENODE_DIR}/LOCK {restore}");
        site.shells.assert_refused(THIRD, &in_use, "is in use");
        let newest = site.newest_backup(THIRD, "");
        site.shells.run(THIRD, &format!("{restore} --number {newest}"));
        for host in [FIRST, SECOND] {
            site.shells.run(THIRD, &format!("ssh {host} doldam setup join - < {host}.join"));
        }
        site.assert_healthy();
    });
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn all_system_disks_are_restored_from_the_newest_backup_of_any_machine() {
    sandbox::run(sandbox::NETWORK, || async {
        let mut site = Site::start();
        let commands = procedure("All system disks");
        site.shells.run(FIRST, "sed -i '/^backup_dir/a backup_keep = 77' /mnt/vault/config.toml");
        site.stop_namenodes();
        for host in ALL {
            site.reinstall(host, 777);
        }
        site.shells.assert_refused(FIRST, &steps()[1].1, "doldam setup restore");
        site.follow(&commands[..4]);
        site.shells.run(FIRST, "test -e /etc/doldam/setup.assumed");
        site.follow(&commands[4..]);
        site.shells.run(FIRST, "test ! -e /etc/doldam/setup.assumed");
        site.assert_healthy();
        site.shells.run(THIRD, "grep 'backup_keep = 77' /etc/doldam/config.toml");
        let as_saved_admin = "doldam --credentials /mnt/vault/admin.credentials";
        site.shells.run(SECOND, &format!("{as_saved_admin} stat /reports"));

        // The first machine misses the newest backup.
        site.shells.run(FIRST, "systemctl stop doldam-datanode");
        site.write("/second");
        site.stop_namenodes();
        for host in ALL {
            site.reinstall(host, 778);
        }
        site.follow(&commands[..2]);
        // Neither the restored namenode's own backups nor a new invitation hide the newer backup.
        site.shells.run(FIRST, STOP_NAMENODE);
        site.shells.assert_refused(FIRST, &commands[1], "is intact");
        site.shells.run(FIRST, &format!("rm {NAMENODE_DIR}/VERSION\n{}", commands[1]));
        site.shells.assert_refused(FIRST, &commands[2], "knows of the newer backup");
        site.shells.run(FIRST, &format!("{AS_ADMIN} setup invite {SECOND}"));
        let refused = site.shells.run(FIRST, &format!("! {} 2>&1", commands[2]));
        let newest = refused.split_whitespace().find(|word| word.ends_with(".backup")).unwrap();
        let (directory, name) = newest.split_once("/backups/").unwrap();
        site.shells.run(SECOND, &format!("cp -r {directory}/KEY {directory}/backups /mnt/vault"));
        site.shells.run(FIRST, "cp /var/log/doldam-s3.pid former-gateway.pid");
        site.shells.run(
            FIRST,
            &format!("{STOP_NAMENODE}\n{} --backup /mnt/vault/backups/{name}", commands[1]),
        );
        // That backup does not know the gateway's key, so it must have enrolled again.
        site.shells.run(FIRST, "! cmp -s /var/log/doldam-s3.pid former-gateway.pid");
        site.follow(&commands[2..]);
        site.assert_healthy();
    });
}

#[test]
#[ignore = "slow; `.ci/full long` runs it"]
fn the_files_survive_the_loss_of_all_system_disks_and_the_cluster_key_with_an_old_backup() {
    sandbox::run(sandbox::NETWORK, || async {
        let mut site = Site::start();
        site.shells.run(FIRST, &format!("{AS_ADMIN} admin backup /mnt/vault/old.backup"));
        site.write("/second");
        site.stop_namenodes();
        for host in ALL {
            site.reinstall(host, 777);
        }
        let blocks = code(&document("docs/backup.md"), "sh");
        let block = blocks.iter().find(|block| block.contains("--reset-security")).unwrap();
        let (restore, reset) = block.trim().split_once('\n').unwrap();
        let key = "--recovery-key /mnt/vault/old.backup";
        let restore = restore.replace(" N", &format!(" {}", site.newest_backup(FIRST, key)));
        site.shells.assert_refused(FIRST, &restore, "/var/lib/doldam-datanode/disk.key is missing");
        site.shells
            .run(FIRST, &restore.replace("--disk-key-file /var/lib/doldam-datanode/disk.key", key));
        site.shells.run(FIRST, &format!("{reset} > out 2> log &\necho $! > pid"));
        site.shells.wait_until(FIRST, "test -s out");
        site.shells.run(FIRST, "kill $(cat pid)");
        site.shells.wait_until(FIRST, &format!("flock -n {NAMENODE_DIR}/LOCK true"));
        site.shells.run(FIRST, &steps()[1].1);
        site.follow(&procedure("All system disks")[2..]);
        site.assert_healthy();
    });
}
