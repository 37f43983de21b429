//! The permissions for a noncurrent version. A user needs those of its directories both as they were, which its *gate*
//! records, and as they are, besides the version's own. The gate of the key's newest version counts too, so that
//! deleting a closed directory does not reopen older ones.

use doldam_proto::id::InodeId;
use doldam_proto::object::{ObjectPath, VersionPath};
use doldam_proto::path::{FsPath, SNAPSHOT_DIR};
use doldam_proto::permissions::Access;
use doldam_proto::wire::version_command::Change;
use doldam_proto::wire::{Caller, InodeRecord, Noncurrent, PastAccess, VersionCommand};
use doldam_runtime::planted::{Safeguard, is_off};

use super::entry::{Entry, ResolvedPath, allows};
use super::needs::Target;
use super::{ChangeCheck, Operation};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::object::compares_etags;
use crate::engine::namespace::resolve::{lookup_if_exists, parse};
use crate::engine::namespace::versions::place_of;
use crate::engine::namespace::view::version_path::Version;
use crate::engine::records::{inodes, versions};
use crate::engine::tables::{StoreError, Tables};

fn directory(access: &PastAccess) -> InodeRecord {
    let PastAccess { owner, group, permissions, acl } = access.clone();
    InodeRecord { owner, group, permissions, acl, ..InodeRecord::default() }
}

fn passes(caller: &Caller, gate: &[PastAccess], wanted: &[Access]) -> bool {
    caller.superuser || gate.iter().all(|access| allows(&directory(access), caller, wanted))
}

/// Returns the gate of the newest stored version or delete marker of the key of `at`.
fn newest_gate(tables: &dyn Tables, at: &Noncurrent) -> Result<Vec<PastAccess>, StoreError> {
    let newest = versions::of_key(tables, InodeId(at.bucket_id), &at.key, u64::MAX, 1)?.pop();
    let newest = newest.map(|id| inodes::require(tables, id)).transpose()?;
    Ok(newest.as_ref().and_then(place_of).map_or_default(|at| at.gate.clone()))
}

/// Whether `caller` could find a version by listing `prefix` of its key.
pub(in crate::engine::namespace) fn may_list(
    tables: &dyn Tables,
    caller: &Caller,
    record: &InodeRecord,
    prefix: &str,
) -> Result<bool, StoreError> {
    let Some(at) = place_of(record).filter(|at| !at.gate.is_empty() && !caller.superuser) else {
        return Ok(true);
    };
    let entered = prefix.matches('/').count().saturating_sub(1);
    Ok([&at.gate, &newest_gate(tables, at)?].into_iter().all(|gate| {
        let (above, listed) = gate.split_at(entered.min(gate.len()));
        passes(caller, above, &[Access::Enter])
            && passes(caller, listed, &[Access::Read, Access::Enter])
    }))
}

/// Whether `caller` could reach and write the directory of a version. It also applies in a replay.
pub(in crate::engine::namespace) fn may_change(
    caller: Option<&Caller>,
    gate: &[PastAccess],
) -> bool {
    let last = &gate[gate.len().saturating_sub(1)..];
    caller.is_none_or(|it| passes(it, gate, &[Access::Enter]) && passes(it, last, &[Access::Write]))
}

/// Resolves the `path` of a `version`, and checks that `caller` may enter each directory on it.
pub(super) fn follow(
    tables: &dyn Tables,
    caller: &Caller,
    path: &FsPath,
    version: &Version<'_>,
) -> Result<ResolvedPath, NamespaceError> {
    let today = ResolvedPath::follow(tables, caller, &version.current)?;
    let bucket_path = version.parts.bucket;
    if !version.parts.moment.is_empty() {
        let then = parse(&format!("{bucket_path}/{SNAPSHOT_DIR}/{}", version.parts.moment))?;
        let bucket = ResolvedPath::follow_to_read(tables, caller, &then)?.entry;
        bucket.map(|it| it.check(caller, Access::Enter, || then.to_string())).transpose()?;
    }
    let Some((id, record)) = version.find(tables)? else {
        return Ok(ResolvedPath { entry: None, ..today });
    };
    let Some(at) = place_of(&record) else { return Ok(today) };
    let mut above = Entry::read(tables, version.bucket)?;
    let mut gate = newest_gate(tables, at)?;
    gate.extend_from_slice(&at.gate);
    for access in gate.iter().filter(|_| !is_off(Safeguard::CheckVersionGate)) {
        above.record = directory(access).into();
        above.check(caller, Access::Enter, || format!("a former directory of {path}"))?;
    }
    let depth = path.components().count() - 1;
    let entry = Some(Entry { id, record: record.into() });
    Ok(ResolvedPath { above: Some(above), depth, entry, parent_exists: true })
}

impl ChangeCheck<'_> {
    /// Deleting a key without a file adds a delete marker, if its bucket has versioning.
    pub(super) fn delete_marker(
        &self,
        name: &ObjectPath,
        target: &Target<'_>,
    ) -> Result<(), NamespaceError> {
        let Some(bucket) = lookup_if_exists(self.tables, &name.bucket)? else { return Ok(()) };
        if inodes::require(self.tables, bucket)?.versioning.is_none() {
            return Ok(());
        }
        self.meets(Operation::AddWithParents, target)
    }

    /// Changing a version needs the permissions for that change of a file. The handlers check who owns the bucket.
    pub(super) fn version(
        &self,
        name: &ObjectPath,
        command: &VersionCommand,
    ) -> Result<(), NamespaceError> {
        let Self { tables, caller, .. } = *self;
        let today = self.target(&name.path)?;
        let operations: &[Operation] = match &command.change {
            Some(Change::Delete(conditions)) if compares_etags(Some(conditions)) => {
                &[Operation::Delete, Operation::CompareDigest]
            }
            Some(Change::Delete(_) | Change::Expire(_)) => &[Operation::Delete],
            Some(Change::SetTags(_)) => &[Operation::SetXattr],
            Some(Change::SetAcl(_)) => &[Operation::SetAttributes],
            Some(Change::SetRetention(_)) => &[Operation::SetTimes],
            Some(Change::SetHold(_)) | None => &[],
        };
        if operations.contains(&Operation::Delete) {
            self.meets(Operation::Delete, &today)?;
            self.delete_marker(name, &today)?;
        }
        let bucket = name.bucket.as_str();
        let key = name.path.as_str().get(bucket.len() + 1..).unwrap_or_default();
        let path =
            command.id.map(|id| parse(&VersionPath { bucket, id, moment: "", key }.to_string()));
        let path = path.transpose()?;
        // Without versioning, a snapshot may have the version's name. The version is then the current file.
        let version = path.as_ref().map(|path| Version::of(tables, path)).transpose()?.flatten();
        let target = match path.as_ref().zip(version) {
            Some((path, version)) => {
                Target { way: follow(tables, caller, path, &version)?, path, ..today }
            }
            None => today,
        };
        operations.iter().try_for_each(|operation| self.meets(*operation, &target))
    }
}
