//! Tests the clock, the space, the permissions and the administration of history.

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::history_command::Change as HistoryChange;
use doldam_proto::wire::{
    AgeHistoryCommand, CreateSnapshotCommand, EntryRestore, HistoryCommand, HistoryEntry,
    ListHistoryRequest, PastCause, PlanUndoRequest, PurgeRows, SetSafeModeCommand,
    SetUserQuotaCommand,
};
use doldam_runtime::calendar;

use super::testing::{AGE, HOUR_MS, at, chmod, user};
use crate::engine::namespace::testing::world::{
    BLOCK, World, commit, delete, flush, path, rename, trash,
};
use crate::engine::namespace::{NamespaceError, view};
use crate::engine::records::owners;

fn named(time_ms: u64) -> String {
    format!("/.snapshot/@{}", calendar::from_millis(time_ms).format(calendar::PATH_FORMAT))
}

fn refusal(world: &World, text: &str) -> String {
    match view::stat(&world.tables, &path(text)) {
        Err(NamespaceError::Refused(refusal)) => refusal.to_string(),
        other => panic!("{other:?}"),
    }
}

fn administer(world: &mut World, path: &str, change: HistoryChange) -> Result<(), FsError> {
    let command = HistoryCommand { path: path.to_owned(), change: Some(change) };
    world.request(1, Change::History(command)).map(drop)
}

fn rows(world: &World, name: &str, path: &str) -> Vec<HistoryEntry> {
    let request =
        ListHistoryRequest { path: path.to_owned(), recursive: true, ..Default::default() };
    view::history::list(&world.tables, &user(name), &request).unwrap().entries
}

/// Returns a world with the directory `/d`, in which everyone may write, and the user `ann` at work.
fn shared() -> World {
    let mut world = World::with_history();
    world.mkdir("/d");
    world.request(1, chmod("/d", 0o777)).unwrap();
    world.caller = Some(user("ann"));
    world
}

#[test]
fn a_time_finds_its_moment_across_a_downtime_and_wrong_clocks() {
    let mut world = World::with_history();
    let start = world.time_ms();
    let mut times = Vec::new();
    // A downtime, a clock that is years ahead, one that is years behind, and the right time again.
    for (name, offset) in [("/a", 10), ("/b", 50 * 60_000), ("/c", 30_000 * 3_600_000_i64)]
        .into_iter()
        .chain([("/d", -400_000 * 3_600_000), ("/e", 60 * 60_000)])
    {
        world.set_time_ms(start.saturating_add_signed(offset));
        world.mkdir(name);
        times.push(world.time_ms());
    }
    for (count, time) in times.iter().enumerate() {
        assert_eq!(world.tree(&named(*time)).len(), count + 1, "at {time}");
    }
    assert_eq!(world.tree(&named(start + 20 * 60_000)).len(), 1, "during the downtime");
    assert!(world.past().stamp - world.past().earliest < 1_000_000, "the jumps age nothing");
    assert!(refusal(&world, &named(start + 2 * HOUR_MS)).contains("in the future"));
    assert!(refusal(&world, &named(1000)).contains("too early"));
    assert!(refusal(&world, "/.snapshot/@2027-01-04").contains("time zone"));
    assert!(refusal(&world, "/.snapshot/@c17").contains("not in history"));
}

#[test]
fn the_view_of_a_path_survives_its_deletion_and_no_snapshot_hides_it() {
    let mut world = World::with_history();
    world.mkdir("/d");
    world.write_file("/d/old", &[5]);
    let name = format!("@c{}", world.past().stamp);
    world.request(1, delete("/d", true)).unwrap();
    assert!(world.exists(&format!("/d/.snapshot/{name}/old")));
    world.mkdir("/d");
    assert!(world.exists(&format!("/d/.snapshot/{name}/old")));
    let snapshot = CreateSnapshotCommand { path: "/d".to_owned(), name: name.clone() };
    world.request(1, Change::CreateSnapshot(snapshot)).unwrap_err();
    assert!(world.exists(&format!("/d/.snapshot/{name}/old")));
}

#[test]
fn history_counts_towards_no_quota_but_a_restore_does() {
    let mut world = shared();
    let used = |world: &World| owners::get(&world.tables, "ann").unwrap().space;
    world.write_file("/d/f", &[BLOCK, BLOCK]);
    world.resize("/d/f", 5);
    world.collect_all(10);
    assert_eq!(used(&world), 2 * 5);
    let before = world.past().stamp;
    world.request(1, delete("/d/f", false)).unwrap();
    world.collect_all(10);
    assert_eq!(used(&world), 0);
    let quota = |space| {
        let (user, space_quota) = ("ann".to_owned(), Some(space));
        Change::SetUserQuota(SetUserQuotaCommand { user, names_quota: None, space_quota })
    };
    world.own(quota(9)).unwrap();
    let refused = world.restore(&at(before, "/d/f"), "/d/f");
    assert!(matches!(refused, Err(FsError::SpaceQuotaExceeded { .. })), "{refused:?}");
    world.own(quota(10)).unwrap();
    assert_eq!(world.restore(&at(before, "/d/f"), "/d/f"), Ok(true));
}

#[test]
fn temporary_files_give_way_first_and_the_guarantee_holds() {
    let mut world = World::with_history();
    world.write_file("/old", &[5]);
    world.run_for_an_hour();
    let (before, time) = (world.past().stamp, world.time_ms());
    // Neither a move nor a truncate makes it a temporary file.
    world.request(1, rename("/old", "/tmp", false)).unwrap();
    world.resize("/tmp", 0);
    for _ in 0..3 {
        world.write_over("/tmp", &[5], true);
    }
    world.age(AgeHistoryCommand { short_lived_max: 0, ..AGE });
    world.collect_all(10);
    assert_eq!(world.blocks(&at(before, "/old")), [(1, 5)]);
    administer(&mut world, "/", HistoryChange::GuaranteeMs(HOUR_MS)).unwrap();
    let evict = AgeHistoryCommand { space_max: Some(0), ..AGE };
    world.age(evict);
    assert!(world.exists(&at(before, "/old")));
    assert!(refusal(&world, &named(time)).contains("has what remains"), "it may lack a new file");
    world.run_for_an_hour();
    world.age(evict);
    assert_eq!((world.past().space, world.past().evicted_rows), (0, 2));
    assert!(refusal(&world, &named(time)).contains("too early"), "a partial tree needs its stamp");
}

#[test]
fn nothing_expires_in_safe_mode() {
    let mut world = World::with_history();
    world.write_file("/f", &[5]);
    world.request(1, delete("/f", false)).unwrap();
    for (on, rows) in [(true, 1), (false, 0)] {
        world.own(Change::SetSafeMode(SetSafeModeCommand { on })).unwrap();
        world.age(AgeHistoryCommand { keep_ms: 0, ..AGE });
        assert_eq!(world.past().short_lived_rows, rows);
    }
}

#[test]
fn a_reader_needs_the_permissions_of_then_and_now() {
    let mut world = shared();
    for directory in ["/d/opened", "/d/closed", "/d/open", "/d/private"] {
        world.mkdir(directory);
        world.write_file(&format!("{directory}/f"), &[5]);
    }
    world.write_file("/d/open/moved", &[5]);
    world.request(1, chmod("/d/opened", 0o700)).unwrap();
    world.request(1, chmod("/d/private", 0o700)).unwrap();
    let before = world.past().stamp;
    world.request(1, rename("/d/open/moved", "/d/private/moved", false)).unwrap();
    for file in ["/d/opened/f", "/d/closed/f", "/d/open/f", "/d/private/moved"] {
        world.request(1, delete(file, false)).unwrap();
    }
    world.request(1, chmod("/d/opened", 0o755)).unwrap();
    world.request(1, chmod("/d/closed", 0o700)).unwrap();
    for file in ["/d/opened/f", "/d/closed/f", "/d/open/moved"] {
        assert!(world.may_read("ann", &at(before, file)), "{file}");
        assert!(!world.may_read("bob", &at(before, file)), "{file}");
    }
    assert!(world.may_read("bob", &at(before, "/d/open/f")));
    let deleted =
        rows(&world, "bob", "/").into_iter().filter(|row| row.cause() == PastCause::Deleted);
    assert_eq!(deleted.map(|row| row.path).collect::<Vec<_>>(), ["/d/open/f"]);
}

#[test]
fn only_who_could_have_deleted_a_file_brings_it_back_with_its_owner() {
    let mut world = shared();
    world.write_file("/d/f", &[5]);
    let version = at(world.past().stamp, "/d/f");
    world.request(1, delete("/d/f", false)).unwrap();
    world.collect_all(10);
    world.caller = Some(user("bob"));
    assert_eq!(world.restore(&version, "/d/elsewhere"), Ok(false));
    for (mode, is_back) in [(0o1777, false), (0o777, true)] {
        world.own(chmod("/d", mode)).unwrap();
        assert_eq!(world.restore(&version, "/d/f"), Ok(is_back));
    }
    assert_eq!(world.stat("/d/f").owner, "ann");
}

#[test]
fn an_exemption_does_not_cover_what_is_moved_in() {
    let mut world = World::with_history();
    world.mkdir("/off");
    world.mkdir("/tree");
    world.write_file("/tree/f", &[5]);
    world.write_file("/file", &[5]);
    administer(&mut world, "/off", HistoryChange::IsOff(true)).unwrap();
    world.write_file("/off/own", &[5]);
    let before = world.past().stamp;
    world.request(1, rename("/off/own", "/off/renamed", false)).unwrap();
    world.request(1, rename("/tree", "/off/tree", false)).unwrap();
    world.request(1, rename("/file", "/off/file", false)).unwrap();
    // What could not come back is not removed.
    let retire = EntryRestore { unused_at: before, ..EntryRestore::default() };
    world.write_file("/off/new", &[5]);
    assert!(world.send_restore("/off/new", retire).unwrap_err().to_string().contains("is off"));
    world.request(1, delete("/off", true)).unwrap();
    world.collect_all(2);
    let tree = world.tree(&at(before, ""));
    assert_eq!(tree.keys().collect::<Vec<_>>(), ["/file", "/off", "/tree", "/tree/f"]);
    assert_eq!(world.on_disk.len(), 2 * 2);
}

#[test]
fn a_restore_keeps_an_old_file_whose_earlier_state_was_evicted() {
    let mut world = World::with_history();
    world.write_file("/appended", &[5]);
    world.write_file("/from", &[5]);
    let retire = EntryRestore { unused_at: world.past().stamp, ..EntryRestore::default() };
    world.resize("/appended", 9);
    world.request(1, rename("/from", "/renamed", false)).unwrap();
    world.write_file("/new", &[5]);
    world.age(AgeHistoryCommand { short_lived_max: 0, ..AGE });
    for file in ["/appended", "/renamed"] {
        assert!(
            world.send_restore(file, retire.clone()).unwrap_err().to_string().contains("is kept")
        );
    }
    assert_eq!(world.send_restore("/new", retire), Ok(false));
    assert!(!world.exists("/new"));
}

#[test]
fn a_purge_removes_every_name_and_version_of_a_file() {
    let mut world = shared();
    world.mkdir("/d/customer");
    world.write_file("/d/draft", &[BLOCK, 5]);
    world.resize("/d/draft", 5);
    world.request(1, rename("/d/draft", "/d/customer/f", false)).unwrap();
    world.request(1, delete("/d/customer", true)).unwrap();
    world.collect_all(10);
    let found = rows(&world, "root", "/d/customer");
    assert_eq!(
        found.iter().map(|row| &row.path).collect::<Vec<_>>(),
        ["/d/customer/f", "/d/customer"]
    );
    let purge =
        HistoryChange::Purge(PurgeRows { rows: found.iter().filter_map(|row| row.id).collect() });
    assert!(matches!(
        administer(&mut world, "/", purge.clone()),
        Err(FsError::SuperuserOnly { .. })
    ));
    world.caller = Some(user("root"));
    administer(&mut world, "/", purge).unwrap();
    world.collect_all(10);
    assert!(rows(&world, "root", "/").iter().all(|row| row.path == "/d"));
    assert!(world.on_disk.is_empty());
}

#[test]
fn a_deleted_open_file_keeps_its_flushed_bytes() {
    let mut world = World::with_history();
    let write = world.create(2, "/log");
    let open = commit(write.block_id, 0, 9, &[1, 2]);
    world.request(2, flush(write.inode_id, 9, Some(open))).unwrap();
    let before = world.past().stamp;
    world.request(1, delete("/log", false)).unwrap();
    world.collect_all(10);
    assert_eq!(world.blocks(&at(before, "/log")), [(write.block_id, 9)]);
    assert_eq!(view::in_recovery(&world.tables, doldam_proto::id::InodeId(0), 9).unwrap().len(), 1);
}

#[test]
fn an_undo_returns_to_the_start_of_the_last_run_and_reports_later_changes() {
    let mut world = shared();
    let since = world.past().stamp;
    let mut write = |name: &str, file: &str, length| {
        world.caller = Some(user(name));
        _ = world.request(1, delete(file, false));
        world.write_file(file, &[length]);
    };
    for (name, length) in [("etl", 1), ("ann", 2), ("etl", 3), ("etl", 4)] {
        write(name, "/d/run", length);
    }
    for (name, length) in [("ann", 1), ("etl", 2), ("ann", 3)] {
        write(name, "/d/followed", length);
    }
    write("etl", "/d/new", 1);
    write("ann", "/d/untouched", 1);
    let (path, started) = ("/d".to_owned(), world.past().stamp);
    let request =
        PlanUndoRequest { path, user: "etl".to_owned(), since, started, ..Default::default() };
    let steps = view::undo::plan(&world.tables, &user("ann"), &request).unwrap().steps;
    let steps: Vec<_> = steps
        .iter()
        .map(|step| {
            (&*step.name, step.then.as_ref().map(|then| then.length), step.changed_by.as_deref())
        })
        .collect();
    assert_eq!(
        steps,
        [("followed", Some(1), Some("ann")), ("new", None, None), ("run", Some(2), None)]
    );
}

#[test]
fn an_appended_file_stays_in_the_view_when_its_versions_are_evicted() {
    let mut world = shared();
    world.write_over("/d/log", &[10], true);
    let stamp = world.past().stamp;
    world.resize("/d/log", 20);
    world.resize("/d/log", 30);
    for (rows, length) in [(2, 10), (1, 20), (0, 30)] {
        world.age(AgeHistoryCommand { short_lived_max: rows, ..AGE });
        assert_eq!(world.stat(&at(stamp, "/d/log")).length, length);
    }
    world.resize("/d/log", 5);
    world.age(AgeHistoryCommand { short_lived_max: 0, ..AGE });
    assert!(!world.exists(&at(stamp, "/d/log")), "its bytes are gone");
}

#[test]
fn the_trash_does_not_reopen_what_was_moved_to_a_private_directory() {
    let mut world = shared();
    world.write_over("/d/f", &[10], true);
    world.mkdir("/d/private");
    world.request(1, chmod("/d/private", 0o700)).unwrap();
    let version = at(world.past().stamp, "/d/f");
    assert!(world.may_read("bob", &version));
    world.request(1, rename("/d/f", "/d/private/f", false)).unwrap();
    let listed = path(version.strip_suffix("/f").unwrap());
    let has_digest = |name| {
        let page = view::list_for(&world.tables, &user(name), &listed, "", 0).unwrap();
        page.entries[0].digest.is_some()
    };
    assert_eq!(["ann", "bob"].map(has_digest), [true, false]);
    world.caller = None;
    world.request(1, trash("/d/private/f", false)).unwrap();
    assert!(!world.may_read("bob", &version));
    assert!(world.may_read("ann", &version));
}
