//! Models symbolic links, and removals of one kind of entry. A target is a run of one letter, so its length defines it.

use doldam_proto::FsError;

use super::{Answer, File, Model, Refusable, exists, is_directory, names};

impl File {
    /// Returns the target of a link, which is the only file with a length but without blocks.
    pub(crate) fn target(&self) -> Option<String> {
        (self.length > 0 && self.blocks.is_empty()).then(|| "t".repeat(self.length as usize))
    }

    /// Returns numbers that are equal for two files exactly if their digests are.
    pub(crate) fn contents(&self) -> Vec<u64> {
        if self.target().is_some() { vec![u64::MAX, self.length] } else { self.blocks.clone() }
    }
}

impl Model {
    pub(crate) fn symlink(&mut self, path: &str, length: u64, replace: bool) -> Refusable {
        let Some((parent, name)) = self.place(path)? else { return Err(exists(path)) };
        match self.directories[&parent].get(name).copied() {
            Some(_) if !replace => return Err(exists(path)),
            Some(there) if self.directories.contains_key(&there) => return Err(is_directory(path)),
            Some(_) => _ = self.unlink(parent, name),
            None => {}
        }
        self.directories.entry(parent).or_default().insert(name.to_owned(), self.next_inode);
        self.files.insert(self.next_inode, File { length, replication: 1, blocks: Vec::new() });
        self.next_inode += 1;
        Ok(Answer::Done)
    }

    pub(crate) fn remove(&mut self, path: &str, wants_directory: bool) -> Refusable {
        let is_file = self.files.contains_key(&self.find(path, &names(path))?);
        if is_file && wants_directory {
            return Err(FsError::NotADirectory { path: path.to_owned() });
        }
        if is_file || wants_directory { self.delete(path, false) } else { Err(is_directory(path)) }
    }
}
