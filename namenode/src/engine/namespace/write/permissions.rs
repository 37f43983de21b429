//! The one rule for the owner, group, mode and ACL of a new file. It applies when the file becomes visible.
//!
//! 1. A replacement keeps all four of the replaced file, unless its request names a mode or a canned ACL. A
//!    replaced symbolic link passes nothing on.
//! 2. Any other file belongs to its writer. It gets the named mode, that of its source, or 0666, under its directory's
//!    default ACL or else the umask.
//! 3. A copy then loses each entry that could let a user read it who cannot read its source. What a default ACL or
//!    the request grants stays. A replacement that loses an entry passes to its writer, unless its owner can read the
//!    source and its writer can still read it.
//! 4. Of a local source, only the mode is known. In a replacement, the group and others lose their rights if that mode
//!    does not let them read. A writer who could then not read it is refused, instead of taking it over.

use doldam_proto::FsError;
use doldam_proto::acl::{Acl, AclChange, AclEntry, AclKind, AclScope};
use doldam_proto::id::InodeId;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::{
    CannedAcl, CopySource, CreateCommand, InodeRecord, NewAccess, NewObject, Readers,
};

use crate::engine::features::Rules;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::may_read;
use crate::engine::namespace::attributes::acl::{acl_of, invalid_acl, with_acl};
use crate::engine::namespace::attributes::new_permissions;
use crate::engine::namespace::object::upload::Found;
use crate::engine::namespace::resolve::parse;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::link;
use crate::engine::namespace::view::place::{self, Place};
use crate::engine::records::{children, format, inodes};
use crate::engine::tables::{StoreError, Tables};

/// With these two values, a reader of format 4 that ignores them gives the same permissions.
const USUAL_SOURCE_MODE: u32 = 0o644;
const USUAL_UMASK: u32 = 0o022;
const READ: u32 = 4;
const READ_WRITE: u32 = 6;

/// Returns what the write of the file `name` must remember for [`decide`]. Without that, it keeps its [`initial`]
/// permissions.
pub(crate) fn requested(
    txn: &mut Transaction<'_>,
    command: &CreateCommand,
    name: &str,
    object: Option<&NewObject>,
) -> Result<Option<Box<NewAccess>>, NamespaceError> {
    let keeps_replaced = command.replaced_name == name;
    if !txn.follows(Rules::Applications) || !(keeps_replaced || command.replaced_name.is_empty()) {
        return Ok(None);
    }
    let is_plain = command.permissions.is_some_and(|bits| bits | command.masked_bits == 0o666);
    let upload = object.map(|object| InodeId(object.upload_inode)).filter(|id| id.0 != 0);
    let upload = upload.map(|id| Found::require(&txn.set, id)).transpose()?.map(|it| it.state);
    let is_canned = upload.as_ref().is_some_and(|it| it.canned() != CannedAcl::Unspecified);
    let mut access = match &command.access {
        Some(access) => access.clone(),
        // A replayed command, or a request without `access`.
        None if is_canned || (keeps_replaced && is_plain) => {
            Box::new(NewAccess { umask: command.masked_bits, ..NewAccess::default() })
        }
        None => return Ok(None),
    };
    access.keeps_replaced = keeps_replaced;
    access.source_mode = source_mode(txn, &access)?;
    access.parent_umask = None;
    if !txn.follows(Rules::SafeDefaults) {
        access.edited_inode_id = 0;
    } else if access.edited_inode_id != 0 {
        format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    }
    let readers = access.source.take().map(|source| readers_at(&txn.set, &source));
    access.readers = readers.transpose()?.map(Box::new);
    if let Some(upload) = upload {
        access.canned = upload.canned;
        access.readers = upload.readers.map(Box::new);
    }
    // A reader of format 4 would give a copy of an object to itself all rights of the default ACL.
    if access.canned() != CannedAcl::Unspecified
        && txn.follows(Rules::SafeDefaults)
        && let Some(readers) = &access.readers
        && inodes::get(&txn.set, InodeId(readers.inode_id))?.is_some_and(|it| it.name == name)
    {
        format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    }
    Ok(Some(access))
}

/// Returns the mode of the local file that a write copies.
pub(crate) fn source_mode(
    txn: &mut Transaction<'_>,
    access: &NewAccess,
) -> Result<Option<u32>, StoreError> {
    let mode = access.source_mode.filter(|_| txn.follows(Rules::SafeDefaults));
    let mode = mode.map(|mode| mode & 0o777);
    if mode.is_some_and(|mode| mode != USUAL_SOURCE_MODE) {
        format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    }
    Ok(mode)
}

/// Returns the permissions of the missing parents that `command` creates. Their owner can always fill them.
pub(crate) fn of_parents(
    txn: &mut Transaction<'_>,
    command: &CreateCommand,
) -> Result<Permissions, StoreError> {
    let umask = command.access.as_ref().and_then(|access| access.parent_umask);
    let umask = umask.filter(|_| txn.follows(Rules::SafeDefaults)).unwrap_or(USUAL_UMASK) & 0o077;
    if umask != USUAL_UMASK {
        format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
    }
    Ok(Permissions::OLD_DIRECTORY.with_umask(umask))
}

/// Returns the record with which a write begins. It grants no more than the file that it is to replace.
pub(crate) fn initial(
    txn: &Transaction<'_>,
    record: InodeRecord,
    command: &CreateCommand,
) -> Result<InodeRecord, NamespaceError> {
    let name = &command.replaced_name;
    if !(1..=doldam_proto::limits::NAME_BYTES_MAX).contains(&name.len()) {
        return Ok(record);
    }
    let Some(replaced) = children::get(&txn.set, InodeId(record.parent_id), name)? else {
        return Ok(record);
    };
    let replaced = inodes::require(&txn.set, replaced)?;
    if link::is_link(&replaced) {
        return Ok(record);
    }
    let (Some(bits), Some(allowed), Some(_)) =
        (record.permissions, replaced.permissions, &replaced.file)
    else {
        return Ok(record);
    };
    // A partial file is visible during its upload, and a `chmod` of its target would not reach it.
    let is_private = command.access.is_some() && txn.follows(Rules::Applications);
    let allowed = if is_private { 0o700 } else { allowed | 0o700 };
    let InodeRecord { group, acl, .. } = replaced;
    Ok(InodeRecord { permissions: Some(bits & allowed), group, acl, ..record })
}

/// Gives `record` its owner and permissions. `replaced` is the file whose name it takes, and `bucket` is that of an
/// S3 object.
pub(crate) fn decide(
    txn: &Transaction<'_>,
    record: &mut InodeRecord,
    access: &NewAccess,
    replaced: Option<InodeId>,
    bucket: Option<InodeId>,
) -> Result<(), NamespaceError> {
    if txn.caller().is_none() {
        return Ok(());
    }
    let parent = InodeId(record.parent_id);
    let readers = access.readers.as_deref().map(|it| current(&txn.set, it)).transpose()?;
    let fresh = |permissions| {
        txn.new_record(parent, "", permissions, Some(doldam_proto::wire::FileRecord::default()))
    };
    let model = if access.canned() != CannedAcl::Unspecified {
        let mut private = fresh(Permissions::OLD_FILE.with_umask(0o077))?;
        // Clients change an object's metadata by copying it to itself, and many send `private` with every copy.
        if let Some(id) = replaced.filter(|id| readers.is_some_and(|it| it.inode_id == id.0))
            && txn.follows(Rules::SafeDefaults)
        {
            private = no_wider_than(private, &inodes::require(&txn.set, id)?)?;
        }
        with_canned(&txn.set, private, access.canned(), bucket)?
    } else if let Some(mode) = access.mode {
        fresh(new_permissions(Some(mode), mode & access.umask, Permissions::FILE)?)?
    } else if let Some(replaced) = replaced.filter(|_| access.keeps_replaced)
        && let old = inodes::require(&txn.set, replaced)?
        && !link::is_link(&old)
    {
        match readers.filter(|readers| readers.inode_id != replaced.0) {
            Some(readers) => {
                let mut copy = restricted(txn, old.clone(), &readers)?;

                if copy != old
                    && (!readers.users.contains(&old.owner) || !may_read(txn.caller(), &copy))
                {
                    copy.owner.clone_from(&record.owner);
                }
                copy
            }
            None => match access.source_mode {
                Some(mode) => limited_to_mode(txn, old, mode)?,
                None => old,
            },
        }
    } else if let Some(readers) = readers {
        let removed = readers.mode & (access.umask | !readers.plain_mode);
        let copy = fresh(new_permissions(Some(readers.mode), removed, Permissions::FILE)?)?;
        let has_defaults = inodes::require(&txn.set, parent)?.acl.iter().any(|it| it.is_default);
        if has_defaults { copy } else { restricted(txn, copy, &readers)? }
    } else {
        let mode = access.source_mode.and_then(Permissions::new).unwrap_or(Permissions::OLD_FILE);
        fresh(mode.with_umask(access.umask))?
    };
    // A file from before there were owners gets one.
    if !model.owner.is_empty() {
        record.owner = model.owner;
    }
    record.group = model.group;
    record.permissions = model.permissions;
    record.acl = model.acl;
    Ok(())
}

/// Returns the record of the file `old` after it is replaced with a local file that has `source_mode`.
fn limited_to_mode(
    txn: &Transaction<'_>,
    mut old: InodeRecord,
    source_mode: u32,
) -> Result<InodeRecord, FsError> {
    let before = old.permissions.and_then(Permissions::new).unwrap_or(Permissions::OLD_FILE);
    let after = before.for_content_of(source_mode);
    if after != before {
        old.permissions = Some(after.bits());
        if !may_read(txn.caller(), &old) {
            let why = format!(
                "it belongs to {}, and a copy of a private file would lock you out of it. Let the group or others \
                 read the source, or delete the file first",
                old.owner
            );
            return Err(FsError::NotAllowed { path: old.name, why, cause: None });
        }
    }
    Ok(old)
}

/// Adds the rights of a canned ACL to a private file or directory. Other users lose any further rights.
pub(crate) fn with_canned(
    tables: &dyn Tables,
    record: InodeRecord,
    canned: CannedAcl,
    bucket: Option<InodeId>,
) -> Result<InodeRecord, NamespaceError> {
    let enter = u32::from(record.file.is_none());
    let (of_all, of_bucket_owner) = match canned {
        CannedAcl::Unspecified | CannedAcl::Private => (0, 0),
        CannedAcl::Read => (READ | enter, 0),
        CannedAcl::ReadWrite => (READ_WRITE | enter, 0),
        CannedAcl::BucketOwnerRead => (0, READ | enter),
        CannedAcl::BucketOwnerFullControl => (0, READ_WRITE | enter),
    };
    let acl = acl_of(&record)?;
    let (mut entries, defaults): (Vec<_>, Vec<_>) =
        acl.entries().iter().cloned().partition(|it| it.scope == AclScope::Access);
    // The mask is computed again, and must not uncover rights.
    entries.retain(|entry| entry.kind != AclKind::Mask);
    for entry in &mut entries {
        entry.rights = match (entry.kind, entry.name.as_str()) {
            (AclKind::Other, _) => of_all,
            (AclKind::Group, "") => acl.effective_rights(entry) | of_all,
            _ => acl.effective_rights(entry),
        };
    }
    if let Some(bucket) = bucket.filter(|_| of_bucket_owner != 0)
        && let Some(InodeRecord { owner, .. }) = inodes::get(tables, bucket)?
        && !owner.is_empty()
        && owner != record.owner
    {
        match entries.iter_mut().find(|it| it.kind == AclKind::User && it.name == owner) {
            Some(entry) => entry.rights |= of_bucket_owner,
            None => entries.push(AclEntry::new(
                AclScope::Access,
                AclKind::User,
                &owner,
                of_bucket_owner,
            )),
        }
    }
    entries.extend(defaults);
    Ok(with_entries(record, &acl, entries)?)
}

/// Limits what the file `new` grants to groups and named users to what the file `old` grants them.
pub(crate) fn no_wider_than(
    new: InodeRecord,
    old: &InodeRecord,
) -> Result<InodeRecord, NamespaceError> {
    let before = acl_of(old)?;
    let after = acl_of(&new)?;
    let rights_in = |acl: &Acl, entry: &AclEntry| {
        let same = acl.entries().iter().find(|it| it.kind == entry.kind && it.name == entry.name);
        same.map(|it| acl.effective_rights(it))
    };
    let shared = |entry: &AclEntry| {
        let is_other_group = entry.name.is_empty() && new.group != old.group;
        let both = rights_in(&before, entry).zip(rights_in(&after, entry));
        both.filter(|_| !is_other_group).map_or(0, |rights| rights.0 & rights.1)
    };
    let groups = before.entries().iter().filter(|it| it.kind == AclKind::Group);
    let of_groups = groups.fold(0, |rights, entry| rights | shared(entry));
    let mut entries = Vec::new();
    for entry in before.entries() {
        let rights = match (entry.kind, entry.name.as_str()) {
            (AclKind::Mask, _) => continue,
            (AclKind::User, "") | (AclKind::Other, _) => rights_in(&after, entry).unwrap_or(0),
            (AclKind::Group, "") => shared(entry),
            (kind, _) => {
                // Without their entries, users would get the rights of their groups, or those of all users.
                let restricts =
                    kind == AclKind::User && of_groups & !before.effective_rights(entry) != 0;
                if shared(entry) == 0 && !restricts && rights_in(&after, entry) != Some(0) {
                    continue;
                }
                shared(entry)
            }
        };
        entries.push(AclEntry::new(AclScope::Access, entry.kind, &entry.name, rights));
    }
    Ok(with_entries(new, &after, entries)?)
}

fn with_entries(
    record: InodeRecord,
    acl: &Acl,
    entries: Vec<AclEntry>,
) -> Result<InodeRecord, FsError> {
    let acl = acl.changed(&AclChange::Replace(entries)).map_err(|bad| invalid_acl(&bad))?;
    Ok(with_acl(record, &acl))
}

/// Clears the entries of `record` that let others than its owner, the caller and the `readers` read it.
fn restricted(
    txn: &Transaction<'_>,
    record: InodeRecord,
    readers: &Readers,
) -> Result<InodeRecord, NamespaceError> {
    if readers.everyone {
        return Ok(record);
    }
    let acl = acl_of(&record)?;
    let mut entries = acl.entries().to_vec();
    for entry in &mut entries {
        let name = &entry.name;
        let stays = match entry.kind {
            AclKind::User => {
                name.is_empty()
                    || readers.users.contains(name)
                    || txn.caller().is_some_and(|it| it.user == *name)
            }
            AclKind::Group => {
                readers.groups.contains(if name.is_empty() { &record.group } else { name })
            }
            AclKind::Mask => true,
            AclKind::Other => false,
        };
        if !stays && acl.effective_rights(entry) & READ != 0 {
            entry.rights = 0;
        }
    }
    Ok(with_entries(record, &acl, entries)?)
}

/// Returns the readers of the file that a copy has opened.
pub(crate) fn readers_at(
    tables: &dyn Tables,
    source: &CopySource,
) -> Result<Readers, NamespaceError> {
    let of_file = |record: InodeRecord, inode_id: u64| -> Result<Readers, NamespaceError> {
        link::refuse(&source.path, &record)?;
        Ok(readers_of(&record, inode_id)?)
    };
    match place::find(tables, &parse(&source.path)?)? {
        Place::Now(id) if id.0 == source.inode_id => of_file(inodes::require(tables, id)?, id.0),
        Place::Then(past, id) if id.0 == source.inode_id => of_file(inodes::require(&past, id)?, 0),
        Place::Now(_) | Place::Then(..) | Place::Snapshots(_) => {
            Err(FsError::FileChanged { path: source.path.clone() }.into())
        }
    }
}

/// Removes the `readers` who have lost their access to the source since the copy began.
fn current(tables: &dyn Tables, readers: &Readers) -> Result<Readers, StoreError> {
    Ok(match inodes::get(tables, InodeId(readers.inode_id))? {
        Some(source) => common(readers, &readers_of(&source, readers.inode_id)?),
        None => readers.clone(),
    })
}

fn readers_of(record: &InodeRecord, inode_id: u64) -> Result<Readers, StoreError> {
    let acl = acl_of(record)?;
    let mut readers = Readers {
        everyone: true,
        mode: acl.mode_bits(),
        plain_mode: acl.limit_mode(acl.mode_bits()),
        inode_id,
        ..Readers::default()
    };
    let mut denies_user = false;
    for entry in acl.entries().iter().filter(|it| it.scope == AclScope::Access) {
        match (entry.kind, entry.name.as_str(), acl.effective_rights(entry) & READ != 0) {
            (AclKind::User, "", _) => readers.users.push(record.owner.clone()),
            (AclKind::User, name, true) => readers.users.push(name.to_owned()),
            (AclKind::User, _, false) => denies_user = true,
            (AclKind::Group, "", true) => readers.groups.push(record.group.clone()),
            (AclKind::Group, name, true) => readers.groups.push(name.to_owned()),
            (AclKind::Group | AclKind::Other, _, false) => readers.everyone = false,
            (AclKind::Mask | AclKind::Other, ..) => {}
        }
    }
    // That user may be in any group.
    if denies_user {
        readers.everyone = false;
        readers.groups.clear();
    }
    Ok(readers)
}

/// Returns the readers of both of two sources.
pub(crate) fn common(one: &Readers, other: &Readers) -> Readers {
    let both = |of_one: &[String], of_other: &[String]| {
        if one.everyone {
            return of_other.to_vec();
        }
        of_one.iter().filter(|name| other.everyone || of_other.contains(name)).cloned().collect()
    };
    Readers {
        everyone: one.everyone && other.everyone,
        users: both(&one.users, &other.users),
        groups: both(&one.groups, &other.groups),
        mode: one.mode & other.mode,
        plain_mode: one.plain_mode & other.plain_mode,
        inode_id: if one.inode_id == other.inode_id { one.inode_id } else { 0 },
    }
}
