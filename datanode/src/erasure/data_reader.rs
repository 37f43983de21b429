//! Reads a range of a file from the data members of its stripe. A member that is lost, or that fails on all of its
//! replicas, is decoded from the others.

use std::ops::Range;
use std::sync::Arc;

use doldam_proto::digest::ChainingValue;
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::wire::read_block::Purpose;
use doldam_runtime::shares::{Holder, Share};
use tokio::sync::OwnedSemaphorePermit;
use tracing::debug;

use super::reader::{StripeReader, unless_stalled};
use crate::buffers::PooledBuffer;
use crate::degraded_reads::Rebuildable;
use crate::failure::{Code, Failure};
use crate::node::Node;

/// The most bytes that one step decodes for a reader.
const STEP_BYTES: u64 = 256 << 10;

/// A read of a range of a data member or of a split block.
pub(super) struct DataReader {
    block: Arc<Rebuildable>,
    purpose: Purpose,
    /// The authenticated user whose share of the degraded reads this one takes.
    user: Option<Holder>,
    /// The file offsets that remain.
    range: Range<u64>,
    current: Option<Current>,
    output: PooledBuffer,
}

/// The read of the member that has the next bytes.
struct Current {
    reader: StripeReader,
    /// The member's group hashes, if it is being decoded.
    hashes: Option<Vec<ChainingValue>>,
    _limits: Option<(OwnedSemaphorePermit, Option<Share>)>,
}

impl DataReader {
    /// Prepares to read `range` of `block`. It starts at a checksum group.
    pub(super) fn new(
        block: &Arc<Rebuildable>,
        range: Range<u64>,
        purpose: Purpose,
        user: Option<Holder>,
    ) -> Self {
        let offset = block.stripe.block(block.position).offset;
        let range = offset + range.start..offset + range.end;
        let (current, output) = (None, PooledBuffer::default());
        Self { block: Arc::clone(block), purpose, user, range, current, output }
    }

    /// Returns the next verified bytes, or an empty slice after the end of the range. `most` is a multiple of a
    /// checksum group. Not cancel-safe.
    pub(super) async fn next(&mut self, node: &Node, most: u64) -> Result<&[u8], Failure> {
        if self.range.is_empty() {
            return Ok(&[]);
        }
        let layout = self.block.stripe.layout;
        let position = layout.holding(self.range.clone()).start;
        let member = layout.member(position);
        let end = self.range.end.min(member.end) - member.start;
        let groups = self.range.start - member.start..end.next_multiple_of(GROUP_BYTES);
        let count = most.min(groups.end - groups.start);
        let mut current = match self.current.take() {
            Some(current) => current,
            None if position == self.block.position || !self.block.stripe.is_online(position) => {
                self.decoder(node, position, &groups).await?
            }
            None => {
                let stripe = &self.block.stripe;
                let reader = StripeReader::of_one(stripe, position, groups.clone(), self.purpose);
                Current { reader, hashes: None, _limits: None }
            }
        };
        if current.hashes.is_none() {
            self.output = PooledBuffer::default(); // The pool then hands out the same buffer again.
            let taken = current.reader.take(node, count as usize);
            match unless_stalled(self.purpose, taken).await {
                Ok(bytes) => self.output = bytes,
                Err(failure) => {
                    debug!(%failure, "decoding a piece that cannot be read");
                    current = self.decoder(node, position, &groups).await?;
                }
            }
        }
        if let Some(hashes) = &current.hashes {
            let is_for_reader = self.purpose == Purpose::Reader;
            let _step =
                if is_for_reader { node.degraded_reads.steps.acquire().await.ok() } else { None };
            self.output
                .resize(if is_for_reader { count.min(STEP_BYTES) } else { count } as usize, 0);
            current.reader.decode(node, position, hashes, &mut self.output).await?;
        }
        let length = (end - groups.start).min(self.output.len() as u64);
        self.range.start += length;
        self.current = Some(current).filter(|it| !it.reader.unread().is_empty());
        Ok(&self.output[..length as usize])
    }

    /// Prepares to decode `groups` of the data member at `position`.
    async fn decoder(
        &mut self,
        node: &Node,
        position: usize,
        groups: &Range<u64>,
    ) -> Result<Current, Failure> {
        let mut limits = None;
        if self.purpose == Purpose::Reader {
            let reads = &node.degraded_reads;
            let busy =
                || Failure::here(Code::Busy, "too many blocks are being rebuilt for readers");
            let share =
                self.user.as_ref().map(|it| reads.user_reads.try_take(it, 1).ok_or_else(busy));
            let permit = Arc::clone(&reads.reads).try_acquire_owned().map_err(|_| busy())?;
            limits = Some((permit, share.transpose()?));
            node.metrics.degraded_read();
        }
        let stripe = &self.block.stripe;
        let hashes = if position == self.block.position {
            self.block.hashes.clone()
        } else {
            stripe.hashes_to_rebuild(node, position, self.purpose).await?
        };
        let needed = stripe.data_blocks;
        let reader =
            StripeReader::new(stripe, needed, Some(position), groups.clone(), self.purpose);
        Ok(Current { reader, hashes: Some(hashes), _limits: limits })
    }
}
