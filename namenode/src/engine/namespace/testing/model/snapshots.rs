//! Models snapshots as full copies.

use std::collections::BTreeMap;

use doldam_proto::FsError;

use super::{Answer, File, Model, Refusable, exists, names, not_found};

/// A directory's contents when a snapshot was taken: maps each relative path to its inode id and, for a file, its data.
pub(crate) type Copy = BTreeMap<String, (u64, Option<File>)>;

impl Model {
    pub(crate) fn snapshot(&mut self, path: &str, name: &str) -> Refusable {
        let directory = self.directory_at(path)?;
        if self.snapshots.contains_key(&(directory, name.to_owned())) {
            return Err(exists(&snapshot_path(path, name)));
        }
        let above = self.path_of(directory).unwrap_or_default();
        let below = self.tree().into_iter().filter_map(|(path, inode)| {
            let path = path.strip_prefix(&above).filter(|path| path.starts_with('/'))?.to_owned();
            Some((path, (inode, self.files.get(&inode).cloned())))
        });
        let copy = below.collect();
        self.snapshots.insert((directory, name.to_owned()), copy);
        Ok(Answer::Done)
    }

    pub(crate) fn delete_snapshot(&mut self, path: &str, name: &str) -> Refusable {
        let directory = self.directory_at(path)?;
        let gone = self.snapshots.remove(&(directory, name.to_owned()));
        gone.map(|_| Answer::Done).ok_or_else(|| not_found(&snapshot_path(path, name)))
    }

    fn directory_at(&self, path: &str) -> Result<u64, FsError> {
        let directory = self.find(path, &names(path))?;
        if self.files.contains_key(&directory) {
            return Err(FsError::NotADirectory { path: path.to_owned() });
        }
        Ok(directory)
    }

    /// Whether a directory, or one below it, has snapshots.
    pub(crate) fn has_snapshots(&self, inode: u64) -> bool {
        self.directories.contains_key(&inode)
            && self.snapshots.keys().any(|(at, _)| self.is_at_or_below(*at, inode))
    }
}

pub(crate) fn snapshot_path(directory: &str, name: &str) -> String {
    format!("{}/.snapshot/{name}", directory.trim_end_matches('/'))
}
