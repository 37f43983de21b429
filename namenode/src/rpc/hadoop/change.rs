//! Calls that change the namespace, with HDFS's results and exception classes.

use doldam_hadoop::exception::{check_writable, class, class_of};
use doldam_hadoop::wire;
use doldam_proto::FsError;
use doldam_proto::error::Cause;
use doldam_proto::path::FsPath;
use doldam_proto::trash::hadoop_trash_user;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::hadoop_command::Change as HadoopChange;
use doldam_proto::wire::{
    BothTimesCommand, DeleteCommand, Done, MkdirCommand, RenameCommand, SetAttributesCommand,
    SetPolicyCommand, SetReplicationCommand,
};
use doldam_runtime::net::BoxFuture;

use super::{
    DataMover, Invocation, Refusal, Reply, common, invalid, is_missing, masked_bits, mode,
    or_not_found, parse_path,
};
use crate::engine::namespace::access::Operation;
use crate::engine::namespace::view;
use crate::rpc::client::rebuilders::CODED_LOCATIONS_MAX;

const TRUE: wire::BoolResponse = wire::BoolResponse { result: true };
const FALSE: wire::BoolResponse = wire::BoolResponse { result: false };
/// The value that tells `setQuota` to leave a quota unchanged.
const QUOTA_UNCHANGED: u64 = i64::MAX as u64;
/// Java's -1, which leaves a time unchanged or clears a quota.
const MINUS_ONE: u64 = u64::MAX;

/// Returns whether a delete or a rename failed because the directory has snapshots.
fn has_snapshots(error: &FsError) -> bool {
    error.cause() == Some(Cause::HasSnapshots)
}

/// Returns whether a delete or a rename failed because it targets the root or moves a directory into itself.
fn is_impossible(error: &FsError) -> bool {
    matches!(error, FsError::NotAllowed { .. })
        && class_of(error) == class::IO
        && !has_snapshots(error)
}

impl Invocation<'_> {
    /// Whether `path` is in the caller's Hadoop trash.
    fn is_in_own_trash(&self, path: &FsPath) -> bool {
        hadoop_trash_user(path) == Some(&self.caller.user)
    }

    pub(super) async fn mkdirs(&self, request: wire::MkdirsRequest) -> Reply<wire::BoolResponse> {
        let wire::MkdirsRequest { path, permission, parents, unmasked } = request;
        let is_in_trash = self.is_in_own_trash(&parse_path(&path)?);
        let permissions = Some(mode(permission));
        let masked_bits = masked_bits(permission, unmasked);
        let change =
            if is_in_trash && parents { HadoopChange::MkdirsInTrash } else { HadoopChange::Mkdirs };
        self.propose_once(None, change(MkdirCommand { path, parents, permissions, masked_bits }))
            .await?;
        Ok(TRUE)
    }

    pub(super) async fn rename(&self, request: wire::RenameRequest) -> Reply<wire::BoolResponse> {
        parse_path(&request.from)?;
        let to = parse_path(&request.to)?;
        let is_above_target =
            |file: &str| view::parse_path(file).is_ok_and(|file| to.starts_with(&file));
        let command =
            RenameCommand { from: request.from, to: request.to, replace: false, access: None };
        match self.propose_once(None, HadoopChange::MoveInto(command)).await {
            Ok(_) => Ok(TRUE),
            Err(FsError::NotADirectory { path }) if is_above_target(&path) => {
                Err(FsError::NotADirectory { path }.into())
            }
            Err(error @ FsError::AlreadyExists { .. }) => Err(Refusal::responding(&FALSE, error)),
            Err(error) if is_missing(&error) || is_impossible(&error) => {
                Err(Refusal::responding(&FALSE, error))
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn rename_or_fail(&self, request: wire::RenameRequest) -> Reply<wire::Empty> {
        let from = parse_path(&request.from)?;
        let to = parse_path(&request.to)?;
        if from == to {
            return Err(FsError::AlreadyExists {
                path: self.existing(&request.from, &[]).await?.path,
            }
            .into());
        }
        let command = RenameCommand {
            replace: request.overwrite(),
            access: None,
            from: request.from,
            to: request.to,
        };
        let change = if self.is_in_own_trash(&to) && hadoop_trash_user(&from).is_none() {
            HadoopChange::MoveToTrash(command)
        } else {
            common(Change::Rename(command))
        };
        let Err(error) = self.propose_once(None, change).await else {
            return Ok(wire::Empty {});
        };
        // The failed call changed nothing. These reads only determine which exception class to report.
        let is_directory = async |path| self.status(path, &[]).await.map(|status| status.is_dir());
        let class = match &error {
            FsError::IsADirectory { .. } | FsError::DirectoryNotEmpty { .. } => class::IO,
            FsError::NotADirectory { path } if path == to.as_str() => class::IO,
            FsError::NotADirectory { .. } if is_directory(&from).await.is_err() => {
                class::FILE_NOT_FOUND
            }
            FsError::AlreadyExists { .. }
                if is_directory(&from).await != is_directory(&to).await =>
            {
                class::IO
            }
            _ if has_snapshots(&error) => class::SNAPSHOT,
            _ => class_of(&error),
        };
        Err(Refusal::of_class(class, error))
    }

    /// Deletes a path without using Doldam's trash. Hadoop clients rename it into their own instead.
    pub(super) async fn delete(&self, request: wire::DeleteRequest) -> Reply<wire::BoolResponse> {
        let wire::DeleteRequest { path, recursive } = request;
        let parsed = parse_path(&path)?;
        if !recursive && parsed.is_root() {
            let first =
                self.context.driver.read(|tables| view::entries_after(tables, &parsed, "", 1));
            if first.await? > 0 {
                return Err(FsError::DirectoryNotEmpty { path }.into());
            }
        }
        match self.propose_common(Change::Delete(DeleteCommand { path, recursive })).await {
            Ok(_) => Ok(TRUE),
            Err(error) if has_snapshots(&error) => Err(Refusal::of_class(class::SNAPSHOT, error)),
            Err(error) if is_missing(&error) || is_impossible(&error) => {
                Err(Refusal::responding(&FALSE, error))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn set_attributes(&self, command: SetAttributesCommand) -> Reply<wire::Empty> {
        parse_path(&command.path)?;
        self.propose_common(Change::SetAttributes(command)).await.map_err(or_not_found)?;
        Ok(wire::Empty {})
    }

    pub(super) async fn set_permission(
        &self,
        request: wire::SetPermissionRequest,
    ) -> Reply<wire::Empty> {
        let path = request.path;
        let permissions = Some(mode(request.permission));
        self.set_attributes(SetAttributesCommand { path, permissions, ..Default::default() }).await
    }

    pub(super) async fn set_owner(&self, request: wire::SetOwnerRequest) -> Reply<wire::Empty> {
        let owner = request.owner.unwrap_or_default();
        let group = request.group.unwrap_or_default();
        self.set_attributes(SetAttributesCommand {
            path: request.path,
            owner,
            group,
            ..Default::default()
        })
        .await
    }

    pub(super) async fn set_times(&self, request: wire::SetTimesRequest) -> Reply<wire::Empty> {
        parse_path(&request.path)?;
        let time = |field, value: u64| match value {
            MINUS_ONE => Ok(None),
            _ if value.cast_signed() < 0 => Err(invalid(field, "must not be before 1970")),
            _ => Ok(Some(value)),
        };
        let command = BothTimesCommand {
            path: request.path,
            modified_ms: time("modification time", request.modified_ms)?,
            accessed_ms: time("access time", request.accessed_ms)?,
        };
        self.propose_once(None, HadoopChange::SetTimes(command)).await.map_err(or_not_found)?;
        Ok(wire::Empty {})
    }

    pub(super) async fn set_replication(
        &self,
        request: wire::SetReplicationRequest,
    ) -> Reply<wire::BoolResponse> {
        let wire::SetReplicationRequest { path, replication } = request;
        parse_path(&path)?;
        let set = async {
            self.context.placer.check_replication(replication)?;
            // `-setrep -w` waits until every block has that many locations.
            let needs_replicas = replication as usize > CODED_LOCATIONS_MAX;
            let command = SetReplicationCommand { path, replication, needs_replicas };
            self.propose_common(Change::SetReplication(command)).await
        };
        match set.await {
            Ok(_) => Ok(TRUE),
            Err(error @ FsError::InvalidArgument { .. }) => {
                Err(Refusal::of_class(class::IO, error))
            }
            Err(error) if is_missing(&error) || matches!(error, FsError::IsADirectory { .. }) => {
                Err(Refusal::responding(&FALSE, error))
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn set_quota(&self, request: wire::SetQuotaRequest) -> Reply<wire::Empty> {
        let path = parse_path(&request.path)?;
        if request.storage_type.is_some() {
            return Err(Refusal::unsupported(&request.path, "quotas by storage type"));
        }
        // In a `SetPolicyCommand`, 0 clears the quota.
        let quota = |field, value: u64| match value {
            QUOTA_UNCHANGED => Ok(None),
            MINUS_ONE => Ok(Some(0)),
            _ if value.cast_signed() <= 0 => Err(invalid(field, "must be at least 1")),
            _ => Ok(Some(value)),
        };
        let command = SetPolicyCommand {
            path: request.path,
            names_quota: quota("name quota", request.name_quota)?,
            counts_itself: true, // HDFS counts the directory itself towards its quota.
            space_quota: quota("space quota", request.space_quota)?,
            ..SetPolicyCommand::default()
        };
        match self.propose_common(Change::SetPolicy(command)).await {
            Ok(_) => Ok(wire::Empty {}),
            Err(FsError::NotADirectory { path: file }) if file == path.as_str() => {
                Err(Refusal::of_class(class::NOT_DIRECTORY, FsError::NotADirectory { path: file }))
            }
            Err(error) => Err(or_not_found(error)),
        }
    }

    pub(super) async fn concat(&self, request: wire::ConcatRequest) -> Reply<wire::Empty> {
        let wire::ConcatRequest { target, sources } = &request;
        sources.iter().chain([target]).try_for_each(|path| parse_path(path).map(drop))?;
        sources.iter().chain([target]).try_for_each(|path| check_writable(path))?;
        if sources.is_empty() {
            return Err(invalid("sources", "at least one file is required").into());
        }
        self.move_data(|mover| mover.concat(&self.caller.user, target, sources)).await?;
        Ok(wire::Empty {})
    }

    /// Truncates a file. On success the result is true: unlike in HDFS, no block recovery is needed afterwards.
    pub(super) async fn truncate(
        &self,
        request: wire::TruncateRequest,
    ) -> Reply<wire::BoolResponse> {
        check_writable(&request.path)?;
        let status = self.file_for(&request.path, Operation::Append).await?;
        if status.length != request.length || status.being_written || status.is_link() {
            self.move_data(|mover| {
                mover.truncate(&self.caller.user, &request.path, request.length)
            })
            .await?;
        }
        Ok(TRUE)
    }

    /// Returns whether the retry cache already has an outcome for this call.
    async fn was_applied(&self) -> Result<bool, FsError> {
        let Some(request) = &self.request else { return Ok(false) };
        self.context.driver.read(|tables| Ok(view::was_applied(tables, request)?)).await
    }

    /// Runs `work`, unless this call is a retry of a call that succeeded.
    async fn move_data<'a>(
        &'a self,
        work: impl FnOnce(&'a dyn DataMover) -> BoxFuture<'a, Result<(), FsError>>,
    ) -> Reply<()> {
        let mover = self.context.gate.mover()?;
        if self.was_applied().await? {
            return Ok(());
        }
        work(&**mover).await.map_err(or_not_found)?;
        // The change is already durable. If recording it in the retry cache fails, the only effect is that a retry is
        // not recognised.
        _ = self.propose_once(None, HadoopChange::Remember(Done {})).await;
        Ok(())
    }
}
