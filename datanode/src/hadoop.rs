//! Hadoop's data transfer protocol on the block stream's port. See `docs/decisions/0031-hadoop-protocols.md`.
//!
//! * [`write`](mod@write): the first datanode of a pipeline turns packets into an ordinary block stream.
//! * [`read`]: verifies a replica against its BLAKE3 hash, and sends it with CRCs.
//! * [`namenode`]: the calls that this datanode makes for the client.

mod acknowledge;
mod frames;
mod namenode;
mod packets;
mod read;
mod socket;
mod write;

use std::sync::Arc;
use std::time::Duration;

use doldam_hadoop::ProtocolError;
use doldam_hadoop::transfer::{self, Operation};
use doldam_hadoop::wire::{OperationResponse, Status};
use doldam_runtime::admission::Admitted;
use doldam_runtime::net::BoxStream;
use tracing::debug;

use self::socket::Socket;
use crate::metrics;
use crate::node::Node;
use crate::stream::failure::{Code, Failure};
use crate::stream::serve::After;

/// How long the rest of an operation's message may take after its first byte.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);

impl From<ProtocolError> for Failure {
    fn from(error: ProtocolError) -> Self {
        Self::here(Code::BadRequest, error.to_string())
    }
}

/// Serves the operations of one connection.
pub(crate) async fn serve(node: &Arc<Node>, stream: BoxStream, peer: &str, admitted: &Admitted) {
    let mut socket = Socket::new(stream, node.config.client_timeout.0);
    let mut after = After::Next;
    while after == After::Next && socket.input.await_more(node, admitted).await {
        if let Err(failure) = node.check_plain() {
            node.metrics.request(metrics::Operation::Unknown, Some(failure.code));
            after = refuse(&mut socket, Status::Error, &failure, None).await;
            break;
        }
        let received = socket.input.receive(transfer::decode_operation, OPERATION_TIMEOUT).await;
        after = match received {
            Ok(Operation::Read(request)) => read::read(node, &mut socket, request, admitted).await,
            Ok(Operation::Checksum(request)) => {
                read::checksum(node, &mut socket, request, admitted).await
            }
            Ok(Operation::Write(request)) => {
                let _active = (admitted.activity().begin_request(), node.streams.enter());
                Box::pin(write::write(node, &mut socket, request, peer)).await
            }
            // Accept the `Transfer` request without copying anything. A replacement datanode gets the block from its
            // predecessor when the pipeline is set up again.
            Ok(Operation::Transfer(_)) => respond(&mut socket, &success()).await,
            Ok(Operation::Unsupported(code)) => {
                let failure =
                    Failure::here(Code::BadRequest, format!("operation {code} is not supported"));
                node.metrics.request(metrics::Operation::Unknown, Some(failure.code));
                refuse(&mut socket, Status::ErrorUnsupported, &failure, None).await
            }
            Err(failure) => {
                debug!(peer, %failure, "invalid operation from a Hadoop client");
                node.metrics.request(metrics::Operation::Unknown, Some(failure.code));
                refuse(&mut socket, Status::Error, &failure, None).await
            }
        };
    }
    if after == After::Linger {
        socket.linger().await;
    }
}

/// Builds a success response. As in HDFS, it has an empty `first_bad_link`: Go's client rejects a response of fewer
/// than four bytes.
fn success() -> OperationResponse {
    OperationResponse { first_bad_link: Some(String::new()), ..OperationResponse::default() }
}

async fn respond(socket: &mut Socket, response: &OperationResponse) -> After {
    socket.output.put(response);
    if socket.output.flush().await.is_ok() { After::Next } else { After::Close }
}

async fn refuse(
    socket: &mut Socket,
    status: Status,
    failure: &Failure,
    first_bad_link: Option<String>,
) -> After {
    let (status, message) = (status.into(), Some(failure.message.clone()));
    let response =
        OperationResponse { status, message, first_bad_link, ..OperationResponse::default() };
    if respond(socket, &response).await == After::Next { After::Linger } else { After::Close }
}
