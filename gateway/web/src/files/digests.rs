//! Verifies an upload against the digests that its sender states: `Repr-Digest` and `Content-Digest` (RFC 9530),
//! `Content-MD5` (RFC 1864) and the obsolete `Digest` (RFC 3230).
//!
//! An upload is always a whole representation, so all four cover the same bytes. A header that is malformed, or that
//! names no supported algorithm, is rejected: the sender would otherwise believe that the upload was verified.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, StatusCode};
use data_encoding::{BASE64, BASE64_NOPAD};
use md5::Md5;
use sha2::{Digest as _, Sha256, Sha512};

use crate::error::HttpError;

const HEADERS: [(&str, Syntax); 4] = [
    ("Repr-Digest", Syntax::Dictionary),
    ("Content-Digest", Syntax::Dictionary),
    ("Content-MD5", Syntax::Md5),
    ("Digest", Syntax::List),
];

#[derive(Debug, Clone, Copy)]
enum Syntax {
    /// A structured-field dictionary, as in `sha-256=:BASE64:, md5=:BASE64:`.
    Dictionary,
    /// A comma-separated list, as in `SHA-256=BASE64, MD5=BASE64`.
    List,
    /// A single MD5 digest in Base64.
    Md5,
}

impl Syntax {
    /// Splits a header line into algorithm names and encoded digests. Returns `None` if it is malformed.
    fn members(self, line: &str) -> Option<Vec<(&str, &str)>> {
        let members = line.split(',').map(str::trim);
        match self {
            Self::Md5 => Some(vec![("md5", line.trim())]),
            Self::List => members.map(|member| member.split_once('=')).collect(),
            Self::Dictionary => members
                .map(|member| {
                    // Ignore any parameters after a semicolon, because RFC 9530 defines none.
                    let (name, value) = member.split(';').next()?.split_once("=:")?;
                    Some((name, value.strip_suffix(':')?))
                })
                .collect(),
        }
    }

    fn example(self) -> &'static str {
        match self {
            Self::Dictionary => "sha-256=:BASE64:",
            Self::List => "sha-256=BASE64",
            Self::Md5 => "BASE64",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Algorithm {
    Blake3,
    Md5,
    Sha256,
    Sha512,
}

impl Algorithm {
    const ALL: [Self; 4] = [Self::Blake3, Self::Md5, Self::Sha256, Self::Sha512];

    fn name(self) -> &'static str {
        match self {
            Self::Blake3 => "blake3",
            Self::Md5 => "md5",
            Self::Sha256 => "sha-256",
            Self::Sha512 => "sha-512",
        }
    }

    fn digest_bytes(self) -> usize {
        match self {
            Self::Md5 => 16,
            Self::Blake3 | Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }

    fn hasher(self) -> Hasher {
        match self {
            Self::Blake3 => Hasher::Blake3(Box::default()),
            Self::Md5 => Hasher::Md5(Box::default()),
            Self::Sha256 => Hasher::Sha256(Box::default()),
            Self::Sha512 => Hasher::Sha512(Box::default()),
        }
    }
}

enum Hasher {
    Blake3(Box<blake3::Hasher>),
    Md5(Box<Md5>),
    Sha256(Box<Sha256>),
    Sha512(Box<Sha512>),
}

impl Hasher {
    fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Blake3(hasher) => _ = blake3::Hasher::update(hasher, bytes),
            Self::Md5(hasher) => hasher.as_mut().update(bytes),
            Self::Sha256(hasher) => hasher.as_mut().update(bytes),
            Self::Sha512(hasher) => hasher.as_mut().update(bytes),
        }
    }

    fn finish(self) -> Vec<u8> {
        match self {
            Self::Blake3(hasher) => blake3::Hasher::finalize(&hasher).as_bytes().to_vec(),
            Self::Md5(hasher) => (*hasher).finalize().to_vec(),
            Self::Sha256(hasher) => (*hasher).finalize().to_vec(),
            Self::Sha512(hasher) => (*hasher).finalize().to_vec(),
        }
    }
}

/// One digest from a header.
struct Stated {
    header: &'static str,
    algorithm: Algorithm,
    digest: Vec<u8>,
}

/// The digests that a request states, and a running hash for each of their algorithms.
pub(super) struct Digests {
    stated: Vec<Stated>,
    hashers: BTreeMap<Algorithm, Hasher>,
}

impl Digests {
    /// Parses the digest headers of a request.
    ///
    /// # Errors
    ///
    /// Returns status 400 if a header is malformed or names no supported algorithm.
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, HttpError> {
        let mut stated = Vec::new();
        for (header, syntax) in HEADERS {
            let before = stated.len();
            for line in headers.get_all(header) {
                let parsed = line.to_str().ok().and_then(|line| parse(header, syntax, line));
                stated.extend(parsed.ok_or_else(|| {
                    let next_step = format!(
                        "send `{header}: {}`, with the binary digest in base64, not in hex",
                        syntax.example()
                    );
                    rejected(format!("the {header} header is malformed"), next_step)
                })?);
            }
            if stated.len() == before && headers.contains_key(header) {
                return Err(rejected(
                    format!("the {header} header names no supported algorithm"),
                    "use sha-256, sha-512, blake3 or md5",
                ));
            }
        }
        let mut hashers = BTreeMap::new();
        for Stated { algorithm, .. } in &stated {
            hashers.entry(*algorithm).or_insert_with(|| algorithm.hasher());
        }
        Ok(Self { stated, hashers })
    }

    /// Adds the next bytes of the upload.
    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.hashers.values_mut().for_each(|hasher| hasher.update(bytes));
    }

    /// Compares every stated digest with the received bytes. Returns the names of the algorithms that were checked.
    ///
    /// # Errors
    ///
    /// Returns status 400 if a digest does not match.
    pub(super) fn verify(self, path: &str) -> Result<Vec<&'static str>, HttpError> {
        let mut verified = Vec::new();
        for (algorithm, hasher) in self.hashers {
            let (name, actual) = (algorithm.name(), hasher.finish());
            let mut stated = self.stated.iter().filter(|stated| stated.algorithm == algorithm);
            if let Some(Stated { header, digest, .. }) = stated.find(|it| it.digest != actual) {
                let (digest, actual) = (BASE64.encode(digest), BASE64.encode(&actual));
                return Err(rejected(
                    format!(
                        "{path}: checksum mismatch: {header} states the {name} digest {digest}, but the received \
                         bytes have {actual}"
                    ),
                    "check the digest and the source file, and upload it again",
                ));
            }
            verified.push(name);
        }
        Ok(verified)
    }
}

/// Rejects a digest in an HTTP trailer. It cannot be verified, because its algorithm is known only after the body has
/// been consumed.
///
/// # Errors
///
/// Returns status 400 if the trailers contain a digest.
pub(crate) fn check_trailers(trailers: &HeaderMap) -> Result<(), HttpError> {
    match HEADERS.iter().find(|(header, _)| trailers.contains_key(*header)) {
        Some((header, _)) => {
            Err(rejected(format!("a {header} trailer cannot be verified"), "send it as a header"))
        }
        None => Ok(()),
    }
}

/// Parses the digests in one header line, skipping unsupported algorithms. Returns `None` if the line is malformed.
fn parse(header: &'static str, syntax: Syntax, line: &str) -> Option<Vec<Stated>> {
    let mut stated = Vec::new();
    for (name, encoded) in syntax.members(line)? {
        let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte);
        if name.is_empty() || !name.bytes().all(is_token) {
            return None;
        }
        let known = Algorithm::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(name));
        let Some(algorithm) = known else { continue };
        // RFC 9651, section 4.2.7, asks parsers to accept missing padding.
        let digest = BASE64_NOPAD.decode(encoded.trim_end_matches('=').as_bytes());
        let digest = digest.ok().filter(|digest| digest.len() == algorithm.digest_bytes());
        stated.push(Stated { header, algorithm, digest: digest? });
    }
    Some(stated)
}

fn rejected(error: String, next_step: impl Into<String>) -> HttpError {
    HttpError::new(StatusCode::BAD_REQUEST, error + "; the file was not stored", next_step)
}
