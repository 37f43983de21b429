//! Connectivity diagnostics: tries once to reach a server, and reports which step failed.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::convert::block_stream::{BlockOperation, BlockRequest, ReadBlock};
use doldam_proto::id::{BlockId, ClusterId, Generation, NodeId};
use doldam_proto::limits::PROTOCOL_VERSION;
use doldam_proto::node::NodeAddress;
use doldam_proto::security::{AUTHORIZATION_KEY, AccessKey};
use doldam_proto::{FsError, wire};
use doldam_runtime::clock::Uptime;
use doldam_runtime::connection::{BlockConnection, Deadlines, StreamError};
use doldam_runtime::external_address::{BothFailed, verify_identity};
use doldam_runtime::security::Credentials;
use doldam_runtime::tasks::with_causes;
use doldam_runtime::{Seams, grpc};
use futures::future::BoxFuture;
use serde::Serialize;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::builder::secured;
use crate::client::Client;
use crate::metadata::{bearer, cause_of, method, within_deadline};

/// An id that no block has. A datanode responds to a read of it with "not found".
const NO_BLOCK: BlockId = BlockId(u64::MAX);

/// The result of one attempt to reach a server.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Probe {
    /// The `HOST:PORT` that was tried.
    pub address: String,
    /// The result of resolving the host, as `IP:PORT`.
    pub resolved: Vec<String>,
    /// Time taken to connect, in microseconds.
    pub connect_us: Option<u64>,
    /// Round-trip time of a small request, in microseconds.
    pub answer_us: Option<u64>,
    /// For a namenode, its version.
    pub version: Option<String>,
    /// For a namenode, approximately how far its wall clock is ahead of this machine's.
    pub clock_ahead_ms: Option<i64>,
    /// Whether the server is the leading namenode and listens on a non-loopback address without requiring credentials.
    pub exposed: bool,
    /// The failed step and its cause, if the server was not reached.
    pub failure: Option<ProbeFailure>,
}

/// Why a server was not reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProbeFailure {
    /// The step that failed: `resolve`, `connect` or `handshake`.
    pub step: ProbeStep,
    /// A description of the cause.
    pub cause: String,
    /// Whether the server refused the client's credentials.
    #[serde(skip)]
    pub is_unauthenticated: bool,
}

impl ProbeFailure {
    fn of_handshake(status: &Status) -> Self {
        let refusal = FsError::from_status(status);
        Self {
            step: ProbeStep::Handshake,
            cause: refusal.map_or_else(|| cause_of(status), |refusal| refusal.to_string()),
            is_unauthenticated: status.code() == Code::Unauthenticated,
        }
    }
}

/// The steps of reaching a server, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbeStep {
    /// Resolving the host name.
    Resolve,
    /// Opening a connection.
    Connect,
    /// Checking that the expected server is listening and responds to a request.
    Handshake,
}

impl Probe {
    /// Tries to reach the namenode at `address`, with the timeout `within` for each step. Cancel-safe.
    pub async fn namenode(address: &str, within: Duration, seams: &Seams) -> Self {
        Self::namenode_with_key(address, None, within, seams).await
    }

    /// Like [`namenode`](Self::namenode), but connects over TLS with `credentials`.
    pub async fn secured_namenode(
        address: &str,
        credentials: &Credentials,
        within: Duration,
        seams: &Seams,
    ) -> Self {
        match secured(seams.clone(), credentials) {
            Ok(seams) => {
                Self::namenode_with_key(address, Some(&credentials.key), within, &seams).await
            }
            Err(error) => Self { address: address.to_owned(), ..Self::default() }
                .failed(ProbeStep::Connect, error.to_string()),
        }
    }

    fn namenode_with_key<'a>(
        address: &'a str,
        key: Option<&'a AccessKey>,
        within: Duration,
        seams: &'a Seams,
    ) -> BoxFuture<'a, Self> {
        Box::pin(async move {
            let mut probe = Self::resolved(address, within, seams).await;
            if probe.failure.is_some() {
                return probe;
            }
            let started = seams.clock.now();
            match step(within, seams.net.connect(address)).await {
                Ok(_closed) => probe.connect_us = Some(micros_since(started, seams)),
                Err(cause) => return probe.failed(ProbeStep::Connect, cause),
            }
            match probe.greet(key, within, seams).await {
                Ok(()) => probe,
                Err(status) => {
                    Probe { failure: Some(ProbeFailure::of_handshake(&status)), ..probe }
                }
            }
        })
    }

    /// Tries to reach a datanode of `cluster` at `address`, with the timeout `within` for each step. Cancel-safe.
    pub async fn datanode(
        address: &str,
        cluster: ClusterId,
        within: Duration,
        seams: &Seams,
    ) -> Self {
        Self::datanode_with_id(address, None, cluster, within, seams).await
    }

    /// Probes a datanode. If `expected` is set, the handshake fails when a datanode with another id responds.
    fn datanode_with_id<'a>(
        address: &'a str,
        expected: Option<NodeId>,
        cluster: ClusterId,
        within: Duration,
        seams: &'a Seams,
    ) -> BoxFuture<'a, Self> {
        Box::pin(async move {
            let mut probe = Self::resolved(address, within, seams).await;
            if probe.failure.is_some() {
                return probe;
            }
            let started = seams.clock.now();
            let deadlines = Deadlines { connect: within, progress: within, ..Deadlines::default() };
            let connected =
                BlockConnection::connect(&*seams.net, address, cluster, deadlines).await;
            let mut connection = match connected {
                Ok(connection) => connection,
                Err(StreamError::Connect { source, .. }) => {
                    return probe.failed(ProbeStep::Connect, source.to_string());
                }
                Err(error) => return probe.failed(ProbeStep::Connect, with_causes(&error)),
            };
            probe.connect_us = Some(micros_since(started, seams));
            let started = seams.clock.now();
            let request = async {
                match expected {
                    Some(node) => verify_identity(&mut connection, node).await,
                    None => request_missing_block(&mut connection).await,
                }
            };
            match timeout(within, request).await {
                Ok(Ok(())) => probe.answer_us = Some(micros_since(started, seams)),
                Ok(Err(StreamError::Connect { source, .. })) => {
                    return probe.failed(ProbeStep::Handshake, source.to_string());
                }
                Ok(Err(error)) => return probe.failed(ProbeStep::Handshake, with_causes(&error)),
                Err(_elapsed) => {
                    return probe.failed(ProbeStep::Handshake, timeout_message(within));
                }
            }
            probe
        })
    }

    /// Returns whether the server was reached and responded correctly.
    pub fn is_reached(&self) -> bool {
        self.failure.is_none()
    }

    async fn resolved(address: &str, within: Duration, seams: &Seams) -> Self {
        let probe = Self { address: address.to_owned(), ..Self::default() };
        match step(within, seams.net.resolve(address)).await {
            Ok(found) if found.is_empty() => {
                probe.failed(ProbeStep::Resolve, "the host name has no address".to_owned())
            }
            Ok(resolved) => Self { resolved, ..probe },
            Err(cause) => probe.failed(ProbeStep::Resolve, cause),
        }
    }

    /// Sends the handshake request to a namenode twice. Only the second round trip is timed, because the first may
    /// include connection setup.
    async fn greet(
        &mut self,
        key: Option<&AccessKey>,
        within: Duration,
        seams: &Seams,
    ) -> Result<(), Status> {
        let channel = grpc::channel(Arc::clone(&seams.net), &self.address, within);
        let channel = channel.map_err(|bad| Status::invalid_argument(bad.to_string()))?;
        // Only a leader accepts `Hello`, so any other member of a group is probed with a `Members` request.
        for round in 0..2 {
            let started = seams.clock.now();
            let view = match within_deadline(
                within,
                method::MEMBERS.send(channel.clone(), signed(wire::MembersRequest::default(), key)),
            )
            .await
            {
                Ok(view) => view.into_inner(),
                Err(status) if status.code() == Code::DeadlineExceeded => {
                    return Err(status);
                }
                Err(_lost) => break,
            };
            if view.group_id.is_empty() || view.epoch != 0 {
                break;
            }
            if round == 1 {
                self.answer_us = Some(micros_since(started, seams));
                self.version = view
                    .members
                    .into_iter()
                    .find(|it| it.id == view.responder_id)
                    .map(|it| it.version);
                return Ok(());
            }
        }
        for _ in 0..2 {
            let (started, asked_ms) = (seams.clock.now(), seams.clock.wall_ms());
            let request = wire::HelloRequest { protocol_version: PROTOCOL_VERSION };
            let answer =
                within_deadline(within, method::HELLO.send(channel.clone(), signed(request, key)))
                    .await;
            let answer = answer?.into_inner();
            self.answer_us = Some(micros_since(started, seams));
            self.clock_ahead_ms =
                Some(clock_ahead(answer.wall_ms, asked_ms, seams.clock.wall_ms()));
            (self.version, self.exposed) = (Some(answer.version), answer.exposed);
        }
        Ok(())
    }

    fn failed(mut self, step: ProbeStep, cause: String) -> Self {
        self.failure = Some(ProbeFailure { step, cause, is_unauthenticated: false });
        self
    }
}

impl Client {
    /// Tries to reach `node`, a datanode from [`report`](Self::report), in the same way as reads and writes do: at its
    /// advertised address, and at its external address if it has one. No step takes longer than `within`. Cancel-safe.
    ///
    /// If both addresses fail, the result describes the external one, and its cause names the other failure too.
    pub async fn probe_datanode(&self, node: &NodeAddress, within: Duration) -> Probe {
        let (metadata, cluster) = (self.metadata(), self.cluster_id());
        let seams = &metadata.seams;
        let Some(external) = metadata.external.get(&node.address) else {
            return Probe::datanode(&node.address, cluster, within, seams).await;
        };
        let expected = Some(external.node);
        let attempt = |address: String| async move {
            let probe = Probe::datanode_with_id(&address, expected, cluster, within, seams).await;
            if probe.is_reached() { Ok(probe) } else { Err(probe) }
        };
        match Box::pin(metadata.external.race(&node.address, &external.address, attempt)).await {
            Ok(probe) => probe,
            Err(BothFailed { advertised, mut external }) => {
                if let (Some(failure), Some(other)) = (&mut external.failure, advertised.failure) {
                    let address = &node.address;
                    failure.cause +=
                        &format!("; at its advertised address {address}: {}", other.cause);
                }
                external
            }
        }
    }
}

fn signed<Q>(message: Q, key: Option<&AccessKey>) -> tonic::Request<Q> {
    let mut request = tonic::Request::new(message);
    if let Some(key) = key {
        request.metadata_mut().insert(AUTHORIZATION_KEY, bearer(key));
    }
    request
}

/// Requests a block that does not exist. Any response proves that the datanode is serving.
async fn request_missing_block(connection: &mut BlockConnection) -> Result<(), StreamError> {
    let operation = BlockOperation::Read(ReadBlock {
        id: NO_BLOCK,
        generation: Generation(1),
        offset: 0,
        length: 1,
        block_length: None,
        values_only: true,
    });
    let request: wire::BlockRequest = BlockRequest { trace: String::new(), operation }.into();
    connection.send_message(&request).await?;
    connection.recv_message::<wire::BlockResponse>().await.map(drop)
}

async fn step<T>(
    within: Duration,
    doing: impl Future<Output = std::io::Result<T>>,
) -> Result<T, String> {
    match timeout(within, doing).await {
        Ok(done) => done.map_err(|error| error.to_string()),
        Err(_elapsed) => Err(timeout_message(within)),
    }
}

fn timeout_message(within: Duration) -> String {
    format!("no response within {:.1} s", within.as_secs_f64())
}

fn micros_since(started: Uptime, seams: &Seams) -> u64 {
    u64::try_from(seams.clock.now().saturating_sub(started).as_micros()).unwrap_or(u64::MAX)
}

/// Returns how far the namenode's clock is ahead of ours at the midpoint of the round trip, in milliseconds.
fn clock_ahead(theirs: u64, asked: u64, answered: u64) -> i64 {
    let ours = asked / 2 + answered / 2;
    let limited = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    limited(theirs).saturating_sub(limited(ours))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_skew_is_measured_from_the_midpoint_of_the_request() {
        assert_eq!(clock_ahead(1_000, 100, 300), 800);
        assert_eq!(clock_ahead(100, 1_000, 1_000), -900);
        assert_eq!(clock_ahead(u64::MAX, 0, u64::MAX), 0);
    }
}
