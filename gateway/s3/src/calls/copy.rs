//! Copies an object, or a range of it into a part.
//!
//! The datanodes copy an object among themselves, and share its blocks where they can. Data passes through the gateway
//! only if a new hash is needed: the ETag of a part, or a checksum that the source lacks.

use std::ops::Range;

use axum::body::Body;
use doldam_client::objects::{NewObject, Original};
use doldam_proto::object::{EMPTY_ETAG, etag};
use doldam_proto::wire::CannedAcl;
use doldam_proto::wire::{ContentTag, ObjectAttributes, ObjectEnd, ObjectName};

use super::download::{Opened, read_failed};
use super::upload::{Stored, not_empty};
use super::{Call, Reply};
use crate::checksum::{self, Requested};
use crate::conditions;
use crate::error::{Code, S3Error};
use crate::operation::Operation;
use crate::payload::Expected;
use crate::request::{Query, decode};
use crate::version::{self, SOURCE_VERSION_ID};
use crate::xml::Document;

impl Call<'_> {
    pub(super) async fn copy_object(self) -> Reply {
        let (object, requested) = (self.new_object().await?, Requested::of(self.headers())?);
        let (name, source) = self.open_source().await?;
        let shown = version::header(SOURCE_VERSION_ID, source.status.version_id, false);
        let replaces = |header| match self.header(header)? {
            None | Some("COPY") => Ok(false),
            Some("REPLACE") => Ok(true),
            Some(_) => {
                Err(Code::InvalidArgument.because(format!("{header} must be COPY or REPLACE")))
            }
        };
        let has_headers = replaces("x-amz-metadata-directive")?;
        let has_tags = replaces("x-amz-tagging-directive")?;
        if name == self.name
            && !(has_headers
                || has_tags
                || requested.algorithm.is_some()
                || object.canned != CannedAcl::Unspecified)
        {
            return Err(Code::InvalidRequest
                .because("an object can be copied to itself only to change its metadata"));
        }
        let (new, old) = (self.attributes().await?, &source.attributes);
        let attributes = ObjectAttributes {
            headers: if has_headers { new.headers } else { old.headers.clone() },
            tags: if has_tags { new.tags } else { old.tags.clone() },
            lock: new.lock,
            ..ObjectAttributes::default()
        };
        let mut response = self
            .keeping_alive(move |call| Box::pin(call.copy(source, object, attributes, requested)))
            .await?;
        response.headers_mut().extend(shown);
        Ok(response)
    }

    async fn copy(
        &self,
        source: Opened,
        mut object: NewObject,
        attributes: ObjectAttributes,
        requested: Requested,
    ) -> Result<Document, S3Error> {
        object.source = source.reader.as_ref().map(Original::of);
        let mut document = Document::new("CopyObjectResult");
        if self.name.key.ends_with('/') {
            if source.status.length > 0 {
                return Err(not_empty());
            }
            self.put_marker(object, attributes).await?;
            let marker = self.open(&self.name, false, false).await?;
            document.time("LastModified", marker.status.modified_ms).etag(EMPTY_ETAG);
            return Ok(document);
        }
        // The ETag of a multipart object and a composite checksum describe parts, which a copy does not have.
        let known = ContentTag {
            md5: if source.tag.parts == 0 { source.tag.md5.clone() } else { bytes::Bytes::new() },
            checksum: source.tag.checksum.clone().filter(|checksum| !checksum.composite),
            ..ContentTag::default()
        };
        let has_checksum = |wanted: checksum::Algorithm| {
            known.checksum.as_ref().is_some_and(|it| it.algorithm == wanted.name())
        };
        let (stored, digest) = match &source.reader {
            Some(reader)
                if requested.value.is_none() && requested.algorithm.is_none_or(has_checksum) =>
            {
                let end = ObjectEnd {
                    tag: Some(known.clone()),
                    attributes: Some(attributes),
                    adopted_parts: Vec::new(),
                };
                let is_conditional = object.conditions != doldam_proto::wire::Conditions::default();
                let copied = self.client().copy_object(reader, &object, end).await;
                let copied = copied.map_err(|error| match S3Error::from(error) {
                    error if error.code == Code::PreconditionFailed && !is_conditional => {
                        Code::OperationAborted.because(error.message)
                    }
                    error => error,
                })?;
                (Stored::of(known, &copied), copied.status.digest.map(|digest| digest.0))
            }
            _ => {
                let length = source.status.length;
                let expected = Expected::copy(source.status.length, requested);
                let mut body = self.read_source(source, 0..length).await?;
                let writer = self.client().create_object(&object, Some(length)).await?;
                let stored = self.store(writer, &mut body, expected, Some(attributes)).await;
                (stored.map_err(source_failed)?, None)
            }
        };
        document.headers = stored.version_header();
        let Stored { tag, modified_ms, .. } = stored;
        document
            .time("LastModified", modified_ms)
            .etag(&etag(&digest.unwrap_or_default(), Some(&tag)));
        document
            .checksum(tag.checksum.as_ref(), 0)
            .optional("ChecksumType", tag.checksum.as_ref().map(checksum::type_name));
        Ok(document)
    }

    pub(super) async fn copy_part(self) -> Reply {
        let (_, source) = self.open_source().await?;
        let range = conditions::copied_range(self.headers(), source.status.length)?;
        let shown = version::header(SOURCE_VERSION_ID, source.status.version_id, false);
        let mut response =
            self.keeping_alive(move |call| Box::pin(call.copy_range(source, range))).await?;
        response.headers_mut().extend(shown);
        Ok(response)
    }

    async fn copy_range(&self, source: Opened, range: Range<u64>) -> Result<Document, S3Error> {
        let mut expected = Expected::copy(range.end - range.start, Requested::default());
        let original = source.reader.as_ref().map(|reader| Original::of(reader).name);
        let mut body = self.read_source(source, range).await?;
        let writer = self.create_part(&mut expected, original).await?;
        let Stored { tag, modified_ms, .. } =
            self.store(writer, &mut body, expected, None).await.map_err(source_failed)?;
        let mut document = Document::new("CopyPartResult");
        document
            .time("LastModified", modified_ms)
            .etag(&etag(&[], Some(&tag)))
            .checksum(tag.checksum.as_ref(), 0);
        Ok(document)
    }

    /// Opens the object that `x-amz-copy-source` names, and checks the conditions on it.
    async fn open_source(&self) -> Result<(ObjectName, Opened), S3Error> {
        let header = self.header("x-amz-copy-source")?.unwrap_or_default();
        let (path, query) = header
            .split_once("?versionId=")
            .map_or((header, ""), |(path, _)| (path, &header[path.len() + 1..]));
        let id = version::parse(Query::parse(query)?.get("versionId"))?;
        // Unlike in a request's own path, a plus stands for a space.
        let path = path.replace('+', " ");
        let path = decode(&path)?;
        let name = path
            .strip_prefix('/')
            .unwrap_or(&path)
            .split_once('/')
            .filter(|(_, key)| !key.is_empty());
        let (bucket, key) = name.ok_or_else(|| {
            Code::InvalidArgument.because("x-amz-copy-source must have the form BUCKET/KEY")
        })?;
        let name = self.gateway.name_of(bucket, key.to_owned())?;
        self.require_version(Operation::GetObject, &name, id)?;
        if !self.user.is_authenticated
            && name.bucket != self.name.bucket
            && self.headers().contains_key("origin")
        {
            return Err(Code::AccessDenied
                .because("on an open cluster, a page cannot copy from another bucket"));
        }
        self.check_owner("x-amz-source-expected-bucket-owner", &name).await?;
        let name = version::readable(&name, id)?;
        let source = self.open(&name, true, false).await;
        let source = source.map_err(|error| error.of_version(id.is_some()))?;
        if conditions::is_unmodified(self.headers(), "x-amz-copy-source-", &source.status)? {
            return Err(Code::PreconditionFailed
                .because("the source does not meet the request's conditions"));
        }
        Ok((name, source))
    }

    async fn read_source(&self, source: Opened, range: Range<u64>) -> Result<Body, S3Error> {
        let (Some(reader), web) = (source.reader, &self.gateway.web) else {
            return Ok(Body::empty());
        };
        web.download(reader, range, web.start_transfer(self.parts)).await.map_err(read_failed)
    }
}

/// Blames the cluster, and not the client, for a source that could not be read to its end.
fn source_failed(error: S3Error) -> S3Error {
    if matches!(error.code, Code::IncompleteBody | Code::RequestTimeout) {
        return Code::ServiceUnavailable
            .because(format!("cannot read the source: {}", error.message));
    }
    error
}
