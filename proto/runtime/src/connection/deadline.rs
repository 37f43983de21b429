//! A timeout that costs nothing while the socket is ready.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep};

/// The timeout for one direction of a connection.
///
/// The timer is created on the first wait and then reused. If it fires for an earlier wait that has already ended, it
/// is reset to the current wait's deadline. So a busy connection resets the timer about once per timeout period instead
/// of twice per packet.
#[derive(Debug, Default)]
pub(super) struct Deadline {
    timer: Option<Pin<Box<Sleep>>>,
    waiting_since: Option<Instant>,
}

impl Deadline {
    /// Restarts the timeout. Call this when the peer makes progress or a new wait begins.
    pub(super) fn restart(&mut self) {
        self.waiting_since = None;
    }

    /// Polls the timeout while the socket is not ready. Returns `Ready` once the wait has lasted for `after`.
    pub(super) fn poll_elapsed(&mut self, cx: &mut Context<'_>, after: Duration) -> Poll<()> {
        let due = *self.waiting_since.get_or_insert_with(Instant::now) + after;
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(due)));
        if timer.deadline() > due {
            timer.as_mut().reset(due);
        }
        loop {
            ready!(timer.as_mut().poll(cx));
            if timer.deadline() >= due {
                return Poll::Ready(());
            }
            timer.as_mut().reset(due);
        }
    }
}
