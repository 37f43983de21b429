//! `setfacl`: changes the ACLs of files and directories.

use std::fmt;

use doldam_client::{AclChange, AclEntry, AclKind, AclScope, BadAcl, FsPath};
use serde::Serialize;

use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::tree::tree_change::{TreeArgs, change_each};

/// Change the access control lists (ACLs) of files and directories.
///
/// ENTRIES are separated by commas. Each has the form `[default:]user|group|mask|other:[NAME]:RIGHTS`, or short
/// `d:g:team:rx`. New children of a directory inherit its default entries, whatever the umask. With -R, files get only
/// the other entries. Only the owner or a superuser can change an ACL.
#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("change").required(true),
    after_help = "\
Examples:
  doldam setfacl -m user:ann:rw- /data/a.csv
  doldam setfacl -R -m g:analysts:rx,d:g:analysts:rx /warehouse    also for future files
  doldam setfacl -x user:ann /data/a.csv
  doldam setfacl -b /data/a.csv"
)]
pub(crate) struct SetfaclArgs {
    /// Add these entries, or change their rights.
    #[arg(long, short = 'm', value_name = "ENTRIES", group = "change", value_parser = parse_modify)]
    modify: Option<AclChange>,

    /// Remove these entries, which are written without rights.
    #[arg(long, short = 'x', value_name = "ENTRIES", group = "change", value_parser = parse_remove)]
    remove: Option<AclChange>,

    /// Replace the access ACL, the default ACL or both, whichever has entries here. An access ACL needs `user::`,
    /// `group::` and `other::`.
    #[arg(long, value_name = "ENTRIES", group = "change", value_parser = parse_set)]
    set: Option<AclChange>,

    /// Remove the whole ACL, and keep only the permissions of the owner, the group and others.
    #[arg(long, short = 'b', group = "change")]
    remove_all: bool,

    /// Remove the default ACL.
    #[arg(long, short = 'k', group = "change")]
    remove_default: bool,

    #[command(flatten)]
    pub(crate) tree: TreeArgs,
}

pub(crate) fn parse_modify(text: &str) -> Result<AclChange, BadAcl> {
    AclEntry::parse_list(text, true).map(AclChange::Modify)
}

pub(crate) fn parse_remove(text: &str) -> Result<AclChange, BadAcl> {
    AclEntry::parse_list(text, false).map(AclChange::Remove)
}

pub(crate) fn parse_set(text: &str) -> Result<AclChange, BadAcl> {
    AclEntry::parse_list(text, true).map(AclChange::Set)
}

/// A file or directory whose ACL was changed.
#[derive(Debug, Serialize)]
struct AclChangeRecord {
    /// Path of the file or directory.
    path: String,
    /// Whether it was skipped, because it is a file and all entries were default entries.
    skipped: bool,
}

impl fmt::Display for AclChangeRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what =
            if self.skipped { "skipped, as files have no default ACL" } else { "changed the ACL" };
        write!(formatter, "{}: {what}", self.path)
    }
}

/// Runs `setfacl`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: SetfaclArgs) -> CommandResult {
    let removal = if args.remove_all { AclChange::RemoveAll } else { AclChange::RemoveDefault };
    let change = args.modify.or(args.remove).or(args.set).unwrap_or(removal);
    let for_files = if args.tree.recursive { change.for_files() } else { Some(change.clone()) };
    change_each(session, &args.tree, async |client, entry| {
        let change = if entry.status.is_dir() { Some(&change) } else { for_files.as_ref() };
        if let Some(change) = change {
            let mode = entry.status.permissions;
            if mode.is_sticky() && mode.bits() & 0o002 != 0 && omits_default_others(change) {
                let acl = client.acl(&entry.path).await;
                let acl = acl.map_err(CommandError::cluster("read the ACL of", &entry.path))?;
                if acl.entries().iter().all(|entry| entry.scope == AclScope::Access) {
                    return Err(too_open(&entry.path));
                }
            }
            let changed = client.change_acl(&entry.path, change).await;
            changed.map_err(CommandError::cluster("change the ACL of", &entry.path))?;
        }
        Ok(AclChangeRecord { path: entry.path.to_string(), skipped: change.is_none() })
    })
    .await
}

/// Whether `change` sets default entries, but none for others.
fn omits_default_others(change: &AclChange) -> bool {
    let (AclChange::Modify(entries) | AclChange::Set(entries)) = change else { return false };
    let mut defaults = entries.iter().filter(|entry| entry.scope == AclScope::Default).peekable();
    defaults.peek().is_some() && defaults.all(|entry| entry.kind != AclKind::Other)
}

/// A new default ACL copies the omitted entries from the mode, but new entries inherit no sticky bit.
fn too_open(path: &FsPath) -> CommandError {
    CommandError::request(
        format!("this default ACL would let every user change the new files in {path}"),
        "add the rights of other users, such as default:group::---,default:other::---",
    )
}
