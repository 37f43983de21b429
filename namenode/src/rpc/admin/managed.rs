//! Lists the *managed* directories: those with snapshots or quotas. It reads one record per directory, and no files.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::wire::{self, Caller};

use super::report::Reports;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::{NamespaceError, view};
use crate::engine::records::{BREAK, CONTINUE, totals};
use crate::engine::tables::Tables;

/// The most directories that one call examines, and the most that it returns.
const SCANNED_MAX: usize = 8192;
const FOUND_MAX: usize = 128;

impl Reports {
    pub(super) async fn list_managed(
        &self,
        caller: Caller,
        request: wire::ListManagedRequest,
    ) -> Result<wire::ListManagedResponse, FsError> {
        let read = self.driver.read(|tables| {
            let mut found = Vec::new();
            let mut scanned = 0;
            let mut page = wire::ListManagedResponse::default();
            totals::scan_after(tables, InodeId(request.after), &mut |id, record| {
                let has_quota = record
                    .policy
                    .is_some_and(|policy| policy.names_quota != 0 || policy.space_quota != 0);
                found.extend((has_quota || record.snapshots > 0).then_some((
                    id,
                    record.snapshots,
                    has_quota,
                )));
                scanned += 1;
                if scanned < SCANNED_MAX && found.len() < FOUND_MAX {
                    return CONTINUE;
                }
                page.next = id.0;
                BREAK
            })?;
            for (id, snapshots, has_quota) in found {
                if let Some(path) = view::path_of(tables, id)?
                    && may_find(tables, &caller, &path)?
                {
                    page.directories.push(wire::ManagedDirectory { path, snapshots, has_quota });
                }
            }
            Ok(page)
        });
        read.await
    }
}

/// Whether a recursive listing of the root would show `caller` the contents of the directory `path`.
pub(in crate::rpc) fn may_find(
    tables: &dyn Tables,
    caller: &Caller,
    path: &str,
) -> Result<bool, NamespaceError> {
    for directory in std::iter::successors(Some(view::parse_path(path)?), FsPath::parent) {
        match access::check(tables, caller, Protocol::Native, Operation::List, &directory) {
            Err(NamespaceError::Refused(_)) => return Ok(false),
            checked => checked?,
        }
    }
    Ok(true)
}
