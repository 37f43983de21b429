//! Errors of block stream connections. Each error names the peer.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::frame::FrameError;

/// A failure of a block stream. The connection cannot be used afterwards.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The connection could not be established, for example because it was refused or the peer is unreachable.
    #[error("cannot connect to {peer}")]
    Connect {
        /// The peer's address.
        peer: Arc<str>,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The peer made no progress within the timeout.
    #[error("{peer} did not respond within {after:?} ({during})")]
    TimedOut {
        /// The peer's address.
        peer: Arc<str>,
        /// The operation that timed out.
        during: &'static str,
        /// The timeout that expired.
        after: Duration,
    },
    /// The peer closed the connection in the middle of a request or response.
    #[error("{peer} closed the connection ({during})")]
    Closed {
        /// The peer's address.
        peer: Arc<str>,
        /// The operation that was interrupted.
        during: &'static str,
    },
    /// A read or write on the connection failed.
    #[error("the connection to {peer} failed ({during})")]
    Io {
        /// The peer's address.
        peer: Arc<str>,
        /// The operation that failed.
        during: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The peer violated the protocol or belongs to another cluster.
    #[error("protocol error with {peer} ({during})")]
    Protocol {
        /// The peer's address.
        peer: Arc<str>,
        /// The operation during which the violation was detected.
        during: &'static str,
        /// The protocol violation.
        source: FrameError,
    },
    /// An earlier call on this connection failed or was cancelled halfway.
    #[error("the connection to {peer} was abandoned in the middle of an exchange")]
    Unusable {
        /// The peer's address.
        peer: Arc<str>,
    },
}

impl StreamError {
    /// Returns the peer's address as `HOST:PORT`.
    pub fn peer(&self) -> &str {
        match self {
            Self::Connect { peer, .. }
            | Self::TimedOut { peer, .. }
            | Self::Closed { peer, .. }
            | Self::Io { peer, .. }
            | Self::Protocol { peer, .. }
            | Self::Unusable { peer } => peer,
        }
    }

    /// Returns whether the peer violated the protocol or belongs to another cluster. Retrying does not help in that
    /// case.
    pub fn is_protocol(&self) -> bool {
        matches!(self, Self::Protocol { .. })
    }

    /// Returns whether this process had no free file descriptor for the connection. The peer is then not at fault.
    pub fn is_out_of_descriptors(&self) -> bool {
        matches!(self, Self::Connect { source, .. } if crate::descriptors::is_exhausted(source))
    }

    /// Returns whether the peer refused the connection because of its connection limit. A retry may succeed after a
    /// pause.
    pub fn is_peer_busy(&self) -> bool {
        matches!(self, Self::Connect { source, .. } if source.kind() == io::ErrorKind::ResourceBusy)
    }

    /// Returns whether this error could mean that the peer had closed the connection before we used it.
    pub(crate) fn is_disconnect(&self) -> bool {
        matches!(self, Self::Closed { .. } | Self::Io { .. })
    }
}
