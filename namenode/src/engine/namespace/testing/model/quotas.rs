//! Models quotas by recounting a directory's usage each time.

use doldam_proto::FsError;

use super::{Answer, Model, Refusable, Write, names};
use crate::engine::namespace::testing::world::BLOCK;

impl Model {
    pub(crate) fn set_quotas(&mut self, path: &str, names_quota: u64, space: u64) -> Refusable {
        let directory = self.find(path, &names(path))?;
        if self.files.contains_key(&directory) {
            return Err(FsError::NotADirectory { path: path.to_owned() });
        }
        self.quotas.insert(directory, (names_quota, space));
        Ok(Answer::Done)
    }

    /// Returns the number of names and the space used below a directory.
    pub(crate) fn below(&self, directory: u64) -> (u64, u64) {
        let mut sum = (0, 0);
        for inode in self.directories[&directory].values() {
            let (names, space) = match self.files.get(inode) {
                Some(file) => (0, file.length * u64::from(file.replication)),
                None => self.below(*inode),
            };
            sum = (sum.0 + names + 1, sum.1 + space);
        }
        for write in self.writes.values().filter(|write| write.parent == directory) {
            sum = (sum.0 + 1, sum.1 + self.reach(write) * u64::from(write.replication));
        }
        sum
    }

    fn reach(&self, write: &Write) -> u64 {
        let end = |(index, block): (&u32, &u64)| {
            let length = self.blocks[block].committed?;
            Some(u64::from(*index) * BLOCK + length)
        };
        write.blocks.iter().filter_map(end).max().unwrap_or(0)
    }

    pub(crate) fn is_at_or_below(&self, at: u64, directory: u64) -> bool {
        at == directory
            || self.directories[&directory]
                .values()
                .any(|inode| !self.files.contains_key(inode) && self.is_at_or_below(at, *inode))
    }

    /// Applies `act`, unless the result would exceed a quota.
    pub(crate) fn limited(&mut self, act: impl FnOnce(&mut Self) -> Refusable) -> Refusable {
        let mut after = self.clone();
        (after.space_needed, after.replaces_file, after.overwrite_target_gone) =
            (None, false, None);
        let answer = act(&mut after)?;
        let quotas = after.quotas.iter().filter_map(|(directory, quotas)| {
            Some((after.path_of(*directory)?, *directory, *quotas))
        });
        let mut quotas: Vec<_> = quotas.collect();
        quotas.sort_by_key(|(path, ..)| std::cmp::Reverse(path.len()));
        for (path, directory, (names_quota, space_quota)) in quotas {
            let path = if path.is_empty() { "/".to_owned() } else { path };
            let (mut before, now) = (self.below(directory), after.below(directory));
            if after.overwrite_target_gone.is_some_and(|at| after.is_at_or_below(at, directory)) {
                before.0 -= 1;
            }
            // Saturate, because an unrelated directory with a quota may be empty.
            let names = now.0.saturating_sub(u64::from(after.replaces_file));
            let wanted = after.space_needed.filter(|(at, _)| after.is_at_or_below(*at, directory));
            let space = now.1 + wanted.map_or(0, |(_, space)| space);
            if names_quota != 0 && names > names_quota && names > before.0 {
                let quota = names_quota;
                let used = before.0;
                let asked = names - before.0;
                return Err(FsError::NamesQuotaExceeded { path, quota, used, asked });
            }
            if space_quota != 0 && space > space_quota && space > before.1 {
                let quota = space_quota;
                let used = before.1;
                let asked = space - before.1;
                return Err(FsError::SpaceQuotaExceeded { path, quota, used, asked });
            }
        }
        *self = after;
        Ok(answer)
    }
}
