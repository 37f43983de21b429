//! The final check: every acknowledged file must exist with the right bytes, and no file may exist that no client
//! wrote.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use super::history::{Content, History, list};

impl History {
    /// Compares `found`, the content read from each file that the cluster lists, with the contents that the history
    /// allows.
    ///
    /// # Errors
    /// Returns a violation for every difference.
    pub fn check_all(&self, found: &BTreeMap<String, Content>) -> Result<(), Vec<Violation>> {
        let known: BTreeSet<&str> = self.paths().collect();
        let unknown = found.keys().filter(|path| !known.contains(path.as_str()));
        let mut violations: Vec<Violation> = unknown
            .map(|path| Violation { path: path.clone(), what: "nobody wrote this".to_owned() })
            .collect();
        for path in known {
            let possible = self.possible(path);
            let content = found.get(path).unwrap_or(&Content::Absent);
            if !possible.contains(content) {
                let what = format!("{content} where there must be {}", list(&possible));
                violations.push(Violation { path: path.to_owned(), what });
            }
        }
        if violations.is_empty() { Ok(()) } else { Err(violations) }
    }
}
