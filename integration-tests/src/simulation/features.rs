//! Client operations beyond plain files and directories: snapshots, copies, concatenation, the trash, attributes,
//! directory defaults, quotas and permissions.

use std::sync::Arc;

use doldam_client::{Client, ClientError, DirectoryPolicy, Durability, Permissions, XattrMode};
use doldam_runtime::random::{Random, SeededRandom};

use super::Violation;
use super::process::Incarnation;
use super::workload::{Actor, SET_MS_MAX};
use super::world::home;
use crate::simulation::oracle::tree::{Change, Node, snapshot_of, snapshot_path};

/// The maximum length of a file that is created by concatenation.
const JOINED_BYTES_MAX: u64 = 500_000;
/// The extended attribute on each home directory whose value the oracle tracks.
const NOTE: &str = "user.note";

/// An optional feature that clients use in some runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Creating, reading and deleting snapshots.
    Snapshots,
    /// Copying files, including from snapshots, and concatenating them.
    Copies,
    /// Moving paths to the trash and restoring them.
    Trash,
    /// Extended attributes, permissions and times.
    Notes,
    /// A directory with quotas that all clients share.
    Quota,
    /// Permission checks: only one client is a superuser.
    Rights,
    /// Per-directory defaults for the replication and block size of new files.
    Defaults,
}

const ALL: [Feature; 7] = [
    Feature::Snapshots,
    Feature::Copies,
    Feature::Trash,
    Feature::Notes,
    Feature::Quota,
    Feature::Rights,
    Feature::Defaults,
];

impl Feature {
    /// Picks a random subset of the features, because one feature can mask a bug that shows without it. A mixed run has
    /// them all.
    pub fn mix(chance: &SeededRandom, is_mixed: bool) -> Vec<Self> {
        ALL.into_iter().filter(|_| is_mixed || chance.below(3) > 0).collect()
    }
}

/// Tracks the values that the `NOTE` attribute of a home directory may have.
#[derive(Debug)]
pub struct Note {
    last: u64,
    possible: Vec<Option<u64>>,
}

impl Default for Note {
    fn default() -> Self {
        Self { last: 0, possible: vec![None] }
    }
}

impl Actor {
    /// Runs one operation of a random feature that is enabled in this run.
    ///
    /// # Errors
    /// Fails if a result contradicts the oracle.
    pub(super) async fn use_feature(
        &self,
        client: &Client,
        incarnation: &Arc<Incarnation>,
    ) -> Result<(), Violation> {
        let features = &self.world().features;
        let roll = self.chance().below(features.len().max(1) as u64) as usize;
        let change = match features.get(roll) {
            None => return Ok(()),
            Some(Feature::Snapshots) if self.chance().below(3) == 0 => {
                return tokio::select! {
                    biased;
                    () = incarnation.died() => Ok(()),
                    result = self.snapshot_streams(client) => result,
                };
            }
            Some(Feature::Snapshots) => self.choose_snapshot(),
            Some(Feature::Copies) => Some(self.choose_copy()),
            Some(Feature::Trash) => self.choose_trash(),
            Some(Feature::Notes) => Some(self.choose_note()),
            Some(Feature::Defaults) => Some(self.choose_defaults()),
            Some(Feature::Quota) => {
                return tokio::select! {
                    biased;
                    () = incarnation.died() => Ok(()),
                    result = self.use_quota_directory(client) => result,
                };
            }
            Some(Feature::Rights) => {
                return tokio::select! {
                    biased;
                    () = incarnation.died() => Ok(()),
                    result = self.guard(client) => result,
                };
            }
        };
        if let Some(change) = change {
            return self.make(client, incarnation, &change, Durability::All).await;
        }
        let looked = async {
            if features.get(roll) == Some(&Feature::Trash) {
                return self.check_trash(client).await.map(drop);
            }
            let directory = self.any_snapshot();
            if self.chance().below(2) == 0 {
                return self.list(client, &directory).await.map(drop);
            }
            let path = format!("{directory}/f{}", self.chance().below(4));
            self.read(client, self.number(), &path).await
        };
        tokio::select! {
            biased;
            () = incarnation.died() => Ok(()),
            result = looked => result,
        }
    }

    /// Picks a random path, usually one that exists.
    fn any_path(&self) -> String {
        match self.chance().below(4) {
            0 => self.folder(),
            1 => self.any_file(),
            _ => {
                let files = self.files_that_may_be();
                let roll = self.chance().below(files.len().max(1) as u64) as usize;
                files.into_iter().nth(roll).unwrap_or_else(|| self.any_file())
            }
        }
    }

    /// Returns the files in the home directory and its snapshots. If the oracle considers several namespace states
    /// possible, the first is used.
    fn files_that_may_be(&self) -> Vec<String> {
        let histories = self.world().histories.borrow();
        let state = histories[self.number()].states().iter().take(1).flatten();
        let files = state.filter(|(_, node)| !node.is_dir()).map(|(path, _)| path);
        files.filter(|path| path.starts_with('/')).cloned().collect()
    }

    /// Picks the path of a snapshot, or of a directory in a snapshot. It may not exist.
    fn any_snapshot(&self) -> String {
        let at = snapshot_path(&self.folder(), &self.snapshot_name());
        let below = ["", "/a", "/b"][self.chance().below(3) as usize];
        format!("{at}{below}")
    }

    fn snapshot_name(&self) -> String {
        format!("s{}", self.chance().below(2))
    }

    fn choose_note(&self) -> Change {
        if self.chance().below(3) == 0 {
            return Change::Note { path: home(self.number()) };
        }
        let path = self.any_path();
        if self.chance().below(3) == 0 {
            return Change::SetModified { path, modified_ms: self.chance().below(SET_MS_MAX) };
        }
        Change::Note { path }
    }

    fn choose_defaults(&self) -> Change {
        let replication = [None, Some(2), Some(3)][self.chance().below(3) as usize];
        let block_bytes = [None, Some(1 << 16), Some(1 << 17)][self.chance().below(3) as usize];
        let defaults = DirectoryPolicy { replication, block_bytes, ..DirectoryPolicy::default() };
        Change::SetDefaults { path: self.folder(), defaults }
    }

    fn choose_snapshot(&self) -> Option<Change> {
        let (path, name) = (self.folder(), self.snapshot_name());
        match self.chance().below(8) {
            0..3 => Some(Change::Snapshot { path, name }),
            3..5 => Some(Change::DeleteSnapshot { path, name }),
            5 => {
                // Snapshots are read-only, so each of these changes must be refused.
                let path = format!("{}/f{}", snapshot_path(&path, &name), self.chance().below(4));
                Some(match self.chance().below(3) {
                    0 => Change::Mkdir { path },
                    1 => Change::Delete { path, recursive: true },
                    _ => Change::Rename { from: path, to: self.any_file(), replace: true },
                })
            }
            _ => None,
        }
    }

    fn choose_copy(&self) -> Change {
        if self.chance().below(2) == 0
            && let Some(concat) = self.choose_concat()
        {
            return concat;
        }
        Change::Copy {
            from: self.any_path(),
            to: self.any_file(),
            overwrite: self.chance().below(3) > 0,
        }
    }

    /// Picks two files in the home directory to concatenate. Returns `None` if the oracle is unsure of their contents
    /// or the pair is unsuitable.
    fn choose_concat(&self) -> Option<Change> {
        let files: Vec<_> = {
            let histories = self.world().histories.borrow();
            let state = histories[self.number()].state()?.iter();
            let files = state.filter_map(|(path, node)| match node {
                Node::File { content, .. } => Some((path.clone(), *content)),
                Node::Folder(_) => None,
            });
            files.filter(|(path, _)| path.starts_with('/') && snapshot_of(path).is_none()).collect()
        };
        let any = || files.get(self.chance().below(files.len().max(1) as u64) as usize).cloned();
        let ((target, before), (source, behind)) = (any()?, any()?);
        let mut contents = self.world().contents.borrow_mut();
        let (first, second) = (contents.get(before).length, contents.get(behind).length);
        if target == source || first == 0 || first + second > JOINED_BYTES_MAX {
            return None;
        }
        let joined = contents.join(before, behind);
        Some(Change::Concat { target, source, joined })
    }

    fn choose_trash(&self) -> Option<Change> {
        let mut trash = self.world().trash.borrow_mut();
        let trash = &mut trash[self.number()];
        if trash.is_in_doubt() {
            return None;
        }
        let names = trash.names();
        let there = names.get(self.chance().below(names.len().max(1) as u64) as usize).cloned();
        match (self.chance().below(8), there) {
            (0..4, _) => {
                let (path, to) = (self.any_path(), trash.next_name());
                // The home directory itself must always exist, so use a subdirectory instead.
                let path = if path == home(self.number()) { format!("{path}/a") } else { path };
                Some(Change::Trash { path, recursive: self.chance().below(4) > 0, to })
            }
            (4..6, Some(from)) => {
                let to = self.any_file();
                Some(Change::Rename { from, to, replace: self.chance().below(2) == 0 })
            }
            (6, Some(path)) => Some(Change::Delete { path, recursive: true }),
            _ => None,
        }
    }

    /// Changes an extended attribute or the permissions of `path`. On the home directory, it sets the `NOTE` attribute,
    /// whose value is tracked.
    pub(super) async fn write_note(&self, client: &Client, path: &str) -> Result<(), ClientError> {
        if path == home(self.number()) {
            let value = {
                let note = &mut self.world().notes.borrow_mut()[self.number()];
                note.last += 1;
                note.possible.push(Some(note.last));
                note.last
            };
            client.set_xattr(path, NOTE, value.to_string(), XattrMode::Any).await?;
            self.world().notes.borrow_mut()[self.number()].possible = vec![Some(value)];
            return Ok(());
        }
        if self.chance().below(3) == 0 {
            let bits = [0o700, 0o750, 0o755, 0o744][self.chance().below(4) as usize];
            let permissions = Permissions::new(bits).unwrap_or(Permissions::DIRECTORY);
            return client.set_permissions(path, permissions).await;
        }
        let name = format!("user.{}", self.chance().below(3));
        let value = vec![b'x'; self.chance().below(200) as usize];
        client.set_xattr(path, &name, value, XattrMode::Any).await?;
        if self.chance().below(3) == 0 { client.remove_xattr(path, &name).await } else { Ok(()) }
    }

    /// Reads and checks the `NOTE` attribute of the home directory. Returns whether the read succeeded.
    ///
    /// # Errors
    /// Fails if the value is neither the last acknowledged one nor that of a later write with an unknown outcome.
    pub(super) async fn read_note(&self, client: &Client) -> Result<bool, Violation> {
        let Ok(seen) = client.xattr(home(self.number()), NOTE).await else { return Ok(false) };
        let value = seen.as_ref().and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
        let possible = &mut self.world().notes.borrow_mut()[self.number()].possible;
        if !possible.contains(&value) {
            let what = format!("{NOTE} is {seen:?}, but possible was only {possible:?}");
            return Err(Violation::new("attributes are what was set", what));
        }
        *possible = vec![value];
        Ok(true)
    }
}
