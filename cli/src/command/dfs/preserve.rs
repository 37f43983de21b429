//! Follow-up steps for a transfer that Doldam's own commands lack: preserving attributes for `-cp -p`, and deleting the
//! source of `-moveFromLocal`.

use std::fs;
use std::path::Path;

use doldam_client::{Client, Preserve, is_partial};
use doldam_proto::path::FsPath;
use futures::{StreamExt, TryStreamExt};

use super::failure::{Failure, Outcome};
use super::location::show_below;
use super::shell::{Item, Shell};
use crate::error::CommandError;
use crate::tree::local_tree::{self, LocalKind};
use crate::tree::tree_change::CHANGES_MAX;

/// The attributes that `-cp -p` preserves.
pub(super) struct Preserved(Preserve);

impl Preserved {
    /// Parses the letters after `-p`.
    pub(super) fn parse(letters: &str) -> Outcome<Self> {
        if !letters.chars().all(|letter| "topax".contains(letter)) {
            return Err(Failure::Usage(format!("Illegal option -p{letters}")));
        }
        let letters = if letters.is_empty() { "top" } else { letters };
        let mut set = Preserve::COPY;
        [set.times, set.ownership, set.permissions, set.acl, set.xattrs] =
            ['t', 'o', 'p', 'a', 'x'].map(|it| letters.contains(it));
        set.strict = true;
        Ok(Self(set))
    }

    /// Copies the selected attributes recursively from the source `from` to its copy `to`.
    pub(super) async fn apply(
        &self,
        shell: &mut Shell<'_>,
        client: &Client,
        from: &FsPath,
        to: &FsPath,
    ) -> Outcome {
        let status = client.stat(from).await.map_err(Failure::of(from.as_str()))?;
        // Walk the source, but with the copy's path as `shown`. Each visited item then carries the path of its own copy
        // in `shown`.
        let root = Item { path: from.clone(), status, shown: to.to_string() };
        let changes = root.walk(client, usize::MAX).map(|source| async move {
            let source = source?;
            // `cp` skips the temporary files of unfinished uploads inside a source directory, so they have no copy.
            let is_skipped = source.path != *from
                && !source.status.is_dir()
                && source.path.name().is_some_and(is_partial);
            if !is_skipped {
                client
                    .copy_attributes(source.path.as_str(), &source.status, &source.shown, self.0)
                    .await
                    .map_err(Failure::of(&source.shown))?;
            }
            Ok::<_, Failure>(())
        });
        let mut changes = changes.buffered(CHANGES_MAX);
        while let Some(changed) = changes.next().await {
            shell.check(changed)?;
        }
        Ok(())
    }
}

/// Deletes the local `source` after it was uploaded to `target`. Keeps it if any of its files is missing from `target`
/// or has a different length there, which happens if the file was created or grew during the upload.
pub(super) async fn remove_uploaded(client: &Client, source: &Path, target: &FsPath) -> Outcome {
    let mut entries = local_tree::upload_entries(source.to_owned(), false);
    while let Some((local, entry)) = entries.try_next().await? {
        let length = match entry.kind {
            LocalKind::File(length) => length,
            LocalKind::Directory => continue,
            LocalKind::Stream | LocalKind::Link => {
                let why = "Not deleted, because it is not a regular file";
                return Err(Failure::at(&local.to_string_lossy(), why));
            }
        };
        let path = show_below(target.as_str(), &entry.relative);
        let copy = client.try_stat(&path).await.map_err(Failure::of(&path))?;
        if copy.is_none_or(|copy| copy.is_link() || copy.length != length) {
            let why =
                format!("Not deleted, because {path} is not a complete copy of the local file");
            return Err(Failure::at(&source.to_string_lossy(), why));
        }
    }
    // Delete a symbolic link itself, not its target.
    let is_dir = source.symlink_metadata().is_ok_and(|found| found.is_dir());
    let removed = if is_dir { fs::remove_dir_all(source) } else { fs::remove_file(source) };
    Ok(removed.map_err(CommandError::local("delete", source))?)
}
