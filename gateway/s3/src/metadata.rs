//! An object's headers, user metadata and tags, and their form as extended attributes.
//!
//! Users can also set those attributes directly. So their contents are checked again whenever they are read.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;

use crate::error::{Code, S3Error};
use crate::request::{Query, encode, text};
use crate::xml::tree::{Element, malformed};

/// The standard headers that are stored with an object. A download can override each with a `response-` parameter.
pub(crate) const STORED: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
const USER_PREFIX: &str = "x-amz-meta-";
/// The most bytes of the names and values of user metadata, and of all stored headers.
const BYTES_MAX: (usize, usize) = (2 << 10, 8 << 10);
pub(crate) const OBJECT_TAGS_MAX: usize = 10;
pub(crate) const BUCKET_TAGS_MAX: usize = 50;
/// The most characters of a tag's key, and of its value.
const TAG_CHARS_MAX: (usize, usize) = (128, 256);

fn is_stored(name: &str) -> bool {
    STORED.contains(&name) || name.starts_with(USER_PREFIX)
}

/// Returns the attribute that stores the headers of an upload.
pub(crate) fn encode_headers(headers: &HeaderMap) -> Result<Bytes, S3Error> {
    let (mut lines, mut user_bytes) = (Vec::new(), 0);
    for name in headers.keys().map(HeaderName::as_str).filter(|name| is_stored(name)) {
        let mut value =
            headers.get_all(name).iter().map(HeaderValue::as_bytes).collect::<Vec<_>>().join(&b',');
        if name == "content-encoding" {
            // `aws-chunked` describes the request, and not the object.
            let codings = value
                .split(|byte| *byte == b',')
                .filter(|coding| !coding.trim_ascii().eq_ignore_ascii_case(b"aws-chunked"));
            value = codings.collect::<Vec<_>>().join(&b',').trim_ascii().to_vec();
        }
        match name.strip_prefix(USER_PREFIX) {
            Some(own) => user_bytes += own.len() + value.len(),
            None if value.is_empty() => continue,
            None => {}
        }
        lines.extend([name.as_bytes(), b": ", &value, b"\n"].concat());
    }
    if user_bytes > BYTES_MAX.0 {
        return Err(Code::MetadataTooLarge.because(format!(
            "the user metadata has {user_bytes} bytes; the limit is {}",
            BYTES_MAX.0
        )));
    }
    if lines.len() > BYTES_MAX.1 {
        return Err(Code::RequestHeaderSectionTooLarge
            .because(format!("the headers to store exceed {} bytes", BYTES_MAX.1)));
    }
    Ok(lines.into())
}

/// Returns the headers in a stored attribute. Any line that an upload cannot have stored is skipped.
pub(crate) fn decode_headers(attribute: &[u8]) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
    attribute[..attribute.len().min(BYTES_MAX.1)].split(|byte| *byte == b'\n').filter_map(|line| {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        let name = HeaderName::from_bytes(name).ok().filter(|name| is_stored(name.as_str()))?;
        Some((name, HeaderValue::from_bytes(value[1..].trim_ascii()).ok()?))
    })
}

/// Returns a stored attribute without the user metadata in which clients record the MD5 of an object.
pub(crate) fn without_md5(attribute: &[u8]) -> Bytes {
    let mut lines = Vec::new();
    for (name, value) in decode_headers(attribute) {
        let value = match name.as_str().strip_prefix(USER_PREFIX) {
            Some("md5" | "md5chksum" | "md5sum" | "content-md5") => continue,
            Some("s3cmd-attrs") => {
                let fields = value.as_bytes().split(|byte| *byte == b'/');
                fields.filter(|field| !field.starts_with(b"md5:")).collect::<Vec<_>>().join(&b'/')
            }
            Some(_) | None => value.as_bytes().to_vec(),
        };
        lines.extend([name.as_str().as_bytes(), b": ", &value, b"\n"].concat());
    }
    lines.into()
}

/// The tags of an object or a bucket, sorted by key.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tags(pub(crate) BTreeMap<String, String>);

impl Tags {
    /// Reads the header `x-amz-tagging`.
    pub(crate) fn of_header(headers: &HeaderMap) -> Result<Self, S3Error> {
        let query = Query::parse(text(headers, "x-amz-tagging")?.unwrap_or_default());
        Self(
            query
                .map_err(|error| {
                    Code::InvalidTag.because(format!("invalid x-amz-tagging: {}", error.message))
                })?
                .0,
        )
        .checked(OBJECT_TAGS_MAX)
    }

    /// Reads a `Tagging` document with at most `max` tags.
    pub(crate) fn of_document(document: &Element, max: usize) -> Result<Self, S3Error> {
        let mut tags = BTreeMap::new();
        let [set] = &document.children[..] else {
            return Err(malformed("Tagging needs one TagSet"));
        };
        document.only(&["TagSet"]).and(set.only(&["Tag"]))?;
        for tag in &set.children {
            let key = tag.required("Key")?;
            if tags.insert(key.to_owned(), tag.required("Value")?.to_owned()).is_some() {
                return Err(Code::InvalidTag.because(format!("the tag {key:?} occurs twice")));
            }
        }
        Self(tags).checked(max)
    }

    fn checked(self, max: usize) -> Result<Self, S3Error> {
        let (key_max, value_max) = TAG_CHARS_MAX;
        let fits =
            |text: &str, max| text.chars().count() <= max && !text.contains(char::is_control);
        if self.0.len() <= max
            && self
                .0
                .iter()
                .all(|(key, value)| !key.is_empty() && fits(key, key_max) && fits(value, value_max))
        {
            return Ok(self);
        }
        Err(Code::InvalidTag.because(format!(
            "the limit is {max} tags, with keys of 1 to {key_max} and values of up to {value_max} printable characters"
        )))
    }

    pub(crate) fn decode(attribute: &[u8]) -> Self {
        Self(Query::parse(&String::from_utf8_lossy(attribute)).unwrap_or_default().0)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let pairs: Vec<String> = self
            .0
            .iter()
            .map(|(key, value)| format!("{}={}", encode(key), encode(value)))
            .collect();
        pairs.join("&").into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attribute_that_a_user_has_set_cannot_add_other_headers() {
        let attribute = b"set-cookie: a\ncontent-length: 1\nContent-Type: text/plain\r\n\
                          x-amz-meta-a:\nx-amz-meta-b: \x00\n:";
        let headers: Vec<_> = decode_headers(attribute)
            .map(|(name, value)| format!("{name}={}", value.to_str().unwrap()))
            .collect();
        assert_eq!(headers, ["content-type=text/plain", "x-amz-meta-a="]);
    }
}
