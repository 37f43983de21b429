//! Changes the ACL of an inode, and gives new inodes the default ACL of their directory.

use doldam_proto::FsError;
use doldam_proto::acl::{Acl, AclChange, AclEntry, AclScope, BadAcl};
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{ChangeAclCommand, Done, InodeRecord};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::permissions_of;
use crate::engine::namespace::resolve::{lookup, parse};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::tree::link;
use crate::engine::records::{damaged, inodes};
use crate::engine::tables::{StoreError, Table};

/// The field that the errors about an invalid ACL name.
pub(crate) const ACL_FIELD: &str = "ACL";

pub(crate) fn invalid_acl(why: &impl ToString) -> FsError {
    FsError::InvalidArgument { field: ACL_FIELD.to_owned(), why: why.to_string() }
}

pub(crate) fn change(
    txn: &mut Transaction<'_>,
    command: &ChangeAclCommand,
) -> Result<Kind, NamespaceError> {
    let change = AclChange::try_from(&command.change.clone().unwrap_or_default());
    let change = change.map_err(|bad| invalid_acl(&bad))?;
    let inode = lookup(&txn.set, &parse(&command.path)?)?;
    let before = inodes::require(&txn.set, inode)?;
    let acl = acl_of(&before)?.changed(&change).map_err(|bad| invalid_acl(&bad))?;
    if before.file.is_some() && acl.entries().iter().any(|it| it.scope == AclScope::Default) {
        return Err(invalid_acl(&"only directories may have a default ACL").into());
    }
    let after = InodeRecord {
        is_implicit: false,
        has_default_mode: false,
        ..with_acl(before.clone(), &acl)
    };
    if after != before && !link::is_link(&before) {
        inodes::put(&mut txn.set, inode, &after);
    }
    Ok(Kind::Done(Done {}))
}

pub(crate) fn acl_of(record: &InodeRecord) -> Result<Acl, StoreError> {
    let extension: Result<Vec<AclEntry>, BadAcl> =
        record.acl.iter().map(TryInto::try_into).collect();
    let extension = extension.map_err(|bad| damaged(Table::Inodes, bad.to_string()))?;
    Ok(Acl::from_parts(permissions_of(record), extension))
}

/// Replaces the ACL and the permission bits of `record`, except for the sticky bit.
pub(crate) fn with_acl(record: InodeRecord, acl: &Acl) -> InodeRecord {
    let permissions = Some(permissions_of(&record).bits() & !0o777 | acl.mode_bits());
    InodeRecord { permissions, acl: acl.extension().map(Into::into).collect(), ..record }
}

#[cfg(test)]
mod tests;
