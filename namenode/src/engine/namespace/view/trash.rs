//! Lists a user's trash, one page at a time.

use doldam_proto::file::FileStatus;
use doldam_proto::limits::LIST_ENTRIES_MAX;
use doldam_proto::path::FsPath;
use doldam_proto::trash::trash_of;
use doldam_proto::wire::Caller;

use super::{Viewer, bounded, child_names, parse_path, status_of};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::lookup_if_exists;
use crate::engine::records::{children, inodes};
use crate::engine::tables::{StoreError, Tables};

/// Maximum number of entries examined for one page. The page may be empty if all of them are only ancestors of deleted
/// entries.
const SCANNED_ENTRIES_MAX: usize = 10_000;
/// The length of paths and link targets at which a page ends, so that it fits a message.
const PAGE_TEXT_BYTES_MAX: usize = 2 << 20;

/// A file or directory that was moved to the trash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deleted {
    /// The entry's status, with its path in the trash.
    pub status: FileStatus,
    /// The time of the deletion, in milliseconds by the namenode's wall clock.
    pub deleted_ms: u64,
}

/// One page of a trash listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TrashPage {
    /// The deleted entries, sorted by their path in the trash.
    pub entries: Vec<Deleted>,
    /// The cursor to pass to [`trash_page`] for the next page; `None` at the end.
    pub next: Option<String>,
}

/// Lists the entries that `caller` deleted, from the cursor `from`, or from the start if that is empty. Returns at most
/// `max_entries`; 0 means the protocol's limit.
///
/// # Errors
/// If the user name is not valid in a path, or the store fails.
pub fn trash_page(
    tables: &dyn Tables,
    caller: &Caller,
    from: &str,
    max_entries: u32,
) -> Result<TrashPage, NamespaceError> {
    trash_page_of(tables, caller, &parse_path(&trash_of(&caller.user))?, from, max_entries)
}

/// Returns the stored original path of each entry of `page`, which is empty if its path in the trash ends with it.
pub(crate) fn original_paths(
    tables: &dyn Tables,
    page: &TrashPage,
) -> Result<Vec<String>, StoreError> {
    page.entries
        .iter()
        .map(|it| Ok(inodes::require(tables, it.status.inode)?.deleted_from))
        .collect()
}

/// Like [`trash_page`], for the trash directory `home`.
pub(crate) fn trash_page_of(
    tables: &dyn Tables,
    caller: &Caller,
    home: &FsPath,
    from: &str,
    max_entries: u32,
) -> Result<TrashPage, NamespaceError> {
    let max = bounded(max_entries, LIST_ENTRIES_MAX);
    // The stack of directories being traversed, each with the last name visited in it.
    let (mut levels, mut next) = (Vec::new(), lookup_if_exists(tables, home)?);
    for name in from.split('/') {
        let Some(directory) = next else { break };
        levels.push((directory, name.to_owned()));
        next = children::get(tables, directory, name)?;
    }
    let mut entries = Vec::new();
    let mut looked = 0;
    let mut text_bytes = 0;
    while let Some((directory, after)) = levels.last_mut() {
        if entries.len() == max
            || looked == SCANNED_ENTRIES_MAX
            || text_bytes >= PAGE_TEXT_BYTES_MAX
        {
            return Ok(TrashPage { entries, next: Some(joined(&levels)) });
        }
        let found = child_names(tables, *directory, after, 1)?.0.pop();
        let Some((name, child)) = found else {
            levels.pop();
            continue;
        };
        after.clone_from(&name);
        looked += 1;
        let record = inodes::require(tables, child)?;
        // The first level holds the directories that are named after the time.
        if record.deleted_ms != 0 && levels.len() > 1 {
            let status = status_of(format!("{home}/{}", joined(&levels)), child, &record)?;
            text_bytes += status.path.len() + record.link_target.len();
            entries.push(Deleted {
                status: Viewer::of(caller).redact(status, &record),
                deleted_ms: record.deleted_ms,
            });
        } else if record.file.is_none() {
            levels.push((child, String::new()));
        }
    }
    Ok(TrashPage { entries, next: None })
}

fn joined<D>(levels: &[(D, String)]) -> String {
    let names: Vec<&str> = levels.iter().map(|(_, name)| name.as_str()).collect();
    names.join("/")
}
