//! `/api/cluster`: the state of the cluster and what is to be said about it, in one answer.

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

/// How long an answer is given again: many viewers cost the namenode no more than one.
const FRESH_FOR: Duration = Duration::from_millis(500);
/// Waiting blocks and running copies that are told one by one.
const ITEMS_MAX: u32 = 100;

/// The answer.
#[derive(Debug, Serialize)]
struct ClusterState {
    /// As `doldam admin report --json`.
    report: ClusterStatus,
    /// As `doldam admin repair --json`.
    repair: RepairReport,
    /// What needs attention, the worst first.
    alarms: Vec<Alarm>,
}

/// An answer that may be given again.
pub(crate) struct Snapshot {
    taken: Instant,
    /// Errors are reused too: otherwise each waiting request would wait for its own timeout in turn.
    json: Result<Bytes, HttpError>,
}

/// Answers `GET /api/cluster`.
pub(crate) async fn answer(State(web): State<Web>, request: Parts) -> Result<Response, HttpError> {
    // The namenode would refuse too, but the response may come from the snapshot.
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
