//! Creates symbolic links, removes entries by kind, and compares targets with the model.

use doldam_proto::file::FileStatus;

use super::{Pair, compare, path, view};
use crate::engine::namespace::testing::model::File;
use crate::engine::namespace::tree::entry::tests::{remove, symlink};

impl Pair {
    pub(super) fn symlink(&mut self, at: &str, length: u64, replace: bool) {
        let found = self.ask(1, symlink(&"t".repeat(length as usize), at, replace));
        compare(found, self.model.limited(|model| model.symlink(at, length, replace)));
    }

    pub(super) fn remove(&mut self, at: &str, is_directory: bool) {
        let found = self.world.request(1, remove(at, is_directory));
        compare(found, self.model.remove(at, is_directory));
    }

    /// Checks that the entry at `at` has the target of `file`, if any, and that a link cannot be read.
    pub(super) fn compare_link(&self, at: &str, status: &FileStatus, file: &File) {
        let tables = &self.world.tables;
        assert_eq!(status.link_target, file.target(), "{at}");
        if status.is_link() {
            view::locate(tables, &path(at), 0, 1, status.inode).unwrap_err();
        }
    }
}
