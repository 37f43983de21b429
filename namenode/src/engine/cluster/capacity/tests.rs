//! Tests of reservations against the real namespace.

use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Command, outcome};

use super::*;
use crate::engine::cluster::LivenessLimits;
use crate::engine::namespace::apply;
use crate::engine::tables::MemoryTables;

const BLOCK: u64 = 1 << 20;
const NODE: NodeId = NodeId(1);
const CLIENT: ClientId = ClientId([1; 16]);

/// Returns the view of a writer that has reserved `bytes` on `node`.
pub(crate) fn reserved_by_the_writer(node: NodeId, bytes: u64) -> Reserved {
    Reserved(BTreeMap::from([(node, Share { own: bytes, others: 0 })]))
}

struct World {
    tables: MemoryTables,
    reservations: Reservations,
    sequence: u64,
}

impl World {
    fn new() -> Self {
        let (tables, reservations) = (MemoryTables::new(), Reservations::default());
        let mut world = Self { tables, reservations, sequence: 0 };
        world.apply(
            None,
            Change::Format(wire::FormatCommand {
                cluster_id: vec![9; 16].into(),
                is_automatic: false,
            }),
        );
        let node_uuid = vec![1; 16].into();
        let address = "h:1".to_owned();
        let rack = "/r".to_owned();
        world.apply(
            None,
            Change::RegisterNode(wire::RegisterNodeCommand {
                node_uuid,
                address,
                rack,
                ..Default::default()
            }),
        );
        world
    }

    fn apply(&mut self, user: Option<&str>, change: Change) -> Option<outcome::Kind> {
        self.sequence += 1;
        let (client_id, sequence) = (CLIENT.to_bytes(), self.sequence);
        let request = user.map(|_| wire::RequestId {
            client_id,
            sequence,
            answered_below: 0,
            ignores_quotas: false,
            fence: None,
        });
        let caller = user.map(|user| wire::Caller {
            user: user.to_owned(),
            superuser: true,
            ..Default::default()
        });
        let command = Command { time_ms: 1, request, caller, level: 0, change: Some(change) };
        let applied = apply(&self.tables, &command).unwrap();
        self.reservations.follow(Duration::ZERO, &command, &applied.changes, &self.tables).unwrap();
        self.tables.apply_changes(applied.changes);
        applied.outcome.unwrap().kind
    }

    /// Creates a file with `blocks` open blocks. Returns its inode id and the id of its first block.
    fn create(&mut self, user: &str, path: &str, blocks: u32) -> (u64, u64) {
        let create = wire::CreateCommand {
            path: path.to_owned(),
            replication: 1,
            block_bytes: BLOCK,
            parents: true,
            allocate_first: true,
            first_targets: vec![NODE.0],
            ..Default::default()
        };
        let created = self.apply(Some(user), Change::Create(create));
        let Some(outcome::Kind::Create(created)) = created else { panic!("{created:?}") };
        for index in 1..blocks {
            let (inode_id, targets) = (created.inode_id, vec![NODE.0]);
            let allocate =
                wire::AllocateBlockCommand { inode_id, index, targets, ..Default::default() };
            self.apply(Some(user), Change::AllocateBlock(allocate));
        }
        (created.inode_id, created.block_id)
    }

    fn flush(&mut self, file: (u64, u64)) {
        let (inode_id, block_id) = file;
        let open = Some(ten_bytes(block_id));
        let flush = wire::FlushCommand { inode_id, length: 10, open, ..Default::default() };
        self.apply(Some("ann"), Change::Flush(flush));
    }

    fn seen_by(&self, owner: &str, inode: u64, available: u64) -> u64 {
        self.reservations.for_writer(Writer { owner, inode: InodeId(inode) }).on(NODE, available)
    }
}

fn ten_bytes(block_id: u64) -> wire::BlockCommit {
    wire::BlockCommit {
        block_id,
        generation: 1,
        length: 10,
        chaining_value: vec![7; 32].into(),
        root_value: vec![8; 32].into(),
        node_ids: vec![NODE.0],
    }
}

#[test]
fn a_file_of_known_length_reserves_no_more_than_that() {
    for (expected_bytes, reserved) in [(100, 100), (3 * BLOCK, BLOCK), (0, BLOCK)] {
        let create = wire::CreateCommand {
            path: "/f".to_owned(),
            replication: 1,
            block_bytes: BLOCK,
            allocate_first: true,
            first_targets: vec![NODE.0],
            expected_bytes,
            ..Default::default()
        };
        let mut world = World::new();
        world.apply(Some("ann"), Change::Create(create));
        assert_eq!(world.seen_by("ann", 0, u64::MAX), reserved);
    }
}

#[test]
fn a_write_releases_its_space_however_it_ends() {
    type Ending = fn((u64, u64)) -> Vec<Change>;
    fn delete(path: &str) -> Change {
        Change::Delete(wire::DeleteCommand { path: path.to_owned(), recursive: true })
    }
    let endings: [Ending; 6] = [
        |(inode_id, block)| {
            let commits = vec![ten_bytes(block)];
            vec![Change::Complete(wire::CompleteCommand {
                inode_id,
                length: 10,
                commits,
                object: None,
                update: None,
            })]
        },
        |(inode_id, _)| vec![Change::Abandon(wire::AbandonCommand { inode_id })],
        |(inode_id, _)| vec![Change::BeginRecovery(wire::BeginRecoveryCommand { inode_id })],
        |_| vec![Change::ExpireLease(wire::ExpireLeaseCommand { client_id: CLIENT.to_bytes() })],
        |_| vec![delete("/d/f")],
        |_| {
            vec![
                delete("/d"),
                Change::CollectGarbage(wire::CollectGarbageCommand { max_items: 9, holds: None }),
            ]
        },
    ];
    for (number, ending) in endings.into_iter().enumerate() {
        let mut world = World::new();
        let file = world.create("ann", "/d/f", 1);
        assert_eq!(world.reservations.total(), BLOCK);
        world.flush(file);
        assert_eq!(world.reservations.total(), BLOCK - 10);
        for change in ending(file) {
            world.apply(Some("ann"), change);
        }
        assert_eq!(world.reservations.total(), 0, "ending {number}");
        assert!(world.reservations.files.is_empty(), "ending {number}");
    }
}

#[test]
fn a_file_that_is_replaced_during_its_write_releases_its_space() {
    let mut world = World::new();
    world.create("ann", "/f", 3);
    world.create("ann", "/f", 1);
    assert_eq!(world.reservations.total(), BLOCK);
}

#[test]
fn one_file_withholds_a_bounded_amount_from_other_files() {
    let mut world = World::new();
    let (inode, _) = world.create("ann", "/f", 100);
    assert_eq!(world.seen_by("ann", inode, 1000 * BLOCK), 100 * BLOCK);
    assert_eq!(world.seen_by("ann", 0, 1000 * BLOCK), FILE_BLOCKS_MAX as u64 * BLOCK);
}

#[test]
fn other_users_withhold_at_most_half_of_the_free_space() {
    let mut world = World::new();
    let files: Vec<u64> =
        (1..=4).map(|blocks| world.create("bob", &format!("/b{blocks}"), blocks).0).collect();
    world.create("ann", "/a", 1);
    assert_eq!(world.seen_by("bob", 0, 10 * BLOCK), 11 * BLOCK);
    assert_eq!(world.seen_by("ann", 0, 10 * BLOCK), 6 * BLOCK);
    assert_eq!(world.reservations.for_repair().on(NODE, 10 * BLOCK), 5 * BLOCK);
    let (owner, largest) = ("bob".to_owned(), InodeId(files[3]));
    assert_eq!(
        world.reservations.holders(1),
        [Holder { owner, bytes: 10 * BLOCK, files: 4, largest }]
    );
}

#[test]
fn a_new_leader_inherits_the_reservations_and_they_expire_on_time() {
    let mut world = World::new();
    let (inode, _) = world.create("ann", "/f", 2);
    let mut inherited = Reservations::default();
    inherited.inherit(Duration::ZERO, CLIENT, &world.tables).unwrap();
    let just_before = RESERVATION_MAX.saturating_sub(Duration::from_nanos(1));
    inherited.expire(just_before, &world.tables).unwrap();
    assert_eq!(inherited.total(), 2 * BLOCK);
    inherited.expire(RESERVATION_MAX, &world.tables).unwrap();
    assert_eq!((inherited.total(), inherited.open_blocks(InodeId(inode))), (0, 2));
}

#[test]
fn a_spare_block_on_a_lost_datanode_is_not_under_replicated() {
    let mut world = World::new();
    let (file, _) = world.create("ann", "/f", 1);
    let ask = wire::CreateCommand {
        path: "/g".to_owned(),
        replication: 1,
        block_bytes: BLOCK,
        allocate_first: true,
        first_targets: vec![NODE.0],
        spare: Some(Box::default()),
        ..Default::default()
    };
    world.apply(Some("ann"), Change::CreateWhole(ask));
    let limits = LivenessLimits {
        suspect_after: Duration::from_secs(1),
        dead_after: Duration::from_secs(2),
    };
    let cluster = Cluster::new(limits, [], Duration::ZERO);
    assert_eq!(world.reservations.under_replicated(&cluster).collect::<Vec<_>>(), [InodeId(file)]);
}
