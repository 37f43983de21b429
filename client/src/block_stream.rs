//! Block streams to datanodes: sends a block to a pipeline, or reads a range of a block from a replica.
//!
//! Each stream is a single attempt against one pipeline or datanode. [`crate::engine`] decides how to recover from a
//! failure.

pub(crate) mod compose;
pub(crate) mod copies;
pub(crate) mod patch;
mod probe;
pub(crate) mod receive;
pub(crate) mod send;

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::fault::Fault;
use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::migrate;
use doldam_proto::wire::{self, block_failure::Code};
use doldam_runtime::connection::StreamError;
use doldam_runtime::pool::ConnectionPool;
use doldam_runtime::tasks::with_causes;
use tokio::time::Instant;

use crate::engine::slow_node::SlowNodeLimits;
use crate::metadata::Metadata;

/// First and longest pause before a request to a busy datanode is repeated.
const BUSY_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The connection pool and settings that all block streams share.
#[derive(Debug, Clone)]
pub(crate) struct Streams {
    pub(crate) pool: ConnectionPool,
    /// The namenode client, which caches and renews block tokens.
    pub(crate) metadata: Arc<Metadata>,
    /// How long a datanode may send nothing during a read.
    pub(crate) read_timeout: Duration,
    /// The timeout for an outstanding acknowledgement, per datanode in the pipeline.
    pub(crate) write_timeout: Duration,
    /// The timeout from a block's last byte to its final acknowledgement, per datanode in the pipeline.
    pub(crate) sync_timeout: Duration,
    /// How long a pipeline may be unresponsive before its datanodes are probed.
    pub(crate) probe_after: Duration,
    /// The thresholds for removing a slow datanode from a pipeline.
    pub(crate) slow_node: SlowNodeLimits,
    /// How long a pipeline stays open while the application has nothing to send.
    pub(crate) stall_timeout: Duration,
    /// A human-readable name of the writer (the lease holder).
    pub(crate) writer: Arc<str>,
    /// Slows down the transfers of local files.
    pub(crate) bandwidth: Option<crate::BandwidthLimit>,
}

impl Streams {
    /// Returns the block token for reading `block` or, with `generation`, for writing it under that generation stamp.
    async fn token(
        &self,
        block: BlockId,
        generation: Option<Generation>,
    ) -> Result<Bytes, StreamFailure> {
        self.metadata.block_token((block, generation)).await.map_err(|error| {
            StreamFailure::protocol(format!(
                "cannot renew the block token: {}",
                with_causes(&error)
            ))
        })
    }
}

/// Why a block stream failed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct StreamFailure {
    /// The datanode at fault, if it is not the one that the client is connected to.
    pub(crate) node: Option<NodeId>,
    /// A human-readable description of the failure.
    pub(crate) cause: String,
    /// Whether the datanode's replica is corrupt or missing, which should be reported to the namenode.
    pub(crate) bad_data: bool,
    /// The most specific code of the datanode that failed.
    pub(crate) code: Code,
    /// Whether the datanode is completely unresponsive.
    pub(crate) stuck: bool,
    /// Whether the datanode or this process has reached a resource limit. The same request may succeed after a pause.
    pub(crate) busy: bool,
}

impl StreamFailure {
    /// Returns the code and the description.
    pub(crate) fn fault(&self) -> Fault {
        Fault { code: self.code, text: self.cause.clone() }
    }

    /// Returns a failure for a protocol violation by the datanode.
    fn protocol(cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), ..Self::default() }
    }

    /// Clears `bad_data` if the replica is `foreign`, which means that its generation stamp differs from the requested
    /// one. A hash mismatch in such a replica is not corruption.
    fn unless(mut self, foreign: bool) -> Self {
        self.bad_data &= !foreign;
        self
    }

    /// Returns a failure for a replica that does not match the namenode's record of the block.
    fn bad_data(cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), bad_data: true, ..Self::default() }
    }
}

impl From<StreamError> for StreamFailure {
    fn from(error: StreamError) -> Self {
        Self {
            cause: with_causes(&error),
            busy: error.is_out_of_descriptors() || error.is_peer_busy(),
            ..Self::default()
        }
    }
}

impl From<wire::BlockFailure> for StreamFailure {
    fn from(failure: wire::BlockFailure) -> Self {
        let code = failure.code();
        let bad_data = match code {
            Code::NotFound | Code::Checksum | Code::Corrupt => true,
            // None of these is corruption. A stale generation stamp means that the block was written to since it was
            // located.
            Code::StaleGeneration
            | Code::Unspecified
            | Code::BadRequest
            | Code::NoSpace
            | Code::Disk
            | Code::Downstream
            | Code::Busy
            | Code::Stopping
            | Code::Unauthorized
            | Code::Inaccessible
            | Code::DirectoryFailed
            | Code::Exists => false,
        };
        let node = (failure.node_id != 0).then_some(NodeId(failure.node_id));
        let origin = Some(migrate::code_of(failure.origin(), &failure.message))
            .filter(|origin| *origin != Code::Unspecified);
        let origin = origin.unwrap_or(code);
        // A forwarded message starts with the code's name, which is appended below instead.
        let prefix = format!("{}: ", origin.as_str_name());
        let mut cause =
            failure.message.strip_prefix(&prefix).unwrap_or(&failure.message).to_owned();
        let name = origin.as_str_name().trim_start_matches("CODE_").to_lowercase();
        truncate(&mut cause);
        if cause.is_empty() {
            cause = name;
        } else {
            _ = write!(cause, " ({name})"); // Writing to a string cannot fail.
        }
        // Retry only if the busy datanode has an id. One without an id has not registered, and may never do so.
        let busy = code == Code::Busy && node.is_some();
        Self { node, cause, bad_data, code: origin, stuck: false, busy }
    }
}

/// Repeats `request` while it fails because the datanode is busy, for at most `timeout`.
async fn retry_while_busy<T, F: Future<Output = Result<T, StreamFailure>>>(
    timeout: Duration,
    request: impl Fn() -> F,
) -> Result<T, StreamFailure> {
    let (started, mut pause) = (Instant::now(), BUSY_PAUSE.0);
    loop {
        match request().await {
            Err(failure) if failure.busy && started.elapsed() + pause < timeout => {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(BUSY_PAUSE.1);
            }
            outcome => return outcome,
        }
    }
}

/// Truncates a peer's error message to keep it readable.
fn truncate(text: &mut String) {
    const CAUSE_BYTES_MAX: usize = 512;
    let end = (0..=text.len().min(CAUSE_BYTES_MAX)).rev().find(|&at| text.is_char_boundary(at));
    text.truncate(end.unwrap_or(0));
}

/// Returns whether `error` is a closed or broken connection. On a connection that was idle in the pool, that does not
/// mean that the datanode has failed.
fn is_disconnect(error: &StreamError) -> bool {
    matches!(error, StreamError::Closed { .. } | StreamError::Io { .. })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Sends a request that is refused `refusals` times, and returns whether it eventually succeeded.
    async fn succeeds(refusals: u32, code: Code, node_id: u32) -> bool {
        let left = Cell::new(refusals);
        let request = || async {
            let Some(fewer) = left.get().checked_sub(1) else { return Ok(()) };
            left.set(fewer);
            Err(wire::BlockFailure { code: code.into(), node_id, ..Default::default() }.into())
        };
        retry_while_busy(Duration::from_secs(5), request).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_registered_busy_datanode_is_retried_and_only_until_the_timeout() {
        assert!(succeeds(5, Code::Busy, 1).await);
        assert!(!succeeds(100, Code::Busy, 1).await);
        assert!(!succeeds(1, Code::Busy, 0).await);
        assert!(!succeeds(1, Code::Disk, 1).await);
    }
}
