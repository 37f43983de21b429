//! Multipart uploads.
//!
//! An upload and each of its finished parts is a *parked* inode: an invisible file without a writer. So no listing,
//! snapshot or other protocol sees them, while repair, quotas and garbage collection treat them like any unfinished
//! file. Their *home* is the deepest directory of the key that has a quota, or else the bucket. Other directories can
//! therefore come and go during the upload.
//!
//! A last write, the *completion*, creates the object. It builds the blocks that no part has at the right offset. Its
//! `Complete` then moves the other blocks over from the parts, and discards the upload.
//!
//! Uploads expire by a clock of their own, which advances while a namenode runs.

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::object::no_such_upload;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::pending_object::Kind as State;
use doldam_proto::wire::{
    Caller, CreateUpload, Done, Durability, ExpireUploads, FileRecord, GarbageOutcome, InodeRecord,
    PendingWrite, Upload, UploadOutcome,
};

use super::{Target, check_checksum, invalid, part, pending, put_attributes, state};
use crate::engine::features::Rules;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::attributes::check_permissions;
use crate::engine::namespace::resolve::lookup;
use crate::engine::namespace::snapshot::refuse_reserved;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::versions::locks;
use crate::engine::namespace::view::path_of;
use crate::engine::namespace::write::create::{check_block_bytes, check_replication};
use crate::engine::namespace::write::lease::{Write, abort_write, end, find_write};
use crate::engine::namespace::write::lease_recovery::NAMENODE;
use crate::engine::records::{
    BREAK, CONTINUE, children, inodes, meta, pending as reservations, totals, upload_keys,
};
use crate::engine::tables::{StoreError, Tables};

/// The number of uploads and parts after which one command stops expiring uploads.
const EXPIRED_MAX: usize = 1000;

/// An existing multipart upload.
pub(crate) struct Found {
    pub(crate) write: Write,
    pub(crate) state: Upload,
}

impl Found {
    /// Returns the upload with the inode `id`, unless it has ended.
    pub(crate) fn of(tables: &dyn Tables, id: InodeId) -> Result<Option<Self>, NamespaceError> {
        let Some(write) = find_write(tables, id)? else { return Ok(None) };
        let Some(State::Upload(state)) = state(&write.pending).cloned() else { return Ok(None) };
        Ok(Some(Self { write, state }))
    }

    pub(crate) fn require(tables: &dyn Tables, id: InodeId) -> Result<Self, NamespaceError> {
        Self::of(tables, id)?.ok_or_else(|| no_such_upload().into())
    }

    /// Returns the id that clients use. It includes the time, because a restore from a backup reuses inode ids.
    pub(crate) fn id(&self) -> Bytes {
        [self.write.id.0, self.write.inode.created_ms].map(u64::to_be_bytes).concat().into()
    }

    pub(crate) fn bucket(&self) -> InodeId {
        if self.state.bucket_id == 0 { self.home() } else { InodeId(self.state.bucket_id) }
    }

    pub(crate) fn home(&self) -> InodeId {
        InodeId(self.write.inode.parent_id)
    }

    /// Returns the directory that names the upload: its bucket, or its home if that has outlived the bucket.
    pub(crate) fn addressed_by(&self, tables: &dyn Tables) -> Result<InodeId, StoreError> {
        let has_bucket = self.bucket() == self.home() || path_of(tables, self.bucket())?.is_some();
        Ok(if has_bucket { self.bucket() } else { self.home() })
    }

    /// Moves the upload and its finished parts to their home, which changes with quotas and renames.
    pub(super) fn move_home(
        &mut self,
        txn: &mut Transaction<'_>,
        target: &Target<'_>,
    ) -> Result<(), NamespaceError> {
        let home = home_of(&txn.set, target)?;
        if self.state.bucket_id == 0 || home == self.home() {
            return Ok(());
        }
        for id in part::finished(&txn.set, self, 0, usize::MAX)?.into_iter().chain([self.write.id])
        {
            let write = find_write(&txn.set, id)?.ok_or_else(no_such_upload)?;
            let key = reservations::key("", &write.pending, id);
            reservations::delete(&mut txn.set, self.home(), &key);
            reservations::put(&mut txn.set, home, &key, id);
            inodes::put(&mut txn.set, id, &InodeRecord { parent_id: home.0, ..write.inode });
        }
        self.write.inode.parent_id = home.0;
        Ok(())
    }

    pub(super) fn store(self, txn: &mut Transaction<'_>) {
        let Write { id, inode, file, pending: write } = self.write;
        let write = PendingWrite { object: Some(pending(State::Upload(self.state))), ..write };
        let file = Some(FileRecord { pending: Some(write), ..file });
        inodes::put(&mut txn.set, id, &InodeRecord { file, ..inode });
    }
}

fn home_of(tables: &dyn Tables, target: &Target<'_>) -> Result<InodeId, NamespaceError> {
    let mut home = target.bucket;
    let mut at = home;
    for name in target.key.split_inclusive('/').filter_map(|name| name.strip_suffix('/')) {
        let Some(child) = children::get(tables, at, name)? else { break };
        let policy = totals::get(tables, child)?.and_then(|totals| totals.policy);
        if policy.is_some_and(|it| it.names_quota != 0 || it.space_quota != 0) {
            home = child;
        }
        at = child;
    }
    Ok(home)
}

/// Whether `caller` may act for the owner of an inode.
pub(crate) fn owns(caller: Option<&Caller>, record: &InodeRecord) -> bool {
    caller.is_none_or(|caller| caller.superuser || caller.user == record.owner)
}

/// Returns the upload `id` of `target`. It does not exist for other users than its owner.
pub(crate) fn find(
    tables: &dyn Tables,
    caller: Option<&Caller>,
    target: &Target<'_>,
    id: &[u8],
) -> Result<Found, NamespaceError> {
    let inode = id.first_chunk().map(|bytes| InodeId(u64::from_be_bytes(*bytes)));
    let upload = Found::require(tables, inode.ok_or_else(no_such_upload)?)?;
    let is_meant = upload.id() == id
        && upload.addressed_by(tables)? == target.bucket
        && upload.state.key == target.key;
    if is_meant && owns(caller, &upload.write.inode) {
        Ok(upload)
    } else {
        Err(no_such_upload().into())
    }
}

/// Like [`find`], but the bucket's owner finds every upload, since they count towards the bucket's quota.
pub(crate) fn find_to_manage(
    tables: &dyn Tables,
    caller: Option<&Caller>,
    target: &Target<'_>,
    id: &[u8],
) -> Result<Found, NamespaceError> {
    let is_limited = !owns(caller, &inodes::require(tables, target.bucket)?);
    find(tables, caller.filter(|_| is_limited), target, id)
}

pub(super) fn create(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    create: &CreateUpload,
) -> Result<Kind, NamespaceError> {
    let path = &target.paths.path;
    refuse_reserved(path)?;
    check_replication(create.replication)?;
    check_block_bytes(create.block_bytes)?;
    check_permissions(create.permissions)?;
    check_checksum(create.checksum.as_ref())?;
    // Refuse a key that the tree cannot hold now, and not after all parts have arrived.
    let is_directory = match lookup(&txn.set, path) {
        Ok(id) => {
            txn.replaces_file = true;
            inodes::require(&txn.set, id)?.file.is_none()
        }
        Err(NamespaceError::Refused(FsError::NotFound { .. })) => false,
        Err(error) => return Err(error),
    };
    if is_directory || target.paths.is_directory {
        return Err(FsError::IsADirectory { path: path.to_string() }.into());
    }
    let id = txn.next_inode();
    let mut state = Upload {
        key: target.key.to_owned(),
        checksum: create.checksum.clone(),
        permissions: create.permissions,
        ..Upload::default()
    };
    let mut home = target.bucket;
    if txn.follows(Rules::Applications) {
        state.bucket_id = target.bucket.0;
        state.canned = create.canned;
        home = home_of(&txn.set, target)?;
        let owner = txn.caller().map_or("", |caller| &caller.user);
        upload_keys::put(&mut txn.set, id, owner, &state);
    }
    let object = Some(pending(State::Upload(state)));
    let write = PendingWrite { client_id: NAMENODE.to_bytes(), object, ..PendingWrite::default() };
    let name = format!(".s3-upload-{id}");
    reservations::put(&mut txn.set, home, &reservations::key(&name, &write, id), id);
    let file = FileRecord {
        replication: create.replication,
        block_bytes: create.block_bytes,
        durability: Durability::All.into(),
        pending: Some(write),
        ..FileRecord::default()
    };
    let mut record = txn.new_record(home, &name, Permissions::PRIVATE, Some(file))?;
    record.xattr_count = put_attributes(txn, id, 0, create.attributes.as_ref())?;
    if let Some(lock) = create.attributes.as_ref().and_then(|it| it.lock.as_deref()) {
        locks::request(txn, target.bucket, &mut record, *lock, false)?;
    }
    inodes::put(&mut txn.set, id, &record);
    let age = meta::upload_ms(&txn.set)?;
    meta::put_upload(&mut txn.set, id, Some(age));
    let upload_id = Found::require(&txn.set, id)?.id();
    Ok(Kind::Upload(UploadOutcome { upload_id, ..UploadOutcome::default() }))
}

pub(super) fn abort(
    txn: &mut Transaction<'_>,
    target: &Target<'_>,
    id: &[u8],
) -> Result<Kind, NamespaceError> {
    let upload = find_to_manage(&txn.set, txn.caller(), target, id)?;
    abort_completion(txn, &upload)?;
    discard(txn, upload)?;
    Ok(Kind::Done(Done {}))
}

/// Makes the write `completion` the only one that can complete the upload `id`. Quotas do not count a completion's
/// blocks again, so there must not be many.
pub(super) fn begin_completion(
    txn: &mut Transaction<'_>,
    id: InodeId,
    completion: InodeId,
) -> Result<(), NamespaceError> {
    let mut upload = Found::require(&txn.set, id)?;
    // Nothing is pruned, because the new completion needs the same directories.
    if let Some(earlier) = find_write(&txn.set, InodeId(upload.state.completing_inode))? {
        abort_write(txn, earlier.id, earlier.inode)?;
    }
    upload.state.completing_inode = completion.0;
    upload.store(txn);
    Ok(())
}

fn abort_completion(txn: &mut Transaction<'_>, upload: &Found) -> Result<(), NamespaceError> {
    find_write(&txn.set, InodeId(upload.state.completing_inode))?
        .map_or(Ok(()), |write| end(txn, write))
}

/// Moves the blocks of the parts `adopted` to the write `completion`, and discards the upload `id`.
pub(super) fn complete(
    txn: &mut Transaction<'_>,
    id: InodeId,
    completion: &Write,
    adopted: &[u64],
) -> Result<(), NamespaceError> {
    let upload = Found::require(&txn.set, id)?;
    if adopted.len() > doldam_proto::object::PARTS_MAX as usize {
        return Err(invalid("adopted_parts", "are too many").into());
    }
    for part in adopted {
        part::adopt(txn, id, InodeId(*part), completion)?;
    }
    discard(txn, upload).map(drop)
}

/// Queues an upload and its finished parts for garbage collection. Returns their number.
fn discard(txn: &mut Transaction<'_>, upload: Found) -> Result<usize, NamespaceError> {
    let parts = part::finished(&txn.set, &upload, 0, usize::MAX)?;
    for id in &parts {
        abort_write(txn, *id, inodes::require(&txn.set, *id)?)?;
    }
    meta::put_upload(&mut txn.set, upload.write.id, None);
    abort_write(txn, upload.write.id, upload.write.inode)?;
    Ok(parts.len() + 1)
}

/// Advances the uploads' clock, and aborts one batch of the expired ones, oldest first.
pub(super) fn expire(
    txn: &mut Transaction<'_>,
    command: ExpireUploads,
) -> Result<Kind, NamespaceError> {
    let age = meta::upload_ms(&txn.set)?.saturating_add(command.passed_ms);
    let (mut due, mut has_uploads) = (Vec::new(), false);
    meta::scan_uploads(&txn.set, InodeId(0), &mut |id, created_at| {
        has_uploads = true;
        if due.len() == EXPIRED_MAX || age.saturating_sub(created_at) < command.keep_ms {
            return BREAK;
        }
        due.push(id);
        CONTINUE
    })?;
    if has_uploads && command.passed_ms > 0 {
        meta::put_upload_ms(&mut txn.set, age);
    }
    let (mut work, mut items) = (0, 0);
    for id in due {
        if work >= EXPIRED_MAX {
            break;
        }
        // The index outlives an upload whose bucket was deleted.
        meta::put_upload(&mut txn.set, id, None);
        work += 1;
        if let Some(upload) = Found::of(&txn.set, id)? {
            abort_completion(txn, &upload)?;
            work += discard(txn, upload)?;
            items += 1;
        }
    }
    Ok(Kind::Garbage(GarbageOutcome { more: work >= EXPIRED_MAX, items }))
}
