//! gRPC over [`Net`]: servers and channels with the same keepalive, limits and trace ids everywhere.
//!
//! A partition swallows what is in flight without a word, so both sides ping: a dead peer is noticed within
//! [`KEEPALIVE_INTERVAL`] + [`KEEPALIVE_TIMEOUT`]. A deadline per call is the caller's: `set_timeout` of a
//! request only tells the server.
//!
//! tonic takes the limits on messages per generated client and service: call
//! `.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)` and `.max_encoding_message_size(..)` on each.

mod body;
mod channel;
mod coalescing;
#[cfg(feature = "server")]
mod server;

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::limits::GRPC_MESSAGE_BYTES_MAX;
use http::Uri;

pub use self::body::Answer;
pub use self::channel::Channel;
#[cfg(feature = "server")]
pub use self::server::{
    CONNECTIONS_MAX, Guarded, OtherProtocol, Peer, PortGuard, STREAMS_PER_CONNECTION_MAX, Service,
    serve, serve_shared,
};
use crate::net::Net;
#[cfg(feature = "server")]
pub use hyper::body::Incoming;

/// Time between two pings on a connection, idle or not.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Time a ping may take before the connection counts as dead.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest list of headers, in bytes.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// Flow-control window of one request: a page of a listing fits.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Flow-control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

const _: () = assert!(GRPC_MESSAGE_BYTES_MAX >= STREAM_WINDOW_BYTES as usize);

/// A channel to the server at `address` (`HOST:PORT`), connected at the first call and again after each loss.
///
/// # Errors
/// If `address` is none.
pub fn channel(
    net: Arc<dyn Net>,
    address: &str,
    connect_timeout: Duration,
) -> Result<Channel, BadAddress> {
    let uri = format!("http://{address}").parse::<Uri>().ok();
    let authority = uri.filter(names_host_and_port).and_then(|uri| uri.into_parts().authority);
    let server = authority.ok_or_else(|| BadAddress { address: address.to_owned() })?;
    Ok(Channel::new(net, server, connect_timeout))
}

/// And nothing else.
fn names_host_and_port(uri: &Uri) -> bool {
    let has_host = uri.host().is_some_and(|host| !host.is_empty());
    has_host && uri.port_u16().is_some() && uri.path_and_query().is_none_or(|rest| rest == "/")
}

/// Not an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid address {address:?}: expected HOST:PORT")]
pub struct BadAddress {
    /// As given.
    pub address: String,
}
