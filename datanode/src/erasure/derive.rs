//! Runs the namenode's commands that encode a stripe, check its parity, or rebuild one of its members.
//!
//! Unfinished output is a temporary copy, never an open block, and is deleted if the command fails.

use std::ops::Range;
use std::sync::Arc;

use doldam_proto::digest::group::group_value;
use doldam_proto::digest::{BlockTree, ChainingValue};
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_proto::wire::DeriveOrder;
use doldam_proto::wire::derive_order::Kind;
use doldam_proto::wire::read_block::Purpose;
use doldam_runtime::clock::Uptime;
use doldam_runtime::planted::{Safeguard, is_off};
use doldam_runtime::tasks::run_blocking;
use doldam_runtime::telemetry::TraceId;
use tracing::{debug, error, info};

use super::reader::StripeReader;
use crate::blocks::write::partial::PartialReplica;
use crate::buffers::FrameBuffer;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::ReplicaKey;
use crate::engine::write_route::LARGE_FRAME_BYTES;
use crate::failure::{Code, Failure};
use crate::metrics::Operation;
use crate::node::Node;
use crate::stripe::Stripe;

/// Executes a command. Cancel-safe.
pub(crate) async fn derive(
    node: &Node,
    order: DeriveOrder,
    trace: &TraceId,
) -> Result<(), Failure> {
    node.degraded_reads.enable();
    let (kind, position) = (order.kind(), order.position as usize);
    let stripe = Arc::new(Stripe::new(order.stripe.unwrap_or_default(), trace)?);
    let _counted = (node.streams.enter(), node.repairs.receive());
    let started = node.seams.clock.now();
    let derived = match kind {
        Kind::Encode => encode(node, &stripe, None).await,
        Kind::Check if is_off(Safeguard::CheckParity) => Ok(()),
        Kind::Check => check(node, &stripe).await,
        Kind::Rebuild if position < stripe.data_blocks => rebuild(node, &stripe, position).await,
        Kind::Rebuild if position < stripe.members.len() => {
            encode(node, &stripe, Some(position)).await
        }
        Kind::Rebuild | Kind::Unspecified => {
            Err(Failure::here(Code::BadRequest, "invalid command"))
        }
    };
    node.metrics.request(Operation::Derive, derived.as_ref().err().map(|failure| failure.code));
    derived?;
    let took = node.seams.clock.now().saturating_sub(started);
    node.metrics.served(Operation::Derive, took);
    if kind == Kind::Rebuild {
        info!(block = %stripe.members[position].id, ?took, "block rebuilt from its stripe");
    } else {
        debug!(?kind, first = %stripe.members[0].id, ?took, "stripe processed");
    }
    Ok(())
}

/// Returns the length of the next step.
fn step_of(reader: &StripeReader) -> Option<usize> {
    let unread = reader.unread();
    (!unread.is_empty()).then(|| ((unread.end - unread.start) as usize).min(FRAME_PAYLOAD_BYTES))
}

/// Yields to clients after a step that `began` then, and read `count` bytes of each member.
async fn pause(node: &Node, stripe: &Stripe, began: Uptime, count: usize) {
    let (bytes, took) = (count * stripe.data_blocks, node.seams.clock.now().saturating_sub(began));
    let share = node.config.repair_share();
    let pause = share.pause_after(bytes as u64, took, node.has_clients(), node.repairs.receiving());
    if pause.is_zero() {
        tokio::task::yield_now().await;
    } else {
        tokio::time::sleep(pause).await;
    }
}

/// Computes and stores all parity blocks, or only the `lost` one.
async fn encode(node: &Node, stripe: &Arc<Stripe>, lost: Option<usize>) -> Result<(), Failure> {
    let positions: Vec<usize> = lost.map_or(stripe.parity(), |lost| lost..lost + 1).collect();
    let begin = |at: &usize| Ok((Output::begin(node, stripe, *at)?, BlockTree::new(0)));
    let mut outputs: Vec<_> = positions.iter().map(begin).collect::<Result<_, Failure>>()?;
    let whole = 0..stripe.block_bytes();
    let mut reader =
        StripeReader::new(stripe, stripe.data_blocks, lost, whole, Purpose::Background);
    while let Some(count) = step_of(&reader) {
        let began = node.seams.clock.now();
        reader.load_verified(node, count).await?;
        let mut frames: Vec<Frame> = positions.iter().map(|_| Frame::new(node, count)).collect();
        let mut parity: Vec<&mut [u8]> = frames.iter_mut().map(Frame::bytes).collect();
        stripe.code.derive(&reader.known(), &positions, &mut parity);
        if is_off(Safeguard::RightParity) || is_off(Safeguard::CheckParity) {
            parity[positions.len() - 1][count / 2] ^= 1;
        }
        reader.advance(count);
        for ((output, tree), frame) in outputs.iter_mut().zip(frames) {
            output.write(node, frame.hashed_into(tree)).await?;
        }
        pause(node, stripe, began, count).await;
    }
    let mut hashes = Vec::new();
    for position in 0..stripe.data_blocks {
        let of_block = stripe.hashes(node, position, lost, Purpose::Background).await?;
        hashes.extend(of_block.into_iter().flat_map(|hash| hash.0));
    }
    for (mut output, mut tree) in outputs {
        for part in hashes.chunks(FRAME_PAYLOAD_BYTES) {
            let mut frame = Frame::new(node, part.len());
            frame.bytes().copy_from_slice(part);
            output.write(node, frame.hashed_into(&mut tree)).await?;
        }
        output.publish(tree, lost.map(|lost| stripe.members[lost].chaining_value)).await?;
    }
    Ok(())
}

/// Decodes and stores the data block at `position`.
async fn rebuild(node: &Node, stripe: &Arc<Stripe>, position: usize) -> Result<(), Failure> {
    let (member, lost) = (&stripe.members[position], Some(position));
    let mut output = Output::begin(node, stripe, position)?;
    let hashes = stripe.hashes(node, position, lost, Purpose::Background).await?;
    let whole = 0..stripe.block_bytes();
    let mut reader =
        StripeReader::new(stripe, stripe.data_blocks, lost, whole, Purpose::Background);
    let mut first_root = None;
    while let Some(count) = step_of(&reader) {
        let (began, mut frame) = (node.seams.clock.now(), Frame::new(node, count));
        reader.decode(node, position, &hashes, frame.bytes()).await?;
        if member.offset == 0 && first_root.is_none() {
            first_root = group_value(0, &frame.bytes()[..GROUP_BYTES as usize]).root_value;
        }
        output.write(node, frame).await?;
        pause(node, stripe, began, count).await;
    }
    let tree = BlockTree::from_full_groups(member.offset, hashes, first_root);
    output.publish(tree, Some(member.chaining_value)).await
}

/// Reads every member, and checks that all of the parity yields the first data blocks.
///
/// Wrong parity has a valid hash, so only decoding can expose it. Each parity block enters each decoded byte through an
/// invertible matrix, so no error in it can go unnoticed.
async fn check(node: &Node, stripe: &Arc<Stripe>) -> Result<(), Failure> {
    let whole = 0..stripe.block_bytes();
    let mut reader = StripeReader::new(stripe, stripe.members.len(), None, whole, Purpose::Check);
    let decoded: Vec<usize> = (0..stripe.parity().len()).collect();
    while let Some(count) = step_of(&reader) {
        let began = node.seams.clock.now();
        reader.load_verified(node, count).await?;
        let mut frames: Vec<Frame> = decoded.iter().map(|_| Frame::new(node, count)).collect();
        let mut outputs: Vec<&mut [u8]> = frames.iter_mut().map(Frame::bytes).collect();
        let mut known = reader.known();
        let expected: Vec<_> = decoded.iter().map(|position| known[*position].take()).collect();
        stripe.code.derive(&known, &decoded, &mut outputs);
        if !outputs.iter().map(|bytes| Some(&**bytes)).eq(expected) {
            let (first, offset) = (stripe.members[0].id, reader.unread().start);
            error!(%first, offset, "the parity of a stripe is wrong; check the memory of its encoder");
            return Err(Failure::here(Code::Checksum, "the parity does not yield the data"));
        }
        reader.advance(count);
        drop(frames);
        pause(node, stripe, began, count).await;
    }
    for source in stripe.sources.iter().filter(|(position, _)| *position >= stripe.data_blocks) {
        for position in 0..stripe.data_blocks {
            stripe.stored_hashes(node, *source, position, Purpose::Check).await?;
        }
    }
    Ok(())
}

/// Bytes in a buffer that is aligned for direct I/O.
struct Frame(FrameBuffer, Range<usize>);

impl Frame {
    fn new(node: &Node, count: usize) -> Self {
        let mut buffer = node.buffers.take_for_direct_read(count);
        let range = buffer.aligned(count, 0);
        Self(buffer, range)
    }

    fn bytes(&mut self) -> &mut [u8] {
        &mut self.0[self.1.clone()]
    }

    fn hashed_into(mut self, tree: &mut BlockTree) -> Self {
        for group in self.bytes().chunks(GROUP_BYTES as usize) {
            tree.push_group(group);
        }
        self
    }
}

/// A member that is being written.
struct Output {
    /// `None` while a write is in progress, and after one has failed.
    partial: Option<PartialReplica>,
    length: u64,
}

impl Output {
    fn begin(node: &Node, stripe: &Stripe, position: usize) -> Result<Self, Failure> {
        let member = &stripe.members[position];
        let key = ReplicaKey { block: member.id, generation: member.generation };
        let (mut partial, _) = node.store.begin_copy(key, member.length, false)?;
        partial.spoiled = true; // No later copy may resume from unverified bytes.
        Ok(Self { partial: Some(partial), length: 0 })
    }

    async fn write(&mut self, node: &Node, mut frame: Frame) -> Result<(), Failure> {
        let (offset, count) = (self.length, frame.bytes().len() as u64);
        let is_large = count >= LARGE_FRAME_BYTES && count.is_multiple_of(GROUP_BYTES);
        let (direct, mut partial) = (node.config.direct_io && is_large, self.take()?);
        let write = move || partial.write_bulk(offset, &[frame.bytes()], direct).map(|()| partial);
        self.partial = Some(run_blocking(write).await.map_err(|_panicked| write_failed())??);
        self.length += count;
        Ok(())
    }

    /// Syncs, finalizes and reports the block, if it has the `expected` hash.
    async fn publish(
        mut self,
        tree: BlockTree,
        expected: Option<ChainingValue>,
    ) -> Result<(), Failure> {
        assert_eq!(self.length, tree.length(), "the tree covers what was written");
        let digest =
            tree.digest().filter(|it| expected.is_none_or(|hash| hash == it.chaining_value));
        let wrong = || Failure::here(Code::Checksum, "the rebuilt block has the wrong hash");
        let (digest, partial) = (digest.ok_or_else(wrong)?, self.take()?);
        let stored = ReplicaEvent::Stored { length: self.length, value: digest.chaining_value };
        let publish = move || {
            let (key, store) = (partial.key(), Arc::clone(&partial.store));
            partial
                .publish(&tree, &digest, true)
                .map(|_| store.pending_reports().event(key, stored))
        };
        run_blocking(publish).await.map_err(|_panicked| write_failed())??;
        Ok(())
    }

    fn take(&mut self) -> Result<PartialReplica, Failure> {
        self.partial.take().ok_or_else(write_failed)
    }
}

fn write_failed() -> Failure {
    Failure::here(Code::Disk, "writing a block failed")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stripe::tests::{located, validated};

    #[test]
    fn steps_cover_the_range_and_have_at_most_one_frame() {
        let stripe = Arc::new(validated(located(2, 2, 4 << 20)));
        let steps = |range: Range<u64>| {
            let mut reader = StripeReader::new(&stripe, 2, None, range, Purpose::Background);
            let next = || step_of(&reader).inspect(|count| reader.advance(*count));
            std::iter::from_fn(next).take(9).collect::<Vec<usize>>()
        };
        assert!(steps(0..0).is_empty());
        assert_eq!(steps(0..GROUP_BYTES), [64 << 10]);
        assert_eq!(steps(0..16 * GROUP_BYTES), [1 << 20]);
        assert_eq!(steps(GROUP_BYTES..34 * GROUP_BYTES), [1 << 20, 1 << 20, 64 << 10]);
    }
}
