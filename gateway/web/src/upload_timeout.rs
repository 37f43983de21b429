//! Times out an upload that stops making progress. The upload's total duration is not limited.

use std::time::Duration;

use tokio::time::{Instant, timeout};

/// The total time that the file API waits for a client to send each [`PIECE_BYTES`] of an upload.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
const PIECE_BYTES: usize = 64 << 10;

/// The error for an upload that is sent too slowly.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooSlow;

/// Tracks the time that a client has left to send the next 64 KiB of its upload.
#[derive(Debug)]
pub(crate) struct UploadTimeout {
    per_piece: Duration,
    left: Duration,
    received: usize,
}

impl UploadTimeout {
    /// Creates a timeout that allows `per_piece` for each 64 KiB.
    pub(crate) fn new(per_piece: Duration) -> Self {
        Self { per_piece, left: per_piece, received: 0 }
    }

    /// Waits for `next`, or fails when the client's remaining time runs out. Time between calls is spent by the server,
    /// and does not count.
    pub(crate) async fn wait<T>(&mut self, next: impl Future<Output = T>) -> Result<T, TooSlow> {
        let started = Instant::now();
        let item = timeout(self.left, next).await.map_err(|_elapsed| TooSlow)?;
        self.left = self.left.saturating_sub(started.elapsed());
        Ok(item)
    }

    /// Records received bytes, and resets the timeout once a whole piece has arrived.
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
            sleep(2 * TIMEOUT).await; // Time spent by the server does not count against the client.
        }
        for _ in 0..9 {
            trickle.wait(sleep(TIMEOUT / 10)).await.unwrap();
            trickle.received(1);
        }
        assert_eq!(trickle.wait(sleep(TIMEOUT / 5)).await, Err(TooSlow));
    }
}
