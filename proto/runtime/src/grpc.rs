//! gRPC servers and channels over [`Net`], with uniform keepalive settings, limits and trace ids.
//!
//! A network partition drops packets silently, so both sides send pings. A dead peer is detected within
//! [`KEEPALIVE_INTERVAL`] + [`KEEPALIVE_TIMEOUT`]. The caller must enforce each call's timeout itself, because a
//! request's `set_timeout` only informs the server.
//!
//! tonic sets message size limits per generated client and service. Call
//! `.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)` and `.max_encoding_message_size(..)` on each.

mod body;
mod channel;
mod coalescing;
#[cfg(feature = "server")]
pub mod metered;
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
    SharedPort, refuse, serve,
};
use crate::net::Net;
#[cfg(feature = "server")]
pub use hyper::body::Incoming;

/// The time between keepalive pings on a connection, whether or not it is idle.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait for a ping's response before the connection is considered dead.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum total size of the HTTP/2 headers of a request or response, in bytes.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// The HTTP/2 flow-control window of one request. It is large enough for one page of a directory listing.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The HTTP/2 flow-control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

const _: () = assert!(GRPC_MESSAGE_BYTES_MAX >= STREAM_WINDOW_BYTES as usize);

/// Creates a channel to the server at `address` (`HOST:PORT`). It connects on the first call, and reconnects after the
/// connection is lost.
///
/// # Errors
/// Fails if `address` is not of the form `HOST:PORT`.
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

/// Returns whether `uri` has a host and a port, and no path or query.
fn names_host_and_port(uri: &Uri) -> bool {
    let has_host = uri.host().is_some_and(|host| !host.is_empty());
    has_host && uri.port_u16().is_some() && uri.path_and_query().is_none_or(|rest| rest == "/")
}

/// The error for an address that is not of the form `HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid address {address:?}: expected HOST:PORT")]
pub struct BadAddress {
    /// The invalid address.
    pub address: String,
}
