//! The calls of the security service, and the block tokens that other calls return.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::limits::GRPC_MESSAGE_BYTES_MAX;
use doldam_proto::wire::manage_request::Change;
use doldam_proto::wire::{self, security_service_client::SecurityServiceClient};
use doldam_runtime::grpc::Channel;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::Metadata;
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
                let renewed = timeout(RENEWAL_WAIT, Box::pin(self.renew(token.clone()))).await;
                renewed.unwrap_or(Ok(token))
            }
            Found::Expired(token) => Box::pin(self.renew(token)).await,
        }
    }

    async fn renew(&self, token: Bytes) -> Result<Bytes, ClientError> {
        let request = wire::RenewTokenRequest { token };
        let send =
            |mut service: Service, request| async move { service.renew_token(request).await };
        let token = self.query_security("renew a block token", request, send).await?.token;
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
        let retry = Retry::for_change(self, operation, self.timeouts());
        let send = |mut service: Service, request| async move { service.manage(request).await };
        self.call_security(retry, request, send).await
    }

    pub(crate) async fn query_security<
        Q: Clone,
        A,
        F: Future<Output = Result<Response<A>, Status>>,
    >(
        &self,
        operation: &'static str,
        request: Q,
        send: impl Fn(Service, Request<Q>) -> F,
    ) -> Result<A, ClientError> {
        self.call_security(Retry::new(self, operation, self.timeouts()), request, send).await
    }

    async fn call_security<Q: Clone, A, F: Future<Output = Result<Response<A>, Status>>>(
        &self,
        mut retry: Retry<'_>,
        request: Q,
        send: impl Fn(Service, Request<Q>) -> F,
    ) -> Result<A, ClientError> {
        let trace = self.new_trace();
        loop {
            let attempt = self.next_attempt(&mut retry, &trace).await?;
            let service = Service::new(attempt.endpoint.channel());
            let service = service.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
            let response = pin!(send(service, self.addressed(request.clone(), &attempt, &trace)));
            if let Some(response) = self.finish(&mut retry, &attempt, response).await? {
                return Ok(response);
            }
        }
    }
}

type Service = SecurityServiceClient<Channel>;
