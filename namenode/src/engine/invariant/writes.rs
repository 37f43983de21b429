//! Checks the path reservations, the leases and the retry cache.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::id::{ClientId, InodeId};

use super::{Findings, Snapshot};
use crate::engine::namespace::object;
use crate::engine::namespace::write::lease_recovery::NAMENODE;
use crate::engine::records::retry_cache::FLOOR;
use crate::engine::records::{CONTINUE, pending, retry_cache};
use crate::engine::tables::{StoreError, Table, Tables};

pub(super) fn check(
    state: &Snapshot,
    tables: &dyn Tables,
    found: &mut Findings,
) -> Result<(), StoreError> {
    let mut reserved = BTreeMap::new();
    let mut leases = BTreeSet::new();
    for (id, record) in &state.inodes {
        let Some(write) = record.file.as_ref().and_then(|file| file.pending.as_ref()) else {
            continue;
        };
        if !write.visible {
            let key = pending::key(&record.name, write, *id).into_owned();
            reserved.insert((InodeId(record.parent_id), key), *id);
        }
        match ClientId::from_slice(&write.client_id) {
            Some(NAMENODE) if object::is_parked(write) => {}
            Some(client) => _ = leases.insert((client, *id)),
            None => found.add(Table::Inodes, format!("the writer of {id} has no id")),
        }
    }
    found.compare(Table::Pending, &reserved, &state.pending);
    found.compare_sets(Table::Leases, &leases, &state.leases);

    let mut floor = None;
    retry_cache::scan_after(tables, &[], &mut |client, sequence, record| {
        if sequence == FLOOR {
            let (below, forgotten) = (record.answered_below, record.forgotten_below);
            if forgotten > below {
                found.add(
                    Table::Requests,
                    format!("{client} has no stored response for a pending request"),
                );
            }
            floor = Some((client, forgotten));
        } else if floor.is_some_and(|(of, below)| of == client && sequence < below) {
            found.add(Table::Requests, format!("{client} {sequence} should have been evicted"));
        }
        CONTINUE
    })
}
