//! Tracks which data would survive a power failure, alongside the real files. It loses as much as the contract of
//! [`Disk`](crate::disk::Disk) allows.
//!
//! Files are tracked separately from their names, like inodes. A file's contents survive as of its last sync, or as of
//! the last sync before a failed one. Its names survive as of the last sync of their directories. Two directories are
//! synced at different times, so a file that was moved between them may end up under both names or under neither.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Identifies a file independently of its names, like an inode number.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileId(u64);

/// Which directory entry changes survive a power failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Names {
    /// All changes survive.
    Kept,
    /// A change survives only if its directory was synced afterwards.
    Synced,
}

/// Which file contents survive a power failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bytes {
    /// All written bytes survive.
    Kept,
    /// The file reverts to its contents and length at the last sync.
    Synced,
    /// The synced contents survive and the file keeps its latest length. The unsynced end reads as zeros.
    Zeroed,
    /// The synced contents and later direct writes survive. Cached writes between them read as zeros.
    Direct,
}

/// The current and the durable state of the files under one directory.
#[derive(Debug, Default)]
pub(super) struct Survival {
    next_id: u64,
    names: BTreeMap<PathBuf, FileId>,
    folders: BTreeSet<PathBuf>,
    durable_names: BTreeMap<PathBuf, FileId>,
    durable_dirs: BTreeSet<PathBuf>,
    durable_bytes: BTreeMap<FileId, Vec<u8>>,
    /// Direct writes since the last sync, with their offsets.
    direct_writes: BTreeMap<FileId, Vec<(u64, Vec<u8>)>>,
    /// The files for which a sync has failed.
    failed_syncs: BTreeSet<FileId>,
}

impl Survival {
    /// Starts tracking `root`, and treats all of its current contents as durable.
    pub(super) fn of(root: &Path) -> io::Result<Self> {
        let mut survival = Self::default();
        let mut folders = vec![root.to_owned()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(&folder)? {
                let path = entry?.path();
                if path.is_dir() {
                    folders.push(path);
                } else {
                    let id = survival.created(&path);
                    survival.durable_bytes.insert(id, fs::read(&path)?);
                }
            }
            survival.folders.insert(folder);
        }
        survival.durable_names.clone_from(&survival.names);
        survival.durable_dirs.clone_from(&survival.folders);
        Ok(survival)
    }

    pub(super) fn created(&mut self, path: &Path) -> FileId {
        let id = FileId(self.next_id);
        self.next_id += 1;
        self.names.insert(path.to_owned(), id);
        id
    }

    pub(super) fn opened(&mut self, path: &Path) -> FileId {
        match self.names.get(path) {
            Some(id) => *id,
            None => self.created(path), // Created without going through this disk.
        }
    }

    pub(super) fn renamed(&mut self, from: &Path, to: &Path) {
        if let Some(id) = self.names.remove(from) {
            self.names.insert(to.to_owned(), id);
        }
    }

    pub(super) fn linked(&mut self, original: &Path, link: &Path) {
        let id = self.opened(original);
        self.names.insert(link.to_owned(), id);
    }

    pub(super) fn removed(&mut self, path: &Path) {
        self.names.remove(path);
    }

    pub(super) fn dir_created(&mut self, path: &Path) {
        self.folders.extend(path.ancestors().map(Path::to_owned));
    }

    pub(super) fn dir_removed(&mut self, path: &Path) {
        self.folders.retain(|folder| !folder.starts_with(path));
        self.names.retain(|name, _| !name.starts_with(path));
    }

    pub(super) fn dir_synced(&mut self, path: &Path) {
        let is_in = |name: &Path| name.parent() == Some(path);
        self.durable_names.retain(|name, _| !is_in(name));
        let names = self.names.iter().filter(|(name, _)| is_in(name));
        self.durable_names.extend(names.map(|(name, id)| (name.clone(), *id)));
        self.durable_dirs.retain(|folder| !is_in(folder));
        self.durable_dirs.extend(self.folders.iter().filter(|folder| is_in(folder)).cloned());
    }

    pub(super) fn file_synced(&mut self, id: FileId, bytes: Vec<u8>) {
        if !self.failed_syncs.contains(&id) {
            self.durable_bytes.insert(id, bytes);
            self.direct_writes.remove(&id);
        }
    }

    pub(super) fn written_directly(&mut self, id: FileId, offset: u64, bytes: Vec<u8>) {
        self.direct_writes.entry(id).or_default().push((offset, bytes));
    }

    /// Records a failed sync. Later syncs of the file succeed but make nothing durable.
    pub(super) fn sync_failed(&mut self, id: FileId) {
        self.failed_syncs.insert(id);
    }

    /// Rewrites the real directory `root` so that it holds only the data that survives a power failure.
    pub(super) fn leave(&mut self, root: &Path, names: Names, bytes: Bytes) -> io::Result<()> {
        if (names, bytes) == (Names::Kept, Bytes::Kept) {
            return Ok(());
        }
        let (kept_names, kept_dirs) = match names {
            Names::Kept => (&self.names, &self.folders),
            Names::Synced => (&self.durable_names, &self.durable_dirs),
        };
        // Read all files before removing any, because a restored name may refer to a file that currently has another
        // name.
        let present: BTreeMap<FileId, Vec<u8>> = self
            .names
            .iter()
            .map(|(path, id)| Ok((*id, fs::read(path)?)))
            .collect::<io::Result<_>>()?;
        for entry in fs::read_dir(root)? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        let reachable = |path: &Path| {
            let above = path.ancestors().skip(1).take_while(|folder| folder.starts_with(root));
            above.into_iter().all(|folder| folder == root || kept_dirs.contains(folder))
        };
        for folder in kept_dirs.iter().filter(|it| it.starts_with(root) && reachable(it)) {
            fs::create_dir_all(folder)?;
        }
        let mut written: BTreeMap<FileId, &PathBuf> = BTreeMap::new();
        for (path, id) in kept_names.iter().filter(|(path, _)| reachable(path)) {
            match written.insert(*id, path) {
                Some(same) => fs::hard_link(same, path)?,
                None => fs::write(path, self.content(*id, present.get(id), bytes))?,
            }
        }
        Ok(())
    }

    fn content(&self, id: FileId, present: Option<&Vec<u8>>, bytes: Bytes) -> Vec<u8> {
        let durable = self.durable_bytes.get(&id).cloned().unwrap_or_default();
        // The file was removed, so the power failure can restore only its synced contents.
        let Some(present) = present else { return durable };
        match bytes {
            Bytes::Kept => present.clone(),
            Bytes::Synced => durable,
            Bytes::Zeroed => {
                let mut content = durable;
                content.resize(present.len(), 0);
                content
            }
            Bytes::Direct => {
                let mut content = durable;
                for (offset, bytes) in self.direct_writes.get(&id).into_iter().flatten() {
                    let range = *offset as usize..*offset as usize + bytes.len();
                    content.resize(content.len().max(range.end), 0);
                    content[range].copy_from_slice(bytes);
                }
                content
            }
        }
    }
}
