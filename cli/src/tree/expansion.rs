//! What the paths and patterns of a command line mean in the cluster.
//!
//! Patterns are expanded while the command goes on, as far as it has come: however much they match, memory holds one
//! page of names for each level.

use std::future::ready;

use doldam_client::{Client, FileStatus, is_partial};
use doldam_proto::path::FsPath;
use futures::stream::{self, LocalBoxStream, Stream, StreamExt, TryStreamExt};

use crate::error::CommandError;
use crate::exit_code::ExitCode;
use crate::transfer::destination::remote_path;
use crate::tree::glob::{self, Step};
use crate::tree::remote_tree::{RemoteEntry, is_trash, joined};

/// Sources that are held at once where patterns look into the target too; some 500 bytes each.
const SOURCES_MAX: usize = 1_000_000;

/// Entries, one after the other, and failures to find some. Behind a failure there may be more.
pub(crate) type Found = LocalBoxStream<'static, Result<RemoteEntry, CommandError>>;

/// What is at each path in `typed`, or everything that it matches as a pattern: directories before what is in them,
/// names in byte order. A name that is there goes before what it would match.
pub(crate) fn expand(client: &Client, action: &'static str, typed: &[String]) -> Found {
    look_up_all(client, action, typed, true)
}

/// As [`expand`], for commands that take the content of what they find. What a `put` is still at, or has left, is no
/// whole file: it matches only patterns that end as its name does, such as `/in/.*.doldam-part`.
pub(crate) fn expand_files(client: &Client, action: &'static str, typed: &[String]) -> Found {
    look_up_all(client, action, typed, false)
}

/// What was `found` for `typed` and goes to `target`. If a pattern looks there too, all is found beforehand: what has
/// just arrived would be taken for another source.
///
/// # Errors
/// If that is too much.
pub(crate) async fn for_target(
    found: Found,
    typed: &[String],
    target: &FsPath,
) -> Result<Found, CommandError> {
    let is_alone = typed.len() == 1;
    if typed.iter().any(|typed| looks_into(typed, target, is_alone)) {
        return found_beforehand(found, target, SOURCES_MAX).await;
    }
    Ok(found)
}

/// What another look at the same paths finds. What is not there, or closed to this user, was told at the first.
pub(crate) fn second_look(
    found: impl Stream<Item = Result<RemoteEntry, CommandError>>,
) -> impl Stream<Item = Result<RemoteEntry, CommandError>> {
    found.filter(|found| {
        let failure = found.as_ref().err();
        ready(failure.is_none_or(|error| error.exit_code() == ExitCode::ClusterFailed))
    })
}

/// Whether `typed` is a pattern that could match something new in the directory `target`, or below.
fn looks_into(typed: &str, target: &FsPath, is_alone: bool) -> bool {
    let Ok(steps) = glob::parse(typed) else { return false };
    let names = steps.iter().take_while(|step| matches!(step, Step::Name(_))).count();
    // What comes out of a directory below the target cannot take its place. What other sources bring may.
    glob::is_pattern(typed)
        && (!is_alone || names <= target.components().count())
        && glob::descend_all(&steps, target.components()).iter().any(|steps| !steps.is_empty())
}

async fn found_beforehand(
    found: Found,
    target: &FsPath,
    max: usize,
) -> Result<Found, CommandError> {
    let all: Vec<_> = found.take(max + 1).collect().await;
    if all.len() > max {
        return Err(CommandError::request(
            format!("more than {max} paths match, and a pattern looks into {target} as well"),
            "choose a target that the patterns leave out, or take one directory after the other",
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

/// What is at `typed`, or the search for what it matches.
async fn look_up(
    client: Client,
    action: &'static str,
    typed: String,
    takes_partial: bool,
) -> Result<Found, CommandError> {
    let path = remote_path(&typed)?;
    let status = if glob::is_pattern(&typed) {
        client.try_stat(&path).await
    } else {
        client.stat(&path).await.map(Some)
    };
    let status = status.map_err(CommandError::cluster(action, &path))?;
    match status {
        Some(status) => Ok(stream::iter([Ok(RemoteEntry { path, status })]).boxed_local()),
        None => Ok(Search::new(client, action, path, takes_partial)?.into_stream()),
    }
}

type Entries = LocalBoxStream<'static, Result<FileStatus, CommandError>>;

/// The way down to all that a pattern matches.
struct Search {
    client: Client,
    action: &'static str,
    pattern: FsPath,
    steps: Vec<Step>,
    open: Vec<(Directory, Entries)>,
    /// Opened when more is asked for: whoever got the last entry may have moved it by then, or made it readable.
    next: Option<Directory>,
    /// Whether files match that a `put` has not finished.
    takes_partial: bool,
    /// Whether there was a match, or a reason why nobody can tell.
    has_answered: bool,
}

/// A directory in which, or below which, something may match.
struct Directory {
    path: FsPath,
    /// The steps of the pattern that go on from here, by their positions. Several, where `**` may end or go on.
    steps: Vec<usize>,
}

impl Search {
    fn new(
        client: Client,
        action: &'static str,
        pattern: FsPath,
        takes_partial: bool,
    ) -> Result<Self, CommandError> {
        let steps = glob::parse(pattern.as_str())?;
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
                        self.open.clear(); // Each further step would wait for the same failure.
                    }
                    // What is gone by now matches no more.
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

    /// What is in `directory`. If the pattern has a name there, only that is asked for: the others may be many, or not
    /// for this user to see.
    fn entries(&self, directory: &Directory) -> Entries {
        let folder = directory.path.clone();
        if let [step] = directory.steps[..]
            && let Step::Name(name) = &self.steps[step]
        {
            let (client, action, name) = (self.client.clone(), self.action, name.clone());
            let found = async move {
                let path = joined(&folder, &name)?;
                let status = client.try_stat(&path).await;
                let status = status.map_err(CommandError::cluster(action, &path))?;
                Ok::<_, CommandError>(status.map(|status| FileStatus { path: name, ..status }))
            };
            return stream::once(found).filter_map(|found| ready(found.transpose())).boxed_local();
        }
        let entries = self.client.list(&folder).filter_map(move |found| {
            ready(match found {
                Ok(status) if is_trash(&folder, &status) => None, // No pattern means it.
                Ok(status) => Some(Ok(status)),
                Err(error) => Some(Err(CommandError::cluster("list", &folder)(error))),
            })
        });
        entries.boxed_local()
    }

    /// The entry of the innermost directory, if it matches. If something below may match it is opened next.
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
    fn a_pattern_looks_into_a_target_where_something_new_may_match() {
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
            assert_eq!(looks_into(pattern, &path(target), true), expected, "{pattern} {target}");
        }
        for (pattern, expected) in [("/d/sub/*", true), ("/d/sub", false), ("/e/sub/*", false)] {
            assert_eq!(looks_into(pattern, &path("/d"), false), expected, "{pattern} and others");
        }
    }

    #[tokio::test]
    async fn what_is_found_beforehand_is_complete_or_refused() {
        let entry = |name: &str| {
            Ok::<_, CommandError>(RemoteEntry { path: path(name), status: file_status(1) })
        };
        let found = || stream::iter([entry("/a"), entry("/b"), entry("/c")]).boxed_local();
        let all = found_beforehand(found(), &path("/t"), 3).await.unwrap();
        let all: Vec<String> = all.map(|found| found.unwrap().path.to_string()).collect().await;
        assert_eq!(all, ["/a", "/b", "/c"]);
        let refused = found_beforehand(found(), &path("/t"), 2).await.err().unwrap().to_string();
        assert!(refused.contains("more than 2 paths match"), "{refused}");
    }
}
