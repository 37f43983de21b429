//! The pages of a server for people and monitors: `/metrics`, `/health` and `/`.
//!
//! HTTP/1 without keep-alive and a bounded number of connections. A request must arrive in time, and its answer must be
//! taken at some [pace]; who serves more than these pages, with [`serve_with`], sees to the rest.

mod permit;
mod process;
mod write_timeout;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::registry::Registry;
use serde_json::{Map, Value};
use tokio::sync::Semaphore;
use tracing::{debug, warn};

pub use self::permit::keep_place;
use self::write_timeout::WriteTimeout;
use crate::net::{Incoming, Listener};
use crate::tasks::BackgroundTasks;

#[cfg(test)]
mod tests;

/// Connections served at a time; later ones wait in the system's queue. Who serves with [`serve_with`] what takes long
/// leaves some of them to monitors.
pub const CONNECTIONS_MAX: usize = 64;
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

/// Serves `pages` at `listener` until the server stops.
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
    let router = router(pages, routes);
    let connections = tasks.clone();
    tasks.spawn("http", async move {
        let stopping = connections.stopping();
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let accept = async {
                let permit = Arc::clone(&permits).acquire_owned().await;
                (permit, listener.accept().await)
            };
            let (permit, accepted) = tokio::select! {
                biased;
                accepted = accept => accepted,
                () = stopping.cancelled() => break,
            };
            match accepted {
                Ok(incoming) => {
                    let (router, stopping) = (router.clone(), stopping.clone());
                    connections.spawn("http connection", async move {
                        let _permit = permit;
                        tokio::select! {
                            biased;
                            () = serve_connection(incoming, router) => {}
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

async fn serve_connection(incoming: Box<dyn Incoming>, router: axum::Router) {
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
        let service = TowerToHyperService::new(router);
        let served =
            builder.serve_connection(TokioIo::new(WriteTimeout::new(stream)), service).await;
        served.map_err(io::Error::other)
    };
    if let Err(cause) = serve.await {
        debug!(peer, %cause, "an HTTP connection failed");
    }
}

fn router(pages: Pages, routes: Option<Router>) -> axum::Router {
    let mut registries = vec![process::registry(), Arc::clone(&pages.registry)];
    let own = axum::Router::new().route("/health", get(health)).route("/healthz", get(health));
    let paths: axum::Router = match routes {
        Some(routes) => {
            registries.push(routes.registry);
            own.with_state(Arc::new(pages)).merge(routes.paths)
        }
        None => own.route("/", get(front)).with_state(Arc::new(pages)),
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
    let Health { healthy, details } = (pages.health)();
    let (status, word) = if healthy {
        (StatusCode::OK, "ok")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "unhealthy")
    };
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
