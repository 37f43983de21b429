//! Limits the combined rate of several transfers.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::client::{Client, Inner};

/// How much unused time a transfer may make up for.
const CREDIT_MAX: Duration = Duration::from_millis(100);

/// A rate that all clones of this value share.
#[derive(Debug, Clone)]
pub struct BandwidthLimit {
    bytes_per_sec: u64,
    /// When the bytes that were granted so far have used up their time.
    granted_until: Arc<Mutex<Instant>>,
}

impl BandwidthLimit {
    /// The lowest rate. Data moves in units of 64 KiB, and a pipeline that waits much longer for one times out.
    pub const BYTES_PER_SEC_MIN: u64 = 16 << 10;

    /// Returns `None` if the rate is below [`BYTES_PER_SEC_MIN`](Self::BYTES_PER_SEC_MIN).
    pub fn new(bytes_per_sec: u64) -> Option<Self> {
        let granted_until = Arc::new(Mutex::new(Instant::now()));
        (bytes_per_sec >= Self::BYTES_PER_SEC_MIN).then_some(Self { bytes_per_sec, granted_until })
    }

    /// Returns how many blocks can be transferred concurrently, if each is to move several times per second.
    pub fn streams_max(&self) -> usize {
        (self.bytes_per_sec / self.step_bytes() / 4).max(1) as usize
    }

    /// Waits until `bytes` more may be transferred. They count even if the future is dropped.
    pub async fn wait(&self, bytes: u64) {
        let until = {
            let (mut granted, now) = (self.granted_until.lock(), Instant::now());
            let start = (*granted).max(now.checked_sub(CREDIT_MAX).unwrap_or(now));
            *granted = start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_sec as f64);
            *granted
        };
        sleep_until(until).await;
    }

    /// The bytes that a transfer requests at a time.
    pub(crate) fn step_bytes(&self) -> u64 {
        (self.bytes_per_sec / 64).next_multiple_of(GROUP_BYTES).min(FRAME_PAYLOAD_BYTES as u64)
    }
}

impl Client {
    /// Returns a client whose uploads and downloads of local files obey `limit`. Keep the number of concurrent blocks
    /// within [`BandwidthLimit::streams_max`]. To limit a stream, call [`BandwidthLimit::wait`] for each chunk.
    #[must_use]
    pub fn with_bandwidth_limit(&self, limit: BandwidthLimit) -> Self {
        let mut inner = Inner::clone(&self.inner);
        inner.streams.bandwidth = Some(limit);
        Self { inner: Arc::new(inner) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clones_share_the_rate_and_idle_time_earns_little_credit() {
        let (limit, start) = (BandwidthLimit::new(1 << 20).unwrap(), Instant::now());
        let other = limit.clone();
        tokio::join!(limit.wait(1 << 20), other.wait(2 << 20));
        assert_eq!(start.elapsed(), Duration::from_secs(3));
        tokio::time::advance(Duration::from_secs(10)).await;
        limit.wait(1 << 20).await;
        assert_eq!(start.elapsed() + CREDIT_MAX, Duration::from_secs(14));
    }
}
