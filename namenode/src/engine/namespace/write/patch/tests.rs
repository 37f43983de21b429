//! Tests that a patch is atomic, and what it leaves to snapshots, history and quotas.

use doldam_proto::digest::file::file_digest;
use doldam_proto::digest::{BlockDigest, ChainingValue};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{CreateSnapshotCommand, SetPolicyCommand};

use super::*;
use crate::engine::namespace::past::testing::{at, chmod, user};
use crate::engine::namespace::past::thinning::PATCH_VERSIONS_MAX;
use crate::engine::namespace::testing::world::{
    BLOCK, World, commit, complete, created, delete, flush, rename,
};

fn begin(world: &mut World, path: &str, length: u64) -> Result<u64, FsError> {
    begin_after(world, path, length, 0)
}

fn begin_after(world: &mut World, path: &str, length: u64, backed_up: u64) -> Result<u64, FsError> {
    let status = world.stat(path);
    let (inode_id, digest) = (status.inode.0, status.digest.unwrap().to_bytes());
    let file = Some(PatchedFile { inode_id, digest, length, replaced_bytes: 1 });
    let command =
        BeginPatchCommand { path: path.to_owned(), file, backed_up, ..Default::default() };
    Ok(created(world.request(1, Change::BeginPatch(command))?).inode_id)
}

fn finish(world: &mut World, write: u64, length: u64, indexes: &[u32]) -> Result<(), FsError> {
    let mut commits = Vec::new();
    for &index in indexes {
        let bytes = BLOCK.min(length - u64::from(index) * BLOCK);
        commits.push(commit(world.allocate(1, write, index).block_id, index, bytes, &[1, 2]));
    }
    world.request(1, complete(write, length, commits)).map(drop)
}

fn patch(world: &mut World, length: u64, indexes: &[u32]) -> Result<(), FsError> {
    let write = begin(world, "/f", length)?;
    finish(world, write, length, indexes)
}

/// Checks the digest of a file with several blocks against all their hashes.
fn check_digest(world: &World) {
    let hash = |(id, _): &(u64, u64)| {
        ChainingValue(commit(*id, 1, 1, &[]).chaining_value[..].try_into().unwrap())
    };
    let hashes: Vec<_> = world.blocks("/f").iter().map(hash).collect();
    let first = BlockDigest { chaining_value: hashes[0], root_value: None };
    assert_eq!(world.stat("/f").digest, file_digest(Some(&first), &hashes[1..]));
}

#[test]
fn a_patch_replaces_only_its_blocks_and_a_snapshot_keeps_the_old_ones() {
    let mut world = World::new();
    world.write_file("/f", &[BLOCK, BLOCK, 5]);
    let before = world.blocks("/f");
    let write = begin(&mut world, "/f", 3 * BLOCK + 1).unwrap();
    let snapshot = CreateSnapshotCommand { path: "/".into(), name: "s".into() };
    world.request(2, Change::CreateSnapshot(snapshot)).unwrap();
    world.request(2, rename("/f", "/g", false)).unwrap();
    finish(&mut world, write, 3 * BLOCK + 1, &[0, 2, 3]).unwrap();
    world.request(2, rename("/g", "/f", false)).unwrap();
    let kept: Vec<_> = world.blocks("/f").iter().map(|block| before.contains(block)).collect();
    assert_eq!((kept, world.cuts("/f")), (vec![false, true, false, false], 1));
    assert_eq!(world.blocks("/.snapshot/s/f"), before);
    check_digest(&world);
}

#[test]
fn a_failed_patch_changes_nothing_and_leaves_nothing() {
    let mut world = World::new();
    world.write_file("/f", &[BLOCK, 5]);
    let before = world.blocks("/f");
    let gap = patch(&mut world, 3 * BLOCK, &[2]);
    assert!(matches!(gap, Err(FsError::InvalidArgument { .. })), "{gap:?}");
    let earlier = begin(&mut world, "/f", 9).unwrap();
    let later = begin(&mut world, "/f", 9).unwrap();
    let lost = |inode| Err(FsError::LeaseLost { inode });
    assert_eq!(finish(&mut world, earlier, 9, &[]), lost(earlier));
    assert_eq!(world.request(1, flush(later, 0, None)).map(drop), lost(later));
    assert_eq!(world.blocks("/f"), before);
    world.request(2, delete("/f", false)).unwrap();
    assert!(matches!(finish(&mut world, later, 9, &[0]), Err(FsError::NotFound { .. })));
    let client_id = crate::engine::namespace::testing::world::client_id(1).to_bytes();
    world.own(Change::ExpireLease(doldam_proto::wire::ExpireLeaseCommand { client_id })).unwrap();
    world.collect_all(10);
    world.assert_empty();
}

#[test]
fn the_digest_of_a_long_file_follows_every_change() {
    let mut world = World::new();
    world.write_file("/f", &[BLOCK; 67]);
    let steps: [(u64, &[u32]); 7] = [
        (67 * BLOCK, &[3]),
        (67 * BLOCK, &[40, 66]),
        (67 * BLOCK + 1, &[67]),
        (67 * BLOCK, &[]),
        (66 * BLOCK, &[]),
        (64 * BLOCK, &[0]),
        (66 * BLOCK - 1, &[64, 65]),
    ];
    for (length, indexes) in steps {
        patch(&mut world, length, indexes).unwrap();
        check_digest(&world);
    }
    assert!(patch(&mut world, 67 * BLOCK, &[66]).is_err(), "the block before it is short");
}

#[test]
fn only_growth_needs_quota() {
    let mut world = World::new();
    world.mkdir("/d");
    world.write_file("/d/f", &[BLOCK, 5]);
    let quota = SetPolicyCommand { path: "/d".into(), space_quota: Some(1), ..Default::default() };
    world.request(1, Change::SetPolicy(quota)).unwrap();
    let write = begin(&mut world, "/d/f", BLOCK + 5).unwrap();
    finish(&mut world, write, BLOCK + 5, &[0, 1]).unwrap();
    let grown = begin(&mut world, "/d/f", BLOCK + 6);
    assert!(matches!(grown, Err(FsError::SpaceQuotaExceeded { .. })), "{grown:?}");
}

#[test]
fn a_patch_needs_read_and_write_permission() {
    let mut world = World::with_history();
    world.write_file("/f", &[5]);
    for (mode, is_allowed) in [(0o644, false), (0o622, false), (0o666, true)] {
        world.caller = Some(user("root"));
        world.request(1, chmod("/f", mode)).unwrap();
        world.caller = Some(user("ann"));
        assert_eq!(patch(&mut world, 5, &[0]).is_ok(), is_allowed, "{mode:o}");
    }
}

#[test]
fn a_database_leaves_few_versions_among_them_its_first_and_that_of_the_last_backup() {
    let mut world = World::with_history();
    world.write_file("/f", &[BLOCK, BLOCK]);
    let mut states = vec![(world.past().stamp, world.blocks("/f"))];
    for step in 0..60 {
        world.set_time_ms(world.time_ms() + 100);
        let backed_up = states.get(17).map_or(0, |state| state.0);
        let write = begin_after(&mut world, "/f", 2 * BLOCK, backed_up).unwrap();
        finish(&mut world, write, 2 * BLOCK, &[step % 2]).unwrap();
        states.push((world.past().stamp, world.blocks("/f")));
    }
    world.collect_all(10);
    let blocks: BTreeSet<u64> = world.on_disk.iter().map(|(_, block)| *block).collect();
    assert!(blocks.len() <= 2 * (PATCH_VERSIONS_MAX + 2), "{} blocks", blocks.len());
    for (index, (stamp, then)) in states.iter().enumerate() {
        let shown = world.blocks(&at(*stamp, "/f"));
        assert!(states[..=index].iter().any(|state| state.1 == shown), "{index} shows later bytes");
        assert!(shown == *then || ![0, 17, 60].contains(&index), "{index} is lost");
    }
}
