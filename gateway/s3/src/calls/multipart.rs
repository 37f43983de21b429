//! Starts, lists and aborts multipart uploads. The namenode stores them, so any gateway can continue one.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::StatusCode;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use doldam_proto::object::{PARTS_MAX, etag};
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::{
    AbortUpload, Checksum, CreateUpload, ListPartsRequest, ListPartsResponse, ListUploadsRequest,
    ObjectName, UploadStatus, UploadWindow,
};
use tokio::time::{sleep, timeout};

use super::listing::Listing;
use super::upload::not_empty;
use super::{Call, Reply, empty, set};
use crate::checksum::{self, Requested};
use crate::error::{Code, S3Error};
use crate::xml::Document;

/// How long a part waits for the first one, and how often it checks.
const FIRST_PART_TIMEOUT: Duration = Duration::from_secs(1);
const FIRST_PART_INTERVAL: Duration = Duration::from_millis(20);
/// A part with a higher number or fewer bytes does not wait, because it is a small share of its object.
const WAITING_NUMBER_MAX: u32 = 32;
const WAITING_BYTES_MIN: u64 = 128 << 10;

/// The entries of a listing of uploads, by key and id. A common prefix has no id and no status.
type Uploads = BTreeMap<(String, String), Option<UploadStatus>>;

impl Call<'_> {
    /// Returns the upload that the request names. No upload has the empty id that stands for a malformed one.
    pub(super) fn upload_id(&self) -> Bytes {
        let text = self.query.get("uploadId").filter(|text| text.len() <= 64).unwrap_or_default();
        HEXLOWER.decode(text.as_bytes()).unwrap_or_default().into()
    }

    pub(super) fn part_number(&self) -> Result<Option<u32>, S3Error> {
        match self.query.number("partNumber")? {
            Some(number) if !(1..=PARTS_MAX).contains(&number) => {
                Err(Code::InvalidArgument
                    .because(format!("partNumber must be from 1 to {PARTS_MAX}")))
            }
            number => Ok(number),
        }
    }

    pub(super) async fn create_upload(&self) -> Reply {
        let object = self.new_object().await?;
        if self.name.key.ends_with('/') {
            return Err(not_empty());
        }
        let checksum =
            match (Requested::of(self.headers())?.algorithm, self.header(checksum::TYPE_HEADER)?) {
                (Some(algorithm), wanted) => Some(Checksum {
                    algorithm: algorithm.name().to_owned(),
                    value: Bytes::new(),
                    composite: algorithm.is_composite(wanted)?,
                }),
                (None, Some(_)) => {
                    return Err(Code::InvalidRequest
                        .because("a checksum type needs x-amz-checksum-algorithm"));
                }
                (None, None) => None,
            };
        let create = CreateUpload {
            attributes: Some(self.attributes().await?),
            checksum: checksum.clone(),
            canned: object.canned.into(),
            ..CreateUpload::default()
        };
        let id = self.client().change_object(object.name, Change::CreateUpload(create)).await?;
        let mut document = Document::new("InitiateMultipartUploadResult");
        document
            .field("Bucket", &self.bucket)
            .field("Key", &self.name.key)
            .field("UploadId", HEXLOWER.encode(&id));
        let mut response = document.into_response();
        if let Some(checksum) = checksum {
            set(&mut response, "x-amz-checksum-algorithm", &checksum.algorithm);
            set(&mut response, checksum::TYPE_HEADER, checksum::type_name(&checksum));
        }
        Ok(response)
    }

    pub(super) async fn abort_upload(&self) -> Reply {
        let abort = Change::AbortUpload(AbortUpload { upload_id: self.upload_id() });
        self.client().change_object(self.name.clone(), abort).await?;
        Ok(empty(StatusCode::NO_CONTENT))
    }

    pub(super) async fn parts_after(
        &self,
        start_after: u32,
        max_entries: u32,
    ) -> Result<ListPartsResponse, S3Error> {
        let request = ListPartsRequest {
            name: Some(self.name.clone()),
            upload_id: self.upload_id(),
            start_after,
            max_entries,
            ..ListPartsRequest::default()
        };
        Ok(self.client().list_parts(request).await?)
    }

    /// Briefly delays a part that has overtaken all others. It may be the short last one, whose offset follows only
    /// from the length of another part.
    pub(super) async fn await_first_part(&self, number: u32, length: u64) {
        if !(2..=WAITING_NUMBER_MAX).contains(&number) || length < WAITING_BYTES_MIN {
            return;
        }
        let is_early = |page: ListPartsResponse| page.upload.is_some_and(|it| it.awaits_part_bytes);
        let waiting = async {
            // An error is left for the creation of the part to report.
            while self.parts_after(PARTS_MAX, 1).await.is_ok_and(is_early) {
                sleep(FIRST_PART_INTERVAL).await;
            }
        };
        _ = timeout(FIRST_PART_TIMEOUT, waiting).await;
    }

    pub(super) async fn list_parts(&self) -> Reply {
        let after = self.query.number("part-number-marker")?.unwrap_or(0);
        let max = Listing::of(&self.query, "max-parts")?.max;
        let ListPartsResponse { upload, mut parts, more, .. } =
            self.parts_after(after, max.max(1)).await?;
        parts.truncate(max as usize);
        let upload = upload.unwrap_or_default();
        let last = parts.last().and_then(|last| last.part.as_ref());
        let mut document = Document::new("ListPartsResult");
        document.field("Bucket", &self.bucket).field("Key", &upload.key);
        describe(&mut document, &upload);
        document
            .field("PartNumberMarker", after)
            .field("NextPartNumberMarker", last.map_or(after, |last| last.number));
        document.field("MaxParts", max).field("IsTruncated", more && max > 0);
        for status in parts {
            let part = status.part.unwrap_or_default();
            let tag = part.tag.unwrap_or_default();
            document.element("Part", |entry| {
                entry
                    .field("PartNumber", part.number)
                    .time("LastModified", status.modified_ms)
                    .etag(&etag(&[], Some(&tag)));
                entry.field("Size", part.length).checksum(tag.checksum.as_ref(), 0);
            });
        }
        Ok(document.into_response())
    }

    pub(super) async fn list_uploads(&self) -> Reply {
        let listing = Listing::of(&self.query, "max-uploads")?;
        let marker = |name| self.query.get(name).unwrap_or_default();
        let (key_marker, id_marker) = (marker("key-marker"), marker("upload-id-marker"));
        let mut uploads = self.first_uploads(&listing, key_marker, id_marker).await?;
        let is_truncated =
            uploads.len() > listing.max as usize && uploads.pop_last().is_some() && listing.max > 0;
        let (next_key, next_id) =
            uploads.last_key_value().map_or(("", ""), |((key, id), _)| (key, id));
        let mut document = Document::new("ListMultipartUploadsResult");
        listing.describe(document.field("Bucket", &self.bucket), "MaxUploads", is_truncated);
        document.field("KeyMarker", listing.shown(key_marker)).field("UploadIdMarker", id_marker);
        document
            .field("NextKeyMarker", listing.shown(next_key))
            .field("NextUploadIdMarker", next_id);
        for upload in uploads.values().flatten() {
            document.element("Upload", |entry| {
                describe(
                    entry
                        .field("Key", listing.shown(&upload.key))
                        .time("Initiated", upload.created_ms),
                    upload,
                );
            });
        }
        for ((prefix, _), _) in uploads.iter().filter(|(_, upload)| upload.is_none()) {
            listing.add_prefix(&mut document, prefix);
        }
        Ok(document.into_response())
    }

    /// Returns the first entries after the markers, and one more than the page holds if there is one.
    ///
    /// The namenode may send further uploads, in any order, if they are not in its index of uploads.
    async fn first_uploads(
        &self,
        listing: &Listing<'_>,
        key_marker: &str,
        id_marker: &str,
    ) -> Result<Uploads, S3Error> {
        let name = ObjectName { bucket: self.name.bucket.clone(), key: listing.prefix.to_owned() };
        let window = UploadWindow {
            key_marker: key_marker.to_owned(),
            id_marker: HEXLOWER.decode(id_marker.as_bytes()).unwrap_or_default().into(),
            delimiter: listing.delimiter.to_owned(),
            entries: listing.max + 1,
        };
        let request =
            ListUploadsRequest { name: Some(name), window: Some(window), ..Default::default() };
        let (mut first, mut from) = (Uploads::new(), String::new());
        loop {
            let page =
                self.client().list_uploads(ListUploadsRequest { from, ..request.clone() }).await?;
            for upload in page.uploads {
                let rest = upload
                    .key
                    .strip_prefix(listing.prefix)
                    .filter(|_| !listing.delimiter.is_empty());
                let (name, upload) = match rest.and_then(|rest| rest.split_once(listing.delimiter))
                {
                    Some((group, _)) => {
                        (([listing.prefix, group, listing.delimiter].concat(), String::new()), None)
                    }
                    None => {
                        ((upload.key.clone(), HEXLOWER.encode(&upload.upload_id)), Some(upload))
                    }
                };
                if name.0.as_str() > key_marker
                    || (name.0 == key_marker
                        && !id_marker.is_empty()
                        && name.1.as_str() > id_marker)
                {
                    first.insert(name, upload);
                }
                if first.len() > listing.max as usize + 1 {
                    first.pop_last();
                }
            }
            if page.next.is_empty() {
                return Ok(first);
            }
            from = page.next;
        }
    }
}

fn describe(document: &mut Document, upload: &UploadStatus) {
    document
        .field("UploadId", HEXLOWER.encode(&upload.upload_id))
        .user("Initiator", &upload.owner)
        .user("Owner", &upload.owner);
    document.field("StorageClass", "STANDARD");
    if let Some(checksum) = &upload.checksum {
        document
            .field("ChecksumAlgorithm", &checksum.algorithm)
            .field("ChecksumType", checksum::type_name(checksum));
    }
}
