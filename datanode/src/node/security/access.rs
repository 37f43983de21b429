//! Authorizes block requests before anything is read, written, fenced or forwarded.
//!
//! A request over TLS needs a block token, and is forwarded over TLS with that token. A request without TLS is served
//! and forwarded without TLS, until the cluster requires TLS.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::convert::block_stream::BlockOperation;
use doldam_proto::convert::compose::BlockPiece;
use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::security::ServerRole;
use doldam_proto::security::block_token::{Operation, Token, TokenError, Wanted};
use doldam_proto::wire;
use doldam_runtime::pool::ConnectionPool;
use doldam_runtime::security::Session;
use doldam_runtime::shares::Holder;
use tokio::time::timeout;

use super::Keys;
use crate::failure::{Code, Failure};
use crate::node::Node;
use crate::relay::Relay;

/// How long a request waits for a block token key that this datanode has not fetched yet.
const KEY_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const TLS_REQUIRED: &str =
    "this cluster is secured, and accepts only TLS connections with credentials";

impl From<TokenError> for Failure {
    fn from(error: TokenError) -> Self {
        Self::here(Code::Unauthorized, error.to_string())
    }
}

/// Returns the block token of each source range (piece) of a composed block, in order.
pub(crate) fn piece_tokens(pieces: &[wire::BlockPiece]) -> Vec<Bytes> {
    let sources = pieces.iter().map(|piece| piece.source.as_ref());
    sources.map(|source| source.map_or_default(|it| it.token.clone())).collect()
}

/// The permissions for reading one source range (piece) of a block that is composed from existing blocks.
pub(crate) struct PieceAccess {
    /// Whether the replica on this datanode may be used.
    pub(crate) is_local: bool,
    pub(crate) relay: Relay,
}

impl Node {
    /// Refuses a plain connection once the cluster requires TLS.
    pub(crate) fn check_plain(&self) -> Result<(), Failure> {
        if self.security.identity.is_required() {
            Err(Failure::here(Code::Unauthorized, TLS_REQUIRED))
        } else {
            Ok(())
        }
    }

    /// Checks the block token of a request that came over TLS, and returns the user that it was issued to.
    pub(crate) async fn authorize(
        &self,
        session: &Session,
        operation: &BlockOperation,
        token: &Bytes,
    ) -> Result<Option<Holder>, Failure> {
        let token = Token::decode(token)?;
        let wanted = match operation {
            BlockOperation::Read(read) => reading(read.id),
            BlockOperation::Write(write) => Wanted {
                operation: if write.repair.is_some() { Operation::Copy } else { Operation::Write },
                block: write.id,
                write: Some((write.generation, write.block_bytes.get())),
            },
            BlockOperation::Compose(compose) => Wanted {
                operation: Operation::Write,
                block: compose.id,
                write: Some((compose.generation, compose.block_bytes.get())),
            },
            BlockOperation::Patch(patch) => Wanted {
                operation: Operation::Write,
                block: patch.id,
                write: Some((patch.generation, patch.block_bytes.get())),
            },
        };
        let (keys, now_ms) = self.keys_for(token.claims().key_id).await?;
        token.check(wanted, keys.node, &keys.blocks, now_ms)?;
        if wanted.operation == Operation::Copy && session.role() != Some(ServerRole::Datanode) {
            return Err(Failure::here(Code::Unauthorized, "only a datanode may send a copy"));
        }
        match operation {
            BlockOperation::Write(write)
                if !write.downstream.iter().all(|next| token.lists(next)) =>
            {
                Err(TokenError::OtherNode.into())
            }
            _ => Ok(Some(&*token.claims().user)
                .filter(|user| !user.is_empty())
                .map(|user| Holder::User(user.into()))),
        }
    }

    /// Checks the block token of each source range in `pieces`, for a compose request whose own token is in `relay`.
    /// Removes the source datanodes that the tokens do not list.
    pub(crate) async fn authorize_pieces(
        &self,
        relay: &Relay,
        pieces: &mut [BlockPiece],
        tokens: Vec<Bytes>,
    ) -> Result<Vec<PieceAccess>, Failure> {
        assert_eq!(pieces.len(), tokens.len(), "each piece has a token, which may be empty");
        let mut allowed = Vec::with_capacity(pieces.len());
        for (piece, bytes) in pieces.iter_mut().zip(tokens) {
            if relay.token.is_empty() {
                allowed.push(PieceAccess { is_local: true, relay: relay.clone() });
                continue;
            }
            let (token, wanted) = (Token::decode(&bytes)?, reading(piece.source.id));
            let (keys, now_ms) = self.keys_for(token.claims().key_id).await?;
            token.check_addresses(wanted, &keys.blocks, now_ms)?;
            piece.source.replicas.retain(|replica| token.lists(replica));
            let is_local = token.check(wanted, keys.node, &keys.blocks, now_ms).is_ok();
            allowed.push(PieceAccess { is_local, relay: Relay { token: bytes, ..relay.clone() } });
        }
        Ok(allowed)
    }

    /// Returns the connection pool for forwarding a request to the datanode `next`: TLS if `relay` has a block token,
    /// and plain otherwise.
    pub(crate) fn pool_to(&self, next: NodeId, relay: &Relay) -> Result<ConnectionPool, Failure> {
        if relay.token.is_empty() {
            self.check_plain()?;
        }
        let pool = self.membership.pool(!relay.token.is_empty()).map(|pool| pool.expecting(next));
        pool.ok_or_else(|| Failure::here(Code::Busy, "not registered with a namenode yet"))
    }

    /// Returns the block token keys and the leader's current time. Fetches the keys first if `key_id` is newer.
    pub(super) async fn keys_for(&self, key_id: u32) -> Result<(Arc<Keys>, u64), Failure> {
        let security = &self.security;
        let is_current = |keys: &Arc<Keys>| keys.blocks.iter().any(|key| key.id >= key_id);
        let fetched = async {
            loop {
                let granted = security.granted.notified();
                if security.keys.lock().as_ref().is_some_and(is_current) {
                    return;
                }
                security.key_wanted.notify_one();
                granted.await;
            }
        };
        // Ignore a timeout: the token check then reports the unknown key.
        _ = timeout(KEY_TIMEOUT, fetched).await;
        let keys = security.keys.lock().clone();
        let keys =
            keys.ok_or_else(|| Failure::here(Code::Busy, "this datanode has no block keys yet"))?;
        let now_ms = keys.wall_ms_at(self.seams.clock.now());
        Ok((keys, now_ms))
    }
}

const fn reading(block: BlockId) -> Wanted {
    Wanted { operation: Operation::Read, block, write: None }
}
