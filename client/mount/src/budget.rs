//! The memory budget that all buffers of a mount share.
//!
//! No wait for memory can deadlock:
//!
//! - Reads that a program waits for have their own pool, and need nothing else to finish.
//! - Read-ahead never waits, and is discarded when a writer does.
//! - A writer releases its buffers before it waits, and when another writer does.
//! - What writers cannot release is limited to one half of the pool, and a wait to the other half.

mod writer;

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

pub(crate) use writer::BudgetedWriter;

use crate::read::groups::RecentGroups;

/// The bytes that one permit stands for.
const UNIT_BYTES: u64 = 4 << 10;
const BUDGET_BYTES_MIN: u64 = 16 << 20;
const BUDGET_BYTES_MAX: u64 = 1 << 40;

/// A handle to the budget. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Budget(Arc<Pools>);

#[derive(Debug)]
struct Pools {
    /// Memory for the reads that programs wait for.
    reads: Pool,
    /// Memory for writers and read-ahead.
    buffers: Pool,
    /// The part of `buffers` that read-ahead may use.
    read_ahead_share: Pool,
    /// The part of `buffers` that is not released on demand.
    pinned_share: Pool,
    /// The number of tasks that wait for `buffers`.
    waiters: watch::Sender<usize>,
    recent_groups: RecentGroups,
}

#[derive(Debug)]
struct Pool {
    bytes: u64,
    permits: Arc<Semaphore>,
}

impl Pool {
    fn new(bytes: u64) -> Self {
        let units = bytes / UNIT_BYTES;
        Self { bytes: units * UNIT_BYTES, permits: Arc::new(Semaphore::new(units as usize)) }
    }

    fn used(&self) -> u64 {
        self.bytes - self.permits.available_permits() as u64 * UNIT_BYTES
    }

    fn try_take(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_many_owned(units(bytes)).ok()
    }

    async fn take(&self, bytes: u64) -> Reservation {
        let taken = Arc::clone(&self.permits).acquire_many_owned(units(bytes.min(self.bytes)));
        Reservation { memory: taken.await.expect("a pool is never closed"), share: None }
    }
}

fn units(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX)
}

impl Budget {
    /// Creates a budget of `bytes`, or of 16 MiB if that is more.
    pub(crate) fn new(bytes: u64) -> Self {
        let bytes = bytes.clamp(BUDGET_BYTES_MIN, BUDGET_BYTES_MAX);
        let buffers = bytes - bytes / 8;
        Self(Arc::new(Pools {
            reads: Pool::new(bytes / 8),
            buffers: Pool::new(buffers),
            read_ahead_share: Pool::new(buffers / 2),
            pinned_share: Pool::new(buffers / 2),
            waiters: watch::Sender::new(0),
            recent_groups: RecentGroups::default(),
        }))
    }

    /// Returns the cache for small reads, whose size is fixed.
    pub(crate) fn recent_groups(&self) -> &RecentGroups {
        &self.0.recent_groups
    }

    /// Returns the number of reserved bytes.
    pub(crate) fn used(&self) -> u64 {
        self.0.reads.used() + self.0.buffers.used()
    }

    /// Reserves `bytes` if they are free. The holder must release them when the budget is
    /// [contended](Self::contended).
    pub(crate) fn try_reserve(&self, bytes: u64) -> Option<Reservation> {
        Some(Reservation { memory: self.0.buffers.try_take(bytes)?, share: None })
    }

    /// Like [`try_reserve`](Self::try_reserve), but waits in line, and for at most half of the pool. The caller must
    /// hold no other reservation, unless that is pinned. Cancel-safe.
    pub(crate) async fn reserve(&self, bytes: u64) -> Reservation {
        let bytes = bytes.min(self.0.buffers.bytes - self.0.pinned_share.bytes);
        if let Some(reservation) = self.try_reserve(bytes) {
            return reservation;
        }
        let _waiter = Waiter::join(&self.0.waiters);
        self.0.buffers.take(bytes).await
    }

    /// Like [`try_reserve`](Self::try_reserve), within the share of read-ahead.
    pub(crate) fn try_reserve_read_ahead(&self, bytes: u64) -> Option<Reservation> {
        let share = Some(self.0.read_ahead_share.try_take(bytes)?);
        Some(Reservation { memory: self.0.buffers.try_take(bytes)?, share })
    }

    /// Reserves memory for the duration of one read. Waits only for other such reads. Cancel-safe.
    pub(crate) async fn reserve_read(&self, bytes: u64) -> Reservation {
        self.0.reads.take(bytes).await
    }

    /// Moves up to `bytes` of `from` to a reservation that need not be released on demand, unless too much is pinned.
    fn pin(&self, from: &mut Reservation, bytes: u64) -> Option<Reservation> {
        let share = self.0.pinned_share.try_take(bytes.min(from.bytes()))?;
        Some(Reservation { memory: from.memory.split(share.num_permits())?, share: Some(share) })
    }

    /// Resolves when a call of [`reserve`](Self::reserve) is waiting. Cancel-safe.
    pub(crate) async fn contended(&self) {
        let mut waiters = self.0.waiters.subscribe();
        _ = waiters.wait_for(|count| *count > 0).await; // The sender outlives this call.
    }
}

/// Counts a task as waiting until it is dropped.
struct Waiter<'a>(&'a watch::Sender<usize>);

impl<'a> Waiter<'a> {
    fn join(waiters: &'a watch::Sender<usize>) -> Self {
        waiters.send_modify(|count| *count += 1);
        Self(waiters)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// A part of the budget, which is released when this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    memory: OwnedSemaphorePermit,
    share: Option<OwnedSemaphorePermit>,
}

impl Reservation {
    pub(crate) fn bytes(&self) -> u64 {
        self.memory.num_permits() as u64 * UNIT_BYTES
    }

    /// Adds a reservation of the same kind.
    pub(crate) fn merge(&mut self, other: Self) {
        self.memory.merge(other.memory);
        if let (Some(share), Some(more)) = (&mut self.share, other.share) {
            share.merge(more);
        }
    }
}

#[cfg(test)]
mod tests;
