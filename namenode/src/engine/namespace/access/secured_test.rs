//! Tests of the rules for authenticated callers. The integration tests try the whole table in every protocol.

use doldam_proto::FsError;
use doldam_proto::permissions::Access;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    Caller, CensusCommand, Command, CreateCommand, SetPolicyCommand, TrashCommand,
};

use super::tests::{ask, caller, chmod, chown, denied, is, write};
use crate::engine::namespace::snapshot::tests::snapshot;
use crate::engine::namespace::testing::world::{
    World, complete, create_command, created, delete, mkdir, path, rename, trash,
};
use crate::engine::namespace::{apply, apply_again, view};

fn user(name: &str) -> Caller {
    Caller { authenticated: true, ..caller(name, &["team"]) }
}

fn count_all(world: &mut World) {
    world.own(Change::Census(CensusCommand { max_items: 1000 })).unwrap();
}

/// Returns a world in which the group `team` may write to `/team`, and Ann has the private directory `/team/a/private`.
fn world() -> (World, Caller, Caller) {
    let (mut world, ann) = (World::new(), user("ann"));
    world.mkdir("/team");
    world.own(chown("/team", "lead", "team")).unwrap();
    world.own(chmod("/team", 0o770)).unwrap();
    ask(&mut world, &ann, mkdir("/team/a/private", true)).unwrap();
    ask(&mut world, &ann, chmod("/team/a", 0o775)).unwrap();
    ask(&mut world, &ann, chmod("/team/a/private", 0o700)).unwrap();
    (world, ann, user("bob"))
}

fn sees_summary(world: &World, caller: &Caller, at: &str) -> bool {
    let status = view::stat_for(&world.tables, caller, &path(at)).unwrap();
    assert_eq!(status.below.is_some(), status.changed_below.is_some());
    status.below.is_some()
}

#[test]
fn a_summary_is_withheld_unless_the_caller_may_list_the_whole_tree() {
    let (mut world, ann, bob) = world();
    assert!(!sees_summary(&world, &ann, "/team"), "trusted the counts before the census");
    world.own(snapshot("/team", "old")).unwrap();
    count_all(&mut world);
    world.own(snapshot("/team", "new")).unwrap();
    for at in ["/team", "/team/a", "/team/a/private", "/team/.snapshot/new/a"] {
        assert!(sees_summary(&world, &ann, at) && !sees_summary(&world, &bob, at), "{at}");
        assert!(
            sees_summary(&world, &user("sue"), at) && sees_summary(&world, &caller("bob", &[]), at)
        );
    }
    assert!(!sees_summary(&world, &bob, "/team/.snapshot/old/a"));
    let listed = view::list_for(&world.tables, &bob, &path("/team"), "", 0).unwrap();
    assert_eq!(listed.entries[0].below, None);
    for (mode, is_seen) in [(0o750, true), (0o740, false), (0o705, false), (0o755, true)] {
        ask(&mut world, &ann, chmod("/team/a/private", mode)).unwrap();
        assert_eq!(sees_summary(&world, &bob, "/team"), is_seen, "{mode:o}");
    }
}

#[test]
fn no_error_reveals_whether_a_private_directory_is_empty() {
    let (mut world, ann, bob) = world();
    ask(&mut world, &bob, mkdir("/team/b", false)).unwrap();
    for _ in 0..2 {
        for change in [
            delete("/team/a/private", false),
            delete("/team/a/private", true),
            delete("/team/a", true),
            trash("/team/a", true),
            rename("/team/b", "/team/a/private", true),
            rename("/team/a/private", "/team/b/taken", false),
            rename("/team/a", "/team/b/taken", false),
        ] {
            let refusal = denied(ask(&mut world, &bob, change.clone()));
            assert_eq!(refusal, is(Access::Read, "/team/a/private"), "{change:?}");
        }
        write(&mut world, &ann, "/team/a/private/f").unwrap();
    }
    ask(&mut world, &ann, rename("/team/a", "/a", false)).unwrap();
}

#[test]
fn the_trash_grows_only_through_deletions_and_keeps_its_quota() {
    let (mut world, ann, bob) = world();
    for caller in [&ann, &bob] {
        write(&mut world, caller, "/team/f").unwrap();
        let (path, user) = ("/team/f".to_owned(), caller.user.clone());
        ask(&mut world, caller, Change::Trash(TrashCommand { path, recursive: false, user }))
            .unwrap();
    }
    world.own(chown("/.trash", "bob", "")).unwrap();
    let quota = SetPolicyCommand {
        path: "/.trash/bob".to_owned(),
        space_quota: Some(1),
        ..Default::default()
    };
    world.own(Change::SetPolicy(quota)).unwrap();
    write(&mut world, &bob, "/team/f").unwrap();
    for change in [
        Change::Create(create_command("/.trash/bob/f")),
        mkdir("/.trash/eve", false),
        rename("/team/f", "/.trash/bob/f", false),
        snapshot("/.trash/bob", "s"),
        delete("/.trash/bob", true),
        rename("/.trash/bob", "/team/mine", false),
        rename("/.trash/ann", "/.trash/taken", false),
        chmod("/.trash", 0o700),
    ] {
        let refusal = ask(&mut world, &bob, change.clone()).unwrap_err();
        assert!(matches!(refusal, FsError::NotAllowed { .. }), "{change:?}: {refusal}");
    }
    ask(&mut world, &ann, delete("/.trash/ann", true)).unwrap();
}

#[test]
fn a_digest_is_withheld_and_cannot_be_guessed_without_read_permission() {
    let (mut world, ann, bob) = world();
    write(&mut world, &ann, "/team/f").unwrap();
    ask(&mut world, &ann, chmod("/team/f", 0o620)).unwrap();
    let digest = |caller| view::stat_for(&world.tables, caller, &path("/team/f")).unwrap().digest;
    assert!(digest(&ann).is_some() && digest(&bob).is_none());
    let guess = CreateCommand {
        overwrite: true,
        expected_digest: vec![1; 32].into(),
        ..create_command("/team/f")
    };
    assert_eq!(denied(ask(&mut world, &bob, Change::Create(guess))), is(Access::Read, "/team/f"));
}

#[test]
fn the_id_of_another_clients_write_reveals_no_path() {
    let (mut world, ann, bob) = world();
    write(&mut world, &ann, "/team/a/private/f").unwrap();
    let create = CreateCommand { overwrite: true, ..create_command("/team/a/private/f") };
    let inode = created(ask(&mut world, &ann, Change::Create(create)).unwrap()).inode_id;
    let command = Command { caller: Some(bob), ..world.command(2, complete(inode, 0, vec![])) };
    assert_eq!(world.run(command), Err(FsError::LeaseLost { inode }));
}

#[test]
fn a_journal_replays_changes_that_only_an_earlier_release_allowed() {
    let (mut world, _, bob) = world();
    let command = Command { caller: Some(bob), ..world.command(1, snapshot("/team", "s")) };
    assert_eq!(
        denied(apply(&world.tables, &command).unwrap().outcome),
        is(Access::Change, "/team")
    );
    apply_again(&world.tables, &command).unwrap().outcome.unwrap();
}

#[test]
fn a_journal_replays_a_recursive_delete_whose_tree_was_not_checked() {
    let (mut world, ann, _) = world();
    ask(&mut world, &ann, mkdir("/team/a/private/inner", false)).unwrap();
    let bob = Some(caller("bob", &["team"]));
    for change in [delete("/team/a", true), trash("/team/a", true)] {
        let command = Command { caller: bob.clone(), ..world.command(1, change) };
        let refusal = denied(apply(&world.tables, &command).unwrap().outcome);
        assert_eq!(refusal, is(Access::Read, "/team/a/private"));
        apply_again(&world.tables, &command).unwrap().outcome.unwrap();
    }
}
