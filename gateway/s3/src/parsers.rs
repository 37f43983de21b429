//! Entry points for fuzzing the gateway's parsers. Each function panics only if it finds a bug.

use axum::body::Body;
use axum::http::request::Parts;
use bytes::Bytes;
use data_encoding::BASE64;
use doldam_proto::wire::ObjectStatus;

use crate::auth::credentials::Credentials;
use crate::cors::{self, Cors};
use crate::form::multipart::{Fields, Multipart};
use crate::metadata::{BUCKET_TAGS_MAX, Tags, decode_headers, encode_headers};
use crate::operation::Operation;
use crate::payload::Expected;
use crate::payload::chunks::Chunks;
use crate::request::Request;
use crate::scope::Scope;
use crate::xml::Document;
use crate::xml::tree::{DEPTH_MAX, Element};
use crate::{conditions, form, lifecycle, sts};

/// Reads the head of a request: a line with the method and the target, and a line for each header.
pub fn request(bytes: &[u8]) {
    let Some(mut parts) = head(bytes) else { return };
    let Ok(request) = Request::parse(&parts, &["localhost".to_owned()]) else { return };
    if let Ok(Some(credentials)) = Credentials::parse(&parts.headers, &request.query) {
        _ = credentials.check_time(1 << 40, false);
        _ = credentials.string_to_sign(&mut parts, &request);
    }
    _ = (Operation::of(&parts, &request), Expected::of(&parts.headers, &Body::empty(), None));
    let object = ObjectStatus { length: 100, modified_ms: u64::MAX, ..ObjectStatus::default() };
    _ = conditions::is_unmodified(&parts.headers, "", &object);
    let ranges = [
        conditions::range(&parts.headers, &object).ok().flatten(),
        conditions::copied_range(&parts.headers, 100).ok(),
    ];
    assert!(
        ranges.into_iter().flatten().all(|range| !range.is_empty() && range.end <= object.length)
    );
    if let Ok(stored) = encode_headers(&parts.headers) {
        assert_eq!(
            decode_headers(&stored).count(),
            stored.split_inclusive(|byte| *byte == b'\n').count()
        );
    }
    if let Ok(tags) = Tags::of_header(&parts.headers) {
        assert_eq!(Tags::decode(&tags.encode()), tags);
    }
}

fn head(bytes: &[u8]) -> Option<Parts> {
    let mut lines = bytes.split(|byte| *byte == b'\n').take(100).map(|line| {
        let (name, value) =
            line.split_at(line.iter().position(|byte| *byte == b' ').unwrap_or(line.len()));
        (name, value.trim_ascii())
    });
    let (method, target) = lines.next()?;
    let builder = axum::http::Request::builder().method(method).uri(target);
    Some(
        lines
            .fold(builder, |builder, (name, value)| builder.header(name, value))
            .body(())
            .ok()?
            .into_parts()
            .0,
    )
}

/// Decodes an `aws-chunked` body, and a form. The results must not depend on how it is split into pieces.
pub fn chunks(bytes: &[u8]) {
    let decode = |piece_bytes: usize| {
        let (mut chunks, mut data) = (Chunks::new(None), Vec::new());
        for mut piece in bytes.chunks(piece_bytes).map(Bytes::copy_from_slice) {
            while !piece.is_empty() {
                data.extend(chunks.decode(&mut piece)?);
            }
        }
        chunks.finish().map(|trailer| (data, trailer))
    };
    assert_eq!(decode(usize::MAX), decode(3));
    assert_eq!(read_form(bytes, usize::MAX), read_form(bytes, 3 + bytes.len() / 64));
}

/// Returns the fields, the file name and the file of a whole and valid form.
fn read_form(bytes: &[u8], piece_bytes: usize) -> Option<(Fields, String, Vec<u8>)> {
    let mut parser = Multipart::new("multipart/form-data; boundary=b").ok()?;
    let mut pieces = bytes.chunks(piece_bytes);
    let (fields, file_name) = loop {
        parser.push(pieces.next()?);
        if let Some(found) = parser.fields().ok()? {
            break found;
        }
    };
    _ = Credentials::of_form(|name| fields.get(name).map(String::as_str));
    let mut file = Vec::new();
    while let Some(data) = parser.file() {
        if data.is_empty() {
            parser.push(pieces.next()?);
        }
        file.extend_from_slice(&data);
    }
    Some((fields, file_name, file))
}

/// Reads the rules of a bucket, the policy of a form or a session, and a session token.
fn read_rules(bytes: &[u8]) {
    if let Ok(rules) = Element::parse(bytes, cors::ROOT).and_then(Cors::of) {
        let stored = rules.document().expect("valid rules are not empty").finish();
        _ = Cors::decode(stored.as_bytes());
    }
    if let Ok(rules) =
        Element::parse(bytes, lifecycle::ROOT).and_then(|it| lifecycle::rules_of(&it, "id"))
    {
        _ = lifecycle::document(&rules);
    }
    let fields = Fields::from([("key".to_owned(), "d/k".to_owned())]);
    _ = form::policy::check(&BASE64.encode(bytes), &fields, 0, true);
    let text = String::from_utf8_lossy(bytes);
    _ = sts::policy::grants(&text, "/");
    _ = Scope::of_token(&text, 0);
}

/// Reads an XML body, and reads its text back after writing it. Also reads it as a policy in JSON.
pub fn xml(bytes: &[u8]) {
    fn depth(element: &Element) -> usize {
        1 + element.children.iter().map(depth).max().unwrap_or(0)
    }
    read_rules(bytes);
    let roots = ["Delete", "Tagging", "CompleteMultipartUpload"];
    let Some(root) = roots.into_iter().find_map(|root| Element::parse(bytes, root).ok()) else {
        return;
    };
    assert!(depth(&root) <= DEPTH_MAX);
    for (key, value) in Tags::of_document(&root, BUCKET_TAGS_MAX).unwrap_or_default().0 {
        let mut document = Document::new("Tag");
        document.field("Key", &key).field("Value", &value);
        let again = Element::parse(document.finish().as_bytes(), "Tag")
            .expect("a written document is valid");
        assert_eq!((again.required("Key"), again.required("Value")), (Ok(&*key), Ok(&*value)));
    }
}
