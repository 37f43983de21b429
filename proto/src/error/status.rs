//! Converts typed errors to and from gRPC statuses. No other module does.
//!
//! An [`FsError`] becomes a status code, which any gRPC client understands, and a standard `ErrorInfo`. The
//! `ErrorInfo`'s reason names the variant, and its metadata holds the variant's fields as JSON values. So Doldam's
//! client recovers the same enum without parsing message text, and third-party tools still see a standard error.
//!
//! The whole status is sent in HTTP/2 headers, which peers limit to 16 KiB, so messages and lists are truncated to fit.

use std::collections::BTreeMap;

use prost::Message;
use serde_json::{Map, Value};
use tonic::{Code, Status};

use super::{Cause, FsError};

const DOMAIN: &str = "doldam";
const TAG: &str = "reason";
/// The maximum length of the message text. Percent-encoding can triple its size in the header, and it is sent twice.
const MESSAGE_BYTES_MAX: usize = 400;
const REFUSALS_MAX: usize = 16;
const REFUSAL_TEXT_BYTES_MAX: usize = 64;

impl FsError {
    /// Returns the standard gRPC status code for this error.
    pub fn code(&self) -> Code {
        match self {
            Self::NotFound { .. } => Code::NotFound,
            Self::AlreadyExists { .. } => Code::AlreadyExists,
            Self::NotADirectory { .. }
            | Self::IsADirectory { .. }
            | Self::DirectoryNotEmpty { .. }
            | Self::NotAllowed { .. }
            | Self::XattrRefused { .. }
            | Self::LeaseHeld { .. }
            | Self::NotRegistered { .. }
            | Self::WrongCluster { .. }
            | Self::WrongVersion { .. } => Code::FailedPrecondition,
            Self::InvalidPath { .. } | Self::InvalidArgument { .. } => Code::InvalidArgument,
            Self::LeaseLost { .. } | Self::BlockMismatch { .. } | Self::FileChanged { .. } => {
                Code::Aborted
            }
            Self::NoDatanodes { .. }
            | Self::NamesQuotaExceeded { .. }
            | Self::SpaceQuotaExceeded { .. } => Code::ResourceExhausted,
            Self::AccessDenied { .. } | Self::SuperuserOnly { .. } => Code::PermissionDenied,
            // A client that does not know `AnswerLost` treats it like a lost connection, which is the correct handling.
            Self::NotLeader { .. } | Self::Unavailable { .. } | Self::AnswerLost => {
                Code::Unavailable
            }
            Self::Internal { .. } => Code::Internal,
        }
    }

    /// Returns the name of the error variant in `status`, such as `NOT_FOUND`, or `None` if it is not a Doldam error.
    pub fn reason_of(status: &Status) -> Option<String> {
        Some(error_info(status)?.reason)
    }

    /// Decodes the error in `status`. Returns `None` if it is not a Doldam error.
    pub fn from_status(status: &Status) -> Option<Self> {
        let info = error_info(status)?;
        let mut fields = Map::new();
        for (key, value) in info.metadata {
            fields.insert(key, serde_json::from_str(&value).ok()?);
        }
        fields.insert(TAG.to_owned(), Value::String(info.reason));
        serde_json::from_value(Value::Object(fields)).ok().map(crate::migrate::with_causes)
    }
}

impl From<FsError> for Status {
    fn from(error: FsError) -> Self {
        let (code, error) = (error.code(), bounded(error));
        let mut message = error.to_string();
        shorten(&mut message, MESSAGE_BYTES_MAX);
        // This match cannot fail: an enum of structs with string and number fields always serialises to an object.
        let Ok(Value::Object(mut fields)) = serde_json::to_value(&error) else {
            return Self::new(code, message);
        };
        let Some(Value::String(reason)) = fields.remove(TAG) else {
            return Self::new(code, message);
        };
        let metadata = fields.into_iter().map(|(key, value)| (key, value.to_string())).collect();
        let info = ErrorInfo { reason, domain: DOMAIN.to_owned(), metadata };
        let details = RichStatus {
            code: code as i32,
            message: message.clone(),
            details: vec![Any { type_url: ERROR_INFO.to_owned(), value: info.encode_to_vec() }],
        };
        Self::with_details(code, message, details.encode_to_vec().into())
    }
}

fn error_info(status: &Status) -> Option<ErrorInfo> {
    let details = RichStatus::decode(status.details()).ok()?.details;
    let detail = details.into_iter().find(|detail| detail.type_url == ERROR_INFO)?;
    ErrorInfo::decode(&detail.value[..]).ok().filter(|info| info.domain == DOMAIN)
}

/// Returns the `Unauthenticated` status for a caller without valid credentials.
///
/// The status also carries a `NotAllowed` error, which holds the `cause`.
pub fn unauthenticated(why: &str, cause: Option<Cause>) -> Status {
    let refusal =
        FsError::NotAllowed { path: "authentication failed".into(), why: why.into(), cause };
    let details = Status::from(refusal).details().to_vec();
    let mut details = RichStatus::decode(&details[..]).unwrap_or_default();
    details.code = Code::Unauthenticated as i32;
    Status::with_details(Code::Unauthenticated, why, details.encode_to_vec().into())
}

/// The type URL of the status detail that carries the error.
const ERROR_INFO: &str = "type.googleapis.com/google.rpc.ErrorInfo";

/// The protobuf message `google.rpc.Status`.
#[derive(Clone, PartialEq, Message)]
struct RichStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

/// The protobuf message `google.protobuf.Any`.
#[derive(Clone, PartialEq, Message)]
struct Any {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// The protobuf message `google.rpc.ErrorInfo`. Its metadata is sorted, so that the encoding is deterministic, as the
/// simulator requires.
#[derive(Clone, PartialEq, Message)]
struct ErrorInfo {
    #[prost(string, tag = "1")]
    reason: String,
    #[prost(string, tag = "2")]
    domain: String,
    #[prost(btree_map = "string, string", tag = "3")]
    metadata: BTreeMap<String, String>,
}

/// Truncates the placement rejections in a `NoDatanodes` error so that it fits in a status. They are only
/// informational.
fn bounded(error: FsError) -> FsError {
    let FsError::NoDatanodes { path, mut refusals, shortage } = error else { return error };
    refusals.truncate(REFUSALS_MAX);
    for refusal in &mut refusals {
        shorten(&mut refusal.node, REFUSAL_TEXT_BYTES_MAX);
        shorten(&mut refusal.reason, REFUSAL_TEXT_BYTES_MAX);
    }
    FsError::NoDatanodes { path, refusals, shortage }
}

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
fn shorten(text: &mut String, bytes_max: usize) {
    text.truncate(text.floor_char_boundary(bytes_max));
}
