//! Tests of the inode table, drafts, listings and translations.

use doldam_client::{ClientError, FsError, FsPath, InodeId};
use doldam_proto::error::{Obstacle, PlacementRejection};
use rustix::io::Errno;

use super::accounts::Accounts;
use super::draft::{Draft, Route};
use super::errno;
use super::inode::{Moment, Presence, ROOT, Stored, Version};
use super::listing::Listing;
use super::table::Table;

fn at(sequence: u64) -> Moment {
    Moment { sequence, wall_ms: sequence, ..Moment::default() }
}

fn stored(id: u64, size: u64) -> Stored {
    Stored { id: InodeId(id), version: Version { size, digest: None }, ..Stored::default() }
}

/// Has `/data/a` as inode 5, and `/data/a/b` as inode 6.
fn table() -> Table {
    let mut table = Table::new(FsPath::parse("/data").unwrap(), stored(2, 0), at(0));
    assert_eq!(table.found(ROOT, "a", stored(5, 0), at(1)), Ok(5));
    assert_eq!(table.found(5, "b", stored(6, 10), at(2)), Ok(6));
    table
}

#[test]
fn an_open_file_keeps_its_ancestors_and_follows_their_renames() {
    let mut table = table();
    let handle = table.open(6, false).unwrap().handle;
    table.forget(5, 1);
    table.forget(6, 1);
    table.moved(5, Some((ROOT, "c".to_owned())), Presence::Listed, at(3));
    assert_eq!(table.path(6, None).unwrap().as_str(), "/data/c/b");
    table.release(handle);
    assert_eq!(table.inode_count(), 1);
}

#[test]
fn a_late_response_undoes_neither_a_commit_nor_a_rename() {
    let mut table = table();
    let handle = table.open(6, true).unwrap().handle;
    table.edit(6, Draft::new(10).written(10, 20), at(3)).unwrap();
    table.committed(6, stored(6, 20), at(5)).unwrap();
    table.refresh(6, stored(6, 10), at(4)).unwrap();
    assert_eq!(table.may_edit(handle), Ok(Draft::new(20)));
    table.moved(6, Some((5, "c".to_owned())), Presence::Listed, at(7));
    table.found(5, "b", stored(6, 20), at(6)).unwrap();
    table.not_found(5, "c", at(6));
    assert_eq!(table.path(6, None).unwrap().as_str(), "/data/a/c");
}

#[test]
fn another_version_outdates_handles_and_pages_but_never_rebases_a_draft() {
    let mut table = table();
    let old = table.open(6, true).unwrap();
    table.refresh(6, stored(6, 11), at(3)).unwrap();
    assert_eq!(table.begin_edit(old.handle), Err(Errno::STALE));
    let new = table.open(6, true).unwrap();
    assert!(old.keep_cache && !new.keep_cache);
    table.begin_edit(new.handle).unwrap();
    table.refresh(6, stored(6, 12), at(4)).unwrap();
    assert_eq!(table.get(6).unwrap().stored.version.size, 11);
}

#[test]
fn a_replaced_inode_or_a_cycle_has_no_path() {
    let mut table = table();
    table.found(6, "a", stored(5, 0), at(3)).unwrap();
    assert_eq!(table.path(6, None), Err(Errno::STALE));
    table.found(ROOT, "a", stored(5, 0), at(4)).unwrap();
    table.found(5, "b", stored(7, 0), at(5)).unwrap();
    assert_eq!(table.path(6, None), Err(Errno::STALE));
    assert_eq!(table.path(7, Some(&"n".repeat(256))), Err(Errno::NAMETOOLONG));
}

#[test]
fn only_writes_before_the_end_of_the_data_need_a_stage() {
    let draft = Draft::new(0).resized(1000).written(0, 50);
    assert_eq!(draft.route(60, None), Route::Stream);
    assert_eq!(draft.route(49, None), Route::Stage);
    assert_eq!(draft.route(2 << 20, None), Route::Stage);
    assert_eq!(draft.route(50, Some(0)), Route::Stage);
    assert_eq!(Draft::new(64 << 20).route(64 << 20, Some(0)), Route::Stream);
    assert_eq!(draft.committed(50), Some(Draft { unchanged: 50, end: 50, size: 1000 }));
    assert_eq!(draft.committed(1000), None);
}

#[test]
fn a_listing_resumes_after_the_last_name_that_was_consumed() {
    let rows = |names: &str| names.chars().map(|it| (it.to_string(), Stored::default())).collect();
    let mut listing = Listing::default();
    listing.fill(rows("abc"), Some("d".to_owned()), at(1));
    assert_eq!(listing.seek(1), None);
    listing.expire(2);
    assert_eq!(listing.seek(2).as_deref(), Some("b"));
    listing.fill(rows("c"), Some("d".to_owned()), at(2));
    assert_eq!(listing.seek(3).as_deref(), Some("d"));
    listing.fill(rows("e"), None, at(3));
    assert_eq!(listing.seek(9), None);
    assert_eq!(listing.seek(1).as_deref(), Some(""));
}

#[test]
fn the_mounts_user_takes_the_local_users_id() {
    let users = Accounts::new("root:x:0:0\n#\nann:x:7:7\nbob:x:8:8", "ann", 0, 99);
    assert_eq!(["ann", "root", "bob", "1234"].map(|it| users.id(it)), [0, 99, 8, 1234]);
    assert_eq!([0, 7, 8].map(|it| users.name(it)), ["ann", "7", "bob"]);
}

#[test]
fn only_full_datanodes_mean_no_space() {
    for (obstacle, expected) in [(Obstacle::Full, Errno::NOSPC), (Obstacle::Offline, Errno::IO)] {
        let refusals = vec![PlacementRejection {
            node: "a".to_owned(),
            reason: String::new(),
            obstacles: [obstacle].into(),
        }];
        let error = ClientError::from(FsError::NoDatanodes {
            path: "/f".to_owned(),
            refusals,
            shortage: None,
        });
        assert_eq!(errno::of(&ClientError::Earlier(error.into())), expected);
    }
}

#[test]
fn a_discarded_rewrite_fails_the_readers_that_may_have_seen_it() {
    for (start, expected) in [(10, Ok(())), (9, Err(Errno::STALE))] {
        let mut table = table();
        let reader = table.open(6, false).unwrap().handle;
        table.edit(6, Draft::new(10).written(start, 20), at(3)).unwrap();
        table.discard(6, Errno::DQUOT, at(4));
        assert_eq!(table.handle(reader).unwrap().may_read(), expected);
    }
}
