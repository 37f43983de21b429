//! Authorizes Hadoop clients: their logins, and the block tokens of their operations.

use doldam_hadoop::digest::Nonce;
use doldam_hadoop::handshake::{Accepted, Request};
use doldam_hadoop::{convert, wire};
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::security::block_token::{Operation, Token, TokenError, Wanted};
use doldam_proto::wire::{BlockToken, DatanodeLogin};
use doldam_runtime::shares::Holder;
use prost::Message;

use super::Keys;
use crate::failure::{Code, Failure};
use crate::node::Node;
use crate::relay::Relay;

/// How long a logged-in client may read with an expired block token. hdfs-native never fetches a new one, and HDFS's
/// tokens last this long. Unlike the token, the login can be revoked.
const READ_GRACE_MS: u64 = 10 * 3_600_000;

/// What an operation does with its block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Read,
    Create,
    /// An append or a recovery. The namenode checks the token again, before any replica is fenced.
    Resume,
}

/// The content of an accepted block token, and its signed form. That is empty on a connection without a login.
pub(crate) struct Access {
    pub(crate) token: BlockToken,
    pub(crate) relay: Relay,
}

impl Keys {
    fn has_revoked(&self, login: &DatanodeLogin) -> bool {
        let mut later = self.revocations.iter().filter(|it| it.serial > login.serial);
        later.any(|it| it.access_key.is_empty() || it.access_key == login.access_key)
    }
}

impl Node {
    /// Whether Hadoop clients can log in.
    pub(crate) fn is_secured(&self) -> bool {
        self.security.is_secured
    }

    /// Verifies a client's response to the challenge with `nonce`. After `Unauthorized`, another key may help.
    pub(crate) async fn check_login(
        &self,
        request: &Request,
        nonce: &Nonce,
    ) -> Result<Accepted, Failure> {
        let (keys, now_ms) = self.keys_for(request.key_id).await?;
        let refuse =
            |why| Failure::here(Code::Unauthorized, format!("the data encryption key {why}"));
        let random = std::array::from_fn(|_| self.seams.random.next_id());
        let key = keys.blocks.iter().find(|key| key.id == request.key_id);
        match key.and_then(|key| request.accept(nonce, key, random)) {
            None => Err(refuse("is unknown or retired")),
            Some(accepted) if accepted.login.expires_ms <= now_ms => Err(refuse("has expired")),
            Some(accepted) if keys.has_revoked(&accepted.login) => Err(refuse("was revoked")),
            Some(accepted) => Ok(accepted),
        }
    }

    /// Resolves when the namenode reports that `login` is revoked. Cancel-safe.
    pub(crate) async fn revoked(&self, login: &DatanodeLogin) {
        loop {
            let granted = self.security.granted.notified();
            if self.security.keys.lock().as_ref().is_some_and(|keys| keys.has_revoked(login)) {
                return;
            }
            granted.await;
        }
    }

    /// Checks the block token in `header`. On a connection with a `login`, it must be signed for that user.
    pub(crate) async fn authorize_hadoop(
        &self,
        login: Option<&DatanodeLogin>,
        header: &wire::BlockHeader,
        purpose: Purpose,
    ) -> Result<Access, Failure> {
        let Some(login) = login else {
            return Ok(Access { token: convert::token_of(header)?, relay: Relay::default() });
        };
        let signed = header.token.as_ref().map(|token| token.password.clone()).unwrap_or_default();
        let (decoded, block) = (Token::decode(&signed)?, BlockId(header.block.id));
        let claims = decoded.claims();
        let token = BlockToken::decode(claims.hadoop.clone()).map_err(|_| TokenError::Malformed)?;
        let (keys, now_ms) = self.keys_for(claims.key_id).await?;
        let wanted = |operation, write| Wanted { operation, block, write };
        match purpose {
            Purpose::Read => {
                let now_ms = now_ms.saturating_sub(READ_GRACE_MS);
                decoded.check(wanted(Operation::Read, None), keys.node, &keys.blocks, now_ms)?;
            }
            Purpose::Create => {
                let write = Some((Generation(token.generation), token.block_bytes));
                decoded.check(wanted(Operation::Write, write), keys.node, &keys.blocks, now_ms)?;
            }
            // The client may have added this datanode to the pipeline, so the token need not list it.
            Purpose::Resume => decoded.check_addresses(
                wanted(Operation::Unspecified, None),
                &keys.blocks,
                now_ms,
            )?,
        }
        if token.block_id != block.0 {
            return Err(TokenError::OtherBlock.into());
        }
        if claims.user != login.user {
            return Err(Failure::here(Code::Unauthorized, "the block token is for another user"));
        }
        let user = Some(Holder::User(login.user.as_str().into()));
        Ok(Access { token, relay: Relay { token: signed, user, ..Relay::default() } })
    }
}
