//! Opens the members of a stripe, and fetches the group hashes of its data blocks.

use bytes::BytesMut;
use doldam_proto::digest::block::subtree_value;
use doldam_proto::digest::{ChainingValue, VALUE_BYTES};
use doldam_proto::erasure::hashes_bytes;
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::wire::read_block::Purpose;

use crate::failure::{self, Failure};
use crate::node::Node;
use crate::remote::RemoteRead;
use crate::stripe::{Source, Stripe};

impl Stripe {
    pub(super) fn read(&self, source: Source, purpose: Purpose) -> RemoteRead<'_> {
        let (block, relay) = (&self.members[source.0], &self.relays[source.0]);
        RemoteRead { block, replica: self.replica(source), relay, purpose }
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
        let has_them = |(at, _): &&Source| *at == position || *at >= self.data_blocks;
        for source in self.sources.iter().filter(has_them).filter(|(at, _)| Some(*at) != lost) {
            let found = if source.0 == position {
                self.read(*source, purpose).hashes(node).await
            } else {
                self.stored_hashes(node, *source, position, purpose).await
            };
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
        let count = hashes_bytes(self.block_bytes());
        let start = self.block_bytes() + position as u64 * count;
        let mut range = self.read(source, purpose).open(node, start..start + count).await?;
        let (mut bytes, unread) = (BytesMut::new(), range.unread());
        range.read(&mut bytes, (unread.end - unread.start).next_multiple_of(GROUP_BYTES)).await?;
        let stored = bytes[(start - unread.start) as usize..][..count as usize].chunks(VALUE_BYTES);
        let hashes: Vec<ChainingValue> = stored.filter_map(ChainingValue::from_slice).collect();
        if subtree_value(&hashes) != Some(self.members[position].chaining_value) {
            let what =
                format!("its parity block has wrong hashes of block {}", self.members[position].id);
            return Err(Failure::downstream(self.replica(source), what));
        }
        Ok(hashes)
    }
}
