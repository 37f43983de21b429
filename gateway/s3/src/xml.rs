//! Writes the XML of responses. [`tree`] reads that of requests.

pub(crate) mod tree;

use std::fmt::{self, Display, Write};

use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use doldam_proto::wire::Checksum;
use doldam_runtime::calendar;

use crate::checksum;

pub(crate) const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
pub(crate) const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/xml");
/// The last millisecond of the year 9999. A file's time can be set beyond that, but clients cannot read it.
pub(crate) const TIME_MS_MAX: u64 = 253_402_300_799_999;

pub(crate) fn time_text(milliseconds: u64) -> impl Display {
    calendar::from_millis(milliseconds.min(TIME_MS_MAX)).format("%FT%T%.3fZ")
}

/// A document whose root element is still open.
#[derive(Debug)]
pub(crate) struct Document {
    root: &'static str,
    text: String,
    /// Further headers of its response.
    pub(crate) headers: HeaderMap,
}

impl Document {
    pub(crate) fn new(root: &'static str) -> Self {
        Self::in_namespace(root, NAMESPACE)
    }

    pub(crate) fn in_namespace(root: &'static str, namespace: &str) -> Self {
        Self {
            root,
            text: format!("{DECLARATION}<{root} xmlns=\"{namespace}\">"),
            headers: HeaderMap::new(),
        }
    }

    pub(crate) fn without_namespace(root: &'static str) -> Self {
        Self { root, text: format!("{DECLARATION}<{root}>"), headers: HeaderMap::new() }
    }

    /// Adds an element with the text `value`.
    pub(crate) fn field(&mut self, name: &str, value: impl Display) -> &mut Self {
        self.element(name, |this| _ = write!(Escaped(&mut this.text), "{value}")) // Writing to a string cannot fail.
    }

    pub(crate) fn optional(&mut self, name: &str, value: Option<impl Display>) -> &mut Self {
        match value {
            Some(value) => self.field(name, value),
            None => self,
        }
    }

    /// Adds an element whose children `fill` adds.
    pub(crate) fn element(&mut self, name: &str, fill: impl FnOnce(&mut Self)) -> &mut Self {
        self.text.extend(["<", name, ">"]);
        fill(self);
        self.text.extend(["</", name, ">"]);
        self
    }

    /// Adds the grantee of an ACL, which is of this `kind`.
    pub(crate) fn grantee(
        &mut self,
        kind: &'static str,
        fill: impl FnOnce(&mut Self),
    ) -> &mut Self {
        self.text.push_str(r#"<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance""#);
        self.text.extend([" xsi:type=\"", kind, "\">"]);
        fill(self);
        self.text.push_str("</Grantee>");
        self
    }

    pub(crate) fn etag(&mut self, etag: &str) -> &mut Self {
        self.field("ETag", format_args!("\"{etag}\""))
    }

    pub(crate) fn time(&mut self, name: &str, milliseconds: u64) -> &mut Self {
        self.field(name, time_text(milliseconds))
    }

    pub(crate) fn user(&mut self, element: &str, name: &str) -> &mut Self {
        self.element(element, |user| _ = user.field("ID", name).field("DisplayName", name))
    }

    /// Adds the value of the checksum, if any, of an object with this many `parts`.
    pub(crate) fn checksum(&mut self, checksum: Option<&Checksum>, parts: u32) -> &mut Self {
        match checksum.and_then(checksum::element_name).zip(checksum) {
            Some((name, checksum)) => self.field(&name, checksum::value_text(checksum, parts)),
            None => self,
        }
    }

    pub(crate) fn finish(mut self) -> String {
        self.text.extend(["</", self.root, ">"]);
        self.text
    }

    pub(crate) fn into_response(mut self) -> Response {
        let headers = std::mem::take(&mut self.headers);
        let mut response = Response::new(self.finish().into());
        *response.headers_mut() = headers;
        response.headers_mut().insert(header::CONTENT_TYPE, CONTENT_TYPE);
        response
    }
}

/// Escapes the text that is written to it.
struct Escaped<'a>(&'a mut String);

impl Write for Escaped<'_> {
    fn write_str(&mut self, mut text: &str) -> fmt::Result {
        while let Some(at) =
            text.bytes().position(|byte| matches!(byte, b'&' | b'<' | b'>' | b'"' | ..b' '))
        {
            self.0.push_str(&text[..at]);
            match text.as_bytes()[at] {
                b'&' => self.0.push_str("&amp;"),
                b'<' => self.0.push_str("&lt;"),
                b'>' => self.0.push_str("&gt;"),
                b'"' => self.0.push_str("&quot;"),
                control @ (b'\t' | b'\n' | b'\r') => write!(self.0, "&#{control};")?,
                _ => self.0.push(char::REPLACEMENT_CHARACTER), // XML cannot express it, and no key contains it.
            }
            text = &text[at + 1..];
        }
        self.0.push_str(text);
        Ok(())
    }
}
