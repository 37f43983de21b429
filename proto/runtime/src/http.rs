//! The pages of a server for people and monitors: `/metrics`, `/health`, `/livez`, `/readyz` and `/`.
//!
//! It serves HTTP/1 without keep-alive on a bounded number of connections. A request must arrive within a timeout, and
//! the client must read the response at a minimum rate. Routes added with [`serve_with`] set their own body timeouts.

mod permit;
mod process;
mod write_timeout;

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::registry::Registry;
use serde_json::{Map, Value};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

pub use self::permit::keep_place;
use self::write_timeout::WriteTimeout;
use crate::admission::{Admitted, ConnectionLimit};
use crate::descriptors::{Budget, HTTP_CONNECTIONS_MAX};
use crate::net::{Incoming, Listener};
use crate::tasks::BackgroundTasks;

#[cfg(test)]
mod tests;

/// Connections served at a time; later ones wait in the system's queue. Who serves with [`serve_with`] what takes long
/// leaves some of them to monitors.
pub const CONNECTIONS_MAX: usize = HTTP_CONNECTIONS_MAX;
/// Time in which a request must have arrived.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes of a request that are kept: the most that its head may have, and what is taken of a body at a time.
const REQUEST_BYTES_MAX: usize = 128 << 10;
/// Pause after the system refused a connection (no file descriptors), which it will do again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How a server feels.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Health {
    /// Whether it does its work: decides between 200 and 503.
    pub healthy: bool,
    /// What a monitor or a person wants to know besides.
    pub details: Map<String, Value>,
}

impl Health {
    /// Well, or not.
    pub fn new(healthy: bool) -> Self {
        Self { healthy, details: Map::new() }
    }

    /// Adds a detail.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.details.insert(key.to_owned(), value.into());
        self
    }
}

/// What the pages show. The functions are called for each request and must be quick.
pub struct Pages {
    /// Name of the server, for `/`.
    pub title: String,
    /// The metrics, besides those of the process, which every server has.
    pub registry: Arc<Registry>,
    /// `/health`.
    pub health: Box<dyn Fn() -> Health + Send + Sync>,
    /// More for `/`, as HTML. See [`escape_html`].
    pub page: Option<Box<dyn Fn() -> String + Send + Sync>>,
}

/// What a server answers besides its [`Pages`].
pub struct Router {
    /// The paths and who answers them.
    pub paths: axum::Router,
    /// What is counted there, for `/metrics`.
    pub registry: Arc<Registry>,
}

/// The check behind `/readyz`. It is called for each request and must be quick.
pub type Readiness = Box<dyn Fn() -> Health + Send + Sync>;

/// Serves `pages` at `listener` until the server stops. The server is ready when it is healthy.
pub fn serve(listener: Box<dyn Listener>, pages: Pages, tasks: &BackgroundTasks) {
    serve_with(listener, pages, None, tasks);
}

/// As [`serve`], with `routes` beside `/metrics` and `/health`, and in place of `/`. They see to it that a request's
/// body comes at some pace, and that they answer in time.
pub fn serve_with(
    listener: Box<dyn Listener>,
    pages: Pages,
    routes: Option<Router>,
    tasks: &BackgroundTasks,
) {
    listen(listener, router(pages, routes, None), tasks.stopping(), tasks);
}

/// As [`serve`], for a server whose readiness differs from its health. Cancel the returned token to stop serving early.
pub fn serve_with_readiness(
    listener: Box<dyn Listener>,
    pages: Pages,
    readiness: Readiness,
    tasks: &BackgroundTasks,
) -> CancellationToken {
    let stopping = tasks.stopping().child_token();
    listen(listener, router(pages, None, Some(readiness)), stopping.clone(), tasks);
    stopping
}

fn listen(
    listener: Box<dyn Listener>,
    router: axum::Router,
    stopping: CancellationToken,
    tasks: &BackgroundTasks,
) {
    let limit = ConnectionLimit::new(Budget::of_server().http_connections());
    let connections = tasks.clone();
    tasks.spawn("http", async move {
        loop {
            let accept =
                async { Ok::<_, io::Error>((listener.accept().await?, limit.admit().await)) };
            let accepted = tokio::select! {
                biased;
                accepted = accept => accepted,
                () = stopping.cancelled() => break,
            };
            match accepted {
                Ok((incoming, admitted)) => {
                    let (router, stopping) = (router.clone(), stopping.clone());
                    connections.spawn("http connection", async move {
                        tokio::select! {
                            biased;
                            () = serve_connection(incoming, router, &admitted) => {}
                            () = evicted_before_request(&admitted) => {}
                            () = stopping.cancelled() => {}
                        }
                    });
                }
                Err(cause) => {
                    warn!(%cause, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    });
}

/// Never resolves if the request arrived in the meantime: a request is not interrupted.
async fn evicted_before_request(admitted: &Admitted) {
    admitted.evicted().await;
    if admitted.activity().was_used() {
        std::future::pending::<()>().await;
    }
}

async fn serve_connection(incoming: Box<dyn Incoming>, router: axum::Router, admitted: &Admitted) {
    let peer = incoming.peer();
    let serve = async {
        let stream = incoming.register()?;
        let mut builder = auto::Builder::new(TokioExecutor::new()).http1_only();
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .keep_alive(false)
            .max_buf_size(REQUEST_BYTES_MAX);
        let (router, guard) = (TowerToHyperService::new(router), OnceLock::new());
        let service = service_fn(|request| {
            // There is no keep-alive, so the only request lasts until the connection closes.
            guard.get_or_init(|| admitted.activity().begin_request());
            router.call(request)
        });
        let served =
            builder.serve_connection(TokioIo::new(WriteTimeout::new(stream)), service).await;
        served.map_err(io::Error::other)
    };
    if let Err(cause) = serve.await {
        debug!(peer, %cause, "an HTTP connection failed");
    }
}

fn router(pages: Pages, routes: Option<Router>, readiness: Option<Readiness>) -> axum::Router {
    let mut registries = vec![process::registry(), Arc::clone(&pages.registry)];
    let pages = Arc::new(pages);
    let readiness = readiness.unwrap_or_else(|| {
        let pages = Arc::clone(&pages);
        Box::new(move || (pages.health)())
    });
    let own = axum::Router::new()
        .route("/health", get(health))
        .route("/healthz", get(health))
        .route("/livez", get(live))
        .route("/readyz", get(ready).with_state(Arc::new(readiness)));
    let paths: axum::Router = match routes {
        Some(routes) => {
            registries.push(routes.registry);
            own.with_state(pages).merge(routes.paths)
        }
        None => own.route("/", get(front)).with_state(pages),
    };
    paths.route("/metrics", get(metrics).with_state(registries))
}

async fn metrics(State(registries): State<Vec<Arc<Registry>>>) -> Response {
    let mut text = String::new();
    let encoded = registries.iter().try_for_each(|registry| encode_registry(&mut text, registry));
    match encoded.and_then(|()| encode_eof(&mut text)) {
        Ok(()) => {
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            ([(header::CONTENT_TYPE, kind)], text).into_response()
        }
        Err(cause) => {
            warn!(%cause, "cannot encode the metrics");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

async fn health(State(pages): State<Arc<Pages>>) -> Response {
    respond((pages.health)(), "unhealthy")
}

/// A server that cannot continue exits, so one that responds does not need a restart.
async fn live() -> Response {
    respond(Health::new(true), "")
}

async fn ready(State(readiness): State<Arc<Readiness>>) -> Response {
    respond(readiness(), "not ready")
}

fn respond(Health { healthy, details }: Health, failure: &str) -> Response {
    let (status, word) =
        if healthy { (StatusCode::OK, "ok") } else { (StatusCode::SERVICE_UNAVAILABLE, failure) };
    let mut object = Map::new();
    object.insert("status".to_owned(), word.into());
    object.extend(details);
    (status, axum::Json(Value::Object(object))).into_response()
}

async fn front(State(pages): State<Arc<Pages>>) -> Html<String> {
    let title = escape_html(&pages.title);
    let page = pages.page.as_ref().map(|page| page()).unwrap_or_default();
    Html(format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\"><title>{title}</title></head>\n\
         <body><h1>{title}</h1>\n{page}\n\
         <p><a href=\"health\">health</a> <a href=\"metrics\">metrics</a></p></body></html>\n"
    ))
}

/// `text` as it may stand in a page.
pub fn escape_html(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            other => escaped.push(other),
        }
    }
    escaped
}
