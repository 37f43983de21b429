//! Checks that stripes and their members refer to each other, and that a block has one replica only under parity.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::erasure::parity_length;
use doldam_proto::id::InodeId;
use doldam_proto::wire::{CountersRecord, StripeRecord, StripeState};

use super::{Findings, Snapshot};
use crate::engine::namespace::erasure::coded;
use crate::engine::namespace::erasure::stripe::{PARITY_INDEX, Stored, counter, members};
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
        listed.extend(stripe.blocks.iter().map(|block| (*block, id.0)));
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
    let (scheme, members) = members(tables, stripe)?;
    let (data, parity) = members.split_at(members.len() - scheme.parity_blocks());
    let in_files = || data.iter().filter(|member| member.inode != id);
    let is_sealed = stripe.state() == StripeState::Sealed;
    let is_leaving = stripe.must_dissolve || stripe.state() == StripeState::Dissolving;
    let is_full = |Stored { record, .. }: &Stored| {
        record.committed && record.length == block_bytes && record.open.is_none()
    };
    let is_parity = |(index, it): (u32, &Stored)| {
        let length = it.record.committed.then_some(it.record.length);
        let expected = (stripe.state() != StripeState::Encoding)
            .then(|| parity_length(data.len(), block_bytes));
        (it.inode, it.index, length) == (id, index, expected)
    };
    let is_charged = |it: &Stored| (it.record.parity_share != 0) == (is_sealed && it.inode != id);
    let checks = [
        (stripe.blocks.iter().collect::<BTreeSet<_>>().len() == members.len(), "repeats a block"),
        (data.iter().all(is_full), "has a data block that is short or open"),
        (
            data.is_sorted_by(|a, b| position(a.index) + 1 == position(b.index)),
            "has data blocks that are not consecutive",
        ),
        ((PARITY_INDEX..).zip(parity).all(is_parity), "has a wrong parity block"),
        (members.iter().all(is_charged), "is charged wrongly"),
        (in_files().next().is_some(), "protects nothing"),
        (is_leaving || in_files().count() == data.len(), "keeps a released block forever"),
    ];
    Ok(checks.into_iter().filter(|(holds, _)| !holds).map(|(_, what)| what).collect())
}
