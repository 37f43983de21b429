//! Bounds the memory of block streams. A *slot* is the right to hold one full-size frame buffer.
//!
//! There are `streams_max` shared slots, handed out in order of arrival.
//!
//! * A write holds a slot for each frame until it is written, so an idle writer holds none.
//! * A stream holds more than one frame only while most slots are free.
//! * A write keeps its slot while it forwards the frame, for which the next datanode needs a slot too. Two datanodes
//!   that forward to each other could therefore deadlock. To prevent that, one slot is reserved for writes with no
//!   downstream datanode, one for writes with one, and so on. The holder of a reserved slot waits only for a write with
//!   fewer downstream datanodes, so the wait always ends.
//! * A read holds a slot until it ends, even if the reader pauses. So reads get at most half of the shared slots.
//!   A read without a slot does not wait: it sends small frames.
//! * A client can stall in the middle of a frame. So on a secured cluster, each user gets only a share of the reads'
//!   half of the slots, and a share of the other half for writes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use doldam_proto::limits::REPLICATION_MAX;
use doldam_runtime::shares::{Holder, Share, Shares};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::failure::{Code, Failure};
use crate::config::DatanodeConfig;

/// Maximum wait for a memory slot. It must end before the sender times out, or the sender would exclude this datanode.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Counts a datanode's active block streams, and hands out the slots that limit their frame buffers.
#[derive(Debug)]
pub(crate) struct StreamSlots {
    active: AtomicUsize,
    shared: Semaphore,
    reads: Semaphore,
    user_reads: Shares,
    user_writes: Shares,
    /// The reserved memory slots that prevent deadlock between pipelines. A write may use the one whose index is its
    /// number of downstream datanodes.
    reserved: Vec<Semaphore>,
    limit: usize,
    wait: Duration,
}

/// A permit to hold one frame buffer, released when dropped.
#[derive(Debug)]
pub(crate) struct Slot<'a> {
    _permit: SemaphorePermit<'a>,
    _share: Option<Share>,
}

impl<'a> Slot<'a> {
    fn new(permit: SemaphorePermit<'a>, share: Option<Share>) -> Self {
        Self { _permit: permit, _share: share }
    }
}

impl StreamSlots {
    /// Creates the slots, `streams_max` of which are shared.
    pub(crate) fn new(config: &DatanodeConfig) -> Self {
        let limit = config.streams_max.min(Semaphore::MAX_PERMITS);
        Self {
            active: AtomicUsize::new(0),
            shared: Semaphore::new(limit),
            reads: Semaphore::new(limit / 2),
            user_reads: Shares::new(limit / 2),
            user_writes: Shares::new(limit.div_ceil(2)),
            reserved: (0..=REPLICATION_MAX).map(|_| Semaphore::new(1)).collect(),
            limit,
            wait: WAIT_MAX.min(config.downstream_timeout.0 / 4),
        }
    }

    /// Counts a stream as active until the guard is dropped, whether or not it holds a slot.
    pub(crate) fn enter(&self) -> ActiveStream<'_> {
        self.active.fetch_add(1, Ordering::Relaxed);
        ActiveStream(self)
    }

    /// Returns the number of blocks being written, read or copied.
    pub(crate) fn active(&self) -> usize {
        self.active.load(Ordering::Relaxed)
    }

    /// Waits for a memory slot for one frame of a write that has `downstream` more datanodes. Cancel-safe.
    ///
    /// # Errors
    /// Fails with `Busy` if no slot becomes free in time.
    pub(crate) async fn for_write(
        &self,
        downstream: usize,
        user: Option<&Holder>,
    ) -> Result<Slot<'_>, Failure> {
        if user.is_none()
            && let Ok(permit) = self.shared.try_acquire()
        {
            return Ok(Slot::new(permit, None));
        }
        let reserved = &self.reserved[downstream.min(self.reserved.len() - 1)];
        tokio::select! {
            biased;
            slot = self.for_compose(user) => slot,
            Ok(permit) = reserved.acquire() => Ok(Slot::new(permit, None)),
        }
    }

    /// Waits for a shared memory slot, as for composing a block. Cancel-safe.
    ///
    /// # Errors
    /// Fails with `Busy` if no slot becomes free in time.
    pub(crate) async fn for_compose(&self, user: Option<&Holder>) -> Result<Slot<'_>, Failure> {
        let acquire = async {
            let share = match user {
                Some(user) => Some(self.user_writes.take(user, 1).await),
                None => None,
            };
            Some(Slot::new(self.shared.acquire().await.ok()?, share))
        };
        tokio::time::timeout(self.wait, acquire).await.ok().flatten().ok_or_else(|| {
            let message = format!("{} streams are already moving data (streams_max)", self.limit);
            Failure::here(Code::Busy, message)
        })
    }

    /// Returns a memory slot for a read, if one is free.
    pub(crate) fn for_read(&self, user: Option<&Holder>) -> Option<[Slot<'_>; 2]> {
        let share = match user {
            Some(user) => Some(self.user_reads.try_take(user, 1)?),
            None => None,
        };
        Some([
            Slot::new(self.reads.try_acquire().ok()?, share),
            Slot::new(self.shared.try_acquire().ok()?, None),
        ])
    }

    /// Whether streams may hold more than one frame in memory, which they may while less than a quarter of the memory
    /// slots are in use.
    pub(crate) fn has_spare(&self) -> bool {
        self.shared.available_permits() > self.limit - self.limit / 4
    }

    /// Returns a memory slot for a read-ahead frame, if most slots are free.
    pub(crate) fn for_read_ahead(&self) -> Option<[Slot<'_>; 2]> {
        self.has_spare().then(|| self.for_read(None))?
    }
}

/// A guard that counts a block stream as active until it is dropped.
#[derive(Debug)]
pub(crate) struct ActiveStream<'a>(&'a StreamSlots);

impl Drop for ActiveStream<'_> {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
