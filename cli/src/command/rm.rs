//! `rm`: deletes files and directories.

use std::fmt;
use std::io::{self, IsTerminal};
use std::pin::pin;
use std::slice;

use doldam_client::{Client, FsPath};
use doldam_proto::trash::is_in_trash;
use futures::StreamExt;
use serde::Serialize;
use tokio::sync::OnceCell;

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::tree::expansion::expand;
use crate::tree::glob::hint_for_brackets;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::Outcomes;
use crate::tree::tree_change::change_all;

/// The most directories with snapshots that a dry run considers.
const SNAPSHOTTED_MAX: usize = 100_000;

/// Delete files and directories.
///
/// Deleted entries move to the trash, where `doldam trash restore` can recover them until they expire. Deleting from
/// the trash, or with --skip-trash, frees the quota. The data stays in `doldam history`. Directories require -r.
/// A path that ends in `.` or `..` is refused.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam rm /logs/old.log
  doldam rm -r /scratch
  doldam rm -r --skip-trash /scratch    delete and free the quota
  doldam rm -r --dry-run '/logs/2025*'  show what the pattern matches
  doldam rm -f '/tmp/*.part'            succeed even if nothing matches
  doldam rm -f --literal '/why?.txt'    exactly this name, never /whys.txt")]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct RmArgs {
    /// Files, directories or patterns in the cluster.
    #[arg(required = true, value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Delete directories recursively.
    #[arg(long, short = 'r', visible_short_alias = 'R')]
    recursive: bool,

    /// Ignore paths that do not exist.
    #[arg(long, short = 'f')]
    force: bool,

    /// Bypass the trash; implied by `trash = false` in the configuration file.
    #[arg(long, alias = "skipTrash")]
    skip_trash: bool,

    /// Show what would be deleted, without changing anything. Permissions are not checked.
    #[arg(long, short = 'n')]
    dry_run: bool,
}

/// A deleted file or directory.
#[derive(Debug, Serialize)]
struct DeletedRecord {
    /// Original path.
    path: String,
    /// Path in the trash; absent if the trash was bypassed, and with `--dry-run`.
    #[serde(skip_serializing_if = "Option::is_none")]
    trash_path: Option<String>,
}

impl fmt::Display for DeletedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.trash_path {
            Some(_) => write!(formatter, "moved {} to the trash", self.path),
            None => write!(formatter, "deleted {}", self.path),
        }
    }
}

/// Deletes the paths.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: RmArgs) -> CommandResult {
    let client = session.connect().await?;
    let trash = session.settings.trash && !args.skip_trash;
    let (mut outcomes, mut moved) = (Outcomes::default(), Moved::default());
    let snapshotted = OnceCell::new();
    let delete = async |entry: &RemoteEntry| {
        let record = delete(&client, entry, &args, trash).await?;
        if args.dry_run && entry.status.is_dir() {
            let snapshotted = snapshotted.get_or_init(|| with_snapshots(&client)).await;
            refuse_snapshots(&entry.path, snapshotted)?;
        }
        Ok(record)
    };
    // Process the arguments in order, because an argument may name the parent directory of an earlier one.
    for typed in &args.paths {
        let found = expand(&client, "delete", slice::from_ref(typed));
        let mut deletions = pin!(change_all(found, &delete));
        while let Some(deleted) = deletions.next().await {
            if args.force && deleted.as_ref().is_err_and(CommandError::is_not_found) {
                if let Some(hint) = hint_for_brackets(typed) {
                    session.messages.warn(&format!("{typed} does not exist; {hint}"));
                }
                continue;
            }
            let Some(record) = outcomes.take(session, deleted)? else { continue };
            if args.dry_run && !session.output.is_json() {
                let is_kept =
                    trash && FsPath::parse(&record.path).is_ok_and(|path| !is_in_trash(&path));
                let (verb, end) = if is_kept {
                    ("move", "to the trash")
                } else {
                    ("delete", "without the trash")
                };
                session.output.text(&format!("would {verb} {} {end}", record.path))?;
            } else if args.dry_run {
                session.output.record(&record)?;
            } else {
                moved.add(&record);
                session.changed(&record)?;
            }
        }
    }
    if let Some(text) = moved.restore_hint()
        && io::stderr().is_terminal()
    {
        session.messages.note(&text);
    }
    Ok(outcomes.exit_code())
}

/// The entries that were moved to the trash.
#[derive(Debug, Default)]
struct Moved {
    count: u64,
    first: String,
}

impl Moved {
    fn add(&mut self, record: &DeletedRecord) {
        if record.trash_path.is_some() {
            if self.count == 0 {
                self.first.clone_from(&record.path);
            }
            self.count += 1;
        }
    }

    /// Returns a one-line hint on how to restore these entries from the trash.
    fn restore_hint(&self) -> Option<String> {
        match self.count {
            0 => None,
            1 => Some(format!(
                "moved to the trash; to restore it: doldam trash restore {}",
                self.first
            )),
            count => Some(format!(
                "{count} paths are in the trash; to restore one: doldam trash restore {}",
                self.first
            )),
        }
    }
}

async fn delete(
    client: &Client,
    entry: &RemoteEntry,
    args: &RmArgs,
    trash: bool,
) -> Result<DeletedRecord, CommandError> {
    let path = &entry.path;
    if path.is_root() {
        return Err(CommandError::request(
            "cannot delete /: it is the root of the cluster",
            "to delete everything in it: doldam rm -r '/*'",
        ));
    }
    if entry.status.is_dir() && !args.recursive {
        return Err(CommandError::request(
            format!("cannot delete {path}: it is a directory"),
            "add -r to delete it recursively",
        ));
    }
    if args.dry_run && path.has_snapshot() {
        return Err(CommandError::request(
            format!("cannot delete {path}: snapshots are read-only"),
            "use `doldam snapshot delete`",
        ));
    }
    if args.dry_run {
        return Ok(DeletedRecord { path: path.to_string(), trash_path: None });
    }
    if trash && !is_in_trash(path) {
        let moved = client.trash(path, args.recursive).await;
        let moved = moved.map_err(CommandError::cluster("move to the trash", path))?;
        let trash_path = (moved != *path).then(|| moved.to_string());
        return Ok(DeletedRecord { path: path.to_string(), trash_path });
    }
    let deleted = client.delete(path, args.recursive).await;
    deleted.map_err(CommandError::cluster("delete", path))?;
    Ok(DeletedRecord { path: path.to_string(), trash_path: None })
}

/// Returns the directories with snapshots that the user can see.
async fn with_snapshots(client: &Client) -> Vec<FsPath> {
    let (mut found, mut managed) = (Vec::new(), client.managed_directories());
    while found.len() < SNAPSHOTTED_MAX
        && let Some(Ok(directory)) = managed.next().await
    {
        found.extend(FsPath::parse(&directory.path).ok().filter(|_| directory.snapshots > 0));
    }
    found
}

/// Fails as the namenode would if `path` is one of the `snapshotted` directories, or contains one.
fn refuse_snapshots(path: &FsPath, snapshotted: &[FsPath]) -> Result<(), CommandError> {
    let Some(directory) = snapshotted.iter().find(|it| it.starts_with(path)) else { return Ok(()) };
    Err(CommandError::request(
        format!("cannot delete {path}: {directory} has snapshots; delete them first"),
        "list them with `doldam snapshot ls -R`, and delete them with `doldam snapshot delete`",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restore_hint_counts_only_trashed_entries() {
        let record = |path: &str, trash_path: Option<&str>| DeletedRecord {
            path: path.to_owned(),
            trash_path: trash_path.map(ToOwned::to_owned),
        };
        let mut moved = Moved::default();
        moved.add(&record("/gone", None));
        assert_eq!(moved.restore_hint(), None);
        moved.add(&record("/a", Some("/.trash/ann/then/a")));
        assert!(moved.restore_hint().unwrap().ends_with("doldam trash restore /a"));
        moved.add(&record("/b", Some("/.trash/ann/then/b")));
        assert!(moved.restore_hint().unwrap().starts_with("2 paths are in the trash"));
    }
}
