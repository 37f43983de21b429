//! The handlers of S3's operations, and what they share.

mod acl;
mod buckets;
mod complete;
mod copy;
mod delete;
mod download;
mod encryption;
mod keep_alive;
mod listing;
mod missing;
mod multipart;
mod post;
mod rules;
mod tagging;
mod upload;
mod versioning;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use doldam_client::Client;
use doldam_proto::object::ObjectPath;
use doldam_proto::wire::{ContentTag, ObjectInfo, ObjectName};
use doldam_runtime::shares::Share;
use doldam_web::gateway::{Upload, holder};

use self::encryption::Encryption;
use crate::Gateway;
use crate::auth::User;
use crate::checksum::Requested;
use crate::error::{Code, S3Error};
use crate::form::Form;
use crate::operation::Operation;
use crate::payload::Expected;
use crate::request::{Query, Request, check_bucket_name, text};
use crate::version;
use crate::xml::tree::Element;

/// The time in which a client must send each 64 KiB of a body.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The most bytes of an XML body.
const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
/// The memory that an XML body and its tree take, as a multiple of the body's length.
const DOCUMENT_MEMORY_FACTOR: u64 = 4;

type Reply = Result<Response, S3Error>;

/// One authenticated request.
pub(crate) struct Call<'a> {
    gateway: &'a Arc<Gateway>,
    parts: &'a Parts,
    query: Query,
    /// The bucket's name. `name` has its path.
    bucket: String,
    name: ObjectName,
    /// The version that the request names.
    version: Option<u64>,
    user: User,
    id: &'a str,
}

impl<'a> Call<'a> {
    pub(crate) fn new(
        gateway: &'a Arc<Gateway>,
        parts: &'a Parts,
        request: Request,
        user: User,
        id: &'a str,
    ) -> Result<Self, S3Error> {
        let Request { bucket, key, query, .. } = request;
        let name = if bucket.is_empty() {
            ObjectName::default()
        } else {
            gateway.name_of(&bucket, key)?
        };
        let version = version::parse(query.get("versionId"))?;
        Ok(Self { gateway, parts, query, bucket, name, version, user, id })
    }

    pub(crate) async fn run(
        self,
        operation: Operation,
        form: Option<Form>,
        body: &mut Body,
    ) -> Reply {
        self.admit(operation)?;
        self.check_owner("x-amz-expected-bucket-owner", &self.name).await?;
        let encryption = Encryption::of(&self);
        encryption.admit(&self)?;
        Ok(encryption.report(operation, self.dispatch(operation, form, body).await?))
    }

    async fn dispatch(self, operation: Operation, form: Option<Form>, body: &mut Body) -> Reply {
        match operation {
            Operation::ListBuckets => self.list_buckets().await,
            Operation::CreateBucket => self.create_bucket(body).await,
            Operation::HeadBucket | Operation::GetBucketLocation => {
                self.describe_bucket(operation).await
            }
            Operation::GetBucketVersioning => self.get_versioning().await,
            Operation::PutBucketVersioning => Box::pin(self.set_versioning(body)).await,
            Operation::GetObjectLockConfiguration => self.get_lock_configuration().await,
            Operation::PutObjectLockConfiguration => {
                Box::pin(self.set_lock_configuration(body)).await
            }
            Operation::DeleteBucket => self.delete_bucket().await,
            Operation::ListObjects | Operation::ListObjectsV2 | Operation::ListObjectVersions => {
                self.list_objects(operation).await
            }
            Operation::PutObject => self.put_object(body).await,
            Operation::CopyObject => Box::pin(self.copy_object()).await,
            Operation::GetObject => self.get_object(true).await,
            Operation::HeadObject => self.get_object(false).await,
            Operation::GetObjectAttributes => self.get_attributes().await,
            Operation::DeleteObject => self.delete_object().await,
            Operation::DeleteObjects => self.delete_objects(body).await,
            Operation::GetBucketTagging | Operation::GetObjectTagging => self.get_tags().await,
            Operation::PutBucketTagging | Operation::PutObjectTagging => {
                self.set_tags(Some(body)).await
            }
            Operation::DeleteBucketTagging | Operation::DeleteObjectTagging => {
                self.set_tags(None).await
            }
            Operation::CreateMultipartUpload => self.create_upload().await,
            Operation::UploadPart => self.upload_part(body).await,
            Operation::UploadPartCopy => Box::pin(self.copy_part()).await,
            Operation::CompleteMultipartUpload => Box::pin(self.complete_upload(body)).await,
            Operation::AbortMultipartUpload => self.abort_upload().await,
            Operation::ListParts => self.list_parts().await,
            Operation::ListMultipartUploads => self.list_uploads().await,
            Operation::GetBucketAcl | Operation::GetObjectAcl => Box::pin(self.get_acl()).await,
            Operation::PutBucketAcl | Operation::PutObjectAcl => Box::pin(self.set_acl(body)).await,
            Operation::GetBucketCors => self.get_cors().await,
            Operation::PutBucketCors => Box::pin(self.set_cors(Some(body))).await,
            Operation::DeleteBucketCors => Box::pin(self.set_cors(None)).await,
            Operation::GetBucketLifecycle => self.get_lifecycle().await,
            Operation::PutBucketLifecycle => Box::pin(self.set_lifecycle(Some(body))).await,
            Operation::DeleteBucketLifecycle => Box::pin(self.set_lifecycle(None)).await,
            Operation::GetBucketEncryption
            | Operation::PutBucketEncryption
            | Operation::DeleteBucketEncryption => {
                Box::pin(Encryption::of(&self).configure(&self, operation, body)).await
            }
            Operation::GetBucketPolicy | Operation::GetBucketPolicyStatus => {
                Box::pin(self.get_policy(operation)).await
            }
            Operation::GetObjectRetention | Operation::GetObjectLegalHold => {
                Box::pin(self.get_lock(operation)).await
            }
            Operation::PutObjectRetention | Operation::PutObjectLegalHold => {
                Box::pin(self.set_lock(operation, body)).await
            }
            Operation::PostObject | Operation::Preflight | Operation::AssumeRole => match form {
                Some(form) => Box::pin(self.post_object(form, body)).await,
                None => Err(Code::InvalidRequest.because("the request is not a form")),
            },
            missing => Box::pin(self.get_missing(missing)).await,
        }
    }

    fn admit(&self, operation: Operation) -> Result<(), S3Error> {
        match self.version {
            _ if operation.takes_version() => {
                self.require_version(operation, &self.name, self.version)
            }
            None | Some(0) => self.require(operation, &self.name),
            Some(_) => {
                Err(Code::InvalidArgument
                    .because(format!("{} takes no versionId", operation.name())))
            }
        }
    }

    /// Like [`require`](Self::require), for a request that may name a `version`.
    fn require_version(
        &self,
        operation: Operation,
        name: &ObjectName,
        version: Option<u64>,
    ) -> Result<(), S3Error> {
        match version {
            Some(_) => self.user.scope.check_version(operation, name),
            None => self.require(operation, name),
        }
    }

    /// Checks that the scope of the request's credentials allows `operation` on `name`.
    fn require(&self, operation: Operation, name: &ObjectName) -> Result<(), S3Error> {
        self.user.scope.check(operation, name, self.query.get("prefix").unwrap_or_default())
    }

    fn client(&self) -> &Client {
        &self.user.client
    }

    fn headers(&self) -> &HeaderMap {
        &self.parts.headers
    }

    fn header(&self, name: &str) -> Result<Option<&str>, S3Error> {
        text(self.headers(), name)
    }

    /// Describes the bucket of `name`.
    async fn stat_bucket(&self, name: &ObjectName) -> Result<ObjectInfo, S3Error> {
        Ok(self
            .client()
            .stat_object(ObjectName { bucket: name.bucket.clone(), key: String::new() }, false)
            .await?)
    }

    async fn bucket_owner(&self, name: &ObjectName) -> Result<String, S3Error> {
        Ok(self.stat_bucket(name).await?.status.unwrap_or_default().owner)
    }

    /// Checks that the bucket of `name` belongs to the user that the `header` names, if the request has it.
    async fn check_owner(&self, header: &str, name: &ObjectName) -> Result<(), S3Error> {
        match self.header(header)? {
            Some(_) if matches!(self.user.scope, crate::scope::Scope::Public) => {
                Err(Code::AccessDenied.because("anonymous clients may not test a bucket's owner"))
            }
            Some(expected) if self.bucket_owner(name).await? != expected => {
                Err(Code::AccessDenied
                    .because(format!("the bucket does not belong to {expected:?}")))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Fails with `NoSuchKey` if the tree cannot hold the key of `name`, because no such object can exist.
    async fn check_readable(&self, name: &ObjectName) -> Result<(), S3Error> {
        let Err(invalid) = ObjectPath::of(name) else { return Ok(()) };
        self.stat_bucket(name).await?;
        Err(Code::NoSuchKey.because(invalid.to_string()))
    }

    fn expected(&self, body: &Body) -> Result<Expected, S3Error> {
        Expected::of(self.headers(), body, self.user.signer.clone())
    }

    fn receive<'b>(&'b self, body: &'b mut Body) -> Upload<'b> {
        Upload::new(&self.gateway.web, self.parts, body, BODY_TIMEOUT)
    }

    /// Reads and verifies a body of at most `max` bytes.
    async fn read_body(
        &self,
        body: &mut Body,
        expected: Expected,
        max: u64,
    ) -> Result<(Bytes, ContentTag), S3Error> {
        let too_long = || {
            Code::MaxMessageLengthExceeded
                .because(format!("the body exceeds the limit of {max} bytes"))
        };
        let verdict = expected.decode(body, &self.gateway.hashing_threads);
        let (mut upload, mut all) = (self.receive(body), BytesMut::new());
        let reading = async {
            while let Some(bytes) = upload.receive().await? {
                if (all.len() + bytes.len()) as u64 > max {
                    return Err(too_long());
                }
                all.extend_from_slice(&bytes);
            }
            Ok(())
        };
        let tag = verdict.after(reading.await)?;
        Ok((all.freeze(), tag))
    }

    /// Reads an XML body with this `root`. Returns `None` if it is empty. The share accounts for its memory.
    ///
    /// The checksum headers apply to the body, unless they describe the object.
    async fn read_document(
        &self,
        body: &mut Body,
        root: &str,
        is_checksum_of_object: bool,
    ) -> Result<(Option<Element>, Share), S3Error> {
        let mut expected = self.expected(body)?;
        if is_checksum_of_object {
            expected.checksum = Requested::default();
        }
        let length = expected.length.unwrap_or(DOCUMENT_BYTES_MAX);
        if length > DOCUMENT_BYTES_MAX {
            return Err(Code::MaxMessageLengthExceeded
                .because(format!("the body exceeds the limit of {DOCUMENT_BYTES_MAX} bytes")));
        }
        let kib = (length * DOCUMENT_MEMORY_FACTOR).div_ceil(1024) as usize;
        let share = self.gateway.documents.try_take(&holder(self.parts), kib);
        let share = share.ok_or_else(|| {
            Code::SlowDown.because("the gateway is reading too many XML bodies of this user")
        })?;
        let (bytes, _) = self.read_body(body, expected, length).await?;
        Ok(((!bytes.is_empty()).then(|| Element::parse(&bytes, root)).transpose()?, share))
    }
}

impl Gateway {
    pub(crate) fn name_of(&self, bucket: &str, key: String) -> Result<ObjectName, S3Error> {
        check_bucket_name(bucket)?;
        Ok(ObjectName {
            bucket: format!("{}/{bucket}", self.options.root.as_str().trim_end_matches('/')),
            key,
        })
    }
}

/// Returns a response without a body.
fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

/// Sets a header of `response`. A native client can store a tag that is not valid in a header, which is then omitted.
fn set(response: &mut Response, name: &str, value: impl Display) {
    if let (Ok(name), Ok(value)) =
        (HeaderName::try_from(name), HeaderValue::try_from(value.to_string()))
    {
        response.headers_mut().insert(name, value);
    }
}
