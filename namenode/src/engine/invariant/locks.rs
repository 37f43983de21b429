//! Checks that no two clients hold conflicting locks, and that the indexes of the locks are right.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use super::{Findings, Snapshot};
use crate::engine::records::{CONTINUE, children, locks};
use crate::engine::tables::{StoreError, Table, Tables};

pub(super) fn check(
    state: &Snapshot,
    tables: &dyn Tables,
    found: &mut Findings,
) -> Result<(), StoreError> {
    let mut rows = Vec::new();
    locks::scan(tables, None, &mut |inode, client, record| {
        rows.push((inode, client, record));
        CONTINUE
    })?;
    let (mut expected, mut counts) = (BTreeMap::new(), BTreeMap::<_, u64>::new());
    for (index, (inode, client, record)) in rows.iter().enumerate() {
        expected.insert(locks::client_key(*client, *inode), Vec::new());
        *counts.entry(locks::user_key(&record.user)).or_default() += record.ranges.len() as u64;
        let others = rows[index + 1..].iter().take_while(|other| other.0 == *inode);
        for other in others.flat_map(|other| &other.2.ranges) {
            let is_shared = |own: &&_| other.overlaps(own);
            if record.ranges.iter().filter(is_shared).any(|own| own.exclusive || other.exclusive) {
                found.add(Table::Locks, format!("two clients have locked {other:?} of {inode}"));
            }
        }
    }
    expected.extend(counts.into_iter().map(|(key, count)| (key, count.to_be_bytes().to_vec())));
    let mut stored = BTreeMap::new();
    tables.scan_prefix(Table::Locks, &[], Bound::Included(&[1]), &mut |key, value| {
        stored.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    })?;
    // A current file must bear its identity. Any other may.
    for (id, record) in &state.inodes {
        let Some(file) = &record.file else { continue };
        let identity = if file.first_inode_id == 0 { id.0 } else { file.first_inode_id };
        let key = [&[locks::BEARERS][..], &identity.to_be_bytes()].concat();
        let is_current = record.parent_id != 0
            && !record.name.starts_with(children::HIDDEN)
            && file.pending.as_ref().is_none_or(|write| write.visible);
        let value = id.0.to_be_bytes().to_vec();
        if identity != id.0 && (is_current || stored.get(&key) == Some(&value)) {
            if expected.insert(key, value).is_some() {
                found.add(Table::Locks, format!("two files have the identity {identity}"));
            }
        } else if is_current && stored.contains_key(&key) {
            found.add(Table::Locks, format!("another file has the identity of {id}"));
        }
    }
    found.compare(Table::Locks, &expected, &stored);
    Ok(())
}
