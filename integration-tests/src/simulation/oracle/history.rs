//! Tracks every state of a client's home directory that is consistent with the responses so far.
//!
//! Only one client changes each home directory, one operation at a time. Each response narrows down the possible
//! states. If the outcome of an operation is unknown, because the client died or timed out, each state splits in two:
//! the operation was applied completely or not at all, and cannot take effect later. If no state is left, a guarantee
//! was violated.

use std::collections::{BTreeMap, BTreeSet};

use super::tree::{Change, Node, Tree, apply, children, is_directory, parent};

/// The limit on possible states. Above it, the client only reads, which narrows them down, before it makes more
/// changes.
pub const STATES_MAX: usize = 32;

/// The outcome of a change, as the client saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// The change was applied.
    Done,
    /// The change was refused because of the state of the namespace, such as a missing path.
    Refused,
    /// The change was not applied, for a reason that is unrelated to the modelled namespace.
    Failed,
    /// The change may or may not have been applied.
    Unknown,
}

/// The set of possible states of one client's home directory.
#[derive(Debug, Clone)]
pub struct History {
    states: Vec<Tree>,
    /// The change that the client has requested and that has no response yet.
    asked: Option<Change>,
    /// Paths that may have an invisible, unfinished write, for example because the client died. Until the lease
    /// expires, the parent directory counts as not empty.
    unfinished: BTreeSet<String>,
}

impl History {
    /// Creates the history of an empty home directory.
    pub fn new(home: &str) -> Self {
        let states = vec![Tree::from([(home.to_owned(), Node::folder())])];
        Self { states, asked: None, unfinished: BTreeSet::new() }
    }

    /// Returns every state that was possible after the last response.
    pub fn states(&self) -> &[Tree] {
        &self.states
    }

    /// Returns every state that is currently possible, including those in which the pending change has been applied.
    pub fn possible(&self) -> Vec<Tree> {
        let done = self.asked.iter().flat_map(|change| {
            self.states.iter().filter_map(move |state| apply(state, change).ok())
        });
        self.states.iter().cloned().chain(done).collect()
    }

    /// Records that the client is requesting `change`.
    pub fn asks(&mut self, change: &Change) {
        self.asked = Some(change.clone());
    }

    /// Returns the state, if only one is possible.
    pub fn state(&self) -> Option<&Tree> {
        match &self.states[..] {
            [state] => Some(state),
            _ => None,
        }
    }

    /// Updates the possible states after `change` ended with `answer`.
    ///
    /// # Errors
    /// Fails if no state is consistent with that outcome. The message lists the states that were possible.
    pub fn changed(&mut self, change: &Change, answer: Answer) -> Result<(), String> {
        self.asked = None;
        self.note_unfinished(change, answer);
        let is_busy = self.refuses_unfinished(change);
        let mut next = Vec::new();
        for state in &self.states {
            match (answer, apply(state, change)) {
                (Answer::Done, Ok(after)) => next.push(after),
                (Answer::Unknown, Ok(after)) => {
                    next.push(state.clone());
                    next.push(after);
                }
                (Answer::Unknown | Answer::Refused, Err(_)) | (Answer::Failed, _) => {
                    next.push(state.clone());
                }
                (Answer::Refused, Ok(_)) if is_busy => next.push(state.clone()),
                (Answer::Done, Err(_)) | (Answer::Refused, Ok(_)) => {}
            }
        }
        self.narrow(next, || format!("{change:?} was answered {answer:?}"))
    }

    fn note_unfinished(&mut self, change: &Change, answer: Answer) {
        match change {
            Change::Put { path, .. }
            | Change::Copy { to: path, .. }
            | Change::Concat { target: path, .. }
                if answer != Answer::Done =>
            {
                self.unfinished.insert(path.clone());
            }
            Change::Rename { from, to, .. } | Change::Trash { path: from, to, .. }
                if matches!(answer, Answer::Done | Answer::Unknown) =>
            {
                let moved = self.unfinished.iter().filter_map(|path| {
                    let rest = path.strip_prefix(from).filter(|rest| rest.starts_with('/'))?;
                    Some(format!("{to}{rest}"))
                });
                let moved: Vec<String> = moved.collect();
                self.unfinished.extend(moved);
            }
            _ => {}
        }
    }

    /// Returns whether an unfinished write may cause `change` to be refused, by keeping a directory from being empty.
    fn refuses_unfinished(&self, change: &Change) -> bool {
        let directory = match change {
            Change::Delete { path, recursive: false }
            | Change::Trash { path, recursive: false, .. } => path,
            Change::Rename { to, replace: true, .. } => to,
            _ => return false,
        };
        self.unfinished.iter().any(|path| parent(path) == directory)
    }

    /// Keeps only the states in which `path` holds `node`, as the client observed.
    ///
    /// # Errors
    /// Fails if no state matches.
    pub fn saw(&mut self, path: &str, node: Option<&Node>) -> Result<(), String> {
        let fits = |state: &&Tree| state.get(path) == node;
        let next = self.states.iter().filter(fits).cloned().collect();
        self.narrow(next, || format!("{path} was seen as {node:?}"))
    }

    /// Keeps only the states in which the directory `path` has exactly the entries `names`. `None` means that the
    /// directory did not exist.
    ///
    /// # Errors
    /// Fails if no state matches.
    pub fn listed(
        &mut self,
        path: &str,
        names: Option<&BTreeMap<String, Node>>,
    ) -> Result<(), String> {
        let fits = |state: &&Tree| match (is_directory(state, path), names) {
            (true, Some(names)) => {
                children(state, path).eq(names.iter().map(|(name, node)| (name.as_str(), node)))
            }
            (is_directory, names) => !is_directory && names.is_none(),
        };
        let next = self.states.iter().filter(fits).cloned().collect();
        self.narrow(next, || format!("{path} was listed as {names:?}"))
    }

    fn narrow(&mut self, mut next: Vec<Tree>, what: impl Fn() -> String) -> Result<(), String> {
        if next.is_empty() {
            return Err(format!("{}, but possible was only: {:#?}", what(), self.states));
        }
        let mut kept: Vec<Tree> = Vec::new();
        for state in next.drain(..) {
            if !kept.contains(&state) {
                kept.push(state);
            }
        }
        self.states = kept;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use doldam_client::DirectoryPolicy;

    use super::super::content::ContentId;
    use super::super::tree::defaults_for;
    use super::*;

    fn mkdir(path: &str) -> Change {
        Change::Mkdir { path: path.to_owned() }
    }

    #[test]
    fn a_change_with_an_unknown_outcome_is_resolved_by_an_observation() {
        let mut history = History::new("/h");
        history.changed(&mkdir("/h/a"), Answer::Unknown).unwrap();
        assert_eq!(history.states().len(), 2);
        let mut other = history.clone();
        history.saw("/h/a", Some(&Node::folder())).unwrap();
        other.saw("/h/a", None).unwrap();
        assert!(history.saw("/h/a", None).is_err());
        assert!(other.changed(&mkdir("/h/a/b"), Answer::Done).is_err());
    }

    #[test]
    fn an_invisible_unfinished_write_may_block_the_deletion_of_its_directory() {
        let content = ContentId(1);
        let put = |answer| {
            let mut history = History::new("/h");
            history.changed(&mkdir("/h/a"), Answer::Done).unwrap();
            let path = "/h/a/f".to_owned();
            let put = Change::Put { path, content, replication: Some(1), overwrite: false };
            history.changed(&put, answer).unwrap();
            history
        };
        let delete = Change::Delete { path: "/h/a".to_owned(), recursive: false };
        let mut unseen = put(Answer::Unknown);
        unseen.changed(&delete, Answer::Refused).unwrap();
        unseen.saw("/h/a/f", None).unwrap();
        assert!(History::new("/h").changed(&delete, Answer::Done).is_err());
        let mut moved = put(Answer::Failed);
        let (from, to) = ("/h/a".to_owned(), "/h/b".to_owned());
        moved.changed(&Change::Rename { from, to, replace: false }, Answer::Done).unwrap();
        let delete = |path: &str| Change::Delete { path: path.to_owned(), recursive: false };
        moved.changed(&delete("/h/b"), Answer::Refused).unwrap();
        moved.changed(&delete("/h/b"), Answer::Done).unwrap();
    }

    #[test]
    fn a_file_inherits_any_possible_defaults_of_the_nearest_directory() {
        let mut history = History::new("/h");
        history.changed(&mkdir("/h/a"), Answer::Done).unwrap();
        let say = |path: &str, replication, block_bytes| {
            let defaults =
                DirectoryPolicy { replication, block_bytes, ..DirectoryPolicy::default() };
            Change::SetDefaults { path: path.to_owned(), defaults }
        };
        history.changed(&say("/h", Some(1), Some(1 << 17)), Answer::Done).unwrap();
        history.changed(&say("/h/a", Some(2), None), Answer::Unknown).unwrap();
        let (path, content) = ("/h/a/f".to_owned(), ContentId(1));
        assert!(history.states().iter().all(|state| defaults_for(state, &path).1 == 1 << 17));
        let put = Change::Put { path, content, replication: None, overwrite: false };
        history.changed(&put, Answer::Done).unwrap();
        let file = |replication| Node::File { content, replication, modified_ms: None };
        assert!(history.saw("/h/a/f", Some(&file(3))).is_err(), "the cluster is not asked");
        history.saw("/h/a/f", Some(&file(2))).unwrap();
        assert!(history.saw("/h/a", Some(&Node::folder())).is_err(), "so it did say that");
    }

    #[test]
    fn a_set_modification_time_stays_with_the_file_until_its_content_changes() {
        let mut history = History::new("/h");
        let path = |name: &str| format!("/h/{name}");
        let put = |name, number| {
            let (path, content) = (path(name), ContentId(number));
            Change::Put { path, content, replication: Some(1), overwrite: true }
        };
        let seen = |number, modified_ms| {
            Some(Node::File { content: ContentId(number), replication: 1, modified_ms })
        };
        history.changed(&put("a", 1), Answer::Done).unwrap();
        let set = Change::SetModified { path: path("a"), modified_ms: 5 };
        history.changed(&set, Answer::Done).unwrap();
        let copy = Change::Copy { from: path("a"), to: path("b"), overwrite: false };
        history.changed(&copy, Answer::Done).unwrap();
        let rename = Change::Rename { from: path("a"), to: path("c"), replace: false };
        history.changed(&rename, Answer::Done).unwrap();
        history.saw("/h/b", seen(1, None).as_ref()).unwrap();
        history.saw("/h/c", seen(1, Some(5)).as_ref()).unwrap();
        history.changed(&put("c", 2), Answer::Done).unwrap();
        history.saw("/h/c", seen(2, None).as_ref()).unwrap();
    }

    #[test]
    fn a_response_that_no_possible_state_allows_is_a_violation() {
        let mut history = History::new("/h");
        history.changed(&mkdir("/h/a"), Answer::Done).unwrap();
        assert!(history.clone().changed(&mkdir("/h/a"), Answer::Done).is_err());
        assert!(history.changed(&mkdir("/h/b"), Answer::Refused).is_err());
    }
}
