//! Opens the members of a stripe, and fetches the group hashes of its data blocks.

use std::ops::Range;

use bytes::{Buf, BytesMut};
use doldam_proto::digest::block::subtree_value;
use doldam_proto::digest::{ChainingValue, VALUE_BYTES};
use doldam_proto::erasure::hashes_bytes;
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::wire::read_block::Purpose;
use futures::future::try_join_all;

use super::reader::unless_stalled;
use crate::blocks::format::sidecar::groups_of;
use crate::failure::{self, Failure};
use crate::node::Node;
use crate::remote::RemoteRead;
use crate::stripe::{Source, Stripe, range_of};

impl Stripe {
    pub(super) fn read(&self, source: Source, purpose: Purpose) -> RemoteRead<'_> {
        let (block, relay) = (self.block(source.0), &self.relays[source.0]);
        RemoteRead { block, replica: self.replica(source), relay, purpose }
    }

    /// Returns the group hashes of a data member that is lost, or of a split block.
    pub(super) async fn hashes_to_rebuild(
        &self,
        node: &Node,
        position: usize,
        purpose: Purpose,
    ) -> Result<Vec<ChainingValue>, Failure> {
        if position < self.data_blocks {
            return self.hashes(node, position, Some(position), purpose).await;
        }
        let block = self.block(position);
        let pieces = self.layout.holding(range_of(block));
        let skipped = groups_of(block.offset - self.members[pieces.start].offset);
        let found = try_join_all(pieces.map(|it| self.hashes(node, it, None, purpose))).await?;
        let hashes: Vec<ChainingValue> =
            found.into_iter().flatten().skip(skipped).take(groups_of(block.length)).collect();
        if subtree_value(&hashes) != Some(block.chaining_value) {
            let what = format!("the pieces do not yield the hash of block {}", block.id);
            return Err(Failure::here(failure::Code::Disk, what));
        }
        Ok(hashes)
    }

    /// Returns the bytes in `range` of a replica, without verifying them.
    pub(super) async fn unverified(
        &self,
        node: &Node,
        source: Source,
        range: Range<u64>,
        purpose: Purpose,
    ) -> Result<BytesMut, Failure> {
        let mut remote = self.read(source, purpose).open(node, range.clone()).await?;
        let (mut bytes, unread) = (BytesMut::new(), remote.unread());
        remote.read(&mut bytes, (unread.end - unread.start).next_multiple_of(GROUP_BYTES)).await?;
        bytes.advance((range.start - unread.start) as usize);
        bytes.truncate((range.end - range.start) as usize);
        Ok(bytes)
    }

    /// Returns the group hashes of the data block at `position`, from its own replica or from a parity block. The
    /// member at `lost` is not read.
    pub(super) async fn hashes(
        &self,
        node: &Node,
        position: usize,
        lost: Option<usize>,
        purpose: Purpose,
    ) -> Result<Vec<ChainingValue>, Failure> {
        let mut failure = Failure::here(failure::Code::Disk, "no parity block is available");
        let has_them = |(at, _): &&Source| *at == position || self.parity().contains(at);
        let sources = self.sources.iter().filter(has_them).filter(|(at, _)| Some(*at) != lost);
        let sources: Vec<&Source> = sources.collect();
        for source in sources.iter().copied() {
            let read = async {
                if source.0 == position {
                    self.read(*source, purpose).hashes(node).await
                } else {
                    self.stored_hashes(node, *source, position, purpose).await
                }
            };
            let is_last = sources.last() == Some(&source);
            let read = Box::pin(read);
            let found = if is_last { read.await } else { unless_stalled(purpose, read).await };
            match found {
                Ok(hashes) => return Ok(hashes),
                Err(cause) => failure = cause,
            }
        }
        Err(failure)
    }

    /// Reads the group hashes of the data block at `position` from the end of the parity block `source`, and verifies
    /// them against the data block's hash.
    pub(super) async fn stored_hashes(
        &self,
        node: &Node,
        source: Source,
        position: usize,
        purpose: Purpose,
    ) -> Result<Vec<ChainingValue>, Failure> {
        let member_bytes = self.layout.member_bytes;
        let start = member_bytes + position as u64 * hashes_bytes(member_bytes);
        let count = (groups_of(self.members[position].length) * VALUE_BYTES) as u64;
        let bytes = self.unverified(node, source, start..start + count, purpose).await?;
        let stored = bytes.chunks(VALUE_BYTES);
        let hashes: Vec<ChainingValue> = stored.filter_map(ChainingValue::from_slice).collect();
        if subtree_value(&hashes) != Some(self.members[position].chaining_value) {
            let what =
                format!("its parity block has wrong hashes of block {}", self.members[position].id);
            return Err(Failure::downstream(self.replica(source), what));
        }
        Ok(hashes)
    }
}
