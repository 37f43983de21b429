//! Tests every way in which an open file in a snapshot can lose its name.

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    AdoptOpenBlocksCommand, AppendCommand, CreateOutcome, ExpireLeaseCommand,
    FinishRecoveryCommand, FlushCommand,
};

use crate::engine::namespace::object;
use crate::engine::namespace::snapshot::tests::{delete_snapshot, snapshot};
use crate::engine::namespace::testing::world::{
    BLOCK, World, append_command, client_id, commit, commit_of, delete, expire_trash, flush,
    rename, sync, trash,
};
use crate::engine::namespace::view::{self, LeaseCursor};

const FILE: &str = "/b/d/log";
const SAVED: &str = "/b/.snapshot/s/d/log";

/// Runs adoption commands of one item until none is left.
pub(crate) fn adopt(world: &mut World) {
    let batch = Change::AdoptOpenBlocks(AdoptOpenBlocksCommand { max_items: 1 });
    while matches!(world.own(batch.clone()).unwrap().kind, Some(Kind::Garbage(it)) if it.more) {}
}

/// Lets client 2 flush 9 bytes to [`FILE`], and takes a snapshot.
fn open_in_snapshot(world: &mut World) -> CreateOutcome {
    world.mkdir("/b/d");
    let write = world.create(2, FILE);
    let open = Some(commit(write.block_id, 0, 9, &[1, 2]));
    let command = FlushCommand {
        inode_id: write.inode_id,
        length: 9,
        open,
        defer: true,
        ..FlushCommand::default()
    };
    world.request(2, Change::Flush(command)).unwrap();
    world.request(1, snapshot("/b", "s")).unwrap();
    write
}

fn in_recovery(world: &World) -> Vec<InodeId> {
    view::in_recovery(&world.tables, InodeId(0), 99).unwrap()
}

/// Finishes the recovery of a file of one block with `length` bytes on datanode 1.
fn finish(world: &mut World, inode_id: u64, length: u64) {
    let what = view::recovering(&world.tables, InodeId(inode_id)).unwrap().unwrap();
    let generation = what.generation.0;
    let block = (length > 0).then(|| commit_of(generation, what.block.0, 0, length, &[1]));
    let lost = length < what.length;
    let command = FinishRecoveryCommand { inode_id, block, lost, generation, unheard: Vec::new() };
    world.own(Change::FinishRecovery(command)).unwrap();
}

fn assert_nothing_remains(mut world: World) {
    world.request(1, delete_snapshot("/b", "s")).unwrap();
    for entry in view::list(&world.tables, &view::parse_path("/").unwrap(), "", 0).unwrap().entries
    {
        world.request(1, delete(&format!("/{}", entry.path), true)).unwrap();
    }
    world.collect_all(2);
    world.assert_empty();
}

type Route = fn(&mut World);

const ROUTES: [(&str, Route); 7] = [
    ("delete", |world| drop(world.request(1, delete(FILE, false)).unwrap())),
    ("recursive delete", |world| drop(world.request(1, delete("/b/d", true)).unwrap())),
    ("rename over it", |world| {
        world.write_file("/b/new", &[1]);
        world.request(1, rename("/b/new", FILE, true)).unwrap();
    }),
    ("move away and delete", |world| {
        world.request(1, rename(FILE, "/away", false)).unwrap();
        world.request(1, delete("/away", false)).unwrap();
    }),
    ("trash", |world| {
        world.request(1, trash(FILE, false)).unwrap();
        assert_eq!(expire_trash(world, 1 << 40, 1, 9), 1);
    }),
    ("S3 delete", |world| drop(world.request(1, object::tests::remove("d/log")).unwrap())),
    ("S3 put", |world| object::tests::put(world, "d/log")),
];

#[test]
fn the_last_block_is_finalized_and_counted_however_and_by_whichever_release_the_file_is_deleted() {
    for (name, route) in ROUTES {
        for (is_old_release, is_collected) in [(false, true), (true, true), (true, false)] {
            let mut world = World::new();
            if !is_old_release {
                adopt(&mut world);
            }
            let write = open_in_snapshot(&mut world);
            let inode = InodeId(write.inode_id);
            route(&mut world);
            if is_collected {
                world.collect_all(2);
            }
            if is_old_release {
                assert_eq!(in_recovery(&world), [], "{name}: old journals replay unchanged");
                adopt(&mut world);
                world.collect_all(2);
                // That release left the lease with the writer if only the directory was deleted.
                let client_id = client_id(2).to_bytes();
                world.own(Change::ExpireLease(ExpireLeaseCommand { client_id })).unwrap();
            } else {
                assert_eq!(view::deferred_block(&world.tables, inode).unwrap(), None, "{name}");
            }
            assert_eq!(in_recovery(&world), [inode], "{name}");
            let open = view::open_blocks_on(&world.tables, inode, NodeId(1)).unwrap();
            assert_eq!(open, [BlockId(write.block_id)], "{name}");
            let late = world.request(2, flush(write.inode_id, 9, None));
            assert_eq!(late, Err(FsError::LeaseLost { inode: write.inode_id }), "{name}");
            assert_eq!(world.shown(SAVED), [(1, 9, vec![1, 2])], "{name}");

            finish(&mut world, write.inode_id, 12);
            world.collect_all(2);
            let block = view::block(&world.tables, BlockId(write.block_id)).unwrap().unwrap();
            assert!(!block.unlinked && !block.being_written, "{name}");
            assert_eq!(view::debts(&world.tables, BlockId(0), 9).unwrap(), [block.id], "{name}");
            assert_eq!(world.shown(SAVED), [(block.generation.0, 9, vec![1])], "{name}");
            assert_nothing_remains(world);
        }
    }
}

#[test]
fn the_file_has_a_lease_at_every_moment() {
    for (name, route) in ROUTES {
        let mut world = World::new();
        adopt(&mut world);
        let inode = InodeId(open_in_snapshot(&mut world).inode_id);
        route(&mut world);
        loop {
            assert_eq!(
                view::leased_after(&world.tables, InodeId(0), 9).unwrap(),
                [inode],
                "{name}"
            );
            if world.collect(1).0.items == 0 {
                break;
            }
        }
    }
}

#[test]
fn a_recovery_ends_with_the_last_snapshot_that_needs_the_block() {
    let mut world = World::new();
    adopt(&mut world);
    world.mkdir("/b/d");
    let write = world.create(2, FILE);
    let commits = vec![commit(write.block_id, 0, BLOCK, &[1, 2])];
    let full = FlushCommand {
        inode_id: write.inode_id,
        length: BLOCK,
        commits,
        ..FlushCommand::default()
    };
    world.request(2, Change::Flush(full)).unwrap();
    world.request(1, snapshot("/b", "s")).unwrap();
    let last = world.allocate(2, write.inode_id, 1).block_id;
    world.request(2, flush(write.inode_id, BLOCK + 9, Some(commit(last, 1, 9, &[1, 2])))).unwrap();
    world.request(1, snapshot("/b", "later")).unwrap();
    world.request(1, delete(FILE, false)).unwrap();
    world.collect_all(1);
    assert_eq!(in_recovery(&world).len(), 1);

    world.request(1, delete_snapshot("/b", "later")).unwrap();
    world.collect_all(1);
    assert_eq!(in_recovery(&world), []);
    assert_eq!(world.shown(SAVED), [(1, BLOCK, vec![1, 2])]);
    assert_nothing_remains(world);
}

#[test]
fn an_unflushed_append_or_truncate_is_undone() {
    for (is_old_release, truncate_to) in
        [(false, None), (true, None), (false, Some(5)), (true, Some(5))]
    {
        let mut world = World::new();
        if !is_old_release {
            adopt(&mut world);
        }
        world.mkdir("/b/d");
        world.write_file(FILE, &[BLOCK, 9]);
        let tail = if truncate_to.is_some() { 1 } else { 2 };
        let command = AppendCommand {
            truncate: truncate_to.is_some(),
            truncate_to: truncate_to.unwrap_or(0),
            ..append_command(FILE, tail, 1)
        };
        world.request(2, Change::Append(command)).unwrap();
        world.request(1, snapshot("/b", "s")).unwrap();
        world.request(1, delete(FILE, false)).unwrap();
        world.collect_all(2);
        adopt(&mut world);

        assert_eq!(in_recovery(&world), []);
        assert!(!view::block(&world.tables, BlockId(tail)).unwrap().unwrap().being_written);
        assert_eq!(world.shown(SAVED), [(1, BLOCK, vec![1, 2]), (1, 9, vec![1, 2])]);
        assert_nothing_remains(world);
    }
}

/// Closes [`FILE`] with 9 bytes on datanodes 1 and 2, takes a snapshot, and syncs 3 more bytes to datanode 3 alone.
fn appended_after_snapshot(world: &mut World) -> InodeId {
    world.mkdir("/b/d");
    let inode_id = world.write_file(FILE, &[9]).inode_id;
    world.request(1, snapshot("/b", "s")).unwrap();
    world.request(2, Change::Append(append_command(FILE, 1, 1))).unwrap();
    world.request(2, sync(inode_id, 12, commit_of(2, 1, 0, 12, &[3]))).unwrap();
    InodeId(inode_id)
}

#[test]
fn a_snapshot_from_before_an_append_is_read_from_the_replicas_of_both_generations() {
    let mut world = World::new();
    appended_after_snapshot(&mut world);
    world.request(1, snapshot("/b", "later")).unwrap();
    assert_eq!(world.shown(SAVED), [(1, 9, vec![1, 2, 3])]);
    assert_eq!(world.shown("/b/.snapshot/later/d/log"), [(2, 12, vec![3])]);
}

#[test]
fn recovery_waits_for_appended_bytes_only_while_a_snapshot_has_them() {
    for (is_old_release, has_later) in [(false, false), (true, false), (false, true)] {
        let mut world = World::new();
        if !is_old_release {
            adopt(&mut world);
        }
        let inode = appended_after_snapshot(&mut world);
        if has_later {
            world.request(1, snapshot("/b", "later")).unwrap();
        }
        world.request(1, delete(FILE, false)).unwrap();
        world.collect_all(1);
        adopt(&mut world);
        let required = |world: &World| {
            let what = view::recovering(&world.tables, inode).unwrap().unwrap();
            (what.length, what.floor.length(), what.must_answer.len())
        };
        if has_later {
            assert_eq!(required(&world), (12, 12, 2));
            world.request(1, delete_snapshot("/b", "later")).unwrap();
            world.collect_all(1);
        }
        assert_eq!(required(&world), (9, 9, 3));

        finish(&mut world, inode.0, 9);
        assert_eq!(in_recovery(&world), []);
        assert_eq!(world.shown(SAVED), [(3, 9, vec![1])]);
        assert_nothing_remains(world);
    }
}

#[test]
fn a_block_that_an_older_release_abandoned_is_found_until_it_has_a_lease() {
    let mut world = World::new();
    world.write_file("/closed", &[1]);
    let block = BlockId(open_in_snapshot(&mut world).block_id);
    world.request(1, snapshot("/", "all")).unwrap();
    for path in ["/closed", FILE] {
        world.request(1, delete(path, false)).unwrap();
    }
    let page = |world: &World, node, first| {
        view::abandoned_blocks_on(&world.tables, NodeId(node), &[NodeId(4)], first, 1).unwrap()
    };
    let (found, next) = page(&world, 1, InodeId(0));
    assert_eq!(found, []);
    assert_eq!(page(&world, 1, next.unwrap()), (vec![block], None));
    assert_eq!(page(&world, 3, next.unwrap()), (vec![], None));
    let covered = view::abandoned_blocks_on(&world.tables, NodeId(1), &[NodeId(2)], InodeId(0), 9);
    assert_eq!(covered.unwrap(), (vec![], None));
    adopt(&mut world);
    assert_eq!(page(&world, 1, next.unwrap()), (vec![], None));
}

#[test]
fn a_loss_shortens_exactly_the_snapshots_that_have_the_lost_bytes() {
    for is_deleted in [false, true] {
        let mut world = World::new();
        adopt(&mut world);
        world.mkdir("/b/d");
        world.request(1, snapshot("/b", "none")).unwrap();
        let CreateOutcome { inode_id, block_id, .. } = world.create(2, FILE);
        let prefix = |length| commit(block_id, 0, length, &[1, 2]);
        world.request(2, sync(inode_id, 5, prefix(5))).unwrap();
        world.request(1, snapshot("/b", "synced")).unwrap();
        world.request(2, flush(inode_id, 9, Some(prefix(9)))).unwrap();
        for (root, name) in [("/b", "s"), ("/b", "same"), ("/", "outer")] {
            world.request(1, snapshot(root, name)).unwrap();
        }
        // The next snapshot has the same totals for `/b` as the previous one, but not the file.
        world.request(1, rename(FILE, "/b/moved", false)).unwrap();
        world.request(1, snapshot("/b", "moved")).unwrap();
        world.request(1, delete_snapshot("/b", "same")).unwrap();
        if is_deleted {
            world.request(1, delete("/b/moved", false)).unwrap();
        } else {
            let client_id = client_id(2).to_bytes();
            world.own(Change::ExpireLease(ExpireLeaseCommand { client_id })).unwrap();
        }
        finish(&mut world, inode_id, 7);
        world.collect_all(1);

        for (file, length) in [
            ("/b/.snapshot/synced/d/log", 5),
            (SAVED, 7),
            ("/.snapshot/outer/b/d/log", 7),
            ("/b/.snapshot/moved/moved", 7),
        ] {
            let shown = world.shown(file);
            assert_eq!((shown[0].1, &shown[0].2), (length, &vec![1]), "{file}");
        }
        for (directory, bytes) in [
            ("/b/.snapshot/none", 0),
            ("/b/.snapshot/synced", 5),
            ("/b/.snapshot/s", 7),
            ("/b/.snapshot/s/d", 7),
            ("/.snapshot/outer", 7),
            ("/.snapshot/outer/b", 7),
            ("/b/.snapshot/moved", 7),
            ("/b/.snapshot/moved/d", 0),
        ] {
            let below = world.stat(directory).below.unwrap();
            assert_eq!((below.bytes, below.space), (bytes, 2 * bytes), "{directory}");
        }
        for (root, name) in [("/b", "none"), ("/b", "moved"), ("/b", "synced"), ("/", "outer")] {
            world.request(1, delete_snapshot(root, name)).unwrap();
        }
        assert_nothing_remains(world);
    }
}

#[test]
fn a_search_through_the_leases_finds_a_file_that_enters_recovery_meanwhile() {
    for page in 1..5 {
        let mut world = World::new();
        let mut expected = Vec::new();
        for client in 1..=3 {
            let write = world.create(client, &format!("/{client}"));
            let open = Some(commit(write.block_id, 0, 9, &[1, 2]));
            world.request(client, flush(write.inode_id, 9, open)).unwrap();
            expected.push(InodeId(write.inode_id));
        }
        let mut found = Vec::new();
        let mut next = Some(LeaseCursor::START);
        while let Some(after) = next {
            let inodes;
            (inodes, next) = view::leased_page(&world.tables, after, page).unwrap();
            found.extend(inodes);
            for client_id in [client_id(2).to_bytes(), client_id(3).to_bytes()] {
                world.own(Change::ExpireLease(ExpireLeaseCommand { client_id })).unwrap();
            }
        }
        found.sort_unstable();
        found.dedup();
        assert_eq!(found, expected);
    }
}
