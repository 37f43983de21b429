//! The calls of the security service, and the block tokens that other calls return.

use std::time::Duration;

use bytes::Bytes;
use doldam_proto::wire;
use doldam_proto::wire::manage_request::Change;
use tokio::time::timeout;

use super::Metadata;
use super::method::{self, Method};
use super::retry::Retry;
use crate::engine::block_tokens::{Found, Use};
use crate::error::ClientError;

/// How long a request waits for the renewal of a token that is still valid.
const RENEWAL_WAIT: Duration = Duration::from_secs(1);

impl Metadata {
    /// Caches the block tokens of a response. An unsecured cluster sends empty tokens.
    pub(super) fn learn_tokens<'a>(&self, tokens: impl IntoIterator<Item = &'a Bytes>) {
        for token in tokens.into_iter().filter(|token| !token.is_empty()) {
            self.tokens.lock().learn(token, self.seams.clock.now());
        }
    }

    /// Returns the block token for a request to a datanode, renewing it if necessary. The token is empty if this client
    /// has none.
    pub(crate) async fn block_token(&self, wanted: Use) -> Result<Bytes, ClientError> {
        if self.bearer.is_none() && !self.is_acting {
            return Ok(Bytes::new());
        }
        let found = self.tokens.lock().find(wanted, self.seams.clock.now());
        match found {
            Found::None => Ok(Bytes::new()),
            Found::Fresh(token) => Ok(token),
            // Fall back to the old, still valid token, so that reads continue while no leader responds.
            Found::Aging(token) => {
                let renewed = timeout(RENEWAL_WAIT, self.renew(token.clone())).await;
                renewed.unwrap_or(Ok(token))
            }
            Found::Expired(token) => self.renew(token).await,
        }
    }

    async fn renew(&self, token: Bytes) -> Result<Bytes, ClientError> {
        let request = wire::RenewTokenRequest { token };
        let token = self.query("renew a block token", &method::RENEW_TOKEN, request).await?.token;
        self.learn_tokens([&token]);
        Ok(token)
    }

    pub(crate) async fn manage(
        &self,
        operation: &'static str,
        change: Change,
    ) -> Result<wire::ManageResponse, ClientError> {
        let guard = self.requests.begin();
        let request = wire::ManageRequest { request: guard.id(), change: Some(change) };
        let mut retry = Retry::for_change(self, operation, self.timeouts());
        self.call(&mut retry, &self.new_trace(), &method::MANAGE, request).await
    }

    pub(crate) async fn query<Q, A: Send>(
        &self,
        operation: &'static str,
        method: &Method<Q, A>,
        request: Q,
    ) -> Result<A, ClientError> {
        let mut retry = Retry::new(self, operation, self.timeouts());
        self.call(&mut retry, &self.new_trace(), method, request).await
    }
}
