//! Keeps the directories that all users share out of the hands of ordinary users.
//!
//! On an open cluster, the namenode's system account owns `/`, and the first user who deletes a file owns `/.trash`.
//! Neither is a superuser once the cluster is secured.

use doldam_proto::FsError;
use doldam_proto::id::ROOT_INODE;
use doldam_proto::permissions::Permissions;
use doldam_proto::trash::TRASH_NAME;
use doldam_proto::wire::SetAttributesCommand;
use doldam_proto::wire::command::Change;
use tracing::info;

use super::setup::ADMIN;
use crate::driver::Driver;
use crate::engine::records::{children, inodes, security};
use crate::engine::tables::{StoreError, Tables};

/// Gives `/` and `/.trash` to the administrator if necessary. `system_account` runs this namenode.
pub(crate) async fn reclaim(driver: &Driver, system_account: &str) -> Result<(), FsError> {
    for command in driver.read(|tables| Ok(changes(tables, system_account)?)).await? {
        info!(path = command.path, "giving a shared directory to the user {ADMIN}");
        driver.propose(None, Change::SetAttributes(command)).await?;
    }
    Ok(())
}

fn changes(
    tables: &dyn Tables,
    system_account: &str,
) -> Result<Vec<SetAttributesCommand>, StoreError> {
    let give = |path, permissions| SetAttributesCommand {
        path,
        permissions,
        owner: ADMIN.to_owned(),
        ..Default::default()
    };
    let mut changes = Vec::new();
    // An administrator may give `/` to an existing user on purpose.
    let root = inodes::require(tables, ROOT_INODE)?.owner;
    if root != ADMIN
        && security::user(tables, &root)?
            .is_none_or(|user| !user.superuser && root == system_account)
    {
        changes.push(give("/".to_owned(), None));
    }
    if let Some(trash) = children::get(tables, ROOT_INODE, TRASH_NAME)? {
        let owner = inodes::require(tables, trash)?.owner;
        if owner != ADMIN && security::user(tables, &owner)?.is_none_or(|user| !user.superuser) {
            changes.push(give(format!("/{TRASH_NAME}"), Some(Permissions::ROOT.bits())));
        }
    }
    Ok(changes)
}
