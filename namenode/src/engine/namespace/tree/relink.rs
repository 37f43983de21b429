//! Moves an inode to a path, from wherever it is, and moves that path's entry aside in the same step.
//!
//! A mirror replaces entries with it, so that their paths are never empty. A deleted inode that a snapshot still keeps
//! returns too, which needs no space. A directory returns without the entries that garbage collection has unlinked.
//! An inode that was moved out of the snapshot's directory stays where it is.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::wire::{EntryRelink, InodeRecord, KeptRecord, RenameCommand};

use super::rename::rename;
use super::rewind::rewind;
use crate::engine::namespace::access::permissions_of;
use crate::engine::namespace::resolve::{
    self, AncestorPath, already_exists, ascend, lookup, parse, place,
};
use crate::engine::namespace::snapshot::refuse_reserved;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::versions;
use crate::engine::namespace::view::place::{Place, find};
use crate::engine::namespace::{NamespaceError, erasure};
use crate::engine::records::{CONTINUE, blocks, children, format, holds, inodes, snapshot_refs};

/// Returns whether the inode is at `path` now. Otherwise nothing has changed.
pub(super) fn relink(
    txn: &mut Transaction<'_>,
    path: &FsPath,
    change: &EntryRelink,
) -> Result<bool, NamespaceError> {
    refuse_reserved(path)?;
    let from = parse(&change.from)?;
    if change.rewinds {
        return rewind(txn, path, &from);
    }
    let (id, then) = match find(&txn.set, &from)? {
        Place::Now(id) => (id, inodes::require(&txn.set, id)?),
        Place::Then(past, id) => (id, inodes::require(&past, id)?),
        Place::Snapshots(_) => return Ok(false),
    };
    let Some(to) = place(&txn.set, path)? else { return Err(already_exists(path).into()) };
    let occupant = children::get(&txn.set, to.parent, to.name)?;
    if occupant == Some(id) {
        return Ok(true);
    }
    let Some(now) = inodes::get(&txn.set, id)?.filter(|now| !versions::is_fixed(now)) else {
        return Ok(false);
    };
    if change.is_unmoved && (now.parent_id, &now.name) != (then.parent_id, &then.name) {
        return Ok(false);
    }
    if let Some((top, _)) = from.to_string().split_once("/.snapshot/") {
        let may_have_left = match ascend(&txn.set, id, &now)? {
            AncestorPath::Path(at) => !at.starts_with(&format!("{top}/")),
            AncestorPath::BeyondLimits(_) => true,
            AncestorPath::Unlinked(_) => false,
        };
        if may_have_left {
            return Ok(false);
        }
    }
    for ancestor in std::iter::successors(path.parent(), FsPath::parent) {
        if lookup(&txn.set, &ancestor)? == id {
            return Ok(false);
        }
    }
    if now.parent_id == 0 && !revive(txn, id, &from)? {
        return Ok(false);
    }
    if occupant.is_some() {
        let aside = RenameCommand {
            from: path.to_string(),
            to: change.aside.clone(),
            ..RenameCommand::default()
        };
        if aside.to.is_empty() || parse(&aside.to)? == *path {
            return Err(already_exists(path).into());
        }
        rename(txn, &aside)?;
    }
    let mut record = inodes::require(&txn.set, id)?;
    if change.closes && record.link_target.is_empty() {
        record.permissions = Some(permissions_of(&record).bits() & !0o777);
    }
    attach(txn, id, record, &to)?;
    Ok(true)
}

/// Gives an inode the unused entry `to`, and removes the entry that it has, if any.
pub(super) fn attach(
    txn: &mut Transaction<'_>,
    id: InodeId,
    record: InodeRecord,
    to: &resolve::Place<'_>,
) -> Result<(), NamespaceError> {
    let parent = InodeId(record.parent_id);
    if parent.0 != 0 {
        children::delete(&mut txn.set, parent, &record.name);
        txn.touch_directory(parent)?;
    }
    let record = InodeRecord {
        parent_id: to.parent.0,
        name: to.name.to_owned(),
        deleted_ms: 0,
        deleted_from: String::new(),
        ..record
    };
    children::put(&mut txn.set, to.parent, to.name, id);
    inodes::put(&mut txn.set, id, &record);
    txn.touch_directory(to.parent)?;
    Ok(format::raise(&mut txn.set, format::SAFE_DEFAULTS)?)
}

/// Takes an unlinked inode back from garbage collection, unless it is a file that is open or has lost blocks.
pub(super) fn revive(
    txn: &mut Transaction<'_>,
    id: InodeId,
    from: &FsPath,
) -> Result<bool, NamespaceError> {
    let kept = snapshot_refs::get(&txn.set, id)?;
    let is_parked = holds::is_parked(&txn.set, id)?;
    if !kept.is_waiting && !is_parked {
        let why = format!("the deletion of {from} is still being processed");
        return Err(FsError::Unavailable { why }.into());
    }
    let mut record = inodes::require(&txn.set, id)?;
    if let Some(file) = &mut record.file {
        let mut count = 0;
        let mut is_whole = file.pending.is_none();
        // These sums are not maintained while a file is unlinked.
        (file.coded_bytes, file.parity_bytes) = (0, 0);
        blocks::scan(&txn.set, id, 0, &mut |index, block| {
            is_whole &= index == count && block.committed && block.open.is_none();
            count += 1;
            let (coded, parity) = erasure::coded(&block);
            file.coded_bytes += coded;
            file.parity_bytes += parity;
            CONTINUE
        })?;
        if !is_whole || count != file.block_count {
            return Ok(false);
        }
        txn.counters.files += 1;
    } else {
        txn.counters.directories += 1;
    }
    if is_parked {
        holds::unpark(&mut txn.set, id);
    }
    snapshot_refs::put(&mut txn.set, id, &KeptRecord { is_waiting: false, ..kept });
    inodes::put(&mut txn.set, id, &InodeRecord { is_uncharged: false, ..record });
    Ok(true)
}

#[cfg(test)]
mod tests;
