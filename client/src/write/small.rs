//! Writes a small file with one namenode call, if it is empty or one of a series.
//!
//! The data goes to a *spare block*, which the previous call has allocated. The call then creates and completes the
//! file, and returns the next spare block. A block is sent only once: after any failure its [`Spare`] is dropped, which
//! aborts it. Recovery is left to an ordinary write.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::block::{AllocatedBlock, BlockCommit};
use doldam_proto::convert::compose::BlockPiece;
use doldam_proto::digest::file::FileTree;
use doldam_proto::digest::{BlockTree, FileDigest};
use doldam_proto::file::{Durability, FileStatus};
use doldam_proto::limits::BLOCK_BYTES_MIN;
use doldam_proto::path::FsPath;
use doldam_proto::wire::SpareBlock;
use doldam_runtime::limit::Limit;
use doldam_runtime::net::BoxFuture;
use doldam_runtime::tasks::spawn_detached;
use doldam_runtime::telemetry::{TraceId, request_span};
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::{Instrument, debug};

use crate::block_stream::StreamFailure;
use crate::block_stream::compose::NewBlock;
use crate::block_stream::copies::CopyQueues;
use crate::block_stream::send::{Outgoing, SendFailure, SendWatch, SentBlock, send_block};
use crate::client::Inner;
use crate::compose::only_piece;
use crate::error::ClientError;
use crate::metadata::{FirstBlock, bad_answer};
use crate::read::open_file::OpenFile;
use crate::write::create::NewFile;
use crate::write::driver::OpenWrite;
use crate::write::source::{BlockSource, RetainedBlock, Then};
use crate::write::writer::WriteReport;

/// The file of a series from which spare blocks are used. Giving one back costs a call.
const SERIES_MIN: Limit = Limit::new("client.series_files", 32);
/// The pause that ends a series, and the age at which a spare block's placement is out of date.
const IDLE_MAX: Duration = Duration::from_millis(250);

/// Where the bytes of a new file come from.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    /// The client sends this many. The function returns all of them, and is called only for a small file.
    Sent(u64, &'a (dyn Fn() -> BlockSource + Sync)),
    /// The datanodes copy this file.
    Copied(&'a Arc<OpenFile>),
}

/// The result of [`write_or_open`].
pub(crate) enum Begun {
    /// The file is complete. If it is an S3 object, it has this version id.
    Written(Box<WriteReport>, u64),
    /// The file is open, with this first block, and the caller must write it.
    Open(Box<OpenWrite>, Option<AllocatedBlock>),
}

/// A client's unused spare blocks. Each was left by a recent write, which bounds their number.
#[derive(Default)]
pub(crate) struct Spares {
    state: Mutex<State>,
    copies: Arc<CopyQueues>,
}

#[derive(Default)]
struct State {
    idle: Vec<Spare>,
    /// The number of files in the current series.
    files: usize,
    last_file: Option<Instant>,
    has_sweeper: bool,
}

struct Spare {
    holder: OpenWrite,
    block: AllocatedBlock,
    kind: Kind,
    allocated: Instant,
}

/// What the files that can use one spare block have in common.
#[derive(PartialEq, Eq)]
struct Kind {
    /// A gateway acts for many.
    user: Option<String>,
    /// The replication factor that was requested.
    replication: Option<u32>,
    /// A namenode may grant spare blocks for other files only.
    is_object: bool,
}

impl std::fmt::Debug for Spares {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Spares").finish_non_exhaustive()
    }
}

impl Spares {
    /// Ends the series, and aborts the unused blocks in the background.
    pub(crate) fn release(&self) {
        let mut state = self.state.lock();
        state.files = 0;
        state.idle.clear();
    }

    /// Counts a small file. Returns whether its series is long enough for spare blocks.
    fn count_file(&self) -> bool {
        let mut state = self.state.lock();
        let previous = state.last_file.replace(Instant::now());
        let continues = previous.is_some_and(|at| at.elapsed() < IDLE_MAX);
        state.files = if continues { state.files.saturating_add(1) } else { 1 };
        state.files >= SERIES_MIN.get()
    }

    fn take(&self, kind: &Kind) -> Option<Spare> {
        let mut state = self.state.lock();
        let fits = |spare: &Spare| spare.kind == *kind && spare.is_fresh();
        let position = state.idle.iter().rposition(fits)?;
        Some(state.idle.remove(position))
    }

    fn keep(self: &Arc<Self>, spare: Spare) {
        let mut state = self.state.lock();
        // A slow write is no pause. Ending the series would waste this block.
        state.last_file = Some(spare.allocated);
        state.idle.push(spare);
        if !std::mem::replace(&mut state.has_sweeper, true) {
            drop(state);
            drop(spawn_detached("release spare blocks", Sweeper(Arc::clone(self)).run()));
        }
    }
}

/// Aborts the blocks that stay unused. They refer to their client, so all must go when the runtime drops this task.
struct Sweeper(Arc<Spares>);

impl Sweeper {
    async fn run(self) {
        while self.sweep() {
            sleep(IDLE_MAX).await;
        }
    }

    /// Returns whether any block remains, or may soon be left by a write.
    fn sweep(&self) -> bool {
        let mut state = self.0.state.lock();
        state.idle.retain(Spare::is_fresh);
        !state.idle.is_empty() || state.last_file.is_some_and(|at| at.elapsed() < IDLE_MAX)
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.has_sweeper = false;
        state.idle.clear();
    }
}

/// Like [`write_or_open`], for content in memory.
pub(crate) async fn write_bytes_or_open(
    inner: &Arc<Inner>,
    path: FsPath,
    file: NewFile<'_>,
    bytes: &[u8],
) -> Result<Begun, ClientError> {
    let source = || {
        let block = RetainedBlock::default();
        block.push(0, Bytes::copy_from_slice(bytes), None, Some(Then::End));
        BlockSource::Retained(Arc::new(block))
    };
    write_or_open(inner, path, file, Content::Sent(bytes.len() as u64, &source)).await
}

/// Writes a file with one namenode call if possible, and otherwise opens it.
pub(crate) fn write_or_open<'a>(
    inner: &'a Arc<Inner>,
    path: FsPath,
    file: NewFile<'a>,
    content: Content<'a>,
) -> BoxFuture<'a, Result<Begun, ClientError>> {
    Box::pin(async move {
        let (length, first) = match content {
            Content::Sent(length, _) => (length, FirstBlock::ForLength(length)),
            // An ordinary copy has its blocks placed near their sources.
            Content::Copied(source) => (source.status.length, FirstBlock::Later),
        };
        if (1..=BLOCK_BYTES_MIN).contains(&length)
            && inner.spares.count_file()
            && inner.choice.excluded_from_writes().is_empty()
        {
            let kind = Kind {
                user: inner.config.user.clone(),
                replication: file.options.replication,
                is_object: file.object.is_some(),
            };
            let spare = if let Some(spare) = inner.spares.take(&kind) {
                spare
            } else {
                let (request, first) = (SpareBlock::default(), FirstBlock::ForLength(length));
                let file = NewFile { spare: Some(&request), ..file };
                let (holder, block) =
                    OpenWrite::create_with(inner, path.clone(), file, first).await?;
                if !holder.is_spare {
                    return Ok(Begun::Open(Box::new(holder), block));
                }
                let block = block.ok_or_else(|| bad_answer("a spare block is missing"))?;
                Spare { holder, block, kind, allocated: Instant::now() }
            };
            let trace = inner.metadata.new_trace();
            let span = request_span(&trace, "write file");
            let writing = Box::pin(spare.write(inner, &path, file, content, &trace));
            match writing.instrument(span).await.inspect_err(|_| inner.spares.release())? {
                Some(written) => return Ok(written),
                None => inner.spares.release(),
            }
        }
        let first = if length == 0 { FirstBlock::Never } else { first };
        let (mut write, first) = OpenWrite::create_with(inner, path.clone(), file, first).await?;
        let Some(status) = write.completed.take().filter(|_| length == 0) else {
            return Ok(Begun::Open(Box::new(write), first));
        };
        Ok(Begun::Written(checked_report(&path, *status, 0, FileTree::new().finish())?, 0))
    })
}

impl Spare {
    fn is_fresh(&self) -> bool {
        self.allocated.elapsed() < IDLE_MAX
    }

    /// Writes the file. Returns `None` if it was certainly not created, and an ordinary write may succeed.
    async fn write(
        self,
        inner: &Inner,
        path: &FsPath,
        file: NewFile<'_>,
        content: Content<'_>,
        trace: &TraceId,
    ) -> Result<Option<Begun>, ClientError> {
        if self.holder.check_replicas(0, self.block.targets.len()).is_err() {
            return Ok(None);
        }
        let filled = match content {
            Content::Sent(_, source) => {
                let source = source();
                let sent = self.send(inner, &source, file.options.durability, trace).await;
                if let (Ok(_), BlockSource::File { file, .. }) = (&sent, &source) {
                    file.check_unchanged()?;
                }
                sent
            }
            Content::Copied(source) => self.copy(inner, source, only_piece(source).await?).await,
        };
        let commit = match filled {
            Ok(commit) => commit,
            Err(cause) => {
                debug!(%path, cause, "cannot write a spare block");
                return Ok(None);
            }
        };
        let (length, digest) = (commit.length, commit.root_value);
        let spare = SpareBlock { inode_id: self.holder.inode.0, commit: Some(commit.into()) };
        let file = NewFile { spare: Some(&spare), ..file };
        let next = FirstBlock::ForLength(BLOCK_BYTES_MIN);
        let created = match inner.metadata.create(path, file, next, &[], trace).await {
            // These refusals follow the lookup in the retry cache, so no earlier attempt was applied.
            Err(ClientError::Refused(
                FsError::LeaseLost { .. } | FsError::BlockMismatch { .. },
            )) => return Ok(None),
            created => created?,
        };
        let Some(status) = created.completed else {
            return Err(bad_answer("an open file instead of a complete one"));
        };
        if let Some(block) = created.first {
            inner.spares.keep(Self { block, allocated: Instant::now(), ..self });
        }
        Ok(Some(Begun::Written(checked_report(path, *status, length, digest)?, created.version_id)))
    }

    async fn send(
        &self,
        inner: &Inner,
        source: &BlockSource,
        durability: Durability,
        trace: &TraceId,
    ) -> Result<BlockCommit, String> {
        let outgoing = Outgoing {
            block: self.block.clone(),
            resume: None,
            block_bytes: self.holder.block_bytes,
            durability,
            trace: trace.as_str().to_owned(),
            leave: Arc::default(),
            keeps_slow: false,
        };
        let mut sent = SentBlock { tree: BlockTree::new(0), acknowledged: 0 };
        let commit = send_block(&inner.streams, &outgoing, source, &mut sent, &Unwatched).await;
        if let Err(SendFailure::Pipeline(StreamFailure { node: Some(node), stuck: true, .. })) =
            &commit
        {
            inner.choice.stuck(*node);
        }
        commit.map_err(|failure| format!("{failure:?}"))
    }

    /// Has every datanode of the block copy `piece`, which is all of `source`.
    async fn copy(
        &self,
        inner: &Inner,
        source: &OpenFile,
        piece: BlockPiece,
    ) -> Result<BlockCommit, String> {
        let AllocatedBlock { id, generation, index, ref targets, .. } = self.block;
        let (queues, block) = (&inner.spares.copies, NewBlock { id, generation, index });
        let copy = |node| queues.copy(&inner.streams, &self.holder, node, block, piece.clone());
        let copies = try_join_all(targets.iter().map(copy)).await.map_err(|it| it.cause)?;
        let wanted = (piece.source.chaining_value, source.status.digest);
        match copies.first() {
            Some(first) if copies.iter().all(|it| (it.chaining_value, it.root_value) == wanted) => {
                Ok(BlockCommit { nodes: targets.iter().map(|it| it.id).collect(), ..first.clone() })
            }
            _ => Err("a copy has another hash than its source".to_owned()),
        }
    }
}

/// Fails unless `status` has the length and the digest of the `bytes` that were written.
fn checked_report(
    path: &FsPath,
    status: FileStatus,
    bytes: u64,
    digest: Option<FileDigest>,
) -> Result<Box<WriteReport>, ClientError> {
    match status.digest.zip(digest) {
        Some((cluster, local)) if cluster != local => {
            Err(ClientError::DigestMismatch { path: path.to_string(), cluster, local })
        }
        // The namenode accepts a spare block only with all its replicas.
        Some(_) if status.length == bytes => Ok(Box::new(WriteReport {
            status,
            bytes,
            under_replicated_blocks: 0,
            rewritten_blocks: 0,
            recovered_blocks: 0,
        })),
        Some(_) | None => Err(bad_answer(format!("{path} is not a file of {bytes} bytes"))),
    }
}

struct Unwatched;

impl SendWatch for Unwatched {
    fn acknowledged(&self, _bytes: u64) {}
    fn reached(&self, _commit: BlockCommit, _synced: bool) {}
    fn all_sent(&self) {}
}
