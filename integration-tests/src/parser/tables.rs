//! Fuzzes the code that reads the namenode's state at startup: the table records and the store's database file.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Bound;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use doldam_namenode::engine::invariant;
use doldam_namenode::engine::namespace::{apply, view};
use doldam_namenode::engine::tables::{Change, Changes, MemoryTables, StoreError, Table, Tables};
use doldam_namenode::store::{Store, StoreOptions};
use doldam_proto::id::{BlockId, InodeId, JournalIndex, NodeId};
use doldam_proto::wire::command::Change as Order;
use doldam_proto::wire::{
    AllocateBlockCommand, BlockCommit, CollectGarbageCommand, Command, CompleteCommand,
    CreateCommand, DeleteCommand, FormatCommand, MkdirCommand, RegisterNodeCommand, RequestId,
};
use doldam_runtime::disk::{Disk, RealDisk};

use super::memory_folder::in_empty_dir;

const ENTRIES_MAX: usize = 200;

/// Loads arbitrary table entries. Each has a table number (one byte), the key and value lengths (`u16` each), the key
/// and the value. Invalid state must be reported as an error: no query or command that reads it may panic.
pub fn table_records(bytes: &[u8]) {
    let tables = decode_entries(bytes);
    // Arbitrary entries are expected to violate the invariants. Only a panic is a failure.
    let _ = invariant::check(&tables);
    read_views(&tables);
    let order = Order::CollectGarbage(CollectGarbageCommand { max_items: 100, holds: None });
    let command = Command { change: Some(order), ..Command::default() };
    let _ = apply(&tables, &command);
}

/// Runs the queries that a namenode uses to serve requests and to plan repairs.
fn read_views(tables: &dyn Tables) {
    for path in ["/", "/d", "/d/f"] {
        let Ok(path) = view::parse_path(path) else { continue };
        let _ = view::stat(tables, &path);
        let _ = view::list(tables, &path, "", 100);
        let _ = view::locate(tables, &path, 0, 100, InodeId(0));
    }
    let _ = view::totals(tables);
    let _ = view::cluster_id(tables);
    let _ = view::debts(tables, BlockId(0), 100);
    for number in 1..4 {
        let _ = view::block(tables, BlockId(number));
        let _ = view::file_blocks(tables, InodeId(number), 0, 100);
        let replica = doldam_proto::fingerprint::ReplicaId {
            block: BlockId(number),
            generation: doldam_proto::id::Generation(1),
            length: 1,
        };
        let _ = view::standing(tables, NodeId(1), &replica);
    }
}

fn decode_entries(mut bytes: &[u8]) -> MemoryTables {
    let mut changes = Changes::new();
    for _ in 0..ENTRIES_MAX {
        let Some((head, rest)) = bytes.split_first_chunk::<5>() else { break };
        let length = |at: usize| usize::from(u16::from_le_bytes([head[at], head[at + 1]]));
        let table = Table::ALL[usize::from(head[0]) % Table::COUNT];
        let (key, rest) = rest.split_at(length(1).min(rest.len()));
        let (value, rest) = rest.split_at(length(3).min(rest.len()));
        changes.insert(table, key, Change::Put(Bytes::copy_from_slice(value)));
        bytes = rest;
    }
    let mut tables = MemoryTables::new();
    tables.apply_changes(changes);
    tables
}

/// Builds a small namespace with two datanodes, a complete file, an unfinished file and a deleted file. With `deleted`,
/// all files are deleted and await garbage collection.
fn state(deleted: bool) -> MemoryTables {
    let mut tables = MemoryTables::new();
    let mut time_ms = 1000;
    let mut run = |change: Order, sequence: Option<u64>| {
        time_ms += 1;
        let request = sequence.map(|sequence| RequestId {
            client_id: vec![5; 16].into(),
            sequence,
            answered_below: 0,
            ignores_quotas: false,
            fence: None,
        });
        let command = Command { change: Some(change), request, time_ms, ..Command::default() };
        let applied = apply(&tables, &command).expect("a sound state");
        tables.apply_changes(applied.changes);
    };
    run(Order::Format(FormatCommand { cluster_id: vec![7; 16].into(), is_automatic: false }), None);
    for node in 1..=2_u8 {
        run(Order::RegisterNode(registration(node)), None);
    }
    run(
        Order::Mkdir(MkdirCommand {
            path: "/d".into(),
            parents: false,
            permissions: None,
            masked_bits: 0,
        }),
        Some(1),
    );
    for (inode, (sequence, name)) in (3..).zip([(2, "/d/f"), (3, "/d/g"), (4, "/d/unfinished")]) {
        let create = CreateCommand {
            path: name.into(),
            replication: 2,
            block_bytes: 1 << 16,
            durability: 1,
            allocate_first: true,
            holder: "host".into(),
            first_targets: vec![1, 2],
            ..CreateCommand::default()
        };
        run(Order::Create(create), Some(sequence));
        if name == "/d/unfinished" {
            let more = AllocateBlockCommand {
                inode_id: inode,
                index: 1,
                targets: vec![1],
                ..AllocateBlockCommand::default()
            };
            run(Order::AllocateBlock(more), Some(20));
            continue;
        }
        let commit = BlockCommit {
            block_id: inode - 2,
            generation: 1,
            length: 4096,
            chaining_value: vec![9; 32].into(),
            root_value: vec![8; 32].into(),
            node_ids: vec![1, 2],
        };
        let (inode_id, commits) = (inode, vec![commit]);
        let complete = CompleteCommand { inode_id, length: 4096, commits, ..Default::default() };
        run(Order::Complete(complete), Some(10 + sequence));
    }
    run(Order::Delete(DeleteCommand { path: "/d/g".into(), recursive: false }), Some(30));
    if deleted {
        run(Order::Delete(DeleteCommand { path: "/d".into(), recursive: true }), Some(31));
    }
    tables
}

fn registration(node: u8) -> RegisterNodeCommand {
    RegisterNodeCommand {
        node_uuid: vec![node; 16].into(),
        address: format!("h{node}:1"),
        rack: "/r".into(),
        ..Default::default()
    }
}

fn encode_entries(tables: &MemoryTables) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (number, table) in (0_u8..).zip(Table::ALL) {
        for (key, value) in tables.entries(table) {
            bytes.push(number);
            bytes.extend((key.len() as u16).to_le_bytes());
            bytes.extend((value.len() as u16).to_le_bytes());
            bytes.extend_from_slice(key);
            bytes.extend_from_slice(value);
        }
    }
    bytes
}

/// Builds a seed input in which a directory that awaits garbage collection has a child whose name is too long for a
/// key.
fn with_long_name() -> Vec<u8> {
    let children = Table::ALL.iter().position(|table| *table == Table::Children).unwrap_or(0);
    let key = [&2_u64.to_be_bytes()[..], &[b'a'; 300]].concat();
    let mut entry = vec![children as u8];
    entry.extend((key.len() as u16).to_le_bytes());
    entry.extend(8_u16.to_le_bytes());
    entry.extend(key);
    entry.extend(3_u64.to_be_bytes());
    [encode_entries(&state(true)), entry].concat()
}

pub(super) fn table_records_seeds() -> Vec<Vec<u8>> {
    vec![encode_entries(&state(false)), encode_entries(&state(true)), with_long_name()]
}

/// Returns the bytes of the database file and the checksum file of a store that holds the namespace from `state`.
fn store_files() -> &'static [Vec<u8>; 2] {
    static FILE: OnceLock<[Vec<u8>; 2]> = OnceLock::new();
    FILE.get_or_init(|| {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let mut store = Store::open(&disk, folder.path(), options(false)).expect("a new store");
        let mut changes = Changes::new();
        let state = state(false);
        for table in Table::ALL {
            for (key, value) in state.entries(table) {
                changes.insert(table, key, Change::Put(value.clone()));
            }
        }
        store.commit(changes, JournalIndex(9));
        store.checkpoint(JournalIndex(9)).expect("a checkpoint");
        drop(store);
        [STORE_FILE, CHECKSUM_FILE].map(|name| fs::read(folder.path().join(name)).expect("a file"))
    })
}

const STORE_FILE: &str = "tables.redb";
const CHECKSUM_FILE: &str = "tables.sums";
const PATCHES_MAX: usize = 64;

fn options(check_at_open: bool) -> StoreOptions {
    StoreOptions { cache_bytes: 1 << 20, check_at_open }
}

/// Damages a valid database file, and checks that every read returns correct data or fails.
///
/// The first input byte holds flags (1: verify at startup, 2: omit the checksum file, as before a migration). The
/// second byte is the number of pages to remove from the end of the file. The remaining bytes are patches, each an
/// offset (`u32`) and a new byte.
pub fn store_damage(bytes: &[u8]) {
    let Some(([check, cut], patches)) = bytes.split_first_chunk::<2>() else { return };
    let mut file = store_files()[0].clone();
    file.truncate(file.len().saturating_sub(usize::from(*cut) * 4096));
    for patch in patches.as_chunks::<5>().0.iter().take(PATCHES_MAX) {
        let place = u32::from_le_bytes([patch[0], patch[1], patch[2], patch[3]]) as usize;
        if let Some(byte) = file.get_mut(place) {
            *byte = patch[4];
        }
    }
    in_empty_dir(|folder| {
        fs::write(folder.join(STORE_FILE), &file).expect("a folder in memory takes a file");
        if check & 2 == 0 {
            fs::write(folder.join(CHECKSUM_FILE), &store_files()[1]).expect("a writable directory");
        }
        let _ = read_store(folder, check & 1 != 0);
    });
}

fn read_store(folder: &std::path::Path, check_at_open: bool) -> Result<(), StoreError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let store = Store::open(&disk, folder, options(check_at_open))?;
    // Without the checksum file, damage to redb's header can select the previous checkpoint, which is empty.
    let expected = if store.applied_index().0 == 0 { MemoryTables::new() } else { state(false) };
    for table in Table::ALL {
        let mut found = BTreeMap::new();
        store.scan(table, Bound::Unbounded, &mut |key, value| {
            found.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            ControlFlow::Continue(())
        })?;
        assert_eq!(&found, expected.entries(table), "{table:?}");
    }
    read_views(&store);
    Ok(())
}

pub(super) fn store_damage_seeds() -> Vec<Vec<u8>> {
    let patch = |place: u32, byte: u8| [&place.to_le_bytes()[..], &[byte]].concat();
    vec![
        vec![0, 0],
        vec![1, 0],
        vec![1, 1],
        [&[1, 0][..], &patch(0, 0)].concat(),
        [&[0, 0][..], &patch(9, 0xff), &patch(64, 1), &patch(128, 1)].concat(),
        [&[1, 0][..], &patch(4096, 0xff), &patch(8192, 0xff)].concat(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_and_the_unmodified_store_are_valid() {
        for deleted in [false, true] {
            let tables = decode_entries(&encode_entries(&state(deleted)));
            assert_eq!(tables, state(deleted));
            assert_eq!(invariant::check(&tables), []);
        }
        in_empty_dir(|folder| {
            fs::write(folder.join(STORE_FILE), &store_files()[0]).unwrap();
            read_store(folder, true).unwrap();
        });
    }

    #[test]
    fn a_name_that_no_key_can_hold_is_damage_and_not_a_panic() {
        let tables = decode_entries(&with_long_name());
        let order = Order::CollectGarbage(CollectGarbageCommand { max_items: 100, holds: None });
        let command = Command { change: Some(order), ..Command::default() };
        let refused = apply(&tables, &command).unwrap_err();
        assert!(matches!(refused, StoreError::Damaged { table: Table::Children, .. }), "{refused}");
    }
}
