//! Sends the concurrent copies of small blocks to each datanode together.
//!
//! One request to a datanode is in flight at a time. The copies that arrive meanwhile form the next one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use doldam_proto::block::BlockCommit;
use doldam_proto::convert::compose::{BlockPiece, BlockPieces};
use doldam_proto::id::NodeId;
use doldam_proto::limits::{COPIES_MAX, FRAME_PAYLOAD_BYTES, STREAM_MESSAGE_BYTES_MAX};
use doldam_proto::node::NodeAddress;
use doldam_proto::wire::{self, block_response::Kind};
use doldam_runtime::tasks::spawn_detached;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;

use super::compose::{NewBlock, commit_of, compose_request};
use super::{StreamFailure, Streams};
use crate::write::driver::OpenWrite;

/// The size of the copies in one request, without their framing.
const REQUEST_BYTES_MAX: usize = STREAM_MESSAGE_BYTES_MAX - 1024;

type Reply = oneshot::Sender<Result<wire::WriteDone, StreamFailure>>;

/// The copies that wait for each datanode. A datanode has an entry while a task sends to it.
#[derive(Default)]
pub(crate) struct CopyQueues(Mutex<BTreeMap<NodeId, VecDeque<Waiting>>>);

struct Waiting {
    request: wire::BlockRequest,
    length: u64,
    reply: Reply,
}

impl CopyQueues {
    /// Makes one attempt to have `node` build `block` from `piece`, which has at most 64 KiB.
    pub(crate) async fn copy(
        self: &Arc<Self>,
        streams: &Streams,
        write: &OpenWrite,
        node: &NodeAddress,
        block: NewBlock,
        piece: BlockPiece,
    ) -> Result<BlockCommit, StreamFailure> {
        let (length, token) =
            (piece.length, streams.token(block.id, Some(block.generation)).await?);
        let pieces = BlockPieces { pieces: vec![piece], more: false };
        let request = compose_request(streams, write, block, pieces, token).await?;
        let (reply, done) = oneshot::channel();
        let is_first = {
            let mut queues = self.0.lock();
            let is_first = !queues.contains_key(&node.id);
            queues.entry(node.id).or_default().push_back(Waiting { request, length, reply });
            is_first
        };
        if is_first {
            let sender = Sender { queues: Arc::clone(self), node: node.clone(), has_ended: false };
            drop(spawn_detached("copy small blocks", sender.run(streams.clone())));
        }
        let done = done.await.map_err(|_| StreamFailure::protocol("the copy was not sent"))??;
        commit_of(&done, node, block, length)
    }
}

/// Empties the queue of one datanode. If its runtime drops it, the waiting copies fail.
struct Sender {
    queues: Arc<CopyQueues>,
    node: NodeAddress,
    has_ended: bool,
}

impl Sender {
    async fn run(mut self, streams: Streams) {
        while let Some(batch) = self.next_batch() {
            let (copies, mut replies) = batch.into_iter().map(|it| (it.request, it.reply)).unzip();
            if let Err(failure) = self.exchange(&streams, copies, &mut replies).await {
                let queued = self.queues.0.lock().get_mut(&self.node.id).map(std::mem::take);
                // Those in the queue would only wait for the same timeout.
                for reply in
                    replies.into_iter().chain(queued.into_iter().flatten().map(|it| it.reply))
                {
                    _ = reply.send(Err(failure.clone())); // The caller may have stopped waiting.
                }
            }
        }
    }

    fn next_batch(&mut self) -> Option<Vec<Waiting>> {
        let mut queues = self.queues.0.lock();
        let queue = queues.get_mut(&self.node.id)?;
        let (mut batch, mut request_bytes, mut data_bytes) = (Vec::new(), 0, 0);
        while let Some(next) = queue.pop_front_if(|next| {
            request_bytes += next.request.encoded_len();
            data_bytes += next.length as usize;
            let fits = request_bytes <= REQUEST_BYTES_MAX && data_bytes <= FRAME_PAYLOAD_BYTES;
            batch.is_empty() || (fits && batch.len() < COPIES_MAX)
        }) {
            batch.push(next);
        }
        if batch.is_empty() {
            queues.remove(&self.node.id);
            self.has_ended = true;
        }
        (!batch.is_empty()).then_some(batch)
    }

    /// Sends one request, and takes each of `replies` as its response arrives.
    async fn exchange(
        &self,
        streams: &Streams,
        copies: Vec<wire::BlockRequest>,
        replies: &mut VecDeque<Reply>,
    ) -> Result<(), StreamFailure> {
        let unexpected = || StreamFailure::protocol("sent an unexpected response");
        let trace = copies[0].trace.clone();
        let request = wire::BlockRequest { trace, copies, ..wire::BlockRequest::default() };
        let pool = streams.pool.expecting(self.node.id);
        let (mut connection, admission) =
            pool.request::<wire::BlockResponse>(&self.node.address, &request).await?;
        match admission.kind {
            Some(Kind::Progress(_)) => {}
            Some(Kind::Failure(failure)) => return Err(failure.into()),
            Some(Kind::Done(_) | Kind::Read(_)) | None => return Err(unexpected()),
        }
        connection.halves().0.set_progress_deadline(streams.sync_timeout);
        while !replies.is_empty() {
            let outcome = match connection.recv_message::<wire::BlockResponse>().await?.kind {
                Some(Kind::Done(done)) => Ok(done),
                Some(Kind::Failure(failure)) => Err(failure.into()),
                Some(Kind::Progress(_) | Kind::Read(_)) | None => return Err(unexpected()),
            };
            _ = replies.pop_front().map(|reply| reply.send(outcome)); // The caller may have stopped waiting.
        }
        connection.put_back();
        Ok(())
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        if !self.has_ended {
            self.queues.0.lock().remove(&self.node.id);
        }
    }
}
