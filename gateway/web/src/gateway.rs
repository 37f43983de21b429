//! What the file API shares with other protocols on the same HTTP address, such as WebHDFS: the connection to the
//! cluster, authentication, the browser protections, the limits and the metrics.

mod download;
mod upload;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::Response;
use doldam_client::Client;
use doldam_runtime::http::RemoteAddress;
use futures::StreamExt;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

pub use self::upload::Upload;
pub use crate::authentication::Caller;
use crate::authentication::{is_open, transport, unauthorized};
pub use crate::error::HttpError;
use crate::guard::check_site;
use crate::{FILE_REQUESTS_MAX, TRANSFERS_MAX, Web};

/// How long the unread rest of a request body is discarded. Most clients read the response only after they have sent
/// everything, and would otherwise see a connection reset.
const DISCARD_FOR: Duration = Duration::from_secs(5);

/// Sent with every response: a stored file must not run as a page of this server, nor be embedded in another site's.
const PROTECTION: [(HeaderName, HeaderValue); 3] = [
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; sandbox")),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        HeaderValue::from_static("same-origin"),
    ),
];

/// An upload, download or copy in progress. It is counted, and holds its permit, until it is dropped.
#[derive(Debug)]
pub struct Transfer {
    in_progress: Gauge,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.in_progress.dec();
    }
}

impl Web {
    /// Checks the host name and, if the request `changes` something, that no other site's page sent it.
    ///
    /// # Errors
    /// 421 for an unknown host name, 403 for a cross-site change.
    pub fn check_origin(&self, request: &Parts, changes: bool) -> Result<(), HttpError> {
        // Another site cannot take this server's name, because the browser checks the certificate.
        if !transport(request).is_encrypted {
            self.shared.names.check(&request.headers)?;
        }
        if changes { check_site(&request.headers) } else { Ok(()) }
    }

    /// The client of the [`Caller`] of `request`, or the server's own on an open cluster. Its calls appear in the audit
    /// log with the address that `request` came from.
    ///
    /// # Errors
    /// If the cluster cannot be reached.
    pub async fn client_for(&self, request: &Parts) -> Result<Client, HttpError> {
        if let Some(Caller { client, .. }) = request.extensions.get() {
            return Ok(forwarding(client, request));
        }
        if !is_open(request) {
            return Err(unauthorized("the request is not authenticated"));
        }
        let connect = || async { Ok::<_, HttpError>(self.builder()?.connect().await?) };
        Ok(forwarding(self.shared.client.get_or_try_init(connect).await?, request))
    }

    /// Runs `request`, but fails promptly while the namenodes have no leader. A request that `changes` something is
    /// never aborted once it has started.
    ///
    /// # Errors
    /// Those of `request`, or 503 with the unreachable members.
    pub async fn unless_leaderless<T>(
        &self,
        changes: bool,
        request: impl Future<Output = Result<T, HttpError>>,
    ) -> Result<T, HttpError> {
        if changes {
            self.shared.outage.change(self, request).await
        } else {
            self.shared.outage.read(self, request).await
        }
    }

    /// Starts a transfer that buffers little data, so that only the limit on file requests applies to it.
    ///
    /// # Errors
    /// 503 if no request ends `within` this time.
    pub async fn start_transfer(&self, within: Duration) -> Result<Transfer, HttpError> {
        let permit = acquire(&self.shared.file_requests, within).await;
        Ok(self.count(permit.ok_or_else(|| HttpError::busy(FILE_REQUESTS_MAX, "file requests"))?))
    }

    /// Waits for one of the permits that bound the memory and the processor time of all transfers.
    ///
    /// # Errors
    /// 503 if no transfer ends `within` this time.
    pub async fn transfer_permit(
        &self,
        within: Duration,
    ) -> Result<OwnedSemaphorePermit, HttpError> {
        let permit = acquire(&self.shared.transfers, within).await;
        permit.ok_or_else(|| HttpError::busy(TRANSFERS_MAX, "transfers"))
    }

    /// Adds the protective headers to the `response` to `request`, and counts it.
    pub fn finish_response(&self, request: &Parts, response: &mut Response) {
        response.headers_mut().extend(PROTECTION);
        self.shared.metrics.answered(&request.method, response.status());
    }

    pub(crate) fn count(&self, permit: OwnedSemaphorePermit) -> Transfer {
        let in_progress = self.shared.metrics.transfers.clone();
        in_progress.inc();
        Transfer { in_progress, _permit: permit }
    }
}

pub(crate) fn forwarding(client: &Client, request: &Parts) -> Client {
    let remote = request.extensions.get::<RemoteAddress>();
    remote.map_or_else(|| client.clone(), |remote| client.forwarding_for(remote.0))
}

pub(crate) async fn acquire(
    permits: &Arc<Semaphore>,
    within: Duration,
) -> Option<OwnedSemaphorePermit> {
    timeout(within, Arc::clone(permits).acquire_owned()).await.ok()?.ok()
}

/// Discards the unread rest of the `body` of `request`, for a limited time.
pub async fn discard_body(request: &Parts, body: Body) {
    // A client that waits for `100 Continue` would take a read of the body as the signal to send it.
    if request.headers.contains_key(header::EXPECT) {
        return;
    }
    let mut body = body.into_data_stream();
    let rest = async { while let Some(Ok(_bytes)) = body.next().await {} };
    // After a timeout the connection is closed.
    let _ = timeout(DISCARD_FOR, rest).await;
}
