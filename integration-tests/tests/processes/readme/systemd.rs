//! Tests the shipped systemd units and configuration, and the systemd instructions in `docs/operations.md`.

use std::path::Path;
use std::process::{Command, Output};

use doldam_datanode::DatanodeConfig;
use doldam_integration_tests::cluster::{process, sandbox};
use doldam_namenode::NamenodeConfig;

use super::{add_loopback_addresses, code, document};

#[test]
fn the_settings_for_systemd_are_accepted() {
    let blocks = code(&document("docs/operations.md"), "sh");
    let files = blocks.iter().filter_map(|block| {
        let (_, text) = block.split_once("<<'END'\n")?;
        text.split_once("END\n").map(|(file, _)| file)
    });
    let files: Vec<toml::Table> = files.map(|file| file.parse().unwrap()).collect();
    let [first, second] = &files[..] else { panic!("{files:#?}") };
    let namenode: NamenodeConfig = first["namenode"].clone().try_into().unwrap();
    let datanode: DatanodeConfig = second["datanode"].clone().try_into().unwrap();
    datanode.check().unwrap();
    for file in &files {
        assert_eq!(file["client"]["namenodes"][0].as_str(), Some(&*namenode.listen));
    }
}

#[test]
fn the_commented_settings_of_the_shipped_configuration_are_accepted() {
    let shipped = document("deploy/config.toml");
    let settings = shipped.lines().map(|line| match line.strip_prefix("# ") {
        Some(setting) if setting.contains(" = ") => setting,
        _ => line,
    });
    let file: toml::Table = settings.collect::<Vec<_>>().join("\n").parse().unwrap();
    let namenode: NamenodeConfig = file["namenode"].clone().try_into().unwrap();
    let datanode: DatanodeConfig = file["datanode"].clone().try_into().unwrap();
    assert!(!namenode.auto_format && !datanode.auto_format);
}

/// A package upgrade replaces the systemd units and an unedited configuration file, so they must not turn on security
/// in an existing cluster.
#[test]
fn the_shipped_files_do_not_secure_an_existing_cluster() {
    for name in
        ["config.toml", "systemd/doldam-namenode.service", "systemd/doldam-datanode.service"]
    {
        let text = document(&format!("deploy/{name}")).to_lowercase();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            assert!(!line.contains("secure") && !line.contains("token"), "{name}: {line}");
        }
    }
}

/// Runs `script` with `chroot` in the disposable copy of the operating system that `system.sh` creates. The working
/// directory is that system's clone of the repository.
fn in_other_system(script: &str) -> Output {
    let path = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    let script = format!("cd /clone\n{script}");
    let mut shell = Command::new("chroot");
    shell.args(["/media/system", "sh", "-ec", &script]).env_clear().env("PATH", path);
    shell.output().unwrap()
}

#[test]
fn the_commands_for_systemd_install_servers_that_work() {
    sandbox::run(sandbox::NETWORK, || async {
        add_loopback_addresses(&["10.0.0.1", "10.0.0.11"]);
        let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-ec", include_str!("system.sh")]);
        shell.env("REPOSITORY", repository).env("DOLDAM", process::binary());
        let made = shell.output().unwrap();
        assert!(made.status.success(), "{made:?}");

        let operations = document("docs/operations.md");
        let (_, section) = operations.split_once("\n### Under systemd\n").unwrap();
        let blocks = code(section.split("\n### ").next().unwrap(), "sh");
        let [build, install, namenode, token, datanode] = &blocks[..] else {
            panic!("{blocks:#?}")
        };
        assert!(document(".ci/full").contains(build.trim_end()), "the binary is built there");
        let run = |script: &str| {
            let done = in_other_system(script);
            let log = || in_other_system("cat /var/log/doldam-*.log");
            assert!(done.status.success(), "{script}\n{done:?}\n{:?}", log());
            String::from_utf8(done.stdout).unwrap()
        };
        let export = namenode.lines().find(|line| line.starts_with("export ")).unwrap();
        let as_admin = |script: &str| run(&format!("{export}\n{script}"));
        let wait_until = |command: &str| {
            as_admin(&format!("timeout 90 sh -c 'until {command}; do sleep 0.1; done'"));
        };
        let is_readable = "doldam cat /unit | cmp - deploy/systemd/doldam-namenode.service";

        run(&format!("{install}{namenode}"));
        wait_until("doldam ls /");
        // Both servers share one configuration file here, and the datanode's settings will overwrite it. Save the
        // namenode's first.
        run("cp /etc/doldam/config.toml namenode.toml");
        as_admin(token);
        assert_eq!(run("stat -c %a datanode.token"), "600\n");
        run(datanode);
        wait_until("doldam admin report | grep \"1 live\"");
        as_admin(&format!(
            "doldam put deploy/systemd/doldam-namenode.service /unit\n{is_readable}"
        ));
        let refused = run("! doldam --user root cat /unit 2>&1");
        assert!(refused.contains("secured"), "{refused}");

        run("rm /etc/doldam/datanode.token\n\
             systemctl stop doldam-datanode\n\
             systemctl start doldam-datanode");
        wait_until(is_readable);

        let blocks = code(&document("docs/backup.md"), "sh");
        let restore = blocks.iter().find(|block| block.starts_with("systemctl stop")).unwrap();
        let (restore, checks) = restore.split_at(restore.find("doldam admin report").unwrap());
        as_admin(
            "doldam admin backup metadata.backup\n\
             chown doldam metadata.backup\n\
             doldam mv /unit /later\n\
             mv /root/cluster.key .\n\
             cp namenode.toml /etc/doldam/config.toml",
        );
        as_admin(restore);
        wait_until(is_readable);
        // With one datanode, `fsck` exits with 1 for under-replicated blocks.
        as_admin(&checks.replace("fsck /", "fsck / || test $? = 1"));
    });
}
