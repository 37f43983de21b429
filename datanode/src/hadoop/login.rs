//! The datanode's side of the [handshake] with which a Hadoop client logs in.

use std::time::Duration;

use doldam_hadoop::handshake::{self, Accepted, Request};
use doldam_hadoop::transfer::decode_message;
use doldam_hadoop::wire::handshake::Outcome;
use doldam_proto::wire::DatanodeLogin;
use tokio::time::timeout;
use tracing::debug;

use super::socket::Socket;
use crate::failure::{Code, Failure};
use crate::metrics::Operation;
use crate::node::Node;

/// The limit for the whole handshake.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Logs the client in and encrypts `socket`. Otherwise tries to send the reason, and returns `None`.
pub(super) async fn log_in(node: &Node, socket: &mut Socket, peer: &str) -> Option<DatanodeLogin> {
    let late = |_| {
        Err(Failure::here(Code::BadRequest, format!("the login is incomplete after {TIMEOUT:?}")))
    };
    let failure = match timeout(TIMEOUT, exchange(node, socket)).await.unwrap_or_else(late) {
        Ok(login) => return Some(login),
        Err(failure) => failure,
    };
    debug!(peer, %failure, "a Hadoop client cannot log in");
    node.metrics.request(Operation::Unknown, Some(failure.code));
    // After `UnknownKey`, the Java client fetches another key.
    let outcome =
        if failure.code == Code::Unauthorized { Outcome::UnknownKey } else { Outcome::Error };
    socket.output.put(&handshake::refusal(outcome, failure.message));
    _ = socket.output.send([&[], &[]], Duration::from_secs(1)).await; // The connection closes either way.
    None
}

async fn exchange(node: &Node, socket: &mut Socket) -> Result<DatanodeLogin, Failure> {
    socket.input.receive(handshake::decode_opening, TIMEOUT).await?;
    let nonce = node.seams.random.next_id();
    socket.output.put(&handshake::challenge(&nonce));
    socket.output.flush().await?;
    let request = Request::parse(&socket.input.receive(decode_message, TIMEOUT).await?)?;
    let Accepted { login, confirmation, input, output } =
        node.check_login(&request, &nonce).await?;
    socket.output.put(&confirmation);
    socket.output.flush().await?;
    socket.encrypt(input, output);
    Ok(login)
}
