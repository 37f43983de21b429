//! Lets a test inject a fault once a transfer has reached a given byte count.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use doldam_client::{PutOptions, WriteOptions};
use tokio::sync::Notify;

/// Notifies a test when a transfer has reached a given byte count.
#[derive(Debug, Default)]
pub struct Midway {
    bytes: AtomicU64,
    reached: Notify,
}

impl Midway {
    /// Returns a progress callback for the transfer. [`reached`](Self::reached) returns once the callback has counted
    /// `at_bytes`.
    pub fn progress(self: &Arc<Self>, at_bytes: u64) -> doldam_client::Progress {
        let midway = Arc::clone(self);
        Arc::new(move |more| {
            let before = midway.bytes.fetch_add(more, Ordering::Relaxed);
            if before < at_bytes && before + more >= at_bytes {
                midway.reached.notify_one();
            }
        })
    }

    /// Waits until the transfer has reached the byte count that was passed to `progress`.
    pub async fn reached(&self) {
        self.reached.notified().await;
    }

    /// Returns the number of bytes transferred so far.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// Returns options for an upload that uses a block size of `block_bytes` and reports to `progress`.
pub fn put_options(block_bytes: u64, progress: doldam_client::Progress) -> PutOptions {
    let create = WriteOptions { block_bytes: Some(block_bytes), ..WriteOptions::default() };
    PutOptions { create, progress: Some(progress), ..PutOptions::default() }
}
