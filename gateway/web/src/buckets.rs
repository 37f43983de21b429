//! `/api/buckets` and `/api/uploads`: the directories that S3 clients see as buckets, and their unfinished uploads.

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;
use data_encoding::HEXLOWER;
use doldam_client::{Client, ClientError, FileStatus};
use doldam_proto::wire::ListUploadsRequest;
use futures::TryStreamExt;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::entry::Entry;
use crate::error::HttpError;
use crate::managed::visible;
use crate::selection::{LOOKUPS_MAX, Order, Page, PageOptions, Selection, number_key};
use crate::{Web, query};

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    /// The `--root` of the S3 gateways, which only they know.
    root: Option<String>,
    filter: String,
    after: String,
    limit: u32,
}

/// The status of a bucket, and those of its settings that the user may see.
#[derive(Debug, Serialize)]
pub(crate) struct Bucket {
    #[serde(flatten)]
    entry: Entry,
    public: bool,
    cors: bool,
    lifecycle_rules: Option<usize>,
}

/// An unfinished multipart upload, as in `doldam --json uploads ls`.
#[derive(Debug, Serialize)]
pub(crate) struct Unfinished {
    path: String,
    id: String,
    owner: String,
    created_ms: u64,
    bytes: u64,
}

/// Whether `name` follows the naming rules of Amazon's general purpose buckets.
pub fn is_bucket_name(name: &str) -> bool {
    let is_edge = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    (3..=63).contains(&name.len())
        && name.chars().all(|letter| is_edge(letter) || letter == '-' || letter == '.')
        && name.split('.').all(|label| label.starts_with(is_edge) && label.ends_with(is_edge))
        && name.parse::<std::net::Ipv4Addr>().is_err()
}

/// Responds to `GET /api/buckets`, in order of the names.
pub(crate) async fn list(
    State(web): State<Web>,
    parts: Parts,
) -> Result<Json<Page<Bucket>>, HttpError> {
    let Options { root, filter, after, limit } = query(&parts)?;
    let root = root.unwrap_or_else(|| "/".to_owned());
    let list = async {
        let mut selection = Selection::new(Order::Asc, &filter, &after, limit)?;
        let _turn = web.scan(&parts).await?;
        let client = web.client_for(&parts).await?;
        let mut entries = client.list(&root);
        while let Some(status) = entries.try_next().await? {
            if !status.is_dir() || !is_bucket_name(&status.path) {
                selection.count_scanned()?;
                continue;
            }
            let name = status.path.clone();
            let path = format!("{}/{name}", root.trim_end_matches('/'));
            let entry = Entry::from(FileStatus { path, ..status });
            let bucket = Bucket { entry, public: false, cors: false, lifecycle_rules: None };
            selection.offer((String::new(), name.clone()), &name, bucket)?;
        }
        let mut page = selection.finish();
        for chunk in page.entries.chunks_mut(LOOKUPS_MAX) {
            let lookups: Vec<_> = chunk.iter_mut().map(|it| add_settings(&client, it)).collect();
            try_join_all(lookups).await?;
        }
        Ok(Json(page))
    };
    web.shared.outage.read(&web, Box::pin(list)).await
}

async fn add_settings(client: &Client, bucket: &mut Bucket) -> Result<(), ClientError> {
    let settings = visible(client.bucket_settings(&bucket.entry.path).await)?.unwrap_or_default();
    bucket.public = settings.is_public == Some(true);
    bucket.cors = settings.cors.is_some_and(|rules| !rules.is_empty());
    bucket.lifecycle_rules = settings.lifecycle.map(|it| it.rules.len());
    Ok(())
}

/// Responds to `GET /api/uploads` with the uploads that the user may abort, oldest first.
pub(crate) async fn uploads(
    State(web): State<Web>,
    parts: Parts,
) -> Result<Json<Page<Unfinished>>, HttpError> {
    let PageOptions { filter, after, limit } = query(&parts)?;
    let list = async {
        let mut selection = Selection::new(Order::Asc, &filter, &after, limit)?;
        let _turn = web.scan(&parts).await?;
        let client = web.client_for(&parts).await?;
        let mut request = ListUploadsRequest { below: "/".to_owned(), ..Default::default() };
        loop {
            let page = client.list_uploads(request.clone()).await?;
            for upload in page.uploads {
                let path = format!("{}/{}", upload.bucket, upload.key);
                let entry = Unfinished {
                    path: path.clone(),
                    id: HEXLOWER.encode(&upload.upload_id),
                    owner: upload.owner,
                    created_ms: upload.created_ms,
                    bytes: upload.stored_bytes,
                };
                selection.offer((number_key(entry.created_ms), entry.id.clone()), &path, entry)?;
            }
            if page.next.is_empty() {
                return Ok(Json(selection.finish()));
            }
            request.from = page.next;
        }
    };
    web.shared.outage.read(&web, Box::pin(list)).await
}
