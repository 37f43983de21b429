//! Tests that quotas reject growth, name the directory and the limit in the error, and never reject commands that free
//! space.

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    AbandonCommand, AppendCommand, CreateCommand, SetPolicyCommand, SetReplicationCommand,
};

use crate::engine::namespace::testing::world::{
    BLOCK, World, allocate, append_command, commit, complete, create, create_command, created,
    delete, mkdir, rename,
};

fn limit(world: &mut World, path: &str, names: u64, space: u64) {
    let command = SetPolicyCommand {
        path: path.to_owned(),
        names_quota: Some(names),
        space_quota: Some(space),
        ..SetPolicyCommand::default()
    };
    world.request(1, Change::SetPolicy(command)).unwrap();
}

fn no_names(path: &str, quota: u64, used: u64, asked: u64) -> FsError {
    FsError::NamesQuotaExceeded { path: path.to_owned(), quota, used, asked }
}

fn no_space(path: &str, quota: u64, used: u64, asked: u64) -> FsError {
    FsError::SpaceQuotaExceeded { path: path.to_owned(), quota, used, asked }
}

#[test]
fn a_name_quota_refuses_the_first_name_over_the_limit() {
    let mut world = World::new();
    world.mkdir("/q/d");
    limit(&mut world, "/q", 3, 0);
    world.create(1, "/q/d/unfinished");
    world.write_file("/q/f", &[1]);
    let refused = no_names("/q", 3, 3, 1);
    assert_eq!(world.request(1, create("/q/d/g")), Err(refused.clone()));
    assert_eq!(world.request(1, mkdir("/q/d/e", false)), Err(refused));
    world.write_file("/out", &[1]);
    assert_eq!(world.request(1, rename("/out", "/q/in", false)), Err(no_names("/q", 3, 3, 1)));
    world.request(1, rename("/q/f", "/q/d/f", false)).unwrap();
    world.write_over("/q/d/f", &[2], true);
    world.request(1, delete("/q/d/f", false)).unwrap();
    world.request(1, rename("/out", "/q/in", false)).unwrap();
}

#[test]
fn a_replacement_needs_a_name_itself_once_the_old_file_was_moved_away() {
    let mut world = World::new();
    world.mkdir("/q");
    world.write_file("/q/f", &[1]);
    limit(&mut world, "/q", 1, 0);
    let over = CreateCommand { overwrite: true, ..create_command("/q/f") };
    let write = created(world.request(1, Change::Create(over)).unwrap());
    world.request(2, rename("/q/f", "/q/g", false)).unwrap();
    let commits = vec![commit(write.block_id, 0, 1, &[1, 2])];
    let finish = complete(write.inode_id, 1, commits);
    assert_eq!(world.request(1, finish.clone()), Err(no_names("/q", 1, 1, 1)));
    world.request(2, rename("/q/g", "/g", false)).unwrap();
    world.request(1, finish).unwrap();
    assert_eq!(world.request(1, mkdir("/q/d", false)), Err(no_names("/q", 1, 1, 1)));
}

#[test]
fn a_quota_below_current_usage_refuses_growth_but_allows_reductions() {
    let mut world = World::new();
    world.mkdir("/q/a/b");
    world.write_file("/q/a/f", &[10]);
    limit(&mut world, "/q", 1, 1);
    assert_eq!(world.request(1, mkdir("/q/c", false)), Err(no_names("/q", 1, 3, 1)));
    world.request(1, rename("/q/a/f", "/q/f", false)).unwrap();
    world.request(1, delete("/q/a/b", false)).unwrap();
    world.request(1, delete("/q/a", false)).unwrap();
    assert_eq!(world.request(1, mkdir("/q/c", false)), Err(no_names("/q", 1, 1, 1)));
    let set = |replication| {
        Change::SetReplication(SetReplicationCommand {
            path: "/q/f".to_owned(),
            replication,
            needs_replicas: false,
        })
    };
    assert_eq!(world.request(1, set(3)), Err(no_space("/q", 1, 20, 10)));
    world.request(1, set(1)).unwrap();
}

#[test]
fn space_is_refused_when_it_is_committed_and_not_before() {
    let mut world = World::new();
    world.mkdir("/q");
    limit(&mut world, "/q", 0, 2 * BLOCK);
    let writes: Vec<_> =
        (1..=3).map(|client| (client, world.create(client, &format!("/q/{client}")))).collect();
    let finish = |world: &mut World, which: usize, length: u64| {
        let (client, write) = &writes[which];
        let commits = vec![commit(write.block_id, 0, length, &[1, 2])];
        world.request(*client, complete(write.inode_id, length, commits))
    };
    finish(&mut world, 0, BLOCK / 2).unwrap();
    let refused = no_space("/q", 2 * BLOCK, BLOCK, BLOCK + 2);
    assert_eq!(finish(&mut world, 1, BLOCK / 2 + 1), Err(refused));
    finish(&mut world, 1, BLOCK / 2).unwrap();
    let full = no_space("/q", 2 * BLOCK, 2 * BLOCK, 2);
    assert_eq!(world.request(3, allocate(writes[2].1.inode_id, 1)), Err(full.clone()));
    assert_eq!(world.request(1, create("/q/more")), Err(full.clone()));
    let empty = CreateCommand {
        allocate_first: false,
        first_targets: vec![],
        ..create_command("/q/empty")
    };
    world.request(1, Change::Create(empty)).unwrap();
    let append = append_command("/q/1", writes[0].1.block_id, 1);
    assert_eq!(world.request(1, Change::Append(append.clone())), Err(full));
    let cut = AppendCommand { truncate: true, truncate_to: 1, ..append };
    world.request(1, Change::Append(cut)).unwrap();
    let inode_id = writes[0].1.inode_id;
    world.request(1, Change::Abandon(AbandonCommand { inode_id })).unwrap();
}

#[test]
fn a_quota_error_names_the_nearest_directory_whose_quota_is_exceeded() {
    let mut world = World::new();
    world.mkdir("/q/r/s");
    limit(&mut world, "/q", 2, 0);
    limit(&mut world, "/q/r", 1, 0);
    assert_eq!(world.request(1, mkdir("/q/r/s/t/u", true)), Err(no_names("/q/r", 1, 1, 2)));
    assert_eq!(world.request(1, mkdir("/q/t", true)), Err(no_names("/q", 2, 2, 1)));
    let unknown = |path: &str| {
        Change::SetPolicy(SetPolicyCommand { path: path.to_owned(), ..Default::default() })
    };
    let path = "/none".to_owned();
    assert_eq!(world.request(1, unknown("/none")), Err(FsError::NotFound { path }));
    world.write_file("/f", &[1]);
    let path = "/f".to_owned();
    assert_eq!(world.request(1, unknown("/f")), Err(FsError::NotADirectory { path }));
}
