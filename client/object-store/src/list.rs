//! Lists objects.

use std::collections::VecDeque;

use doldam_client::{Client, ClientError, WalkStream, is_partial};
use doldam_proto::trash::TRASH_NAME;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Extensions, ListResult, ObjectMeta, Result};

use crate::error::{is_gone, is_replaced, read_error};
use crate::location::{object_at, path_of};

/// The maximum number of directories that are checked for objects concurrently.
const DIRECTORY_CHECKS_PARALLEL: usize = 16;

/// Lists the objects under `prefix` recursively. With `offset`, only those that sort after it are returned.
pub(crate) fn list(
    client: &Client,
    prefix: Option<&Path>,
    offset: Option<Path>,
) -> BoxStream<'static, Result<ObjectMeta>> {
    let prefix = prefix.cloned().unwrap_or_default();
    // A prefix that is not a valid path contains no objects.
    let Ok(path) = path_of(&prefix) else { return stream::empty().boxed() };
    let listing = Listing { walk: client.walk(path), prefix, offset };
    stream::unfold(listing, async |mut listing| {
        listing.next().await.map(|object| (object, listing))
    })
    .boxed()
}

struct Listing {
    walk: WalkStream,
    prefix: Path,
    offset: Option<Path>,
}

impl Listing {
    async fn next(&mut self) -> Option<Result<ObjectMeta>> {
        loop {
            let status = match self.walk.next().await? {
                Ok(status) => status,
                Err(error) if was_removed(&error) => continue,
                Err(error) => return Some(Err(read_error(&self.prefix, error))),
            };
            if is_hidden(&status.path, &self.prefix) {
                if status.is_dir() {
                    self.walk.skip_directory();
                }
                continue;
            }
            let object = match object_at(&status.path, &status) {
                Ok(object) => object,
                Err(error) => return Some(Err(error)),
            };
            if status.is_dir() {
                if self.offset.as_ref().is_some_and(|offset| is_before(&object.location, offset)) {
                    self.walk.skip_directory();
                }
            } else if self.offset.as_ref().is_none_or(|offset| object.location > *offset) {
                return Some(Ok(object));
            }
        }
    }
}

/// Returns whether a listing of `prefix` omits `path`. Partial uploads are omitted, and so is the trash unless the
/// prefix is inside it.
fn is_hidden(path: &str, prefix: &Path) -> bool {
    let is_trash = prefix.as_ref().is_empty() && path.trim_start_matches('/') == TRASH_NAME;
    is_trash || path.rsplit('/').next().is_some_and(is_partial)
}

/// Returns whether every possible path under `directory` sorts before `offset`, so that a listing can skip the
/// directory.
fn is_before(directory: &Path, offset: &Path) -> bool {
    let below = format!("{directory}/");
    below.as_str() < offset.as_ref() && !offset.as_ref().starts_with(&below)
}

/// Returns whether `error` means that the directory being listed no longer exists, and so contains no objects.
fn was_removed(error: &ClientError) -> bool {
    is_gone(error) || is_replaced(error)
}

/// Lists the objects directly in `prefix`, and its subdirectories that contain an object at any depth.
pub(crate) async fn list_with_delimiter(
    client: &Client,
    prefix: Option<&Path>,
) -> Result<ListResult> {
    let prefix = prefix.cloned().unwrap_or_default();
    let mut found = ListResult {
        common_prefixes: Vec::new(),
        objects: Vec::new(),
        extensions: Extensions::default(),
    };
    let Ok(path) = path_of(&prefix) else { return Ok(found) };
    let mut directories = VecDeque::new();
    let mut entries = client.list(&path);
    while let Some(entry) = entries.next().await {
        let status = match entry {
            Ok(status) => status,
            Err(error) if was_removed(&error) => break,
            Err(error) => return Err(read_error(&prefix, error)),
        };
        let path = format!("{prefix}/{}", status.path);
        if is_hidden(&path, &prefix) {
            continue;
        }
        let object = object_at(&path, &status)?;
        if status.is_dir() {
            directories.push_back(object.location);
        } else {
            found.objects.push(object);
        }
    }
    let looks = directories.into_iter().map(|directory| async move {
        let first = list(client, Some(&directory), None).try_next().await;
        first.map(|first| first.map(|_| directory))
    });
    let looks = stream::iter(looks).buffered(DIRECTORY_CHECKS_PARALLEL);
    found.common_prefixes = looks.try_filter_map(async |prefix| Ok(prefix)).try_collect().await?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_skipped_only_if_all_its_entries_sort_before_the_offset() {
        for (directory, offset, expected) in [
            ("a", "b", true),
            ("a", "a", false),
            ("a", "a/b", false),
            ("a/b", "a/c", true),
            ("a/c", "a/b", false),
            // A space sorts before a slash, and `0` sorts after it.
            ("a", "a b", false),
            ("a", "a0", true),
        ] {
            let found = is_before(&Path::from(directory), &Path::from(offset));
            assert_eq!(found, expected, "{directory} {offset}");
        }
    }
}
