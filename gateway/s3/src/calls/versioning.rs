//! The versioning of a bucket, and the locks of its objects.

use axum::body::Body;
use axum::http::StatusCode;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::version_command::Change as VersionChange;
use doldam_proto::wire::versioning_command::Change as VersioningChange;
use doldam_proto::wire::{
    EnableLocks, ListKeysRequest, ObjectLock, ObjectName, SetRetention, VersionCommand, Versioning,
    VersioningCommand,
};

use super::{Call, Reply, empty};
use crate::error::{Code, S3Error, not_implemented};
use crate::operation::Operation;
use crate::xml::Document;
use crate::xml::tree::{Element, malformed};
use crate::{lock, version};

impl Call<'_> {
    async fn versioning(&self) -> Result<Option<Versioning>, S3Error> {
        Ok(self.client().bucket_settings(&self.name.bucket).await?.versioning)
    }

    async fn configure_versioning(&self, change: VersioningChange) -> Reply {
        let change = Change::Versioning(VersioningCommand { change: Some(change) });
        self.client().change_object(self.name.clone(), change).await?;
        Ok(empty(StatusCode::OK))
    }

    async fn required_document(&self, body: &mut Body, root: &str) -> Result<Element, S3Error> {
        self.read_document(body, root, false).await?.0.ok_or_else(|| malformed("the body is empty"))
    }

    /// Whether a header has the value `true`.
    pub(super) fn is_set(&self, header: &str) -> Result<bool, S3Error> {
        let value = self.header(header)?.map(|value| value.to_ascii_lowercase().parse());
        let invalid = |_| Code::InvalidArgument.because(format!("{header} must be true or false"));
        Ok(value.transpose().map_err(invalid)?.unwrap_or(false))
    }

    pub(super) async fn get_versioning(&self) -> Reply {
        let status = |it: Versioning| if it.is_suspended { "Suspended" } else { "Enabled" };
        let mut document = Document::new("VersioningConfiguration");
        document.optional("Status", self.versioning().await?.map(status));
        Ok(document.into_response())
    }

    pub(super) async fn set_versioning(&self, body: &mut Body) -> Reply {
        let document = self.required_document(body, "VersioningConfiguration").await?;
        document.only(&["Status", "MfaDelete"])?;
        if document.optional("MfaDelete")?.is_some_and(|it| it.trim() != "Disabled") {
            return Err(not_implemented("multi-factor authentication"));
        }
        let is_enabled = match document.required("Status")?.trim() {
            "Enabled" => true,
            "Suspended" => false,
            _ => return Err(malformed("Status must be Enabled or Suspended")),
        };
        // The namenode refuses this too, but Terraform destroys a bucket only after exactly this message.
        if !is_enabled && self.versioning().await?.is_some_and(|versioning| versioning.has_locks) {
            return Err(Code::InvalidBucketState.because(
                "An Object Lock configuration is present on this bucket, so the versioning state cannot be changed.",
            ));
        }
        self.configure_versioning(VersioningChange::IsEnabled(is_enabled)).await
    }

    /// Enables versioning and locks for a new bucket. An empty one may be left from an earlier attempt.
    pub(super) async fn enable_locks(&self) -> Result<(), S3Error> {
        if self.versioning().await?.is_none_or(|versioning| !versioning.has_locks) {
            let name = Some(self.name.clone());
            let first =
                ListKeysRequest { name, max_entries: 1, with_versions: true, ..Default::default() };
            if !self.client().list_keys(first).await?.entries.is_empty() {
                return Err(Code::BucketAlreadyOwnedByYou.because(
                    "the bucket exists without object locks; use PutObjectLockConfiguration",
                ));
            }
            self.configure_versioning(VersioningChange::IsEnabled(true)).await?;
            self.configure_versioning(VersioningChange::Locks(EnableLocks::default())).await?;
        }
        Ok(())
    }

    pub(super) async fn get_lock_configuration(&self) -> Reply {
        let versioning = self.versioning().await?.filter(|it| it.has_locks).ok_or_else(|| {
            Code::ObjectLockConfigurationNotFoundError.because("the bucket has no object locks")
        })?;
        Ok(lock::default_document(versioning.retention).into_response())
    }

    pub(super) async fn set_lock_configuration(&self, body: &mut Body) -> Reply {
        let document = self.required_document(body, "ObjectLockConfiguration").await?;
        let retention = lock::default_of(&document)?;
        self.configure_versioning(VersioningChange::Locks(EnableLocks { retention })).await
    }

    async fn require_locks(&self) -> Result<(), S3Error> {
        if self.versioning().await?.is_some_and(|versioning| versioning.has_locks) {
            return Ok(());
        }
        Err(Code::InvalidRequest.because("the bucket has no object lock configuration"))
    }

    /// Returns the lock that an upload asks for.
    pub(super) async fn requested_lock(&self) -> Result<Option<Box<ObjectLock>>, S3Error> {
        let Some(lock) = lock::of_headers(self.headers())? else { return Ok(None) };
        lock.retention
            .map(|_| self.require(Operation::PutObjectRetention, &self.name))
            .transpose()?;
        lock.is_held
            .map(|_| self.require(Operation::PutObjectLegalHold, &self.name))
            .transpose()?;
        if self.name.key.ends_with('/') {
            return Err(not_implemented("locks on keys that end with a slash"));
        }
        Box::pin(self.require_locks()).await.map(|()| Some(Box::new(lock)))
    }

    pub(super) async fn get_lock(&self, operation: Operation) -> Reply {
        let object = self.open_named(false, false).await?;
        self.require_locks().await?;
        let lock = object.attributes.lock.unwrap_or_default();
        let document = if operation == Operation::GetObjectRetention {
            lock.retention.map(lock::retention_document)
        } else {
            lock.is_held.map(lock::hold_document)
        };
        let absent = || Code::NoSuchObjectLockConfiguration.because("the version has no such lock");
        document.map(Document::into_response).ok_or_else(absent)
    }

    pub(super) async fn set_lock(&self, operation: Operation, body: &mut Body) -> Reply {
        let change = if operation == Operation::PutObjectRetention {
            let retention = lock::retention_of(&self.required_document(body, "Retention").await?)?;
            VersionChange::SetRetention(SetRetention { retention })
        } else {
            VersionChange::SetHold(lock::hold_of(
                &self.required_document(body, "LegalHold").await?,
            )?)
        };
        self.require_locks().await?;
        self.change_version(change).await.map(|()| empty(StatusCode::OK))
    }

    /// Changes the version that the request names, or else the current one.
    pub(super) async fn change_version(&self, change: VersionChange) -> Result<(), S3Error> {
        self.check_readable(&self.name).await?;
        let id = version::stored(&self.name.key, self.version)?;
        let change = self.version_command(&self.name, id, change)?;
        let changed = self.client().change_object(self.name.clone(), change).await;
        changed.map(drop).map_err(|error| S3Error::from(error).of_version(true))
    }

    pub(super) fn version_command(
        &self,
        name: &ObjectName,
        id: Option<u64>,
        change: VersionChange,
    ) -> Result<Change, S3Error> {
        // Some clients always ask for it, so only a lock that needs it refuses them.
        let bypasses_governance = self.is_set("x-amz-bypass-governance-retention")?
            && matches!(change, VersionChange::Delete(_) | VersionChange::SetRetention(_))
            && self.user.scope.may_bypass_governance(name);
        Ok(Change::Version(VersionCommand { id, bypasses_governance, change: Some(change) }))
    }
}
