//! Drives a namespace with history, for tests.

use std::collections::BTreeMap;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::path::moment_name;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    AdoptOpenBlocksCommand, AgeHistoryCommand, AppendCommand, BlockCommit, Caller, CensusCommand,
    EntryCommand, EntryRestore, PastCounters, SetAttributesCommand, entry_command,
};

use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::testing::world::{
    BLOCK, World, append_command, appended, commit_of, complete, path,
};
use crate::engine::namespace::view;
use crate::engine::records::meta;

pub(in crate::engine::namespace) const HOUR_MS: u64 = 3_600_000;
pub(in crate::engine::namespace) const AGE: AgeHistoryCommand = AgeHistoryCommand {
    is_off: false,
    keep_ms: 1000 * HOUR_MS,
    short_lived_max: u64::MAX,
    space_max: None,
    rows_max: None,
    max_items: 3,
};

/// Each path below a directory, with the ids and lengths of a file's blocks.
pub(in crate::engine::namespace) type Tree = BTreeMap<String, Option<Vec<(u64, u64)>>>;

pub(in crate::engine::namespace) fn user(name: &str) -> Caller {
    let (user, superuser) = (name.to_owned(), name == "root");
    Caller { user, groups: Vec::new(), superuser, authenticated: true }
}

pub(in crate::engine::namespace) fn chmod(path: &str, mode: u32) -> Change {
    let (path, permissions) = (path.to_owned(), Some(mode));
    Change::SetAttributes(SetAttributesCommand { path, permissions, ..Default::default() })
}

/// Returns the path of `path` at `stamp`.
pub(in crate::engine::namespace) fn at(stamp: u64, path: &str) -> String {
    format!("/.snapshot/{}{path}", moment_name(stamp))
}

impl World {
    pub(in crate::engine::namespace) fn with_history() -> Self {
        let mut world = Self::new();
        world.set_time_ms(1_800_000_000_000);
        world.caller = Some(user("root"));
        world.own(Change::Census(CensusCommand { max_items: 10 })).unwrap();
        world.own(Change::AdoptOpenBlocks(AdoptOpenBlocksCommand { max_items: 10 })).unwrap();
        world.age(AGE);
        world
    }

    pub(in crate::engine::namespace) fn past(&self) -> PastCounters {
        meta::counters(&self.tables).unwrap().past.unwrap()
    }

    pub(in crate::engine::namespace) fn age(&mut self, command: AgeHistoryCommand) {
        while let Some(Kind::Garbage(batch)) = self.own(Change::AgeHistory(command)).unwrap().kind
            && batch.more
        {}
    }

    /// Lets the namenode run for a little more than an hour.
    pub(in crate::engine::namespace) fn run_for_an_hour(&mut self) {
        for _ in 0..21 {
            self.set_time_ms(self.time_ms() + 175_000);
            self.age(AGE);
        }
    }

    pub(in crate::engine::namespace) fn blocks(&self, text: &str) -> Vec<(u64, u64)> {
        let located = view::locate(&self.tables, &path(text), 0, 0, InodeId(0)).unwrap();
        assert!(
            located.blocks.iter().all(|block| !block.good.is_empty() && !block.unlinked),
            "{text}"
        );
        let blocks: Vec<_> =
            located.blocks.iter().map(|block| (block.id.0, block.length)).collect();
        assert_eq!(blocks.iter().map(|(_, length)| length).sum::<u64>(), located.status.length);
        blocks
    }

    pub(in crate::engine::namespace) fn tree(&self, top: &str) -> Tree {
        let mut tree = Tree::new();
        let mut pending = Vec::from_iter(self.exists(&format!("{top}/")).then(String::new));
        while let Some(above) = pending.pop() {
            let page = view::list(&self.tables, &path(&format!("{top}{above}/")), "", 0).unwrap();
            for entry in page.entries {
                let below = format!("{above}/{}", entry.path);
                let blocks = (!entry.is_dir()).then(|| self.blocks(&format!("{top}{below}")));
                pending.extend(entry.is_dir().then(|| below.clone()));
                tree.insert(below, blocks);
            }
        }
        tree
    }

    pub(in crate::engine::namespace) fn may_read(&self, name: &str, text: &str) -> bool {
        let allowed = access::check(
            &self.tables,
            &user(name),
            Protocol::Native,
            Operation::Read,
            &path(text),
        );
        self.exists(text) && allowed.is_ok()
    }

    /// Makes the closed file `text` `length` bytes long, by a truncate or by an append within its last block.
    pub(in crate::engine::namespace) fn resize(&mut self, text: &str, length: u64) {
        let located = view::locate(&self.tables, &path(text), 0, 0, InodeId(0)).unwrap();
        let (inode, before) = (located.status.inode.0, located.status.length);
        let tail = located.blocks.last().filter(|_| length > before && before % BLOCK != 0);
        let (block, generation) = tail.map_or((0, 0), |tail| (tail.id.0, tail.generation.0));
        let command = AppendCommand {
            truncate: length <= before,
            truncate_to: length,
            ..append_command(text, block, generation)
        };
        let opened = appended(self.request(1, Change::Append(command)).unwrap());
        let index = (opened.length / BLOCK) as u32;
        let mut commits = Vec::new();
        if length > opened.length {
            let (block, generation, nodes) = match opened.block_id {
                0 => (self.allocate(1, inode, index).block_id, 1, vec![1, 2]),
                block => (block, opened.generation, opened.targets),
            };
            let hash =
                Bytes::copy_from_slice(blake3::hash(&self.time_ms().to_be_bytes()).as_bytes());
            commits.push(BlockCommit {
                root_value: if index == 0 { hash.clone() } else { Bytes::new() },
                chaining_value: hash,
                ..commit_of(generation, block, index, length - u64::from(index) * BLOCK, &nodes)
            });
        }
        self.request(1, complete(inode, length, commits)).unwrap();
    }

    /// Returns whether the inode at `from` is back at `to`.
    pub(in crate::engine::namespace) fn restore(
        &mut self,
        from: &str,
        to: &str,
    ) -> Result<bool, FsError> {
        let restore = EntryRestore {
            from: from.to_owned(),
            moves_within: Some("/".to_owned()),
            ..EntryRestore::default()
        };
        self.send_restore(to, restore)
    }

    pub(in crate::engine::namespace) fn send_restore(
        &mut self,
        to: &str,
        restore: EntryRestore,
    ) -> Result<bool, FsError> {
        let replaced_id = if self.exists(to) { self.stat(to).inode.0 } else { 0 };
        let change = Some(entry_command::Change::Restore(EntryRestore { replaced_id, ..restore }));
        let outcome =
            self.request(1, Change::Entry(EntryCommand { path: to.to_owned(), change }))?;
        Ok(matches!(outcome.kind, Some(Kind::Entry(_))))
    }
}
