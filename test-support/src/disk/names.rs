//! The directory entries of a simulated disk: their current state, and the changes that a power failure may undo.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use doldam_runtime::random::{Random, SeededRandom};
use parking_lot::Mutex;

use super::content::Content;

/// A file's content, shared by all hard links to it.
pub(super) type Inode = Arc<Mutex<Content>>;

/// The target of a directory entry.
#[derive(Debug, Clone)]
pub(super) enum Entry {
    /// A file.
    File(Inode),
    /// A directory.
    Folder,
}

/// A directory's entries, by name.
pub(super) type Folder = BTreeMap<String, Entry>;

/// A change to a directory entry that is not durable yet.
#[derive(Debug, Clone)]
struct Change {
    folder: PathBuf,
    name: String,
    /// The new entry, or `None` if the name was removed.
    entry: Option<Entry>,
    /// If this removal is half of a rename, the destination directory and name. After a power failure both names may
    /// exist, but at least one does.
    renamed_to: Option<(PathBuf, String)>,
}

/// The directory tree of a disk.
#[derive(Debug, Default)]
pub(super) struct Names {
    folders: BTreeMap<PathBuf, Folder>,
    durable: BTreeMap<PathBuf, Folder>,
    pending: Vec<Change>,
}

impl Names {
    /// Copies the names and the files behind them. Names that share a file share its copy.
    pub(super) fn deep_copy(&self) -> Self {
        let (folders, durable) = (self.folders.clone(), self.durable.clone());
        let mut copy = Self { folders, durable, pending: self.pending.clone() };
        let folders = copy.folders.values_mut().chain(copy.durable.values_mut());
        let pending = copy.pending.iter_mut().filter_map(|change| change.entry.as_mut());
        let mut copies = BTreeMap::new();
        for entry in folders.flat_map(Folder::values_mut).chain(pending) {
            if let Entry::File(inode) = entry {
                let copy_file = || Arc::new(Mutex::new(inode.lock().clone()));
                *inode = Arc::clone(copies.entry(Arc::as_ptr(inode)).or_insert_with(copy_file));
            }
        }
        copy
    }

    /// Makes all current names durable.
    pub(super) fn make_durable(&mut self) {
        self.durable.clone_from(&self.folders);
        self.pending.clear();
    }

    /// The file behind each current name, in order.
    pub(super) fn inodes(&self) -> impl Iterator<Item = &Inode> {
        self.folders.values().flat_map(Folder::values).filter_map(|entry| match entry {
            Entry::File(inode) => Some(inode),
            Entry::Folder => None,
        })
    }

    /// Returns the entries of the directory at `path`.
    pub(super) fn folder(&self, path: &Path) -> io::Result<&Folder> {
        self.folders.get(path).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Returns every directory with its path.
    pub(super) fn folders(&self) -> impl Iterator<Item = (&PathBuf, &Folder)> {
        self.folders.iter()
    }

    pub(super) fn get(&self, path: &Path) -> Option<&Entry> {
        self.folders.get(path.parent()?)?.get(&*path.file_name()?.to_string_lossy())
    }

    /// Stores `entry` at `path`. The parent directory must exist.
    pub(super) fn set(&mut self, path: &Path, entry: Entry) -> io::Result<()> {
        let (folder, name) = split(path).ok_or(io::ErrorKind::InvalidInput)?;
        let names = self.folders.get_mut(&folder).ok_or(io::ErrorKind::NotFound)?;
        names.insert(name.clone(), entry.clone());
        self.pending.push(Change { folder, name, entry: Some(entry), renamed_to: None });
        Ok(())
    }

    /// Removes the directory entry at `path`.
    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.take(path, None).map(drop)
    }

    /// Renames a file. Renaming a directory is not supported.
    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let target = split(to).ok_or(io::ErrorKind::InvalidInput)?;
        self.folder(&target.0)?;
        match self.get(from) {
            Some(Entry::File(_)) => {}
            Some(Entry::Folder) => return Err(io::ErrorKind::Unsupported.into()),
            None => return Err(io::ErrorKind::NotFound.into()),
        }
        let entry = self.take(from, Some(target))?;
        // Record the creation of the new name before the removal of the old one, so that a power failure between the
        // two leaves at least one name.
        let removal = self.pending.pop();
        self.set(to, entry)?;
        self.pending.extend(removal);
        Ok(())
    }

    /// Creates a hard link to a file.
    pub(super) fn link(&mut self, original: &Path, link: &Path) -> io::Result<()> {
        let entry = match self.get(original) {
            Some(entry @ Entry::File(_)) => entry.clone(),
            Some(Entry::Folder) => return Err(io::ErrorKind::PermissionDenied.into()),
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        if self.get(link).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.set(link, entry)
    }

    fn take(&mut self, path: &Path, renamed_to: Option<(PathBuf, String)>) -> io::Result<Entry> {
        let (folder, name) = split(path).ok_or(io::ErrorKind::InvalidInput)?;
        let names = self.folders.get_mut(&folder).ok_or(io::ErrorKind::NotFound)?;
        let entry = names.remove(&name).ok_or(io::ErrorKind::NotFound)?;
        self.pending.push(Change { folder, name, entry: None, renamed_to });
        Ok(entry)
    }

    /// Creates a directory and its missing ancestors.
    pub(super) fn create_dirs(&mut self, path: &Path) -> io::Result<()> {
        for folder in path.ancestors().collect::<Vec<_>>().into_iter().rev() {
            if !self.folders.contains_key(folder) {
                match self.get(folder) {
                    Some(Entry::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
                    Some(Entry::Folder) | None => {}
                }
                self.folders.insert(folder.to_owned(), Folder::new());
                if split(folder).is_some() {
                    self.set(folder, Entry::Folder)?;
                }
            }
        }
        Ok(())
    }

    /// Removes a directory recursively.
    pub(super) fn remove_dirs(&mut self, path: &Path) -> io::Result<()> {
        self.folder(path)?;
        self.remove(path)?;
        self.folders.retain(|folder, _| !folder.starts_with(path));
        Ok(())
    }

    /// Makes a directory's entries durable. For a file that was renamed out of it, the new name becomes durable too.
    pub(super) fn sync(&mut self, path: &Path) -> io::Result<()> {
        self.folder(path)?;
        let renamed: Vec<_> = self.pending.iter().filter(|change| change.folder == path).collect();
        let renamed: Vec<_> =
            renamed.iter().filter_map(|change| change.renamed_to.clone()).collect();
        let mut left = Vec::new();
        for change in std::mem::take(&mut self.pending) {
            // For a file that was renamed out of this directory, make only the creation of its new name durable. A
            // later removal of that name is a separate change.
            let moved = change.entry.is_some()
                && renamed.iter().any(|(to, name)| *to == change.folder && *name == change.name);
            if change.folder == path || moved {
                commit(&mut self.durable, change);
            } else {
                left.push(change);
            }
        }
        self.pending = left;
        Ok(())
    }

    /// Simulates a power failure, which undoes a random subset of the changes that are not durable.
    pub(super) fn lose_power(&mut self, chance: &SeededRandom) {
        let mut kept_names = Vec::new();
        let fate = chance.below(3); // 0: keep nothing, 1: keep everything, 2: decide per change.
        for change in std::mem::take(&mut self.pending) {
            let key = (change.folder.clone(), change.name.clone());
            let is_drawn = fate == 1 || (fate == 2 && chance.below(2) == 0);
            let stays = match &change.renamed_to {
                // A rename within one directory is atomic. Across directories, the removal of the old name survives
                // only if the new name does.
                Some(to) if to.0 == change.folder => kept_names.contains(to),
                Some(to) => kept_names.contains(to) && is_drawn,
                None => is_drawn,
            };
            if stays {
                kept_names.push(key);
                commit(&mut self.durable, change);
            }
        }
        self.folders = self.durable.clone();
        // If a directory's own entry was lost, its whole subtree is lost.
        let named: Vec<PathBuf> = self.folders.keys().cloned().collect();
        for folder in named {
            let is_there = |folder: &Path| {
                split(folder).is_none() || matches!(self.get(folder), Some(Entry::Folder))
            };
            if !folder.ancestors().all(is_there) {
                self.folders.remove(&folder);
            }
        }
        self.durable = self.folders.clone();
    }
}

fn commit(durable: &mut BTreeMap<PathBuf, Folder>, change: Change) {
    let path = change.folder.join(&change.name);
    if let Some(entry) = change.entry {
        if matches!(entry, Entry::Folder) {
            durable.entry(path).or_default();
        }
        durable.entry(change.folder).or_default().insert(change.name, entry);
    } else {
        durable.entry(change.folder).or_default().remove(&change.name);
        // Paths sort by component, so a directory's descendants directly follow it.
        let folders = durable
            .range::<Path, _>((Bound::Included(path.as_path()), Bound::Unbounded))
            .map(|(folder, _)| folder);
        let below: Vec<PathBuf> = folders.take_while(|it| it.starts_with(&path)).cloned().collect();
        for folder in below {
            durable.remove(&folder);
        }
    }
}

/// Splits `path` into its parent directory and its name. Returns `None` for the root.
pub(super) fn split(path: &Path) -> Option<(PathBuf, String)> {
    let name = path.file_name()?.to_string_lossy().into_owned();
    Some((path.parent()?.to_owned(), name))
}
