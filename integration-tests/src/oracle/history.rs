//! Records changes and their outcomes, and derives which contents each path may have.

use std::collections::BTreeMap;
use std::fmt;

use super::Violation;

/// The content of a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    /// The path does not exist.
    Absent,
    /// A file. No two writes use the same bytes, so the digest identifies the write.
    File {
        /// The file's length in bytes.
        length: u64,
        /// The file's BLAKE3 hash, as `b3sum` prints it.
        digest: String,
    },
}

impl Content {
    /// Returns the content of a file that holds `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self::File { length: bytes.len() as u64, digest: blake3::hash(bytes).to_string() }
    }

    /// Returns whether the path holds a file.
    pub fn is_file(&self) -> bool {
        matches!(self, Self::File { .. })
    }
}

impl fmt::Display for Content {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent => formatter.write_str("nothing"),
            Self::File { length, digest } => {
                write!(formatter, "{length} bytes {}", digest.get(..12).unwrap_or(digest))
            }
        }
    }
}

/// A change that a client is about to request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Writes a file, replacing any existing one.
    Write {
        /// The path of the file.
        path: String,
        /// The file's new content.
        content: Content,
    },
    /// Renames a file, replacing any file at the destination.
    Rename {
        /// The source path.
        from: String,
        /// The destination path.
        to: String,
    },
    /// Atomically duplicates a set of files. This models both a copy and the creation of a snapshot.
    Copy {
        /// Pairs of source and destination paths. Existing destination files are replaced.
        files: Vec<(String, String)>,
    },
    /// Atomically deletes a set of files.
    Delete {
        /// The paths of the files.
        paths: Vec<String>,
    },
}

/// Identifies a change that has started and whose outcome is not recorded yet.
#[derive(Debug)]
#[must_use = "a change has an answer, or its answer is unknown"]
pub struct Ticket(usize);

/// A logical timestamp, which advances with the events recorded in the history.
pub(super) type Moment = u64;

/// One content that a path may have had, and the period during which the path may have had it.
#[derive(Debug, Clone)]
pub(super) struct Span {
    pub(super) content: Content,
    pub(super) since: Moment,
    pub(super) until: Option<Moment>,
}

/// The effect of a change on one path.
#[derive(Debug, Clone)]
struct Effect {
    path: String,
    before: Content,
    after: Content,
}

/// The record of all changes that clients requested, and of their outcomes.
#[derive(Debug, Default)]
pub struct History {
    pub(super) now: Moment,
    pub(super) paths: BTreeMap<String, Vec<Span>>,
    changes: Vec<Vec<Effect>>,
    /// Indexes of the changes that got no response. Each stays here until a read of one of its paths reveals the
    /// outcome.
    doubts: Vec<usize>,
    acknowledged: u64,
    unknown: u64,
}

impl History {
    /// Records that a client is about to request `change`.
    ///
    /// # Panics
    /// Panics if an earlier change to one of these paths still has an unknown outcome. Resolve it first with
    /// [`observed`](Self::observed).
    pub fn begin(&mut self, change: Change) -> Ticket {
        let mut effects = self.effects(change);
        // Ignore effects that change nothing: a copy may overwrite a file with identical content.
        effects.retain(|effect| effect.before != effect.after);
        let now = self.tick();
        for Effect { path, after, .. } in &effects {
            let span = Span { content: after.clone(), since: now, until: None };
            self.spans(path).push(span);
        }
        self.changes.push(effects);
        Ticket(self.changes.len() - 1)
    }

    /// Records that the change succeeded.
    pub fn acknowledged(&mut self, ticket: Ticket) {
        self.acknowledged += 1;
        self.settle(ticket.0, true);
    }

    /// Records that the change failed and will never take effect.
    pub fn refused(&mut self, ticket: Ticket) {
        self.settle(ticket.0, false);
    }

    /// Records that the outcome of the change is unknown.
    pub fn unknown(&mut self, ticket: Ticket) {
        self.unknown += 1;
        self.doubts.push(ticket.0);
    }

    /// Records that the client that changes `path` read `content` there while it had no change in progress. If a change
    /// to `path` has an unknown outcome, this resolves the outcome for all paths of that change.
    ///
    /// # Errors
    /// Fails if the history does not allow `content` at `path`.
    pub fn observed(&mut self, path: &str, content: &Content) -> Result<(), Violation> {
        let possible = self.possible(path);
        if !possible.contains(content) {
            return Err(Violation {
                path: path.to_owned(),
                what: format!("{content} where there must be {}", list(&possible)),
            });
        }
        let doubt = self
            .doubts
            .iter()
            .position(|change| self.changes[*change].iter().any(|effect| effect.path == path));
        if let Some(doubt) = doubt {
            let change = self.doubts.remove(doubt);
            let effects = self.changes[change].iter();
            let done = effects.clone().any(|it| it.path == path && it.after == *content);
            self.settle(change, done);
        }
        Ok(())
    }

    /// Returns the contents that `path` may currently have, sorted.
    pub fn possible(&self, path: &str) -> Vec<Content> {
        let Some(spans) = self.paths.get(path) else { return vec![Content::Absent] };
        let open = spans.iter().filter(|span| span.until.is_none());
        let mut contents: Vec<Content> = open.map(|span| span.content.clone()).collect();
        contents.sort();
        contents.dedup();
        contents
    }

    /// Returns every path that may hold a file or may have held one earlier.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.paths.keys().map(String::as_str)
    }

    /// Returns the paths that certainly hold a file at present.
    pub fn files(&self) -> Vec<String> {
        let is_file = |path: &&str| self.possible(path).iter().all(Content::is_file);
        self.paths().filter(is_file).map(str::to_owned).collect()
    }

    /// Returns the names of the files that are certainly in `directory` at present, excluding those in subdirectories.
    pub fn files_in(&self, directory: &str) -> Vec<String> {
        let name = |path: String| {
            let name = path.strip_prefix(directory)?.strip_prefix('/')?;
            (!name.contains('/')).then(|| name.to_owned())
        };
        self.files().into_iter().filter_map(name).collect()
    }

    /// Returns the number of acknowledged changes and the number of changes that got no response.
    pub fn counts(&self) -> (u64, u64) {
        (self.acknowledged, self.unknown)
    }

    fn effects(&self, change: Change) -> Vec<Effect> {
        let before = |path: &str| {
            let mut possible = self.possible(path);
            assert!(possible.len() == 1, "{path}: {} before {change:?}", list(&possible));
            possible.remove(0)
        };
        match &change {
            Change::Write { path, content } => {
                vec![Effect { path: path.clone(), before: before(path), after: content.clone() }]
            }
            Change::Rename { from, to } => {
                let moved = before(from);
                vec![
                    Effect { path: from.clone(), before: moved.clone(), after: Content::Absent },
                    Effect { path: to.clone(), before: before(to), after: moved },
                ]
            }
            Change::Copy { files } => {
                let copied = |(from, to): &(String, String)| Effect {
                    path: to.clone(),
                    before: before(to),
                    after: before(from),
                };
                files.iter().map(copied).collect()
            }
            Change::Delete { paths } => {
                let gone = |path: &String| Effect {
                    path: path.clone(),
                    before: before(path),
                    after: Content::Absent,
                };
                paths.iter().map(gone).collect()
            }
        }
    }

    fn settle(&mut self, change: usize, done: bool) {
        let now = self.tick();
        for Effect { path, before, after } in std::mem::take(&mut self.changes[change]) {
            let spans = self.spans(&path);
            if done {
                let open = spans.iter_mut().filter(|span| span.until.is_none());
                open.filter(|span| span.content == before).for_each(|span| span.until = Some(now));
            } else {
                // The change did not happen, so remove the record of its new content. Any read that returns that
                // content from now on is a violation, even if the read began earlier.
                spans.retain(|span| span.until.is_some() || span.content != after);
            }
        }
    }

    fn spans(&mut self, path: &str) -> &mut Vec<Span> {
        let never = || vec![Span { content: Content::Absent, since: 0, until: None }];
        self.paths.entry(path.to_owned()).or_insert_with(never)
    }

    pub(super) fn tick(&mut self) -> Moment {
        self.now += 1;
        self.now
    }
}

/// Formats `contents` as alternatives: "a, or b".
pub(super) fn list(contents: &[Content]) -> String {
    contents.iter().map(ToString::to_string).collect::<Vec<_>>().join(", or ")
}
