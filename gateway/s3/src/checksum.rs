//! S3's checksums, of a body and of a multipart object.

use std::hash::Hasher as _;

use axum::http::HeaderMap;
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use data_encoding::BASE64;
use doldam_proto::wire::Checksum;
use md5::{Digest, Md5};
use ring::digest::{self, Context};
use twox_hash::{XxHash3_64, XxHash3_128, XxHash64};

use crate::error::{Code, S3Error};
use crate::request::{Query, text};

const HEADER_PREFIX: &str = "x-amz-checksum-";
pub(crate) const TYPE_HEADER: &str = "x-amz-checksum-type";
/// The headers that name an algorithm without giving a value.
const ALGORITHM_HEADERS: [&str; 2] = ["x-amz-checksum-algorithm", "x-amz-sdk-checksum-algorithm"];

/// A checksum algorithm, by its name in S3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Algorithm(&'static str);

const ALL: [&str; 10] = [
    "CRC32",
    "CRC32C",
    "CRC64NVME",
    "SHA1",
    "SHA256",
    "SHA512",
    "MD5",
    "XXHASH64",
    "XXHASH3",
    "XXHASH128",
];

impl Algorithm {
    pub(crate) fn parse(name: &str) -> Result<Self, S3Error> {
        let known = ALL.into_iter().find(|known| known.eq_ignore_ascii_case(name));
        known.map(Self).ok_or_else(|| {
            Code::InvalidRequest.because(format!(
                "unknown checksum algorithm {name:?}; use one of {}",
                ALL.join(", ")
            ))
        })
    }

    /// Returns the algorithm whose value the header or trailer `name` carries, if it is such a header.
    pub(crate) fn of_header(name: &str) -> Result<Option<Self>, S3Error> {
        let name = name
            .strip_prefix(HEADER_PREFIX)
            .filter(|rest| !["algorithm", "mode", "type"].contains(rest));
        name.map(Self::parse).transpose()
    }

    pub(crate) fn name(self) -> &'static str {
        self.0
    }

    fn crc(self) -> Option<(CrcAlgorithm, usize)> {
        match self.0 {
            "CRC32" => Some((CrcAlgorithm::Crc32IsoHdlc, 4)),
            "CRC32C" => Some((CrcAlgorithm::Crc32Iscsi, 4)),
            "CRC64NVME" => Some((CrcAlgorithm::Crc64Nvme, 8)),
            _ => None,
        }
    }

    pub(crate) fn hasher(self) -> Hasher {
        let state = match (self.crc(), self.0) {
            (Some((algorithm, bytes)), _) => {
                State::Crc(Box::new(crc_fast::Digest::new(algorithm)), bytes)
            }
            (_, "SHA1") => State::Sha(Box::new(Context::new(&digest::SHA1_FOR_LEGACY_USE_ONLY))),
            (_, "SHA256") => State::Sha(Box::new(Context::new(&digest::SHA256))),
            (_, "SHA512") => State::Sha(Box::new(Context::new(&digest::SHA512))),
            (_, "MD5") => State::Md5(Md5::new()),
            (_, "XXHASH64") => State::Xx64(XxHash64::with_seed(0)),
            (_, "XXHASH3") => State::Xx3(Box::default()),
            _ => State::Xx128(Box::default()),
        };
        Hasher(self, state)
    }

    /// Returns whether a multipart object's checksum is composite, given the `wanted` type.
    pub(crate) fn is_composite(self, wanted: Option<&str>) -> Result<bool, S3Error> {
        match (wanted, self.crc()) {
            (None | Some("FULL_OBJECT"), Some((_, 8))) | (Some("FULL_OBJECT"), Some(_)) => {
                Ok(false)
            }
            (None | Some("COMPOSITE"), None | Some((_, 4))) => Ok(true),
            (wanted, _) => Err(Code::InvalidRequest.because(format!(
                "{} has no checksum type {:?}",
                self.0,
                wanted.unwrap_or_default()
            ))),
        }
    }

    /// Computes the checksum of an object from the checksum and the length of each part. This may take seconds.
    pub(crate) fn of_parts(self, parts: &[(Bytes, u64)], composite: bool) -> Checksum {
        let Some((algorithm, bytes)) = self.crc().filter(|_| !composite) else {
            let mut hasher = self.hasher();
            for (value, _) in parts {
                hasher.update(value);
            }
            return Checksum { composite: true, ..hasher.finish() };
        };
        let number =
            |value: &[u8]| value.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let all = parts.iter().fold(0, |all, (value, length)| {
            crc_fast::checksum_combine(algorithm, all, number(value), *length)
        });
        self.checksum(&all.to_be_bytes()[8 - bytes..])
    }

    fn checksum(self, value: &[u8]) -> Checksum {
        Checksum {
            algorithm: self.0.to_owned(),
            value: Bytes::copy_from_slice(value),
            composite: false,
        }
    }
}

pub(crate) struct Hasher(Algorithm, State);

enum State {
    /// With the length of the result in bytes.
    Crc(Box<crc_fast::Digest>, usize),
    Sha(Box<Context>),
    Md5(Md5),
    Xx64(XxHash64),
    Xx3(Box<XxHash3_64>),
    Xx128(Box<XxHash3_128>),
}

impl Hasher {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match &mut self.1 {
            State::Crc(state, _) => crc_fast::Digest::update(state, bytes),
            State::Sha(state) => state.update(bytes),
            State::Md5(state) => state.update(bytes),
            State::Xx64(state) => state.write(bytes),
            State::Xx3(state) => state.write(bytes),
            State::Xx128(state) => state.write(bytes),
        }
    }

    pub(crate) fn finish(self) -> Checksum {
        let Self(algorithm, state) = self;
        match state {
            State::Crc(state, bytes) => {
                algorithm.checksum(&crc_fast::Digest::finalize(&state).to_be_bytes()[8 - bytes..])
            }
            State::Sha(state) => algorithm.checksum(state.finish().as_ref()),
            State::Md5(state) => algorithm.checksum(&state.finalize()),
            State::Xx64(state) => algorithm.checksum(&state.finish().to_be_bytes()),
            State::Xx3(state) => algorithm.checksum(&state.finish().to_be_bytes()),
            State::Xx128(state) => algorithm.checksum(&state.finish_128().to_be_bytes()),
        }
    }
}

/// The checksum that the headers of a request ask for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Requested {
    pub(crate) algorithm: Option<Algorithm>,
    /// The expected value in Base64, unless it is not given or is in a trailer.
    pub(crate) value: Option<String>,
    pub(crate) is_in_trailer: bool,
}

impl Requested {
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, S3Error> {
        let mut requested = Self::default();
        for name in headers.keys() {
            if let Some(algorithm) = Algorithm::of_header(name.as_str())? {
                requested.require(algorithm)?;
                requested.value = text(headers, name.as_str())?.map(str::to_owned);
            }
        }
        if let Some(trailer) = text(headers, "x-amz-trailer")? {
            let algorithm = Algorithm::of_header(&trailer.to_ascii_lowercase())?;
            requested.require(algorithm.ok_or_else(|| {
                Code::InvalidRequest.because("x-amz-trailer must name a checksum")
            })?)?;
            requested.is_in_trailer = true;
        }
        for name in ALGORITHM_HEADERS {
            text(headers, name)?
                .map(|name| requested.require(Algorithm::parse(name)?))
                .transpose()?;
        }
        Ok(requested)
    }

    /// Returns whether the expected value comes from the URL's `query`, and is the CRC32 of an empty body. The AWS SDK
    /// for JavaScript puts it into presigned URLs, because it has no body when it signs them.
    pub(crate) fn is_placeholder(&self, query: &Query) -> bool {
        let (Some(algorithm), Some(value)) = (self.algorithm, &self.value) else { return false };
        let of_nothing = algorithm.hasher().finish();
        let name = header_name(&of_nothing);
        !self.is_in_trailer
            && algorithm.0 == "CRC32"
            && *value == value_text(&of_nothing, 0)
            && query.0.keys().any(|parameter| parameter.eq_ignore_ascii_case(&name))
    }

    /// Sets the algorithm, unless the request has another one.
    pub(crate) fn require(&mut self, algorithm: Algorithm) -> Result<(), S3Error> {
        match *self.algorithm.get_or_insert(algorithm) {
            other if other == algorithm => Ok(()),
            Algorithm(other) => Err(Code::InvalidRequest
                .because(format!("conflicting checksum algorithms: {other} and {}", algorithm.0))),
        }
    }
}

/// Checks that `expected`, which a client sent, is the value of `checksum`.
pub(crate) fn verify(checksum: &Checksum, parts: u32, expected: &str) -> Result<(), S3Error> {
    let found = value_text(checksum, parts);
    if expected == found || expected == BASE64.encode(&checksum.value) {
        return Ok(());
    }
    Err(Code::BadDigest.because(format!(
        "the {} checksum is {found}, but the request has {expected}",
        checksum.algorithm
    )))
}

/// Formats a checksum of an object with this many `parts`.
pub(crate) fn value_text(checksum: &Checksum, parts: u32) -> String {
    let value = BASE64.encode(&checksum.value);
    if checksum.composite { format!("{value}-{parts}") } else { value }
}

pub(crate) fn header_name(checksum: &Checksum) -> String {
    format!("{HEADER_PREFIX}{}", checksum.algorithm.to_ascii_lowercase())
}

/// Returns the XML element for a checksum's value, unless a native client has stored an unknown algorithm.
pub(crate) fn element_name(checksum: &Checksum) -> Option<String> {
    Algorithm::parse(&checksum.algorithm).ok().map(|algorithm| format!("Checksum{}", algorithm.0))
}

pub(crate) fn type_name(checksum: &Checksum) -> &'static str {
    if checksum.composite { "COMPOSITE" } else { "FULL_OBJECT" }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checksum(algorithm: Algorithm, bytes: &[u8]) -> Checksum {
        let mut hasher = algorithm.hasher();
        hasher.update(bytes);
        hasher.finish()
    }

    #[test]
    fn each_algorithm_gives_its_published_check_value() {
        let starts = [
            "cbf43926",
            "e3069283",
            "ae8b14860a799888",
            "f7c3bc1d",
            "15e2b0d3",
            "d9e6762d",
            "25f9e794",
            "8cb841db40e6ae83",
            "72dcb18b67a17dff",
            "33119477ede5dcd5",
        ];
        for (name, start) in ALL.into_iter().zip(starts) {
            let value =
                data_encoding::HEXLOWER.encode(&checksum(Algorithm(name), b"123456789").value);
            assert!(value.starts_with(start), "{name}: {value}");
        }
    }

    #[test]
    fn the_crcs_of_parts_combine_to_that_of_the_object() {
        for algorithm in ["CRC32", "CRC32C", "CRC64NVME"].map(Algorithm) {
            let parts = [&b"1234"[..], b"56789", b""]
                .map(|part| (checksum(algorithm, part).value, part.len() as u64));
            assert_eq!(algorithm.of_parts(&parts, false), checksum(algorithm, b"123456789"));
        }
    }
}
