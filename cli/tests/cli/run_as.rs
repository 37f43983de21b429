//! `DOLDAM_RUN_AS` and `DOLDAM_CHOWN_DIR`, by which containers drop root privileges.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::process::Command;

use crate::support::{Home, finish};

const USER: u32 = 65532;

/// Returns a home with a copy of the binary that every user can run, or `None` unless the tests run as root.
pub(crate) fn shared_home() -> Option<Home> {
    if !rustix::process::geteuid().is_root() {
        let is_required = std::env::var("DOLDAM_TEST_SANDBOX").is_ok_and(|it| it == "required");
        assert!(!is_required, "this test needs root");
        return None;
    }
    let home = Home::of_servers("");
    fs::set_permissions(home.path(""), fs::Permissions::from_mode(0o755)).unwrap();
    // Copy with `cp` instead of `fs::copy`. Another test's child process could inherit the descriptor that is open for
    // writing, and the file could then not be executed.
    let mut copy = Command::new("cp");
    finish(copy.arg(env!("CARGO_BIN_EXE_doldam")).arg(home.path("doldam")), b"").ok();
    Some(home)
}

pub(crate) fn command(home: &Home, run_as: &str) -> Command {
    let mut command = Command::new(home.path("doldam"));
    command.env_clear().env("HOME", home.path("")).current_dir(home.path(""));
    command.env("DOLDAM_RUN_AS", run_as);
    command
}

fn owner(home: &Home, name: &str) -> (u32, u32) {
    let metadata = fs::symlink_metadata(home.path(name)).unwrap();
    (metadata.uid(), metadata.gid())
}

#[test]
fn a_server_takes_over_its_directory_without_following_links() {
    let Some(home) = shared_home() else { return };
    home.write("data/old/file", "");
    home.write("outside/file", "");
    symlink("../outside", home.path("data/link")).unwrap();
    let mut format = command(&home, "65532:65533");
    format.env("DOLDAM_CHOWN_DIR", "data").args(["namenode", "--dir", "data/nn", "--format"]);
    finish(&mut format, b"").ok();
    for name in ["data", "data/old/file", "data/link", "data/nn/VERSION"] {
        assert_eq!(owner(&home, name), (USER, USER + 1), "{name}");
    }
    assert_eq!((owner(&home, "outside").0, owner(&home, "outside/file").0), (0, 0));
}

#[test]
fn a_client_runs_as_the_owner_of_a_path_and_changes_no_owner() {
    let Some(home) = shared_home() else { return };
    home.write("files/of-root", "");
    chown(home.path("files"), Some(USER), Some(USER)).unwrap();
    let mut man = command(&home, home.path("files").to_str().unwrap());
    finish(man.env("DOLDAM_CHOWN_DIR", "files").args(["man", "--dir", "files"]), b"").ok();
    assert_eq!(owner(&home, "files/doldam.1"), (USER, USER));
    assert_eq!(owner(&home, "files/of-root").0, 0);
}

#[test]
fn an_invalid_user_is_refused() {
    let Some(home) = shared_home() else { return };
    for value in ["doldam", "65532", "65532:", "4294967295:1", "/missing/path"] {
        finish(command(&home, value).arg("man"), b"").expect(2).says(&["invalid DOLDAM_RUN_AS"]);
    }
    let mut alone = command(&home, "");
    alone.env("DOLDAM_CHOWN_DIR", "data").arg("man");
    finish(&mut alone, b"").expect(2).says(&["without DOLDAM_RUN_AS"]);
}
