//! The shared state of a file that is open for reading: its block locations and read statistics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use doldam_proto::FsError;
use doldam_proto::block::LocatedBlock;
use doldam_proto::file::FileStatus;
use doldam_proto::id::InodeId;
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::node::NodeAddress;
use doldam_proto::object::ObjectPath;
use doldam_proto::path::FsPath;
use doldam_proto::wire::{LocateRequest, ObjectInfo};
use doldam_runtime::telemetry::TraceId;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use crate::block_stream::StreamFailure;
use crate::client::Inner;
use crate::error::ClientError;
use crate::metadata::{Located, bad_answer};
use crate::read::reader::{BadReplica, Verification};
use crate::read::tracked;

/// The number of block locations that are fetched in one namenode call.
const PAGE_BLOCKS: u32 = 256;
/// The first page of a file that is opened again. That mostly follows a small change, and precedes another.
const REOPENED_PAGE_BLOCKS: u32 = 2;
/// The maximum number of cached block locations. The cache is cleared when it would exceed this.
const KEPT_BLOCKS_MAX: usize = 4 * PAGE_BLOCKS as usize;

/// A block's locations, and those of its pieces if it is in a split stripe.
#[derive(Debug, Clone)]
pub(crate) struct Locations {
    pub(crate) block: LocatedBlock,
    pub(crate) pieces: Vec<LocatedBlock>,
}

type Opened = (Arc<OpenFile>, Option<Box<ObjectInfo>>);

/// The state shared by all readers of one open file.
#[derive(Debug)]
pub(crate) struct OpenFile {
    pub(crate) inner: Arc<Inner>,
    pub(crate) status: FileStatus,
    /// The file's truncation count when it was opened. While the count is unchanged, the file has only been appended
    /// to.
    pub(crate) cuts: u32,
    pub(crate) trace: TraceId,
    path: FsPath,
    is_part: bool,
    /// Whether the file is located by its inode once it has left `path`.
    is_tracked: bool,
    /// The offset of the first byte, which is 0 except in a part.
    start: u64,
    /// Whether the namenode is asked to keep the file readable after it is replaced or deleted.
    pub(crate) is_held: bool,
    blocks: Mutex<BTreeMap<u32, Locations>>,
    /// Whether any block's locations were fetched after an append. That block's length and hash then cover more bytes
    /// than it had when the file was opened.
    grown: AtomicBool,
    /// The size of the next page. It is held during a fetch, so that concurrent readers do not fetch the same page.
    fetching: tokio::sync::Mutex<u32>,
    seen: Mutex<Verification>,
}

impl OpenFile {
    /// Opens the file at `path`.
    pub(crate) fn open(
        inner: &Arc<Inner>,
        path: FsPath,
    ) -> BoxFuture<'_, Result<Arc<Self>, ClientError>> {
        Box::pin(async move {
            Ok(Self::open_with(inner, path, LocateRequest::default(), 0, false).await?.0)
        })
    }

    /// Opens the file at `path`, or the file `inode` that was there, and follows its renames.
    pub(crate) fn open_tracked(
        inner: &Arc<Inner>,
        path: FsPath,
        inode: Option<InodeId>,
    ) -> BoxFuture<'_, Result<Arc<Self>, ClientError>> {
        let expected_inode_id = inode.map_or(0, |inode| inode.0);
        let max_blocks = inode.map_or(0, |_| REOPENED_PAGE_BLOCKS);
        let request = LocateRequest { expected_inode_id, max_blocks, ..Default::default() };
        Box::pin(async move { Ok(Self::open_with(inner, path, request, 0, true).await?.0) })
    }

    /// Opens and holds the file at `path`.
    pub(crate) fn open_held(
        inner: &Arc<Inner>,
        path: FsPath,
    ) -> BoxFuture<'_, Result<Arc<Self>, ClientError>> {
        let request = LocateRequest { hold: true, ..Default::default() };
        Box::pin(async move { Ok(Self::open_with(inner, path, request, 0, false).await?.0) })
    }

    /// Opens and holds the file of an S3 object, and returns the object's description.
    pub(crate) async fn open_object(
        inner: &Arc<Inner>,
        object: ObjectPath,
    ) -> Result<Opened, ClientError> {
        Self::open_with(
            inner,
            object.path,
            LocateRequest { bucket: object.bucket.to_string(), hold: true, ..Default::default() },
            0,
            false,
        )
        .await
    }

    /// Opens a part of the multipart upload of `path`. It begins at `start`, the offset that was predicted for it.
    pub(crate) async fn open_part(
        inner: &Arc<Inner>,
        path: FsPath,
        part: InodeId,
        start: u64,
    ) -> Result<Arc<Self>, ClientError> {
        let request =
            LocateRequest { expected_inode_id: part.0, of_part: true, ..Default::default() };
        Ok(Self::open_with(inner, path, request, start, false).await?.0)
    }

    async fn open_with(
        inner: &Arc<Inner>,
        path: FsPath,
        request: LocateRequest,
        start: u64,
        is_tracked: bool,
    ) -> Result<Opened, ClientError> {
        let (trace, is_part) = (inner.metadata.new_trace(), request.of_part);
        let is_held = request.hold;
        let max_blocks = if request.max_blocks == 0 { PAGE_BLOCKS } else { request.max_blocks };
        let request = LocateRequest { max_blocks, with_pieces: true, ..request };
        let Located { status, blocks, pieces, cuts, object } =
            tracked::locate(inner, &path, request, is_tracked, &trace).await?;
        if status.is_dir() {
            return Err(FsError::IsADirectory { path: path.to_string() }.into());
        }
        let file = Self {
            inner: Arc::clone(inner),
            status,
            cuts,
            trace,
            path,
            is_part,
            is_tracked,
            start,
            is_held,
            blocks: Mutex::new(BTreeMap::new()),
            grown: AtomicBool::new(false),
            fetching: tokio::sync::Mutex::new(max_blocks),
            seen: Mutex::new(Verification::default()),
        };
        file.keep(blocks, pieces)?;
        Ok((Arc::new(file), object))
    }

    /// Returns the path with which the file was opened.
    pub(crate) fn path(&self) -> &FsPath {
        &self.path
    }

    /// Returns the number of blocks.
    pub(crate) fn block_count(&self) -> u32 {
        self.status.length.div_ceil(self.status.block_bytes.max(1)) as u32
    }

    /// Returns the offset in the file of the first byte of the block at `index`.
    pub(crate) fn block_start(&self, index: u32) -> u64 {
        (u64::from(index) * self.status.block_bytes).max(self.start)
    }

    /// Returns the length of the block at `index`, as of when the file was opened.
    pub(crate) fn block_length(&self, index: u32) -> u64 {
        let end = (u64::from(index) + 1) * self.status.block_bytes;
        end.min(self.status.length).saturating_sub(self.block_start(index))
    }

    /// Returns the locations of the block at `index`, from the cache if possible.
    pub(crate) async fn block(&self, index: u32) -> Result<LocatedBlock, ClientError> {
        Ok(self.locations(index).await?.block)
    }

    /// Like [`block`](Self::block), with the block's pieces.
    pub(crate) async fn locations(&self, index: u32) -> Result<Locations, ClientError> {
        if let Some(block) = self.blocks.lock().get(&index) {
            return Ok(block.clone());
        }
        let mut page = self.fetching.lock().await;
        if let Some(block) = self.blocks.lock().get(&index) {
            return Ok(block.clone());
        }
        let max_blocks = *page;
        *page = PAGE_BLOCKS.min(4 * max_blocks);
        self.fetch(index, max_blocks).await
    }

    /// Fetches the current locations of the block at `index` from the namenode.
    pub(crate) async fn relocate(&self, index: u32) -> Result<LocatedBlock, ClientError> {
        Ok(self.fetch(index, 1).await?.block)
    }

    /// Renews the file's hold, without locating any block.
    pub(crate) async fn renew_hold(&self) -> Result<(), ClientError> {
        let request = LocateRequest {
            offset: u64::MAX,
            expected_inode_id: self.status.inode.0,
            hold: true,
            ..Default::default()
        };
        self.inner.metadata.locate_with(&self.path, request, &self.trace).await.map(drop)
    }

    async fn fetch(&self, index: u32, max_blocks: u32) -> Result<Locations, ClientError> {
        let offset = u64::from(index) * self.status.block_bytes;
        let (expected_inode_id, of_part) = (self.status.inode.0, self.is_part);
        let request = LocateRequest {
            offset,
            max_blocks,
            expected_inode_id,
            of_part,
            with_pieces: true,
            hold: self.is_held,
            ..Default::default()
        };
        let Located { status, blocks, pieces, cuts, .. } =
            tracked::locate(&self.inner, &self.path, request, self.is_tracked, &self.trace).await?;
        // An append is harmless, because it leaves the bytes that existed when the file was opened unchanged. After a
        // truncation they may differ, even if the file has grown back to its old length.
        let is_another = status.inode != self.status.inode || cuts != self.cuts;
        if is_another || status.length < self.status.length {
            return Err(FsError::FileChanged { path: self.path.to_string() }.into());
        }
        self.keep(blocks, pieces)?;
        let found = self.blocks.lock().get(&index).cloned();
        found.ok_or_else(|| bad_answer(format!("{}: no block {index}", self.path)))
    }

    /// Returns whether an append may have changed some block hashes since the file was opened.
    pub(crate) fn has_grown(&self) -> bool {
        self.grown.load(Ordering::Relaxed)
    }

    fn keep(
        &self,
        located: Vec<LocatedBlock>,
        pieces: Vec<Vec<LocatedBlock>>,
    ) -> Result<(), ClientError> {
        let mut blocks = self.blocks.lock();
        if blocks.len() + located.len() > KEPT_BLOCKS_MAX {
            blocks.clear();
        }
        for (mut block, mut pieces) in located.into_iter().zip(pieces) {
            let due =
                (u64::from(block.index) * self.status.block_bytes, self.block_length(block.index));
            if due.1 == 0 {
                continue; // This block was appended after the file was opened.
            }
            if block.offset != due.0 || block.length < due.1 {
                return Err(bad_answer(format!(
                    "{}: block {} has {} bytes at {}, expected {} at {}",
                    self.path, block.index, block.length, block.offset, due.1, due.0
                )));
            }
            // Keep the length and hash that were cached first, even if the block has grown since.
            if let Some(Locations { block: known, .. }) = blocks.get(&block.index)
                && known.id == block.id
            {
                (block.length, block.chaining_value) = (known.length, known.chaining_value);
            }
            if block.length > due.1 {
                self.grown.store(true, Ordering::Relaxed);
            }
            // The last group of a piece with further bytes has another hash than that of this version of the file.
            pieces.retain(|it| {
                it.offset.is_multiple_of(GROUP_BYTES) && it.offset + it.length <= self.status.length
            });
            blocks.insert(block.index, Locations { block, pieces });
        }
        Ok(())
    }

    /// Returns the replicas of a block, best first.
    pub(crate) fn ordered(&self, block: &LocatedBlock) -> Vec<NodeAddress> {
        let mut replicas = block.replicas.clone();
        self.order(&mut replicas);
        replicas
    }

    /// Sorts replicas, best first.
    pub(crate) fn order(&self, replicas: &mut [NodeAddress]) {
        self.inner.choice.order(replicas, |node| self.inner.metadata.nearness(node));
    }

    /// Returns the read statistics so far.
    pub(crate) fn verification(&self) -> Verification {
        self.seen.lock().clone()
    }

    pub(crate) fn note_block(&self) {
        self.seen.lock().blocks += 1;
    }

    pub(crate) fn note_verified(&self, bytes: u64) {
        self.seen.lock().bytes_verified += bytes;
    }

    pub(crate) fn note_failover(&self) {
        self.seen.lock().failovers += 1;
    }

    /// Counts a hedged read.
    pub(crate) fn note_hedge(&self) {
        self.seen.lock().hedges += 1;
    }

    /// Counts a hedged read in which the second replica delivered first.
    pub(crate) fn note_hedge_won(&self) {
        let mut seen = self.seen.lock();
        seen.hedges_won += 1;
        seen.failovers += 1;
    }

    /// Records a replica's failure, and reports the replica to the namenode if it is corrupt or missing.
    pub(crate) async fn note_failure(
        &self,
        block: &LocatedBlock,
        node: &NodeAddress,
        failure: &StreamFailure,
    ) {
        self.inner.choice.failed(node.id);
        let StreamFailure { cause, bad_data, .. } = failure;
        tracing::debug!(path = %self.path, block = %block.id, %node, %cause, "a replica failed");
        if !bad_data {
            return;
        }
        self.seen.lock().bad_replicas.push(BadReplica {
            block: block.id,
            node: node.clone(),
            what: cause.clone(),
        });
        let metadata = &self.inner.metadata;
        let reported =
            metadata.report_bad_replica(block.id, block.generation, node.id, cause, &self.trace);
        if let Err(error) = reported.await {
            // The read continues. The datanode's scrubber will find the corrupt replica eventually.
            tracing::warn!(block = %block.id, %node, %error, "a bad replica could not be reported");
        }
    }
}
