//! Of every block of an acknowledged file there is a good copy on some disk, whatever is down: in a file of its own, or
//! in the log from which a start makes one.
//!
//! The moment the last one goes is the moment to fail, long before anybody misses it. Files that were written with
//! less durability than the power loss that came are left out: they were promised nothing.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use super::{logged_copies, replica_hashes};
use crate::simulation::Violation;
use crate::simulation::oracle::content::ContentId;
use crate::simulation::oracle::tree::{Node, Tree};
use crate::simulation::world::World;

/// Checks it.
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
            // Small blocks are where a start looks first: read only when a block is nowhere else.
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

/// What is in a file in every state that is possible.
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
