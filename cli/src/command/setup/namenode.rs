//! Makes way for a new directory of this machine's namenode. The old one is kept.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use doldam_client::security::JoinToken;
use doldam_namenode::directory::identity;
use doldam_namenode::verify::verify;
use doldam_runtime::disk::{Disk, RealDisk, create_dir_durably};
use doldam_runtime::security::Identity;
use doldam_runtime::tasks::with_causes;

use super::assumption;
use super::invitation::Invitation;
use super::machine::{self, Account};
use super::plan::{NAMENODE_DIR, Server};
use super::survey::has_content;
use crate::command::admin::backup::in_thread;
use crate::error::CommandError;
use crate::session::Session;

/// The only subdirectory that a namenode ignores.
const LOST_AND_FOUND: &str = "lost+found";

/// Refuses to start a member without its directory. The group would never admit it.
pub(super) fn check_membership(invitation: &Invitation) -> Result<(), CommandError> {
    if !invitation.is_member || Path::new(NAMENODE_DIR).join(identity::FILE_NAME).exists() {
        return Ok(());
    }
    let host = &invitation.host;
    Err(CommandError::request(
        format!(
            "{host} was still a member when it was invited, but {NAMENODE_DIR} has no metadata"
        ),
        format!(
            "check that its disk is mounted; if it is lost, run `doldam admin remove-member {host}`, and invite \
             the machine again"
        ),
    ))
}

/// Moves the directory of a former member aside, so that the namenode can join with `token`.
pub(super) async fn make_way(
    session: &Session,
    account: Account,
    invitation: &Invitation,
    token: &JoinToken,
) -> Result<(), CommandError> {
    let enrolled = Identity::open(session.seams.disk.clone(), &[NAMENODE_DIR.into()]);
    let is_repeated = enrolled.is_ok_and(|enrolled| enrolled.has_used(token));
    if invitation.is_member || is_repeated || !has_content(NAMENODE_DIR)? {
        return Ok(());
    }
    // In both of these cases, the namenode may have joined with another file.
    if machine::is_ready(&machine::metrics_address(Server::Namenode)?).await {
        return Err(CommandError::request(
            "this machine's namenode is in a working group, but was not a member when it was invited",
            "if `doldam admin members` lists it on the inviting machine, it has joined already; otherwise run \
             `systemctl stop doldam-namenode`, and repeat this command",
        ));
    }
    if session.seams.clock.wall_ms() >= invitation.expires_ms {
        return Err(CommandError::request(
            "the join file has expired",
            format!("get a new one with `doldam setup invite {}`", invitation.host),
        ));
    }
    if invitation.assumes_all_lost {
        let next_step = format!(
            "to keep it, stop every namenode, and follow \"Recovery after a lost quorum\" in \
             docs/high-availability.md; {}",
            assumption::how_to_drop()
        );
        check_lost(session, next_step).await?;
    }
    set_aside(session)?;
    machine::claim_directory(session, NAMENODE_DIR, account)
}

/// Stops the namenode, and refuses unless its metadata is missing or damaged. It has every change that a backup lacks.
pub(super) async fn check_lost(session: &Session, next_step: String) -> Result<(), CommandError> {
    // One that cannot start locks the directory each time that systemd restarts it.
    machine::stop(Server::Namenode)?;
    let disk = session.seams.disk.clone();
    let what = match in_thread(move || verify(&disk, Path::new(NAMENODE_DIR)).map(drop)).await {
        Ok(()) => {
            format!("the metadata in {NAMENODE_DIR} is intact, and may be newer than any backup")
        }
        Err(error) if error.is_loss() => return Ok(()),
        Err(error) => {
            format!("the metadata in {NAMENODE_DIR} may be intact: {}", with_causes(&error))
        }
    };
    Err(CommandError::request(what, next_step))
}

/// Stops the namenode, and leaves its directory empty or missing.
pub(super) fn set_aside(session: &Session) -> Result<(), CommandError> {
    machine::stop(Server::Namenode)?;
    if has_content(NAMENODE_DIR)? {
        let kept = move_away(NAMENODE_DIR).map_err(CommandError::local("move", NAMENODE_DIR))?;
        session.messages.warn(&format!(
            "moved the namenode's former files to {kept}; they have the cluster's keys, so delete them once the \
             cluster is healthy"
        ));
    }
    Ok(())
}

/// Renames `dir`, or moves its contents if it is a mount point or a link. Returns their new place.
fn move_away(dir: &str) -> io::Result<String> {
    if !Path::new(dir).is_symlink() {
        let kept = unused_name(dir);
        match fs::rename(dir, &kept) {
            Err(cause)
                if matches!(cause.kind(), ErrorKind::ResourceBusy | ErrorKind::CrossesDevices) => {}
            renamed => return renamed.map(|()| kept),
        }
    }
    let kept = unused_name(&format!("{dir}/{LOST_AND_FOUND}/namenode"));
    create_dir_durably(&RealDisk, Path::new(&kept))?;
    for entry in RealDisk.list(Path::new(dir))? {
        if entry.name != LOST_AND_FOUND {
            fs::rename(Path::new(dir).join(&entry.name), Path::new(&kept).join(&entry.name))?;
        }
    }
    RealDisk.sync_dir(Path::new(&kept))?;
    RealDisk.sync_dir(Path::new(dir))?;
    Ok(kept)
}

/// Returns the first of `PATH.old-1`, `PATH.old-2` and so on that does not exist.
pub(super) fn unused_name(path: &str) -> String {
    let mut names = (1..u32::MAX).map(|number| format!("{path}.old-{number}"));
    names.find(|name| fs::symlink_metadata(name).is_err()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_former_directory_is_kept() {
        let parent = tempfile::tempdir().unwrap();
        let [plain, link] =
            ["plain", "link"].map(|name| format!("{}/{name}", parent.path().display()));
        fs::create_dir(parent.path().join("disk")).unwrap();
        std::os::unix::fs::symlink("disk", &link).unwrap();
        for dir in [plain, link.clone()] {
            let texts = ["first", "second"];
            let places = texts.map(|text| {
                fs::create_dir_all(format!("{dir}/store")).unwrap();
                fs::write(format!("{dir}/store/file"), text).unwrap();
                move_away(&dir).unwrap()
            });
            assert!(!has_content(&dir).unwrap());
            assert_eq!(places.map(|kept| fs::read_to_string(kept + "/store/file").unwrap()), texts);
        }
        assert!(Path::new(&link).is_symlink());
    }
}
