//! Finds the renames between two snapshots of the source, by matching the inodes that left a path with those that
//! arrived at one. A rename that is not found only costs a copy.
//!
//! A path that is a file in both snapshots, or a directory in both, must never be empty. So such a directory is never
//! renamed, although its entries are, and such a file is *cloned* to its new path.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::entry::{Node, Row};

/// The estimated memory of a remembered entry, without its paths.
const ENTRY_BYTES: usize = 256;

/// The paths of a directory in the old and the new snapshot, which are to be listed together.
pub(crate) type Listing = [Option<String>; 2];

fn one_side(side: usize, path: String) -> Listing {
    if side == 0 { [Some(path), None] } else { [None, Some(path)] }
}

/// A breadth-first search. It compares the changed directories first. It then looks into added and removed ones, for as
/// long as both snapshots have unmatched entries.
#[derive(Debug, Default)]
pub(crate) struct RenameSearch {
    /// The old path of each renamed entry, by its new path.
    pub(crate) found: BTreeMap<String, String>,
    /// The old paths of the files that are cloned, if they are renamed.
    pub(crate) refilled: BTreeSet<String>,
    /// Whether an entry was ignored for lack of memory.
    pub(crate) is_incomplete: bool,
    /// For the old and the new snapshot: the path and marker of each inode without a match.
    unmatched: [BTreeMap<u64, (String, Option<u64>)>; 2],
    matched: BTreeSet<u64>,
    changed: Vec<Listing>,
    /// Unmatched directories, each with its own inode and those of its unmatched ancestors.
    one_sided: VecDeque<(Listing, Vec<u64>)>,
    /// Those inodes for the current listing.
    ancestors: Vec<u64>,
    bytes: usize,
    bytes_max: usize,
}

impl RenameSearch {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            changed: vec![[Some(String::new()), Some(String::new())]],
            bytes_max,
            ..Self::default()
        }
    }

    /// Returns the next directory, all of whose rows must be passed to [`note`](Self::note).
    pub(crate) fn next_listing(&mut self) -> Option<Listing> {
        self.ancestors.clear();
        if let Some(listing) = self.changed.pop() {
            return Some(listing);
        }
        while !self.unmatched.iter().any(BTreeMap::is_empty) {
            let (listing, ancestors) = self.one_sided.pop_front()?;
            if !ancestors.iter().any(|inode| self.matched.contains(inode)) {
                self.ancestors = ancestors;
                return Some(listing);
            }
        }
        None
    }

    /// A directory that `is_partial` is not mirrored whole, so only its entries are renamed.
    pub(crate) fn note(&mut self, row: Row, is_partial: bool) {
        if let (Some(was), Some(wanted)) = (&row.was, &row.wanted) {
            let persists = row.origin == row.path && was.is_dir() == wanted.is_dir();
            if was.inode == wanted.inode || (persists && was.is_dir()) {
                if was.is_dir() && !was.is_same_below(wanted) && self.reserve(&row.path, was) {
                    self.changed.push([Some(row.origin), Some(row.path)]);
                }
                return;
            }
            if persists {
                if !self.reserve(&row.origin, was) {
                    return;
                }
                self.refilled.insert(row.origin.clone());
            }
        }
        for (side, path, node) in [(0, row.origin, row.was), (1, row.path, row.wanted)] {
            if let Some(node) = node.filter(|node| !self.matched.contains(&node.inode)) {
                if !(is_partial && node.is_dir()) {
                    self.match_inode(side, path, &node);
                } else if self.reserve(&path, &node) {
                    self.changed.push(one_side(side, path));
                }
            }
        }
    }

    fn match_inode(&mut self, side: usize, path: String, node: &Node) {
        if let Some((other, marker)) = self.unmatched[1 - side].remove(&node.inode) {
            let (old, new) = if side == 0 { (path, other) } else { (other, path) };
            if node.is_dir() && (marker.is_none() || marker != node.marker) {
                self.changed.push([Some(old.clone()), Some(new.clone())]);
            }
            self.matched.insert(node.inode);
            self.found.insert(new, old);
        } else if self.reserve(&path, node) {
            if node.is_dir() {
                let mut ancestors = self.ancestors.clone();
                ancestors.push(node.inode);
                self.one_sided.push_back((one_side(side, path.clone()), ancestors));
            }
            self.unmatched[side].insert(node.inode, (path, node.marker));
        }
    }

    /// Files get only half of the memory, because missing the rename of a directory costs more.
    fn reserve(&mut self, path: &str, node: &Node) -> bool {
        let bytes =
            self.bytes + ENTRY_BYTES + 2 * path.len() + size_of_val(self.ancestors.as_slice());
        let fits = bytes <= if node.is_dir() { self.bytes_max } else { self.bytes_max / 2 };
        if fits {
            self.bytes = bytes;
        }
        self.is_incomplete |= !fits;
        fits
    }
}
