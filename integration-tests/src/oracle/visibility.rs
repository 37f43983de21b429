//! Checks reads that run concurrently with changes. A read must return a content that the path had at some moment
//! during the read.

use super::Violation;
use super::history::{Content, History, Moment, list};

/// A read in progress.
#[derive(Debug)]
pub struct Read {
    path: String,
    begun: Moment,
}

impl Read {
    /// Returns the path that is being read.
    pub fn path(&self) -> &str {
        &self.path
    }
}

impl History {
    /// Records that a reader is about to open `path`.
    pub fn begin_read(&mut self, path: &str) -> Read {
        Read { path: path.to_owned(), begun: self.tick() }
    }

    /// Checks the result of a read that returned the whole `content`.
    ///
    /// # Errors
    /// Fails if the path did not have that content at any moment during the read.
    pub fn seen(&self, read: &Read, content: &Content) -> Result<(), Violation> {
        let possible = self.possible_since(&read.path, read.begun);
        if possible.contains(content) {
            return Ok(());
        }
        let what = format!("a reader saw {content}, but there was {}", list(&possible));
        Err(Violation { path: read.path.clone(), what })
    }

    /// Returns whether the path's content has stayed the same since the read began.
    pub fn was_steady(&self, read: &Read) -> bool {
        self.possible_since(&read.path, read.begun).len() == 1
    }

    fn possible_since(&self, path: &str, begun: Moment) -> Vec<Content> {
        let Some(spans) = self.paths.get(path) else { return vec![Content::Absent] };
        let over = |until: Option<Moment>| until.is_some_and(|until| until < begun);
        let held = spans.iter().filter(|span| !over(span.until) && span.since <= self.now);
        let mut contents: Vec<Content> = held.map(|span| span.content.clone()).collect();
        contents.sort();
        contents.dedup();
        contents
    }
}
