//! Sends one block to its pipeline, either from the start or from the length that the pipeline already has.
//!
//! The data is sent in frames of 1 MiB and is not copied. Each 64 KiB group (checksum chunk) of a frame is hashed just
//! before the frame is sent. At most [`WRITE_WINDOW_BYTES`](doldam_proto::limits::WRITE_WINDOW_BYTES) are
//! unacknowledged. The same task receives acknowledgements concurrently, so it notices a failure while it is sending.
//! The block hash that the datanodes compute must equal the client's.
//!
//! The block's hash tree is kept across attempts ([`SentBlock`]), so acknowledged bytes are not hashed again.

mod acknowledgements;
mod frames;
mod window;

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::block::{AllocatedBlock, BlockBytes, BlockCommit};
use doldam_proto::convert::block_stream::{BlockOperation, BlockRequest, Resume, WriteBlock};
use doldam_proto::digest::{BlockTree, ChainingValue};
use doldam_proto::file::Durability;
use doldam_proto::id::NodeId;
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::wire;
use doldam_runtime::connection::{ConnectionReader, ConnectionWriter, StreamError};
use doldam_runtime::pool::PooledConnection;
use futures::future::{Either, select};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::probe::find_stuck;
use super::{StreamFailure, Streams, is_disconnect};
use crate::engine::stall_detector::StallDetector;
use crate::engine::write_pipeline::ResumeAt;
use crate::error::ClientError;
use crate::write::source::{BlockSource, SourceFailure};
use acknowledgements::receive_done;
use frames::send_frames;
use window::Window;

/// How long to wait for an error message after a datanode stops accepting data.
const REASON_WAIT: Duration = Duration::from_secs(1);
/// How many times the pipeline's progress is checked per `probe_after` interval.
const CHECKS_PER_PROBE_INTERVAL: u32 = 4;

/// A block to send, with its pipeline and write settings.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) block: AllocatedBlock,
    pub(crate) resume: Option<ResumeAt>,
    pub(crate) block_bytes: BlockBytes,
    pub(crate) durability: Durability,
    pub(crate) trace: String,
    /// Signals that the pipeline should be closed once all sent data is acknowledged. The send then ends as if the
    /// application had stopped supplying data.
    pub(crate) leave: Arc<Notify>,
    /// Whether a slow datanode stays in the pipeline, because the write cannot continue without it.
    pub(crate) keeps_slow: bool,
}

impl Outgoing {
    fn file_offset(&self) -> u64 {
        u64::from(self.block.index) * self.block_bytes.get()
    }

    /// Returns the offset in the block of the first byte to send.
    fn start(&self) -> u64 {
        self.resume.as_ref().map_or(0, |resume| resume.length)
    }
}

/// The state of a block that is kept across send attempts.
#[derive(Debug)]
pub(crate) struct SentBlock {
    /// The hash tree of the bytes sent so far. It covers at least all acknowledged bytes.
    pub(crate) tree: BlockTree,
    /// The length that the whole pipeline acknowledged in the last attempt.
    pub(crate) acknowledged: u64,
}

impl SentBlock {
    /// Truncates the hash tree to the block's first `length` bytes. Returns the hash of those bytes, or `None` if
    /// `length` is 0.
    fn rewind(
        &mut self,
        length: u64,
        source: &BlockSource,
    ) -> Result<Option<ChainingValue>, SourceFailure> {
        self.acknowledged = length;
        self.tree.keep_groups((length / GROUP_BYTES) as usize);
        if !length.is_multiple_of(GROUP_BYTES) {
            self.tree.push_group(&source.cut_group(length)?);
        }
        Ok(self.tree.digest().map(|digest| digest.chaining_value))
    }
}

/// Why a block was not sent.
#[derive(Debug)]
pub(crate) enum SendFailure {
    /// The pipeline failed. Another pipeline may succeed.
    Pipeline(StreamFailure),
    /// The source had nothing to send for too long, or the pipeline was closed on request. No datanode is at fault.
    Stalled,
    /// The bytes to send are no longer in memory. The data source retains only those from offset `kept_from` onwards.
    Gone { kept_from: u64 },
    /// The source cannot be read.
    Source(ClientError),
}

impl From<SourceFailure> for SendFailure {
    fn from(failure: SourceFailure) -> Self {
        match failure {
            SourceFailure::Gone { kept_from } => Self::Gone { kept_from },
            SourceFailure::Unreadable(error) => Self::Source(error),
        }
    }
}

/// Receives progress notifications while a block is sent.
pub(crate) trait SendWatch: Send + Sync {
    /// Called when the first `bytes` bytes of the block are acknowledged.
    fn acknowledged(&self, bytes: u64);
    /// Called when the whole pipeline has the bytes that a flush is waiting for. `synced` is set if they are on stable
    /// storage.
    fn reached(&self, commit: BlockCommit, synced: bool);
    /// Called when the last byte of the block has been sent.
    fn all_sent(&self);
}

/// Sends the block `outgoing` from `source`, and returns its commit for the namenode. On both success and failure,
/// `sent` records how much was acknowledged.
///
/// Dropping the future closes the connection. The datanodes keep their partial replicas for some time.
pub(crate) async fn send_block(
    streams: &Streams,
    outgoing: &Outgoing,
    source: &BlockSource,
    sent: &mut SentBlock,
    watch: &dyn SendWatch,
) -> Result<BlockCommit, SendFailure> {
    let start = outgoing.start();
    sent.acknowledged = start;
    let targets = &outgoing.block.targets;
    let Some(first) = targets.first() else {
        return Err(pipeline(StreamFailure::protocol("a pipeline without datanodes")));
    };
    let pool = streams.pool.expecting(first.id);
    let mut connection = connect(streams, outgoing, pool.get(&first.address)).await?;
    let done = match send_over(streams, &mut connection, outgoing, source, sent, watch).await {
        Err(Failure::Stream(error))
            if connection.is_reused() && is_disconnect(&error) && sent.acknowledged == start =>
        {
            let connecting = pool.get_fresh(&first.address);
            connection = connect(streams, outgoing, connecting).await?;
            send_over(streams, &mut connection, outgoing, source, sent, watch).await
        }
        done => done,
    };
    let done = done.map_err(|failure| match failure {
        Failure::Stream(error) => stream_error(error),
        Failure::Other(failure) => failure,
    })?;
    let commit = check_done(outgoing, &sent.tree, &done)?;
    connection.put_back();
    Ok(commit)
}

fn pipeline(failure: StreamFailure) -> SendFailure {
    SendFailure::Pipeline(failure)
}

fn stream_error(error: StreamError) -> SendFailure {
    SendFailure::Pipeline(error.into())
}

enum Failure {
    /// The connection failed.
    Stream(StreamError),
    Other(SendFailure),
}

impl From<SendFailure> for Failure {
    fn from(failure: SendFailure) -> Self {
        Self::Other(failure)
    }
}

async fn send_over(
    streams: &Streams,
    connection: &mut PooledConnection,
    outgoing: &Outgoing,
    source: &BlockSource,
    sent: &mut SentBlock,
    watch: &dyn SendWatch,
) -> Result<wire::WriteDone, Failure> {
    let start = outgoing.start();
    let value = sent.rewind(start, source).map_err(SendFailure::from)?;
    let (reader, writer) = connection.halves();
    let nodes = outgoing.block.targets.len() as u32;
    writer.set_progress_deadline(streams.write_timeout * nodes);
    let token = streams.token(outgoing.block.id, Some(outgoing.block.generation)).await;
    let request = wire::BlockRequest {
        token: token.map_err(pipeline)?,
        ..write_request(streams, outgoing, value)
    };
    let window = Window::new(start);
    writer.queue_message(&request).map_err(Failure::Stream)?;

    let tree = &mut sent.tree;
    let outcome = {
        let stuck = std::pin::pin!(watch_for_stuck_datanode(streams, outgoing, || (
            window.heard(),
            window.is_ack_pending()
        )));
        let left = std::pin::pin!(until_closed_on_request(streams, outgoing, &window));
        let exchange = exchange(streams, reader, writer, outgoing, source, tree, &window, watch);
        match select(std::pin::pin!(exchange), select(stuck, left)).await {
            Either::Left((done, _)) => done,
            Either::Right((Either::Left((stuck, _)), _)) => Err(pipeline(stuck).into()),
            Either::Right((Either::Right(((), _)), _)) => Err(SendFailure::Stalled.into()),
        }
    };
    sent.acknowledged = window.acknowledged();
    outcome
}

/// Connects to the first datanode. Fails early if any datanode of the pipeline is found to be stuck meanwhile.
async fn connect(
    streams: &Streams,
    outgoing: &Outgoing,
    connecting: impl Future<Output = Result<PooledConnection, StreamError>>,
) -> Result<PooledConnection, SendFailure> {
    let stuck = std::pin::pin!(watch_for_stuck_datanode(streams, outgoing, || (0, true)));
    match select(std::pin::pin!(connecting), stuck).await {
        Either::Left((connected, _)) => connected.map_err(stream_error),
        Either::Right((stuck, _)) => Err(pipeline(stuck)),
    }
}

/// Resolves when a datanode of the pipeline is found to be stuck. The callback `heard` returns a counter that changes
/// whenever the pipeline makes progress, and whether any acknowledgement is outstanding.
async fn watch_for_stuck_datanode(
    streams: &Streams,
    outgoing: &Outgoing,
    heard: impl Fn() -> (u64, bool),
) -> StreamFailure {
    let began = Instant::now();
    let mut silence = StallDetector::new(streams.probe_after);
    loop {
        let (answers, is_ack_pending) = heard();
        if silence.handle(began.elapsed(), answers, is_ack_pending)
            && let Some(stuck) = find_stuck(streams, &outgoing.block).await
            && heard().0 == answers
        {
            return stuck;
        }
        tokio::time::sleep(streams.probe_after / CHECKS_PER_PROBE_INTERVAL).await;
    }
}

/// Resolves when the pipeline can be closed early: closing was requested, all sent data is acknowledged, and the
/// block's last frame has not been sent.
async fn until_closed_on_request(streams: &Streams, outgoing: &Outgoing, window: &Window) {
    outgoing.leave.notified().await;
    while window.is_ack_pending() {
        tokio::time::sleep(streams.probe_after / CHECKS_PER_PROBE_INTERVAL).await;
    }
}

/// Sends frames and receives acknowledgements concurrently.
#[expect(
    clippy::too_many_arguments,
    reason = "the parts of one stream, each used by one of the halves"
)]
async fn exchange(
    streams: &Streams,
    reader: &mut ConnectionReader,
    writer: &mut ConnectionWriter,
    outgoing: &Outgoing,
    source: &BlockSource,
    tree: &mut BlockTree,
    window: &Window,
    watch: &dyn SendWatch,
) -> Result<wire::WriteDone, Failure> {
    let send = std::pin::pin!(send_frames(streams, writer, outgoing, source, tree, window, watch));
    let receive = std::pin::pin!(receive_done(streams, reader, outgoing, window, watch));
    match select(receive, send).await {
        // Let the sender finish, so that `check_done` can verify that the acknowledgement covers all sent data.
        Either::Left((Ok(done), send)) => {
            send.await?;
            Ok(done)
        }
        Either::Right((Ok(()), receive)) => receive.await,
        Either::Right((Err(Failure::Stream(error)), receive)) => {
            // The datanode stopped accepting data. It has probably sent an error that names the datanode at fault.
            match timeout(REASON_WAIT, receive).await {
                Ok(Err(Failure::Other(reason))) => Err(Failure::Other(reason)),
                _ => Err(Failure::Stream(error)),
            }
        }
        Either::Left((Err(failure), _)) | Either::Right((Err(failure), _)) => Err(failure),
    }
}

fn write_request(
    streams: &Streams,
    outgoing: &Outgoing,
    value: Option<ChainingValue>,
) -> wire::BlockRequest {
    let block = &outgoing.block;
    let resume = outgoing.resume.as_ref().zip(value).map(|(resume, chaining_value)| Resume {
        length: resume.length,
        chaining_value,
        holders: resume.holders.clone(),
    });
    let write = WriteBlock {
        id: block.id,
        generation: block.generation,
        file_offset: outgoing.file_offset(),
        block_bytes: outgoing.block_bytes,
        durability: outgoing.durability,
        downstream: block.targets.iter().skip(1).cloned().collect(),
        position: 0,
        writer: streams.writer.to_string(),
        repair: None,
        resume,
    };
    let operation = BlockOperation::Write(write);
    BlockRequest { trace: outgoing.trace.clone(), operation }.into()
}

/// Builds the commit for the namenode: the length and hash of the part of the block that has been sent so far.
fn commit_of(outgoing: &Outgoing, tree: &BlockTree) -> Result<BlockCommit, SendFailure> {
    let block = &outgoing.block;
    let Some(digest) = tree.digest() else {
        return Err(pipeline(StreamFailure::protocol("acknowledged an empty block")));
    };
    Ok(BlockCommit {
        id: block.id,
        generation: block.generation,
        length: tree.length(),
        chaining_value: digest.chaining_value,
        root_value: digest.root_value,
        nodes: block.targets.iter().map(|target| target.id).collect(),
    })
}

/// Verifies that the final acknowledgement has the expected length, hash, datanodes and durability.
fn check_done(
    outgoing: &Outgoing,
    tree: &BlockTree,
    done: &wire::WriteDone,
) -> Result<BlockCommit, SendFailure> {
    let commit = commit_of(outgoing, tree)?;
    if done.length != commit.length || done.chaining_value[..] != commit.chaining_value.0 {
        return Err(pipeline(StreamFailure::bad_data(format!(
            "acknowledged {} bytes whose hash differs from that of the {} sent",
            done.length, commit.length
        ))));
    }
    let holders: Vec<NodeId> =
        done.replicas.iter().map(|receipt| NodeId(receipt.node_id)).collect();
    if holders != commit.nodes {
        let cause = format!("acknowledged by nodes {holders:?}, which do not match the pipeline");
        return Err(pipeline(StreamFailure::protocol(cause)));
    }
    for (position, receipt) in done.replicas.iter().enumerate() {
        if outgoing.durability.syncs_at(position as u32) && !receipt.durable {
            let cause = "acknowledged without the requested durability".to_owned();
            let node = Some(NodeId(receipt.node_id));
            return Err(pipeline(StreamFailure { node, cause, ..StreamFailure::default() }));
        }
    }
    Ok(commit)
}
