//! Keeps `sync --delete` from emptying its target because the source has no files.
//!
//! That is how the mount point of an unmounted disk looks, or a new disk. Directories, excluded entries and the
//! contents of `lost+found` do not count as files.

use std::path::Path;

use super::SyncArgs;
use super::filter::Filter;
use super::merge::Side;
use super::source::SourceTree;
use super::target::Target;
use crate::error::CommandError;

/// Fails if the source has no file to copy, and the target has one that would be deleted. Each walk ends at its first
/// such file.
pub(super) async fn refuse(
    source: &SourceTree,
    target: &Target,
    filter: &Filter,
    args: &SyncArgs,
) -> Result<(), CommandError> {
    let source = source.side().await?;
    let counts = |relative: &str| !Path::new(relative).starts_with("lost+found");
    let has_file = first_file(source, filter, counts).await;
    if matches!(has_file, Ok(Some(_))) {
        return Ok(());
    }
    let existing = target.side().await?.unwrap_or(Side::Nothing);
    // The sync itself reports the unreadable parts of the target, and does not delete them.
    let doomed = match first_file(existing, filter, |relative| filter.may_delete(relative)).await {
        Err(error) if error.is_cluster_unavailable() => return Err(error),
        doomed => doomed.unwrap_or_default(),
    };
    let Some(doomed) = doomed else { return Ok(()) };
    has_file?;
    let SyncArgs { source, target, .. } = args;
    let which = if filter.is_empty() { "" } else { " that the filters include" };
    Err(CommandError::request(
        format!(
            "{source} has no files{which}, so --delete would remove those in {target}, such as {doomed:?}"
        ),
        "check the source, and that its disk is mounted; to delete the files, add --allow-empty-source",
    ))
}

/// Returns the path of the first file or link that the filter includes and that `counts`. If there is none, fails with
/// the first read error.
async fn first_file(
    mut side: Side,
    filter: &Filter,
    counts: impl Fn(&str) -> bool,
) -> Result<Option<String>, CommandError> {
    let mut failure = None;
    loop {
        match side.next_taken(filter, false).await {
            Ok((None, _)) => return failure.map_or(Ok(None), Err),
            Ok((Some(entry), _)) if entry.is_dir() => {
                // Only root can list it.
                if entry.relative == "lost+found" && !counts(&entry.relative) {
                    side.skip();
                }
            }
            Ok((Some(entry), _)) if counts(&entry.relative) => return Ok(Some(entry.relative)),
            Ok(_) => {}
            Err(unreadable) if unreadable.why.is_cluster_unavailable() => {
                return Err(unreadable.why);
            }
            Err(unreadable) => failure = failure.or(Some(unreadable.why)),
        }
    }
}
