//! Tests of deleting files and directories.

use doldam_proto::FsError;

use crate::engine::namespace::testing::world::{World, complete, create, delete, without_why};
use crate::engine::namespace::view;

#[test]
fn a_directory_with_entries_or_unfinished_writes_is_deleted_only_recursively() {
    let mut world = World::new();
    world.mkdir("/full/sub");
    world.mkdir("/busy");
    world.mkdir("/empty");
    let write = world.create(1, "/busy/f");
    for directory in ["/full", "/busy"] {
        let refusal = FsError::DirectoryNotEmpty { path: directory.to_owned() };
        assert_eq!(world.request(1, delete(directory, false)), Err(refusal));
        world.request(1, delete(directory, true)).unwrap();
        assert!(!world.exists(directory));
    }
    world.request(1, delete("/empty", false)).unwrap();
    assert_eq!(world.stat("/").modified_ms, world.time_ms());
    assert!(matches!(
        world.request(1, complete(write.inode_id, 0, vec![])),
        Err(FsError::NotFound { .. })
    ));
    world.collect_all(100);
    world.assert_empty();
    assert_eq!(view::totals(&world.tables).unwrap().directories, 1);
}

#[test]
fn deleting_a_missing_path_or_the_root_fails() {
    let mut world = World::new();
    let refusal = FsError::NotFound { path: "/none".to_owned() };
    assert_eq!(world.request(1, delete("/none", true)), Err(refusal));
    let refusal = FsError::NotAllowed { path: "/".to_owned(), why: String::new(), cause: None };
    assert_eq!(without_why(world.request(1, delete("/", true)).unwrap_err()), refusal);
}

#[test]
fn an_overwrite_continues_after_the_old_file_is_deleted() {
    let mut world = World::new();
    world.write_file("/f", &[1]);
    let over = doldam_proto::wire::CreateCommand {
        overwrite: true,
        ..crate::engine::namespace::testing::world::create_command("/f")
    };
    let change = doldam_proto::wire::command::Change::Create(over);
    let write =
        crate::engine::namespace::testing::world::created(world.request(1, change).unwrap());
    world.request(2, delete("/f", false)).unwrap();
    let held = world.request(2, create("/f")).unwrap_err();
    assert!(matches!(held, FsError::LeaseHeld { .. }));
    world.request(1, complete(write.inode_id, 0, vec![])).unwrap();
    assert_eq!(world.stat("/f").inode.0, write.inode_id);
}
