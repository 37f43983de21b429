//! Runs the [search for renames](super::engine::renames), and holds its results.

use std::collections::{BTreeMap, BTreeSet};

use super::engine::renames::RenameSearch;
use super::site::{Outcome, Site};
use super::walk::Trees;

#[derive(Debug, Default)]
pub(super) struct Renames {
    /// The old path of each entry that moves, by its new path.
    pub(super) moves: BTreeMap<String, String>,
    /// The same for the files that are cloned.
    pub(super) clones: BTreeMap<String, String>,
    /// The old paths of the entries that move.
    pub(super) vacated: BTreeSet<String>,
    pub(super) is_incomplete: bool,
}

/// Returns the range of the paths below `path`. In byte order, `0` follows the slash.
fn below(path: &str) -> std::ops::Range<String> {
    format!("{path}/")..format!("{path}0")
}

impl Renames {
    pub(super) async fn find<S: Site>(trees: &Trees<'_, S>, bytes_max: usize) -> Outcome<Self> {
        if trees.was.is_none() {
            return Ok(Self::default());
        }
        let mut search = RenameSearch::new(bytes_max);
        while let Some([old, new]) = search.next_listing() {
            let versions = [old.is_some(), false, new.is_some(), false];
            let path = new.or_else(|| old.clone()).unwrap_or_default();
            let origin = old.unwrap_or_else(|| path.clone());
            let mut rows = trees.list(&path, &origin, versions);
            while let Some(row) = rows.next().await? {
                let is_partial = trees.excluded.affects(&row.path);
                search.note(row, is_partial);
            }
        }
        let (clones, moves): (_, BTreeMap<_, _>) =
            search.found.into_iter().partition(|(_, origin)| search.refilled.contains(origin));
        let vacated = moves.values().cloned().collect();
        Ok(Self { moves, clones, vacated, is_incomplete: search.is_incomplete })
    }

    /// Returns the old paths of the entries that leave `origin`: itself, or else those below it.
    pub(super) fn leaving(&self, origin: &str) -> Vec<&String> {
        match self.vacated.get(origin) {
            Some(origin) => vec![origin],
            None => self.vacated.range(below(origin)).collect(),
        }
    }

    /// Whether an entry is renamed to a path below `path`.
    pub(super) fn arrive_below(&self, path: &str) -> bool {
        [&self.moves, &self.clones].iter().any(|found| found.range(below(path)).next().is_some())
    }
}
