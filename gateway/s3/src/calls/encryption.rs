//! Server-side encryption with S3's managed keys, which a cluster offers once all its data directories are encrypted.
//!
//! It then applies to every object, as in Amazon S3, so no request changes anything.

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use doldam_proto::wire::disk_encryption::Stage;
use doldam_runtime::http::Transport;

use super::{Call, Reply, empty, set};
use crate::error::{Code, S3Error, not_implemented};
use crate::operation::Operation;
use crate::xml::Document;
use crate::xml::tree::malformed;

const HEADER: &str = "x-amz-server-side-encryption";
const ALGORITHM: &str = "AES256";
const ROOT: &str = "ServerSideEncryptionConfiguration";
const DEFAULT: &str = "ApplyServerSideEncryptionByDefault";

/// What the cluster of a request offers.
#[derive(Clone, Copy)]
pub(super) struct Encryption {
    is_complete: bool,
}

impl Encryption {
    pub(super) fn of(call: &Call<'_>) -> Self {
        let identity = call.parts.extensions.get::<Transport>().and_then(|it| it.identity.as_ref());
        Self { is_complete: identity.is_some_and(|it| it.encryption() == Stage::Complete) }
    }

    /// Refuses a request whose header asks for encryption that the cluster lacks.
    pub(super) fn admit(self, call: &Call<'_>) -> Result<(), S3Error> {
        call.header(HEADER)?.map_or(Ok(()), |algorithm| self.check(algorithm))
    }

    fn check(self, algorithm: &str) -> Result<(), S3Error> {
        if algorithm != ALGORITHM {
            return Err(not_implemented(&format!(
                "server-side encryption with {algorithm:?}; use {ALGORITHM}"
            )));
        }
        self.is_complete.ok_or_else(|| {
            Code::NotImplemented.because(
                "this cluster does not encrypt all its disks, so it offers no server-side encryption; its \
                 administrator can change that with `doldam admin security require-encryption`",
            )
        })
    }

    /// Adds the header to the `response` of an operation that describes an object's data.
    pub(super) fn report(self, operation: Operation, mut response: Response) -> Response {
        let is_about_data = matches!(
            operation,
            Operation::PutObject
                | Operation::PostObject
                | Operation::CopyObject
                | Operation::GetObject
                | Operation::HeadObject
                | Operation::CreateMultipartUpload
                | Operation::UploadPart
                | Operation::UploadPartCopy
                | Operation::CompleteMultipartUpload
        );
        if self.is_complete && is_about_data {
            set(&mut response, HEADER, ALGORITHM);
        }
        response
    }

    /// Runs one of the three operations on a bucket's configuration.
    pub(super) async fn configure(
        self,
        call: &Call<'_>,
        operation: Operation,
        body: &mut Body,
    ) -> Reply {
        call.stat_bucket(&call.name).await?;
        if operation != Operation::GetBucketEncryption {
            self.check(ALGORITHM)?;
        }
        match operation {
            Operation::PutBucketEncryption => {
                let (document, _memory) = call.read_document(body, ROOT, false).await?;
                let document = document.ok_or_else(|| malformed("the body is empty"))?;
                document.only(&["Rule"])?;
                let rule = document.child("Rule")?.ok_or_else(|| malformed("there is no Rule"))?;
                // Bucket keys concern only a KMS, and customers' keys are always blocked.
                rule.only(&[DEFAULT, "BucketKeyEnabled", "BlockedEncryptionTypes"])?;
                let default = rule.child(DEFAULT)?;
                self.check(default.map_or(Ok(ALGORITHM), |it| it.required("SSEAlgorithm"))?)?;
                default.map_or(Ok(()), |it| it.only(&["SSEAlgorithm"]))?;
                Ok(empty(StatusCode::OK))
            }
            Operation::DeleteBucketEncryption => Ok(empty(StatusCode::NO_CONTENT)),
            _ if self.is_complete => {
                let mut document = Document::new(ROOT);
                document.element("Rule", |rule| {
                    rule.element(DEFAULT, |default| _ = default.field("SSEAlgorithm", ALGORITHM));
                    rule.field("BucketKeyEnabled", false);
                });
                Ok(document.into_response())
            }
            _ => Err(Code::ServerSideEncryptionConfigurationNotFoundError
                .because("this cluster does not encrypt all its disks")),
        }
    }
}
