//! Extended attributes of files and directories. They belong to the inode, so they follow renames and are deleted with
//! it.

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::error::Cause;
use doldam_proto::id::InodeId;
use doldam_proto::limits::{XATTR_NAME_BYTES_MAX, XATTR_VALUE_BYTES_MAX, XATTRS_MAX};
use doldam_proto::path::FsPath;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    Done, InodeRecord, RemoveXattrCommand, SetXattrCommand, Xattr, XattrMode,
};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::object::lifecycle;
use crate::engine::namespace::resolve::{lookup, parse};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::link;
use crate::engine::namespace::view::place::{self, Place};
use crate::engine::records::{CONTINUE, inodes, meta, xattrs};
use crate::engine::tables::{StoreError, Tables};

/// The prefix of the attributes that every user can set.
const USER: &str = "user.";
/// The prefix of the attributes that only the namenode uses.
const HIDDEN: &str = "system.";
/// The prefixes of the attributes that only superusers can see and set.
const RESTRICTED: [&str; 2] = ["trusted.", "raw."];

/// Whether only superusers can see and set the attribute `name`.
pub(crate) fn is_restricted(name: &str) -> bool {
    RESTRICTED.iter().any(|prefix| name.starts_with(prefix))
}

pub(crate) fn needs_superuser(user: &str) -> FsError {
    let what = "use attributes outside the user namespace".to_owned();
    FsError::SuperuserOnly { user: user.to_owned(), what }
}

/// Sets one attribute.
pub(crate) fn set(
    txn: &mut Transaction<'_>,
    command: &SetXattrCommand,
) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    check_name(&command.name)?;
    if command.value.len() > XATTR_VALUE_BYTES_MAX {
        let why =
            format!("{} bytes exceed the limit of {XATTR_VALUE_BYTES_MAX}", command.value.len());
        return Err(FsError::InvalidArgument { field: "value".to_owned(), why }.into());
    }
    let inode = lookup(&txn.set, &path)?;
    let is_there = xattrs::get(&txn.set, inode, &command.name)?.is_some();
    match (command.mode(), is_there) {
        (XattrMode::Create, true) => {
            return Err(
                refused(&path, &command.name, "already exists", Some(Cause::XattrExists)).into()
            );
        }
        (XattrMode::Replace, false) => {
            return Err(
                refused(&path, &command.name, "does not exist", Some(Cause::XattrMissing)).into()
            );
        }
        (_, true) => {}
        (_, false) => {
            let mut record = inodes::require(&txn.set, inode)?;
            link::refuse(path.as_str(), &record)?;
            if record.xattr_count >= XATTRS_MAX {
                let why = format!("exceeds the limit of {XATTRS_MAX} attributes");
                return Err(refused(&path, &command.name, &why, None).into());
            }
            record.xattr_count += 1;
            inodes::put(&mut txn.set, inode, &record);
        }
    }
    xattrs::put(&mut txn.set, inode, &command.name, command.value.clone());
    Ok(Kind::Done(Done {}))
}

/// Sets or removes the attribute `name` of an inode that has `count` attributes. Returns the new count, which the
/// caller must store.
pub(crate) fn replace(
    txn: &mut Transaction<'_>,
    inode: InodeId,
    count: u32,
    name: &str,
    value: Option<Bytes>,
) -> Result<u32, NamespaceError> {
    let exists = count > 0 && xattrs::get(&txn.set, inode, name)?.is_some();
    let count = count - u32::from(exists) + u32::from(value.is_some());
    if count > XATTRS_MAX {
        let why = format!("exceeds the limit of {XATTRS_MAX} attributes");
        return Err(FsError::InvalidArgument { field: name.to_owned(), why }.into());
    }
    match value {
        Some(value) => xattrs::put(&mut txn.set, inode, name, value),
        None if exists => xattrs::delete(&mut txn.set, inode, name),
        None => {}
    }
    Ok(count)
}

/// Removes one attribute.
pub(crate) fn remove(
    txn: &mut Transaction<'_>,
    command: &RemoveXattrCommand,
) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    check_name(&command.name)?;
    let inode = lookup(&txn.set, &path)?;
    if xattrs::get(&txn.set, inode, &command.name)?.is_none() {
        return Err(
            refused(&path, &command.name, "does not exist", Some(Cause::XattrMissing)).into()
        );
    }
    xattrs::delete(&mut txn.set, inode, &command.name);
    let mut record = inodes::require(&txn.set, inode)?;
    record.xattr_count = record.xattr_count.saturating_sub(1);
    inodes::put(&mut txn.set, inode, &record);
    Ok(Kind::Done(Done {}))
}

/// Removes all attributes of an inode that is being garbage collected.
pub(crate) fn collect(
    txn: &mut Transaction<'_>,
    inode: InodeId,
    record: &InodeRecord,
) -> Result<(), StoreError> {
    if record.xattr_count == 0 {
        return Ok(());
    }
    let mut names = Vec::new();
    xattrs::scan(&txn.set, inode, &mut |name, _| {
        names.push(name.to_owned());
        CONTINUE
    })?;
    for name in names {
        xattrs::delete(&mut txn.set, inode, &name);
        if name == lifecycle::XATTR {
            meta::put_lifecycle(&mut txn.set, inode, false);
        }
    }
    Ok(())
}

/// Returns the extended attributes of the entry at `path`, sorted by name. If `name` is not empty, returns only that
/// attribute, if it exists.
///
/// # Errors
/// `NotFound`, `NotADirectory`, or if the store fails.
pub fn xattrs(
    tables: &dyn Tables,
    path: &FsPath,
    name: &str,
) -> Result<Vec<Xattr>, NamespaceError> {
    let place = place::find(tables, path)?;
    let (tables, inode): (&dyn Tables, InodeId) = match &place {
        Place::Now(inode) | Place::Snapshots(inode) => (tables, *inode),
        Place::Then(past, inode) => (past, *inode),
    };
    Ok(visible_xattrs(tables, inode, name)?)
}

/// Like [`xattrs()`], for an inode.
pub(crate) fn visible_xattrs(
    tables: &dyn Tables,
    inode: InodeId,
    name: &str,
) -> Result<Vec<Xattr>, StoreError> {
    let mut found = Vec::new();
    if name.is_empty() {
        xattrs::scan(tables, inode, &mut |name, value| {
            found.push(Xattr { name: name.to_owned(), value: Bytes::copy_from_slice(value) });
            CONTINUE
        })?;
    } else if let Some(value) = xattrs::get(tables, inode, name)? {
        found.push(Xattr { name: name.to_owned(), value });
    }
    found.retain(|xattr| !xattr.name.starts_with(HIDDEN));
    Ok(found)
}

/// Whether any of these inodes has a `user.*` attribute. One read covers each run of ids without attributes.
pub(crate) fn any_has_user_xattr(
    tables: &dyn Tables,
    mut ids: Vec<InodeId>,
) -> Result<bool, StoreError> {
    ids.sort_unstable();
    let mut skip_below = InodeId(0);
    for inode in ids {
        if inode < skip_below {
            continue;
        }
        let Some((found, name)) = xattrs::first_from(tables, inode, USER)? else { break };
        if found == inode && name.starts_with(USER) {
            return Ok(true);
        }
        skip_below = found;
    }
    Ok(false)
}

fn check_name(name: &str) -> Result<(), FsError> {
    let refuse = |why| Err(FsError::InvalidArgument { field: "name".to_owned(), why });
    if name.len() > XATTR_NAME_BYTES_MAX {
        return refuse(format!("{} bytes exceed the limit of {XATTR_NAME_BYTES_MAX}", name.len()));
    }
    let own = RESTRICTED
        .iter()
        .chain([&USER])
        .find_map(|prefix| name.strip_prefix(prefix))
        .unwrap_or_default();
    if own.is_empty() || own.chars().any(char::is_control) {
        return refuse(format!("invalid name {name:?}: expected {USER} followed by a name"));
    }
    Ok(())
}

fn refused(path: &FsPath, name: &str, why: &str, cause: Option<Cause>) -> FsError {
    let (path, name) = (path.as_str().to_owned(), name.to_owned());
    FsError::XattrRefused { path, name, why: why.to_owned(), cause }
}

#[cfg(test)]
mod tests;
