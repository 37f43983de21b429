//! The next datanode of a pipeline: from the request to its last acknowledgement.
//!
//! Used by a node that receives and forwards ([`write`](crate::stream::write)), and by one that sends a
//! copy of its own ([`copy`](crate::stream::copy)).

use std::time::Duration;

use doldam_proto::convert::block_stream::{BlockOperation, BlockRequest, WriteBlock};
use doldam_proto::digest::ChainingValue;
use doldam_proto::limits::{GROUP_BYTES, REPLICATION_MAX};
use doldam_proto::node::NodeAddress;
use doldam_proto::wire;
use doldam_runtime::connection::{ConnectionReader, StreamError};
use doldam_runtime::pool::PooledConnection;
use tokio::time::Instant;

use super::ack::AckTracker;
use crate::config::DatanodeConfig;
use crate::node::Node;
use crate::security::access::Relay;
use crate::stream::failure::{Failure, chain};

/// After a frame could not be forwarded: how long to wait for the reason that the next node gives.
const REASON_WAIT: Duration = Duration::from_secs(1);

/// Longer than any sender may be silent.
const NO_DEADLINE: Duration = Duration::from_hours(24);

/// Connects to the first of `request.downstream` and prepares the request to be sent with the first
/// frame.
///
/// # Errors
/// If it cannot be reached; the failure names it.
pub(crate) async fn open(
    node: &Node,
    next: &NodeAddress,
    request: WriteBlock,
    relay: &Relay,
) -> Result<PooledConnection, Failure> {
    let failed = |cause: &StreamError| Failure::downstream(next, chain(cause));
    let pool = node.pool_to(next.id, relay)?;
    let timeout = Timeouts::of(&node.config, request.downstream.len()).acknowledge;
    let connection = pool.get(&next.address).await;
    let mut connection = connection.map_err(|cause| Failure::cannot_connect(next, &cause))?;
    let operation = BlockOperation::Write(request);
    let request = BlockRequest { trace: relay.trace.as_str().to_owned(), operation };
    let (reader, writer) = connection.halves();
    writer.set_progress_deadline(timeout);
    // Silence is judged by `watch`, which knows whether an answer is owed.
    reader.set_progress_deadline(NO_DEADLINE);
    let request = wire::BlockRequest { token: relay.token.clone(), ..request.into() };
    writer.queue_message(&request).map_err(|cause| failed(&cause))?;
    Ok(connection)
}

/// Sends the request of a repair copy of `length` bytes and receives the first answer: how much of it is there already,
/// of an attempt that broke.
///
/// # Errors
/// If it refuses, is silent or talks nonsense.
pub(crate) async fn what_is_there(
    connection: &mut PooledConnection,
    next: &NodeAddress,
    length: u64,
    timeouts: Timeouts,
) -> Result<u64, Failure> {
    use wire::block_response::Kind;
    let (reader, writer) = connection.halves();
    if let Err(cause) = writer.flush().await {
        return Err(cannot_send(next, &cause).await);
    }
    let answer = tokio::time::timeout(timeouts.acknowledge, reader.recv_message()).await;
    let answer: wire::BlockResponse = match answer {
        Ok(answer) => answer.map_err(|cause| Failure::downstream(next, chain(&cause)))?,
        Err(_elapsed) => {
            let message = format!("{next} has not responded for {:?}", timeouts.acknowledge);
            return Err(Failure::downstream(next, message));
        }
    };
    match answer.kind {
        Some(Kind::Progress(progress))
            if progress.received < length && progress.received.is_multiple_of(GROUP_BYTES) =>
        {
            Ok(progress.received)
        }
        Some(Kind::Failure(failure)) => Err(Failure::reported_by(next, failure)),
        Some(Kind::Progress(_) | Kind::Done(_) | Kind::Read(_)) | None => {
            Err(Failure::downstream(next, "it sent an unexpected response"))
        }
    }
}

/// Deadlines of the next node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    /// For an acknowledgement of what was sent.
    pub(crate) acknowledge: Duration,
    /// For a sync, and for the end, once everything has arrived: it syncs and publishes.
    pub(crate) finish: Duration,
}

impl Timeouts {
    /// With the next node and `behind` more behind it: one deadline for each, so that of two nodes
    /// who wait for a third the nearer one times out first, and the right one is blamed.
    pub(crate) fn of(config: &DatanodeConfig, behind: usize) -> Self {
        let nodes = behind as u32 + 1;
        Self {
            acknowledge: config.downstream_timeout.0 * nodes,
            finish: config.sync_timeout.0 * nodes,
        }
    }
}

/// Receives the answers of the next node until it is done with the block.
///
/// # Errors
/// If it fails, falls silent while it owes an answer, closes the connection or talks nonsense.
pub(crate) async fn watch(
    reader: &mut ConnectionReader,
    tracker: &AckTracker,
    next: &NodeAddress,
    timeouts: Timeouts,
) -> Result<wire::WriteDone, Failure> {
    use wire::block_response::Kind;
    let mut silent_since: Option<Instant> = None;
    loop {
        let owed = tracker.is_owed_an_answer();
        silent_since = if owed { silent_since.or_else(|| Some(Instant::now())) } else { None };
        // Bytes that it has not even received are no matter of its disk: the wire to it may be cut.
        let is_for_a_disk =
            (tracker.is_finishing() || tracker.is_syncing()) && tracker.is_all_received();
        let timeouts = if is_for_a_disk { timeouts.finish } else { timeouts.acknowledge };
        let silence = async {
            match silent_since {
                Some(since) => tokio::time::sleep_until(since + timeouts).await,
                None => std::future::pending().await,
            }
        };
        let response: wire::BlockResponse = tokio::select! {
            biased;
            response = reader.recv_message() => {
                response.map_err(|cause| Failure::downstream(next, chain(&cause)))?
            }
            () = tracker.forwarded() => continue,
            () = silence => {
                let message = format!("{next} has not responded for {timeouts:?}");
                return Err(Failure::downstream(next, message));
            }
        };
        silent_since = None;
        match response.kind {
            Some(Kind::Progress(progress)) => {
                let heard = tracker.heard(progress);
                heard.map_err(|nonsense| Failure::downstream(next, nonsense.to_string()))?;
            }
            // Checked now: the last frame may have been sent, and acknowledged, during the wait above.
            Some(Kind::Done(done)) if tracker.is_finishing() => return Ok(done),
            Some(Kind::Failure(failure)) => return Err(Failure::reported_by(next, failure)),
            Some(Kind::Done(_) | Kind::Read(_)) | None => {
                return Err(Failure::downstream(next, "it sent an unexpected response"));
            }
        }
    }
}

/// A frame could not be sent to the next node. If that was because it gave up, its reason is on its
/// way and [`watch`] will have it: so this waits a moment before it answers.
pub(crate) async fn cannot_send(next: &NodeAddress, cause: &StreamError) -> Failure {
    tokio::time::sleep(REASON_WAIT).await;
    Failure::downstream(next, chain(cause))
}

/// Checks what the next node says it has stored.
///
/// # Errors
/// If that is another block than was sent.
pub(crate) fn check_done(
    done: wire::WriteDone,
    length: u64,
    value: ChainingValue,
    next: &NodeAddress,
) -> Result<Vec<wire::ReplicaReceipt>, Failure> {
    if done.length != length || done.chaining_value[..] != value.0 {
        return Err(Failure::downstream(next, "it stored a different block than was sent"));
    }
    if done.replicas.is_empty() || done.replicas.len() > REPLICATION_MAX as usize {
        return Err(Failure::downstream(next, "it did not report the block's replica locations"));
    }
    Ok(done.replicas)
}

#[cfg(test)]
mod tests;
