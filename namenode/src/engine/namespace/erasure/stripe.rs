//! The life of a stripe.
//!
//! ```text
//!  begin            commit           seal            dissolve              release
//! ──────► encoding ───────► encoded ─────► sealed ───────────► dissolving ────────► (gone)
//!             └────────────────┴─── dissolve: only the parity is discarded ───────►
//! ```
//!
//! A split stripe has two commits: one for its pieces, and then one for its parity. An encoded stripe that is
//! [salvaged](super::adopt::salvage) begins to dissolve without a seal.
//!
//! Only `seal` removes replicas of data, and only `release` removes parity that protects data. A client's command
//! never changes the other members of a stripe: it marks the stripe, and the namenode dissolves it later. So no quota
//! refuses that, and handlers may keep the block records that they have read.

use std::collections::BTreeSet;

use doldam_proto::FsError;
use doldam_proto::digest::VALUE_BYTES;
use doldam_proto::erasure::{Layout, Scheme};
use doldam_proto::id::{BlockId, Generation, InodeId, NodeId};
use doldam_proto::wire::{
    BeginStripe, BlockRecord, CommitParity, CountersRecord, FileRecord, InodeRecord, NodeMode,
    NodeRecord, ReleaseStripe, SealStripe, SetStripeRules, StripeRecord, StripeState,
};

use super::members::{Members, PARITY_INDEX, PIECE_INDEX, Stored, find};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::block_map::replica_index;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::write::block::{check_targets, put_new_block, remove};
use crate::engine::namespace::write::truncated_blocks::position;
use crate::engine::records::{CONTINUE, block_owners, blocks, damaged, inodes, nodes, stripes};
use crate::engine::tables::{StoreError, Table};

/// Whether `id` is the hidden inode of a stripe.
pub(crate) fn is_hidden(txn: &Transaction<'_>, id: InodeId) -> Result<bool, StoreError> {
    Ok(txn.counters.erasure_coding && stripes::get(&txn.set, id)?.is_some())
}

/// Returns the counter of the stripes in `state`.
pub(in crate::engine) fn counter(counters: &mut CountersRecord, state: StripeState) -> &mut u64 {
    match state {
        StripeState::Encoding | StripeState::Encoded => &mut counters.encoding_stripes,
        StripeState::Sealed => &mut counters.sealed_stripes,
        StripeState::Dissolving => &mut counters.dissolving_stripes,
    }
}

/// Whether a stripe in the state `before` may be stored in the state `after`.
fn may_follow(before: StripeState, after: StripeState) -> bool {
    match after {
        // `begin` does not check that its id is unused, and damaged counters must not stop the process.
        StripeState::Encoding => true,
        StripeState::Encoded => matches!(before, StripeState::Encoding | StripeState::Encoded),
        StripeState::Sealed => matches!(before, StripeState::Encoded | StripeState::Sealed),
        StripeState::Dissolving => before != StripeState::Encoding,
    }
}

/// Stores or removes a stripe, and counts it.
pub(super) fn store(
    txn: &mut Transaction<'_>,
    id: InodeId,
    after: Option<&StripeRecord>,
) -> Result<(), StoreError> {
    if let Some(before) = stripes::get(&txn.set, id)? {
        let is_allowed = after.is_none_or(|after| may_follow(before.state(), after.state()));
        assert!(is_allowed, "stripe {id} cannot change from {before:?} to {after:?}");
        let count = counter(&mut txn.counters, before.state());
        *count = count.checked_sub(1).ok_or_else(|| damaged(Table::Meta, "a total is negative"))?;
    }
    if let Some(after) = after {
        let is_stuck = after.must_dissolve && after.state() == StripeState::Dissolving;
        assert!(!is_stuck, "stripe {id} is marked while it dissolves, so it cannot be released");
        *counter(&mut txn.counters, after.state()) += 1;
    }
    stripes::put(&mut txn.set, id, after);
    Ok(())
}

/// Replaces a member's record, and has the repair planner assess it.
pub(super) fn update(
    txn: &mut Transaction<'_>,
    member: &Stored,
    after: &BlockRecord,
) -> Result<(), NamespaceError> {
    blocks::put(&mut txn.set, member.inode, member.index, after);
    txn.committed_late(BlockId(after.block_id));
    replica_index::update(txn, Some(&member.record), Some(after))
}

pub(super) fn refusal(id: InodeId, why: &str) -> NamespaceError {
    FsError::NotAllowed { path: format!("stripe {id}"), why: why.to_owned(), cause: None }.into()
}

/// Returns a stripe that must be in `state`, and must not be waiting to be dissolved.
fn require_in(
    txn: &Transaction<'_>,
    id: InodeId,
    state: StripeState,
) -> Result<StripeRecord, NamespaceError> {
    let stripe = stripes::get(&txn.set, id)?;
    let stripe = stripe.filter(|stripe| stripe.state() == state && !stripe.must_dissolve);
    stripe.ok_or_else(|| refusal(id, "it is gone, or in another state"))
}

pub(super) fn put_hidden_inode(txn: &mut Transaction<'_>, id: InodeId, block_bytes: u64) {
    let hidden = FileRecord { replication: 1, block_bytes, ..FileRecord::default() };
    inodes::put(&mut txn.set, id, &InodeRecord { file: Some(hidden), ..InodeRecord::default() });
}

pub(super) fn begin(
    txn: &mut Transaction<'_>,
    command: &BeginStripe,
) -> Result<(), NamespaceError> {
    let (id, count) = (txn.next_inode(), command.blocks.len());
    let mismatch = || refusal(id, "its size does not match its scheme");
    let scheme =
        Scheme::from_wire(command.scheme).filter(|it| (1..=it.data_blocks()).contains(&count));
    let scheme = scheme.ok_or_else(mismatch)?;
    check_targets(txn, "encoder", &[command.encoder])?;
    let held: Result<Option<Vec<_>>, _> =
        command.blocks.iter().map(|it| find(&txn.set, *it)).collect();
    let held = held?.ok_or_else(|| refusal(id, "a block was deleted"))?;
    let owner = inodes::require(&txn.set, held[0].inode)?;
    let is_closed = |file: &FileRecord| owner.parent_id != 0 && file.pending.is_none();
    let file = owner.file.clone().filter(is_closed);
    let file = file.ok_or_else(|| refusal(id, "the file is open or deleted"))?;
    let is_fit = |(index, block): (u32, &Stored)| {
        (block.inode, block.index, block.record.stripe_id) == (held[0].inode, index, 0)
            && (command.is_split || block.record.length == file.block_bytes)
    };
    if !(held[0].index..).zip(&held).all(is_fit) || file.keeps_replicas {
        return Err(refusal(id, "the blocks cannot be converted together"));
    }
    let offset = u64::from(held[0].index) * file.block_bytes;
    let layout = if command.is_split {
        Layout::of_pieces(offset, held.iter().map(|it| it.record.length).sum(), scheme)
    } else {
        Layout::of_blocks(offset, count, file.block_bytes, command.has_manifest)
    };
    if !layout.fits(scheme) || layout.has_manifest != command.has_manifest {
        return Err(mismatch());
    }
    if layout.has_manifest {
        super::upgrade(txn)?;
    }
    put_hidden_inode(txn, id, file.block_bytes);
    let mut allocate = |first: u32, count| -> Vec<u64> {
        let block = |index| put_new_block(txn, id, index, 1, vec![command.encoder]).0.0;
        (first..).take(count).map(block).collect()
    };
    let (mut members, split_blocks) = if layout.is_split {
        (allocate(PIECE_INDEX, layout.data_blocks()), command.blocks.clone())
    } else {
        (command.blocks.clone(), Vec::new())
    };
    members.extend(allocate(PARITY_INDEX, scheme.parity_blocks()));
    let stripe = StripeRecord {
        scheme: command.scheme,
        blocks: members,
        encoder: command.encoder,
        layout: layout.to_wire(),
        split_blocks,
        is_strict: command.is_strict,
        ..StripeRecord::default()
    };
    for block in Members::of(&txn.set, id, &stripe)?.all() {
        update(txn, block, &BlockRecord { stripe_id: id.0, ..block.record.clone() })?;
    }
    Ok(store(txn, id, Some(&stripe))?)
}

pub(super) fn commit(
    txn: &mut Transaction<'_>,
    command: &CommitParity,
) -> Result<(), NamespaceError> {
    let id = InodeId(command.stripe_id);
    let stripe = require_in(txn, id, StripeState::Encoding)?;
    let members = Members::of(&txn.set, id, &stripe)?;
    let (layout, has_data) = (members.layout, members.data()[0].record.committed);
    let stored = if has_data { members.parity() } else { members.data() };
    let hashes = &command.chaining_values;
    if hashes.len() != stored.len() || hashes.iter().any(|hash| hash.len() != VALUE_BYTES) {
        return Err(refusal(id, "each new block needs a hash"));
    }
    for (position, (member, hash)) in stored.iter().zip(hashes).enumerate() {
        let piece = layout.member(position);
        let length = if has_data { layout.parity_length() } else { piece.end - piece.start };
        let (chaining_value, before) = (hash.clone(), member.record.clone());
        update(txn, member, &BlockRecord { length, chaining_value, committed: true, ..before })?;
    }
    if !has_data {
        return Ok(());
    }
    for member in members.data() {
        txn.committed_late(BlockId(member.record.block_id));
    }
    Ok(store(txn, id, Some(&StripeRecord { state: StripeState::Encoded.into(), ..stripe }))?)
}

pub(super) fn seal(txn: &mut Transaction<'_>, command: &SealStripe) -> Result<(), NamespaceError> {
    let (id, homes) = (InodeId(command.stripe_id), &command.nodes);
    let stripe = require_in(txn, id, StripeState::Encoded)?;
    let members = Members::of(&txn.set, id, &stripe)?;
    let stored = &members.stored;
    if homes.len() != stored.len()
        || homes.iter().collect::<BTreeSet<_>>().len() != stored.len()
        || !stored.iter().zip(homes).all(|(member, node)| member.record.replicas.contains(node))
    {
        return Err(refusal(id, "each member needs a good replica on a datanode of its own"));
    }
    // Earlier releases accepted such a seal, and their journals must still apply.
    for node in homes.iter().filter(|_| members.layout.has_manifest) {
        if nodes::get(&txn.set, NodeId(*node))?.is_some_and(|it| is_leaving(&it, txn.time_ms)) {
            return Err(refusal(id, "a member's datanode is not in service"));
        }
    }
    for (position, block) in members.all().enumerate() {
        let mut after = keep_only(txn, &block.record, homes.get(position).copied());
        if block.inode != id {
            after.parity_share = members.parity_share(&after);
        }
        update(txn, block, &after)?;
    }
    let sealed = StripeRecord { state: StripeState::Sealed.into(), encoder: 0, ..stripe };
    Ok(store(txn, id, Some(&sealed))?)
}

fn is_leaving(node: &NodeRecord, now_ms: u64) -> bool {
    match node.mode() {
        NodeMode::Unspecified => false,
        NodeMode::Draining => true,
        NodeMode::Maintenance => now_ms < node.until_ms,
    }
}

/// Returns a block's record with only the replica on `home`, and has the others deleted. A split block keeps none.
fn keep_only(txn: &mut Transaction<'_>, block: &BlockRecord, home: Option<u32>) -> BlockRecord {
    for other in block.replicas.iter().chain(&block.bad_replicas).filter(|it| Some(**it) != home) {
        txn.drop_replica(*other, BlockId(block.block_id), Generation(block.generation));
    }
    let (wanted, replicas) = (home.is_some().into(), Vec::from_iter(home));
    BlockRecord { wanted, replicas, bad_replicas: Vec::new(), ..block.clone() }
}

pub(super) fn set_rules(
    txn: &mut Transaction<'_>,
    command: SetStripeRules,
) -> Result<(), NamespaceError> {
    let id = InodeId(command.stripe_id);
    let stripe = require_in(txn, id, StripeState::Sealed)?;
    super::upgrade(txn)?;
    stripe.blocks.iter().for_each(|member| txn.committed_late(BlockId(*member)));
    Ok(store(txn, id, Some(&StripeRecord { is_strict: command.is_strict, ..stripe }))?)
}

/// Dissolves a split stripe that cannot be decoded. Its remaining pieces are replicated too, because no block may be
/// complete without the lost ones.
pub(super) fn rescue(txn: &mut Transaction<'_>, id: InodeId) -> Result<(), NamespaceError> {
    dissolve(txn, id)?;
    let Some(stripe) = stripes::get(&txn.set, id)? else { return Ok(()) };
    let members = Members::of(&txn.set, id, &stripe)?;
    let wanted = members.in_files().map(|it| it.record.wanted).max().unwrap_or(1);
    for piece in members.all().filter(|it| it.inode == id && it.index >= PIECE_INDEX) {
        update(txn, piece, &BlockRecord { wanted, ..piece.record.clone() })?;
    }
    Ok(())
}

pub(super) fn dissolve(txn: &mut Transaction<'_>, id: InodeId) -> Result<(), NamespaceError> {
    let Some(stripe) = stripes::get(&txn.set, id)? else { return Ok(()) };
    match stripe.state() {
        StripeState::Encoding | StripeState::Encoded => return free(txn, id, &stripe),
        StripeState::Dissolving => return Ok(()),
        StripeState::Sealed => {}
    }
    for member in Members::of(&txn.set, id, &stripe)?.in_files() {
        let wanted = inodes::require(&txn.set, member.inode)?.file.map_or(1, |it| it.replication);
        update(txn, member, &BlockRecord { wanted, parity_share: 0, ..member.record.clone() })?;
    }
    let state = StripeState::Dissolving.into();
    Ok(store(txn, id, Some(&StripeRecord { state, must_dissolve: false, ..stripe }))?)
}

pub(super) fn release(
    txn: &mut Transaction<'_>,
    command: ReleaseStripe,
) -> Result<(), NamespaceError> {
    let id = InodeId(command.stripe_id);
    let stripe = require_in(txn, id, StripeState::Dissolving)?;
    let is_safe = |Stored { record, .. }: &Stored| {
        record.replicas.len() >= record.wanted.min(command.enough) as usize
    };
    if !Members::of(&txn.set, id, &stripe)?.in_files().all(is_safe) {
        return Err(refusal(id, "a data block has too few replicas"));
    }
    free(txn, id, &stripe)
}

/// Removes a stripe and the blocks of its hidden inode.
pub(super) fn free(
    txn: &mut Transaction<'_>,
    id: InodeId,
    stripe: &StripeRecord,
) -> Result<(), NamespaceError> {
    let members = Members::of(&txn.set, id, stripe)?;
    free_blocks(txn, id, members.all())
}

/// Removes a stripe that has only these blocks left.
pub(super) fn free_blocks<'a>(
    txn: &mut Transaction<'_>,
    id: InodeId,
    members: impl IntoIterator<Item = &'a Stored>,
) -> Result<(), NamespaceError> {
    for member in members {
        let plain = BlockRecord { stripe_id: 0, ..member.record.clone() };
        if member.inode == id {
            txn.committed_late(BlockId(plain.block_id)); // It may stand for a misplaced stripe.
            remove(txn, id, member.index, &plain)?;
        } else {
            assert_eq!(plain.parity_share, 0, "block {} still needs its parity", plain.block_id);
            update(txn, member, &plain)?;
        }
    }
    inodes::delete(&mut txn.set, id);
    Ok(store(txn, id, None)?)
}

fn mark(txn: &mut Transaction<'_>, id: InodeId, stripe: StripeRecord) -> Result<(), StoreError> {
    if stripe.must_dissolve || stripe.state() == StripeState::Dissolving {
        return Ok(());
    }
    store(txn, id, Some(&StripeRecord { must_dissolve: true, ..stripe }))
}

/// Moves a block that its file no longer needs to the hidden inode. Frees the stripe if no block is left in a file.
pub(crate) fn retire(
    txn: &mut Transaction<'_>,
    inode: InodeId,
    index: u32,
    block: &BlockRecord,
) -> Result<(), NamespaceError> {
    let id = InodeId(block.stripe_id);
    let stripe = stripes::require(&txn.set, id)?;
    let is_split = !stripe.split_blocks.is_empty();
    let kept = if is_split {
        keep_only(txn, block, None)
    } else {
        BlockRecord { wanted: 1, ..block.clone() }
    };
    let kept = BlockRecord { parity_share: 0, ..kept };
    blocks::delete(&mut txn.set, inode, index);
    blocks::put(&mut txn.set, id, position(index), &kept);
    block_owners::put(&mut txn.set, BlockId(block.block_id), id, position(index));
    replica_index::update(txn, Some(block), Some(&kept))?;
    // Files release their blocks in order, so the search starts at the end.
    for member in stripe.blocks.iter().chain(&stripe.split_blocks).rev() {
        if block_owners::get(&txn.set, BlockId(*member))?.is_some_and(|(owner, _)| owner != id) {
            return Ok(mark(txn, id, stripe)?);
        }
    }
    free(txn, id, &stripe)
}

fn stripes_of(txn: &Transaction<'_>, file: InodeId) -> Result<BTreeSet<InodeId>, StoreError> {
    let mut ids = BTreeSet::new();
    blocks::scan(&txn.set, file, 0, &mut |_, block| {
        ids.extend((block.stripe_id != 0).then_some(InodeId(block.stripe_id)));
        CONTINUE
    })?;
    Ok(ids)
}

/// Marks all stripes of a file to be dissolved, and returns whether it has any.
pub(super) fn dissolve_later(txn: &mut Transaction<'_>, file: InodeId) -> Result<bool, StoreError> {
    let ids = stripes_of(txn, file)?;
    for id in &ids {
        let stripe = stripes::require(&txn.set, *id)?;
        mark(txn, *id, stripe)?;
    }
    Ok(!ids.is_empty())
}

/// Undoes [`dissolve_later`] for the sealed stripes that still have all of their blocks in a file.
pub(super) fn keep_sealed(txn: &mut Transaction<'_>, file: InodeId) -> Result<(), StoreError> {
    for id in stripes_of(txn, file)? {
        let stripe = stripes::require(&txn.set, id)?;
        let members = Members::of(&txn.set, id, &stripe)?;
        if stripe.state() == StripeState::Sealed
            && members.in_files().count() == members.held().len()
        {
            store(txn, id, Some(&StripeRecord { must_dissolve: false, ..stripe }))?;
        }
    }
    Ok(())
}

/// Charges the blocks of a file in sealed stripes for their parity, or for this many `replicas` if that is more.
pub(super) fn charge(
    txn: &mut Transaction<'_>,
    file: InodeId,
    replicas: u32,
) -> Result<(), StoreError> {
    for id in stripes_of(txn, file)? {
        let members = Members::of(&txn.set, id, &stripes::require(&txn.set, id)?)?;
        for Stored { inode, index, record } in members.in_files() {
            let further = record.length * u64::from(replicas.saturating_sub(1));
            let parity_share = members.parity_share(record).max(further);
            if *inode == file && ![0, parity_share].contains(&record.parity_share) {
                blocks::put(
                    &mut txn.set,
                    file,
                    *index,
                    &BlockRecord { parity_share, ..record.clone() },
                );
            }
        }
    }
    Ok(())
}
