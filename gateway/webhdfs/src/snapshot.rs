//! Snapshots and their differences.

use axum::response::Response;
use doldam_hadoop::wire::{self, snapshot_diff_response::Entry};
use doldam_proto::path::SNAPSHOT_DIR;
use serde_json::{Value, json};

use crate::Call;
use crate::error::Error;
use crate::json::{empty, file_status, respond};

const NAME: &str = "snapshotname";
const OLD_NAME: &str = "oldsnapshotname";

pub(crate) async fn create(call: &Call<'_>) -> Result<Response, Error> {
    let name = call.parameters.text(NAME).map(str::to_owned);
    let request = wire::SnapshotRequest { path: call.path.clone(), name };
    let wire::PathResponse { path } = call.change("createSnapshot", request).await?;
    Ok(respond(json!({"Path": path})))
}

pub(crate) async fn delete(call: &Call<'_>) -> Result<Response, Error> {
    let name = Some(call.parameters.required(NAME)?.to_owned());
    let request = wire::SnapshotRequest { path: call.path.clone(), name };
    call.change("deleteSnapshot", request).await.map(empty)
}

pub(crate) async fn rename(call: &Call<'_>) -> Result<Response, Error> {
    let request = wire::SnapshotPairRequest {
        path: call.path.clone(),
        from: call.parameters.required(OLD_NAME)?.to_owned(),
        to: call.parameters.required(NAME)?.to_owned(),
    };
    call.change("renameSnapshot", request).await.map(empty)
}

/// Handles `GETSNAPSHOTDIFF`. A missing snapshot name means the directory's current state.
pub(crate) async fn diff(call: &Call<'_>) -> Result<Value, Error> {
    let [from, to] =
        [OLD_NAME, NAME].map(|name| call.parameters.text(name).unwrap_or_default().to_owned());
    let request = wire::SnapshotPairRequest { path: call.path.clone(), from, to };
    let wire::SnapshotDiffResponse { report } = call.read("getSnapshotDiffReport", request).await?;
    Ok(json!({"SnapshotDiffReport": {
        "diffList": report.entries.iter().map(difference).collect::<Value>(),
        "fromSnapshot": report.from,
        "snapshotRoot": report.root,
        "toSnapshot": report.to,
    }}))
}

fn difference(entry: &Entry) -> Value {
    let kind = match entry.label.as_str() {
        "+" => "CREATE",
        "-" => "DELETE",
        "R" => "RENAME",
        _ => "MODIFY",
    };
    let mut object = json!({"sourcePath": String::from_utf8_lossy(&entry.path), "type": kind});
    if let Some(target) = &entry.target {
        object["targetPath"] = String::from_utf8_lossy(target).into();
    }
    object
}

pub(crate) async fn list(call: &Call<'_>) -> Result<Value, Error> {
    let wire::SnapshotListingResponse { listing } =
        call.read("getSnapshotListing", call.path_request()).await?;
    let snapshots = listing.unwrap_or_default().snapshots.into_iter().map(|snapshot| {
        let root = String::from_utf8_lossy(&snapshot.root);
        let name = String::from_utf8_lossy(&snapshot.status.name);
        json!({
            "deletionStatus": if snapshot.deleted { "DELETED" } else { "ACTIVE" },
            "dirStatus": file_status(&snapshot.status),
            "fullPath": format!("{}/{SNAPSHOT_DIR}/{name}", root.trim_end_matches('/')),
            "snapshotID": snapshot.id,
        })
    });
    Ok(json!({"SnapshotList": snapshots.collect::<Value>()}))
}

pub(crate) async fn directories(call: &Call<'_>) -> Result<Value, Error> {
    let wire::SnapshottableResponse { listing } =
        call.read("getSnapshottableDirListing", wire::Empty {}).await?;
    let directories = listing.unwrap_or_default().directories.into_iter().map(|directory| {
        json!({
            "dirStatus": file_status(&directory.status),
            "parentFullPath": String::from_utf8_lossy(&directory.parent),
            "snapshotNumber": directory.snapshots,
            "snapshotQuota": directory.snapshots_max,
        })
    });
    Ok(json!({"SnapshottableDirectoryList": directories.collect::<Value>()}))
}
