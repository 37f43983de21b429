//! Fuzzes the parsers of a group member's `VERSION` file and Raft log.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use doldam_namenode::StartError;
use doldam_namenode::directory::identity;
use doldam_namenode::store::{Store, StoreOptions};
use doldam_namenode::verify::verify;
use doldam_proto::wire::log_entry::Kind;
use doldam_proto::wire::raft_record::Content;
use doldam_proto::wire::{LogEntry, LogPosition, MemberRecord, Membership, RaftRecord};
use doldam_runtime::disk::{Disk, RealDisk};
use prost::Message;
use tempfile::TempDir;

use super::journal::intact_segment;
use super::memory_folder::{in_empty_dir, new_memory_dir};

/// A `VERSION` file of format 3, without its final checksum line.
pub(super) const VERSION: &str = "\
doldam namenode
format 3
cluster 0123456789abcdef0123456789abcdef
group 07070707070707070707070707070707
member 000000000000004d
address nn1:8020
state member
";
const RECORDS_MAX: usize = 64;

thread_local! {
    /// A member directory with an empty store. Verification does not modify it, so all inputs share it.
    static MEMBER: TempDir = {
        let dir = new_memory_dir();
        fs::write(dir.path().join(identity::FILE_NAME), with_checksum(VERSION.as_bytes())).unwrap();
        for name in ["store", "raft"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        Store::open(&disk(), &dir.path().join("store"), StoreOptions::default()).unwrap();
        dir
    };
}

fn disk() -> Arc<dyn Disk> {
    Arc::new(RealDisk)
}

pub(super) fn with_checksum(lines: &[u8]) -> Vec<u8> {
    [lines, format!("checksum {:08x}\n", crc32c::crc32c(lines)).as_bytes()].concat()
}

/// Checks that a `VERSION` file of format 3 is accepted only if it has all its lines and ends with their checksum.
pub(super) fn member_version(file: &[u8]) {
    in_empty_dir(|dir| {
        fs::write(dir.join(identity::FILE_NAME), file).unwrap();
        let Ok(Some(found)) = identity::read(&RealDisk, dir) else { return };
        // Verification always fails, because the directory has no store. Any error but `Identity` means that the file
        // was accepted.
        if found.format == identity::MEMBER_FORMAT
            && !matches!(verify(&disk(), dir), Err(StartError::Identity { .. }))
        {
            let lines: Vec<&[u8]> = file.split_inclusive(|byte| *byte == b'\n').collect();
            assert_eq!(lines.len(), VERSION.lines().count() + 1);
            assert_eq!(file, with_checksum(&lines[..lines.len() - 1].concat()));
        }
    });
}

/// Verifies a member's Raft log. The input is a sequence of records, each prefixed with a one-byte length, which the
/// harness puts in a segment with correct checksums.
///
/// The log must be refused, or exactly its committed entries must be applied.
pub fn raft_log(bytes: &[u8]) {
    let _refused = verify_log(bytes);
}

/// Builds a log from the input and verifies it. Returns the last index and the commit index.
fn verify_log(mut bytes: &[u8]) -> Result<(u64, u64), StartError> {
    let mut payloads = Vec::new();
    while let Some((length, rest)) = bytes.split_first().filter(|_| payloads.len() < RECORDS_MAX) {
        let (payload, rest) = rest.split_at(usize::from(*length).min(rest.len()));
        payloads.push(payload);
        bytes = rest;
    }
    let check = |dir: &Path| {
        fs::write(dir.join(format!("raft/{:016x}.journal", 1)), intact_segment(&payloads)).unwrap();
        let verified = verify(&disk(), dir)?;
        let position = verified.member.as_ref().unwrap();
        assert!(position.commit_index <= position.last_index, "{position:?}");
        assert_eq!(verified.store.applied_index().0, position.commit_index);
        Ok((position.last_index, position.commit_index))
    };
    MEMBER.with(|dir| check(dir.path()))
}

pub(super) fn membership() -> Membership {
    let member = |id, voter| MemberRecord { id, address: format!("nn{id}:8020"), voter };
    Membership {
        group_id: vec![7; 16].into(),
        version: 2,
        members: vec![member(1, true), member(2, false)],
        feature_level: 1,
        retired_groups: vec![vec![6; 16].into()],
    }
}

pub(super) fn membership_entry(index: u64) -> LogEntry {
    let data = membership().encode_to_vec().into();
    LogEntry { index, term: 1, kind: Kind::Membership.into(), data }
}

pub(super) fn raft_log_seeds() -> Vec<Vec<u8>> {
    let record = |commit, content| RaftRecord { vote: 77, commit, content };
    let entry = |commit, entry| record(commit, Some(Content::Entry(entry)));
    let empty = |index, term| LogEntry { index, term, ..LogEntry::default() };
    let data = Bytes::from_static(&[0; 4]);
    let command = LogEntry { kind: Kind::Command.into(), data, ..empty(3, 1) };
    let start = [
        record(0, Some(Content::Reset(LogPosition { index: 0, term: 1 }))),
        entry(0, empty(1, 1)),
        entry(1, membership_entry(2)),
    ];
    let endings = [
        vec![],
        // A new leader replaces an uncommitted entry.
        vec![entry(2, command), record(2, None), entry(2, empty(3, 2)), record(3, None)],
        // The log has a gap in its indexes.
        vec![entry(2, empty(4, 1))],
    ];
    let encode = |record: &RaftRecord| record.encode_length_delimited_to_vec();
    endings.map(|ending| start.iter().chain(&ending).flat_map(encode).collect()).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_reach_the_replay_of_the_log() {
        let seeds = raft_log_seeds();
        assert_eq!(verify_log(&seeds[0]).unwrap(), (2, 1));
        assert_eq!(verify_log(&seeds[1]).unwrap(), (3, 3));
        assert!(matches!(verify_log(&seeds[2]), Err(StartError::DamagedLog { .. })));
    }
}
