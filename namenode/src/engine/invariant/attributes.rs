//! Checks that every extended attribute belongs to an inode that counts it, and that permissions and ACLs are valid.

use std::collections::BTreeMap;

use doldam_proto::acl::AclChange;
use doldam_proto::limits::XATTRS_MAX;
use doldam_proto::permissions::Permissions;

use super::{Findings, Snapshot};
use crate::engine::namespace::attributes::acl::acl_of;
use crate::engine::records::{CONTINUE, xattrs};
use crate::engine::tables::{StoreError, Table, Tables};

pub(super) fn check(
    state: &Snapshot,
    tables: &dyn Tables,
    found: &mut Findings,
) -> Result<(), StoreError> {
    let mut expected = BTreeMap::new();
    for (id, record) in &state.inodes {
        if record.permissions.is_some_and(|bits| Permissions::new(bits).is_none()) {
            found.add(Table::Inodes, format!("{id} has permissions {:?}", record.permissions));
        }
        let acl = acl_of(record)?;
        let is_normal =
            acl.changed(&AclChange::Replace(acl.entries().to_vec())).as_ref() == Ok(&acl);
        if !is_normal || (record.file.is_some() && record.acl.iter().any(|it| it.is_default)) {
            found.add(Table::Inodes, format!("{id} has the ACL {:?}", record.acl));
        }
        if record.xattr_count > XATTRS_MAX {
            found.add(Table::Inodes, format!("{id} has {} attributes", record.xattr_count));
        }
        if record.xattr_count > 0 {
            expected.insert(*id, record.xattr_count);
        }
    }
    let mut stored = BTreeMap::new();
    xattrs::scan_all(tables, &mut |inode, _| {
        *stored.entry(inode).or_insert(0) += 1;
        CONTINUE
    })?;
    found.compare(Table::Xattrs, &expected, &stored);
    Ok(())
}
