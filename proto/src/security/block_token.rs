//! Block tokens: the namenode's permission to read, write or copy one block on the listed datanodes.
//!
//! A token has one MAC for each of its datanodes, so it travels down a pipeline unchanged. Each datanode knows only its
//! own key, which is derived from a master key, and so cannot forge a token for another.
//!
//! A token has one further MAC, made with a key that all datanodes share. It lets a datanode that the token does not
//! list trust the addresses in the token. That MAC grants no access to the block.

use bytes::Bytes;
use prost::Message;

use super::Secret;
use crate::id::{BlockId, Generation, NodeId};
use crate::limits::REPLICATION_MAX;
use crate::node::NodeAddress;
pub use crate::wire::access_claims::Operation;
use crate::wire::{AccessClaims, AccessToken, BlockKey};

/// The maximum number of datanodes in a token. It exceeds the maximum replication factor, because a block can be
/// over-replicated.
pub const NODES_MAX: usize = 2 * REPLICATION_MAX as usize;
/// The placeholder node id from which the key that all datanodes share is derived. No real datanode has this id.
const SHARED: u32 = 0;

/// Why a block token does not allow a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TokenError {
    #[error("the request has no block token")]
    Missing,
    #[error("the block token is malformed")]
    Malformed,
    #[error("the block token was signed with an unknown or retired key")]
    UnknownKey,
    #[error("the block token has an invalid signature")]
    Signature,
    #[error("the block token has expired")]
    Expired,
    #[error("the block token is for other datanodes")]
    OtherNode,
    #[error("the block token is for another block")]
    OtherBlock,
    #[error("the block token is for another operation")]
    OtherOperation,
    #[error("the block token is for another generation stamp or block size")]
    OtherWrite,
}

/// The namenode's key, from which the datanodes' keys are derived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterKey {
    /// The key's id, which increases with each rotation.
    pub id: u32,
    /// The key material, which never leaves the namenodes.
    pub secret: Secret,
}

impl MasterKey {
    fn derive(&self, node: u32) -> [u8; 32] {
        blake3::keyed_hash(&self.secret.0, &node.to_le_bytes()).into()
    }

    /// Derives the keys with which `node` verifies tokens.
    pub fn for_node(&self, node: NodeId) -> BlockKey {
        let [own, shared] = [node.0, SHARED].map(|node| self.derive(node).to_vec().into());
        BlockKey { id: self.id, own, shared }
    }

    /// Returns the encoded token for `claims`.
    pub fn sign(&self, mut claims: AccessClaims) -> Bytes {
        claims.key_id = self.id;
        claims.nodes.truncate(NODES_MAX);
        let encoded = claims.encode_to_vec();
        let mac =
            |node| blake3::keyed_hash(&self.derive(node), &encoded).as_bytes().to_vec().into();
        let macs = claims.nodes.iter().map(|node| mac(node.node_id)).collect();
        let shared_mac = mac(SHARED);
        AccessToken { claims: encoded.into(), macs, shared_mac }.encode_to_vec().into()
    }

    /// Checks that this key signed `token` for each of its datanodes. Does not check expiry.
    ///
    /// # Errors
    /// Fails if any MAC is wrong.
    pub fn verify(&self, token: &Token) -> Result<(), TokenError> {
        let mut macs = token.claims.nodes.iter().zip(&token.signed.macs);
        macs.try_for_each(|(node, mac)| token.check_mac(&self.derive(node.node_id), mac))
    }
}

/// The access that a request needs its block token to allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wanted {
    /// The operation: read, write or copy.
    pub operation: Operation,
    /// The id of the block being accessed.
    pub block: BlockId,
    /// The generation stamp and the block size for a write or copy. `None` for a read.
    pub write: Option<(Generation, u64)>,
}

/// A decoded token, not yet verified. It lists at least one datanode.
#[derive(Clone)]
pub struct Token {
    claims: AccessClaims,
    signed: AccessToken,
}

impl Token {
    /// Decodes a token without verifying it.
    ///
    /// # Errors
    /// Fails if `bytes` is empty or malformed.
    pub fn decode(bytes: &Bytes) -> Result<Self, TokenError> {
        if bytes.is_empty() {
            return Err(TokenError::Missing);
        }
        let signed = AccessToken::decode(bytes.clone()).map_err(|_| TokenError::Malformed)?;
        let claims = AccessClaims::decode(signed.claims.clone());
        let claims = claims.map_err(|_| TokenError::Malformed)?;
        let is_valid = (1..=NODES_MAX).contains(&claims.nodes.len())
            && claims.nodes.len() == signed.macs.len()
            && claims.nodes.iter().all(|node| node.node_id != SHARED);
        if is_valid { Ok(Self { claims, signed }) } else { Err(TokenError::Malformed) }
    }

    /// Returns the token's claims. Trust them only after a successful check.
    pub fn claims(&self) -> &AccessClaims {
        &self.claims
    }

    /// Returns whether the token lists this datanode with this address.
    pub fn lists(&self, node: &NodeAddress) -> bool {
        self.claims.nodes.iter().any(|it| it.node_id == node.id.0 && it.address == node.address)
    }

    /// Checks that the token allows the access `wanted` on the datanode `node`. `keys` are that datanode's block keys,
    /// and `now_ms` is the current time on the namenode's clock.
    ///
    /// # Errors
    /// Fails with the first reason why the token does not allow the request.
    pub fn check(
        &self,
        wanted: Wanted,
        node: NodeId,
        keys: &[BlockKey],
        now_ms: u64,
    ) -> Result<(), TokenError> {
        let position = self.claims.nodes.iter().position(|listed| listed.node_id == node.0);
        let mac = &self.signed.macs[position.ok_or(TokenError::OtherNode)?];
        self.check_mac(&self.key_in(keys)?.own, mac)?;
        self.check_claims(wanted, now_ms)
    }

    /// Verifies the token with the key that all datanodes share, which is among `keys`. A datanode that the token does
    /// not list can then trust the listed addresses, and present the token to those datanodes.
    ///
    /// # Errors
    /// Fails if the shared MAC is invalid, the token does not allow `wanted`, or it has expired.
    pub fn check_addresses(
        &self,
        wanted: Wanted,
        keys: &[BlockKey],
        now_ms: u64,
    ) -> Result<(), TokenError> {
        self.check_mac(&self.key_in(keys)?.shared, &self.signed.shared_mac)?;
        self.check_claims(wanted, now_ms)
    }

    fn key_in<'a>(&self, keys: &'a [BlockKey]) -> Result<&'a BlockKey, TokenError> {
        keys.iter().find(|key| key.id == self.claims.key_id).ok_or(TokenError::UnknownKey)
    }

    fn check_mac(&self, key: &[u8], mac: &[u8]) -> Result<(), TokenError> {
        let key = key.try_into().map_err(|_| TokenError::UnknownKey)?;
        // `blake3::Hash` compares in constant time.
        let is_valid = blake3::keyed_hash(key, &self.signed.claims) == *mac;
        if is_valid { Ok(()) } else { Err(TokenError::Signature) }
    }

    fn check_claims(&self, wanted: Wanted, now_ms: u64) -> Result<(), TokenError> {
        let claims = &self.claims;
        if claims.block_id != wanted.block.0 {
            Err(TokenError::OtherBlock)
        } else if claims.operation() != wanted.operation {
            Err(TokenError::OtherOperation)
        } else if wanted
            .write
            .is_some_and(|it| it != (Generation(claims.generation), claims.block_bytes))
        {
            Err(TokenError::OtherWrite)
        } else if claims.expires_ms <= now_ms {
            Err(TokenError::Expired)
        } else {
            Ok(())
        }
    }
}

impl std::fmt::Debug for Token {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Token").field("claims", &self.claims).finish_non_exhaustive()
    }
}
