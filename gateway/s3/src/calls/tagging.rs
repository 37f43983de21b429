//! Reads and replaces the tags of an object, or of the bucket if the key is empty.

use axum::body::Body;
use axum::http::StatusCode;
use doldam_client::{FsError, XattrMode};
use doldam_proto::object::{ObjectPath, TAGS_XATTR};
use doldam_proto::wire::ObjectInfo;
use doldam_proto::wire::version_command::Change as VersionChange;

use super::{Call, Reply, empty};
use crate::error::{Code, S3Error};
use crate::metadata::{BUCKET_TAGS_MAX, OBJECT_TAGS_MAX, Tags};
use crate::version;
use crate::xml::Document;
use crate::xml::tree::malformed;

impl Call<'_> {
    pub(super) async fn get_tags(&self) -> Reply {
        self.check_readable(&self.name).await?;
        let found =
            self.client().stat_object(version::readable(&self.name, self.version)?, false).await;
        let ObjectInfo { status, attributes, .. } =
            found.map_err(|error| S3Error::from(error).of_version(self.version.is_some()))?;
        let Tags(tags) = Tags::decode(
            &attributes
                .ok_or_else(|| Code::AccessDenied.because("the bucket is not readable"))?
                .tags,
        );
        if tags.is_empty() && self.name.key.is_empty() {
            return Err(Code::NoSuchTagSet.because("the bucket has no tags"));
        }
        let mut document = Document::new("Tagging");
        document.element("TagSet", |set| {
            for (key, value) in &tags {
                set.element("Tag", |tag| _ = tag.field("Key", key).field("Value", value));
            }
        });
        document.headers = self.version_header(&status.unwrap_or_default());
        Ok(document.into_response())
    }

    /// Replaces the tags with those in `body`, or removes them.
    pub(super) async fn set_tags(&self, body: Option<&mut Body>) -> Reply {
        let is_bucket = self.name.key.is_empty();
        let status =
            if body.is_some() && !is_bucket { StatusCode::OK } else { StatusCode::NO_CONTENT };
        let mut tags = Tags::default();
        if let Some(body) = body {
            let (document, _memory) = self.read_document(body, "Tagging", false).await?;
            let max = if is_bucket { BUCKET_TAGS_MAX } else { OBJECT_TAGS_MAX };
            tags =
                Tags::of_document(&document.ok_or_else(|| malformed("the body is empty"))?, max)?;
        }
        // The path may also be a directory that is not an object.
        let object = self.open_named(false, false).await?;
        let path = ObjectPath::of(&self.name)?.path;
        if version::stored(&self.name.key, self.version)?.is_some() {
            self.change_version(VersionChange::SetTags(tags.encode())).await?;
        } else if tags.0.is_empty() {
            match self.client().remove_xattr(path.as_str(), TAGS_XATTR).await {
                Err(error) if matches!(error.refusal(), Some(FsError::XattrRefused { .. })) => {} // It had no tags.
                removed => removed?,
            }
        } else {
            self.client()
                .set_xattr(path.as_str(), TAGS_XATTR, tags.encode(), XattrMode::default())
                .await?;
        }
        let mut response = empty(status);
        *response.headers_mut() = self.version_header(&object.status);
        Ok(response)
    }
}
