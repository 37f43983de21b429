//! Looks up cluster paths and expands patterns.
//!
//! Patterns are expanded lazily. Memory holds one page of names for each directory level, however many entries match.

use std::future::ready;

use doldam_client::{Client, FileStatus, is_partial};
use doldam_proto::path::FsPath;
use futures::stream::{self, LocalBoxStream, Stream, StreamExt, TryStreamExt};

use crate::error::CommandError;
use crate::exit_code::ExitCode;
use crate::transfer::destination::remote_path;
use crate::tree::glob::{self, Step};
use crate::tree::remote_tree::{RemoteEntry, is_trash, joined};

/// The maximum number of sources that are buffered when a source pattern could also match the new copies in the target.
/// Each takes about 500 bytes.
const SOURCES_MAX: usize = 1_000_000;

/// A stream of entries and lookup failures. It may continue after a failure.
pub(crate) type Found = LocalBoxStream<'static, Result<RemoteEntry, CommandError>>;

/// Streams the entry at each path in `typed`. A path that does not exist is expanded as a pattern. A directory comes
/// before its contents, and names are in byte order.
pub(crate) fn expand(client: &Client, action: &'static str, typed: &[String]) -> Found {
    look_up_all(client, action, typed, true)
}

/// Like [`expand`], but for commands that read file contents. The temporary file of an unfinished upload is skipped,
/// unless the pattern spells out its suffix, as `/in/.*.doldam-part` does.
pub(crate) fn expand_files(client: &Client, action: &'static str, typed: &[String]) -> Found {
    look_up_all(client, action, typed, false)
}

/// Collects all sources in `found` up front if a pattern in `typed` could also match entries under `target`. With lazy
/// expansion, a new copy would be mistaken for another source.
///
/// # Errors
/// Fails if there are too many matches.
pub(crate) async fn for_target(
    found: Found,
    typed: &[String],
    target: &FsPath,
) -> Result<Found, CommandError> {
    let is_alone = typed.len() == 1;
    if typed.iter().any(|typed| may_match_in_target(typed, target, is_alone)) {
        return buffer_matches(found, target, SOURCES_MAX).await;
    }
    Ok(found)
}

/// Filters a second expansion of the same paths. Drops the errors for missing and forbidden paths, which the first
/// expansion has already reported.
pub(crate) fn skip_reported_errors(
    found: impl Stream<Item = Result<RemoteEntry, CommandError>>,
) -> impl Stream<Item = Result<RemoteEntry, CommandError>> {
    found.filter(|found| {
        let failure = found.as_ref().err();
        ready(failure.is_none_or(|error| error.exit_code() == ExitCode::ClusterFailed))
    })
}

/// Whether `typed` is a pattern that could match entries that the command creates under `target`.
fn may_match_in_target(typed: &str, target: &FsPath, is_alone: bool) -> bool {
    let Ok(steps) = glob::parse_path(typed) else { return false };
    let names = steps.iter().take_while(|step| matches!(step, Step::Name(_))).count();
    // A single pattern is safe if its part before the first wildcard already leads below the target, because copying
    // its matches cannot change the directory that it searches. With several arguments, another source could be copied
    // into that directory.
    glob::is_pattern(typed)
        && (!is_alone || names <= target.components().count())
        && glob::descend_all(&steps, target.components()).iter().any(|steps| !steps.is_empty())
}

async fn buffer_matches(found: Found, target: &FsPath, max: usize) -> Result<Found, CommandError> {
    let all: Vec<_> = found.take(max + 1).collect().await;
    if all.len() > max {
        return Err(CommandError::request(
            format!("more than {max} paths match, and a pattern also covers the target {target}"),
            "choose a target outside the patterns, or process one directory at a time",
        ));
    }
    Ok(stream::iter(all).boxed_local())
}

fn look_up_all(
    client: &Client,
    action: &'static str,
    typed: &[String],
    takes_partial: bool,
) -> Found {
    let client = client.clone();
    let found = stream::iter(typed.to_vec()).flat_map(move |typed| {
        stream::once(look_up(client.clone(), action, typed, takes_partial)).try_flatten()
    });
    found.boxed_local()
}

/// Returns the entry at `typed`, or else the matches of `typed` as a pattern.
async fn look_up(
    client: Client,
    action: &'static str,
    typed: String,
    takes_partial: bool,
) -> Result<Found, CommandError> {
    let path = remote_path(&typed)?;
    let is_pattern = glob::is_pattern(&typed);
    let status = if is_pattern || glob::hint_for_brackets(&typed).is_some() {
        client.try_stat(&path).await
    } else {
        client.stat(&path).await.map(Some)
    };
    let status = status.map_err(CommandError::cluster(action, &path))?;
    match status {
        Some(status) => Ok(stream::iter([Ok(RemoteEntry { path, status })]).boxed_local()),
        None if is_pattern => Ok(Search::new(client, action, path, takes_partial)?.into_stream()),
        None => Err(CommandError::NoMatch { pattern: path.to_string() }),
    }
}

type Entries = LocalBoxStream<'static, Result<FileStatus, CommandError>>;

/// A depth-first search for the matches of a pattern.
struct Search {
    client: Client,
    action: &'static str,
    pattern: FsPath,
    steps: Vec<Step>,
    open: Vec<(Directory, Entries)>,
    /// The directory to enter next. It is opened only when the next entry is requested, because the caller may first
    /// move it or make it readable.
    next: Option<Directory>,
    /// Whether the temporary files of unfinished uploads match.
    takes_partial: bool,
    /// Whether a match or an error has been returned.
    has_answered: bool,
}

/// A directory whose subtree may contain matches.
struct Directory {
    path: FsPath,
    /// The positions in the pattern at which matching continues. `**` makes several possible.
    steps: Vec<usize>,
}

impl Search {
    fn new(
        client: Client,
        action: &'static str,
        pattern: FsPath,
        takes_partial: bool,
    ) -> Result<Self, CommandError> {
        let steps = glob::parse_path(pattern.as_str())?;
        let next = Some(Directory { path: FsPath::root(), steps: vec![0] });
        let takes_partial = takes_partial || pattern.name().is_some_and(is_partial);
        let (open, has_answered) = (Vec::new(), false);
        Ok(Self { client, action, pattern, steps, open, next, takes_partial, has_answered })
    }

    fn into_stream(self) -> Found {
        let found = stream::unfold(self, |mut search| async move {
            let found = search.next().await?;
            Some((found, search))
        });
        found.boxed_local()
    }

    async fn next(&mut self) -> Option<Result<RemoteEntry, CommandError>> {
        loop {
            if let Some(directory) = self.next.take() {
                let entries = self.entries(&directory);
                self.open.push((directory, entries));
            }
            let Some((_, entries)) = self.open.last_mut() else {
                let is_unanswered = !std::mem::replace(&mut self.has_answered, true);
                let pattern = self.pattern.to_string();
                return is_unanswered.then_some(Err(CommandError::NoMatch { pattern }));
            };
            let found = match entries.next().await {
                Some(Ok(status)) => self.visit(status),
                Some(Err(error)) => {
                    self.open.pop();
                    if error.exit_code() == ExitCode::ClusterFailed {
                        self.open.clear(); // Stop: every further request would fail the same way.
                    }
                    // An entry that was deleted in the meantime is not an error.
                    (!error.is_not_found()).then_some(Err(error))
                }
                None => {
                    self.open.pop();
                    None
                }
            };
            if found.is_some() {
                self.has_answered = true;
                return found;
            }
        }
    }

    /// Returns the entries of `directory` that may match. A literal name is looked up directly, because the directory
    /// may be large or not listable.
    fn entries(&self, directory: &Directory) -> Entries {
        let parent = directory.path.clone();
        if let [step] = directory.steps[..]
            && let Step::Name(name) = &self.steps[step]
        {
            let client = self.client.clone();
            let action = self.action;
            let name = name.clone();
            let found = async move {
                let path = joined(&parent, &name)?;
                let status = client.try_stat(&path).await;
                let status = status.map_err(CommandError::cluster(action, &path))?;
                Ok::<_, CommandError>(status.map(|status| FileStatus { path: name, ..status }))
            };
            return stream::once(found).filter_map(|found| ready(found.transpose())).boxed_local();
        }
        let entries = self.client.list(&parent).filter_map(move |found| {
            ready(match found {
                Ok(status) if is_trash(&parent, &status) => None, // Patterns never match the trash.
                Ok(status) => Some(Ok(status)),
                Err(error) => Some(Err(CommandError::cluster("list", &parent)(error))),
            })
        });
        entries.boxed_local()
    }

    /// Tests one entry of the directory that is being searched. Returns the entry if it matches, and queues it if its
    /// subtree may contain matches.
    fn visit(&mut self, status: FileStatus) -> Option<Result<RemoteEntry, CommandError>> {
        let (directory, _) = self.open.last()?;
        let (steps, is_match) = glob::advance(&self.steps, &directory.steps, &status.path);
        let is_match =
            is_match && (self.takes_partial || status.is_dir() || !is_partial(&status.path));
        if steps.is_empty() && !is_match {
            return None;
        }
        let path = match joined(&directory.path, &status.path) {
            Ok(path) => path,
            Err(error) => return Some(Err(error)),
        };
        if status.is_dir() && !steps.is_empty() {
            self.next = Some(Directory { path: path.clone(), steps });
        }
        is_match.then_some(Ok(RemoteEntry { path, status }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::entry::testing::file_status;

    fn path(text: &str) -> FsPath {
        FsPath::parse(text).unwrap()
    }

    #[test]
    fn patterns_that_may_match_new_entries_in_the_target_are_detected() {
        for (pattern, target, expected) in [
            ("/in/*", "/out", false),
            ("/in/*", "/in/done", false),
            ("/*", "/out", false),
            ("/d/sub/*", "/d", false),
            ("/d/sub", "/d", false),
            ("/d/*", "/d", true),
            ("/*/x", "/out", true),
            ("/d/{a,b}/*", "/d", true),
            ("/**/x", "/out/below", true),
            ("/in/**", "/out", false),
        ] {
            assert_eq!(
                may_match_in_target(pattern, &path(target), true),
                expected,
                "{pattern} {target}"
            );
        }
        for (pattern, expected) in [("/d/sub/*", true), ("/d/sub", false), ("/e/sub/*", false)] {
            assert_eq!(
                may_match_in_target(pattern, &path("/d"), false),
                expected,
                "{pattern} and others"
            );
        }
    }

    #[tokio::test]
    async fn matches_are_buffered_completely_or_refused_above_the_limit() {
        let entry = |name: &str| {
            Ok::<_, CommandError>(RemoteEntry { path: path(name), status: file_status(1) })
        };
        let found = || stream::iter([entry("/a"), entry("/b"), entry("/c")]).boxed_local();
        let all = buffer_matches(found(), &path("/t"), 3).await.unwrap();
        let all: Vec<String> = all.map(|found| found.unwrap().path.to_string()).collect().await;
        assert_eq!(all, ["/a", "/b", "/c"]);
        let refused = buffer_matches(found(), &path("/t"), 2).await.err().unwrap().to_string();
        assert!(refused.contains("more than 2 paths match"), "{refused}");
    }
}
