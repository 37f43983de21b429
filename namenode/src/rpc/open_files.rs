//! Reports the space that open files reserve, and the open files that have too few replicas.

use doldam_proto::FsError;
use doldam_proto::wire;

use super::Context;
use crate::engine::namespace::view;

/// The maximum number of users, and of paths, that a report names.
const LISTED_MAX: usize = 5;

impl Context {
    pub(super) async fn open_files(&self) -> Result<wire::OpenFiles, FsError> {
        let (reserved, holders, short) = {
            let cluster = self.cluster_state.cluster();
            let reservations = self.driver.reservations();
            let short: Vec<_> = reservations.under_replicated(&cluster).collect();
            (reservations.total(), reservations.holders(LISTED_MAX), short)
        };
        let read = self.driver.read(|tables| {
            let under_replicated = short.len() as u64;
            let mut files = wire::OpenFiles { reserved, under_replicated, ..Default::default() };
            // A write may have ended since the lock was released.
            let path = |inode| view::unfinished_write(tables, inode).map(|it| Some(it?.path));
            for holder in holders {
                files.holders.push(wire::SpaceHolder {
                    user: holder.owner,
                    reserved: holder.bytes,
                    files: holder.files,
                    largest_path: path(holder.largest)?.unwrap_or_default(),
                });
            }
            for inode in short.iter().take(LISTED_MAX) {
                files.under_replicated_paths.extend(path(*inode)?);
            }
            Ok(files)
        });
        read.await
    }
}
