//! Reports on open files: the space that they reserve, their replicas, and the datanodes that wait for them.

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_proto::wire;
use doldam_runtime::limit::Limit;

use super::report::Reports;
use crate::control::recovery::may_have_abandoned_blocks;
use crate::engine::lease_recovery::StuckFile;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::snapshot::deleted_open_files::abandoned_block;
use crate::engine::namespace::view::{self, LeaseCursor};
use crate::engine::records::block_owners;
use crate::engine::tables::Tables;

/// The maximum number of users, and of paths, that a report names.
const LISTED_MAX: usize = 5;
/// The maximum number of files that a report names for all leaving datanodes and disks together.
const BLOCKING_MAX: usize = 100;
/// The maximum number of stuck files that a report explains.
const STUCK_MAX: usize = 20;
/// The number of open files that a search examines per acquisition of the namespace lock.
const FILES_PER_LOCK: Limit = Limit::new("namenode.open_files_page", 4096);
/// The maximum number of inodes in snapshots that a report searches for open blocks without a lease.
const KEPT_INODES_MAX: usize = 50_000;
/// The writer that reports name for such a block.
const FORMER_WRITER: &str = "a former client";

/// The blocks that are being written to a datanode.
#[derive(Debug, Default)]
pub(super) struct OpenBlocks {
    pub(in crate::rpc) count: u64,
    /// Whether the search gave up.
    pub(super) may_have_more: bool,
    examples: Vec<BlockId>,
}

impl OpenBlocks {
    fn add(&mut self, blocks: Vec<BlockId>) {
        self.count += blocks.len() as u64;
        self.examples.extend(blocks);
        self.examples.truncate(LISTED_MAX);
    }
}

impl Reports {
    /// Visits every file that is open during the whole call, at least once.
    pub(super) async fn visit_open_files(
        &self,
        mut visit: impl FnMut(&dyn Tables, InodeId) -> Result<(), NamespaceError>,
    ) -> Result<(), FsError> {
        let mut next = Some(LeaseCursor::START);
        while let Some(after) = next {
            let reading = self.driver.read(|tables| {
                let (page, next) = view::leased_page(tables, after, FILES_PER_LOCK.get())?;
                page.into_iter().try_for_each(|inode| visit(tables, inode))?;
                Ok(next)
            });
            next = reading.await?;
            if next.is_some() {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Finds the open blocks for which `node` waits before it leaves, which depends on whether it `returns`.
    pub(super) async fn open_blocks_on(
        &self,
        node: NodeId,
        returns: bool,
    ) -> Result<OpenBlocks, FsError> {
        // In this order, a file that gets a lease meanwhile is found at least once.
        let mut found = self.abandoned_blocks_on(node, returns).await?;
        self.visit_open_files(|tables, inode| {
            found.add(view::open_blocks_on(tables, inode, node)?);
            Ok(())
        })
        .await?;
        Ok(found)
    }

    /// Finds the open blocks of deleted files in snapshots, which have no lease until they are adopted.
    async fn abandoned_blocks_on(
        &self,
        node: NodeId,
        returns: bool,
    ) -> Result<OpenBlocks, FsError> {
        let mut found = OpenBlocks::default();
        let mut next = may_have_abandoned_blocks(&self.driver).then_some(InodeId(0));
        // A datanode in maintenance returns, so another live one can stand in for it. An upgrade depends on that.
        let stand_ins: Vec<NodeId> = {
            let cluster = self.cluster_state.cluster();
            let live = cluster.nodes().filter(|other| {
                returns && other.standing().is_live() && other.mode.is_in_service()
            });
            live.map(|other| other.identity.id).collect()
        };
        let page = FILES_PER_LOCK.get();
        for _ in 0..KEPT_INODES_MAX.div_ceil(page) {
            let Some(first) = next else { break };
            let reading = self.driver.read(|tables| {
                Ok(view::abandoned_blocks_on(tables, node, &stand_ins, first, page)?)
            });
            let blocks;
            (blocks, next) = reading.await?;
            found.add(blocks);
            if next.is_some() {
                tokio::task::yield_now().await;
            }
        }
        Ok(OpenBlocks { may_have_more: next.is_some() && !returns, ..found })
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
                let returns = self.cluster_state.cluster().mode(NodeId(node)).is_maintenance();
                let open = self.open_blocks_on(NodeId(node), returns).await?;
                held.extend(open.examples.into_iter().map(|block| (node, "", block)));
            }
            for disk in &report.disks {
                let blocks = disk.held_blocks.iter();
                held.extend(blocks.map(|block| (node, disk.path.as_str(), BlockId(*block))));
            }
        }
        held.truncate(BLOCKING_MAX);
        let read = self.driver.read(|tables| {
            let paths = view::paths_of_blocks(tables, held.iter().map(|(.., block)| *block))?;
            let mut files = Vec::new();
            for (node_id, directory, block) in held {
                if let Some((path, (inode, _))) =
                    paths.get(&block).cloned().zip(block_owners::get(tables, block)?)
                {
                    let writer = match view::unfinished_write(tables, inode)? {
                        Some(write) => write.holder,
                        None if abandoned_block(tables, inode)?.is_some() => {
                            FORMER_WRITER.to_owned()
                        }
                        None => String::new(),
                    };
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

    pub(super) fn stuck_file(&self, file: &StuckFile, path: String) -> wire::StuckFile {
        let missing = file.missing.iter().map(|node| self.name(*node)).collect();
        let why = file.why(&self.cluster_state.cluster());
        wire::StuckFile { path, missing, why }
    }

    pub(in crate::rpc) async fn open_files(&self) -> Result<wire::OpenFiles, FsError> {
        let stuck: Vec<StuckFile> =
            self.cluster_state.stuck_files.lock().values().take(STUCK_MAX).cloned().collect();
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
            let path = |inode| view::unfinished_write(tables, inode).map(|write| Some(write?.path));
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
            // A file without a path has been deleted since its last attempt.
            let mut paths = view::paths_of_blocks(tables, stuck.iter().map(|file| file.block))?;
            let named = |file: &StuckFile| Some(self.stuck_file(file, paths.remove(&file.block)?));
            files.stuck = stuck.iter().filter_map(named).collect();
            Ok(files)
        });
        read.await
    }
}
