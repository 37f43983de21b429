//! Times out an upload that stops making progress, however long it is.

use std::time::Duration;

use tokio::time::{Instant, timeout};

/// How long the file API waits for a sender, in all, for each [`PIECE_BYTES`].
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
const PIECE_BYTES: usize = 64 << 10;

/// Somebody sends too little.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooSlow;

/// The time that one sender has left.
#[derive(Debug)]
pub(crate) struct UploadTimeout {
    per_piece: Duration,
    left: Duration,
    received: usize,
}

impl UploadTimeout {
    /// At the start of a transfer.
    pub(crate) fn new(per_piece: Duration) -> Self {
        Self { per_piece, left: per_piece, received: 0 }
    }

    /// Waits for `next`. Time that passes between two calls is not the sender's fault.
    pub(crate) async fn wait<T>(&mut self, next: impl Future<Output = T>) -> Result<T, TooSlow> {
        let started = Instant::now();
        let item = timeout(self.left, next).await.map_err(|_elapsed| TooSlow)?;
        self.left = self.left.saturating_sub(started.elapsed());
        Ok(item)
    }

    /// So much has come.
    pub(crate) fn received(&mut self, bytes: usize) {
        self.received += bytes;
        if self.received >= PIECE_BYTES {
            *self = Self::new(self.per_piece);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_sender_may_take_hours_and_one_that_trickles_may_not() {
        let (mut slow, mut trickle) = (UploadTimeout::new(TIMEOUT), UploadTimeout::new(TIMEOUT));
        for _ in 0..1000 {
            slow.wait(sleep(TIMEOUT * 9 / 10)).await.unwrap();
            slow.received(PIECE_BYTES);
            sleep(2 * TIMEOUT).await; // Ours to answer for.
        }
        for _ in 0..9 {
            trickle.wait(sleep(TIMEOUT / 10)).await.unwrap();
            trickle.received(1);
        }
        assert_eq!(trickle.wait(sleep(TIMEOUT / 5)).await, Err(TooSlow));
    }
}
