//! Serves a range of a block that this datanode has no good replica of, from its stripe. A lost block is decoded, and
//! a split block is relayed from its pieces.
//!
//! The reader gets the usual proof and frames, and verifies them as always. A failure is reported as `Disk` or `Busy`,
//! which no client takes for a corrupt replica.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use doldam_proto::digest::block::stored_nodes;
use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::digest::proof::proof_places;
use doldam_proto::id::Generation;
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::wire::LocateStripeRequest;
use doldam_proto::wire::read_block::Purpose;
use doldam_runtime::limit::Limit;

use super::data_reader::DataReader;
use crate::blocks::format::sidecar::groups_of;
use crate::degraded_reads::{Known, Rebuildable};
use crate::engine::replica::ReplicaKey;
use crate::failure::{Code, Failure};
use crate::namenode_calls;
use crate::node::Node;
use crate::relay::Relay;
use crate::stripe::Stripe;

/// How many responses of the namenode are kept, and for how long.
const KNOWN_MAX: Limit = Limit::new("datanode.known_stripes", 128);
const KNOWN_FOR: Duration = Duration::from_secs(1);

/// Asks the namenode about the block, unless it has just responded. Returns `None` if the block is not to be rebuilt.
async fn locate(
    node: &Node,
    key: ReplicaKey,
    relay: &Relay,
) -> Result<Option<Arc<Rebuildable>>, Failure> {
    let (reads, now) = (&node.degraded_reads, node.seams.clock.now());
    let Some(here) = node.membership.node_id().filter(|_| reads.is_enabled.load(Ordering::Relaxed))
    else {
        return Ok(None);
    };
    let known = reads.known.lock().iter().find(|known: &&Known| known.0 == key).cloned();
    let earlier = match known {
        Some((_, until, found)) if now < until => return Ok(found),
        Some((.., found)) => found,
        None => None,
    };
    let token = relay.token.clone();
    let request = LocateStripeRequest { block_id: key.block.0, node_id: here.0, token };
    let Some(response) = namenode_calls::locate_stripe(node, request).await else {
        return Ok(None);
    };
    let mut found = None;
    if let Some(located) = response.stripe {
        let stripe = Arc::new(Stripe::new(located, &relay.trace)?);
        let is_wanted = response.is_lost || response.is_rebuilder;
        let Some(position) = stripe.position(key.block).filter(|_| is_wanted) else {
            return Ok(None);
        };
        let hash = stripe.block(position).chaining_value;
        let hashes = match earlier.filter(|it| it.stripe.block(it.position).chaining_value == hash)
        {
            Some(earlier) => earlier.hashes.clone(),
            None => stripe.hashes_to_rebuild(node, position, Purpose::Reader).await?,
        };
        found = Some(Arc::new(Rebuildable { stripe, position, hashes }));
    }
    reads.forget(key);
    let mut known = reads.known.lock();
    known.truncate(KNOWN_MAX.get() - 1);
    known.push_front((key, now + KNOWN_FOR, found.clone()));
    Ok(found)
}

/// A range of a block that is being rebuilt for a reader.
pub(crate) struct Rebuild {
    key: ReplicaKey,
    block: Arc<Rebuildable>,
    reader: DataReader,
}

impl Rebuild {
    /// Starts to rebuild `range`, which consists of whole groups of the block's first `length` bytes. Also returns its
    /// proof. Returns `None` if the block is not this datanode's to rebuild.
    pub(crate) async fn begin(
        node: &Node,
        key: ReplicaKey,
        length: u64,
        range: Range<u64>,
        relay: &Relay,
    ) -> Result<Option<(Self, BytesMut)>, Failure> {
        let block =
            locate(node, key, relay).await.map_err(|failure| failed(node, key, &failure))?;
        let whole = |block: &Rebuildable| block.stripe.block(block.position).length;
        let Some(block) = block.filter(|block| length <= whole(block)) else { return Ok(None) };
        let reader_of = |range| DataReader::new(&block, range, Purpose::Reader, relay.user.clone());
        let last = length / GROUP_BYTES * GROUP_BYTES;
        let mut rebuild = Self { key, block: Arc::clone(&block), reader: reader_of(last..length) };
        let mut hashes = block.hashes[..groups_of(length)].to_vec();
        // A snapshot may see only a prefix of the block, which can end inside a group.
        if last < length && length < whole(&block) {
            let file_offset = rebuild.file_offset() + last;
            hashes[groups_of(last)] =
                group_chaining_value(file_offset, rebuild.next(node, GROUP_BYTES).await?);
        }
        let places = proof_places(hashes.len(), groups_of(range.start)..groups_of(range.end));
        let places = places.map_err(|bad| Failure::here(Code::BadRequest, bad.to_string()))?;
        let nodes = stored_nodes(&hashes);
        let proof = places.into_iter().flat_map(|place| nodes[place].0).collect();
        rebuild.reader = reader_of(range);
        Ok(Some((rebuild, proof)))
    }

    pub(crate) fn file_offset(&self) -> u64 {
        self.block.stripe.block(self.block.position).offset
    }

    pub(crate) fn generation(&self) -> Generation {
        self.block.stripe.block(self.block.position).generation
    }

    /// Returns the next verified frame of at most `frame_bytes`, or an empty slice after the end of the range.
    pub(crate) async fn next(&mut self, node: &Node, frame_bytes: u64) -> Result<&[u8], Failure> {
        let key = self.key;
        self.reader.next(node, frame_bytes).await.map_err(|failure| failed(node, key, &failure))
    }
}

/// Returns the error for a failed rebuild. The next attempt starts from new locations.
fn failed(node: &Node, key: ReplicaKey, failure: &Failure) -> Failure {
    node.degraded_reads.forget(key);
    let cause = match &failure.elsewhere {
        Some(_) => failure.to_string(),
        None => failure.message.clone(),
    };
    let is_busy = failure.code == Code::Busy && failure.elsewhere.is_none();
    let code = if is_busy { Code::Busy } else { Code::Disk };
    Failure::here(code, format!("cannot rebuild block {}: {cause}", key.block))
}
