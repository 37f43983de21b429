//! Decodes the body of a request, and verifies it while it streams.
//!
//! The decoded body ends normally only after its length and all of its checksums and signatures were found right.
//! Nothing is stored before that.

pub(crate) mod chunks;
mod md5_thread;

use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

use axum::body::{Body, BodyDataStream, HttpBody as _};
use axum::http::HeaderMap;
use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use doldam_proto::wire::ContentTag;
use futures::{StreamExt, stream};
use ring::digest::{Context, SHA256};
use tokio::sync::Semaphore;

use self::chunks::{Chunks, Signer};
use self::md5_thread::Md5Job;
use crate::checksum::{self, Hasher, Requested};
use crate::error::{Code, S3Error, not_implemented};
use crate::request::{number_header, text};

pub(crate) const CONTENT_SHA256: &str = "x-amz-content-sha256";
pub(crate) const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
/// After hashing this many bytes, a body lets the other requests on its thread run.
const YIELD_BYTES: u64 = 256 << 10;

/// What the headers of a request promise about its body.
#[derive(Default)]
pub(crate) struct Expected {
    /// The decoded length, if it is known.
    pub(crate) length: Option<u64>,
    /// The lengths that the policy of a form allows.
    pub(crate) lengths: Option<RangeInclusive<u64>>,
    pub(crate) checksum: Requested,
    md5: Option<Vec<u8>>,
    sha256: Option<Vec<u8>>,
    chunks: Option<Chunks>,
}

impl Expected {
    /// Reads the headers. `signer` verifies signed chunks, and is `None` on an open cluster.
    pub(crate) fn of(
        headers: &HeaderMap,
        body: &Body,
        signer: Option<Signer>,
    ) -> Result<Self, S3Error> {
        let mut expected = Self {
            length: body.size_hint().exact(),
            checksum: Requested::of(headers)?,
            ..Self::default()
        };
        let decoded_length = number_header(headers, "x-amz-decoded-content-length")?;
        let is_chunked = decoded_length.is_some()
            && headers
                .get_all("content-encoding")
                .iter()
                .any(|it| it.to_str().is_ok_and(|it| it.contains("aws-chunked")));
        match text(headers, CONTENT_SHA256)?.unwrap_or(UNSIGNED) {
            UNSIGNED if !is_chunked => {}
            UNSIGNED | "STREAMING-UNSIGNED-PAYLOAD-TRAILER" => {
                expected.chunks = Some(Chunks::new(None));
            }
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" | "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER" => {
                expected.chunks = Some(Chunks::new(signer));
            }
            other if other.starts_with("STREAMING-") => return Err(not_implemented(other)),
            hash => {
                let hash = HEXLOWER_PERMISSIVE
                    .decode(hash.as_bytes())
                    .ok()
                    .filter(|hash| hash.len() == 32 && !is_chunked);
                expected.sha256 = Some(hash.ok_or_else(|| {
                    Code::InvalidArgument.because(format!("invalid {CONTENT_SHA256}"))
                })?);
            }
        }
        if expected.chunks.is_some() {
            expected.length = decoded_length;
        }
        if let Some(md5) = text(headers, "content-md5")? {
            let md5 = BASE64.decode(md5.as_bytes()).ok().filter(|md5| md5.len() == 16);
            expected.md5 = Some(md5.ok_or_else(|| {
                Code::InvalidDigest.because("Content-MD5 must be 16 bytes in Base64")
            })?);
        }
        Ok(expected)
    }

    /// Expects `length` bytes that are read from the cluster, and computes their `checksum`.
    pub(crate) fn copy(length: u64, checksum: Requested) -> Self {
        Self { length: Some(length), checksum, ..Self::default() }
    }

    /// Replaces `body` with its decoded bytes. A large body computes its MD5 on one of the `threads`, if one is free.
    pub(crate) fn decode(self, body: &mut Body, threads: &Arc<Semaphore>) -> Verdict {
        let verdict = Verdict::default();
        let decoder = Decoder {
            raw: std::mem::take(body).into_data_stream(),
            input: Bytes::new(),
            received: 0,
            md5: Md5Job::new(threads, self.length),
            sha256: self.sha256.as_ref().map(|_| Context::new(&SHA256)),
            hasher: self.checksum.algorithm.map(checksum::Algorithm::hasher),
            expected: self,
        };
        let pieces =
            stream::unfold(Some((Box::new(decoder), verdict.clone())), |state| async move {
                let (mut decoder, verdict) = state?;
                let result = match decoder.next().await {
                    Ok(Some(bytes)) => return Some((Ok(bytes), Some((decoder, verdict)))),
                    Ok(None) => decoder.finish().await,
                    Err(error) => Err(error),
                };
                let error = verdict.0.get_or_init(|| result).as_ref().err()?;
                Some((Err(std::io::Error::other(error.message.clone())), None))
            });
        *body = Body::from_stream(pieces.fuse());
        verdict
    }
}

/// The result of verifying a body. It is known once the decoded body has ended or failed.
#[derive(Clone, Default)]
pub(crate) struct Verdict(Arc<OnceLock<Result<ContentTag, S3Error>>>);

impl Verdict {
    /// Returns the hashes of a body that was `read` to its end. The body's own error takes precedence.
    pub(crate) fn after(&self, read: Result<(), S3Error>) -> Result<ContentTag, S3Error> {
        match (self.0.get().cloned(), read) {
            (Some(Err(error)), _) | (_, Err(error)) => Err(error),
            (Some(Ok(tag)), Ok(())) => Ok(tag),
            (None, Ok(())) => Err(Code::InternalError.because("the body was not read to its end")),
        }
    }
}

struct Decoder {
    raw: BodyDataStream,
    /// Raw bytes that are not decoded yet.
    input: Bytes,
    expected: Expected,
    received: u64,
    md5: Md5Job,
    sha256: Option<Context>,
    hasher: Option<Hasher>,
}

impl Decoder {
    async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        let bytes = loop {
            if self.input.is_empty() {
                let Some(raw) = self.raw.next().await else { return Ok(None) };
                self.input = raw.map_err(|cause| {
                    Code::IncompleteBody.because(format!("the body was interrupted: {cause}"))
                })?;
            }
            let bytes = match &mut self.expected.chunks {
                Some(chunks) => chunks.decode(&mut self.input)?,
                None => std::mem::take(&mut self.input),
            };
            if !bytes.is_empty() {
                break bytes;
            }
        };
        let before = self.received;
        self.received += bytes.len() as u64;
        if self.expected.length.is_some_and(|length| self.received > length) {
            return Err(Code::IncompleteBody.because("the body is longer than its headers state"));
        }
        if let Some(max) = self
            .expected
            .lengths
            .as_ref()
            .map(RangeInclusive::end)
            .filter(|max| self.received > **max)
        {
            return Err(
                Code::EntityTooLarge.because(format!("the policy allows at most {max} bytes"))
            );
        }
        self.md5.update(&bytes).await?;
        self.sha256.iter_mut().for_each(|hasher| hasher.update(&bytes));
        self.hasher.iter_mut().for_each(|hasher| hasher.update(&bytes));
        if before / YIELD_BYTES != self.received / YIELD_BYTES {
            tokio::task::yield_now().await;
        }
        Ok(Some(bytes))
    }

    async fn finish(self: Box<Self>) -> Result<ContentTag, S3Error> {
        let Self { expected, received, md5, sha256, hasher, .. } = *self;
        let trailer = expected.chunks.map(Chunks::finish).transpose()?.flatten();
        if let Some(length) = expected.length.filter(|length| *length != received) {
            return Err(Code::IncompleteBody.because(format!(
                "the body has {received} bytes, but its headers state {length}"
            )));
        }
        if let Some(min) =
            expected.lengths.as_ref().map(RangeInclusive::start).filter(|min| received < **min)
        {
            return Err(
                Code::EntityTooSmall.because(format!("the policy requires at least {min} bytes"))
            );
        }
        if sha256
            .zip(expected.sha256)
            .is_some_and(|(found, expected)| found.finish().as_ref() != expected)
        {
            return Err(Code::XAmzContentSHA256Mismatch
                .because(format!("the body does not match {CONTENT_SHA256}")));
        }
        let md5 = md5.finish().await?;
        if expected.md5.is_some_and(|expected| expected != md5) {
            return Err(Code::BadDigest.because("the body does not match Content-MD5"));
        }
        let checksum = hasher.map(Hasher::finish);
        let in_trailer = match (&checksum, trailer, expected.checksum.is_in_trailer) {
            (_, None, false) => None,
            (Some(checksum), Some((name, value)), true)
                if name == checksum::header_name(checksum) =>
            {
                Some(value)
            }
            _ => {
                return Err(Code::IncompleteBody
                    .because("the body's trailer is not the one that x-amz-trailer names"));
            }
        };
        if let Some(checksum) = &checksum {
            in_trailer
                .iter()
                .chain(&expected.checksum.value)
                .try_for_each(|value| checksum::verify(checksum, 0, value))?;
        }
        Ok(ContentTag { md5, checksum, ..ContentTag::default() })
    }
}
