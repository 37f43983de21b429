//! Stores a block that is derived from its stripe.
//!
//! Unfinished output is a temporary copy, never an open block, and is deleted if the command fails.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::digest::{BlockTree, ChainingValue};
use doldam_proto::limits::GROUP_BYTES;
use doldam_runtime::tasks::run_blocking;

use crate::blocks::write::partial::PartialReplica;
use crate::buffers::FrameBuffer;
use crate::engine::outbox::ReplicaEvent;
use crate::engine::replica::ReplicaKey;
use crate::engine::write_route::LARGE_FRAME_BYTES;
use crate::failure::{Code, Failure};
use crate::node::Node;
use crate::stripe::Stripe;

/// Bytes in a buffer that is aligned for direct I/O.
pub(super) struct Frame(FrameBuffer, Range<usize>);

impl Frame {
    pub(super) fn new(node: &Node, count: usize) -> Self {
        let mut buffer = node.buffers.take_for_direct_read(count);
        let range = buffer.aligned(count, 0);
        Self(buffer, range)
    }

    pub(super) fn copied(node: &Node, bytes: &[u8]) -> Self {
        let mut frame = Self::new(node, bytes.len());
        frame.bytes().copy_from_slice(bytes);
        frame
    }

    pub(super) fn bytes(&mut self) -> &mut [u8] {
        &mut self.0[self.1.clone()]
    }

    pub(super) fn hashed_into(mut self, tree: &mut BlockTree) -> Self {
        for group in self.bytes().chunks(GROUP_BYTES as usize) {
            tree.push_group(group);
        }
        self
    }
}

impl AsMut<[u8]> for Frame {
    fn as_mut(&mut self) -> &mut [u8] {
        self.bytes()
    }
}

/// A member or a split block that is being written.
pub(super) struct Output {
    /// `None` while a write is in progress, and after one has failed.
    partial: Option<PartialReplica>,
    length: u64,
}

impl Output {
    pub(super) fn begin(node: &Node, stripe: &Stripe, position: usize) -> Result<Self, Failure> {
        let member = stripe.block(position);
        let key = ReplicaKey { block: member.id, generation: member.generation };
        let (mut partial, _) = node.store.begin_copy(key, member.length, false)?;
        partial.spoiled = true; // No later copy may resume from unverified bytes.
        Ok(Self { partial: Some(partial), length: 0 })
    }

    /// Appends a frame, and returns the delay that pacing added.
    pub(super) async fn write(
        &mut self,
        node: &Node,
        mut frame: Frame,
    ) -> Result<Duration, Failure> {
        let (offset, count) = (self.length, frame.bytes().len() as u64);
        let is_large = count >= LARGE_FRAME_BYTES && count.is_multiple_of(GROUP_BYTES);
        let (direct, mut partial) = (node.config.direct_io && is_large, self.take()?);
        let partial =
            self.partial.insert(if direct && partial.volume.pacer.step_bytes().is_some() {
                let repair_rate = node.config.repair_bytes_per_sec_min;
                partial.write_paced(offset, frame, direct, repair_rate).await?.0
            } else {
                let write = move || {
                    partial.write_bulk(offset, &mut [frame.bytes()], direct).map(|()| partial)
                };
                run_blocking(write).await.map_err(|_panicked| write_failed())??
            });
        self.length += count;
        Ok(partial.take_pacing_delay())
    }

    /// Syncs, finalizes and reports the block, if it has the `expected` hash.
    pub(super) async fn publish(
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
            partial.publish(&tree, &digest, true).map(|_| store.reports.event(key, stored))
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
