//! Completes a multipart upload: checks the parts that the client lists, and has the cluster join them.

use std::collections::BTreeMap;

use axum::body::Body;
use bytes::Bytes;
use data_encoding::HEXLOWER_PERMISSIVE;
use doldam_client::Permissions;
use doldam_client::objects::NewObject;
use doldam_proto::limits::XATTR_VALUE_BYTES_MAX;
use doldam_proto::object::{PARTS_MAX, etag};
use doldam_proto::wire::{
    Checksum, ContentTag, ObjectAttributes, ObjectEnd, ObjectStatus, Part, PartList, PartStatus,
    UploadStatus,
};
use doldam_runtime::tasks::run_blocking;
use md5::{Digest, Md5};
use prost::Message;

use super::upload::Stored;
use super::{Call, Reply};
use crate::checksum::{self, Algorithm, Requested};
use crate::conditions;
use crate::error::{Code, S3Error};
use crate::request::{encode_path, number_header};
use crate::xml::Document;
use crate::xml::tree::{Element, malformed};

/// The smallest length of every part but the last.
const PART_BYTES_MIN: u64 = 5 << 20;

/// A part as the client lists it.
struct Listed {
    number: u32,
    md5: Vec<u8>,
    checksums: Vec<(Algorithm, String)>,
}

impl Listed {
    fn all(document: Option<Element>) -> Result<Vec<Self>, S3Error> {
        let document = document
            .filter(|it| !it.children.is_empty())
            .ok_or_else(|| malformed("it lists no parts"))?;
        document.only(&["Part"])?;
        let all: Vec<Self> = document.children.iter().map(Self::of).collect::<Result<_, _>>()?;
        if !all.is_sorted_by(|one, next| one.number < next.number) {
            return Err(Code::InvalidPartOrder
                .because("the parts must be listed in ascending order, each once"));
        }
        Ok(all)
    }

    fn of(part: &Element) -> Result<Self, S3Error> {
        let number = part
            .required("PartNumber")?
            .trim()
            .parse()
            .ok()
            .filter(|number| (1..=PARTS_MAX).contains(number));
        let number = number.ok_or_else(|| {
            Code::InvalidArgument.because(format!("PartNumber must be from 1 to {PARTS_MAX}"))
        })?;
        let md5 = HEXLOWER_PERMISSIVE
            .decode(part.required("ETag")?.trim().trim_matches('"').as_bytes())
            .unwrap_or_default();
        let mut checksums = Vec::new();
        for child in part.children.iter().filter(|child| !child.text.is_empty()) {
            if let Some(name) = child.name.strip_prefix("Checksum") {
                checksums.push((Algorithm::parse(name)?, child.text.trim().to_owned()));
            }
        }
        Ok(Self { number, md5, checksums })
    }

    fn matches(&self, tag: &ContentTag) -> bool {
        let has = |(algorithm, value): &(Algorithm, String)| {
            tag.checksum.as_ref().is_some_and(|it| {
                it.algorithm == algorithm.name() && checksum::verify(it, 0, value).is_ok()
            })
        };
        tag.md5 == self.md5 && self.checksums.iter().all(has)
    }
}

/// An upload, with the parts that will form its object.
struct Plan {
    upload: UploadStatus,
    attributes: ObjectAttributes,
    parts: Vec<PartStatus>,
}

impl Plan {
    fn parts(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter().filter_map(|status| status.part.as_ref())
    }

    /// Returns each part's checksum with its length, if all parts have one of this `algorithm`.
    fn checksums(&self, algorithm: &str) -> Option<Vec<(Bytes, u64)>> {
        let of = |part: &Part| {
            Some((
                part.tag
                    .as_ref()?
                    .checksum
                    .as_ref()
                    .filter(|it| it.algorithm == algorithm)?
                    .value
                    .clone(),
                part.length,
            ))
        };
        self.parts().map(of).collect()
    }

    /// Returns the attribute that lets clients read the object by parts. The checksums are omitted if they do not fit.
    fn part_list(&self, checksum: Option<&Checksum>) -> Bytes {
        let values = checksum.and_then(|it| self.checksums(&it.algorithm)).unwrap_or_default();
        let checksums: Vec<u8> = values.into_iter().flat_map(|(value, _)| value).collect();
        let mut list = PartList {
            lengths: self.parts().map(|part| part.length).collect(),
            checksums: checksums.into(),
        };
        if list.encoded_len() > XATTR_VALUE_BYTES_MAX {
            list.checksums.clear();
        }
        list.encode_to_vec().into()
    }
}

impl Call<'_> {
    pub(super) async fn complete_upload(self, body: &mut Body) -> Reply {
        let (document, memory) = self.read_document(body, "CompleteMultipartUpload", true).await?;
        let listed = Listed::all(document)?;
        self.keeping_alive(move |call| {
            Box::pin(async move {
                let _memory = memory;
                call.complete(&listed).await
            })
        })
        .await
    }

    async fn complete(&self, listed: &[Listed]) -> Result<Document, S3Error> {
        let md5 =
            listed.iter().fold(Md5::new(), |all, part| all.chain_update(&part.md5)).finalize();
        let tag = ContentTag {
            md5: md5.to_vec().into(),
            parts: listed.len() as u32,
            upload_id: self.upload_id(),
            ..ContentTag::default()
        };
        let stored = match self.join(listed, tag.clone()).await {
            // A retry succeeds as long as the object is the result of this upload.
            Err(error) if error.code == Code::NoSuchUpload => match self
                .open(&self.name, false, false)
                .await
            {
                Ok(object)
                    if (&object.tag.upload_id, &object.tag.md5) == (&tag.upload_id, &tag.md5)
                        && !tag.upload_id.is_empty() =>
                {
                    let ObjectStatus { modified_ms, version_id, .. } = object.status;
                    Stored { tag: object.tag, modified_ms, version_id }
                }
                Err(failure)
                    if matches!(failure.code, Code::ServiceUnavailable | Code::InternalError) =>
                {
                    return Err(failure);
                }
                Ok(_) | Err(_) => return Err(error),
            },
            joined => joined?,
        };
        let mut document = Document::new("CompleteMultipartUploadResult");
        document.headers = stored.version_header();
        let tag = stored.tag;
        document
            .field("Location", format_args!("/{}/{}", self.bucket, encode_path(&self.name.key)));
        document
            .field("Bucket", &self.bucket)
            .field("Key", &self.name.key)
            .etag(&etag(&[], Some(&tag)));
        document
            .checksum(tag.checksum.as_ref(), tag.parts)
            .optional("ChecksumType", tag.checksum.as_ref().map(checksum::type_name));
        Ok(document)
    }

    /// Creates the object, and returns its `tag` with the checksum added.
    async fn join(&self, listed: &[Listed], mut tag: ContentTag) -> Result<Stored, S3Error> {
        let plan = self.plan(listed).await?;
        let length: u64 = plan.parts().map(|part| part.length).sum();
        if let Some(stated) = number_header::<u64>(self.headers(), "x-amz-mp-object-size")?
            .filter(|stated| *stated != length)
        {
            return Err(Code::InvalidRequest.because(format!(
                "the parts have {length} bytes, but x-amz-mp-object-size is {stated}"
            )));
        }
        tag.checksum = self.checksum_of(&plan).await?;
        let attributes = ObjectAttributes {
            parts: plan.part_list(tag.checksum.as_ref()),
            ..plan.attributes.clone()
        };
        let end = ObjectEnd {
            tag: Some(tag.clone()),
            attributes: Some(attributes),
            adopted_parts: Vec::new(),
        };
        let permissions = plan.upload.permissions.and_then(Permissions::new);
        let object = NewObject {
            name: self.name.clone(),
            conditions: conditions::of_change(self.headers())?,
            permissions,
            ..NewObject::default()
        };
        let stored =
            self.client().complete_upload(&object, (&plan.upload, &plan.parts), end).await?;
        Ok(Stored::of(tag, &stored))
    }

    /// Finds the stored part for each of the `listed` ones.
    async fn plan(&self, listed: &[Listed]) -> Result<Plan, S3Error> {
        let mut stored = BTreeMap::new();
        let (upload, attributes) = loop {
            let page = self
                .parts_after(stored.last_key_value().map_or(0, |(number, _)| *number), 0)
                .await?;
            stored.extend(
                page.parts
                    .into_iter()
                    .filter_map(|status| Some((status.part.as_ref()?.number, status))),
            );
            if !page.more {
                break (page.upload.unwrap_or_default(), page.attributes.unwrap_or_default());
            }
        };
        let find = |listed: &Listed| {
            let is_listed = |status: &PartStatus| {
                status
                    .part
                    .as_ref()
                    .and_then(|part| part.tag.as_ref())
                    .is_some_and(|tag| listed.matches(tag))
            };
            let missing = || {
                Code::InvalidPart.because(format!(
                    "part {} was not uploaded, or has another ETag or checksum",
                    listed.number
                ))
            };
            stored.remove(&listed.number).filter(is_listed).ok_or_else(missing)
        };
        let plan =
            Plan { upload, attributes, parts: listed.iter().map(find).collect::<Result<_, _>>()? };
        if let Some(Part { number, length, .. }) =
            plan.parts().take(listed.len() - 1).find(|part| part.length < PART_BYTES_MIN)
        {
            return Err(Code::EntityTooSmall.because(format!(
                "part {number} has {length} bytes; only the last may be below 5 MiB"
            )));
        }
        Ok(plan)
    }

    /// Computes the object's checksum, if the upload or the request has one, and compares it with the request's.
    async fn checksum_of(&self, plan: &Plan) -> Result<Option<Checksum>, S3Error> {
        let mut requested = Requested::of(self.headers())?;
        let mut kind = self.header(checksum::TYPE_HEADER)?;
        if let Some(chosen) = &plan.upload.checksum {
            requested.require(Algorithm::parse(&chosen.algorithm)?)?;
            if *kind.get_or_insert(checksum::type_name(chosen)) != checksum::type_name(chosen) {
                return Err(Code::BadDigest
                    .because("the checksum type is not the one with which the upload began"));
            }
        }
        let Some(algorithm) = requested.algorithm else { return Ok(None) };
        let is_whole = |value: &String| {
            !value.contains('-') && algorithm.is_composite(Some("FULL_OBJECT")).is_ok()
        };
        let composite = algorithm.is_composite(
            kind.or(requested.value.as_ref().filter(|it| is_whole(it)).map(|_| "FULL_OBJECT")),
        )?;
        let parts = plan.checksums(algorithm.name());
        let parts = parts.ok_or_else(|| {
            Code::InvalidRequest
                .because(format!("not every part has a {} checksum", algorithm.name()))
        })?;
        let computed = run_blocking(move || algorithm.of_parts(&parts, composite)).await;
        let computed =
            computed.map_err(|_| Code::InternalError.because("computing the checksum failed"))?;
        requested
            .value
            .map(|value| checksum::verify(&computed, plan.parts.len() as u32, &value))
            .transpose()?;
        Ok(Some(computed))
    }
}
