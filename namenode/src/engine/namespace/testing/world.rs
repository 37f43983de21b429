//! An in-memory namespace for tests. It runs commands, and checks the invariants after each.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, ClientId, Generation, InodeId, NodeId};
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    AllocateBlockCommand, AllocateOutcome, AppendCommand, AppendOutcome, BlockCommit, Caller,
    CollectGarbageCommand, Command, CommitBlocksCommand, CompleteCommand, CompleteOutcome,
    CreateCommand, CreateOutcome, DeleteCommand, DroppedReplica, ExpireTrashCommand, FileStatus,
    FlushCommand, FormatCommand, GarbageOutcome, MkdirCommand, Outcome, RecoverBlockCommand,
    RegisterNodeCommand, RenameCommand, RequestId, TrashCommand,
};

use crate::engine::invariant;
use crate::engine::namespace::view::{self, ReplicaVerdict};
use crate::engine::namespace::write::open_block;
use crate::engine::namespace::{Applied, apply};
use crate::engine::records::{CONTINUE, blocks};
use crate::engine::tables::{MemoryTables, Table};

/// The block size of test files.
pub(crate) const BLOCK: u64 = 64 * 1024;
/// The number of datanodes in a new `World`. Their ids are 1 to 4.
pub(crate) const NODES: u32 = 4;

pub(crate) struct World {
    pub(crate) tables: MemoryTables,
    /// All commands that succeeded, in order.
    pub(crate) history: Vec<Command>,
    /// The replicas, as node and block id, that may have been written and were not dropped since.
    pub(crate) on_disk: BTreeSet<(u32, u64)>,
    /// The user of new requests.
    pub(crate) caller: Option<Caller>,
    /// The feature level whose rules new commands follow.
    pub(crate) level: u32,
    time_ms: u64,
    sequences: BTreeMap<u8, u64>,
}

pub(crate) fn client_id(client: u8) -> ClientId {
    ClientId([client; 16])
}

pub(crate) fn path(text: &str) -> FsPath {
    FsPath::parse(text).unwrap()
}

impl World {
    /// Creates a formatted namespace with [`NODES`] datanodes.
    pub(crate) fn new() -> Self {
        let mut world = Self {
            tables: MemoryTables::new(),
            history: Vec::new(),
            on_disk: BTreeSet::new(),
            caller: None,
            level: crate::engine::features::FEATURE_LEVEL,
            time_ms: 1000,
            sequences: BTreeMap::new(),
        };
        let format =
            FormatCommand { cluster_id: Bytes::from_static(&[7; 16]), is_automatic: false };
        world.own(Change::Format(format)).unwrap();
        for node in 1..=NODES {
            let outcome = world.own(register(node)).unwrap();
            let Some(Kind::RegisterNode(registered)) = outcome.kind else { panic!("{outcome:?}") };
            assert_eq!(registered.node_id, node);
        }
        world
    }

    /// Runs an internal command, without a client or a request id.
    pub(crate) fn own(&mut self, change: Change) -> Result<Outcome, FsError> {
        self.time_ms += 1;
        let command = Command {
            time_ms: self.time_ms,
            level: self.level,
            change: Some(change),
            ..Command::default()
        };
        self.run(command)
    }

    /// Runs a new request of `client`.
    pub(crate) fn request(&mut self, client: u8, change: Change) -> Result<Outcome, FsError> {
        self.time_ms += 1;
        let command = self.command(client, change);
        self.run(command)
    }

    /// Runs many requests, and checks the invariants only after the last, because a check reads the whole namespace.
    pub(crate) fn fill(&mut self, changes: impl IntoIterator<Item = Change>) {
        for change in changes {
            self.time_ms += 1;
            let command = self.command(1, change);
            let Applied { outcome, changes } = apply(&self.tables, &command).unwrap();
            self.tables.apply_changes(changes);
            self.note_replicas(&outcome.unwrap());
            self.history.push(command);
        }
        let violations = invariant::check(&self.tables);
        assert!(violations.is_empty(), "{violations:#?}");
    }

    /// Builds a new request of `client` without running it. The request states that the client no longer waits for any
    /// earlier one.
    pub(crate) fn command(&mut self, client: u8, change: Change) -> Command {
        let sequence = self.sequences.entry(client).or_default();
        *sequence += 1;
        let request = RequestId {
            client_id: client_id(client).to_bytes(),
            sequence: *sequence,
            answered_below: *sequence,
            ignores_quotas: false,
            fence: None,
        };
        Command {
            time_ms: self.time_ms,
            request: Some(request),
            caller: self.caller.clone(),
            level: self.level,
            change: Some(change),
        }
    }

    /// Applies a command twice to check that it is deterministic, commits its changes, and checks the invariants.
    pub(crate) fn run(&mut self, command: Command) -> Result<Outcome, FsError> {
        let Applied { outcome, changes } = apply(&self.tables, &command).unwrap();
        let again = apply(&self.tables, &command).unwrap();
        assert_eq!((&again.outcome, &again.changes), (&outcome, &changes), "not deterministic");
        if outcome.is_err() {
            assert!(changes.is_empty(), "a refusal changed something");
            return outcome;
        }
        self.tables.apply_changes(changes);
        let violations = invariant::check(&self.tables);
        assert!(violations.is_empty(), "{command:?}: {violations:#?}");
        if command.request.is_some() {
            let retried = apply(&self.tables, &command).unwrap();
            assert!(retried.changes.is_empty(), "a retry changed something: {command:?}");
            assert_eq!(
                retried.outcome.map(|outcome| outcome.kind).as_ref(),
                outcome.as_ref().map(|outcome| &outcome.kind),
            );
        }
        self.note_replicas(outcome.as_ref().unwrap());
        self.history.push(command);
        outcome
    }

    /// Updates `on_disk`: adds the replicas that blocks list, and removes those that the outcome deletes. Checks that
    /// no block still lists a deleted one.
    fn note_replicas(&mut self, outcome: &Outcome) {
        blocks::scan_all(&self.tables, &mut |_, _, block| {
            let nodes = block.replicas.iter().chain(&block.bad_replicas).copied();
            let nodes = nodes.chain(open_block::writing_nodes(&block));
            self.on_disk.extend(nodes.map(|node| (node, block.block_id)));
            CONTINUE
        })
        .unwrap();
        for dropped in &outcome.dropped {
            let block = BlockId(dropped.block_id);
            let generation = Generation(dropped.generation);
            let length = view::block(&self.tables, block).unwrap().map_or(0, |block| block.length);
            let replica = ReplicaId { block, generation, length };
            let standing = view::standing(&self.tables, NodeId(dropped.node_id), &replica).unwrap();
            assert!(
                matches!(standing, ReplicaVerdict::Unowned | ReplicaVerdict::Unlisted),
                "{dropped:?} is dropped and {standing:?}"
            );
            self.on_disk.remove(&(dropped.node_id, dropped.block_id));
        }
    }

    /// Returns the generation stamp, length and good replica locations of each block that readers see of a file.
    pub(crate) fn shown(&self, text: &str) -> Vec<(u64, u64, Vec<u32>)> {
        let located = view::locate(&self.tables, &path(text), 0, 0, InodeId(0)).unwrap();
        let length: u64 = located.blocks.iter().map(|block| block.length).sum();
        assert_eq!(length, located.status.length);
        let good = |block: &view::Block| block.good.iter().map(|node| node.0).collect();
        let blocks = located.blocks.iter();
        blocks.map(|block| (block.generation.0, block.length, good(block))).collect()
    }

    /// Returns how often a file has lost bytes that were visible to readers.
    pub(crate) fn cuts(&self, text: &str) -> u32 {
        view::locate(&self.tables, &path(text), 0, 0, InodeId(0)).unwrap().cuts
    }

    /// Classifies a replica that `node` reports.
    pub(crate) fn standing(
        &self,
        node: u32,
        block: u64,
        generation: u64,
        length: u64,
    ) -> ReplicaVerdict {
        let (block, generation) = (BlockId(block), Generation(generation));
        let replica = ReplicaId { block, generation, length };
        view::standing(&self.tables, NodeId(node), &replica).unwrap()
    }

    pub(crate) fn set_time_ms(&mut self, time_ms: u64) {
        self.time_ms = time_ms;
    }

    pub(crate) fn time_ms(&self) -> u64 {
        self.time_ms
    }

    pub(crate) fn stat(&self, text: &str) -> doldam_proto::file::FileStatus {
        view::stat(&self.tables, &path(text)).unwrap()
    }

    pub(crate) fn exists(&self, text: &str) -> bool {
        view::stat_if_exists(&self.tables, &path(text)).unwrap().is_some()
    }

    pub(crate) fn mkdir(&mut self, path: &str) {
        self.request(1, mkdir(path, true)).unwrap();
    }

    /// Starts to write `path` with a first block on nodes 1 and 2.
    pub(crate) fn create(&mut self, client: u8, path: &str) -> CreateOutcome {
        created(self.request(client, create(path)).unwrap())
    }

    /// Writes a whole file whose blocks have the given `lengths`, each on nodes 1 and 2.
    pub(crate) fn write_file(&mut self, path: &str, lengths: &[u64]) -> FileStatus {
        self.write_over(path, lengths, false)
    }

    pub(crate) fn write_over(&mut self, path: &str, lengths: &[u64], over: bool) -> FileStatus {
        let command = CreateCommand { overwrite: over, ..create_command(path) };
        let write = created(self.request(1, Change::Create(command)).unwrap());
        let mut commits = Vec::new();
        for (index, length) in lengths.iter().enumerate() {
            let block = match index {
                0 => write.block_id,
                _ => self.allocate(1, write.inode_id, index as u32).block_id,
            };
            commits.push(commit(block, index as u32, *length, &[1, 2]));
        }
        let length = lengths.iter().sum();
        let completed = self.request(1, complete(write.inode_id, length, commits)).unwrap();
        completed_status(completed).status.unwrap()
    }

    pub(crate) fn allocate(&mut self, client: u8, inode: u64, index: u32) -> AllocateOutcome {
        allocated(self.request(client, allocate(inode, index)).unwrap())
    }

    pub(crate) fn collect(&mut self, max_items: u32) -> (GarbageOutcome, Vec<DroppedReplica>) {
        let change = Change::CollectGarbage(CollectGarbageCommand { max_items, holds: None });
        let outcome = self.own(change).unwrap();
        match outcome.kind {
            Some(Kind::Garbage(collected)) => (collected, outcome.dropped),
            other => panic!("{other:?}"),
        }
    }

    /// Runs garbage collection until the queue is empty.
    pub(crate) fn collect_all(&mut self, slice: u32) {
        while self.collect(slice).0.more {}
    }

    /// Asserts that only the root, the datanodes and the retry cache remain.
    pub(crate) fn assert_empty(&self) {
        for table in [
            Table::Children,
            Table::Pending,
            Table::Leases,
            Table::Blocks,
            Table::BlockOwners,
            Table::Replicas,
            Table::Fingerprints,
            Table::Garbage,
            Table::Misreplicated,
            Table::Snapshots,
            Table::History,
            Table::HistoryOf,
            Table::SnapshotRefs,
            Table::Xattrs,
            Table::Past,
            Table::PastOf,
            Table::PastQueue,
            Table::Versions,
            Table::Locks,
        ] {
            assert!(self.tables.entries(table).is_empty(), "{table:?} is not empty");
        }
        assert_eq!(self.tables.entries(Table::Inodes).len(), 1);
        assert_eq!(self.tables.entries(Table::Totals).len(), 1);
        assert_eq!(self.on_disk, BTreeSet::new(), "replicas were forgotten and never dropped");
    }
}

pub(crate) fn register(node: u32) -> Change {
    Change::RegisterNode(RegisterNodeCommand {
        node_uuid: Bytes::copy_from_slice(&[node as u8; 16]),
        address: format!("10.0.0.{node}:9000"),
        rack: "/r1".to_owned(),
        ..Default::default()
    })
}

pub(crate) fn mkdir(path: &str, parents: bool) -> Change {
    Change::Mkdir(MkdirCommand {
        path: path.to_owned(),
        parents,
        permissions: None,
        masked_bits: 0,
    })
}

pub(crate) fn create_command(path: &str) -> CreateCommand {
    CreateCommand {
        path: path.to_owned(),
        replication: 2,
        block_bytes: BLOCK,
        holder: "writer".to_owned(),
        allocate_first: true,
        first_targets: vec![1, 2],
        ..CreateCommand::default()
    }
}

pub(crate) fn create(path: &str) -> Change {
    Change::Create(create_command(path))
}

pub(crate) fn created(outcome: Outcome) -> CreateOutcome {
    match outcome.kind {
        Some(Kind::Create(created)) => created,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn allocate(inode_id: u64, index: u32) -> Change {
    let targets = vec![1, 2];
    Change::AllocateBlock(AllocateBlockCommand {
        inode_id,
        index,
        targets,
        ..AllocateBlockCommand::default()
    })
}

pub(crate) fn allocated(outcome: Outcome) -> AllocateOutcome {
    match outcome.kind {
        Some(Kind::Allocate(allocated)) => allocated,
        other => panic!("{other:?}"),
    }
}

/// Builds a block commit with fake hashes derived from the block id.
pub(crate) fn commit(block_id: u64, index: u32, length: u64, nodes: &[u32]) -> BlockCommit {
    let value = |tag: u8| {
        let mut value = [block_id as u8 ^ tag; 32];
        value[0] ^= (block_id >> 32) as u8; // Skipped ids differ in their high bits.
        Bytes::copy_from_slice(&value)
    };
    BlockCommit {
        block_id,
        generation: 1,
        length,
        chaining_value: value(0),
        root_value: if index == 0 { value(0x80) } else { Bytes::new() },
        node_ids: nodes.to_vec(),
    }
}

pub(crate) fn commit_blocks(inode_id: u64, commits: Vec<BlockCommit>) -> Change {
    Change::CommitBlocks(CommitBlocksCommand { inode_id, commits })
}

/// Builds a block commit with the given generation stamp.
pub(crate) fn commit_of(
    generation: u64,
    block_id: u64,
    index: u32,
    length: u64,
    nodes: &[u32],
) -> BlockCommit {
    BlockCommit { generation, ..commit(block_id, index, length, nodes) }
}

pub(crate) fn flush(inode_id: u64, length: u64, open: Option<BlockCommit>) -> Change {
    Change::Flush(FlushCommand {
        inode_id,
        length,
        commits: vec![],
        open,
        synced: false,
        defer: false,
        keeps_existing: false,
    })
}

/// Builds a flush that reports the open block as synced to disk.
pub(crate) fn sync(inode_id: u64, length: u64, open: BlockCommit) -> Change {
    let (open, synced) = (Some(open), true);
    Change::Flush(FlushCommand {
        inode_id,
        length,
        commits: vec![],
        open,
        synced,
        defer: false,
        keeps_existing: false,
    })
}

/// Builds a pipeline recovery onto `targets`, of which the first `holders` already have `length` bytes.
pub(crate) fn recover(
    inode_id: u64,
    block_id: u64,
    generation: u64,
    length: u64,
    holders: usize,
    targets: &[u32],
) -> Change {
    Change::RecoverBlock(RecoverBlockCommand {
        inode_id,
        block_id,
        generation,
        length,
        holders: targets[..holders].to_vec(),
        targets: targets.to_vec(),
    })
}

/// Builds an append to a file whose partial last block is `tail`, stored on nodes 1 and 2. The new pipeline is nodes 1
/// and 3.
pub(crate) fn append_command(path: &str, tail: u64, generation: u64) -> AppendCommand {
    AppendCommand {
        path: path.to_owned(),
        holder: "appender".to_owned(),
        tail_block_id: tail,
        tail_generation: generation,
        tail_holders: if tail == 0 { vec![] } else { vec![1] },
        tail_targets: if tail == 0 { vec![] } else { vec![1, 3] },
        ..AppendCommand::default()
    }
}

pub(crate) fn appended(outcome: Outcome) -> AppendOutcome {
    match outcome.kind {
        Some(Kind::Append(appended)) => appended,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn complete(inode_id: u64, length: u64, commits: Vec<BlockCommit>) -> Change {
    Change::Complete(CompleteCommand { inode_id, length, commits, object: None, update: None })
}

pub(crate) fn completed_status(outcome: Outcome) -> CompleteOutcome {
    match outcome.kind {
        Some(Kind::Complete(completed)) => completed,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn rename(from: &str, to: &str, replace: bool) -> Change {
    Change::Rename(RenameCommand {
        from: from.to_owned(),
        to: to.to_owned(),
        replace,
        access: None,
    })
}

pub(crate) fn delete(path: &str, recursive: bool) -> Change {
    Change::Delete(DeleteCommand { path: path.to_owned(), recursive })
}

pub(crate) fn trash(path: &str, recursive: bool) -> Change {
    let user = "ann".to_owned();
    Change::Trash(TrashCommand { path: path.to_owned(), recursive, user })
}

/// Ages the trash by `passed_ms` and expires it in batches. Returns the number of trash directories deleted.
pub(crate) fn expire_trash(world: &mut World, passed_ms: u64, keep_ms: u64, slice: u32) -> u32 {
    let mut command = ExpireTrashCommand {
        passed_ms,
        keep_ms,
        max_items: slice,
        ..ExpireTrashCommand::default()
    };
    let mut expired = 0;
    loop {
        let outcome = world.own(Change::ExpireTrash(command.clone())).unwrap();
        let Some(Kind::ExpireTrash(done)) = outcome.kind else { panic!("{outcome:?}") };
        expired += done.expired;
        if !done.more {
            return expired;
        }
        (command.passed_ms, command.after_user, command.after_name) =
            (0, done.after_user, done.after_name);
    }
}

pub(crate) fn dropped(node_id: u32, block_id: u64) -> DroppedReplica {
    DroppedReplica { node_id, block_id, generation: 1 }
}

/// Clears the free-text reason of an error, so that tests can compare errors.
pub(crate) fn without_why(error: FsError) -> FsError {
    let empty = String::new;
    match error {
        FsError::InvalidArgument { field, .. } => FsError::InvalidArgument { field, why: empty() },
        FsError::NotAllowed { path, .. } => FsError::NotAllowed { path, why: empty(), cause: None },
        FsError::BlockMismatch { block, generation, .. } => {
            FsError::BlockMismatch { block, generation, why: empty() }
        }
        other => other,
    }
}

/// Returns a state with records in every table, and a file in each possible state.
pub(in crate::engine) fn rich_state() -> MemoryTables {
    let mut world = World::new();
    let block = world.write_file("/appended", &[BLOCK, 7]);
    let cut = AppendCommand { truncate: true, truncate_to: 5, ..append_command("/appended", 1, 1) };
    assert_eq!(world.request(3, Change::Append(cut)).map(appended).unwrap().length, 5);
    assert_eq!(block.length, BLOCK + 7);
    let write = world.create(4, "/flushed");
    let open = commit(write.block_id, 0, 9, &[1]);
    world.request(4, flush(write.inode_id, 9, Some(open))).unwrap();
    world.mkdir("/d/e");
    world.write_file("/d/f", &[BLOCK, 7]);
    world.write_file("/gone", &[5]);
    world.create(2, "/d/w");
    let command = CreateCommand { replication: 3, ..create_command("/few") };
    let write = created(world.request(1, Change::Create(command)).unwrap());
    let commits = vec![commit(write.block_id, 0, 9, &[1, 2])];
    world.request(1, complete(write.inode_id, 9, commits)).unwrap();
    world.request(1, delete("/gone", false)).unwrap();
    world.tables
}
