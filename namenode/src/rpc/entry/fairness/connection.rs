//! The user behind a TLS connection: for the share of connections, for closing it when the user is disabled, and for
//! slowing down a client that ignores refusals.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use doldam_runtime::net::{BoxReadHalf, BoxStream, BoxWriteHalf, ByteStream, split_with_lock};
use doldam_runtime::shares::{Holder, Share, Shares};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::{Sleep, sleep};

/// How long a connection is not read for each refused call.
const PAUSE_PER_REFUSAL: Duration = Duration::from_millis(20);
/// The longest pause. It is below the keepalive timeout.
const PAUSE_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
struct FirstUser {
    holder: Holder,
    /// `None` if the user is at the limit of connections.
    share: Option<Share>,
}

#[derive(Debug, Default)]
pub(crate) struct UserConnection {
    first: OnceLock<FirstUser>,
    /// Whether further users have called, as through a gateway. The connection stays charged to the first.
    is_shared: AtomicBool,
    refused: Notify,
    /// The refusals for which the connection has not paused yet.
    refusals: AtomicU32,
}

impl UserConnection {
    /// Records a call of `holder`. Returns false if the connection exceeds its first user's share.
    pub(super) fn join(&self, connections: &Shares, holder: &Holder) -> bool {
        let first = self.first.get_or_init(|| FirstUser {
            holder: holder.clone(),
            share: connections.try_take(holder, 1),
        });
        self.is_shared.fetch_or(first.holder != *holder, Ordering::Relaxed);
        if first.share.is_none() {
            self.refused.notify_one();
        }
        first.share.is_some()
    }

    /// Returns the name of the ordinary user who made all calls on this connection, if there is one.
    pub(crate) fn only_user(&self) -> Option<&str> {
        let first = self.first.get().filter(|_| !self.is_shared.load(Ordering::Relaxed))?;
        if let Holder::User(name) = &first.holder { Some(name) } else { None }
    }

    /// Resolves once the connection is found to exceed its user's share.
    pub(crate) async fn refused(&self) {
        self.refused.notified().await;
    }

    /// Stops reading for a moment after a refused call, unless that would also delay other users.
    pub(super) fn pause(&self) {
        if self.only_user().is_some() {
            self.refusals.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns `stream` with the pauses of this connection.
    pub(crate) fn pausing(self: &Arc<Self>, stream: BoxStream) -> BoxStream {
        Box::new(PausingStream { stream, connection: Arc::clone(self), pause: None })
    }
}

struct PausingStream {
    stream: BoxStream,
    connection: Arc<UserConnection>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl ByteStream for PausingStream {
    fn into_halves(self: Box<Self>) -> (BoxReadHalf, BoxWriteHalf) {
        split_with_lock(*self)
    }
}

impl AsyncRead for PausingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.pause.is_none() {
            let refusals = self.connection.refusals.swap(0, Ordering::Relaxed);
            self.pause = (refusals > 0)
                .then(|| Box::pin(sleep(PAUSE_MAX.min(PAUSE_PER_REFUSAL * refusals))));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for PausingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
