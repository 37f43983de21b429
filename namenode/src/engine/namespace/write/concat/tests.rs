//! Tests that concat is atomic.

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{ConcatCommand, ConcatFile, CreateCommand, FileStatus};

use crate::engine::namespace::testing::world::{
    BLOCK, World, allocate, allocated, commit, completed_status, create_command, created,
    without_why,
};

pub(crate) fn as_it_is(world: &World, path: &str) -> ConcatFile {
    let status = world.stat(path);
    let digest = status.digest.unwrap().to_bytes();
    ConcatFile { path: path.to_owned(), inode_id: status.inode.0, length: status.length, digest }
}

/// Builds the command that appends `/b` and `/c` to `/a`, which has one full block and 5 more bytes. The rebuilt last
/// block has `tail` bytes.
fn joining(world: &mut World, tail: u64) -> ConcatCommand {
    let create = CreateCommand {
        overwrite: true,
        allocate_first: false,
        first_targets: Vec::new(),
        ..create_command("/a")
    };
    let write = created(world.request(1, Change::Create(create)).unwrap()).inode_id;
    let block = allocated(world.request(1, allocate(write, 1)).unwrap()).block_id;
    ConcatCommand {
        inode_id: write,
        target: Some(as_it_is(world, "/a")),
        sources: vec![as_it_is(world, "/b"), as_it_is(world, "/c")],
        length: BLOCK + tail,
        commits: vec![commit(block, 1, tail, &[1, 2])],
    }
}

fn world() -> (World, FileStatus) {
    let mut world = World::new();
    let target = world.write_file("/a", &[BLOCK, 5]);
    world.write_file("/b", &[7]);
    world.write_file("/c", &[BLOCK]);
    (world, target)
}

#[test]
fn concat_atomically_extends_the_target_and_deletes_the_sources() {
    let (mut world, target) = world();
    let command = joining(&mut world, 12);
    let joined = completed_status(world.request(1, Change::Concat(command)).unwrap());
    let status = joined.status.unwrap();
    assert_eq!((status.inode_id, status.length), (target.inode_id, BLOCK + 12));
    assert_ne!(status.digest, target.digest);
    assert!(!world.exists("/b") && !world.exists("/c"));
    assert_eq!(world.shown("/a"), [(1, BLOCK, vec![1, 2]), (1, 12, vec![1, 2])]);
    assert_eq!(world.cuts("/a"), 0);
    world.collect_all(1);
    assert_eq!(world.on_disk.len(), 4, "two blocks on two nodes are left");
}

#[test]
fn concat_fails_without_effect_if_one_of_its_files_was_replaced() {
    for changed in ["/a", "/b", "/c"] {
        let (mut world, _) = world();
        let command = joining(&mut world, 12);
        world.write_over(changed, &[7], true);
        // Overwriting the target also takes over the concat's path reservation and lease.
        let expected = match changed {
            "/a" => FsError::LeaseLost { inode: command.inode_id },
            path => FsError::FileChanged { path: path.to_owned() },
        };
        let refused = world.request(1, Change::Concat(command)).unwrap_err();
        assert_eq!(refused, expected);
        assert!(["/a", "/b", "/c"].iter().all(|path| world.exists(path)));
    }
}

#[test]
fn concat_refuses_invalid_sources_a_missing_target_and_a_wrong_length() {
    let (mut world, _) = world();
    let good = joining(&mut world, 12);
    let refused = |world: &mut World, command: ConcatCommand| {
        without_why(world.request(1, Change::Concat(command)).unwrap_err())
    };
    let wrong =
        |field: &str| FsError::InvalidArgument { field: field.to_owned(), why: String::new() };
    let twice = vec![good.sources[0].clone(); 2];
    let found = refused(&mut world, ConcatCommand { sources: twice, ..good.clone() });
    assert_eq!(found, wrong("sources"));
    let itself = vec![good.target.clone().unwrap()];
    let found = refused(&mut world, ConcatCommand { sources: itself, ..good.clone() });
    assert_eq!(found, wrong("sources"));
    let found = refused(&mut world, ConcatCommand { target: None, ..good.clone() });
    assert_eq!(found, wrong("target"));
    let short = ConcatCommand { length: BLOCK + 11, ..good.clone() };
    assert!(matches!(refused(&mut world, short), FsError::BlockMismatch { .. }));
    world.request(1, Change::Concat(good)).unwrap();
}
