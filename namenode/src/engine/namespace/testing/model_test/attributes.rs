//! Generates random attribute changes, and compares the attributes of all current and snapshot inodes with the model.

use std::collections::BTreeMap;

use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{
    Caller, Command, NoteReadsCommand, Outcome, RemoveXattrCommand, SetAttributesCommand,
    SetPolicyCommand, SetReplicationCommand, SetTimesCommand, SetXattrCommand, XattrMode,
};
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::{Pair, any_path, path, snapshot_path, view};
use crate::engine::namespace::testing::model::{Inode, Model};
use crate::engine::namespace::testing::world::BLOCK;

/// The extended attribute names that the test uses.
pub(super) const XATTRS: [&str; 2] = ["user.x", "user.y"];

const ROOT: u64 = 1;
/// An inode id that never exists.
const NONE: u64 = 77_777;

/// Generates any attribute change that a client can request.
pub(super) fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        2 => (any_path(), 0..4_u32).prop_map(|(path, replication)| {
            Change::SetReplication(SetReplicationCommand { path, replication, needs_replicas: false })
        }),
        2 => owner_and_permissions(),
        1 => (any_path(), 0..9_u64).prop_map(|(path, modified_ms)| {
            Change::SetTimes(SetTimesCommand { path, modified_ms })
        }),
        3 => xattr(),
        1 => (any_path(), select(XATTRS.to_vec()))
            .prop_map(|(path, name)| remove_xattr(&path, name)),
        2 => policy(),
    ]
}

fn owner_and_permissions() -> impl Strategy<Value = Change> {
    let owners = select(vec!["", "ann", "bob"]);
    let groups = select(vec!["", "staff", "devs"]);
    let permissions = prop::option::of(0..0o2000_u32);
    (any_path(), owners, groups, permissions, 0..3_u64).prop_map(
        |(path, owner, group, permissions, accessed_ms)| {
            let (owner, group) = (owner.to_owned(), group.to_owned());
            Change::SetAttributes(SetAttributesCommand {
                path,
                permissions,
                owner,
                group,
                accessed_ms,
            })
        },
    )
}

fn xattr() -> impl Strategy<Value = Change> {
    let names = select(XATTRS.to_vec());
    let modes = select(vec![XattrMode::Unspecified, XattrMode::Create, XattrMode::Replace]);
    (any_path(), names, any::<u8>(), modes).prop_map(|(path, name, value, mode)| {
        let name = name.to_owned();
        let value = vec![value].into();
        let mode = mode.into();
        Change::SetXattr(SetXattrCommand { path, name, value, mode })
    })
}

pub(super) fn remove_xattr(path: &str, name: &str) -> Change {
    Change::RemoveXattr(RemoveXattrCommand { path: path.to_owned(), name: name.to_owned() })
}

/// Generates a change of quotas and of defaults for new files.
fn policy() -> impl Strategy<Value = Change> {
    let space = (0..5_u64).prop_map(|blocks| blocks * BLOCK);
    let quotas = (prop::option::of(0..7_u64), prop::option::of(space));
    let block_bytes = select(vec![0, BLOCK, 2 * BLOCK]);
    let defaults = (prop::option::of(0..4_u32), prop::option::of(block_bytes));
    (any_path(), quotas, defaults).prop_map(|(path, (names_quota, space_quota), defaults)| {
        let (replication, block_bytes) = defaults;
        Change::SetPolicy(SetPolicyCommand {
            path,
            names_quota,
            space_quota,
            replication,
            block_bytes,
            counts_itself: false,
        })
    })
}

impl Pair {
    /// Runs a request as the user of `client`. That user owns the inodes that it creates, and is a superuser.
    pub(super) fn ask(&mut self, client: u8, change: Change) -> Result<Outcome, FsError> {
        let (user, groups) = match client {
            1 => ("ann", vec!["staff".to_owned()]),
            _ => ("bob", vec![]),
        };
        let caller =
            Some(Caller { user: user.to_owned(), groups, superuser: true, authenticated: false });
        let command = self.world.command(client, change);
        self.world.run(Command { caller, ..command })
    }

    /// Records a read of a file that exists or once existed.
    pub(super) fn note_reads(&mut self, file: Index) {
        if self.writes.is_empty() {
            return;
        }
        let file = *file.get(&self.writes);
        // Directories and missing inodes must be skipped.
        let inode_ids = vec![ROOT, file, NONE];
        self.world.own(Change::NoteReads(NoteReadsCommand { inode_ids })).unwrap();
        self.attributes.note_read(file, self.world.time_ms());
    }

    /// Updates the model's attributes for the commands from number `from` on. `before` is the model before those
    /// commands. If there were any, compares the attributes of all current and snapshot inodes with the model.
    pub(super) fn compare_attributes(&mut self, before: &Model, from: usize) {
        let commands = &self.world.history[from..];
        let (Some(first), Some(last)) = (commands.first(), commands.last()) else { return };
        self.attributes.follow(before, &self.model, first, last);
        self.compare_below("/", &self.attributes.now);
        for ((directory, name), then) in &self.attributes.then {
            let directory = self.model.path_of(*directory).unwrap();
            self.compare_below(&snapshot_path(&directory, name), then);
        }
    }

    fn compare_below(&self, top: &str, expected: &BTreeMap<u64, Inode>) {
        let tables = &self.world.tables;
        let mut waiting = vec![self.world.stat(top)];
        while let Some(status) = waiting.pop() {
            let at = path(&status.path);
            let xattrs = view::xattrs(tables, &at, "").unwrap();
            expected[&status.inode.0].compare(&status, xattrs);
            if status.is_dir() {
                let above = status.path.trim_end_matches('/');
                for entry in view::list(tables, &at, "", 0).unwrap().entries {
                    let path = format!("{above}/{}", entry.path);
                    waiting.push(FileStatus { path, ..entry });
                }
            }
        }
    }

    /// Compares the default replication factor and block size for a new file at `at` with the model.
    pub(super) fn compare_defaults(&self, at: &str) {
        let found = view::inherited_policy(&self.world.tables, &path(at)).unwrap();
        assert_eq!(found, self.attributes.defaults(&self.model, at), "{at}");
    }
}
