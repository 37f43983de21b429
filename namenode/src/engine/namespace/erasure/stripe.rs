//! The life of a stripe.
//!
//! ```text
//!  begin            commit           seal            dissolve              release
//! ──────► encoding ───────► encoded ─────► sealed ───────────► dissolving ────────► (gone)
//!             └────────────────┴─── dissolve: only the parity is discarded ───────►
//! ```
//!
//! Only `seal` removes replicas of data, and only `release` removes parity that protects data. A client's command
//! never changes the other members of a stripe: it marks the stripe, and the namenode dissolves it later. So no quota
//! refuses that, and handlers may keep the block records that they have read.

use std::collections::BTreeSet;

use doldam_proto::FsError;
use doldam_proto::digest::VALUE_BYTES;
use doldam_proto::erasure::{CODED_BLOCK_BYTES_MAX, Scheme, parity_length};
use doldam_proto::id::{BlockId, Generation, InodeId};
use doldam_proto::limits::FILE_BLOCKS_MAX;
use doldam_proto::wire::{
    BeginStripe, BlockRecord, CommitParity, CountersRecord, FileRecord, InodeRecord, ReleaseStripe,
    SealStripe, StripeRecord, StripeState,
};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::block_map::replica_index;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::write::block::{check_targets, put_new_block, remove};
use crate::engine::namespace::write::truncated_blocks::position;
use crate::engine::records::{CONTINUE, block_owners, blocks, damaged, inodes, stripes};
use crate::engine::tables::{StoreError, Table, Tables};

/// The index of the first parity block in a stripe's hidden inode. Data blocks keep their index, which is lower.
pub(crate) const PARITY_INDEX: u32 = 2 * FILE_BLOCKS_MAX;

/// A block's record, with the inode and the index under which it is stored.
pub(crate) struct Stored {
    pub(crate) inode: InodeId,
    pub(crate) index: u32,
    pub(crate) record: BlockRecord,
}

fn find(tables: &dyn Tables, id: u64) -> Result<Option<Stored>, StoreError> {
    let Some((inode, index)) = block_owners::get(tables, BlockId(id))? else { return Ok(None) };
    Ok(blocks::get(tables, inode, index)?.map(|record| Stored { inode, index, record }))
}

/// Returns a stripe's scheme and its members, in order.
pub(crate) fn members(
    tables: &dyn Tables,
    stripe: &StripeRecord,
) -> Result<(Scheme, Vec<Stored>), StoreError> {
    let wrong = |what: &str| damaged(Table::Stripes, format!("{stripe:?} {what}"));
    let is_valid = |scheme: &Scheme| {
        (2 * scheme.parity_blocks().max(2)..=scheme.width()).contains(&stripe.blocks.len())
    };
    let scheme = Scheme::from_wire(stripe.scheme).filter(is_valid);
    let scheme = scheme.ok_or_else(|| wrong("does not match its scheme"))?;
    let member = |id: &u64| find(tables, *id)?.ok_or_else(|| wrong("has lost a member"));
    Ok((scheme, stripe.blocks.iter().map(member).collect::<Result<_, _>>()?))
}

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
        StripeState::Dissolving => before == StripeState::Sealed,
    }
}

/// Stores or removes a stripe, and counts it.
fn store(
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
fn update(
    txn: &mut Transaction<'_>,
    member: &Stored,
    after: &BlockRecord,
) -> Result<(), NamespaceError> {
    blocks::put(&mut txn.set, member.inode, member.index, after);
    txn.committed_late(BlockId(after.block_id));
    replica_index::update(txn, Some(&member.record), Some(after))
}

fn refusal(id: InodeId, why: &str) -> NamespaceError {
    FsError::NotAllowed { path: format!("stripe {id}"), why: why.to_owned() }.into()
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

pub(super) fn begin(
    txn: &mut Transaction<'_>,
    command: &BeginStripe,
) -> Result<(), NamespaceError> {
    let id = txn.next_inode();
    let count = command.blocks.len();
    let fits = |it: &Scheme| (it.parity_blocks().max(2)..=it.data_blocks()).contains(&count);
    let scheme = Scheme::from_wire(command.scheme).filter(fits);
    let scheme = scheme.ok_or_else(|| refusal(id, "its size does not match its scheme"))?;
    check_targets(txn, "encoder", &[command.encoder])?;
    let data: Result<Option<Vec<_>>, _> =
        command.blocks.iter().map(|it| find(&txn.set, *it)).collect();
    let data = data?.ok_or_else(|| refusal(id, "a block was deleted"))?;
    let owner = inodes::require(&txn.set, data[0].inode)?;
    let is_closed = |file: &FileRecord| owner.parent_id != 0 && file.pending.is_none();
    let file = owner.file.clone().filter(is_closed);
    let file = file.ok_or_else(|| refusal(id, "the file is open or deleted"))?;
    let is_fit = |(index, block): (u32, &Stored)| {
        (block.inode, block.index) == (data[0].inode, index)
            && (block.record.length, block.record.stripe_id) == (file.block_bytes, 0)
    };
    if !(data[0].index..).zip(&data).all(is_fit)
        || file.keeps_replicas
        || file.block_bytes > CODED_BLOCK_BYTES_MAX
    {
        return Err(refusal(id, "the blocks cannot be converted together"));
    }
    let hidden = FileRecord { replication: 1, block_bytes: file.block_bytes, ..Default::default() };
    inodes::put(&mut txn.set, id, &InodeRecord { file: Some(hidden), ..InodeRecord::default() });
    let mut ids = command.blocks.clone();
    for index in (PARITY_INDEX..).take(scheme.parity_blocks()) {
        ids.push(put_new_block(txn, id, index, 1, vec![command.encoder]).0.0);
    }
    let (scheme, encoder) = (command.scheme, command.encoder);
    let stripe = StripeRecord { scheme, blocks: ids, encoder, ..StripeRecord::default() };
    for member in members(&txn.set, &stripe)?.1 {
        update(txn, &member, &BlockRecord { stripe_id: id.0, ..member.record.clone() })?;
    }
    Ok(store(txn, id, Some(&stripe))?)
}

pub(super) fn commit(
    txn: &mut Transaction<'_>,
    command: &CommitParity,
) -> Result<(), NamespaceError> {
    let id = InodeId(command.stripe_id);
    let stripe = require_in(txn, id, StripeState::Encoding)?;
    let (scheme, members) = members(&txn.set, &stripe)?;
    let (data, parity) = members.split_at(members.len() - scheme.parity_blocks());
    let hashes = &command.chaining_values;
    if hashes.len() != parity.len() || hashes.iter().any(|hash| hash.len() != VALUE_BYTES) {
        return Err(refusal(id, "each parity block needs a hash"));
    }
    let length = parity_length(data.len(), data[0].record.length);
    for (member, hash) in parity.iter().zip(hashes) {
        let (chaining_value, before) = (hash.clone(), member.record.clone());
        update(txn, member, &BlockRecord { length, chaining_value, committed: true, ..before })?;
    }
    for member in data {
        txn.committed_late(BlockId(member.record.block_id));
    }
    Ok(store(txn, id, Some(&StripeRecord { state: StripeState::Encoded.into(), ..stripe }))?)
}

pub(super) fn seal(txn: &mut Transaction<'_>, command: &SealStripe) -> Result<(), NamespaceError> {
    let (id, nodes) = (InodeId(command.stripe_id), &command.nodes);
    let stripe = require_in(txn, id, StripeState::Encoded)?;
    let (scheme, members) = members(&txn.set, &stripe)?;
    if nodes.len() != members.len()
        || nodes.iter().collect::<BTreeSet<_>>().len() != members.len()
        || !members.iter().zip(nodes).all(|(member, node)| member.record.replicas.contains(node))
    {
        return Err(refusal(id, "each member needs a good replica on a datanode of its own"));
    }
    let data_blocks = members.len() - scheme.parity_blocks();
    let parity_bytes: u64 = members[data_blocks..].iter().map(|it| it.record.length).sum();
    for (member, node) in members.iter().zip(nodes) {
        let before = &member.record;
        for other in before.replicas.iter().chain(&before.bad_replicas).filter(|it| *it != node) {
            txn.drop_replica(*other, BlockId(before.block_id), Generation(before.generation));
        }
        let after = BlockRecord {
            wanted: 1,
            replicas: vec![*node],
            bad_replicas: Vec::new(),
            parity_share: if member.inode == id { 0 } else { parity_bytes / data_blocks as u64 },
            ..before.clone()
        };
        update(txn, member, &after)?;
    }
    let sealed = StripeRecord { state: StripeState::Sealed.into(), encoder: 0, ..stripe };
    Ok(store(txn, id, Some(&sealed))?)
}

pub(super) fn dissolve(txn: &mut Transaction<'_>, id: InodeId) -> Result<(), NamespaceError> {
    let Some(stripe) = stripes::get(&txn.set, id)? else { return Ok(()) };
    match stripe.state() {
        StripeState::Encoding | StripeState::Encoded => return free(txn, id, &stripe),
        StripeState::Dissolving => return Ok(()),
        StripeState::Sealed => {}
    }
    for member in members(&txn.set, &stripe)?.1.iter().filter(|member| member.inode != id) {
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
    let is_safe = |Stored { inode, record, .. }: &Stored| {
        *inode == id || record.replicas.len() >= record.wanted.min(command.enough) as usize
    };
    if !members(&txn.set, &stripe)?.1.iter().all(is_safe) {
        return Err(refusal(id, "a data block has too few replicas"));
    }
    free(txn, id, &stripe)
}

/// Removes a stripe and the blocks of its hidden inode.
fn free(
    txn: &mut Transaction<'_>,
    id: InodeId,
    stripe: &StripeRecord,
) -> Result<(), NamespaceError> {
    for member in members(&txn.set, stripe)?.1 {
        let plain = BlockRecord { stripe_id: 0, ..member.record.clone() };
        if member.inode == id {
            remove(txn, id, member.index, &plain)?;
        } else {
            assert_eq!(plain.parity_share, 0, "block {} still needs its parity", plain.block_id);
            update(txn, &member, &plain)?;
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

/// Moves a member that its file no longer needs to the hidden inode. Frees the stripe if no member is left in a file.
pub(crate) fn retire(
    txn: &mut Transaction<'_>,
    inode: InodeId,
    index: u32,
    block: &BlockRecord,
) -> Result<(), NamespaceError> {
    let id = InodeId(block.stripe_id);
    let kept = BlockRecord { wanted: 1, parity_share: 0, ..block.clone() };
    blocks::delete(&mut txn.set, inode, index);
    blocks::put(&mut txn.set, id, position(index), &kept);
    block_owners::put(&mut txn.set, BlockId(block.block_id), id, position(index));
    replica_index::update(txn, Some(block), Some(&kept))?;
    let stripe = stripes::require(&txn.set, id)?;
    // Files release their blocks in order, so the search starts at the end.
    for member in stripe.blocks.iter().rev() {
        if block_owners::get(&txn.set, BlockId(*member))?.is_some_and(|(owner, _)| owner != id) {
            return Ok(mark(txn, id, stripe)?);
        }
    }
    free(txn, id, &stripe)
}

/// Marks all stripes of a file to be dissolved, and returns whether it has any.
pub(super) fn dissolve_later(txn: &mut Transaction<'_>, file: InodeId) -> Result<bool, StoreError> {
    let mut ids = BTreeSet::new();
    blocks::scan(&txn.set, file, 0, &mut |_, block| {
        ids.extend((block.stripe_id != 0).then_some(InodeId(block.stripe_id)));
        CONTINUE
    })?;
    for id in &ids {
        let stripe = stripes::require(&txn.set, *id)?;
        mark(txn, *id, stripe)?;
    }
    Ok(!ids.is_empty())
}
