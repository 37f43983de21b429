//! The S3 gateway. `docs/s3.md` is the user documentation.
//!
//! It keeps no state and has no authority of its own. A request passes through these steps:
//!
//! 1. [`request`] finds its bucket, key and parameters.
//! 2. [`cors`] decides which web pages may send it, and [`form`] turns an HTML form into an ordinary upload.
//! 3. [`auth`] checks its signature, and yields a client that acts for its user, within a [`scope`].
//! 4. [`operation`] decides what it asks for, and refuses the features that Doldam lacks.
//! 5. One of the [`calls`] runs it. [`payload`] decodes and verifies a body while it streams.
//!
//! The connections, buffers and fair shares are managed by a [`Web`], as for the HTTP file API.

mod auth;
mod calls;
mod checksum;
mod conditions;
mod cors;
mod error;
mod form;
mod lifecycle;
mod lock;
mod metadata;
mod metrics;
mod operation;
#[doc(hidden)]
pub mod parsers;
mod payload;
mod request;
mod scope;
mod sts;
mod version;
mod xml;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::response::Response;
use doldam_client::{ClientConfig, FsPath};
use doldam_runtime::Seams;
use doldam_runtime::http::Router;
use doldam_runtime::shares::Shares;
use doldam_runtime::tasks::spawn_detached;
use doldam_web::Web;
pub use doldam_web::gateway::is_bucket_name;
use doldam_web::gateway::{discard_body, is_open};
use tokio::sync::Semaphore;
use tracing::{debug, warn};

use crate::auth::Authenticator;
use crate::auth::credentials::Credentials;
use crate::calls::Call;
use crate::cors::Cors;
use crate::error::{Code, S3Error};
use crate::form::Form;
use crate::metrics::Metrics;
use crate::operation::Operation;
use crate::request::Request;
#[doc(hidden)]
pub use crate::scope::grants_below;

/// How long a connection may wait for its next request. The pools of AWS's SDKs reuse one for up to a minute.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// The KiB of memory that the XML bodies of all requests share.
const DOCUMENTS_KIB: usize = 64 << 10;

/// The settings of a gateway. Start from [`default`](Self::default), and assign the fields that differ.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// The directory whose subdirectories are the buckets.
    pub root: FsPath,
    /// The host names that requests may use, besides addresses and private names.
    pub names: Vec<String>,
    /// The domains under which `BUCKET.DOMAIN` addresses a bucket, besides `localhost`.
    pub domains: Vec<String>,
    /// Whether to refuse every change.
    pub read_only: bool,
    /// Whether completing a multipart upload always copies its parts into blocks of the default size.
    pub copy_parts: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            root: FsPath::root(),
            names: Vec::new(),
            domains: Vec::new(),
            read_only: false,
            copy_parts: false,
        }
    }
}

/// The S3 gateway of one cluster. Clones share all state.
#[derive(Clone)]
pub struct S3(Arc<Gateway>);

struct Gateway {
    options: Options,
    web: Web,
    authenticator: Authenticator,
    metrics: Metrics,
    documents: Shares,
    /// Limits the uploads that compute their MD5 on a thread of their own.
    hashing_threads: Arc<Semaphore>,
    next_id: AtomicU64,
}

impl S3 {
    /// Creates the gateway for the cluster of `namenodes`. It connects on the first request.
    ///
    /// On an open cluster, only `config.user` may use it, if that is set.
    pub fn new(
        namenodes: Vec<String>,
        config: ClientConfig,
        mut options: Options,
        seams: Seams,
    ) -> Self {
        options.domains.push("localhost".to_owned());
        options.domains.iter_mut().for_each(|domain| domain.make_ascii_lowercase());
        let web = Web::new([&options.names[..], &options.domains].concat(), config.clone());
        web.serve(namenodes.clone());
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self(Arc::new(Gateway {
            options,
            web,
            metrics: Metrics::default(),
            documents: Shares::new(DOCUMENTS_KIB),
            hashing_threads: Arc::new(Semaphore::new(cores / 2)),
            next_id: AtomicU64::new(seams.random.next_u64()),
            authenticator: Authenticator::new(namenodes, config, seams),
        }))
    }

    /// Returns the route that handles every path, together with the metrics. The gateway needs a listener of its own,
    /// because any other route would hide a bucket.
    pub fn router(&self) -> Router {
        let paths = axum::Router::new().fallback(respond).with_state(Arc::clone(&self.0));
        Router { paths, registry: Arc::new(self.0.metrics.registry(&self.0.web)) }
    }

    /// Waits until interrupted uploads have been aborted in the cluster. Call this before the server shuts down.
    pub async fn settle(&self, within: Duration) {
        self.0.web.settle(within).await;
    }
}

async fn respond(State(gateway): State<Arc<Gateway>>, request: axum::extract::Request) -> Response {
    let (parts, body) = request.into_parts();
    if matches!(parts.method, Method::GET | Method::HEAD) {
        return gateway.respond(parts, body).await;
    }
    // A change runs to its end even if its client disconnects. A write that was dropped while the namenode was creating
    // it would stay open for as long as this gateway renews its lease.
    let responding = spawn_detached("S3 request", gateway.respond(parts, body));
    responding
        .await
        .unwrap_or_else(|_| Code::InternalError.because("the request failed").into_response(""))
}

/// What is known about a request, even if it fails.
#[derive(Default)]
struct Found {
    operation: Option<Operation>,
    /// The CORS headers of the response.
    cors: HeaderMap,
}

impl Gateway {
    async fn respond(self: Arc<Self>, mut parts: Parts, mut body: Body) -> Response {
        let id = format!("{:016X}", self.next_id.fetch_add(1, Ordering::Relaxed));
        // hyper sends no `100 Continue` for an empty body, after which botocore misreads its next response.
        let must_close = parts.headers.contains_key(header::EXPECT) && body.is_end_stream();
        let mut found = Found::default();
        let result = Box::pin(self.run(&mut parts, &mut body, &id, &mut found)).await;
        let Found { operation, cors } = found;
        let mut response = match result {
            Ok(response) => response,
            Err(error) => {
                let (error, path) = (error.under(&self.options.root), parts.uri.path());
                if error.code == Code::InternalError {
                    warn!(id, ?operation, path, cause = error.message, "an S3 request failed");
                }
                debug!(id, ?operation, path, code = ?error.code, cause = error.message, "refused");
                if operation == Some(Operation::AssumeRole) {
                    error.into_sts_response(&id)
                } else if parts.extensions.get::<auth::Public>().is_some() {
                    error.for_anonymous().into_response(&id)
                } else {
                    error.into_response(&id)
                }
            }
        };
        if !body.is_end_stream() {
            discard_body(&parts, body).await;
        }
        self.metrics.count(operation, response.status());
        let is_for_pages = parts.extensions.get::<auth::Presigned>().is_some()
            || parts.extensions.get::<auth::Public>().is_some();
        response = self.web.finish_response(&parts, response);
        let headers = response.headers_mut();
        // Also without an origin, so that no cache gives this response to a page that sends one.
        headers.insert(header::VARY, HeaderValue::from_static("Origin"));
        headers.extend(cors);
        if is_for_pages {
            headers.remove("cross-origin-resource-policy"); // Such links are made for the pages of other sites.
        }
        if must_close {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        headers.extend(
            HeaderValue::try_from(id)
                .map(|id| (header::HeaderName::from_static("x-amz-request-id"), id)),
        );
        response
    }

    async fn run(
        self: &Arc<Self>,
        parts: &mut Parts,
        body: &mut Body,
        id: &str,
        found: &mut Found,
    ) -> Result<Response, S3Error> {
        let mut request = Request::parse(parts, &self.options.domains)?;
        if !request.is_host_style {
            self.web.check_origin(parts, false)?;
        }
        if parts.method == Method::POST && request.bucket.is_empty() {
            found.operation = Some(Operation::AssumeRole);
            return Box::pin(sts::assume_role(self, parts, &request, body, id)).await;
        }
        let bucket = self.name_of(&request.bucket, String::new()).ok().map(|name| name.bucket);
        let mut rules = Cors::default();
        if let Some(bucket) = bucket.as_ref().filter(|_| parts.headers.contains_key(header::ORIGIN))
        {
            rules = Cors::decode(&self.authenticator.cors(&self.web, parts, bucket).await?);
            found.cors = rules.response_headers(parts);
        }
        if parts.method == Method::OPTIONS {
            found.operation = Some(Operation::Preflight);
            return cors::preflight(parts, &found.cors);
        }
        let changes = !matches!(parts.method, Method::GET | Method::HEAD);
        // Without signatures, only a bucket's rules tell a wanted page from any other.
        if is_open(parts) && !rules.allows(parts) {
            self.web.check_site(parts, changes).map_err(|_| {
                Code::AccessDenied.because("cross-site changes are not allowed without a CORS rule")
            })?;
        }
        let mut form = None;
        let credentials = if parts.method == Method::POST
            && Operation::of(parts, &request) == Ok(Operation::PostObject)
        {
            let read =
                Box::pin(Form::read(parts, &request, body, self.authenticator.now_ms())).await?;
            form.insert(read).credentials.take()
        } else {
            Credentials::parse(&parts.headers, &request.query)?
        };
        let user = self
            .authenticator
            .authenticate(&self.web, parts, &request, credentials, bucket.as_deref())
            .await?;
        let operation = *found.operation.insert(Operation::of(parts, &request)?);
        if changes && self.options.read_only {
            return Err(Code::AccessDenied.because("this gateway is read-only"));
        }
        if let Some(form) = &form {
            request.key.clone_from(&form.key);
        }
        Call::new(self, parts, request, user, id)?.run(operation, form, body).await
    }
}
