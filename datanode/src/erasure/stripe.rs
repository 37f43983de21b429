//! A validated stripe, and the group hashes of its data blocks.

use std::ops::Range;

use bytes::BytesMut;
use doldam_proto::block::{BlockBytes, LocatedBlock};
use doldam_proto::convert::BadMessage;
use doldam_proto::digest::block::subtree_value;
use doldam_proto::digest::{ChainingValue, VALUE_BYTES};
use doldam_proto::erasure::{DATA_BLOCKS_MAX, PARITY_BLOCKS_MAX, hashes_bytes, parity_length};
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::node::NodeAddress;
use doldam_proto::wire;
use doldam_proto::wire::read_block::Purpose;
use doldam_runtime::telemetry::TraceId;

use crate::engine::reed_solomon::Code;
use crate::node::Node;
use crate::security::access::Relay;
use crate::stream::failure::{self, Failure};
use crate::stream::remote::RemoteRead;

/// A replica of a member: the member's position, and an index into its replicas.
pub(super) type Source = (usize, usize);

/// The members of a stripe, and where to read them.
pub(super) struct Stripe {
    pub(super) members: Vec<LocatedBlock>,
    pub(super) data_blocks: usize,
    pub(super) code: Code,
    /// All replicas, the preferred ones first.
    pub(super) sources: Vec<Source>,
    /// The block token of each member.
    relays: Vec<Relay>,
}

impl Stripe {
    pub(super) fn new(located: wire::LocatedStripe, trace: &TraceId) -> Result<Self, BadMessage> {
        let invalid = |why| BadMessage::new("stripe", why);
        let data_blocks = located.data_blocks as usize;
        let parity_blocks = located.members.len().saturating_sub(data_blocks);
        let is_known = (1..=PARITY_BLOCKS_MAX).contains(&parity_blocks)
            && (parity_blocks..=DATA_BLOCKS_MAX).contains(&data_blocks);
        let code = is_known.then(|| Code::new(data_blocks, parity_blocks)).flatten();
        let code = code.ok_or_else(|| invalid("no scheme has these numbers of blocks"))?;
        let relay = |it: &wire::LocatedBlock| Relay {
            trace: trace.clone(),
            token: it.token.clone(),
            user: None,
        };
        let relays = located.members.iter().map(relay).collect();
        let members: Vec<LocatedBlock> =
            located.members.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        let (block_bytes, (data, parity)) = (members[0].length, members.split_at(data_blocks));
        let length = parity_length(data_blocks, block_bytes);
        if BlockBytes::new(block_bytes).is_none()
            || !data.iter().all(|it| it.length == block_bytes && it.offset % block_bytes == 0)
            || !parity.iter().all(|it| (it.length, it.offset) == (length, 0))
        {
            return Err(invalid("a member has the wrong length or offset"));
        }
        let all = members.iter().enumerate();
        let mut sources: Vec<Source> = all
            .flat_map(|(at, it)| (0..it.replicas.len()).map(move |replica| (at, replica)))
            .collect();
        let rank =
            |at| located.preferred.iter().position(|it| *it as usize == at).unwrap_or(usize::MAX);
        sources.sort_by_key(|(at, replica)| {
            (members[*at].replicas[*replica].state, *replica, rank(*at))
        });
        Ok(Self { members, data_blocks, code, sources, relays })
    }

    /// Returns the length of a data block.
    pub(super) fn block_bytes(&self) -> u64 {
        self.members[0].length
    }

    pub(super) fn parity(&self) -> Range<usize> {
        self.data_blocks..self.members.len()
    }

    pub(super) fn replica(&self, (position, replica): Source) -> &NodeAddress {
        &self.members[position].replicas[replica]
    }

    pub(super) fn read(&self, source: Source, purpose: Purpose) -> RemoteRead<'_> {
        let (block, relay) = (&self.members[source.0], &self.relays[source.0]);
        RemoteRead { block, replica: self.replica(source), relay, purpose }
    }

    /// Returns the group hashes of the data block at `position`, from its own replica or from a parity block. The
    /// member at `lost` is not read.
    pub(super) async fn hashes(
        &self,
        node: &Node,
        (position, lost): (usize, Option<usize>),
        purpose: Purpose,
    ) -> Result<Vec<ChainingValue>, Failure> {
        let mut failure = Failure::here(failure::Code::Disk, "no parity block is available");
        let has_them = |(at, _): &&Source| *at == position || *at >= self.data_blocks;
        for source in self.sources.iter().filter(has_them).filter(|(at, _)| Some(*at) != lost) {
            let found = if source.0 == position {
                self.read(*source, purpose).hashes(node).await
            } else {
                self.stored_hashes(node, (*source, position), purpose).await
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
        (source, position): (Source, usize),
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
