//! S3's error responses, and which of them each failure of the cluster becomes.

use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use doldam_client::Cause;
use doldam_client::{ClientError, ErrorKind, FsError, FsPath};
use doldam_proto::error::PARTIAL_PATH;
use doldam_proto::object::{VersionPath, no_such_upload, replaced_part, version_text};
use doldam_runtime::tasks::with_causes;
use doldam_web::gateway::HttpError;

use crate::version::{DELETE_MARKER, VERSION_ID};
use crate::xml::Document;

/// The most characters of a message. Messages quote the request, which may be long.
const MESSAGE_CHARS_MAX: usize = 1000;

macro_rules! codes {
    ($($status:literal: $($code:ident)*;)*) => {
        /// An error code. `Debug` prints the name that S3 uses.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[allow(clippy::upper_case_acronyms, reason = "S3's names")]
        pub(crate) enum Code { $($($code,)*)* }

        impl Code {
            fn status(self) -> u16 {
                match self { $($(Self::$code)|* => $status,)* }
            }
        }
    };
}

codes! {
    400: AuthorizationHeaderMalformed AuthorizationQueryParametersError BadDigest EntityTooSmall IncompleteBody
        InvalidArgument InvalidBucketName InvalidDigest InvalidPart InvalidPartOrder InvalidRequest InvalidTag
        InvalidToken InvalidURI KeyTooLongError MalformedXML MaxMessageLengthExceeded MetadataTooLarge
        RequestHeaderSectionTooLarge RequestTimeout XAmzContentSHA256Mismatch BadRequest EntityTooLarge
        ExpiredToken InvalidPolicyDocument MalformedPOSTRequest MalformedPolicyDocument InvalidRetentionPeriod;
    403: AccessDenied AccessForbidden InvalidAccessKeyId InvalidObjectState QuotaExceeded RequestTimeTooSkewed
        SignatureDoesNotMatch;
    404: NoSuchBucket NoSuchKey NoSuchTagSet NoSuchUpload NoSuchCORSConfiguration NoSuchLifecycleConfiguration
        NoSuchBucketPolicy NoSuchConfiguration NoSuchPublicAccessBlockConfiguration NoSuchWebsiteConfiguration
        ObjectLockConfigurationNotFoundError OwnershipControlsNotFoundError ReplicationConfigurationNotFoundError
        ServerSideEncryptionConfigurationNotFoundError NoSuchVersion NoSuchObjectLockConfiguration;
    405: MethodNotAllowed;
    409: BucketAlreadyExists BucketAlreadyOwnedByYou BucketNotEmpty InvalidBucketState OperationAborted;
    411: MissingContentLength;
    412: PreconditionFailed;
    416: InvalidRange;
    500: InternalError;
    501: NotImplemented;
    503: ServiceUnavailable SlowDown;
}

impl Code {
    pub(crate) fn because(self, message: impl Into<String>) -> S3Error {
        let mut message = message.into();
        if let Some((end, _)) = message.char_indices().nth(MESSAGE_CHARS_MAX) {
            message.truncate(end);
        }
        S3Error { code: self, message, missing: None, headers: Vec::new() }
    }
}

/// Returns the error for a `feature` of S3 that Doldam does not have.
pub(crate) fn not_implemented(feature: &str) -> S3Error {
    Code::NotImplemented.because(format!("Doldam does not support {feature}"))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct S3Error {
    pub(crate) code: Code,
    pub(crate) message: String,
    /// The path that does not exist. [`under`](Self::under) finds out whether it is a bucket.
    missing: Option<String>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl S3Error {
    pub(crate) fn with_header(mut self, name: HeaderName, value: &str) -> Self {
        self.headers.extend(HeaderValue::try_from(value).ok().map(|value| (name, value)));
        self
    }

    /// Interprets a missing version. Unless the request has named it, it is the delete marker of the key.
    pub(crate) fn of_version(self, is_named: bool) -> Self {
        let missing = self.missing.as_deref().and_then(|path| FsPath::parse(path).ok());
        match missing.as_ref().and_then(VersionPath::of) {
            Some(_) if is_named => Code::NoSuchVersion.because("the key has no such version"),
            Some(marker) => Code::NoSuchKey
                .because("the latest version of the key is a delete marker")
                .with_header(DELETE_MARKER, "true")
                .with_header(VERSION_ID, &version_text(marker.id)),
            None => self,
        }
    }

    /// Turns `NoSuchKey` into `NoSuchBucket` if the missing path is directly under `root`.
    pub(crate) fn under(self, root: &FsPath) -> Self {
        let missing = self.missing.as_deref().and_then(|path| FsPath::parse(path).ok());
        match missing.and_then(|path| path.parent()) {
            Some(parent) if parent == *root => {
                Self { code: Code::NoSuchBucket, missing: None, ..self }
            }
            Some(_) | None => self,
        }
    }

    /// Replaces a message that may describe the cluster: owners, groups, modes, targets of links, paths or addresses.
    pub(crate) fn for_anonymous(self) -> Self {
        let message = match self.code {
            Code::AccessDenied => {
                "anonymous clients can only list and read what all users may read; send credentials"
            }
            Code::NoSuchKey | Code::NoSuchBucket => "the key does not exist",
            Code::InvalidObjectState | Code::InvalidBucketState => {
                "the key is not a readable object"
            }
            Code::InternalError | Code::ServiceUnavailable | Code::InvalidAccessKeyId => {
                "the cluster cannot serve the request; try again"
            }
            _ => return self,
        };
        Self { message: message.to_owned(), ..self }
    }

    pub(crate) fn document(&self, request_id: &str) -> Document {
        let mut document = Document::without_namespace("Error");
        document.field("Code", format!("{:?}", self.code)).field("Message", &self.message);
        document.field("RequestId", request_id);
        document
    }

    pub(crate) fn into_response(self, request_id: &str) -> Response {
        let document = self.document(request_id);
        self.respond_with(document)
    }

    /// Like [`into_response`](Self::into_response), in the form that the clients of STS read.
    pub(crate) fn into_sts_response(self, request_id: &str) -> Response {
        let mut document = Document::without_namespace("ErrorResponse");
        document.element("Error", |error| {
            error.field("Code", format!("{:?}", self.code)).field("Message", &self.message);
        });
        document.field("RequestId", request_id);
        self.respond_with(document)
    }

    fn respond_with(self, document: Document) -> Response {
        let mut response = document.into_response();
        *response.status_mut() =
            StatusCode::from_u16(self.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        response.headers_mut().extend(self.headers);
        response
    }
}

impl From<FsError> for S3Error {
    fn from(error: FsError) -> Self {
        ClientError::from(error).into()
    }
}

impl From<ClientError> for S3Error {
    fn from(error: ClientError) -> Self {
        let message = with_causes(&error);
        let code = match error.refusal() {
            Some(refusal) if *refusal == no_such_upload() => {
                return Code::NoSuchUpload.because(
                    "the multipart upload does not exist; it may have been completed or aborted",
                );
            }
            Some(refusal) if *refusal == replaced_part() => Code::InvalidPart,
            Some(refusal) if refusal.is_link() => Code::InvalidObjectState,
            // A directory above a write has been deleted.
            Some(FsError::NotFound { path }) if path.starts_with(PARTIAL_PATH) => {
                Code::OperationAborted
            }
            Some(FsError::NotFound { path }) => {
                return S3Error { missing: Some(path.clone()), ..Code::NoSuchKey.because(message) };
            }
            Some(FsError::AlreadyExists { .. } | FsError::FileChanged { .. }) => {
                Code::PreconditionFailed
            }
            Some(FsError::IsADirectory { .. } | FsError::NotADirectory { .. }) => {
                return Code::InvalidBucketState.because(format!(
                    "{message}; a bucket cannot hold both the keys `a` and `a/b`"
                ));
            }
            Some(FsError::DirectoryNotEmpty { .. }) => Code::BucketNotEmpty,
            Some(FsError::NamesQuotaExceeded { .. } | FsError::SpaceQuotaExceeded { .. }) => {
                return Code::QuotaExceeded
                    .because(format!("{message}; unfinished multipart uploads count too"));
            }
            Some(FsError::NotAllowed {
                cause: Some(Cause::SafeMode | Cause::NeedsUpgrade),
                ..
            }) => Code::ServiceUnavailable,
            Some(FsError::NotAllowed { cause: Some(Cause::DeleteMarker), .. }) => {
                return Code::MethodNotAllowed.because(message).with_header(DELETE_MARKER, "true");
            }
            Some(FsError::NotAllowed { cause: Some(Cause::BucketState), .. }) => {
                Code::InvalidBucketState
            }
            Some(FsError::NotAllowed { .. }) => Code::AccessDenied,
            _ => match (&error, error.kind()) {
                (ClientError::Unauthenticated { .. }, _) => Code::InvalidAccessKeyId,
                (ClientError::BadAnswer { .. }, _)
                | (_, ErrorKind::Unavailable | ErrorKind::Stale | ErrorKind::Mismatch) => {
                    Code::ServiceUnavailable
                }
                (_, ErrorKind::Denied) => Code::AccessDenied,
                (_, ErrorKind::Request) => Code::InvalidArgument,
                (_, ErrorKind::Damaged) => Code::InternalError,
            },
        };
        code.because(message)
    }
}

impl From<HttpError> for S3Error {
    fn from(error: HttpError) -> Self {
        let code = match error.status {
            StatusCode::BAD_REQUEST => Code::IncompleteBody,
            StatusCode::UNAUTHORIZED => return Code::InvalidAccessKeyId.because(error.error),
            StatusCode::FORBIDDEN | StatusCode::MISDIRECTED_REQUEST => Code::AccessDenied,
            StatusCode::REQUEST_TIMEOUT => Code::RequestTimeout,
            StatusCode::SERVICE_UNAVAILABLE if error.is_busy() => {
                return Code::SlowDown.because(error.error);
            }
            StatusCode::SERVICE_UNAVAILABLE => Code::ServiceUnavailable,
            _ => Code::InternalError,
        };
        code.because(format!("{}; {}", error.error, error.next_step))
    }
}
