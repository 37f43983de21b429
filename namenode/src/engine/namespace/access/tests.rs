//! Tests of permissions. Each rejection must match an independent implementation of the rules, and each permitted
//! command must have the same result as for a superuser.

use std::collections::BTreeMap;

use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::permissions::{Access, Permissions};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    AppendCommand, Caller, Command, ConcatCommand, ConcatFile, CreateCommand,
    CreateSnapshotCommand, DeleteSnapshotCommand, FormatCommand, Outcome, RemoveXattrCommand,
    SetAttributesCommand, SetPolicyCommand, SetReplicationCommand, SetTimesCommand,
    SetXattrCommand,
};
use proptest::prelude::*;

use crate::engine::namespace::access::check_access;
use crate::engine::namespace::snapshot::tests::{delete_snapshot, snapshot};
use crate::engine::namespace::testing::world::{
    World, complete, create_command, created, delete, mkdir, path, register, rename, trash,
};
use crate::engine::namespace::{NamespaceError, apply, view};
use crate::engine::tables::MemoryTables;

pub(crate) fn caller(user: &str, groups: &[&str]) -> Caller {
    let groups = groups.iter().map(ToString::to_string).collect();
    Caller { user: user.to_owned(), groups, superuser: user == "sue", authenticated: false }
}

pub(crate) fn users() -> [Caller; 3] {
    [caller("ann", &["staff"]), caller("bob", &["staff", "devs"]), caller("eve", &[])]
}

/// Runs a new request on behalf of `caller`.
pub(crate) fn ask(world: &mut World, caller: &Caller, change: Change) -> Result<Outcome, FsError> {
    let command = Command { caller: Some(caller.clone()), ..world.command(1, change) };
    world.run(command)
}

pub(crate) fn chmod(path: &str, permissions: u32) -> Change {
    let (path, permissions) = (path.to_owned(), Some(permissions));
    Change::SetAttributes(SetAttributesCommand { path, permissions, ..Default::default() })
}

pub(crate) fn chown(path: &str, owner: &str, group: &str) -> Change {
    let path = path.to_owned();
    let owner = owner.to_owned();
    let group = group.to_owned();
    Change::SetAttributes(SetAttributesCommand { path, owner, group, ..Default::default() })
}

/// Writes an empty file.
pub(crate) fn write(world: &mut World, caller: &Caller, path: &str) -> Result<Outcome, FsError> {
    let command = CreateCommand { overwrite: true, ..create_command(path) };
    let inode = created(ask(world, caller, Change::Create(command))?).inode_id;
    ask(world, caller, complete(inode, 0, vec![]))
}

fn attributes(world: &World, path: &str) -> (String, String, u32) {
    let FileStatus { owner, group, permissions, .. } = world.stat(path);
    (owner, group, permissions.bits())
}

/// Returns the denied access and the path from an `AccessDenied` error.
pub(crate) fn denied<T: std::fmt::Debug>(result: Result<T, FsError>) -> (Access, String) {
    match result {
        Err(FsError::AccessDenied { wanted, path, .. }) => (wanted, path),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn is(wanted: Access, path: &str) -> (Access, String) {
    (wanted, path.to_owned())
}

#[test]
fn a_new_entry_is_owned_by_its_creator_and_inherits_the_group_of_its_directory() {
    let [ann, bob, eve] = users();
    let mut world = World::new();
    ask(&mut world, &bob, mkdir("/b", false)).unwrap();
    assert_eq!(attributes(&world, "/b"), ("bob".into(), "staff".into(), 0o755));
    world.own(chown("/b", "", "devs")).unwrap();
    world.own(chmod("/b", 0o777)).unwrap();
    ask(&mut world, &ann, mkdir("/b/c/d", true)).unwrap();
    assert_eq!(attributes(&world, "/b/c"), ("ann".into(), "devs".into(), 0o755));
    assert_eq!(attributes(&world, "/b/c/d"), ("ann".into(), "devs".into(), 0o755));
    let private = CreateCommand { permissions: Some(0o600), ..create_command("/b/f") };
    let inode = created(ask(&mut world, &eve, Change::Create(private)).unwrap()).inode_id;
    ask(&mut world, &eve, complete(inode, 0, vec![])).unwrap();
    assert_eq!(attributes(&world, "/b/f"), ("eve".into(), "devs".into(), 0o600));
    let odd = CreateCommand { permissions: Some(0o2755), ..create_command("/b/g") };
    let refusal = ask(&mut world, &eve, Change::Create(odd)).unwrap_err();
    assert!(matches!(refusal, FsError::InvalidArgument { field, .. } if field == "permissions"));
}

#[test]
fn legacy_entries_without_an_owner_are_writable_by_all_users() {
    let [ann, bob, _] = users();
    let mut world = World::new();
    world.mkdir("/old");
    world.write_file("/old/f", &[1]);
    assert_eq!(attributes(&world, "/old"), (String::new(), String::new(), 0o777));
    assert_eq!(attributes(&world, "/old/f"), (String::new(), String::new(), 0o666));
    write(&mut world, &ann, "/old/f").unwrap();
    ask(&mut world, &bob, delete("/old/f", false)).unwrap();
    assert_eq!(denied(ask(&mut world, &ann, chmod("/old", 0o700))), is(Access::Change, "/old"));
    world.own(chown("/old", "ann", "")).unwrap();
    ask(&mut world, &ann, chmod("/old", 0o700)).unwrap();
    assert_eq!(denied(write(&mut world, &bob, "/old/g")), is(Access::Enter, "/old"));
}

#[test]
fn the_root_of_a_new_cluster_is_world_writable_and_sticky() {
    let [ann, bob, _] = users();
    let mut tables = MemoryTables::new();
    let format =
        Change::Format(FormatCommand { cluster_id: vec![7; 16].into(), is_automatic: false });
    let founder = Some(caller("daemon", &["supergroup"]));
    let command = Command { caller: founder, change: Some(format), ..Command::default() };
    tables.apply_changes(apply(&tables, &command).unwrap().changes);
    let root = view::stat(&tables, &path("/")).unwrap();
    assert_eq!((&*root.owner, &*root.group), ("daemon", "supergroup"));
    assert_eq!(root.permissions, Permissions::ROOT);
    let mut world = World::new();
    world.tables = tables;
    for node in [1, 2] {
        world.own(register(node)).unwrap();
    }
    write(&mut world, &ann, "/f").unwrap();
    assert_eq!(denied(ask(&mut world, &bob, delete("/f", false))), is(Access::Remove, "/f"));
    assert_eq!(denied(write(&mut world, &bob, "/f")), is(Access::Write, "/f"));
    ask(&mut world, &ann, rename("/f", "/g", false)).unwrap();
    // In a sticky directory, only the directory's owner may delete a snapshot.
    let (path, name) = ("/".to_owned(), "monday".to_owned());
    let create = CreateSnapshotCommand { path: path.clone(), name: name.clone() };
    ask(&mut world, &ann, Change::CreateSnapshot(create)).unwrap();
    let delete = Change::DeleteSnapshot(DeleteSnapshotCommand { path, name });
    assert_eq!(denied(ask(&mut world, &ann, delete.clone())), is(Access::Remove, "/"));
    world.request(1, delete).unwrap();
}

#[test]
fn overwriting_a_file_that_appeared_during_the_write_needs_write_permission_on_it() {
    let [ann, bob, _] = users();
    let mut world = World::new();
    let begun = CreateCommand { overwrite: true, ..create_command("/f") };
    let ann_begins =
        Command { caller: Some(ann.clone()), ..world.command(2, Change::Create(begun)) };
    let inode = created(world.run(ann_begins).unwrap()).inode_id;
    world.own(chmod("/", 0o1777)).unwrap();
    // The open write reserves its path. That blocks other writers of the path, but not a rename onto it.
    write(&mut world, &bob, "/g").unwrap();
    ask(&mut world, &bob, rename("/g", "/f", false)).unwrap();
    let complete = Command { caller: Some(ann), ..world.command(2, complete(inode, 0, vec![])) };
    assert_eq!(denied(world.run(complete)), is(Access::Write, "/f"));
}

#[test]
fn a_permission_error_names_user_and_owner_and_superusers_bypass_checks() {
    let [ann, bob, _] = users();
    let mut world = World::new();
    ask(&mut world, &ann, mkdir("/a", false)).unwrap();
    ask(&mut world, &ann, chmod("/a", 0o750)).unwrap();
    let refusal = ask(&mut world, &bob, mkdir("/a/b", false)).unwrap_err();
    let text = "/a: bob may not write to it: owner ann, group staff, permissions rwxr-x---";
    assert_eq!(refusal.to_string(), text);
    let sue = caller("sue", &[]);
    ask(&mut world, &sue, mkdir("/a/b", false)).unwrap();
    ask(&mut world, &sue, chown("/a/b", "bob", "devs")).unwrap();
    check_access(&world.tables, &sue, &path("/a/b"), &[Access::Read]).unwrap();
    assert_eq!(denied(ask(&mut world, &ann, chown("/a", "bob", ""))), is(Access::GiveAway, "/a"));
    assert_eq!(denied(ask(&mut world, &ann, chown("/a", "", "devs"))), is(Access::GiveAway, "/a"));
    ask(&mut world, &ann, chown("/a", "ann", "staff")).unwrap();
}

#[test]
fn changing_the_metadata_of_a_file_or_directory_needs_write_permission() {
    let [ann, bob, eve] = users();
    let mut world = World::new();
    ask(&mut world, &ann, mkdir("/d", false)).unwrap();
    write(&mut world, &ann, "/d/f").unwrap();
    // Bob is in the group of these entries; Eve is not.
    ask(&mut world, &ann, chmod("/d", 0o775)).unwrap();
    ask(&mut world, &ann, chmod("/d/f", 0o664)).unwrap();
    let (file, name) = (|| "/d/f".to_owned(), || "user.a".to_owned());
    let replication = SetReplicationCommand { path: file(), replication: 1, needs_replicas: false };
    let xattr = SetXattrCommand { path: file(), name: name(), ..Default::default() };
    let path = "/d".to_owned();
    let defaults = SetPolicyCommand { path, replication: Some(1), ..Default::default() };
    for (lacks, change) in [
        ("/d/f", Change::SetReplication(replication)),
        ("/d/f", Change::SetTimes(SetTimesCommand { path: file(), modified_ms: 42 })),
        ("/d/f", Change::SetXattr(xattr)),
        ("/d/f", Change::RemoveXattr(RemoveXattrCommand { path: file(), name: name() })),
        ("/d", Change::SetPolicy(defaults)),
        ("/d", trash("/d/f", false)),
        ("/d", snapshot("/d", "s")),
        ("/d", delete_snapshot("/d", "s")),
    ] {
        assert_eq!(denied(ask(&mut world, &eve, change.clone())), is(Access::Write, lacks));
        ask(&mut world, &bob, change).unwrap();
    }
}

#[test]
fn concat_needs_permission_to_write_the_target_and_delete_the_sources() {
    let [ann, bob, _] = users();
    let mut world = World::new();
    ask(&mut world, &ann, mkdir("/d", false)).unwrap();
    write(&mut world, &ann, "/d/source").unwrap();
    write(&mut world, &ann, "/target").unwrap();
    let file = |path: &str| ConcatFile { path: path.to_owned(), ..Default::default() };
    let (target, sources) = (Some(file("/target")), vec![file("/d/source")]);
    let join = Change::Concat(ConcatCommand { target, sources, ..Default::default() });
    assert_eq!(denied(ask(&mut world, &bob, join.clone())), is(Access::Write, "/target"));
    ask(&mut world, &ann, chmod("/target", 0o666)).unwrap();
    assert_eq!(denied(ask(&mut world, &bob, join)), is(Access::Write, "/d"));
}

#[test]
fn quotas_are_for_superusers_alone() {
    let [ann, ..] = users();
    let mut world = World::new();
    ask(&mut world, &ann, mkdir("/d", false)).unwrap();
    for (names_quota, space_quota) in [(Some(9), None), (None, Some(1 << 20)), (Some(0), None)] {
        let path = "/d".to_owned();
        let quota = SetPolicyCommand { path, names_quota, space_quota, ..Default::default() };
        let refusal = ask(&mut world, &ann, Change::SetPolicy(quota.clone())).unwrap_err();
        assert!(matches!(refusal, FsError::SuperuserOnly { user, .. } if user == "ann"));
        ask(&mut world, &caller("sue", &[]), Change::SetPolicy(quota)).unwrap();
    }
}

#[test]
fn reading_a_snapshot_checks_its_saved_permissions_and_those_of_the_live_directory() {
    let [ann, bob, eve] = users();
    let mut world = World::new();
    ask(&mut world, &ann, mkdir("/d", false)).unwrap();
    write(&mut world, &ann, "/d/f").unwrap();
    ask(&mut world, &ann, chmod("/d/f", 0o640)).unwrap();
    ask(&mut world, &ann, snapshot("/d", "s")).unwrap();
    ask(&mut world, &ann, chmod("/d/f", 0o604)).unwrap();
    let kept = "/d/.snapshot/s/f";
    assert_eq!(read(&world, &bob, kept, false), Ok(()));
    assert_eq!(denied(read(&world, &bob, "/d/f", false)), is(Access::Read, "/d/f"));
    assert_eq!(denied(read(&world, &eve, kept, false)), is(Access::Read, kept));
    assert_eq!(read(&world, &eve, "/d/f", false), Ok(()));
    ask(&mut world, &ann, chmod("/d", 0o700)).unwrap();
    assert_eq!(denied(read(&world, &bob, kept, true)), is(Access::Enter, "/d"));
    assert_eq!(read(&world, &ann, kept, false), Ok(()));
}

#[derive(Debug, Clone)]
enum Op {
    Mkdir(String),
    Write(String),
    Append(String),
    Delete(String, bool),
    Rename(String, String, bool),
    Chmod(String, u32),
    Chown(String, &'static str, &'static str),
    Read(String, bool),
}

fn op() -> impl Strategy<Value = Op> {
    let any_path = || "(/[ab]){1,3}";
    let bits = prop_oneof![Just(0o777), Just(0o1777), Just(0o755), 0..0o2000_u32];
    let owners = prop::sample::select(vec!["", "ann", "bob"]);
    let groups = prop::sample::select(vec!["", "staff", "devs"]);
    prop_oneof![
        4 => any_path().prop_map(Op::Mkdir),
        3 => any_path().prop_map(Op::Write),
        1 => any_path().prop_map(Op::Append),
        2 => (any_path(), any::<bool>()).prop_map(|(path, recursive)| Op::Delete(path, recursive)),
        2 => (any_path(), any_path(), any::<bool>())
            .prop_map(|(from, to, replace)| Op::Rename(from, to, replace)),
        3 => (any_path(), bits).prop_map(|(path, bits)| Op::Chmod(path, bits)),
        1 => (any_path(), owners, groups).prop_map(|(path, to, group)| Op::Chown(path, to, group)),
        3 => (any_path(), any::<bool>()).prop_map(|(path, only_status)| Op::Read(path, only_status)),
    ]
}

/// A reference implementation of the permission rules, for one user in one state.
struct Rules<'a> {
    tree: BTreeMap<String, FileStatus>,
    caller: &'a Caller,
}

type Refusal = Option<(Access, String)>;

impl Rules<'_> {
    fn lack(&self, path: &str, wanted: Access) -> Refusal {
        let status = &self.tree[path];
        let digit = if status.owner == self.caller.user {
            6
        } else if self.caller.groups.contains(&status.group) {
            3
        } else {
            0
        };
        let letter = match wanted {
            Access::Read => 2,
            Access::Write => 1,
            _ => 0,
        };
        let allowed = status.permissions.bits() & (1 << (digit + letter)) != 0;
        (!allowed).then(|| is(wanted, path))
    }

    fn parent(path: &str) -> &str {
        match path.rfind('/') {
            Some(0) | None => "/",
            Some(at) => &path[..at],
        }
    }

    /// Checks that the caller may enter every ancestor of `path`, starting at the root.
    fn way(&self, path: &str) -> Refusal {
        let parent = Self::parent(path);
        let above = if parent == "/" { None } else { self.way(parent) };
        above.or_else(|| self.lack(parent, Access::Enter))
    }

    fn add(&self, path: &str) -> Refusal {
        let free = !self.tree.contains_key(path);
        self.way(path)
            .or_else(|| free.then(|| self.lack(Self::parent(path), Access::Write)).flatten())
    }

    fn unlink(&self, path: &str) -> Refusal {
        let parent = Self::parent(path);
        let (entry, above) = (&self.tree[path], &self.tree[parent]);
        let is_own = [&entry.owner, &above.owner].contains(&&self.caller.user);
        let sticky = above.permissions.bits() & 0o1000 != 0 && !is_own;
        self.lack(parent, Access::Write).or_else(|| sticky.then(|| is(Access::Remove, path)))
    }

    /// Checks that the caller could delete everything below `path`, one entry at a time.
    fn empty(&self, path: &str) -> Refusal {
        let is_child = |other: &&String| *other != "/" && Self::parent(other) == path;
        let children: Vec<&String> = self.tree.keys().filter(is_child).collect();
        children.first()?;
        [Access::Read, Access::Enter, Access::Write]
            .into_iter()
            .find_map(|wanted| self.lack(path, wanted))
            .or_else(|| children.iter().find_map(|child| self.unlink(child)))
            .or_else(|| children.iter().rev().find_map(|child| self.empty(child)))
    }

    fn refusal(&self, op: &Op) -> Refusal {
        match op {
            Op::Write(path) if self.tree.contains_key(path) => self
                .way(path)
                .or_else(|| self.lack(path, Access::Write))
                .or_else(|| self.unlink(path)),
            Op::Mkdir(path) | Op::Write(path) => self.add(path),
            Op::Append(path) => self.way(path).or_else(|| self.lack(path, Access::Write)),
            Op::Delete(path, recursive) => {
                let below = format!("{path}/");
                let is_full = self.tree.keys().any(|other| other.starts_with(&below));
                let empties = *recursive && is_full;
                self.way(path)
                    .or_else(|| self.unlink(path))
                    .or_else(|| empties.then(|| self.lack(path, Access::Write)).flatten())
                    .or_else(|| empties.then(|| self.empty(path)).flatten())
            }
            Op::Rename(from, to, _) => {
                let replaced = || self.tree.contains_key(to).then(|| self.unlink(to)).flatten();
                self.way(from)
                    .or_else(|| self.unlink(from))
                    .or_else(|| self.add(to))
                    .or_else(replaced)
            }
            Op::Chmod(path, _) => self.way(path).or_else(|| self.own(path)),
            Op::Chown(path, owner, group) => {
                let status = &self.tree[path];
                let keeps = ["", &*self.caller.user].contains(owner)
                    && (["", &*status.group].contains(group)
                        || self.caller.groups.iter().any(|own| own == group));
                self.way(path)
                    .or_else(|| self.own(path))
                    .or_else(|| (!keeps).then(|| is(Access::GiveAway, path)))
            }
            Op::Read(path, true) => self.way(path),
            Op::Read(path, false) => self.way(path).or_else(|| self.lack(path, Access::Read)),
        }
    }

    fn own(&self, path: &str) -> Refusal {
        (self.tree[path].owner != self.caller.user).then(|| is(Access::Change, path))
    }
}

fn tree(world: &World) -> BTreeMap<String, FileStatus> {
    let mut tree = BTreeMap::from([("/".to_owned(), world.stat("/"))]);
    let mut waiting = vec!["/".to_owned()];
    while let Some(directory) = waiting.pop() {
        for entry in view::list(&world.tables, &path(&directory), "", 0).unwrap().entries {
            let path = format!("{}/{}", directory.trim_end_matches('/'), entry.path);
            if entry.is_dir() {
                waiting.push(path.clone());
            }
            tree.insert(path, entry);
        }
    }
    tree
}

fn change_of(op: &Op) -> Change {
    match op {
        Op::Mkdir(path) => mkdir(path, false),
        Op::Write(path) => {
            Change::Create(CreateCommand { overwrite: true, ..create_command(path) })
        }
        Op::Append(path) => Change::Append(AppendCommand {
            path: path.clone(),
            holder: "writer".to_owned(),
            ..AppendCommand::default()
        }),
        Op::Delete(path, recursive) => delete(path, *recursive),
        Op::Rename(from, to, replace) => rename(from, to, *replace),
        Op::Chmod(path, bits) => chmod(path, *bits),
        Op::Chown(path, owner, group) => chown(path, owner, group),
        Op::Read(..) => unreachable!("changes nothing"),
    }
}

fn read(world: &World, caller: &Caller, at: &str, only_status: bool) -> Result<(), FsError> {
    let wanted = (!only_status).then_some(Access::Read);
    let checked = check_access(&world.tables, caller, &path(at), wanted.as_slice());
    let read = checked.and_then(|()| view::stat(&world.tables, &path(at)).map(drop));
    read.map_err(|error| match error {
        NamespaceError::Refused(refusal) => refusal,
        NamespaceError::Store(error) => panic!("{error}"),
    })
}

fn step(world: &mut World, caller: &Caller, op: &Op) {
    let superuser = Caller { superuser: true, ..caller.clone() };
    let rules = Rules { tree: tree(world), caller };
    let (unchecked, found) = if let Op::Read(path, only_status) = op {
        (read(world, &superuser, path, *only_status), read(world, caller, path, *only_status))
    } else {
        let change = change_of(op);
        let command = world.command(1, change);
        let tried = Command { caller: Some(superuser), ..command.clone() };
        let unchecked = apply(&world.tables, &tried).unwrap().outcome.map(drop);
        let found = world.run(Command { caller: Some(caller.clone()), ..command });
        let inode = match (op, &found) {
            (Op::Write(_), Ok(outcome)) => Some(created(outcome.clone()).inode_id),
            _ => None,
        };
        if let Some(inode) = inode {
            ask(world, caller, complete(inode, 0, vec![])).unwrap();
        }
        (unchecked, found.map(drop))
    };
    match unchecked {
        Ok(()) => match rules.refusal(op) {
            Some(refusal) => assert_eq!(denied(found), refusal, "{op:?} of {}", caller.user),
            None => assert_eq!(found, Ok(()), "{op:?} of {}", caller.user),
        },
        Err(wrong) => match found {
            Err(FsError::AccessDenied { .. }) => {}
            found => assert_eq!(found, Err(wrong), "{op:?} of {}", caller.user),
        },
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(doldam_test_support::cases(256)))]
    #[test]
    fn permission_errors_match_the_model(
        ops in prop::collection::vec((0..3_usize, op()), 1..60)
    ) {
        let mut world = World::new();
        world.own(chmod("/", 0o777)).unwrap();
        let users = users();
        for (user, op) in ops {
            step(&mut world, &users[user], &op);
        }
    }
}
