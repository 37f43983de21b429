//! The three listings of a bucket's keys. They differ only in the names of their parameters and elements.

use std::borrow::Cow;

use data_encoding::BASE64URL_NOPAD;
use doldam_proto::limits::LIST_ENTRIES_MAX;
use doldam_proto::object::version_text;
use doldam_proto::wire::{ListKeysRequest, ListKeysResponse, ObjectName, ObjectStatus};

use super::{Call, Reply};
use crate::error::{Code, S3Error};
use crate::operation::Operation;
use crate::request::{Query, encode_path};
use crate::scope::Scope;
use crate::version;
use crate::xml::Document;

/// The parameters that all listings have.
pub(super) struct Listing<'q> {
    pub(super) prefix: &'q str,
    pub(super) delimiter: &'q str,
    pub(super) max: u32,
    is_encoded: bool,
}

impl<'q> Listing<'q> {
    /// Reads the parameters. `max` is the name of the one that limits the page.
    pub(super) fn of(query: &'q Query, max: &str) -> Result<Self, S3Error> {
        let is_encoded = match query.get("encoding-type") {
            None => false,
            Some("url") => true,
            Some(other) => {
                return Err(Code::InvalidArgument
                    .because(format!("invalid encoding-type {other:?}; only url exists")));
            }
        };
        let text = |name| query.get(name).unwrap_or_default();
        let max = query.number::<u32>(max)?.unwrap_or(LIST_ENTRIES_MAX).min(LIST_ENTRIES_MAX);
        Ok(Self { prefix: text("prefix"), delimiter: text("delimiter"), max, is_encoded })
    }

    /// Returns a key as the client wants it in the response.
    pub(super) fn shown<'k>(&self, key: &'k str) -> Cow<'k, str> {
        if self.is_encoded { encode_path(key).into() } else { key.into() }
    }

    /// Repeats the parameters in the response.
    pub(super) fn describe(&self, document: &mut Document, max: &str, is_truncated: bool) {
        document
            .field("Prefix", self.shown(self.prefix))
            .field(max, self.max)
            .field("IsTruncated", is_truncated);
        document.optional(
            "Delimiter",
            (!self.delimiter.is_empty()).then(|| self.shown(self.delimiter)),
        );
        document.optional("EncodingType", self.is_encoded.then_some("url"));
    }

    fn add_object(
        &self,
        document: &mut Document,
        object: &ObjectStatus,
        is_version: bool,
        has_owner: bool,
    ) {
        let name = match (is_version, object.is_delete_marker) {
            (false, _) => "Contents",
            (true, false) => "Version",
            (true, true) => "DeleteMarker",
        };
        document.element(name, |entry| {
            entry.field("Key", self.shown(&object.key));
            if is_version {
                entry.field("VersionId", version_text(object.version_id));
                entry.field("IsLatest", !object.is_noncurrent);
            }
            // The time has whole seconds, like `Last-Modified`. Clients compare the two.
            entry.time("LastModified", object.modified_ms / 1000 * 1000);
            if !object.is_delete_marker {
                entry.etag(&object.etag).field("Size", object.length);
            }
            if has_owner {
                entry.user("Owner", &object.owner);
            }
            entry.optional("StorageClass", (!object.is_delete_marker).then_some("STANDARD"));
        });
    }

    pub(super) fn add_prefix(&self, document: &mut Document, prefix: &str) {
        document.element("CommonPrefixes", |group| _ = group.field("Prefix", self.shown(prefix)));
    }
}

impl Call<'_> {
    pub(super) async fn list_objects(&self, operation: Operation) -> Reply {
        let listing = Listing::of(&self.query, "max-keys")?;
        let (after, token) = (self.start_after(operation)?, self.query.get("continuation-token"));
        let has_versions = operation == Operation::ListObjectVersions;
        let marker =
            self.query.get("version-id-marker").filter(|it| has_versions && !it.is_empty());
        let first = ListKeysRequest {
            name: Some(ObjectName {
                bucket: self.name.bucket.clone(),
                key: listing.prefix.to_owned(),
            }),
            delimiter: listing.delimiter.to_owned(),
            start_after: after.clone(),
            max_entries: listing.max,
            with_versions: has_versions,
            after_version: version::parse(marker)?,
        };
        let ListKeysResponse { entries, more } = self.keys(first).await?;
        let last = entries.last().filter(|_| more);
        let next = last.map(|last| last.key.as_str());
        let mut document =
            Document::new(if has_versions { "ListVersionsResult" } else { "ListBucketResult" });
        listing.describe(document.field("Name", &self.bucket), "MaxKeys", more);
        match operation {
            Operation::ListObjectsV2 => {
                document.field("KeyCount", entries.len()).optional("ContinuationToken", token);
                document.optional(
                    "NextContinuationToken",
                    next.map(|key| BASE64URL_NOPAD.encode(key.as_bytes())),
                );
                document.optional(
                    "StartAfter",
                    self.query.get("start-after").map(|key| listing.shown(key)),
                );
            }
            Operation::ListObjectVersions => {
                document
                    .field("KeyMarker", listing.shown(&after))
                    .field("VersionIdMarker", marker.unwrap_or_default());
                document.optional("NextKeyMarker", next.map(|key| listing.shown(key)));
                document.optional(
                    "NextVersionIdMarker",
                    last.map(|last| version_text(last.version_id)),
                );
            }
            _ => {
                _ = document
                    .field("Marker", listing.shown(&after))
                    .optional("NextMarker", next.map(|key| listing.shown(key)));
            }
        }
        let wants_owners = operation != Operation::ListObjectsV2
            || self.query.get("fetch-owner").is_some_and(|it| it.eq_ignore_ascii_case("true"));
        let has_owners = wants_owners && !matches!(self.user.scope, Scope::Public);
        for object in entries.iter().filter(|entry| !entry.is_prefix) {
            listing.add_object(&mut document, object, has_versions, has_owners);
        }
        for entry in entries.iter().filter(|entry| entry.is_prefix) {
            listing.add_prefix(&mut document, &entry.key);
        }
        Ok(document.into_response())
    }

    fn start_after(&self, operation: Operation) -> Result<String, S3Error> {
        let parameter = match (
            operation,
            self.query.get("continuation-token").filter(|token| !token.is_empty()),
        ) {
            (Operation::ListObjectsV2, Some(token)) => {
                let key = BASE64URL_NOPAD
                    .decode(token.as_bytes())
                    .ok()
                    .and_then(|key| String::from_utf8(key).ok());
                return key
                    .ok_or_else(|| Code::InvalidArgument.because("invalid continuation-token"));
            }
            (Operation::ListObjectsV2, None) => "start-after",
            (Operation::ListObjectVersions, _) => "key-marker",
            _ => "marker",
        };
        Ok(self.query.get(parameter).unwrap_or_default().to_owned())
    }

    /// Returns a full page. Some clients take a short one for the last.
    async fn keys(&self, first: ListKeysRequest) -> Result<ListKeysResponse, S3Error> {
        let max = first.max_entries;
        let mut page = ListKeysResponse { entries: Vec::new(), more: max > 0 };
        if max == 0 {
            self.stat_bucket(&self.name).await?;
        }
        while page.more && page.entries.len() < max as usize {
            let mut request = first.clone();
            if let Some(last) = page.entries.last() {
                request.start_after.clone_from(&last.key);
                request.after_version = Some(last.version_id);
                request.max_entries -= page.entries.len() as u32;
            }
            let ListKeysResponse { mut entries, more } = self.client().list_keys(request).await?;
            page.entries.append(&mut entries);
            page.more = more;
        }
        Ok(page)
    }
}
