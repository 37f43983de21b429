//! The state shared by all parts of a running datanode.

pub(crate) mod security;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use doldam_runtime::Seams;
use doldam_runtime::shares::Shares;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use self::security::Security;
use crate::blocks::disk_keys::DiskKeys;
use crate::blocks::store::BlockStore;
use crate::blocks::volume::Volume;
use crate::buffers::BufferPool;
use crate::config::DatanodeConfig;
use crate::degraded_reads::DegradedReads;
use crate::descriptor_limits::DescriptorLimits;
use crate::engine::crc_cache::CrcCache;
use crate::engine::peer_delays::PeerDelays;
use crate::membership::Membership;
use crate::metrics::Metrics;
use crate::slots::StreamSlots;

/// How long a client counts as active after its last request, in milliseconds. A client that reads small ranges, or
/// reads consecutive blocks from different datanodes, is between requests most of the time.
const CLIENT_LINGER_MS: u64 = 500;

/// A running datanode.
pub(crate) struct Node {
    /// The datanode's settings.
    pub(crate) config: DatanodeConfig,
    /// The interfaces to the clock, randomness, disk and network.
    pub(crate) seams: Seams,
    /// The replica storage.
    pub(crate) store: Arc<BlockStore>,
    /// The Prometheus metrics.
    pub(crate) metrics: Metrics,
    /// Reusable buffers for block streams.
    pub(crate) buffers: BufferPool,
    /// Limits that follow from the limit on open files.
    pub(crate) limits: DescriptorLimits,
    /// Counts the active block streams, and limits their memory.
    pub(crate) streams: StreamSlots,
    /// The connections on which authenticated users have a request in progress.
    pub(crate) user_connections: Shares,
    /// The limits and the cache of the reads that are served by rebuilding a block.
    pub(crate) degraded_reads: DegradedReads,
    /// The CRCs of groups that were verified for Hadoop readers.
    pub(crate) crcs: Mutex<CrcCache>,
    /// The waits for other datanodes that the next heartbeat reports.
    pub(crate) peer_delays: Mutex<PeerDelays>,
    /// Counts the block streams that are re-replication copies.
    pub(crate) repairs: Repairs,
    /// The uptime, in milliseconds, until which the most recent client counts as active.
    pub(crate) clients_until_ms: AtomicU64,
    /// The datanode's identity, cluster and registration state.
    pub(crate) membership: Membership,
    /// The datanode's certificate and block token keys.
    pub(crate) security: Security,
    /// The keys that unlock encrypted data directories.
    pub(crate) disk_keys: Arc<DiskKeys>,
    /// Held while the metadata backups in the data directories are listed or changed.
    pub(crate) backup_lock: Arc<tokio::sync::Mutex<()>>,
    /// Cancelled when the datanode must stop.
    pub(crate) stopping: CancellationToken,
}

impl Node {
    /// Runs `work` for each data directory, including those that are added later. A directory's work is dropped when it
    /// has been drained. Returns once the server is stopping and all work has ended.
    pub(crate) async fn for_each_volume<F: Future<Output = ()>>(
        self: &Arc<Self>,
        work: impl Fn(Arc<Self>, Arc<Volume>) -> F,
    ) {
        let (mut running, mut started) = (FuturesUnordered::new(), 0);
        loop {
            let added = self.store.disks.added.notified();
            for volume in self.store.disks.all().skip(started) {
                let released = volume.service.released.clone();
                running.push(
                    released.run_until_cancelled_owned(work(Arc::clone(self), Arc::clone(volume))),
                );
                started += 1;
            }
            tokio::select! {
                biased;
                Some(_) = running.next() => {}
                () = added => {}
                () = self.stopping.cancelled() => break,
            }
        }
        running.count().await;
    }

    /// Returns the number of blocks being written, read or copied.
    pub(crate) fn active_streams(&self) -> usize {
        self.streams.active()
    }

    /// Returns the number of active streams that serve clients, which excludes re-replication.
    fn foreground_streams(&self) -> usize {
        let repairs = self.repairs.sending() + self.repairs.receiving();
        self.active_streams().saturating_sub(repairs)
    }

    /// Records the end of a client request, so that clients count as active for `CLIENT_LINGER_MS` more.
    pub(crate) fn served_client(&self) {
        self.clients_until_ms.store(self.uptime_ms() + CLIENT_LINGER_MS, Ordering::Relaxed);
    }

    /// Returns whether clients are active, in which case re-replication and the scrubber slow down.
    pub(crate) fn has_clients(&self) -> bool {
        self.foreground_streams() > 0
            || self.uptime_ms() < self.clients_until_ms.load(Ordering::Relaxed)
    }

    fn uptime_ms(&self) -> u64 {
        self.seams.clock.now().as_millis() as u64
    }
}

/// Counts the re-replication copies that are being sent and received.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    sending: AtomicUsize,
    receiving: AtomicUsize,
}

impl Repairs {
    /// Returns the number of copies being sent.
    pub(crate) fn sending(&self) -> usize {
        self.sending.load(Ordering::Relaxed)
    }

    /// Returns the number of copies being received.
    pub(crate) fn receiving(&self) -> usize {
        self.receiving.load(Ordering::Relaxed)
    }

    /// Counts an outgoing copy until the returned guard is dropped.
    pub(crate) fn send(&self) -> RepairGuard<'_> {
        RepairGuard::enter(&self.sending)
    }

    /// Counts an incoming copy until the returned guard is dropped.
    pub(crate) fn receive(&self) -> RepairGuard<'_> {
        RepairGuard::enter(&self.receiving)
    }
}

/// A guard that counts a re-replication copy as in progress.
#[derive(Debug)]
pub(crate) struct RepairGuard<'a> {
    count: &'a AtomicUsize,
}

impl<'a> RepairGuard<'a> {
    fn enter(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self { count }
    }
}

impl Drop for RepairGuard<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::convert::block_stream::{BlockOperation, ExpectedBlock, WriteBlock};
    use doldam_proto::digest::ChainingValue;
    use doldam_proto::file::Durability;

    use crate::testing::cluster::{TestNode, key, request, write_request};

    #[tokio::test]
    async fn repair_copies_do_not_count_as_foreground_streams() {
        let node = TestNode::start(1).await;
        let expected =
            ExpectedBlock { length: 100, chaining_value: ChainingValue([1; 32]), is_shared: false };
        let mut open = Vec::new();
        for (block, repair, foreground) in [(1, Some(expected), 0), (2, None, 1)] {
            let write = write_request(key(block), &[&node], Durability::All);
            let write = BlockOperation::Write(WriteBlock { repair, ..write });
            let mut connection = node.connect().await;
            connection.send_message(&request(write)).await.unwrap();
            open.push(connection);
            let streams = open.len();
            node.until(|node| {
                let (all, others) = (node.node.active_streams(), node.node.foreground_streams());
                (all, others) == (streams, foreground)
            })
            .await;
        }
        drop(open);
        node.until(|node| node.node.active_streams() == 0).await;
        assert_eq!(node.node.foreground_streams(), 0);
    }
}
