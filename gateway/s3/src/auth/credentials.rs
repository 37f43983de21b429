//! Reads the access key ID and the signature of a request, from its `Authorization` header or its URL.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use chrono::{DateTime, NaiveDateTime};
use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use doldam_runtime::security::signature::{ALGORITHM, LIFETIME_MAX, SKEW_MAX, timestamp};

use crate::error::{Code, S3Error, not_implemented};
use crate::request::{Query, text};

/// The most bytes of an access key ID, a scope and a signature.
const FIELD_BYTES_MAX: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Credentials {
    pub(crate) access_key_id: String,
    pub(crate) signature: Vec<u8>,
    pub(crate) version: Version,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Version {
    Four {
        /// The date, region and service, as in `20130524/us-east-1/s3/aws4_request`.
        scope: String,
        signed_ms: u64,
        signed_headers: String,
        /// The seconds for which a presigned URL is valid.
        lifetime: Option<i64>,
    },
    /// A presigned URL of version 2, which boto3 still creates by default.
    TwoInUrl { expires_secs: u64 },
    /// An `Authorization` header of version 2. Only an open cluster accepts it.
    TwoInHeader,
    /// The signature of a form's policy. The scope is empty in version 2.
    Form { scope: String, policy: String },
}

impl Credentials {
    /// Returns `None` for an anonymous request.
    pub(crate) fn parse(headers: &HeaderMap, query: &Query) -> Result<Option<Self>, S3Error> {
        let header = text(headers, "authorization")?.filter(|it| !it.is_empty());
        let parsed = match (header, query.has("X-Amz-Algorithm"), query.has("AWSAccessKeyId")) {
            (None, false, false) => return Ok(None),
            (Some(header), false, false) => Self::of_header(header, headers)?,
            (None, true, false) => Self::of_url(query)?,
            (None, false, true) => Self::of_old_url(query)?,
            _ => {
                return Err(Code::InvalidArgument
                    .because("the request has more than one kind of credentials"));
            }
        };
        let scope = parsed.scope().len();
        if parsed.access_key_id.len().max(parsed.signature.len()).max(scope) > FIELD_BYTES_MAX {
            return Err(Code::InvalidArgument
                .because(format!("a part of the credentials exceeds {FIELD_BYTES_MAX} bytes")));
        }
        Ok(Some(parsed))
    }

    fn of_header(header: &str, headers: &HeaderMap) -> Result<Self, S3Error> {
        let malformed = |why: &str| {
            Code::AuthorizationHeaderMalformed
                .because(format!("invalid Authorization header: {why}"))
        };
        let (scheme, fields) =
            header.split_once(' ').ok_or_else(|| malformed("it has only one word"))?;
        if scheme == "AWS" {
            let (id, _) =
                fields.rsplit_once(':').ok_or_else(|| malformed("it has no signature"))?;
            return Ok(Self {
                access_key_id: id.to_owned(),
                signature: Vec::new(),
                version: Version::TwoInHeader,
            });
        }
        check_algorithm(scheme)?;
        let field = |name: &str| {
            let value = fields
                .split(',')
                .find_map(|field| field.trim().strip_prefix(name)?.strip_prefix('='));
            value.ok_or_else(|| malformed(&format!("{name} is missing")))
        };
        let date = text(headers, "x-amz-date")?.or(text(headers, "date")?);
        let signed_ms = date.and_then(parse_time).ok_or_else(|| {
            Code::AccessDenied.because("the request has no valid x-amz-date or Date header")
        })?;
        Self::four(
            field("Credential")?,
            field("Signature")?,
            (field("SignedHeaders")?, signed_ms, None),
        )
        .map_err(malformed)
    }

    fn of_url(query: &Query) -> Result<Self, S3Error> {
        let malformed = |why: &str| {
            Code::AuthorizationQueryParametersError.because(format!("invalid presigned URL: {why}"))
        };
        let field =
            |name: &str| query.get(name).ok_or_else(|| malformed(&format!("{name} is missing")));
        check_algorithm(field("X-Amz-Algorithm")?)?;
        let signed_ms = parse_time(field("X-Amz-Date")?)
            .ok_or_else(|| malformed("X-Amz-Date is not a time"))?;
        let lifetime = field("X-Amz-Expires")?
            .parse()
            .ok()
            .filter(|secs| *secs <= LIFETIME_MAX.as_secs().cast_signed());
        let lifetime =
            lifetime.ok_or_else(|| malformed("X-Amz-Expires must be at most 604800 seconds"))?;
        let signed = (field("X-Amz-SignedHeaders")?, signed_ms, Some(lifetime));
        Self::four(field("X-Amz-Credential")?, field("X-Amz-Signature")?, signed).map_err(malformed)
    }

    fn four(
        credential: &str,
        signature: &str,
        signed: (&str, u64, Option<i64>),
    ) -> Result<Self, &'static str> {
        let (headers, signed_ms, lifetime) = signed;
        let fields: Vec<&str> = credential.rsplitn(5, '/').collect();
        let ["aws4_request", "s3" | "sts", _region, date, id] = fields[..] else {
            return Err("the credential must be ID/DATE/REGION/s3/aws4_request");
        };
        if timestamp(signed_ms).get(..8) != Some(date) || credential.contains(char::is_control) {
            return Err("the credential's date is not that of the request");
        }
        let signature = HEXLOWER_PERMISSIVE.decode(signature.as_bytes()).unwrap_or_default();
        let (scope, signed_headers) = (credential[id.len() + 1..].to_owned(), headers.to_owned());
        Ok(Self {
            access_key_id: id.to_owned(),
            signature,
            version: Version::Four { scope, signed_ms, signed_headers, lifetime },
        })
    }

    fn of_old_url(query: &Query) -> Result<Self, S3Error> {
        let expires_secs = query.get("Expires").and_then(|secs| secs.parse().ok());
        let (Some(id), Some(signature), Some(expires_secs)) =
            (query.get("AWSAccessKeyId"), query.get("Signature"), expires_secs)
        else {
            return Err(Code::AccessDenied
                .because("a presigned URL needs AWSAccessKeyId, Signature and Expires"));
        };
        let signature = BASE64.decode(signature.as_bytes()).unwrap_or_default();
        Ok(Self {
            access_key_id: id.to_owned(),
            signature,
            version: Version::TwoInUrl { expires_secs },
        })
    }

    /// Returns `None` for an anonymous form. `field` looks up a name in lowercase.
    pub(crate) fn of_form<'f>(
        field: impl Fn(&str) -> Option<&'f str>,
    ) -> Result<Option<Self>, S3Error> {
        let invalid = |why: &str| Code::InvalidArgument.because(format!("invalid form: {why}"));
        let short = |name: &str| {
            let value = field(name).filter(|it| it.len() <= FIELD_BYTES_MAX);
            value.ok_or_else(|| invalid(&format!("{name} is missing or too long")))
        };
        let signed = if field("x-amz-credential").is_some() {
            check_algorithm(short("x-amz-algorithm")?)?;
            let signed_ms = parse_time(short("x-amz-date")?)
                .ok_or_else(|| invalid("x-amz-date is not a time"))?;
            Self::four(short("x-amz-credential")?, short("x-amz-signature")?, ("", signed_ms, None))
                .map_err(invalid)?
        } else if field("awsaccesskeyid").or(field("policy")).is_some() {
            let signature = BASE64.decode(short("signature")?.as_bytes()).unwrap_or_default();
            Self {
                access_key_id: short("awsaccesskeyid")?.to_owned(),
                signature,
                version: Version::TwoInHeader,
            }
        } else {
            return Ok(None);
        };
        let policy = field("policy").ok_or_else(|| invalid("policy is missing"))?.to_owned();
        Ok(Some(Self {
            version: Version::Form { scope: signed.scope().to_owned(), policy },
            ..signed
        }))
    }

    /// Returns the date, region and service of version 4, or an empty text.
    pub(crate) fn scope(&self) -> &str {
        match &self.version {
            Version::Four { scope, .. } | Version::Form { scope, .. } => scope,
            Version::TwoInUrl { .. } | Version::TwoInHeader => "",
        }
    }

    pub(crate) fn is_for_sts(&self) -> bool {
        self.scope().ends_with("/sts/aws4_request")
    }

    pub(crate) fn is_presigned(&self) -> bool {
        matches!(self.version, Version::Four { lifetime: Some(_), .. } | Version::TwoInUrl { .. })
    }

    /// Refuses an expired URL. Unless the cluster `is_open`, also refuses a request from a wrong clock.
    pub(crate) fn check_time(&self, now_ms: u64, is_open: bool) -> Result<(), S3Error> {
        let skew_ms = SKEW_MAX.as_millis() as u64;
        let denied = |why: &str| Err(Code::AccessDenied.because(why));
        let expires_ms = match self.version {
            Version::Four { signed_ms, lifetime: None, .. }
                if !is_open && signed_ms.abs_diff(now_ms) > skew_ms =>
            {
                let (theirs, ours) = (timestamp(signed_ms), timestamp(now_ms));
                return Err(Code::RequestTimeTooSkewed.because(format!(
                    "the request's time is {theirs}, but the server's is {ours}"
                )));
            }
            Version::Four { lifetime: None, .. } | Version::TwoInHeader | Version::Form { .. } => {
                return Ok(());
            }
            Version::Four { signed_ms, .. } if signed_ms > now_ms + skew_ms => {
                return denied("Request is not valid yet");
            }
            Version::Four { signed_ms, lifetime: Some(secs), .. } => {
                signed_ms.saturating_add_signed(secs.saturating_mul(1000))
            }
            Version::TwoInUrl { expires_secs } => expires_secs.saturating_mul(1000),
        };
        if expires_ms <= now_ms {
            return denied("Request has expired");
        }
        if !is_open && expires_ms - now_ms > LIFETIME_MAX.as_millis() as u64 + skew_ms {
            return denied("a presigned URL may be valid for at most seven days");
        }
        Ok(())
    }
}

fn check_algorithm(name: &str) -> Result<(), S3Error> {
    match name {
        ALGORITHM => Ok(()),
        "AWS4-ECDSA-P256-SHA256" => Err(not_implemented("signature version 4a")),
        // The value is not quoted, because it may be a secret of another protocol.
        _ => Err(Code::InvalidArgument
            .because(format!("unknown kind of authorization; sign with {ALGORITHM}"))),
    }
}

/// Reads a time such as `20130524T000000Z`, or an HTTP date, as milliseconds since the Unix epoch.
fn parse_time(text: &str) -> Option<u64> {
    let compact = NaiveDateTime::parse_from_str(text, "%Y%m%dT%H%M%SZ")
        .map(|time| time.and_utc().timestamp_millis());
    let time =
        compact.or_else(|_| DateTime::parse_from_rfc2822(text).map(|time| time.timestamp_millis()));
    time.ok()?.try_into().ok()
}

/// Turns the `x-amz-` parameters of a URL into headers, as which S3 treats them.
pub(super) fn hoist(headers: &mut HeaderMap, query: &Query) -> Result<(), S3Error> {
    const OF_SIGNATURE: [&str; 6] =
        ["algorithm", "credential", "date", "expires", "signedheaders", "signature"];
    for (name, value) in &query.0 {
        let name = name.to_ascii_lowercase();
        if name.strip_prefix("x-amz-").is_none_or(|rest| OF_SIGNATURE.contains(&rest)) {
            continue;
        }
        let invalid = || {
            Code::InvalidArgument.because(format!(
                "the parameter {name:?} is not a valid header, or differs from that header"
            ))
        };
        let header = HeaderName::try_from(&name).map_err(|_| invalid())?;
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?;
        if headers.get_all(&header).iter().any(|sent| *sent != value) {
            return Err(invalid());
        }
        headers.insert(header, value);
    }
    Ok(())
}
