//! Lists up to four versions of a tree side by side, with one page of each in memory per directory level.

use std::collections::VecDeque;

use futures::future::try_join_all;

use super::engine::entry::{Node, Row};
use super::engine::exclusions::Exclusions;
use super::site::{Outcome, Site};
use crate::error::CommandError;

/// How many differences an error names.
pub(super) const DIFFERENCES_MAX: usize = 10;

/// The locations of the versions in a [`Row`].
pub(super) struct Trees<'a, S> {
    pub(super) source: &'a S,
    pub(super) target: &'a S,
    /// The source's snapshot of the previous pass.
    pub(super) was: Option<String>,
    /// The target's.
    pub(super) base: Option<String>,
    pub(super) wanted: String,
    pub(super) current: String,
    pub(super) excluded: &'a Exclusions,
}

struct Cursor<'a, S> {
    site: &'a S,
    /// `None` once all pages are fetched.
    path: Option<String>,
    after: String,
    entries: VecDeque<(String, Node)>,
}

impl<S: Site> Cursor<'_, S> {
    async fn refill(&mut self) -> Outcome {
        let Some(path) = self.path.as_ref().filter(|_| self.entries.is_empty()) else {
            return Ok(());
        };
        let (entries, more) = self.site.list(path, &self.after).await?;
        match entries.last().filter(|_| more) {
            Some((name, _)) => self.after.clone_from(name),
            None => self.path = None,
        }
        self.entries = entries.into();
        Ok(())
    }
}

/// The rows of one directory, in the order of their names. The caller may change the entries that it has received.
pub(super) struct Rows<'a, S> {
    path: String,
    origin: String,
    excluded: &'a Exclusions,
    cursors: [Cursor<'a, S>; 4],
}

impl<S: Site> Rows<'_, S> {
    pub(super) async fn next(&mut self) -> Outcome<Option<Row>> {
        loop {
            try_join_all(self.cursors.iter_mut().map(Cursor::refill)).await?;
            let fronts = self.cursors.iter().filter_map(|cursor| cursor.entries.front());
            let Some(name) = fronts.map(|entry| &entry.0).min().cloned() else { return Ok(None) };
            let [was, base, wanted, current] = self.cursors.each_mut().map(|cursor| {
                cursor.entries.pop_front_if(|entry| entry.0 == name).map(|entry| entry.1)
            });
            let path = format!("{}/{name}", self.path);
            let origin = format!("{}/{name}", self.origin);
            if !self.excluded.contains(&path) && !self.excluded.contains(&origin) {
                return Ok(Some(Row { path, origin, was, base, wanted, current, is_moved: false }));
            }
        }
    }
}

impl<'a, S: Site> Trees<'a, S> {
    /// Lists the `versions` of a directory, in the order of the fields of a row.
    pub(super) fn list(&self, path: &str, origin: &str, versions: [bool; 4]) -> Rows<'a, S> {
        self.list_with(path, origin, path, versions)
    }

    /// Like [`list`](Self::list), for a directory that the target has at `current`.
    fn list_with(
        &self,
        path: &str,
        origin: &str,
        current: &str,
        versions: [bool; 4],
    ) -> Rows<'a, S> {
        let old = |snapshot: &Option<String>| snapshot.as_ref().map(|top| format!("{top}{origin}"));
        let cursor = |index: usize, site, path: Option<String>| Cursor {
            site,
            path: path.filter(|_| versions[index]),
            after: String::new(),
            entries: VecDeque::new(),
        };
        let cursors = [
            cursor(0, self.source, old(&self.was)),
            cursor(1, self.target, old(&self.base)),
            cursor(2, self.source, Some(format!("{}{path}", self.wanted))),
            cursor(3, self.target, Some(format!("{}{current}", self.current))),
        ];
        Rows { path: path.to_owned(), origin: origin.to_owned(), excluded: self.excluded, cursors }
    }

    /// Lists the versions of `row` that are directories.
    pub(super) fn below(&self, row: &Row) -> Rows<'a, S> {
        self.below_at(row, &row.path)
    }

    /// Like [`below`](Self::below), for a directory that the target has at `current`.
    pub(super) fn below_at(&self, row: &Row, current: &str) -> Rows<'a, S> {
        let versions = [&row.was, &row.base, &row.wanted, &row.current];
        self.list_with(
            &row.path,
            &row.origin,
            current,
            versions.map(|node| node.as_ref().is_some_and(Node::is_dir)),
        )
    }

    pub(super) async fn root(&self) -> Outcome<Row> {
        let (wanted, current) = futures::try_join!(
            self.source.require(&self.wanted),
            self.target.require(&self.current)
        )?;
        let mut row = Row { wanted: Some(wanted), current: Some(current), ..Row::default() };
        self.set_origin(&mut row, "").await?;
        Ok(row)
    }

    /// Gives `row` the versions that were at `origin` in the previous pass.
    pub(super) async fn set_origin(&self, row: &mut Row, origin: &str) -> Outcome {
        origin.clone_into(&mut row.origin);
        let stat = async |site: &S, snapshot: &Option<String>| match snapshot {
            Some(top) => site.stat(&format!("{top}{origin}")).await,
            None => Ok(None),
        };
        (row.was, row.base) =
            futures::try_join!(stat(self.source, &self.was), stat(self.target, &self.base))?;
        Ok(())
    }

    /// Describes the first changes on the target since the previous pass, at and below `row`.
    pub(super) async fn target_changes(
        &self,
        row: Row,
        with_removals: bool,
    ) -> Outcome<Vec<String>> {
        let mut changes = Vec::new();
        let mut open = Vec::new();
        let mut next = Some(Row { was: None, wanted: None, ..row });
        while let Some(row) = next.filter(|_| changes.len() < DIFFERENCES_MAX) {
            match (&row.base, &row.current) {
                (None, Some(_)) if row.path.is_empty() => open.push(self.below(&row)),
                (Some(base), Some(current)) if current.is_untouched(base) => {
                    if base.is_dir() && !base.is_same_below(current) {
                        open.push(self.below(&row));
                    }
                }
                (_, None) if !with_removals => {}
                _ => changes.push(describe_change(&row)),
            }
            next = next_row(&mut open).await?;
        }
        Ok(changes)
    }

    /// Returns a path of the target that lies below the directory `origin`, and matches one of `patterns`. That
    /// directory is now at `path`.
    pub(super) async fn first_match(
        &self,
        path: &str,
        origin: &str,
        patterns: &Exclusions,
    ) -> Outcome<Option<String>> {
        let none = Exclusions::default();
        let list = |path: &str, origin: &str| Rows {
            excluded: &none,
            ..self.list(path, origin, [false, false, false, true])
        };
        let mut open = Vec::from_iter(patterns.reaches_below(origin).then(|| list(path, origin)));
        while let Some(row) = next_row(&mut open).await? {
            if patterns.contains(&row.origin) {
                return Ok(Some(row.origin));
            }
            if patterns.reaches_below(&row.origin) && row.current.as_ref().is_some_and(Node::is_dir)
            {
                open.push(list(&row.path, &row.origin));
            }
        }
        Ok(None)
    }

    pub(super) fn conflict(&self, changes: &[String]) -> CommandError {
        let cause = match self.base {
            Some(_) => "has changes of its own",
            None => "has entries of its own, and no snapshot in common with the source",
        };
        CommandError::request(
            format!("{} {cause}: {}", self.target.describe(""), enumerate(changes)),
            "check both paths and the direction; to save the target in a snapshot and make it equal to the source, \
             run once with --overwrite",
        )
    }
}

/// Returns the next row of the innermost directory that has one.
pub(super) async fn next_row<S: Site>(open: &mut Vec<Rows<'_, S>>) -> Outcome<Option<Row>> {
    while let Some(rows) = open.last_mut() {
        if let Some(row) = rows.next().await? {
            return Ok(Some(row));
        }
        open.pop();
    }
    Ok(None)
}

pub(super) fn describe_change(row: &Row) -> String {
    let change = match (&row.base, &row.current) {
        (_, None) => "removed",
        (None, _) => "added",
        (_, Some(current)) if current.is_open => "open for writing",
        _ => "modified",
    };
    format!(".{} ({change})", row.path)
}

pub(super) fn enumerate(differences: &[String]) -> String {
    let more = if differences.len() < DIFFERENCES_MAX { "" } else { ", and possibly more" };
    differences.join(", ") + more
}
