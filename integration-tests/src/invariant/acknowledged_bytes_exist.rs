//! Invariant: every block of an acknowledged file has an intact copy on some disk, whichever servers are down. The copy
//! is either a replica file or a record in the small-block log, from which a starting datanode restores the replica.
//!
//! The check fails as soon as the last copy disappears, long before a reader would notice. It skips files whose
//! requested durability was too weak for a power failure that followed, because their survival was never guaranteed.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use super::{logged_copies, replica_hashes};
use crate::simulation::Violation;
use crate::simulation::oracle::content::ContentId;
use crate::simulation::oracle::tree::{Node, Tree};
use crate::simulation::world::World;

/// Checks that every block of every acknowledged file has an intact copy.
pub(super) fn check(world: &World) -> Result<(), Violation> {
    let there = replica_hashes(world);
    let logged = OnceCell::new();
    let contents = world.contents.borrow();
    for content in certain_contents(world) {
        let facts = contents.get(content);
        if facts.acknowledged.is_none() || facts.may_be_lost {
            continue;
        }
        let is_lost = |hash: &blake3::Hash| {
            // A starting datanode restores small blocks from its log. Parse the logs only if a block has no replica
            // file.
            !there.contains(hash.as_bytes())
                && !logged.get_or_init(|| logged_copies(world)).contains(hash.as_bytes())
        };
        if let Some(index) = facts.blocks.iter().position(is_lost) {
            let what = format!("{content:?}, block {index} of {}", facts.blocks.len());
            return Err(Violation::new("acknowledged bytes exist", what));
        }
    }
    Ok(())
}

/// Returns the file contents that must exist: those that some file holds in every namespace state that the oracle
/// considers possible.
fn certain_contents(world: &World) -> BTreeSet<ContentId> {
    let mut certain = BTreeSet::new();
    for history in world.histories.borrow().iter() {
        let possible = history.possible();
        let mut states = possible.iter().map(contents_of);
        let first = states.next().unwrap_or_default();
        certain.extend(states.fold(first, |both, state| &both & &state));
    }
    certain
}

fn contents_of(state: &Tree) -> BTreeSet<ContentId> {
    let content = |node: &Node| match node {
        Node::File { content, .. } => Some(*content),
        Node::Folder(_) => None,
    };
    state.values().filter_map(content).collect()
}
