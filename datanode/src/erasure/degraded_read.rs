//! Serves a range of a block that this datanode has no good replica of, by rebuilding it from its stripe.
//!
//! The reader gets the usual proof and frames, and verifies them as always. A failed rebuild is reported as `Disk` or
//! `Busy`, which no client takes for a corrupt replica.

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
use doldam_runtime::shares::Share;
use tokio::sync::OwnedSemaphorePermit;

use super::reader::StripeReader;
use crate::blocks::format::sidecar::groups_of;
use crate::buffers::PooledBuffer;
use crate::degraded_reads::{Known, Rebuildable};
use crate::engine::replica::ReplicaKey;
use crate::failure::{Code, Failure};
use crate::namenode_calls;
use crate::node::Node;
use crate::relay::Relay;
use crate::stripe::Stripe;

/// The most bytes that one step decodes.
const STEP_BYTES: u64 = 256 << 10;
/// How many responses of the namenode are kept, and for how long.
const KNOWN_MAX: Limit = Limit::new("datanode.known_stripes", 32);
const KNOWN_FOR: Duration = Duration::from_secs(1);

/// The reader for whom a block may be rebuilt.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) relay: &'a Relay,
    /// Whether it is told about rebuilders even while the block has a live replica. Hadoop clients are not.
    pub(crate) knows_reserves: bool,
}

/// Asks the namenode about the block, unless it has just responded. Returns `None` if the block is not to be rebuilt.
async fn locate(
    node: &Node,
    key: ReplicaKey,
    reader: Reader<'_>,
) -> Result<Option<Arc<Rebuildable>>, Failure> {
    let (reads, now) = (&node.degraded_reads, node.seams.clock.now());
    let Some(here) = node.membership.node_id().filter(|_| reads.is_enabled.load(Ordering::Relaxed))
    else {
        return Ok(None);
    };
    let is_current = |(other, until, found): &&Known| {
        let is_for_reader = found.as_ref().is_none_or(|it| it.is_lost || reader.knows_reserves);
        *other == key && now < *until && is_for_reader
    };
    if let Some((.., found)) = reads.known.lock().iter().find(is_current) {
        return Ok(found.clone());
    }
    let token = reader.relay.token.clone();
    let request = LocateStripeRequest { block_id: key.block.0, node_id: here.0, token };
    let Some(response) = namenode_calls::locate_stripe(node, request).await else {
        return Ok(None);
    };
    let mut found = None;
    if let Some(located) = response.stripe {
        let stripe = Arc::new(Stripe::new(located, &reader.relay.trace)?);
        let position =
            stripe.members[..stripe.data_blocks].iter().position(|it| it.id == key.block);
        let is_wanted = response.is_lost || (response.is_rebuilder && reader.knows_reserves);
        let Some(position) = position.filter(|_| is_wanted) else { return Ok(None) };
        let hashes = stripe.hashes(node, position, Some(position), Purpose::Reader).await?;
        found = Some(Arc::new(Rebuildable { stripe, position, hashes, is_lost: response.is_lost }));
    }
    let mut known = reads.known.lock();
    known.truncate(KNOWN_MAX.get() - 1);
    known.push_front((key, now + KNOWN_FOR, found.clone()));
    Ok(found)
}

/// A range of a block that is being rebuilt for a reader.
pub(crate) struct Rebuild {
    key: ReplicaKey,
    block: Arc<Rebuildable>,
    reader: StripeReader,
    /// Where the reader's range ends. That is inside a group if a snapshot sees only a prefix of the block.
    end: u64,
    output: PooledBuffer,
    _limits: (OwnedSemaphorePermit, Option<Share>),
}

impl Rebuild {
    /// Starts to rebuild `range`, which consists of whole groups of the block's first `length` bytes. Also returns its
    /// proof. Returns `None` if the block is not this datanode's to rebuild.
    pub(crate) async fn begin(
        node: &Node,
        key: ReplicaKey,
        length: u64,
        range: Range<u64>,
        reader: Reader<'_>,
    ) -> Result<Option<(Self, BytesMut)>, Failure> {
        let block =
            locate(node, key, reader).await.map_err(|failure| failed(node, key, &failure))?;
        let Some(block) = block.filter(|it| length <= it.stripe.block_bytes()) else {
            return Ok(None);
        };
        let reads = &node.degraded_reads;
        let busy = || Failure::here(Code::Busy, "too many blocks are being rebuilt for readers");
        let share =
            reader.relay.user.as_ref().map(|it| reads.user_reads.try_take(it, 1).ok_or_else(busy));
        let limits =
            (Arc::clone(&reads.reads).try_acquire_owned().map_err(|_| busy())?, share.transpose()?);
        let reader_of = |range: Range<u64>| {
            let whole = range.start..range.end.next_multiple_of(GROUP_BYTES);
            StripeReader::new(
                &block.stripe,
                block.stripe.data_blocks,
                Some(block.position),
                whole,
                Purpose::Reader,
            )
        };
        let last = length / GROUP_BYTES * GROUP_BYTES;
        let mut rebuild = Self {
            key,
            block: Arc::clone(&block),
            reader: reader_of(last..length),
            end: length,
            output: PooledBuffer::default(),
            _limits: limits,
        };
        let mut hashes = block.hashes[..groups_of(last)].to_vec();
        if last < length {
            let file_offset = rebuild.file_offset() + last;
            hashes.push(group_chaining_value(file_offset, rebuild.next(node, GROUP_BYTES).await?));
        }
        let places = proof_places(hashes.len(), groups_of(range.start)..groups_of(range.end));
        let places = places.map_err(|bad| Failure::here(Code::BadRequest, bad.to_string()))?;
        let nodes = stored_nodes(&hashes);
        let proof = places.into_iter().flat_map(|place| nodes[place].0).collect();
        (rebuild.end, rebuild.reader) = (range.end, reader_of(range));
        node.metrics.degraded_read();
        Ok(Some((rebuild, proof)))
    }

    pub(crate) fn file_offset(&self) -> u64 {
        self.block.stripe.members[self.block.position].offset
    }

    pub(crate) fn generation(&self) -> Generation {
        self.block.stripe.members[self.block.position].generation
    }

    /// Returns the next frame of at most `frame_bytes`, or an empty slice after the end of the range.
    pub(crate) async fn next(&mut self, node: &Node, frame_bytes: u64) -> Result<&[u8], Failure> {
        let unread = self.reader.unread();
        let count = (unread.end - unread.start).min(frame_bytes).min(STEP_BYTES);
        if count == 0 {
            return Ok(&[]);
        }
        let _step = node.degraded_reads.steps.acquire().await;
        self.output.resize(count as usize, 0);
        let decoded = self
            .reader
            .decode(node, self.block.position, &self.block.hashes[..], &mut self.output)
            .await;
        decoded.map_err(|failure| failed(node, self.key, &failure))?;
        Ok(&self.output[..count.min(self.end - unread.start) as usize])
    }
}

/// Returns the error for a failed rebuild. The next attempt starts from new locations.
fn failed(node: &Node, key: ReplicaKey, failure: &Failure) -> Failure {
    node.degraded_reads.forget(key);
    let cause = match &failure.elsewhere {
        Some(_) => failure.to_string(),
        None => failure.message.clone(),
    };
    Failure::here(Code::Disk, format!("cannot rebuild block {}: {cause}", key.block))
}
