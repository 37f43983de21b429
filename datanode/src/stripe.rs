//! A validated stripe.

use std::ops::Range;

use doldam_proto::block::{BlockBytes, LocatedBlock};
use doldam_proto::convert::BadMessage;
use doldam_proto::erasure::{DATA_BLOCKS_MAX, PARITY_BLOCKS_MAX, parity_length};
use doldam_proto::node::NodeAddress;
use doldam_proto::wire;
use doldam_runtime::telemetry::TraceId;

use crate::engine::reed_solomon::Code;
use crate::relay::Relay;

/// A replica of a member: the member's position, and an index into its replicas.
pub(crate) type Source = (usize, usize);

/// The members of a stripe, and where to read them.
pub(crate) struct Stripe {
    pub(crate) members: Vec<LocatedBlock>,
    pub(crate) data_blocks: usize,
    pub(crate) code: Code,
    /// All replicas, the preferred ones first.
    pub(crate) sources: Vec<Source>,
    /// The block token of each member.
    pub(crate) relays: Vec<Relay>,
}

impl Stripe {
    pub(crate) fn new(located: wire::LocatedStripe, trace: &TraceId) -> Result<Self, BadMessage> {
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
    pub(crate) fn block_bytes(&self) -> u64 {
        self.members[0].length
    }

    pub(crate) fn parity(&self) -> Range<usize> {
        self.data_blocks..self.members.len()
    }

    pub(crate) fn replica(&self, source: Source) -> &NodeAddress {
        let (position, replica) = source;
        &self.members[position].replicas[replica]
    }
}

#[cfg(test)]
pub(crate) mod tests;
