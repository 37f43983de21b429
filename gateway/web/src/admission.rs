//! Divides the server's connections and memory between its users, and closes the connections of disabled users.
//!
//! Every request counts towards its user's share until its response is sent. A transfer needs large buffers only to be
//! fast. Without them it continues in small steps, so no transfer waits for the client of another. On an open cluster,
//! all file requests count for one user, which leaves the web UI usable.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use axum::http::request::Parts;
use doldam_client::{Client, ClientError};
use doldam_proto::account::NOBODY;
use doldam_runtime::descriptors::Budget;
use doldam_runtime::http::Hangup;
use doldam_runtime::shares::{Holder, Share, Shares};
use doldam_runtime::tasks::spawn_detached;
use tokio::time::{sleep, timeout};

use crate::Web;
use crate::authentication::Caller;
use crate::error::HttpError;

/// The MiB of large buffers that all transfers share.
const BUFFERS_MIB: usize = 320;
/// The MiB of buffers that an upload at full speed needs.
pub(crate) const UPLOAD_MIB: usize = 18;
/// The same for a download.
pub(crate) const DOWNLOAD_MIB: usize = 4;
/// The MiB of frames that connections send without copying them. A paused download cannot release these.
const LENT_FRAMES_MIB: usize = 32;
/// The maximum number of concurrent reads for downloads without large buffers.
const SMALL_READS_MAX: usize = 32;
/// The maximum number of sorted or filtered listings that are computed concurrently. Each reads a whole directory from
/// the namenode.
const SCANS_MAX: usize = 4;
/// The maximum number of copies and checksums that are computed concurrently.
const JOBS_MAX: usize = 16;
/// How long a directory scan or a copy waits for its turn.
pub(crate) const TURN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the access key of a running request is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Limits {
    requests: Shares,
    pub(crate) buffers: Shares,
    pub(crate) lent_frames: Shares,
    pub(crate) small_reads: Shares,
    scans: Shares,
    jobs: Shares,
    /// The running requests of each access key, by its hash. A task checks the key while it has an entry.
    running: Mutex<BTreeMap<[u8; 32], Vec<Weak<Running>>>>,
}

impl Default for Limits {
    fn default() -> Self {
        // The remaining connections serve monitoring, which would otherwise report a busy server as down.
        let connections = Budget::of_server().gateway_connections();
        let reserve = (connections / 8).max(16).min(connections / 2);
        Self {
            requests: Shares::new(connections - reserve),
            buffers: Shares::new(BUFFERS_MIB),
            lent_frames: Shares::new(LENT_FRAMES_MIB),
            small_reads: Shares::new(SMALL_READS_MAX),
            scans: Shares::new(SCANS_MAX),
            jobs: Shares::new(JOBS_MAX),
            running: Mutex::default(),
        }
    }
}

impl Limits {
    fn running(&self) -> MutexGuard<'_, BTreeMap<[u8; 32], Vec<Weak<Running>>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An admitted request. An `Arc` of it is a request extension, and then part of the response's body.
#[derive(Debug)]
pub(crate) struct Running {
    hangup: Hangup,
    _share: Share,
}

/// The extension of a request that was refused because its user has too many.
#[derive(Debug, Clone, Copy)]
pub struct BeyondShare;

/// Returns the account that `request` is charged to. A protocol can choose it by adding a [`Holder`] as an extension.
pub fn holder(request: &Parts) -> Holder {
    if let Some(holder) = request.extensions.get::<Holder>() {
        return holder.clone();
    }
    match request.extensions.get::<Caller>() {
        Some(caller) if !caller.is_superuser => Holder::User(caller.key.user.as_str().into()),
        None if !request.uri.path().starts_with("/api/") => Holder::User(NOBODY.into()),
        Some(_) | None => Holder::Privileged,
    }
}

impl Web {
    /// Counts an authenticated request, or refuses it immediately. Waiting would occupy a connection.
    pub(crate) fn admit(&self, request: &mut Parts) -> Result<(), HttpError> {
        let limits = &self.shared.limits;
        let Some(share) = limits.requests.try_take(&holder(request), 1) else {
            request.extensions.insert(BeyondShare);
            return Err(HttpError::busy("requests"));
        };
        let running = Arc::new(Running {
            hangup: request.extensions.get().cloned().unwrap_or_default(),
            _share: share,
        });
        if let Some(Caller { key, client, .. }) = request.extensions.get() {
            let (hash, mut all) = (*key.secret.hash().as_bytes(), limits.running());
            let watch = || {
                drop(spawn_detached("recheck key", self.clone().watch_key(hash, client.clone())));
                Vec::new()
            };
            all.entry(hash).or_insert_with(watch).push(Arc::downgrade(&running));
        }
        request.extensions.insert(running);
        Ok(())
    }

    /// Closes the connections of a key's running requests once the namenode refuses that key.
    async fn watch_key(self, hash: [u8; 32], client: Client) {
        let mut is_refused = false;
        loop {
            if !is_refused {
                sleep(RECHECK_INTERVAL).await;
            }
            {
                let mut all = self.shared.limits.running();
                let requests = all.entry(hash).or_default();
                if is_refused {
                    requests
                        .drain(..)
                        .filter_map(|it| it.upgrade())
                        .for_each(|it| it.hangup.close());
                }
                requests.retain(|request| request.strong_count() > 0);
                if requests.is_empty() {
                    all.remove(&hash);
                    return;
                }
            }
            is_refused =
                matches!(client.who_am_i().await, Err(ClientError::Unauthenticated { .. }));
        }
    }

    /// Waits for the turn of `request` to scan a whole directory.
    pub(crate) async fn scan(&self, request: &Parts) -> Result<Share, HttpError> {
        let turn = timeout(TURN_TIMEOUT, self.shared.limits.scans.take(&holder(request), 1)).await;
        turn.map_err(|_elapsed| HttpError::busy("sorted listings"))
    }

    /// Waits for the turn of `request` to do work that does not wait for the client, such as a copy or a checksum.
    ///
    /// # Errors
    ///
    /// Returns status 503 if the turn does not come `within` the timeout.
    pub fn job(
        &self,
        request: &Parts,
        within: Duration,
    ) -> impl Future<Output = Result<Share, HttpError>> + use<> {
        let (jobs, holder) = (self.shared.limits.jobs.clone(), holder(request));
        async move {
            timeout(within, jobs.take(&holder, 1))
                .await
                .map_err(|_elapsed| HttpError::busy("copies and checksums"))
        }
    }
}
