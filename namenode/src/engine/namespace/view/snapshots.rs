//! Lists a directory's snapshots as the entries of its virtual `.snapshot` directory.

use doldam_proto::file::FileStatus;
use doldam_proto::id::InodeId;

use super::{ListPage, Viewer, snapshot_status};
use crate::engine::namespace::snapshot::snapshot_view::SnapshotView;
use crate::engine::records::{BREAK, CONTINUE, snapshots};
use crate::engine::tables::{StoreError, Tables};

/// Lists up to `max` snapshots of `directory` after the name `after`. Each entry has the directory's status in that
/// snapshot, and the snapshot's creation time.
pub(super) fn list(
    tables: &dyn Tables,
    viewer: Viewer<'_>,
    directory: InodeId,
    after: &str,
    max: usize,
) -> Result<ListPage, StoreError> {
    let (mut found, mut more) = (Vec::new(), false);
    snapshots::scan(tables, directory, after, &mut |name, record| {
        if found.len() == max {
            more = true;
            return BREAK;
        }
        found.push((name.to_owned(), record));
        CONTINUE
    })?;
    let status = |(name, record): (String, doldam_proto::wire::SnapshotRecord)| {
        let past = SnapshotView::of(tables, directory, &record);
        let status = snapshot_status(&past, viewer, name, directory)?;
        Ok(FileStatus { created_ms: record.created_ms, ..status })
    };
    let entries = found.into_iter().map(status).collect::<Result<_, StoreError>>()?;
    Ok(ListPage { inode: directory, entries, more })
}
