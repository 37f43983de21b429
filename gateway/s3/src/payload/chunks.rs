//! Decodes an `aws-chunked` body as it arrives, without buffering a chunk.
//!
//! ```text
//! LENGTH[;chunk-signature=HEX]\r\n  DATA\r\n      repeated; the last chunk has the length 0 and no data
//! x-amz-checksum-NAME:VALUE\r\n                   optional
//! x-amz-trailer-signature:HEX\r\n                 after the checksum of a signed body
//! \r\n
//! ```
//!
//! Each signature covers the previous one, so chunks cannot be dropped or reordered.

use bytes::{Buf, Bytes};
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use doldam_runtime::security::signature::{ALGORITHM, SigningKey, timestamp};
use ring::digest::{Context, SHA256, digest};

use crate::auth::credentials::{Credentials, Version};
use crate::error::{Code, S3Error};

/// The most bytes of the line before a chunk, and of a trailer.
const LINE_BYTES_MAX: usize = 256;
/// The most lines after the last chunk. Clients differ in how many empty ones they send.
const TRAILER_LINES_MAX: u8 = 8;

/// Verifies the chain of signatures of one body.
#[derive(Debug, Clone)]
pub(crate) struct Signer {
    key: SigningKey,
    /// The time and the scope of the request, on two lines.
    context: String,
    previous: Vec<u8>,
}

impl Signer {
    /// Starts the chain with the verified signature of the request itself.
    pub(crate) fn of(key: SigningKey, credentials: &Credentials) -> Option<Self> {
        let Version::Four { scope, signed_ms, .. } = &credentials.version else { return None };
        Some(Self {
            key,
            context: format!("{}\n{scope}", timestamp(*signed_ms)),
            previous: credentials.signature.clone(),
        })
    }

    /// Checks the next `signature`, which is that of a `kind` of content with these `hashes`.
    fn verify(&mut self, kind: &str, hashes: &[&[u8]], signature: &str) -> Result<(), S3Error> {
        let mut text =
            format!("{ALGORITHM}-{kind}\n{}\n{}", self.context, HEXLOWER.encode(&self.previous));
        for hash in hashes {
            text.push('\n');
            HEXLOWER.encode_append(hash, &mut text);
        }
        self.previous = HEXLOWER_PERMISSIVE.decode(signature.as_bytes()).unwrap_or_default();
        if self.key.verifies(text.as_bytes(), &self.previous) {
            return Ok(());
        }
        Err(Code::SignatureDoesNotMatch
            .because("the signature of a chunk or of the trailer is wrong"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Length,
    /// With the number of bytes that the chunk still has.
    Data(u64),
    AfterData,
    /// With the number of lines so far.
    Trailer(u8),
}

pub(crate) struct Chunks {
    state: State,
    line: Vec<u8>,
    signer: Option<Signer>,
    /// The signature of the current chunk, and the hash of its data so far.
    signed: Option<(String, Context)>,
    trailer: Option<(String, String)>,
    is_trailer_signed: bool,
}

fn malformed(why: &str) -> S3Error {
    Code::IncompleteBody.because(format!("invalid aws-chunked body: {why}"))
}

impl Chunks {
    /// Creates a decoder. Without a `signer`, it skips signatures.
    pub(crate) fn new(signer: Option<Signer>) -> Self {
        Self {
            state: State::Length,
            line: Vec::new(),
            signer,
            signed: None,
            trailer: None,
            is_trailer_signed: false,
        }
    }

    /// Consumes a part of `input`, and returns the data in it, which may be empty.
    pub(crate) fn decode(&mut self, input: &mut Bytes) -> Result<Bytes, S3Error> {
        if let State::Data(left) = self.state {
            let data = input.split_to(left.min(input.len() as u64) as usize);
            self.signed.iter_mut().for_each(|(_, hash)| hash.update(&data));
            self.state = match left - data.len() as u64 {
                0 => State::AfterData,
                left => State::Data(left),
            };
            return Ok(data);
        }
        let room = input.len().min(LINE_BYTES_MAX + 1 - self.line.len());
        let end = input[..room].iter().position(|byte| *byte == b'\n');
        self.line.extend_from_slice(&input[..end.unwrap_or(room)]);
        input.advance(end.map_or(room, |end| end + 1));
        if self.line.len() > LINE_BYTES_MAX {
            return Err(malformed("a line is too long"));
        }
        if end.is_some() {
            self.end_line()?;
        }
        Ok(Bytes::new())
    }

    fn end_line(&mut self) -> Result<(), S3Error> {
        let line = String::from_utf8(std::mem::take(&mut self.line))
            .map_err(|_| malformed("a line is not text"))?;
        let line = line.strip_suffix('\r').unwrap_or(&line);
        self.state = match self.state {
            State::Length => {
                let (length, extension) = line.split_once(';').unwrap_or((line, ""));
                let length =
                    u64::from_str_radix(length, 16).ok().filter(|_| !length.starts_with('+'));
                let signature = extension.strip_prefix("chunk-signature=").unwrap_or_default();
                self.signed =
                    self.signer.as_ref().map(|_| (signature.to_owned(), Context::new(&SHA256)));
                match length.ok_or_else(|| malformed("a chunk has no length"))? {
                    0 => self.end_chunk().map(|()| State::Trailer(0))?,
                    length => State::Data(length),
                }
            }
            State::AfterData if line.is_empty() => self.end_chunk().map(|()| State::Length)?,
            State::Data(_) | State::AfterData => {
                return Err(malformed("a chunk is longer than it states"));
            }
            State::Trailer(TRAILER_LINES_MAX) => {
                return Err(malformed("it continues after its end"));
            }
            State::Trailer(lines) if line.is_empty() => State::Trailer(lines + 1),
            State::Trailer(lines) => self.add_trailer(line).map(|()| State::Trailer(lines + 1))?,
        };
        Ok(())
    }

    fn end_chunk(&mut self) -> Result<(), S3Error> {
        let Some((signer, (signature, hash))) = self.signer.as_mut().zip(self.signed.take()) else {
            return Ok(());
        };
        signer.verify(
            "PAYLOAD",
            &[digest(&SHA256, b"").as_ref(), hash.finish().as_ref()],
            &signature,
        )
    }

    fn add_trailer(&mut self, line: &str) -> Result<(), S3Error> {
        let (name, value) =
            line.split_once(':').ok_or_else(|| malformed("it continues after its end"))?;
        let (name, value) = (name.to_ascii_lowercase(), value.trim());
        match (&self.trailer, name == "x-amz-trailer-signature" && !self.is_trailer_signed) {
            (None, false) => self.trailer = Some((name, value.to_owned())),
            (Some((signed_name, signed_value)), true) => {
                let hash = digest(&SHA256, format!("{signed_name}:{signed_value}\n").as_bytes());
                self.signer
                    .iter_mut()
                    .try_for_each(|signer| signer.verify("TRAILER", &[hash.as_ref()], value))?;
                self.is_trailer_signed = true;
            }
            _ => return Err(malformed("it may have one checksum as its trailer")),
        }
        Ok(())
    }

    /// Checks that the body is complete, and returns the name and the value of its trailer.
    pub(crate) fn finish(self) -> Result<Option<(String, String)>, S3Error> {
        if !matches!(self.state, State::Trailer(_)) || !self.line.is_empty() {
            return Err(malformed("it ends before its last chunk"));
        }
        if self.signer.is_some() && self.trailer.is_some() && !self.is_trailer_signed {
            return Err(Code::SignatureDoesNotMatch.because("the trailer is not signed"));
        }
        Ok(self.trailer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of a chunked upload in Amazon's documentation of signature version 4.
    fn example() -> (Signer, [String; 3]) {
        let scope = "20130524/us-east-1/s3/aws4_request";
        let key = SigningKey::derive("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", scope);
        let previous = HEXLOWER
            .decode(b"4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9")
            .unwrap();
        let chunk = |length: usize, signature| {
            format!("{length:x};chunk-signature={signature}\r\n{}\r\n", "a".repeat(length))
        };
        let chunks = [
            chunk(65_536, "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648"),
            chunk(1024, "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497"),
            chunk(0, "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9"),
        ];
        (Signer { key, context: format!("20130524T000000Z\n{scope}"), previous }, chunks)
    }

    fn decode(
        signer: Option<Signer>,
        body: &str,
        piece_bytes: usize,
    ) -> Result<(usize, Option<(String, String)>), Code> {
        let (mut chunks, mut length) = (Chunks::new(signer), 0);
        for mut piece in body.as_bytes().chunks(piece_bytes).map(Bytes::copy_from_slice) {
            while !piece.is_empty() {
                length += chunks.decode(&mut piece).map_err(|error| error.code)?.len();
            }
        }
        Ok((length, chunks.finish().map_err(|error| error.code)?))
    }

    #[test]
    fn signed_chunks_cannot_be_changed_omitted_or_truncated() {
        let (signer, [first, second, last]) = example();
        let decode = |body: &str| decode(Some(signer.clone()), body, 7);
        let whole = format!("{first}{second}{last}");
        assert_eq!(decode(&whole), Ok((66_560, None)));
        assert_eq!(decode(&whole.replacen("aaaa", "aaab", 1)), Err(Code::SignatureDoesNotMatch));
        assert_eq!(decode(&format!("{first}{last}")), Err(Code::SignatureDoesNotMatch));
        assert_eq!(decode(&format!("{first}{second}")), Err(Code::IncompleteBody));
        assert_eq!(
            decode(&format!("{whole}x-amz-checksum-crc32:AAAAAA==\r\n")),
            Err(Code::SignatureDoesNotMatch)
        );
    }

    #[test]
    fn an_unsigned_body_yields_its_trailer_and_must_end_properly() {
        let body = "3\r\nabc\r\n0\r\nX-Amz-Checksum-CRC32: NSRBwg==\r\n\r\n";
        let trailer = ("x-amz-checksum-crc32".to_owned(), "NSRBwg==".to_owned());
        for piece_bytes in [1, 2, 100] {
            assert_eq!(decode(None, body, piece_bytes), Ok((3, Some(trailer.clone()))));
        }
        for bad in [
            "3\r\nabcd\r\n0\r\n\r\n",
            "3\r\nabc\r\n",
            "x\r\n",
            "0\r\n\r\n3\r\nabc\r\n",
            &"0".repeat(300),
            &format!("0{}", "\r\n".repeat(20)),
        ] {
            assert_eq!(decode(None, bad, 100), Err(Code::IncompleteBody), "{bad:?}");
        }
    }
}
