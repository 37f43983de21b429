//! Checks that stripes and their members refer to each other, and that a block has one replica only under parity.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::id::InodeId;
use doldam_proto::wire::{CountersRecord, StripeRecord, StripeState};

use super::{Findings, Snapshot};
use crate::engine::namespace::erasure::coded;
use crate::engine::namespace::erasure::members::{Members, PARITY_INDEX, PIECE_INDEX, Stored};
use crate::engine::namespace::erasure::stripe::counter;
use crate::engine::namespace::write::truncated_blocks::position;
use crate::engine::records::stripes;
use crate::engine::tables::{StoreError, Table, Tables};

pub(super) fn check(
    state: &Snapshot,
    tables: &dyn Tables,
    found: &mut Findings,
) -> Result<(), StoreError> {
    let sealed_stripes = 0;
    let encoding_stripes = 0;
    let dissolving_stripes = 0;
    let mut counters =
        CountersRecord { sealed_stripes, encoding_stripes, dissolving_stripes, ..state.counters };
    counters.erasure_coding |= !stripes::is_empty(tables)?;
    let mut listed = BTreeMap::new();
    for (id, stripe) in &state.stripes {
        *counter(&mut counters, stripe.state()) += 1;
        let blocks = stripe.blocks.iter().chain(&stripe.split_blocks).filter(|block| **block != 0);
        listed.extend(blocks.map(|block| (*block, id.0)));
        for what in faults(state, tables, *id, stripe)? {
            found.add(Table::Stripes, format!("stripe {id} {what}"));
        }
    }
    if counters != state.counters {
        found.add(Table::Meta, format!("{:?} should be {counters:?}", state.counters));
    }
    let changing = state.stripes.iter().filter(|(_, stripe)| stripes::is_changing(stripe));
    let stored = stripes::changing(tables, InodeId(0), usize::MAX)?.into_iter().collect();
    found.compare_sets(Table::Stripes, &changing.map(|(id, _)| *id).collect(), &stored);

    let (mut referring, mut sums) = (BTreeMap::new(), BTreeMap::new());
    for ((inode, _), block) in &state.blocks {
        if block.stripe_id != 0 || block.parity_share != 0 || state.stripes.contains_key(inode) {
            referring.insert(block.block_id, block.stripe_id);
        }
        let (sum, (data, parity)) = (sums.entry(*inode).or_insert((0_u64, 0_u64)), coded(block));
        *sum = (sum.0.wrapping_add(data), sum.1.wrapping_add(parity));
    }
    found.compare(Table::Stripes, &listed, &referring);
    for (id, record) in state.inodes.iter().filter(|(_, record)| record.parent_id != 0) {
        let sum = sums.get(id).copied().unwrap_or_default();
        if record.file.as_ref().is_some_and(|file| (file.coded_bytes, file.parity_bytes) != sum) {
            found.add(Table::Inodes, format!("the coded bytes and parity of {id} are {sum:?}"));
        }
    }
    for (id, _) in stripes::policies(tables, InodeId(0), usize::MAX)? {
        if state.inodes.get(&id).is_none_or(|record| record.file.is_some()) {
            found.add(Table::Stripes, format!("{id} has a policy, but is not a directory"));
        }
    }
    Ok(())
}

/// Returns what is wrong with one stripe.
fn faults(
    state: &Snapshot,
    tables: &dyn Tables,
    id: InodeId,
    stripe: &StripeRecord,
) -> Result<Vec<&'static str>, StoreError> {
    let hidden = state.inodes.get(&id).filter(|record| record.parent_id == 0);
    let Some(block_bytes) = hidden.and_then(|it| it.file.as_ref()).map(|it| it.block_bytes) else {
        return Ok(vec!["has no hidden inode"]);
    };
    let members = Members::of(tables, id, stripe)?;
    let (layout, is_adopted) = (members.layout, stripe.adopted_id != 0);
    let is_sealed = stripe.state() == StripeState::Sealed;
    let is_encoding = stripe.state() == StripeState::Encoding;
    let is_leaving = stripe.must_dissolve || stripe.state() == StripeState::Dissolving;
    let range_of = |block: &Stored| {
        let offset = u64::from(position(block.index)).saturating_mul(block_bytes);
        offset..offset.saturating_add(block.record.length)
    };
    let is_member = |(at, it): (usize, &Stored)| {
        let (index, length) = match at.checked_sub(layout.data_blocks()) {
            _ if it.record.block_id == 0 => return true,
            None if !layout.is_split => return range_of(it) == layout.member(at),
            None => (PIECE_INDEX + at as u32, layout.member(at).end - layout.member(at).start),
            Some(_) if is_encoding && it.record.committed => return false,
            Some(row) => (PARITY_INDEX + row as u32, layout.parity_length()),
        };
        (it.inode, it.index) == (id, index)
            && if it.record.committed { it.record.length == length } else { is_encoding }
    };
    let is_closed =
        |it: &Stored| it.record.block_id == 0 || (it.record.committed && it.record.open.is_none());
    let end = members
        .held()
        .iter()
        .map(range_of)
        .try_fold(layout.offset, |at, it| (it.start == at).then_some(it.end));
    let is_charged = |it: &Stored| (it.record.parity_share != 0) == (is_sealed && it.inode != id);
    let ids: BTreeSet<u64> = members.all().map(|it| it.record.block_id).collect();
    let checks = [
        (ids.len() == members.all().count(), "repeats a block"),
        (members.held().iter().all(is_closed), "has a data block that is open"),
        (is_adopted || end == Some(layout.range().end), "has data blocks that are not consecutive"),
        (members.stored.iter().enumerate().all(is_member), "has a wrong member"),
        (members.all().all(is_charged), "is charged wrongly"),
        (members.in_files().next().is_some(), "protects nothing"),
        (
            is_leaving || members.in_files().count() == members.held().len(),
            "keeps a released block forever",
        ),
        (!is_adopted || stripe.state() == StripeState::Dissolving, "relies on unchecked parity"),
        (!layout.has_manifest || stripes::is_upgraded(tables)?, "is newer than the store's format"),
    ];
    Ok(checks.into_iter().filter(|(holds, _)| !holds).map(|(_, what)| what).collect())
}
