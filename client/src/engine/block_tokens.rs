//! The block tokens that a client has received, and when to renew them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::security::block_token::{Operation, Token};
use doldam_runtime::clock::Uptime;

/// The cache keeps at least this many of the most recently used tokens, and at most twice as many. A reader whose token
/// was evicted fetches its file's block locations again, which come with new tokens.
const TOKENS_KEPT: usize = 16 << 10;

/// The purpose of a token: the block and, for a write, its generation stamp.
pub(crate) type Use = (BlockId, Option<Generation>);

/// The result of looking up a token, classified by the token's age.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Found {
    /// There is no token: the cluster is not secured, or the token was evicted.
    None,
    Fresh(Bytes),
    /// Half of the token's lifetime has passed.
    Aging(Bytes),
    /// The token has expired, or may expire before it reaches the datanode.
    Expired(Bytes),
}

#[derive(Clone)]
struct Held {
    token: Bytes,
    received: Uptime,
    lifetime: Duration,
}

#[derive(Default)]
pub(crate) struct BlockTokens {
    recent: BTreeMap<Use, Held>,
    older: BTreeMap<Use, Held>,
}

impl BlockTokens {
    /// Caches a token that arrived at `now`. A malformed token is ignored, and the datanode later reports it as
    /// missing.
    pub(crate) fn learn(&mut self, token: &Bytes, now: Uptime) {
        let Ok(decoded) = Token::decode(token) else { return };
        let claims = decoded.claims();
        let generation = Some(Generation(claims.generation));
        let generation = generation.filter(|_| claims.operation() != Operation::Read);
        // Copy the token, because it is a slice that would keep the whole response in memory.
        let token = Bytes::copy_from_slice(token);
        let lifetime = Duration::from_millis(claims.lifetime_ms);
        self.keep((BlockId(claims.block_id), generation), Held { token, received: now, lifetime });
    }

    pub(crate) fn find(&mut self, wanted: Use, now: Uptime) -> Found {
        if !self.recent.contains_key(&wanted)
            && let Some(held) = self.older.remove(&wanted)
        {
            self.keep(wanted, held);
        }
        let Some(held) = self.recent.get(&wanted) else { return Found::None };
        match now.saturating_sub(held.received) {
            age if age < held.lifetime / 2 => Found::Fresh(held.token.clone()),
            age if age < held.lifetime / 4 * 3 => Found::Aging(held.token.clone()),
            _ => Found::Expired(held.token.clone()),
        }
    }

    fn keep(&mut self, key: Use, held: Held) {
        if self.recent.len() >= TOKENS_KEPT {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, held);
    }
}

impl std::fmt::Debug for BlockTokens {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("BlockTokens").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::security::Secret;
    use doldam_proto::security::block_token::MasterKey;
    use doldam_proto::wire::{AccessClaims, TokenNode};

    use super::*;

    fn token(block_id: u64, operation: Operation) -> Bytes {
        MasterKey { id: 1, secret: Secret([1; 32]) }.sign(AccessClaims {
            operation: operation.into(),
            block_id,
            generation: 3,
            lifetime_ms: 100_000,
            nodes: vec![TokenNode { node_id: 1, address: String::new() }],
            ..AccessClaims::default()
        })
    }

    #[test]
    fn a_token_ages_from_its_arrival() {
        let (mut tokens, read) = (BlockTokens::default(), token(1, Operation::Read));
        tokens.learn(&read, Duration::from_secs(1000));
        tokens.learn(&token(1, Operation::Write), Duration::from_secs(1000));
        let mut at = |secs| tokens.find((BlockId(1), None), Duration::from_secs(secs));
        assert_eq!(at(1049), Found::Fresh(read.clone()));
        assert_eq!(at(1050), Found::Aging(read.clone()));
        assert_eq!(at(1075), Found::Expired(read));
        assert_eq!(tokens.find((BlockId(1), Some(Generation(2))), Duration::ZERO), Found::None);
        assert_ne!(tokens.find((BlockId(1), Some(Generation(3))), Duration::ZERO), Found::None);
    }

    #[test]
    fn only_unused_tokens_are_dropped() {
        let mut tokens = BlockTokens::default();
        for block in 1..=3 * TOKENS_KEPT as u64 {
            tokens.learn(&token(block, Operation::Read), Duration::ZERO);
            assert_ne!(tokens.find((BlockId(1), None), Duration::ZERO), Found::None);
        }
        assert_eq!(tokens.find((BlockId(2), None), Duration::ZERO), Found::None);
        assert!(tokens.recent.len() + tokens.older.len() <= 2 * TOKENS_KEPT);
    }
}
