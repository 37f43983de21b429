//! Writes a small file with one namenode call, if it is empty or one of a series.
//!
//! The data goes to a *spare block*, which the previous call has allocated. The call then creates and completes the
//! file, and returns the next spare block. A block is sent only once: after any failure its [`Spare`] is dropped, which
//! aborts it. Recovery is left to an ordinary write.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::block::{AllocatedBlock, BlockCommit};
use doldam_proto::digest::BlockTree;
use doldam_proto::digest::file::FileTree;
use doldam_proto::file::FileStatus;
use doldam_proto::limits::BLOCK_BYTES_MIN;
use doldam_proto::path::FsPath;
use doldam_proto::wire::SpareBlock;
use doldam_runtime::limit::Limit;
use doldam_runtime::net::BoxFuture;
use doldam_runtime::tasks::spawn_detached;
use doldam_runtime::telemetry::{TraceId, request_span};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::{Instrument, debug};

use crate::block_stream::StreamFailure;
use crate::block_stream::send::{Outgoing, SendFailure, SendWatch, SentBlock, send_block};
use crate::client::Inner;
use crate::error::ClientError;
use crate::metadata::{FirstBlock, bad_answer};
use crate::write::create::{NewFile, WriteOptions};
use crate::write::driver::OpenWrite;
use crate::write::source::BlockSource;
use crate::write::writer::WriteReport;

/// The file of a series from which spare blocks are used. Giving one back costs a call.
const SERIES_MIN: Limit = Limit::new("client.series_files", 32);
/// The pause that ends a series, and the age at which a spare block's placement is out of date.
const IDLE_MAX: Duration = Duration::from_millis(250);

/// The result of [`write_or_open`].
pub(crate) enum Begun {
    /// The file is complete.
    Written(Box<WriteReport>),
    /// The file is open, with this first block, and the caller must write it.
    Open(Box<OpenWrite>, Option<AllocatedBlock>),
}

/// A client's unused spare blocks. Each was left by a recent write, which bounds their number.
#[derive(Default)]
pub(crate) struct Spares(Mutex<State>);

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
    /// The replication factor that was requested.
    replication: Option<u32>,
    allocated: Instant,
}

impl std::fmt::Debug for Spares {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Spares").finish_non_exhaustive()
    }
}

impl Spares {
    /// Ends the series, and aborts the unused blocks in the background.
    pub(crate) fn release(&self) {
        let mut state = self.0.lock();
        state.files = 0;
        state.idle.clear();
    }

    /// Counts a small file. Returns whether its series is long enough for spare blocks.
    fn count_file(&self) -> bool {
        let mut state = self.0.lock();
        let previous = state.last_file.replace(Instant::now());
        let continues = previous.is_some_and(|at| at.elapsed() < IDLE_MAX);
        state.files = if continues { state.files.saturating_add(1) } else { 1 };
        state.files >= SERIES_MIN.get()
    }

    fn take(&self, replication: Option<u32>) -> Option<Spare> {
        let mut state = self.0.lock();
        let fits = |spare: &Spare| spare.replication == replication && spare.is_fresh();
        let position = state.idle.iter().rposition(fits)?;
        Some(state.idle.remove(position))
    }

    fn keep(self: &Arc<Self>, spare: Spare) {
        let mut state = self.0.lock();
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
        let mut state = self.0.0.lock();
        state.idle.retain(Spare::is_fresh);
        !state.idle.is_empty() || state.last_file.is_some_and(|at| at.elapsed() < IDLE_MAX)
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.has_sweeper = false;
        state.idle.clear();
    }
}

/// Writes a file of `length` bytes with one namenode call if possible, and otherwise opens it. `source` returns the
/// whole content, and is called only for a small file.
pub(crate) fn write_or_open<'a>(
    inner: &'a Arc<Inner>,
    path: FsPath,
    options: &'a WriteOptions,
    length: u64,
    source: &'a (dyn Fn() -> BlockSource + Sync),
) -> BoxFuture<'a, Result<Begun, ClientError>> {
    Box::pin(async move {
        let first = if length == 0 { FirstBlock::Never } else { FirstBlock::ForLength(length) };
        let file = NewFile::new(options, options.replaced_name(&path));
        if (1..=BLOCK_BYTES_MIN).contains(&length)
            && inner.spares.count_file()
            && inner.choice.excluded_from_writes().is_empty()
        {
            let replication = options.replication;
            let spare = if let Some(spare) = inner.spares.take(replication) {
                spare
            } else {
                let request = SpareBlock::default();
                let file = NewFile { spare: Some(&request), ..file };
                let (holder, block) =
                    OpenWrite::create_with(inner, path.clone(), file, first).await?;
                if !holder.is_spare {
                    return Ok(Begun::Open(Box::new(holder), block));
                }
                let block = block.ok_or_else(|| bad_answer("a spare block is missing"))?;
                Spare { holder, block, replication, allocated: Instant::now() }
            };
            let trace = inner.metadata.new_trace();
            let span = request_span(&trace, "write file");
            let writing = Box::pin(spare.write(inner, &path, file, source(), &trace));
            match writing.instrument(span).await.inspect_err(|_| inner.spares.release())? {
                Some(report) => return Ok(Begun::Written(Box::new(report))),
                None => inner.spares.release(),
            }
        }
        let (mut write, first) = OpenWrite::create_with(inner, path.clone(), file, first).await?;
        let Some(status) = write.completed.take().filter(|_| length == 0) else {
            return Ok(Begun::Open(Box::new(write), first));
        };
        checked_report(&path, *status, &BlockTree::new(0)).map(Box::new).map(Begun::Written)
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
        source: BlockSource,
        trace: &TraceId,
    ) -> Result<Option<WriteReport>, ClientError> {
        let Self { holder, block, replication, .. } = self;
        if holder.check_replicas(0, block.targets.len()).is_err() {
            return Ok(None);
        }
        let outgoing = Outgoing {
            block,
            resume: None,
            block_bytes: holder.block_bytes,
            durability: file.options.durability,
            trace: trace.as_str().to_owned(),
            leave: Arc::default(),
            keeps_slow: false,
        };
        let mut sent = SentBlock { tree: BlockTree::new(0), acknowledged: 0 };
        let commit = match send_block(&inner.streams, &outgoing, &source, &mut sent, &Unwatched)
            .await
        {
            Ok(commit) => commit,
            Err(failure) => {
                debug!(%path, ?failure, "cannot write a spare block");
                if let SendFailure::Pipeline(StreamFailure {
                    node: Some(node), stuck: true, ..
                }) = failure
                {
                    inner.choice.stuck(node);
                }
                return Ok(None);
            }
        };
        if let BlockSource::File { file, .. } = &source {
            file.check_unchanged()?;
        }
        let spare = SpareBlock { inode_id: holder.inode.0, commit: Some(commit.into()) };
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
            inner.spares.keep(Self { holder, block, replication, allocated: Instant::now() });
        }
        checked_report(path, *status, &sent.tree).map(Some)
    }
}

/// Fails unless `status` has the length and the digest of the bytes that were `sent`.
fn checked_report(
    path: &FsPath,
    status: FileStatus,
    sent: &BlockTree,
) -> Result<WriteReport, ClientError> {
    let bytes = sent.length();
    let mut tree = FileTree::new();
    if let Some(digest) = sent.digest() {
        tree.push(&digest);
    }
    match status.digest.zip(tree.finish()) {
        Some((cluster, local)) if cluster != local => {
            Err(ClientError::DigestMismatch { path: path.to_string(), cluster, local })
        }
        // The namenode accepts a spare block only with all its replicas.
        Some(_) if status.length == bytes => Ok(WriteReport {
            status,
            bytes,
            under_replicated_blocks: 0,
            rewritten_blocks: 0,
            recovered_blocks: 0,
        }),
        Some(_) | None => Err(bad_answer(format!("{path} is not a file of {bytes} bytes"))),
    }
}

struct Unwatched;

impl SendWatch for Unwatched {
    fn acknowledged(&self, _bytes: u64) {}
    fn reached(&self, _commit: BlockCommit, _synced: bool) {}
    fn all_sent(&self) {}
}
