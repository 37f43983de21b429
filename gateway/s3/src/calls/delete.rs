//! Deletes objects or their versions, one or many at a time.

use axum::body::Body;
use axum::http::StatusCode;
use doldam_proto::object::{ObjectPath, version_text};
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::version_command::Change as VersionChange;
use doldam_proto::wire::{Conditions, ObjectName, VersionOutcome};
use futures::{StreamExt, stream};

use super::{Call, Reply, empty, set};
use crate::conditions;
use crate::error::{Code, S3Error};
use crate::operation::Operation;
use crate::version::{self, DELETE_MARKER, VERSION_ID};
use crate::xml::Document;
use crate::xml::tree::{Element, malformed};

const KEYS_MAX: usize = 1000;
/// The number of a request's deletions that run concurrently, and so share a sync of the journal.
const CONCURRENT_KEYS: usize = 32;

type Deleted = Result<Option<VersionOutcome>, S3Error>;

impl Call<'_> {
    pub(super) async fn delete_object(&self) -> Reply {
        let conditions = conditions::of_change(self.headers())?;
        let mut response = empty(StatusCode::NO_CONTENT);
        if let Some(version) = self.delete(&self.name.key, self.version, conditions).await? {
            *response.headers_mut() = version::header(VERSION_ID, version.id, true);
            if version.is_marker {
                set(&mut response, DELETE_MARKER.as_str(), true);
            }
        }
        Ok(response)
    }

    /// Deletes one key or version. A missing one is an error only if the request expects a certain object.
    async fn delete(&self, key: &str, id: Option<u64>, conditions: Conditions) -> Deleted {
        let name = ObjectName { bucket: self.name.bucket.clone(), key: key.to_owned() };
        self.require_version(Operation::DeleteObject, &name, id)?;
        let must_exist = !conditions.if_match.is_empty();
        let deleting = async {
            self.check_readable(&name).await?;
            // A snapshot is read-only. Without this, its objects would count as missing, and so as deleted.
            if ObjectPath::of(&name)?.path.has_snapshot() {
                return Err(Code::AccessDenied.because("snapshots are read-only"));
            }
            let change = match version::stored(key, id)? {
                None => Change::Delete(conditions),
                id => self.version_command(&name, id, VersionChange::Delete(conditions))?,
            };
            Ok(self.client().delete_object(name.clone(), change).await?)
        };
        match deleting.await.map_err(|error| error.under(&self.gateway.options.root)) {
            Err(error)
                if matches!(error.code, Code::NoSuchKey | Code::NoSuchVersion) && !must_exist =>
            {
                Ok(None)
            }
            deleted => deleted,
        }
    }

    pub(super) async fn delete_objects(&self, body: &mut Body) -> Reply {
        let (request, _memory) = self.read_document(body, "Delete", false).await?;
        let request = request.ok_or_else(|| malformed("the body is empty"))?;
        request.only(&["Object", "Quiet"])?;
        let is_quiet =
            request.optional("Quiet")?.is_some_and(|it| it.trim().eq_ignore_ascii_case("true"));
        let objects: Vec<Named<'_>> =
            request.all("Object").map(Named::of).collect::<Result<_, _>>()?;
        if !(1..=KEYS_MAX).contains(&objects.len()) {
            return Err(malformed(format!("Delete needs 1 to {KEYS_MAX} objects")));
        }
        self.stat_bucket(&self.name).await?;
        let deletions: Vec<_> = objects.iter().map(|object| self.delete_named(object)).collect();
        let results: Vec<_> = stream::iter(deletions).buffered(CONCURRENT_KEYS).collect().await;
        let mut document = Document::new("DeleteResult");
        for (Named { key, version, .. }, result) in objects.iter().zip(results) {
            match result {
                Ok(_) if is_quiet => continue,
                Ok(outcome) => document.element("Deleted", |it| {
                    it.field("Key", key).optional("VersionId", *version);
                    if let Some(marker) = outcome.filter(|outcome| outcome.is_marker) {
                        it.field("DeleteMarker", true)
                            .field("DeleteMarkerVersionId", version_text(marker.id));
                    }
                }),
                Err(S3Error { code, message, .. }) => document.element("Error", |it| {
                    it.field("Key", key)
                        .optional("VersionId", *version)
                        .field("Code", format!("{code:?}"))
                        .field("Message", message);
                }),
            };
        }
        Ok(document.into_response())
    }

    async fn delete_named(&self, object: &Named<'_>) -> Deleted {
        let id = version::parse(object.version)?;
        let if_match = object.etag.map_or_default(conditions::etags);
        self.delete(object.key, id, Conditions { if_match, ..Conditions::default() }).await
    }
}

/// One object of a `DeleteObjects` request.
struct Named<'e> {
    key: &'e str,
    version: Option<&'e str>,
    etag: Option<&'e str>,
}

impl<'e> Named<'e> {
    fn of(element: &'e Element) -> Result<Self, S3Error> {
        element.only(&["Key", "VersionId", "ETag"])?;
        let version = element.optional("VersionId")?;
        Ok(Self { key: element.required("Key")?, version, etag: element.optional("ETag")? })
    }
}
