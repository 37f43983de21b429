//! `/api/cluster`: returns the cluster's status, its re-replication progress and its alarms in one response.

use std::time::Duration;

use crate::authentication::Caller;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use doldam_client::{ClusterStatus, RepairReport};
use serde::Serialize;
use tokio::time::Instant;

use crate::Web;
use crate::alarms::Alarm;
use crate::error::HttpError;

/// How long a response is cached, so that many viewers load the namenode no more than a single viewer.
const FRESH_FOR: Duration = Duration::from_millis(500);
/// The maximum number of blocks awaiting repair, and of running re-replications, that the response lists individually.
const ITEMS_MAX: u32 = 100;

/// The JSON body of the `/api/cluster` response.
#[derive(Debug, Serialize)]
struct ClusterState {
    /// The cluster status, as printed by `doldam admin report --json`.
    report: ClusterStatus,
    /// The re-replication status, as printed by `doldam admin repair --json`.
    repair: RepairReport,
    /// The current alarms, the most severe first.
    alarms: Vec<Alarm>,
}

/// A cached `/api/cluster` response.
pub(crate) struct Snapshot {
    taken: Instant,
    /// The response body, or the error. Errors are cached too: otherwise each queued request would wait for its own
    /// timeout in turn.
    json: Result<Bytes, HttpError>,
}

/// Responds to `GET /api/cluster`.
pub(crate) async fn answer(State(web): State<Web>, request: Parts) -> Result<Response, HttpError> {
    // Check here, because a cached response bypasses the namenode's own superuser check.
    if request.extensions.get::<Caller>().is_some_and(|caller| !caller.is_superuser) {
        let error = "only a superuser may see the state of the cluster";
        return Err(HttpError::new(StatusCode::FORBIDDEN, error, "ask an administrator"));
    }
    let mut snapshot = web.shared.snapshot.lock().await;
    let fresh = snapshot.as_ref().filter(|last| last.taken.elapsed() < FRESH_FOR);
    let json = if let Some(last) = fresh {
        last.json.clone()
    } else {
        let json = web.shared.outage.read(&web, Box::pin(state(&web, &request))).await;
        *snapshot = Some(Snapshot { taken: Instant::now(), json: json.clone() });
        json
    }?;
    Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
}

async fn state(web: &Web, request: &Parts) -> Result<Bytes, HttpError> {
    let client = web.client_for(request).await?;
    let (report, repair) =
        tokio::try_join!(client.cluster_status(), client.repair(ITEMS_MAX, ITEMS_MAX))?;
    web.shared.outage.remember(&report.group);
    let alarms = Alarm::for_cluster(&report, &repair);
    let json = serde_json::to_vec(&ClusterState { report, repair, alarms });
    let json = json.map_err(|why| {
        let next_step = "see the server's log, and report a bug";
        HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, why.to_string(), next_step)
    })?;
    Ok(json.into())
}
