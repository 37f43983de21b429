//! Handlers for the S3 gateway's calls. Objects are written and read with the ordinary calls.

use doldam_proto::FsError;
use doldam_proto::object::ObjectPath;
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::object_command::Change as ObjectChange;
use doldam_proto::wire::version_command::Change as VersionChange;
use doldam_proto::wire::{self, Caller, ObjectName, VersionCommand, outcome};

use super::catch_up::IfUnknown;
use super::files::Files;
use super::require_capability;
use crate::audit::AuditPaths;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::view;
use crate::metrics::Method;
use crate::rpc::entry::guard::token_cannot;
use crate::rpc::request_of;

fn path_of(name: Option<&ObjectName>) -> Result<ObjectPath, FsError> {
    ObjectPath::of(name.unwrap_or(&ObjectName::default()))
}

/// Returns the bucket of a listing, and the prefix of its keys.
fn scope_of(name: Option<&ObjectName>) -> Result<(FsPath, &str), FsError> {
    let (bucket, prefix) = name.map_or(("", ""), |name| (&name.bucket, &name.key));
    Ok((ObjectPath::new(bucket, "")?.bucket, prefix))
}

/// Returns the name under which the metrics and the audit log record `request`.
pub(in crate::rpc) fn method_of(request: &wire::ChangeObjectRequest) -> Method {
    match request.command.as_ref().and_then(|command| command.change.as_ref()) {
        Some(ObjectChange::PutMarker(_)) => Method::PutMarker,
        Some(ObjectChange::DeleteBucket(_)) => Method::DeleteBucket,
        Some(ObjectChange::CreateUpload(_)) => Method::CreateUpload,
        Some(ObjectChange::CreatePart(_)) => Method::CreatePart,
        Some(ObjectChange::AbortUpload(_) | ObjectChange::ExpireUploads(_)) => Method::AbortUpload,
        Some(ObjectChange::SetAcl(_)) => Method::ChangeAcl,
        Some(ObjectChange::Configure(_) | ObjectChange::Versioning(_)) => Method::ConfigureBucket,
        Some(ObjectChange::Version(command)) => match command.change {
            Some(VersionChange::SetAcl(_)) => Method::ChangeAcl,
            Some(VersionChange::SetTags(_)) => Method::SetXattr,
            Some(VersionChange::SetRetention(_) | VersionChange::SetHold(_)) => Method::LockObject,
            Some(VersionChange::Delete(_) | VersionChange::Expire(_)) | None => {
                Method::DeleteVersion
            }
        },
        Some(ObjectChange::Delete(_) | ObjectChange::ExpireFile(_)) | None => Method::DeleteObject,
    }
}

impl AuditPaths for Option<ObjectName> {
    fn append_paths(&self, paths: &mut Vec<String>) {
        paths.extend(self.iter().map(|name| format!("{}/{}", name.bucket, name.key)));
    }
}

impl AuditPaths for Option<wire::ObjectCommand> {
    fn append_paths(&self, paths: &mut Vec<String>) {
        if let Some(command) = self {
            command.name.append_paths(paths);
        }
    }
}

impl Files {
    pub(super) async fn change_object(
        &self,
        caller: Caller,
        has_token: bool,
        request: wire::ChangeObjectRequest,
    ) -> Result<wire::ChangeObjectResponse, FsError> {
        let (asked, client) = request_of(caller, request.request)?;
        let mut command = request.command.unwrap_or_default();
        match &mut command.change {
            Some(ObjectChange::CreateUpload(create)) => {
                let path = path_of(command.name.as_ref())?.path;
                (create.replication, create.block_bytes) =
                    self.placer.resolve_file_defaults(&path, 0, 0)?;
                self.placer.check_replication(create.replication)?;
            }
            Some(ObjectChange::CreatePart(_)) => {
                self.cluster_state.leases().renew(client, self.cluster_state.now());
            }
            Some(ObjectChange::Configure(settings))
                if has_token && settings.is_public == Some(true) =>
            {
                return Err(FsError::NotAllowed {
                    path: "bucket".to_owned(),
                    why: token_cannot("allow public reads"),
                    cause: None,
                });
            }
            Some(
                ObjectChange::ExpireUploads(_)
                | ObjectChange::ExpireFile(_)
                | ObjectChange::Version(VersionCommand {
                    change: Some(VersionChange::Expire(_)),
                    ..
                }),
            ) => {
                let why = "only the namenode expires uploads and files".to_owned();
                return Err(FsError::InvalidArgument { field: "command".to_owned(), why });
            }
            _ => {}
        }
        let outcome = self.driver.propose(Some(asked), Change::Object(Box::new(command))).await?;
        let mut response = wire::ChangeObjectResponse::default();
        match outcome.kind {
            Some(outcome::Kind::Upload(upload)) => response.upload = Some(upload),
            Some(outcome::Kind::Version(version)) => response.version = Some(version),
            _ => {}
        }
        Ok(response)
    }

    pub(super) async fn stat_object(
        &self,
        caller: Caller,
        request: wire::StatObjectRequest,
    ) -> Result<wire::ObjectInfo, FsError> {
        let name = path_of(request.name.as_ref())?;
        let found = self.flushes.read_current(IfUnknown::UseRecorded, |tables, open| {
            if name.path == name.bucket {
                access::check(tables, &caller, Protocol::Native, Operation::Stat, &name.bucket)?;
                return view::bucket_info(tables, &name, &caller, request.with_settings);
            }
            // The key `a` is missing if `a` is a directory, whatever the permissions of that directory.
            access::check(tables, &caller, Protocol::Native, Operation::Stat, &name.path)?;
            let found = view::object(tables, &name.path, name.is_directory, request.with_parts);
            if name.is_directory || found.is_ok() {
                access::check(tables, &caller, Protocol::Native, Operation::Read, &name.path)?;
            }
            let (info, written) = found.map_err(|error| {
                view::explain_missing(tables, &caller, &name.bucket, &name.path, error)
            })?;
            open.extend(written);
            Ok(info)
        });
        found.await
    }

    pub(super) async fn list_keys(
        &self,
        caller: Caller,
        request: wire::ListKeysRequest,
    ) -> Result<wire::ListKeysResponse, FsError> {
        let (bucket, prefix) = scope_of(request.name.as_ref())?;
        let page = self.flushes.read_current(IfUnknown::UseRecorded, |tables, open| {
            let list = if request.with_versions { view::versions } else { view::keys };
            let (page, written) = list(tables, &caller, &bucket, prefix, &request)?;
            open.extend(written);
            Ok(page)
        });
        page.await
    }

    pub(super) async fn list_uploads(
        &self,
        caller: Caller,
        request: wire::ListUploadsRequest,
    ) -> Result<wire::ListUploadsResponse, FsError> {
        if !request.below.is_empty() {
            let top = view::parse_path(&request.below)?;
            return self
                .driver
                .read(|tables| view::uploads_below(tables, &caller, &top, &request.from))
                .await;
        }
        let (bucket, prefix) = scope_of(request.name.as_ref())?;
        let page = self.driver.read(|tables| {
            access::check(tables, &caller, Protocol::Native, Operation::Stat, &bucket)?;
            view::uploads(tables, &caller, &bucket, prefix, &request)
        });
        page.await
    }

    pub(super) async fn list_parts(
        &self,
        caller: Caller,
        request: wire::ListPartsRequest,
    ) -> Result<wire::ListPartsResponse, FsError> {
        require_capability(request.with_heads)?;
        let bucket = path_of(request.name.as_ref())?.bucket;
        let page = self.driver.read(|tables| {
            access::check(tables, &caller, Protocol::Native, Operation::Stat, &bucket)?;
            view::parts(tables, &caller, &request)
        });
        page.await
    }
}
