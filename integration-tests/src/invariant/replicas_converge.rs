//! Invariant: after recovery, the disks hold exactly the replicas that the namenode lists, all intact and durable.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use doldam_client::{BlockHealth, FsckFile};

use super::survival::disks::valid_sidecars;
use super::{Copy, replica_copies};
use crate::simulation::oracle::tree::snapshot_path;
use crate::simulation::world::World;
use crate::simulation::{held_files, stream_snapshots};

/// Compares the replicas on the disks with those that `fsck` listed in `files`.
///
/// # Errors
/// Describes the first difference. The cluster may still be recovering.
pub fn check(world: &World, files: &[FsckFile]) -> Result<(), String> {
    let copies = replica_copies(world);
    let mut listed: BTreeSet<(usize, String)> = BTreeSet::new();
    // The replicas of snapshotted files that clients flush and append to. The oracle may not know their content,
    // because a writer may have extended the block beyond the snapshot's length without recording the bytes.
    let mut unknown: BTreeSet<String> = BTreeSet::new();
    for file in files {
        if file.health != BlockHealth::Healthy {
            return Err(format!("{} is {:?}: {:?}", file.path, file.health, file.blocks));
        }
        let members = file.erasure.iter().flat_map(|it| &it.stripes).flat_map(|it| &it.members);
        let members = members.map(|it| (it.id, it.generation, &it.replicas));
        let blocks = file.blocks.iter().map(|it| (it.id, it.generation, &it.replicas));
        for (block, generation, replicas) in blocks.chain(members) {
            for node in replicas {
                let found = find(world, &copies, &node.address, block.0, generation.0)?;
                if file.path.starts_with(&snapshot_path(stream_snapshots::DIRECTORY, ""))
                    || file.path.starts_with(held_files::DIRECTORY)
                {
                    unknown.insert(found.1.clone());
                }
                listed.insert(found);
            }
        }
    }
    let sidecars: Vec<_> = world.servers.borrow().iter().map(valid_sidecars).collect();
    for (stem, copies) in &copies {
        for copy in copies {
            if !listed.contains(&(copy.server, stem.clone())) {
                let machine = &world.servers.borrow()[copy.server].machine;
                let beside: Vec<_> = machine.files_below(copy.path.parent().unwrap_or(&copy.path));
                return Err(format!("nobody lists {copy:?}, beside it: {beside:?}"));
            }
            if !copy.is_good && !unknown.contains(stem) || !copy.is_durable {
                return Err(format!("a bad or volatile replica is left: {copy:?}"));
            }
            if copy.record.is_none()
                && !sidecars[copy.server].contains(&copy.path.with_extension(""))
            {
                return Err(format!("a replica without a valid sidecar is left: {copy:?}"));
            }
        }
    }
    nothing_is_left_over(world)
}

/// Finds the replica of a block on the datanode at `address`, and returns the server's index and the replica's name.
fn find(
    world: &World,
    copies: &BTreeMap<String, Vec<Copy>>,
    address: &str,
    block: u64,
    generation: u64,
) -> Result<(usize, String), String> {
    let prefix = format!("{block:016x}_{generation}_");
    let server = world.settings.topology.datanode_at(address).map(|number| 1 + number);
    for (stem, copies) in
        copies.range(prefix.clone()..).take_while(|(stem, _)| stem.starts_with(&prefix))
    {
        if let Some(copy) = copies.iter().find(|copy| Some(copy.server) == server) {
            return Ok((copy.server, stem.clone()));
        }
    }
    Err(format!("{address} is listed with {prefix} and does not have it"))
}

/// Checks that the `writing`, `trash` and `quarantine` directories of all datanodes are empty.
fn nothing_is_left_over(world: &World) -> Result<(), String> {
    for server in world.servers.borrow().iter().filter(|server| server.is_datanode()) {
        for (path, _) in server.machine.files_below(Path::new("/")) {
            let place = path.iter().nth(2).and_then(|place| place.to_str());
            if matches!(place, Some("writing" | "trash" | "quarantine")) {
                return Err(format!("{} still has {}", server.name, path.display()));
            }
        }
    }
    Ok(())
}
