//! Stores the body of a request as an object, or as a part of one.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use doldam_client::Permissions;
use doldam_client::objects::{NewObject, ObjectWriter, StoredObject};
use doldam_proto::limits::{BLOCK_BYTES_MIN, NAME_BYTES_MAX};
use doldam_proto::object::{ObjectPath, etag};
use doldam_proto::path::SNAPSHOT_DIR;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::{
    ContentTag, CopySource, CreatePart, ObjectAttributes, ObjectEnd, PutMarker,
};

use super::acl::directory_mode;
use super::{Call, Reply, empty, set};
use crate::auth::Presigned;
use crate::checksum::{self, Algorithm, Requested};
use crate::conditions;
use crate::error::{Code, S3Error};
use crate::metadata::{Tags, encode_headers};
use crate::operation::Operation;
use crate::payload::Expected;
use crate::version::{self, VERSION_ID};

/// S3's limit on the length of a key. Longer paths that other clients have created can still be read.
const KEY_BYTES_MAX: usize = 1024;

/// An object or a part that was just stored.
pub(super) struct Stored {
    pub(super) tag: ContentTag,
    pub(super) modified_ms: u64,
    pub(super) version_id: u64,
}

impl Stored {
    pub(super) fn of(tag: ContentTag, object: &StoredObject) -> Self {
        Self { tag, modified_ms: object.status.modified_ms, version_id: object.version_id }
    }

    pub(super) fn version_header(&self) -> HeaderMap {
        version::header(VERSION_ID, self.version_id, false)
    }

    /// Returns the response to its upload.
    pub(super) fn response(&self) -> Response {
        let mut response = empty(StatusCode::OK);
        *response.headers_mut() = self.version_header();
        set(&mut response, "etag", format_args!("\"{}\"", etag(&[], Some(&self.tag))));
        if let Some(checksum) = &self.tag.checksum {
            set(&mut response, &checksum::header_name(checksum), checksum::value_text(checksum, 0));
            set(&mut response, checksum::TYPE_HEADER, checksum::type_name(checksum));
        }
        response
    }
}

impl Call<'_> {
    pub(super) async fn put_object(&self, body: &mut Body) -> Reply {
        let expected = self.expected_upload(body)?;
        Ok(self.store_object(body, expected).await?.response())
    }

    /// Stores `body` under the request's key.
    pub(super) async fn store_object(
        &self,
        body: &mut Body,
        expected: Expected,
    ) -> Result<Stored, S3Error> {
        let object = self.new_object().await?;
        let attributes = self.attributes().await?;
        if self.name.key.ends_with('/') {
            let (_, tag) =
                self.read_body(body, expected, 0).await.map_err(|error| match error.code {
                    Code::MaxMessageLengthExceeded => not_empty(),
                    _ => error,
                })?;
            self.put_marker(object, attributes).await?;
            return Ok(Stored { tag, modified_ms: 0, version_id: 0 });
        }
        if expected.length.is_some_and(|length| (1..=BLOCK_BYTES_MIN).contains(&length)) {
            let (bytes, tag) = self.read_body(body, expected, BLOCK_BYTES_MIN).await?;
            let end = ObjectEnd {
                tag: Some(tag.clone()),
                attributes: Some(attributes),
                ..ObjectEnd::default()
            };
            return Ok(Stored::of(tag, &self.client().put_object(&object, &bytes, end).await?));
        }
        let writer = self.client().create_object(&object, expected.length).await?;
        self.store(writer, body, expected, Some(attributes)).await
    }

    pub(super) async fn upload_part(&self, body: &mut Body) -> Reply {
        let mut expected = self.expected_upload(body)?;
        let writer = self.create_part(&mut expected, None).await?;
        Ok(self.store(writer, body, expected, None).await?.response())
    }

    fn expected_upload(&self, body: &Body) -> Result<Expected, S3Error> {
        if ["content-length", "transfer-encoding"]
            .iter()
            .all(|name| !self.headers().contains_key(*name))
        {
            return Err(Code::MissingContentLength.because("an upload needs a Content-Length"));
        }
        let mut expected = self.expected(body)?;
        if self.parts.extensions.get::<Presigned>().is_some()
            && expected.checksum.is_placeholder(&self.query)
        {
            // Its algorithm is only the SDK's default, and may differ from that of a multipart upload.
            expected.checksum = Requested::default();
        }
        Ok(expected)
    }

    /// Starts the part that the request names, and adds the checksum of its upload to `expected`.
    pub(super) async fn create_part(
        &self,
        expected: &mut Expected,
        source: Option<CopySource>,
    ) -> Result<ObjectWriter, S3Error> {
        let number = self
            .part_number()?
            .ok_or_else(|| Code::InvalidArgument.because("a part needs a partNumber"))?;
        let length = expected.length.filter(|_| !self.gateway.options.copy_parts).unwrap_or(0);
        self.await_first_part(number, length).await;
        let part = CreatePart {
            upload_id: self.upload_id(),
            number,
            length,
            source,
            ..CreatePart::default()
        };
        let (writer, checksum) = self.client().create_part(&self.name, part).await?;
        checksum
            .map(|checksum| expected.checksum.require(Algorithm::parse(&checksum.algorithm)?))
            .transpose()?;
        Ok(writer)
    }

    /// Writes a body, and stores it if it is as `expected`.
    pub(super) async fn store(
        &self,
        mut writer: ObjectWriter,
        body: &mut Body,
        expected: Expected,
        attributes: Option<ObjectAttributes>,
    ) -> Result<Stored, S3Error> {
        let verdict = expected.decode(body, &self.gateway.hashing_threads);
        let mut upload = self.receive(body);
        match verdict.after(upload.write_to(&mut writer.file, |_| {}).await) {
            Ok(tag) => {
                let object = writer
                    .close(ObjectEnd {
                        tag: Some(tag.clone()),
                        attributes,
                        adopted_parts: Vec::new(),
                    })
                    .await?;
                Ok(Stored::of(tag, &object))
            }
            Err(error) => {
                // Respond only afterwards, so that the client's next request finds no trace of this one.
                _ = writer.file.abandon().await; // It repeats the error if the write itself has failed.
                Err(error)
            }
        }
    }

    /// Creates the directory of a key that ends with a slash.
    pub(super) async fn put_marker(
        &self,
        object: NewObject,
        attributes: ObjectAttributes,
    ) -> Result<(), S3Error> {
        let chosen = directory_mode(object.canned);
        let permissions =
            chosen.unwrap_or(Permissions::OLD_DIRECTORY.with_umask(self.client().config().umask));
        let put = PutMarker {
            conditions: Some(object.conditions),
            attributes: Some(attributes),
            permissions: permissions.bits(),
            masked_bits: permissions.masked_bits(),
            canned: object.canned.into(),
        };
        self.client().change_object(object.name, Change::PutMarker(put)).await?;
        Ok(())
    }

    /// Returns the object that the request creates. Refuses a key that the tree cannot hold.
    pub(super) async fn new_object(&self) -> Result<NewObject, S3Error> {
        let key = &self.name.key;
        if key.len() > KEY_BYTES_MAX || key.split('/').any(|name| name.len() > NAME_BYTES_MAX) {
            return Err(Code::KeyTooLongError.because(format!(
                "a key may have {KEY_BYTES_MAX} bytes, and {NAME_BYTES_MAX} between slashes"
            )));
        }
        if ObjectPath::of(&self.name)?.path.has_snapshot() {
            return Err(Code::InvalidArgument.because(format!(
                "{SNAPSHOT_DIR} is reserved for snapshots, which are read-only"
            )));
        }
        let canned = self.canned_acl().await?;
        let conditions = conditions::of_change(self.headers())?;
        Ok(NewObject {
            name: self.name.clone(),
            conditions,
            permissions: None,
            canned,
            source: None,
        })
    }

    /// Returns the headers, the user metadata, the tags and the lock that the request gives its object.
    pub(super) async fn attributes(&self) -> Result<ObjectAttributes, S3Error> {
        let headers = encode_headers(self.headers())?;
        let tags = Tags::of_header(self.headers())?.encode();
        if !tags.is_empty() {
            self.require(Operation::PutObjectTagging, &self.name)?;
        }
        let lock = self.requested_lock().await?;
        Ok(ObjectAttributes { headers, tags, lock, ..ObjectAttributes::default() })
    }
}

pub(super) fn not_empty() -> S3Error {
    Code::InvalidArgument.because("a key that ends with a slash is a directory, and must be empty")
}
