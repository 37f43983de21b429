//! Checks the index of noncurrent versions, and that each of them is in a bucket with versioning that knows of its
//! deleted directories.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use doldam_proto::id::InodeId;

use super::{Findings, Snapshot};
use crate::engine::namespace::versions::{id_of, is_hidden, place_of};
use crate::engine::records::versions::row_of;
use crate::engine::tables::{StoreError, Table, Tables};

pub(super) fn check(
    state: &Snapshot,
    tables: &dyn Tables,
    found: &mut Findings,
) -> Result<(), StoreError> {
    let (mut rows, mut walks, mut counted) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for (id, record) in &state.inodes {
        let is_linked = !Snapshot::is_unlinked(*id, record);
        if let Some(versioning) = record.versioning.as_ref().filter(|it| it.walks != 0) {
            counted.insert(id.0, versioning.walks);
        }
        if id_of(record) > state.counters.last_version {
            found.add(Table::Meta, format!("the version id of {id} would be used again"));
        }
        match place_of(record) {
            Some(at) if record.file.is_none() && !is_linked => {
                *walks.entry(at.bucket_id).or_default() += 1;
            }
            Some(at) if is_linked => {
                let bucket = state.inodes.get(&InodeId(at.bucket_id));
                let is_there =
                    bucket.is_some_and(|it| it.parent_id != 0 && it.versioning.is_some());
                if !is_there || record.parent_id != at.bucket_id || !is_hidden(&record.name) {
                    found.add(Table::Inodes, format!("the version {id} is not in its bucket"));
                }
                if rows.insert(row_of(at), id.0.to_be_bytes().to_vec()).is_some() {
                    found.add(Table::Inodes, format!("the version {id} has another's place"));
                }
            }
            None if is_linked && is_hidden(&record.name) => {
                found.add(Table::Inodes, format!("{id} is hidden, but is no version"));
            }
            Some(_) | None => {}
        }
    }
    let mut stored = BTreeMap::new();
    tables.scan(Table::Versions, Bound::Unbounded, &mut |key, value| {
        stored.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    })?;
    found.compare(Table::Versions, &rows, &stored);
    found.compare(Table::Inodes, &walks, &counted);
    Ok(())
}
