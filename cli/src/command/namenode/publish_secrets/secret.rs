//! Reads and conditionally updates one Kubernetes Secret. Errors never quote a response, which may repeat its data.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use doldam_proto::id::ClusterId;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::plan::{Data, check_owner};
use crate::kubernetes::Api;

/// One version of a Secret.
pub(super) struct Secret {
    pub(super) name: String,
    pub(super) data: Data,
    version: String,
}

impl Secret {
    /// Reads the Secret, which must be empty or belong to `cluster`.
    pub(super) async fn get(api: &Api, name: String, cluster: ClusterId) -> Result<Self, String> {
        let object = call(api, Method::GET, &name, "", None).await?;
        let malformed = || format!("the API server sent a malformed Secret {name}");
        // An empty version would make the update unconditional.
        let version = object["metadata"]["resourceVersion"].as_str().filter(|it| !it.is_empty());
        let version = version.ok_or_else(malformed)?.to_owned();
        let mut data = Data::new();
        for (key, value) in object["data"].as_object().into_iter().flatten() {
            let text = value.as_str().unwrap_or_default();
            let bytes = BASE64.decode(text.as_bytes()).map_err(|_| malformed())?;
            if !bytes.is_empty() {
                data.insert(key.clone(), bytes);
            }
        }
        check_owner(&data, cluster).map_err(|why| {
            format!(
                "the Secret {name} {why}; check that this namenode has the right volume. Otherwise, save the Secret, \
                 whose cluster key backups need, and empty it"
            )
        })?;
        Ok(Self { name, data, version })
    }

    /// Sets the entries `changes`, unless the Secret has changed since it was read.
    pub(super) async fn patch(&self, api: &Api, changes: &Data) -> Result<(), String> {
        self.send(api, changes, "").await
    }

    /// Fails if the API server would refuse to change the entry `key`. It changes nothing.
    pub(super) async fn check_writable(&self, api: &Api, key: &str) -> Result<(), String> {
        self.send(api, &Data::from([(key.to_owned(), b"dry run".to_vec())]), "?dryRun=All").await
    }

    async fn send(&self, api: &Api, changes: &Data, query: &str) -> Result<(), String> {
        let data: BTreeMap<&String, String> =
            changes.iter().map(|(key, value)| (key, BASE64.encode(value))).collect();
        let patch = json!({ "metadata": { "resourceVersion": self.version }, "data": data });
        call(api, Method::PATCH, &self.name, query, Some(&patch)).await.map(drop)
    }
}

async fn call(
    api: &Api,
    method: Method,
    name: &str,
    query: &str,
    body: Option<&Value>,
) -> Result<Value, String> {
    let failed = format!("cannot {} the Secret {name}", method.as_str().to_lowercase());
    let path = format!("/api/v1/namespaces/{}/secrets/{name}{query}", api.namespace());
    let (status, object) =
        api.request(method, &path, body).await.map_err(|cause| format!("{failed}: {cause}"))?;
    let advice = match status {
        StatusCode::OK => return Ok(object),
        StatusCode::CONFLICT => "another publisher was faster, which is harmless",
        StatusCode::NOT_FOUND => "create it without data",
        StatusCode::UNAUTHORIZED => "check the service account's token",
        StatusCode::FORBIDDEN => "allow the service account to get and patch it",
        StatusCode::UNPROCESSABLE_ENTITY => "check that it is not immutable",
        _ => "see the API server's log",
    };
    Err(format!("{failed}: {status}; {advice}"))
}
