//! Decides which operation a request asks for, and refuses the features of S3 that Doldam lacks.
//!
//! An ignored parameter or header could lose data. `PUT ?torrent` would overwrite the object, and an upload that asks
//! for encryption with its own key would be stored without that.

use axum::http::request::Parts;
use axum::http::{HeaderMap, Method};

use crate::error::{Code, S3Error, not_implemented};
use crate::request::{Query, Request, text};

macro_rules! operations {
    ($($name:ident)*) => {
        /// An operation of S3's API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Operation { $($name,)* }

        impl Operation {
            #[cfg(test)]
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];

            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }
        }
    };
}

operations! {
    ListBuckets CreateBucket HeadBucket DeleteBucket GetBucketLocation GetBucketVersioning GetBucketTagging
    PutBucketTagging DeleteBucketTagging ListObjects ListObjectsV2 ListObjectVersions ListMultipartUploads DeleteObjects
    PutObject CopyObject GetObject HeadObject GetObjectAttributes DeleteObject GetObjectTagging PutObjectTagging
    DeleteObjectTagging CreateMultipartUpload UploadPart UploadPartCopy CompleteMultipartUpload AbortMultipartUpload
    ListParts PostObject Preflight AssumeRole GetBucketAcl PutBucketAcl GetObjectAcl PutObjectAcl GetBucketCors
    PutBucketCors DeleteBucketCors GetBucketLifecycle PutBucketLifecycle DeleteBucketLifecycle GetBucketPolicy
    GetBucketPolicyStatus GetPublicAccessBlock GetBucketOwnershipControls GetBucketEncryption GetObjectLockConfiguration
    GetBucketReplication GetBucketWebsite GetBucketLogging GetBucketNotification GetBucketAccelerate
    GetBucketRequestPayment GetBucketAbac GetBucketAnalytics GetBucketInventory GetBucketMetrics
    GetBucketIntelligentTiering GetObjectRetention GetObjectLegalHold PutObjectRetention PutObjectLegalHold
    PutBucketVersioning PutObjectLockConfiguration PutBucketEncryption DeleteBucketEncryption
}

/// The parameters that select an operation that Doldam has, for some method.
const SELECTORS: &[&str] = &[
    "acl",
    "attributes",
    "cors",
    "delete",
    "encryption",
    "legal-hold",
    "lifecycle",
    "location",
    "object-lock",
    "retention",
    "tagging",
    "uploadId",
    "uploads",
    "versioning",
    "versions",
];
/// The parameters that select the other operations. Some configurations can be [read](Operation::reading_missing).
const MISSING_SELECTORS: &[&str] = &[
    "abac",
    "accelerate",
    "analytics",
    "annotation",
    "default-storage-class",
    "intelligent-tiering",
    "inventory",
    "logging",
    "metadataAnnotationTable",
    "metadataConfiguration",
    "metadataInventoryTable",
    "metadataJournalTable",
    "metadataTable",
    "metrics",
    "notification",
    "ownershipControls",
    "policy",
    "policyStatus",
    "publicAccessBlock",
    "renameObject",
    "replication",
    "requestPayment",
    "restore",
    "select",
    "session",
    "torrent",
    "website",
];
/// The further parameters that a change may have. Any other might select an operation that S3 has gained since.
const OF_CHANGES: &[&str] = &[
    "awsaccesskeyid",
    "content-md5",
    "content-type",
    "expires",
    "partnumber",
    "signature",
    "versionid",
];

/// The prefixes of the headers that ask for a missing feature, each with the values that do not.
const MISSING_HEADERS: &[(&str, &[&str], &str)] = &[
    ("x-amz-server-side-encryption-bucket-key-enabled", &["true", "false"], "such a bucket key"),
    ("x-amz-server-side-encryption-", &[], "server-side encryption with a KMS or a customer's key"),
    (
        "x-amz-copy-source-server-side-encryption",
        &[],
        "server-side encryption with a customer's key",
    ),
    ("x-amz-grant-", &[], "S3's ACLs; use `doldam setfacl`"),
    ("x-amz-object-ownership", &["ObjectWriter"], "ownership controls"),
    ("x-amz-mfa", &[], "multi-factor authentication"),
    ("x-amz-storage-class", &["STANDARD", ""], "storage classes other than STANDARD"),
    ("x-amz-website-redirect-location", &[], "websites"),
    ("x-amz-write-offset-bytes", &[], "appends through S3"),
    ("x-amz-if-match-", &[], "conditions on a size or a time"),
    ("x-amz-rename-source", &[], "renames through S3"),
    ("x-amz-bucket-namespace", &["global"], "bucket namespaces"),
];

impl Operation {
    pub(crate) fn of(parts: &Parts, request: &Request) -> Result<Self, S3Error> {
        let query = &request.query;
        if let Some(operation) =
            Self::reading_missing(request).filter(|_| parts.method == Method::GET)
        {
            return Ok(operation);
        }
        check_query(query, !matches!(parts.method, Method::GET | Method::HEAD))?;
        check_headers(&parts.headers)?;
        let mut selectors = SELECTORS.iter().copied().filter(|name| query.has(name));
        let (selector, None) = (selectors.next().unwrap_or_default(), selectors.next()) else {
            return Err(
                Code::InvalidArgument.because("the query parameters select several operations")
            );
        };
        let is_copy = parts.headers.contains_key("x-amz-copy-source");
        let operation = Self::selected(parts, request, selector, is_copy)?;
        operation.check_conditions(&parts.headers)?;
        Ok(operation)
    }

    fn selected(
        parts: &Parts,
        request: &Request,
        selector: &str,
        is_copy: bool,
    ) -> Result<Self, S3Error> {
        let Request { bucket, key, query, .. } = request;
        Ok(match (bucket.is_empty(), key.is_empty(), parts.method.as_str(), selector) {
            (true, _, "GET" | "HEAD", "") => Self::ListBuckets,
            (false, true, "PUT", "") => Self::CreateBucket,
            (false, true, "HEAD", "") => Self::HeadBucket,
            (false, true, "DELETE", "") => Self::DeleteBucket,
            (false, true, "GET", "") if query.get("list-type") == Some("2") => Self::ListObjectsV2,
            (false, true, "GET", "") => Self::ListObjects,
            (false, true, "GET", "versions") => Self::ListObjectVersions,
            (false, true, "GET", "uploads") => Self::ListMultipartUploads,
            (false, true, "GET", "location") => Self::GetBucketLocation,
            (false, true, "GET", "versioning") => Self::GetBucketVersioning,
            (false, true, "PUT", "versioning") => Self::PutBucketVersioning,
            (false, true, "GET", "object-lock") => Self::GetObjectLockConfiguration,
            (false, true, "PUT", "object-lock") => Self::PutObjectLockConfiguration,
            (false, true, "GET", "tagging") => Self::GetBucketTagging,
            (false, true, "PUT", "tagging") => Self::PutBucketTagging,
            (false, true, "DELETE", "tagging") => Self::DeleteBucketTagging,
            (false, true, "POST", "delete") => Self::DeleteObjects,
            (false, true, "POST", "") => Self::PostObject,
            (false, true, "GET", "acl") => Self::GetBucketAcl,
            (false, true, "PUT", "acl") => Self::PutBucketAcl,
            (false, true, "GET", "cors") => Self::GetBucketCors,
            (false, true, "PUT", "cors") => Self::PutBucketCors,
            (false, true, "DELETE", "cors") => Self::DeleteBucketCors,
            (false, true, "GET", "lifecycle") => Self::GetBucketLifecycle,
            (false, true, "PUT", "lifecycle") => Self::PutBucketLifecycle,
            (false, true, "DELETE", "lifecycle") => Self::DeleteBucketLifecycle,
            (false, true, "GET", "encryption") => Self::GetBucketEncryption,
            (false, true, "PUT", "encryption") => Self::PutBucketEncryption,
            (false, true, "DELETE", "encryption") => Self::DeleteBucketEncryption,
            (false, false, "GET", "acl") => Self::GetObjectAcl,
            (false, false, "PUT", "acl") => Self::PutObjectAcl,
            (false, false, "PUT", "") if query.has("partNumber") => {
                return Err(Code::InvalidArgument.because("a part needs an uploadId"));
            }
            (false, false, "PUT", "") if is_copy => Self::CopyObject,
            (false, false, "PUT", "") => Self::PutObject,
            (false, false, "GET", "") => Self::GetObject,
            (false, false, "HEAD", "") => Self::HeadObject,
            (false, false, "DELETE", "") => Self::DeleteObject,
            (false, false, "GET", "attributes") => Self::GetObjectAttributes,
            (false, false, "GET", "tagging") => Self::GetObjectTagging,
            (false, false, "PUT", "tagging") => Self::PutObjectTagging,
            (false, false, "DELETE", "tagging") => Self::DeleteObjectTagging,
            (false, false, "POST", "uploads") => Self::CreateMultipartUpload,
            (false, false, "PUT", "uploadId") if is_copy => Self::UploadPartCopy,
            (false, false, "PUT", "uploadId") => Self::UploadPart,
            (false, false, "POST", "uploadId") => Self::CompleteMultipartUpload,
            (false, false, "DELETE", "uploadId") => Self::AbortMultipartUpload,
            (false, false, "GET", "uploadId") => Self::ListParts,
            (false, false, "GET", "retention") => Self::GetObjectRetention,
            (false, false, "PUT", "retention") => Self::PutObjectRetention,
            (false, false, "GET", "legal-hold") => Self::GetObjectLegalHold,
            (false, false, "PUT", "legal-hold") => Self::PutObjectLegalHold,
            (_, _, method, _) => {
                return Err(Code::MethodNotAllowed
                    .because(format!("{method} does not apply to this resource")));
            }
        })
    }

    /// Whether a request for this operation may name a version.
    pub(crate) fn takes_version(self) -> bool {
        matches!(
            self,
            Self::GetObject
                | Self::HeadObject
                | Self::GetObjectAttributes
                | Self::DeleteObject
                | Self::GetObjectTagging
                | Self::PutObjectTagging
                | Self::DeleteObjectTagging
                | Self::GetObjectAcl
                | Self::PutObjectAcl
                | Self::GetObjectRetention
                | Self::PutObjectRetention
                | Self::GetObjectLegalHold
                | Self::PutObjectLegalHold
        )
    }

    /// Returns the operation that reads the configuration of a missing feature, if `request` names only that.
    fn reading_missing(request: &Request) -> Option<Self> {
        let Request { bucket, key, query, .. } = request;
        let mut named =
            MISSING_SELECTORS.iter().chain(SELECTORS).copied().filter(|name| query.has(name));
        let selector = named.next().filter(|_| !bucket.is_empty() && named.next().is_none())?;
        Some(match (key.is_empty(), selector) {
            (true, "policy") => Self::GetBucketPolicy,
            (true, "policyStatus") => Self::GetBucketPolicyStatus,
            (true, "publicAccessBlock") => Self::GetPublicAccessBlock,
            (true, "ownershipControls") => Self::GetBucketOwnershipControls,
            (true, "replication") => Self::GetBucketReplication,
            (true, "website") => Self::GetBucketWebsite,
            (true, "logging") => Self::GetBucketLogging,
            (true, "notification") => Self::GetBucketNotification,
            (true, "accelerate") => Self::GetBucketAccelerate,
            (true, "requestPayment") => Self::GetBucketRequestPayment,
            (true, "abac") => Self::GetBucketAbac,
            (true, "analytics") => Self::GetBucketAnalytics,
            (true, "inventory") => Self::GetBucketInventory,
            (true, "metrics") => Self::GetBucketMetrics,
            (true, "intelligent-tiering") => Self::GetBucketIntelligentTiering,
            _ => return None,
        })
    }

    /// Refuses a condition that a change cannot check atomically.
    fn check_conditions(self, headers: &HeaderMap) -> Result<(), S3Error> {
        let unchecked: &[&str] = match self {
            Self::PutObject
            | Self::CopyObject
            | Self::CompleteMultipartUpload
            | Self::DeleteObject => &["if-unmodified-since", "content-range"],
            Self::CreateBucket
            | Self::DeleteBucket
            | Self::PutBucketTagging
            | Self::DeleteBucketTagging
            | Self::DeleteObjects
            | Self::PutObjectTagging
            | Self::DeleteObjectTagging
            | Self::PutBucketAcl
            | Self::PutObjectAcl
            | Self::PutBucketCors
            | Self::DeleteBucketCors
            | Self::PutBucketLifecycle
            | Self::DeleteBucketLifecycle
            | Self::PutBucketVersioning
            | Self::PutObjectLockConfiguration
            | Self::PutObjectRetention
            | Self::PutObjectLegalHold
            | Self::AbortMultipartUpload => &["if-unmodified-since", "if-match", "if-none-match"],
            // Some clients repeat the conditions of an upload in each of its requests. Its completion checks them.
            _ => &[],
        };
        match unchecked.iter().find(|name| headers.contains_key(**name)) {
            Some(name) => Err(not_implemented(&format!("the header {name} in {}", self.name()))),
            None => Ok(()),
        }
    }
}

fn check_query(query: &Query, changes: bool) -> Result<(), S3Error> {
    for name in query.0.keys() {
        let lower = name.to_ascii_lowercase();
        let is_known = SELECTORS.contains(&name.as_str())
            || OF_CHANGES.contains(&lower.as_str())
            || lower.starts_with("x-");
        if MISSING_SELECTORS.contains(&name.as_str()) || (changes && !is_known) {
            return Err(not_implemented(&format!("the S3 feature `{name}`")));
        }
    }
    Ok(())
}

fn check_headers(headers: &HeaderMap) -> Result<(), S3Error> {
    for name in
        headers.keys().map(axum::http::HeaderName::as_str).filter(|name| name.starts_with("x-amz-"))
    {
        if let Some((_, harmless, feature)) =
            MISSING_HEADERS.iter().find(|(prefix, ..)| name.starts_with(prefix))
            && !text(headers, name)?
                .is_some_and(|value| harmless.iter().any(|it| it.eq_ignore_ascii_case(value)))
        {
            return Err(not_implemented(&format!("{feature} ({name})")));
        }
    }
    Ok(())
}
