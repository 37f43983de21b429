//! A validated stripe.

use std::ops::Range;

use doldam_proto::block::LocatedBlock;
use doldam_proto::convert::BadMessage;
use doldam_proto::erasure::{DATA_BLOCKS_MAX, Layout, Manifest, Scheme};
use doldam_proto::id::BlockId;
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::node::{NodeAddress, NodeState};
use doldam_proto::wire;
use doldam_runtime::telemetry::TraceId;

use crate::engine::reed_solomon::Code;
use crate::relay::Relay;

/// A replica of a block: the block's position, and an index into its replicas.
pub(crate) type Source = (usize, usize);

/// The members of a stripe, and where to read them.
pub(crate) struct Stripe {
    pub(crate) members: Vec<LocatedBlock>,
    /// If the data members are pieces: the blocks that they hold. Their positions follow those of the members.
    pub(crate) split_blocks: Vec<LocatedBlock>,
    pub(crate) data_blocks: usize,
    pub(crate) layout: Layout,
    scheme: Scheme,
    pub(crate) code: Code,
    /// All replicas, the preferred ones first.
    pub(crate) sources: Vec<Source>,
    /// The block token for each position.
    pub(crate) relays: Vec<Relay>,
}

impl Stripe {
    pub(crate) fn new(located: wire::LocatedStripe, trace: &TraceId) -> Result<Self, BadMessage> {
        let invalid = |why| BadMessage::new("stripe", why);
        let data_blocks = located.data_blocks as usize;
        let parity_blocks = located.members.len().saturating_sub(data_blocks);
        let first = located.members.first().ok_or_else(|| invalid("it has no members"))?;
        let of_blocks = || Layout::of_blocks(first.offset, data_blocks, first.length, false);
        let layout = located.layout.map_or_else(of_blocks, Layout::from);
        // Only a stripe with a manifest names its scheme.
        let scheme = Scheme::ALL.iter().copied().find(|scheme| {
            scheme.parity_blocks() == parity_blocks
                && layout.fits(*scheme)
                && (!layout.has_manifest || scheme.to_wire() == located.scheme)
        });
        let scheme = scheme.filter(|_| layout.data_blocks() == data_blocks);
        let scheme = scheme.ok_or_else(|| invalid("no scheme has this layout"))?;
        let code =
            Code::new(data_blocks, parity_blocks).ok_or_else(|| invalid("it has no code"))?;
        let relay = |it: &wire::LocatedBlock| Relay {
            trace: trace.clone(),
            token: it.token.clone(),
            user: None,
        };
        let relays = located.members.iter().chain(&located.split_blocks).map(relay).collect();
        let convert = |blocks: Vec<wire::LocatedBlock>| {
            blocks.into_iter().map(LocatedBlock::try_from).collect::<Result<Vec<_>, _>>()
        };
        let members = convert(located.members)?;
        let split_blocks = convert(located.split_blocks)?;
        if !match_layout(&members, &split_blocks, &layout) {
            return Err(invalid("a block has the wrong length or offset"));
        }
        let rank =
            |at| located.preferred.iter().position(|it| *it as usize == at).unwrap_or(usize::MAX);
        let mut ranked = Vec::new();
        for (at, block) in members.iter().chain(&split_blocks).enumerate() {
            let replicas = block.replicas.iter().enumerate();
            ranked.extend(replicas.map(|(replica, node)| (node.state, replica, rank(at), at)));
        }
        ranked.sort_unstable();
        let sources = ranked.into_iter().map(|(_, replica, _, at)| (at, replica)).collect();
        Ok(Self { members, split_blocks, data_blocks, layout, scheme, code, sources, relays })
    }

    /// Returns the member or the split block at `position`.
    pub(crate) fn block(&self, position: usize) -> &LocatedBlock {
        self.members
            .get(position)
            .unwrap_or_else(|| &self.split_blocks[position - self.members.len()])
    }

    /// Returns the positions of the blocks that have bytes of the file: the data members and the split blocks.
    pub(crate) fn readable(&self) -> impl Iterator<Item = usize> + use<> {
        (0..self.data_blocks).chain(self.split_positions())
    }

    /// Returns the position of the data member or split block `id`.
    pub(crate) fn position(&self, id: BlockId) -> Option<usize> {
        self.readable().find(|position| self.block(*position).id == id)
    }

    /// Whether the block at `position` has a replica on a live datanode.
    pub(crate) fn is_online(&self, position: usize) -> bool {
        self.block(position).replicas.iter().any(|node| node.state == NodeState::Live)
    }

    pub(crate) fn parity(&self) -> Range<usize> {
        self.data_blocks..self.members.len()
    }

    pub(crate) fn split_positions(&self) -> Range<usize> {
        self.members.len()..self.members.len() + self.split_blocks.len()
    }

    pub(crate) fn replica(&self, source: Source) -> &NodeAddress {
        let (position, replica) = source;
        &self.block(position).replicas[replica]
    }

    /// Returns the bytes that end each parity block. There are none if the layout has no manifest.
    pub(crate) fn manifest(&self) -> Result<Vec<u8>, BadMessage> {
        if !self.layout.has_manifest {
            return Ok(Vec::new());
        }
        let (data, parity) = self.members.split_at(self.data_blocks);
        let entries = |blocks: &[LocatedBlock]| blocks.iter().map(Into::into).collect();
        let parity = parity.iter().map(|block| block.id).collect();
        let manifest =
            Manifest::new(self.scheme, entries(data), entries(&self.split_blocks), parity);
        let manifest = manifest.filter(|manifest| manifest.layout == self.layout);
        let manifest =
            manifest.ok_or_else(|| BadMessage::new("stripe", "it lacks a split block"))?;
        Ok(manifest.encode())
    }
}

/// Returns the range of its file that a block holds.
pub(crate) fn range_of(block: &LocatedBlock) -> Range<u64> {
    block.offset..block.offset + block.length
}

fn match_layout(members: &[LocatedBlock], split_blocks: &[LocatedBlock], layout: &Layout) -> bool {
    let (data, parity) = members.split_at(layout.data_blocks());
    let is_inside = |block: &LocatedBlock| {
        let (range, all) = (range_of(block), layout.range());
        layout.is_split
            && range.start >= all.start
            && range.start.is_multiple_of(GROUP_BYTES)
            && (range.end == all.end
                || (range.end < all.end && range.end.is_multiple_of(GROUP_BYTES)))
    };
    data.iter().enumerate().all(|(at, block)| range_of(block) == layout.member(at))
        && parity.iter().all(|block| range_of(block) == (0..layout.parity_length()))
        && split_blocks.len() <= DATA_BLOCKS_MAX
        && split_blocks.iter().all(is_inside)
}

#[cfg(test)]
pub(crate) mod tests;
