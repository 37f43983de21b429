//! Creates, describes, lists and deletes buckets.

use axum::body::Body;
use axum::http::StatusCode;
use doldam_client::FsError;
use doldam_proto::limits::LIST_ENTRIES_MAX;
use doldam_proto::path::FsPath;
use doldam_proto::wire::DeleteBucket;
use doldam_proto::wire::object_command::Change;

use super::acl::directory_mode;
use super::{Call, Reply, empty, set};
use crate::error::{Code, S3Error};
use crate::operation::Operation;
use crate::request::check_bucket_name;
use crate::xml::Document;

/// The region that buckets report. A request may be signed for any.
const REGION: &str = "us-east-1";
const BUCKETS_MAX: usize = 10_000;

impl Call<'_> {
    pub(super) async fn list_buckets(&self) -> Reply {
        let max = self.query.number("max-buckets")?.unwrap_or(BUCKETS_MAX).clamp(1, BUCKETS_MAX);
        let prefix = self.query.get("prefix").unwrap_or_default();
        let mut after = self.query.get("continuation-token").unwrap_or_default().to_owned();
        let (root, mut buckets) = (&self.gateway.options.root, Vec::new());
        while buckets.len() <= max {
            let page = self.client().list_page(root.as_str(), &after, LIST_ENTRIES_MAX).await;
            let page = page.map_err(|error| match error.refusal() {
                Some(FsError::NotFound { .. } | FsError::NotADirectory { .. }) => no_root(root),
                _ => error.into(),
            })?;
            for entry in page.entries {
                entry.path.rsplit('/').next().unwrap_or_default().clone_into(&mut after);
                if entry.is_dir() && after.starts_with(prefix) && check_bucket_name(&after).is_ok()
                {
                    buckets.push((after.clone(), entry.created_ms));
                }
            }
            if !page.more {
                break;
            }
        }
        let mut document = Document::new("ListAllMyBucketsResult");
        document.user("Owner", &self.user.name).element("Buckets", |all| {
            for (name, created_ms) in buckets.iter().take(max) {
                all.element("Bucket", |bucket| {
                    _ = bucket.field("Name", name).time("CreationDate", *created_ms);
                });
            }
        });
        document.optional("ContinuationToken", buckets.get(max).map(|_| &buckets[max - 1].0));
        document.optional("Prefix", self.query.get("prefix"));
        Ok(document.into_response())
    }

    /// Creates a bucket. As in Amazon's default region, it succeeds without a change if the user already has it.
    pub(super) async fn create_bucket(&self, body: &mut Body) -> Reply {
        let (configuration, _memory) =
            self.read_document(body, "CreateBucketConfiguration", false).await?;
        configuration.map(|it| it.only(&["LocationConstraint"])).transpose()?;
        let path = &self.name.bucket;
        let has_locks = self.is_set("x-amz-bucket-object-lock-enabled")?;
        if has_locks {
            self.require(Operation::PutBucketVersioning, &self.name)?;
            self.require(Operation::PutObjectLockConfiguration, &self.name)?;
        }
        let permissions = directory_mode(self.canned_acl().await?);
        let error = match self.client().create_bucket(path, permissions).await {
            Ok(()) => None,
            Err(error) if matches!(error.refusal(), Some(FsError::AlreadyExists { .. })) => {
                Some(error)
            }
            Err(error) if error.is_not_found() => return Err(no_root(&self.gateway.options.root)),
            Err(error) => return Err(error.into()),
        };
        if error.is_some() {
            let existing = self.client().stat(path).await?;
            if !existing.is_dir()
                || !(existing.owner == self.user.name || self.client().may_write(path).await?)
            {
                return Err(Code::BucketAlreadyExists
                    .because(format!("{path} is a file, or a directory of another user")));
            }
        }
        if has_locks {
            Box::pin(self.enable_locks()).await?;
        }
        let mut response = empty(StatusCode::OK);
        set(&mut response, "location", format_args!("/{}", self.bucket));
        Ok(response)
    }

    pub(super) async fn describe_bucket(&self, operation: Operation) -> Reply {
        self.stat_bucket(&self.name).await?;
        // An empty location stands for the default region.
        let mut response = match operation {
            Operation::GetBucketLocation => Document::new("LocationConstraint").into_response(),
            _ => empty(StatusCode::OK),
        };
        set(&mut response, "x-amz-bucket-region", REGION);
        Ok(response)
    }

    pub(super) async fn delete_bucket(&self) -> Reply {
        self.client()
            .change_object(self.name.clone(), Change::DeleteBucket(DeleteBucket {}))
            .await?;
        Ok(empty(StatusCode::NO_CONTENT))
    }
}

fn no_root(root: &FsPath) -> S3Error {
    Code::NoSuchBucket.because(format!(
        "the gateway's root {root} is not a directory; create it with `doldam mkdir`"
    ))
}
