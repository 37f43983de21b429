//! Reads the ACLs and extended attributes of a whole page of a listing.

use doldam_proto::path::FsPath;
use doldam_proto::wire::EntryAttributes;
use prost::Message;

use super::ListPage;
use super::place::{self, Place};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::moment::shown;
use crate::engine::namespace::attributes::xattr::visible_xattrs;
use crate::engine::records::inodes;
use crate::engine::tables::Tables;

/// A page ends with the entry at which its attributes reach this size.
const PAGE_BYTES: usize = 512 << 10;

/// Returns the attributes of each entry in a `page` of the directory `path`, and shortens the page if they are large.
pub(crate) fn page_attributes(
    tables: &dyn Tables,
    path: &FsPath,
    page: &mut ListPage,
) -> Result<Vec<EntryAttributes>, NamespaceError> {
    let place = place::find(tables, path)?;
    let tables: &dyn Tables = match &place {
        Place::Now(_) | Place::Snapshots(_) => tables,
        Place::Then(past, _) => past,
    };
    let mut found = Vec::new();
    let mut bytes = 0;
    for status in &page.entries {
        let record = inodes::require(tables, status.inode)?;
        let xattrs = if record.xattr_count == 0 {
            Vec::new()
        } else {
            visible_xattrs(tables, status.inode, "")?
        };
        let attributes =
            EntryAttributes { acl: shown(tables, status.inode, &record)?.acl.clone(), xattrs };
        bytes += attributes.encoded_len();
        found.push(attributes);
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    page.more |= found.len() < page.entries.len();
    page.entries.truncate(found.len());
    Ok(found)
}
