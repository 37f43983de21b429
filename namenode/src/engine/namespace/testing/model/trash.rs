//! Models the trash as renames, and deletions by age.

use super::{Answer, Model, Refusable, names};

impl Model {
    /// Moves a deletable path into the trash `directory`. The real namespace chose it, so the target never
    /// exists.
    pub(crate) fn trash(&mut self, path: &str, recursive: bool, directory: &str) -> Refusable {
        self.clone().delete(path, recursive)?;
        let target = format!("{directory}{path}");
        let above = names(&target);
        self.make_all(&target, &above[..above.len() - 1])?;
        self.trash.entry(directory.to_owned()).or_insert(self.trash_ms);
        self.rename(path, &target, false)?;
        Ok(Answer::Trashed(target))
    }

    /// Advances the trash's age by `passed_ms`, and deletes the entries that are at least `keep_ms` old.
    pub(crate) fn expire_trash(&mut self, passed_ms: u64, keep_ms: u64) {
        if self.find("/.trash", &[".trash"]).is_ok() {
            self.trash_ms += passed_ms;
        }
        for (directory, made_at) in std::mem::take(&mut self.trash) {
            if self.trash_ms - made_at < keep_ms {
                self.trash.insert(directory, made_at);
            } else {
                self.delete(&directory, true).unwrap();
            }
        }
    }
}
