//! Invariant: when the namenode removes a good replica or a block's parity, enough replicas are intact. A forged
//! replica never counts as good.
//!
//! The namenode reports each such step through [`replica_probe`](doldam_namenode::engine::repair::replica_probe).

use std::rc::Rc;

use doldam_namenode::engine::namespace::view::Block;
use doldam_namenode::engine::repair::replica_probe::{Observer, Step};
use doldam_proto::digest::block::subtree_value;

use super::stored_replicas::{each_replica, group_hashes, replica_name};
use crate::simulation::Violation;
use crate::simulation::world::{Role, Server, World};

/// The invariant that a removal leaves as many intact replicas as the block needs.
pub const REMAIN: &str = "good replicas remain";
/// The invariant that a replica counts only after its content was verified.
pub const VERIFIED: &str = "only verified replicas count";

/// Returns a callback that compares each step of the namenode with the disks.
pub fn observer(world: &Rc<World>) -> Observer {
    let world = Rc::clone(world);
    Rc::new(move |step, block, address| {
        if let Err(violation) = check(&world, step, block, address) {
            world.probes.report(violation);
        }
    })
}

fn check(world: &World, step: Step, block: &Block, address: &str) -> Result<(), Violation> {
    let servers = world.servers.borrow();
    let role = world.settings.topology.datanode_at(address).map(Role::Datanode);
    let (this, others): (Vec<&Server>, Vec<&Server>) = servers
        .iter()
        .filter(|server| server.is_datanode())
        .partition(|server| Some(server.role) == role);
    match step {
        Step::Added => {
            let files: Vec<_> =
                this.iter().flat_map(|server| files_of(world, server, block)).collect();
            let is_forged = |(file, _): &(u64, bool)| world.mixed.is_forged(*file);
            if files.iter().any(is_forged) && !files.iter().any(|(_, is_intact)| *is_intact) {
                return Err(Violation::new(VERIFIED, format!("{address} is added to {block:?}")));
            }
        }
        Step::Removed { kept, waited } => {
            // A bit that flips after its replica was verified cannot be noticed in time.
            let began = world.now().saturating_sub(waited);
            let counts = |server: &&&Server| {
                server.flipped_at.is_some_and(|at| at >= began)
                    || files_of(world, server, block).iter().any(|(_, is_intact)| *is_intact)
            };
            let left = others.iter().filter(counts).count();
            // An append or a truncation turns replicas into open blocks.
            if left < kept && !block.being_written {
                let what = format!("{left} of {kept} are intact without {address}: {block:?}");
                return Err(Violation::new(REMAIN, what));
            }
        }
        Step::Sealed { waited } => {
            let began = world.now().saturating_sub(waited);
            let counts = |server: &&Server| {
                server.flipped_at.is_some_and(|at| at >= began)
                    || has_durable_replica(world, server, block)
            };
            if !this.iter().any(counts) {
                return Err(Violation::new(
                    REMAIN,
                    format!("{address} is sealed without {block:?}"),
                ));
            }
            if let Some(stripe) = block.stripe.as_ref().filter(|it| it.members[0].id == block.id) {
                world.mixed.stripes.add(world, stripe)?;
            }
        }
        Step::Released { kept } => {
            let counts = |server: &&&Server| {
                server.flipped_at.is_some() || has_durable_replica(world, server, block)
            };
            let left = this.iter().chain(&others).filter(counts).count();
            if left < kept {
                let what = format!("{left} of {kept} are intact without parity: {block:?}");
                return Err(Violation::new(REMAIN, what));
            }
        }
    }
    Ok(())
}

/// Returns the id of each replica file that the server has for `block`, and whether the file has the block's bytes.
fn files_of(world: &World, server: &Server, block: &Block) -> Vec<(u64, bool)> {
    let name = replica_name(block.id, block.generation, block.length);
    let mut files = Vec::new();
    each_replica(world, server, |found| {
        if found.name == name {
            files.push((found.file().version().0, is_block(&found.bytes(), block)));
        }
    });
    files
}

fn has_durable_replica(world: &World, server: &Server, block: &Block) -> bool {
    let (name, mut has_it) = (replica_name(block.id, block.generation, block.length), false);
    each_replica(world, server, |found| {
        has_it |= found.name == name && found.is_durable() && is_block(&found.bytes(), block);
    });
    has_it
}

fn is_block(bytes: &[u8], block: &Block) -> bool {
    subtree_value(&group_hashes(block.offset, bytes)) == Some(block.chaining_value)
}
