//! Checks that every multipart upload can expire, and that it accounts for its finished parts. Also checks the
//! indexes of uploads and of lifecycle rules.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::id::InodeId;
use doldam_proto::wire::pending_object::Kind;

use super::{Findings, Snapshot};
use crate::engine::namespace::object;
use crate::engine::records::{CONTINUE, meta, upload_keys};
use crate::engine::tables::{StoreError, Table, Tables};

pub(super) fn check(
    state: &Snapshot,
    tables: &dyn Tables,
    found: &mut Findings,
) -> Result<(), StoreError> {
    let mut indexed = BTreeSet::new();
    meta::scan_uploads(tables, InodeId(0), &mut |id, _| {
        indexed.insert(id);
        CONTINUE
    })?;
    let (mut recorded, mut summed) = (BTreeMap::new(), BTreeMap::new());
    for (id, record) in &state.inodes {
        let Some(file) = &record.file else { continue };
        // The garbage collection of a deleted bucket discards its uploads and parts one by one.
        let is_kept =
            state.inodes.get(&InodeId(record.parent_id)).is_some_and(|it| it.parent_id != 0);
        match file.pending.as_ref().and_then(object::state).filter(|_| is_kept) {
            Some(Kind::Upload(upload)) => {
                if !indexed.contains(id) {
                    found.add(Table::Meta, format!("the upload {id} would never expire"));
                }
                recorded.insert(*id, upload.stored_bytes);
                summed.entry(*id).or_insert(0);
            }
            Some(Kind::Part(part)) if part.tag.is_some() => {
                *summed.entry(InodeId(part.upload_inode)).or_insert(0) += part.length;
                let blocks = state.blocks.range((*id, 0)..=(*id, u32::MAX));
                let mut length = 0_u64;
                for (next, ((_, index), block)) in (part.first_block..).zip(blocks) {
                    let is_aligned = length == 0
                        || (part.skipped_bytes() + length).is_multiple_of(file.block_bytes);
                    if *index != next || !block.committed || !is_aligned {
                        found.add(
                            Table::Blocks,
                            format!("block {index} of the part {id} is misplaced"),
                        );
                    }
                    length += block.length;
                }
                if length != part.length {
                    found.add(
                        Table::Blocks,
                        format!("the blocks of the part {id} have {length} bytes"),
                    );
                }
            }
            Some(Kind::Part(_) | Kind::Object(_)) | None => {}
        }
    }
    found.compare(Table::Inodes, &summed, &recorded);
    check_indexes(state, tables, found)
}

fn check_indexes(
    state: &Snapshot,
    tables: &dyn Tables,
    found: &mut Findings,
) -> Result<(), StoreError> {
    let mut keys = BTreeSet::new();
    let mut directories = BTreeSet::new();
    for (id, record) in &state.inodes {
        let write = record.file.as_ref().and_then(|file| file.pending.as_ref());
        if let Some(Kind::Upload(upload)) = write.and_then(object::state) {
            keys.extend(upload_keys::entries(*id, &record.owner, upload));
        }
        if record.xattr_count > 0 && !object::lifecycle::get(tables, *id)?.rules.is_empty() {
            directories.insert(*id);
        }
    }
    let mut stored = BTreeSet::new();
    upload_keys::scan_all(tables, &mut |key| _ = stored.insert(key))?;
    found.compare_sets(Table::Meta, &keys, &stored);
    let mut stored = BTreeSet::new();
    while let Some(id) = meta::next_lifecycle(tables, stored.last().copied().unwrap_or_default())? {
        stored.insert(id);
    }
    found.compare_sets(Table::Meta, &directories, &stored);
    Ok(())
}
