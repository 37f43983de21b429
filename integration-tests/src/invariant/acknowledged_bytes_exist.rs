//! Invariant: every block of an acknowledged file has an intact copy on some disk, or enough other members of its
//! stripe have, whichever servers are down.
//!
//! The check fails as soon as the last copy disappears, long before a reader would notice. It skips files whose
//! requested durability was too weak for a power failure that followed, because their survival was never guaranteed.

use std::collections::BTreeSet;

use super::replica_hashes;
use crate::simulation::Violation;
use crate::simulation::oracle::content::ContentId;
use crate::simulation::oracle::tree::{Node, Tree};
use crate::simulation::world::World;

/// Checks that every block of every acknowledged file has an intact copy.
pub(super) fn check(world: &World) -> Result<(), Violation> {
    let mut there = replica_hashes(world);
    world.mixed.stripes.add_decodable(&mut there);
    let contents = world.contents.borrow();
    for content in certain_contents(world) {
        let facts = contents.get(content);
        if facts.acknowledged.is_none() || facts.may_be_lost {
            continue;
        }
        let is_lost = |hash: &blake3::Hash| !there.contains(hash.as_bytes());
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
