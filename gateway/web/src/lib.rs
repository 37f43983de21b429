//! The files and the state of a cluster over HTTP, and the page that shows them. `docs/http.md` is what users read.
//!
//! Everything goes through the client library, so that every byte is verified before it is sent, and what is stored
//! appears whole or not at all. [`Web`] is mounted at the HTTP address of a namenode or runs alone; it holds no state
//! but a connection to the cluster.
//!
//! * `/files/PATH`: [`files`]. Transfers are limited in number, each in memory, and in how long it may stand still.
//! * `/api/cluster`: [`cluster`], with [`alarms`] in words.
//! * `/`: [`page`], static files that use the two above.
//!
//! Nobody logs in, so a browser must not be made to act for another site: [`guard`].

mod alarms;
mod cluster;
mod entry;
mod error;
mod files;
mod guard;
mod metrics;
mod page;
mod upload_timeout;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::routing::{any, get};
use doldam_client::{Client, ClientConfig};
use doldam_runtime::http::{CONNECTIONS_MAX, Router};
use tokio::sync::{Mutex, OnceCell, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

pub use crate::alarms::{Alarm, Severity, alarms};
use crate::cluster::Snapshot;
use crate::error::HttpError;
use crate::guard::OwnNames;
use crate::metrics::Metrics;

/// Requests for files that are served at once. The other connections are for the page, and for monitors, who would take
/// the server for dead.
const FILE_REQUESTS_MAX: usize = CONNECTIONS_MAX - 16;
/// Files that are read and written at once.
const TRANSFERS_MAX: usize = 16;
/// How long a transfer waits for another one to end.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// What is kept of each file that is written, until enough datanodes have it.
const RETAINED_BYTES_MAX: u64 = 16 << 20;

/// A cluster over HTTP. Clones share everything.
#[derive(Clone)]
pub struct Web {
    shared: Arc<Shared>,
}

struct Shared {
    names: OwnNames,
    config: ClientConfig,
    namenodes: OnceLock<Vec<String>>,
    client: OnceCell<Client>,
    file_requests: Arc<Semaphore>,
    transfers: Arc<Semaphore>,
    snapshot: Mutex<Option<Snapshot>>,
    metrics: Metrics,
}

impl Web {
    /// Of a cluster that is still to be named, by [`serve`](Self::serve); until then requests are told to come again.
    ///
    /// Browsers may call this server by an address, a name that cannot be anybody else's, or by one of `names`.
    pub fn new(names: Vec<String>, mut config: ClientConfig) -> Self {
        config.retained_bytes_max = config.retained_bytes_max.min(RETAINED_BYTES_MAX);
        let shared = Shared {
            names: OwnNames::new(names),
            config,
            namenodes: OnceLock::new(),
            client: OnceCell::new(),
            file_requests: Arc::new(Semaphore::new(FILE_REQUESTS_MAX)),
            transfers: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            snapshot: Mutex::new(None),
            metrics: Metrics::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Serves the cluster of `namenodes`, each `HOST:PORT`, from now on. It is connected to when somebody asks.
    pub fn serve(&self, namenodes: Vec<String>) {
        // Named once, at the start.
        let _ = self.shared.namenodes.set(namenodes);
    }

    /// The paths, to be mounted at the root of a server, and what is counted there.
    pub fn router(&self) -> Router {
        let paths = axum::Router::new()
            .route("/files", any(files::answer))
            .route("/files/", any(files::answer))
            .route("/files/{*path}", any(files::answer))
            .route("/api/cluster", get(cluster::answer))
            .with_state(self.clone())
            .merge(page::routes());
        let registry = self.shared.metrics.registry(Arc::clone(&self.shared.transfers));
        Router { paths, registry: Arc::new(registry) }
    }

    /// Tells the cluster of what was given up half-way; see [`Client::wait_for_cleanup`]. For a server that is about to
    /// end.
    pub async fn settle(&self, within: Duration) {
        if let Some(client) = self.shared.client.get() {
            client.wait_for_cleanup(within).await;
        }
    }

    async fn client(&self) -> Result<&Client, HttpError> {
        let namenodes = self.shared.namenodes.get().ok_or_else(HttpError::starting)?;
        let connect = || {
            let builder = Client::builder().namenodes(namenodes.iter().cloned());
            builder.config(self.shared.config.clone()).connect()
        };
        Ok(self.shared.client.get_or_try_init(connect).await?)
    }

    /// A place among the requests for files. Nobody waits for one: that would take a connection.
    fn file_request(&self) -> Result<OwnedSemaphorePermit, HttpError> {
        let place = Arc::clone(&self.shared.file_requests).try_acquire_owned();
        place.map_err(|_| HttpError::busy(FILE_REQUESTS_MAX, "requests for files"))
    }

    /// A place among the transfers.
    async fn transfer(&self) -> Result<OwnedSemaphorePermit, HttpError> {
        let place = Arc::clone(&self.shared.transfers).acquire_owned();
        match timeout(TRANSFER_TIMEOUT, place).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) | Err(_) => Err(HttpError::busy(TRANSFERS_MAX, "transfers")),
        }
    }
}
