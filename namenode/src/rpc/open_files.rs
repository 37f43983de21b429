//! Administration of open files: the space that they reserve, their replicas, the datanodes that wait for them, and
//! their leases.

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_proto::wire::{self, command::Change};
use doldam_runtime::limit::Limit;

use super::Context;
use super::hadoop::common;
use crate::engine::namespace::view::{self, LeaseCursor};
use crate::engine::records::block_owners;

/// The maximum number of users, and of paths, that a report names.
const LISTED_MAX: usize = 5;
/// The maximum number of files that a report names for all leaving datanodes and disks together.
const BLOCKING_MAX: usize = 100;
/// The maximum number of open files that are searched for a path.
const WRITES_MAX: usize = 10_000;
/// The number of open files examined per acquisition of the namespace lock.
const FILES_PER_LOCK: Limit = Limit::new("namenode.open_files_page", 1000);

/// The blocks that are being written to a datanode.
#[derive(Debug, Default)]
pub(super) struct OpenBlocks {
    pub(super) count: u64,
    /// The first few of them.
    examples: Vec<BlockId>,
}

impl Context {
    /// Searches all open files for blocks that are being written to `node`.
    pub(super) async fn open_blocks_on(&self, node: NodeId) -> Result<OpenBlocks, FsError> {
        let mut open = OpenBlocks::default();
        let mut next = Some(LeaseCursor::START);
        while let Some(cursor) = next {
            let read = self.driver.read(|tables| {
                Ok(view::open_blocks_on(tables, node, cursor, FILES_PER_LOCK.get())?)
            });
            let (blocks, after) = read.await?;
            open.count += blocks.len() as u64;
            open.examples.extend(blocks.into_iter().take(LISTED_MAX - open.examples.len()));
            next = after;
        }
        Ok(open)
    }

    /// Returns a few of the files for which each leaving datanode and each draining disk waits.
    pub(super) async fn blocking_files(
        &self,
        datanodes: &[wire::DatanodeReport],
    ) -> Result<Vec<wire::BlockingFile>, FsError> {
        let mut held: Vec<(u32, &str, BlockId)> = Vec::new();
        for report in datanodes {
            let node = report.node.as_ref().map_or(0, |node| node.node_id);
            if report.open_blocks_left > 0 && held.len() < BLOCKING_MAX {
                let open = self.open_blocks_on(NodeId(node)).await?;
                held.extend(open.examples.into_iter().map(|block| (node, "", block)));
            }
            for disk in &report.disks {
                let blocks = disk.held_blocks.iter();
                held.extend(blocks.map(|block| (node, disk.path.as_str(), BlockId(*block))));
            }
        }
        held.truncate(BLOCKING_MAX);
        let read = self.driver.read(|tables| {
            let (paths, mut files) =
                (view::paths_of_blocks(tables, held.iter().map(|(.., block)| *block))?, Vec::new());
            for (node_id, directory, block) in held {
                if let Some((path, (inode, _))) =
                    paths.get(&block).cloned().zip(block_owners::get(tables, block)?)
                {
                    let writer = view::unfinished_write(tables, inode)?
                        .map(|write| write.holder)
                        .unwrap_or_default();
                    files.push(wire::BlockingFile {
                        node_id,
                        directory: directory.to_owned(),
                        path,
                        writer,
                    });
                }
            }
            files.dedup();
            Ok(files)
        });
        read.await
    }

    pub(super) async fn recover_lease(
        &self,
        request: wire::RecoverLeaseRequest,
    ) -> Result<wire::RecoverLeaseResponse, FsError> {
        let path = view::parse_path(&request.path)?;
        let found = self.driver.read(|tables| {
            if request.inode_id != 0 {
                return Ok(view::unfinished_write(tables, InodeId(request.inode_id))?
                    .filter(view::WriteView::is_in_recovery));
            }
            if let Some(write) = view::writer_of_path(tables, &path)? {
                return Ok(Some(write));
            }
            // A shared write reserves no path.
            for inode in view::leased_after(tables, InodeId(0), WRITES_MAX)? {
                if let Some(write) =
                    view::unfinished_write(tables, inode)?.filter(|it| it.path == path.as_str())
                {
                    return Ok(Some(write));
                }
            }
            if view::stat(tables, &path)?.is_dir() {
                return Err(FsError::IsADirectory { path: path.to_string() }.into());
            }
            Ok(None)
        });
        let Some(write) = found.await? else { return Ok(wire::RecoverLeaseResponse::default()) };
        if write.visible {
            let is_open = write.is_in_recovery() || self.begin_recovery(&write).await?;
            return Ok(wire::RecoverLeaseResponse {
                recovering: if is_open { write.inode.0 } else { 0 },
                ..Default::default()
            });
        }
        if !request.abort {
            let why = format!(
                "{} is uploading it and has flushed nothing, so no data would remain",
                write.holder
            );
            return Err(FsError::NotAllowed { path: request.path, why });
        }
        tracing::warn!(
            path = write.path,
            holder = write.holder,
            "an administrator aborted an upload"
        );
        let abandon = common(Change::Abandon(wire::AbandonCommand { inode_id: write.inode.0 }));
        self.propose_hadoop((None, None), Some(write.client), abandon).await?;
        self.cluster_state.note_abandoned();
        Ok(wire::RecoverLeaseResponse { recovering: write.inode.0, ..Default::default() }) // The writer may just have flushed.
    }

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
