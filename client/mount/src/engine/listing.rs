//! The position of an open directory, which the kernel gives as a number and the namenode as a name.

use std::collections::BTreeMap;

use super::inode::{Moment, Stored};

/// One page of a directory.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// The number of entries before `rows`.
    position: u64,
    /// The name of the last of those.
    after: String,
    pub(crate) rows: BTreeMap<String, Stored>,
    /// The name after which the next page starts, or `None` if this is the last page.
    next: Option<String>,
    pub(crate) fetched: Moment,
}

impl Listing {
    /// Moves to `position`. Returns the name after which a page is needed to get there, or to continue from there.
    pub(crate) fn seek(&mut self, position: u64) -> Option<String> {
        if position < self.position {
            *self = Self { next: Some(String::new()), ..Self::default() };
        }
        while self.position < position
            && let Some((name, _)) = self.rows.pop_first()
        {
            self.position += 1;
            self.after = name;
        }
        if self.rows.is_empty() { self.next.clone() } else { None }
    }

    /// Drops the entries from `position` on, so that they are fetched again. Earlier ones keep their positions.
    pub(crate) fn expire(&mut self, position: u64) {
        self.seek(position);
        if position == 0 || !self.rows.is_empty() {
            self.rows.clear();
            self.next = Some(self.after.clone());
        }
    }

    pub(crate) fn fill(
        &mut self,
        rows: BTreeMap<String, Stored>,
        next: Option<String>,
        fetched: Moment,
    ) {
        self.rows = rows;
        self.next = next;
        self.fetched = fetched;
    }
}
