//! Adopts a stripe that is newer than the backup from which the namenode was restored.
//!
//! Its conversion has deleted replicas that the restored metadata still lists. The manifest in any of its parity blocks
//! says how those blocks can be rebuilt. Nothing proves that the parity was checked, so the stripe is only used to
//! convert its blocks back: every rebuilt block is verified against the hash in the restored metadata.
//!
//! The members get records without replicas. Block reports then find and verify those.
//!
//! A stripe that was not sealed at the time of the backup may have been sealed since. So it is forgotten, and adopted
//! like a newer one.

use std::collections::BTreeSet;

use doldam_proto::digest::{ChainingValue, VALUE_BYTES};
use doldam_proto::erasure::{Manifest, ManifestEntry};
use doldam_proto::id::{BlockId, Generation, InodeId};
use doldam_proto::wire::{AdoptStripe, BlockRecord, StripeRecord, StripeState};

use super::members::{Members, PARITY_INDEX, PIECE_INDEX, Stored, find};
use super::stripe::{
    dissolve, free, free_blocks, is_hidden, put_hidden_inode, refusal, store, update,
};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::block_map::replica_index;
use crate::engine::namespace::block_map::restore_guard::ReservedIdRanges;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::write::block::FIRST_GENERATION;
use crate::engine::records::{block_owners, blocks, inodes, meta, stripes};
use crate::engine::tables::{StoreError, Tables};

pub(super) fn adopt(
    txn: &mut Transaction<'_>,
    command: &AdoptStripe,
) -> Result<(), NamespaceError> {
    let refuse = |why| refusal(InodeId(0), why);
    let manifest = Manifest::decode(&command.manifest).ok_or_else(|| refuse("invalid manifest"))?;
    let row = manifest.parity.iter().position(|id| id.0 == command.block_id);
    let row = row.filter(|_| command.chaining_value.len() == VALUE_BYTES);
    let row = row.ok_or_else(|| refuse("the manifest is not that of this block"))?;
    if !is_orphan(txn, BlockId(command.block_id))? {
        return Err(refuse("its parity is known, or was deleted"));
    }
    let known = known_blocks(txn, &manifest)?;
    if known.is_empty() {
        return Err(refuse("none of its blocks is in a file"));
    }
    let mut adopted = None;
    for id in known.iter().map(|it| InodeId(it.record.stripe_id)).collect::<BTreeSet<_>>() {
        let Some(other) = stripes::get(&txn.set, id)? else { continue };
        // A block is in one stripe at a time, and ids grow. So the stripe with lower ids is gone from the datanodes.
        let its_parity = other.blocks.last().copied().unwrap_or_default().max(other.adopted_id);
        if other.adopted_id == manifest.parity[0].0 {
            adopted = Some((id, other));
        } else if its_parity > manifest.parity[0].0 {
            return Err(refuse("its blocks are in a newer stripe"));
        } else {
            dissolve(txn, id)?;
            if stripes::get(&txn.set, id)?.is_some() {
                free(txn, id, &other)?;
            }
        }
    }
    super::upgrade(txn)?;
    let (id, mut stripe) = match adopted {
        Some(adopted) => adopted,
        None => create(txn, &manifest)?,
    };
    let hash = ChainingValue::from_slice(&command.chaining_value).unwrap_or(ChainingValue([0; 32]));
    let length = manifest.layout.parity_length();
    let parity = hidden_record(id, BlockId(command.block_id), FIRST_GENERATION, length, hash);
    put_hidden(txn, PARITY_INDEX + row as u32, &parity)?;
    stripe.blocks[manifest.data.len() + row] = command.block_id;
    Ok(store(txn, id, Some(&stripe))?)
}

/// Adopts an encoded stripe in place, so that its unchecked parity can rebuild its blocks. Does nothing in any other
/// state.
pub(super) fn salvage(txn: &mut Transaction<'_>, id: InodeId) -> Result<(), NamespaceError> {
    let stripe = stripes::get(&txn.set, id)?.filter(|it| it.state() == StripeState::Encoded);
    let Some(stripe) = stripe else { return Ok(()) };
    let members = Members::of(&txn.set, id, &stripe)?;
    for block in members.all() {
        txn.committed_late(BlockId(block.record.block_id));
    }
    let adopted = StripeRecord {
        state: StripeState::Dissolving.into(),
        encoder: 0,
        must_dissolve: false,
        adopted_id: members.parity()[0].record.block_id,
        ..stripe
    };
    Ok(store(txn, id, Some(&adopted))?)
}

/// Returns the stripes with a manifest that are not sealed, and whose blocks have ids below `end`.
pub(crate) fn unsealed(
    tables: &dyn Tables,
    end: BlockId,
) -> Result<Vec<(InodeId, StripeRecord)>, StoreError> {
    let (mut left, mut after) = (meta::counters(tables)?.encoding_stripes, InodeId::default());
    let mut found = Vec::new();
    while left > 0
        && let Some(id) = stripes::changing(tables, after, 1)?.pop()
    {
        after = id;
        let stripe = stripes::require(tables, id)?;
        if matches!(stripe.state(), StripeState::Encoding | StripeState::Encoded) {
            left -= 1;
            if stripe.layout.is_some() && stripe.blocks.iter().all(|block| *block < end.0) {
                found.push((id, stripe));
            }
        }
    }
    Ok(found)
}

/// Forgets the [`unsealed`] stripes, but keeps the replicas of their pieces and parity. Returns the lowest id of those.
pub(crate) fn forget_unsealed(
    txn: &mut Transaction<'_>,
    end: BlockId,
) -> Result<Option<u64>, NamespaceError> {
    let mut lowest = None;
    for (id, stripe) in unsealed(&txn.set, end)? {
        let members = Members::of(&txn.set, id, &stripe)?;
        for Stored { index, record, .. } in
            members.all().filter(|it| it.index >= PARITY_INDEX && it.inode == id)
        {
            lowest = Some(record.block_id.min(lowest.unwrap_or(u64::MAX)));
            blocks::delete(&mut txn.set, id, *index);
            block_owners::delete(&mut txn.set, BlockId(record.block_id));
            replica_index::update(txn, Some(record), None)?;
        }
        free_blocks(txn, id, members.held())?;
    }
    Ok(lowest)
}

fn is_orphan(txn: &Transaction<'_>, block: BlockId) -> Result<bool, StoreError> {
    ReservedIdRanges::of(&txn.set)?.keeps(&txn.set, block)
}

/// Returns the blocks of files that have the bytes which the stripe holds.
fn known_blocks(txn: &Transaction<'_>, manifest: &Manifest) -> Result<Vec<Stored>, StoreError> {
    let held = if manifest.layout.is_split { &manifest.split_blocks } else { &manifest.data };
    let mut known = Vec::new();
    for entry in held {
        if let Some(block) = find(&txn.set, entry.id.0)?
            && is_same(&block.record, entry)
            && !is_hidden(txn, block.inode)?
        {
            known.push(block);
        }
    }
    Ok(known)
}

fn is_same(block: &BlockRecord, entry: &ManifestEntry) -> bool {
    (block.generation, block.length) == (entry.generation.0, entry.length)
        && block.chaining_value[..] == entry.chaining_value.0
        && block.committed
        && block.open.is_none()
}

/// Creates the stripe with its data members, and without parity.
fn create(
    txn: &mut Transaction<'_>,
    manifest: &Manifest,
) -> Result<(InodeId, StripeRecord), NamespaceError> {
    let (id, layout) = (txn.next_inode(), manifest.layout);
    let known = known_blocks(txn, manifest)?;
    let file = inodes::require(&txn.set, known[0].inode)?.file.unwrap_or_default();
    put_hidden_inode(txn, id, file.block_bytes);
    for block in &known {
        update(txn, block, &BlockRecord { stripe_id: id.0, ..block.record.clone() })?;
    }
    let known: Vec<u64> = known.iter().map(|block| block.record.block_id).collect();
    let mut members = vec![0; manifest.data.len() + manifest.parity.len()];
    for (position, entry) in manifest.data.iter().enumerate() {
        // The first block of a file needs a root hash, which the manifest lacks.
        let is_new = (layout.is_split || entry.offset > 0) && is_orphan(txn, entry.id)?;
        if is_new {
            let index = if layout.is_split {
                PIECE_INDEX + position as u32
            } else {
                (entry.offset / layout.member_bytes) as u32
            };
            let record =
                hidden_record(id, entry.id, entry.generation, entry.length, entry.chaining_value);
            put_hidden(txn, index, &record)?;
        }
        if is_new || known.contains(&entry.id.0) {
            members[position] = entry.id.0;
        }
    }
    let stripe = StripeRecord {
        scheme: manifest.scheme.to_wire(),
        state: StripeState::Dissolving.into(),
        blocks: members,
        layout: layout.to_wire(),
        split_blocks: if layout.is_split { known } else { Vec::new() },
        adopted_id: manifest.parity[0].0,
        ..StripeRecord::default()
    };
    Ok((id, stripe))
}

fn hidden_record(
    stripe: InodeId,
    block: BlockId,
    generation: Generation,
    length: u64,
    hash: ChainingValue,
) -> BlockRecord {
    BlockRecord {
        block_id: block.0,
        generation: generation.0,
        length,
        chaining_value: hash.to_bytes(),
        wanted: 1,
        committed: true,
        stripe_id: stripe.0,
        ..BlockRecord::default()
    }
}

fn put_hidden(
    txn: &mut Transaction<'_>,
    index: u32,
    record: &BlockRecord,
) -> Result<(), NamespaceError> {
    let stripe = InodeId(record.stripe_id);
    blocks::put(&mut txn.set, stripe, index, record);
    block_owners::put(&mut txn.set, BlockId(record.block_id), stripe, index);
    replica_index::update(txn, None, Some(record))
}
