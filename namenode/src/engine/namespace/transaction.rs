//! The reads and buffered writes of one command. The writes are discarded if the command is rejected.

use std::collections::BTreeSet;

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, ClientId, Generation, InodeId, NodeId};
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::{
    Caller, Command, CountersRecord, DirectoryTotals, DroppedReplica, FileRecord, GarbageRecord,
    InodeRecord,
};

use super::NamespaceError;
use super::access::{ChangeCheck, Protocol, TreeChecks};
use super::attributes::acl;
use super::snapshot::deleted_open_files;
use super::versions;
use crate::engine::features::Rules;
use crate::engine::records::{damaged, garbage, inodes, leases, meta};
use crate::engine::tables::{Changes, StoreError, Table, Tables, WriteSet};

/// The working state of one command. If the command is rejected, it is dropped with all its writes.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Transaction<'a> {
    /// The state, including this command's changes so far.
    pub(super) set: WriteSet<'a>,
    /// The next ids to allocate, and cluster-wide counts. They are written once, when the command ends.
    pub(super) counters: CountersRecord,
    /// The timestamp that the leader assigned to the command.
    pub(super) time_ms: u64,
    /// A directory, and the minimum space that is about to be written below it. The command fails if that exceeds a
    /// quota.
    pub(super) space_needed: Option<(InodeId, u64)>,
    /// The same for the quota of a user.
    pub(super) user_space_needed: Option<(String, u64)>,
    /// Whether the command only allocates the block for the bytes that a truncation keeps, which quotas already count.
    pub(super) rewrites_tail: bool,
    /// Whether the new file overwrites an existing one, and so needs no name quota.
    pub(super) replaces_file: bool,
    /// Whether a file needs name quota after all, because the file that it was to overwrite was moved or deleted,
    /// or stays as a version.
    pub(super) overwrite_target_gone: bool,
    /// The inode that holds the blocks that this command truncated, in case snapshots contain them.
    pub(super) detached_blocks_inode: Option<InodeId>,
    /// The file that this command closed without some of its visible bytes.
    pub(super) shortened_file: Option<InodeId>,
    /// The stamp of this command's changes in history, once it has one.
    pub(super) stamp: Option<u64>,
    /// The file of which this command keeps a version in history.
    pub(super) versioned_file: Option<InodeId>,
    /// About how many bytes of a file this command has replaced with a patch.
    pub(super) patched_bytes: Option<u64>,
    /// What this command does to S3 versions.
    pub(super) versions: versions::Effects,
    /// Changes to the totals of directories and their ancestors that do not follow from changed inodes.
    pub(super) added_below: Vec<(InodeId, DirectoryTotals)>,
    /// The progress of the permission checks of whole trees, if they may take several turns.
    pub(super) trees: Option<&'a TreeChecks>,
    /// Whether the command comes from the journal. It then passed the permission checks of the release that wrote it.
    is_replay: bool,
    level: u32,
    client: Option<ClientId>,
    caller: Option<&'a Caller>,
    counters_before: CountersRecord,
    dropped: Vec<DroppedReplica>,
    touched: BTreeSet<BlockId>,
    late_commits: BTreeSet<BlockId>,
}

/// The results of a finished command.
pub(super) struct Finished {
    pub(super) changes: Changes,
    /// Replicas that their datanodes may delete.
    pub(super) dropped: Vec<DroppedReplica>,
    /// Blocks whose replicas or replication factor changed.
    pub(super) touched_blocks: Vec<u64>,
    /// Blocks whose commit took effect later than it was reported, or without a report. The repair planner must examine
    /// them even if they seem fully replicated.
    pub(super) late_commits: Vec<u64>,
}

impl<'a> Transaction<'a> {
    /// Starts a transaction for `command` on the state `tables`. `client` is the client that requested it, if any.
    pub(super) fn new(
        tables: &'a dyn Tables,
        command: &'a Command,
        client: Option<ClientId>,
        is_replay: bool,
    ) -> Result<Self, StoreError> {
        let counters = meta::counters(tables)?;
        Ok(Self {
            set: WriteSet::new(tables),
            counters,
            time_ms: command.time_ms,
            space_needed: None,
            user_space_needed: None,
            rewrites_tail: false,
            replaces_file: false,
            overwrite_target_gone: false,
            detached_blocks_inode: None,
            shortened_file: None,
            stamp: None,
            versioned_file: None,
            patched_bytes: None,
            versions: versions::Effects::default(),
            added_below: Vec::new(),
            trees: None,
            is_replay,
            level: command.level,
            client,
            caller: command.caller.as_ref(),
            counters_before: counters,
            dropped: Vec::new(),
            touched: BTreeSet::new(),
            late_commits: BTreeSet::new(),
        })
    }

    /// Whether the command follows `rules`. A replayed one may precede them, and must keep its effect.
    pub(super) fn follows(&self, rules: Rules) -> bool {
        self.level >= rules as u32
    }

    /// Returns the requesting client. Commands that use leases must have one.
    pub(super) fn client(&self) -> Result<ClientId, FsError> {
        self.client.ok_or_else(|| FsError::InvalidArgument {
            field: "request".to_owned(),
            why: "a write requires a client id, but the request has none".to_owned(),
        })
    }

    /// Makes `holder` the client whose leases the command uses.
    pub(super) fn act_for(&mut self, holder: Option<ClientId>) {
        self.client = holder;
    }

    /// Returns the user who requested the command, or `None` if no permissions are checked.
    pub(super) fn caller(&self) -> Option<&'a Caller> {
        self.caller
    }

    /// Runs a permission check, unless the caller needs none.
    pub(super) fn authorize(
        &self,
        protocol: Protocol,
        check: impl FnOnce(&ChangeCheck<'_>) -> Result<(), NamespaceError>,
    ) -> Result<(), NamespaceError> {
        let Some(caller) = self.caller.filter(|it| !it.superuser && !self.is_replay) else {
            return Ok(());
        };
        let has_access_rule = self.follows(Rules::Applications);
        check(&ChangeCheck {
            tables: &self.set,
            caller,
            protocol,
            client: self.client,
            has_access_rule,
            trees: self.trees,
        })
    }

    /// Whether this command added to the garbage queue.
    pub(super) fn made_garbage(&self) -> bool {
        self.counters.garbage_tail != self.counters_before.garbage_tail
    }

    /// Allocates an inode id.
    pub(super) fn next_inode(&mut self) -> InodeId {
        let id = InodeId(self.counters.next_inode);
        self.counters.next_inode += 1;
        id
    }

    /// Builds the record of a new inode `name` in the directory `parent`. The caller owns it. Its group is the
    /// directory's, or the caller's first group if the directory has none. It inherits the directory's default ACL.
    pub(super) fn new_record(
        &self,
        parent: InodeId,
        name: &str,
        permissions: Permissions,
        file: Option<FileRecord>,
    ) -> Result<InodeRecord, StoreError> {
        let record = InodeRecord {
            parent_id: parent.0,
            name: name.to_owned(),
            modified_ms: self.time_ms,
            created_ms: self.time_ms,
            file,
            ..InodeRecord::default()
        };
        let Some(caller) = self.caller else { return Ok(record) };
        let parent = inodes::require_shared(&self.set, parent)?;
        let inherited = if parent.acl.is_empty() {
            None
        } else {
            let mode = permissions.bits() | permissions.masked_bits();
            acl::acl_of(&parent)?.inherited(mode, record.file.is_none())
        };
        let mut group = parent.group.clone();
        if group.is_empty() {
            group = caller.groups.first().cloned().unwrap_or_default();
        }
        let (owner, permissions) = (caller.user.clone(), Some(permissions.bits()));
        let record = InodeRecord { owner, group, permissions, ..record };
        Ok(match inherited {
            Some(inherited) => acl::with_acl(record, &inherited),
            None => record,
        })
    }

    /// Allocates a block id.
    pub(super) fn next_block(&mut self) -> BlockId {
        let id = BlockId(self.counters.next_block);
        self.counters.next_block += 1;
        id
    }

    /// Allocates a datanode id.
    pub(super) fn next_node(&mut self) -> NodeId {
        let id = NodeId(self.counters.next_node);
        self.counters.next_node += 1;
        id
    }

    /// Whether this command created the inode.
    pub(super) fn is_new(&self, id: InodeId) -> bool {
        id.0 >= self.counters_before.next_inode
    }

    /// Returns the inodes that this command has created so far.
    pub(super) fn new_inodes(&self) -> impl Iterator<Item = InodeId> + use<> {
        (self.counters_before.next_inode..self.counters.next_inode).map(InodeId)
    }

    /// Whether a datanode with this id ever registered. Ids are sequential, and datanode records are never deleted.
    pub(super) fn knows_node(&self, node: u32) -> bool {
        (1..self.counters.next_node).contains(&node)
    }

    /// Decrements the file or directory count for an inode that is being unlinked.
    pub(super) fn count_unlinked(&mut self, record: &InodeRecord) -> Result<(), StoreError> {
        let counters = &mut self.counters;
        let total =
            if record.file.is_some() { &mut counters.files } else { &mut counters.directories };
        let below = || damaged(Table::Meta, "the name count is too high");
        *total = total.checked_sub(1).ok_or_else(below)?;
        Ok(())
    }

    /// Queues an unreachable inode for garbage collection, and takes the lease from its writer. The caller must remove
    /// its directory entry or path reservation. In a bucket with versioning, a file becomes a version instead.
    pub(super) fn discard(
        &mut self,
        id: InodeId,
        mut record: InodeRecord,
    ) -> Result<(), NamespaceError> {
        if versions::retire::keep(self, id, &mut record)? {
            return Ok(());
        }
        if deleted_open_files::recover(self, id, &record)? {
            record = inodes::require(&self.set, id)?;
        } else if let Some(file) = &mut record.file
            && let Some(write) = file.pending.take()
        {
            let wrong = || damaged(Table::Inodes, format!("the writer of {id} has no id"));
            let client = ClientId::from_slice(&write.client_id).ok_or_else(wrong)?;
            leases::delete(&mut self.set, client, id);
        }
        record.parent_id = 0;
        record.reach = 0;
        inodes::put(&mut self.set, id, &record);
        let entry = GarbageRecord { inode_id: id.0, ..GarbageRecord::default() };
        garbage::put(&mut self.set, self.counters.garbage_tail, &entry);
        self.counters.garbage_tail += 1;
        Ok(())
    }

    /// Records that no block lists this replica any more, so that it can be deleted.
    pub(super) fn drop_replica(&mut self, node: u32, block: BlockId, generation: Generation) {
        let (block_id, generation) = (block.0, generation.0);
        self.dropped.push(DroppedReplica { node_id: node, block_id, generation });
    }

    /// Withdraws this command's deletions of a block's replicas on `nodes`. Those are deleted once they are reported.
    pub(super) fn spare_replicas(&mut self, block: BlockId, nodes: &[u32]) {
        self.dropped.retain(|it| it.block_id != block.0 || !nodes.contains(&it.node_id));
    }

    /// Records that a block's replicas or replication factor changed.
    pub(super) fn touch_block(&mut self, block: BlockId) {
        self.touched.insert(block);
    }

    /// Records that a block's commit took effect later than it was reported, or without a report. A datanode may have
    /// been lost meanwhile, so the repair planner must examine the block.
    pub(super) fn committed_late(&mut self, block: BlockId) {
        self.late_commits.insert(block);
    }

    /// Returns the blocks whose replicas or stripe this command has changed.
    pub(super) fn changed_blocks(&self) -> impl Iterator<Item = BlockId> {
        self.touched.union(&self.late_commits).copied()
    }

    /// Updates a directory's modification time after its entries changed.
    pub(super) fn touch_directory(&mut self, id: InodeId) -> Result<(), NamespaceError> {
        let record = inodes::require_shared(&self.set, id)?;
        if record.modified_ms != self.time_ms {
            let record = InodeRecord { modified_ms: self.time_ms, ..InodeRecord::clone(&record) };
            inodes::put(&mut self.set, id, &record);
        }
        Ok(())
    }

    /// Returns the changes, the replicas to delete, and the blocks for the repair planner.
    pub(super) fn finish(mut self) -> Finished {
        if self.counters != self.counters_before {
            meta::put_counters(&mut self.set, &self.counters);
        }
        let ids = |blocks: BTreeSet<BlockId>| blocks.into_iter().map(|block| block.0).collect();
        Finished {
            changes: self.set.into_changes(),
            dropped: self.dropped,
            touched_blocks: ids(self.touched),
            late_commits: ids(self.late_commits),
        }
    }
}
