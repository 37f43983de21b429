//! Sends an object, or describes it.

use std::ops::Range;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use doldam_client::{ClientError, FileReader};
use doldam_proto::wire::{Checksum, ContentTag, ObjectInfo, ObjectName, ObjectStatus, PartList};
use prost::Message;

use super::{Call, Reply, empty, set};
use crate::checksum;
use crate::conditions;
use crate::error::{Code, S3Error};
use crate::lock;
use crate::metadata::{STORED, Tags, decode_headers, without_md5};
use crate::request::number_header;
use crate::scope::Scope;
use crate::version::{self, VERSION_ID};
use crate::xml::Document;

const PARTS_PER_PAGE: u32 = 1000;

/// An object that is open for reading. A directory has no `reader`.
pub(super) struct Opened {
    pub(super) reader: Option<FileReader>,
    pub(super) status: ObjectStatus,
    pub(super) tag: ContentTag,
    pub(super) attributes: doldam_proto::wire::ObjectAttributes,
}

impl Opened {
    fn new(name: &ObjectName, reader: Option<FileReader>, info: ObjectInfo) -> Self {
        let ObjectInfo { status, tag, attributes, .. } = info;
        let mut attributes = attributes.unwrap_or_default();
        // A file loses its tag when its bytes change, but keeps its attributes.
        if tag.is_none() && !name.key.ends_with('/') {
            attributes.headers = without_md5(&attributes.headers);
        }
        Self {
            reader,
            status: status.unwrap_or_default(),
            tag: tag.unwrap_or_default(),
            attributes,
        }
    }

    /// Returns the range and the checksum of each part. An object without a valid list is one part.
    fn parts(&self) -> Vec<(Range<u64>, Option<Checksum>)> {
        let list = PartList::decode(self.attributes.parts.clone()).unwrap_or_default();
        let total = list.lengths.iter().try_fold(0_u64, |sum, length| sum.checked_add(*length));
        if list.lengths.is_empty() || total != Some(self.status.length) {
            return vec![(0..self.status.length, self.tag.checksum.clone())];
        }
        let (size, mut end) = (list.checksums.len() / list.lengths.len(), 0);
        let part = |(index, length): (usize, &u64)| {
            let value = list.checksums.slice(index * size..(index + 1) * size);
            let of_object = self.tag.checksum.clone().filter(|_| size > 0);
            end += length;
            (end - length..end, of_object.map(|it| Checksum { value, composite: false, ..it }))
        };
        list.lengths.iter().enumerate().map(part).collect()
    }
}

/// Converts the failure to read an object that exists. If it was just replaced, the client's retry succeeds.
pub(super) fn read_failed(error: ClientError) -> S3Error {
    let error = S3Error::from(error);
    if matches!(error.code, Code::PreconditionFailed | Code::NoSuchKey) {
        Code::ServiceUnavailable.because(error.message)
    } else {
        error
    }
}

impl Call<'_> {
    /// Opens the version that the request names, or else the current one.
    pub(super) async fn open_named(
        &self,
        with_data: bool,
        with_parts: bool,
    ) -> Result<Opened, S3Error> {
        let name = version::readable(&self.name, self.version)?;
        let opened = self.open(&name, with_data, with_parts).await;
        opened.map_err(|error| error.of_version(self.version.is_some()))
    }

    pub(super) fn version_header(&self, object: &ObjectStatus) -> HeaderMap {
        version::header(VERSION_ID, object.version_id, self.version.is_some())
    }

    pub(super) async fn open(
        &self,
        name: &ObjectName,
        with_data: bool,
        with_parts: bool,
    ) -> Result<Opened, S3Error> {
        self.check_readable(name).await?;
        if !with_data || name.key.ends_with('/') {
            return Ok(Opened::new(
                name,
                None,
                self.client().stat_object(name.clone(), with_parts).await?,
            ));
        }
        let (reader, mut info) = self.client().open_object(name).await?;
        if with_parts && info.tag.as_ref().is_some_and(|tag| tag.parts > 0) {
            let whole = self.client().stat_object(name.clone(), true).await?;
            if whole.tag != info.tag {
                return Err(Code::ServiceUnavailable.because("the object was just replaced"));
            }
            info = whole;
        }
        Ok(Opened::new(name, Some(reader), info))
    }

    pub(super) async fn get_object(&self, with_data: bool) -> Reply {
        let number = self.part_number()?;
        let object = self.open_named(with_data, number.is_some()).await?;
        let mut response = self.described(&object)?;
        if conditions::is_unmodified(self.headers(), "", &object.status)? {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            return Ok(response);
        }
        let (range, checksum) = match (number, conditions::range(self.headers(), &object.status)?) {
            (None, None) => (None, object.tag.checksum.clone()),
            (None, Some(range)) => (Some(range), None),
            (Some(_), Some(_)) => {
                return Err(Code::InvalidRequest
                    .because("a request cannot have both a Range and a partNumber"));
            }
            (Some(number), None) => {
                let part = object.parts().into_iter().nth(number as usize - 1);
                let (range, checksum) = part.ok_or_else(|| {
                    Code::InvalidPart.because(format!("the object has no part {number}"))
                })?;
                if object.tag.parts > 0 {
                    set(&mut response, "x-amz-mp-parts-count", object.tag.parts);
                }
                (
                    Some(range).filter(|range| !range.is_empty() || object.status.length > 0),
                    checksum,
                )
            }
        };
        let is_wanted = number.is_some()
            || self
                .header("x-amz-checksum-mode")?
                .is_some_and(|it| it.eq_ignore_ascii_case("ENABLED"));
        if let Some((checksum, of_object)) =
            checksum.zip(object.tag.checksum.as_ref()).filter(|_| is_wanted)
        {
            set(
                &mut response,
                &checksum::header_name(&checksum),
                checksum::value_text(&checksum, object.tag.parts),
            );
            set(&mut response, checksum::TYPE_HEADER, checksum::type_name(of_object));
        }
        let length = object.status.length;
        if let Some(Range { start, end }) = range.clone().filter(|range| !range.is_empty()) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            set(&mut response, "content-range", format_args!("bytes {start}-{}/{length}", end - 1));
        }
        let range = range.unwrap_or(0..length);
        // With the length stated, a client notices a download that a read error interrupts.
        response.headers_mut().insert(header::CONTENT_LENGTH, (range.end - range.start).into());
        if let Some(reader) = object.reader {
            let web = &self.gateway.web;
            *response.body_mut() = web
                .download(reader, range, web.start_transfer(self.parts))
                .await
                .map_err(read_failed)?;
        }
        Ok(response)
    }

    /// Returns a response with the headers of `object`.
    fn described(&self, object: &Opened) -> Reply {
        let mut response = empty(StatusCode::OK);
        let headers = response.headers_mut();
        headers.extend(decode_headers(&object.attributes.headers));
        headers
            .entry(header::CONTENT_TYPE)
            .or_insert(HeaderValue::from_static("application/octet-stream"));
        headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        for (parameter, value) in &self.query.0 {
            if let Some(name) =
                STORED.into_iter().find(|name| parameter.strip_prefix("response-") == Some(name))
            {
                if matches!(self.user.scope, Scope::Public) {
                    return Err(
                        Code::InvalidRequest.because(format!("{parameter} needs a signed request"))
                    );
                }
                let invalid = |_| {
                    Code::InvalidArgument.because(format!("{parameter} is not valid in a header"))
                };
                headers.insert(name, HeaderValue::from_bytes(value.as_bytes()).map_err(invalid)?);
            }
        }
        set(&mut response, "etag", format_args!("\"{}\"", object.status.etag));
        set_modified(&mut response, &object.status);
        response.headers_mut().extend(self.version_header(&object.status));
        if !matches!(self.user.scope, Scope::Public) {
            for (name, value) in object.attributes.lock.iter().flat_map(|it| lock::headers(**it)) {
                set(&mut response, name, value);
            }
        }
        if !object.attributes.tags.is_empty() {
            set(
                &mut response,
                "x-amz-tagging-count",
                Tags::decode(&object.attributes.tags).0.len(),
            );
        }
        Ok(response)
    }

    pub(super) async fn get_attributes(&self) -> Reply {
        let lists = self
            .headers()
            .get_all("x-amz-object-attributes")
            .iter()
            .filter_map(|list| list.to_str().ok());
        let wanted: Vec<&str> = lists.flat_map(|list| list.split(',')).map(str::trim).collect();
        let object = self.open_named(false, wanted.contains(&"ObjectParts")).await?;
        conditions::is_unmodified(self.headers(), "", &object.status)?;
        let mut document = Document::new("GetObjectAttributesResponse");
        for name in wanted {
            match (name, &object.tag.checksum) {
                ("ETag", _) => document.field(name, &object.status.etag),
                ("ObjectSize", _) => document.field(name, object.status.length),
                ("StorageClass", _) => document.field(name, "STANDARD"),
                ("Checksum", Some(checksum)) => document.element(name, |it| {
                    it.checksum(Some(checksum), object.tag.parts)
                        .field("ChecksumType", checksum::type_name(checksum));
                }),
                ("ObjectParts", _) if object.tag.parts > 0 => {
                    self.add_parts(&mut document, &object)?
                }
                ("Checksum" | "ObjectParts", _) => continue,
                _ => {
                    return Err(
                        Code::InvalidArgument.because(format!("unknown object attribute {name:?}"))
                    );
                }
            };
        }
        document.headers = self.version_header(&object.status);
        let mut response = document.into_response();
        set_modified(&mut response, &object.status);
        Ok(response)
    }

    fn add_parts<'d>(
        &self,
        document: &'d mut Document,
        object: &Opened,
    ) -> Result<&'d mut Document, S3Error> {
        let after: u32 = number_header(self.headers(), "x-amz-part-number-marker")?.unwrap_or(0);
        let max = number_header(self.headers(), "x-amz-max-parts")?
            .unwrap_or(PARTS_PER_PAGE)
            .min(PARTS_PER_PAGE);
        let all = object.parts();
        let last = after.saturating_add(max).min(all.len() as u32);
        Ok(document.element("ObjectParts", |page| {
            page.field("PartsCount", all.len())
                .field("PartNumberMarker", after)
                .field("NextPartNumberMarker", last);
            page.field("MaxParts", max).field("IsTruncated", (last as usize) < all.len());
            for (number, (range, checksum)) in (1..=last).zip(&all).skip(after as usize) {
                page.element("Part", |part| {
                    part.field("PartNumber", number)
                        .field("Size", range.end - range.start)
                        .checksum(checksum.as_ref(), 0);
                });
            }
        }))
    }
}

fn set_modified(response: &mut Response, object: &ObjectStatus) {
    set(response, "last-modified", httpdate::fmt_http_date(conditions::modified(object)));
}
