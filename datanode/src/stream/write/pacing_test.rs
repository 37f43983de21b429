//! Tests large writes that share a disk with small synced ones. Time is virtual.

use std::time::Duration;

use doldam_proto::file::Durability;
use doldam_proto::frame::header::{FrameHeader, HEADER_BYTES};
use doldam_proto::wire;
use doldam_runtime::config::ByteSize;

use crate::failure::Code;
use crate::testing::cluster::{TestNode, frames, key, send_write, write_request};
use crate::testing::virtual_time::VirtualNet;
use crate::testing::{Operation, bytes};

const MIB: usize = 1 << 20;
const GROUP: usize = 64 << 10;
/// The syncs that finalize a replica.
const PUBLISH_SYNCS: u64 = 3;

/// A datanode that writes the first frame of a block through the cache, and the others directly.
struct Setup {
    net: VirtualNet,
    node: TestNode,
}

impl Setup {
    async fn start() -> Self {
        let net = VirtualNet::default();
        let after = ByteSize(MIB as u64);
        let node = net.start(1, Duration::ZERO, |config| config.direct_io_after = after).await;
        Self { net, node }
    }

    /// Writes and verifies a block, and returns how many syncs that took.
    async fn send(&self, id: u64, frames: &[Vec<u8>]) -> Result<u64, wire::BlockFailure> {
        let before = self.node.disk.syncs();
        let write = write_request(key(id), &[&self.node], Durability::All);
        let mut connection = self.net.connect(&self.node).await;
        send_write(&mut connection, write, frames).await.1?;
        self.node.store.replicas.verify(key(id), None).unwrap();
        Ok(self.node.disk.syncs() - before)
    }

    async fn put(&self, id: u64, length: usize) -> Result<u64, wire::BlockFailure> {
        self.send(id, &frames(0, &bytes(length), MIB)).await
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_is_synced_in_steps_only_while_small_files_are_written() {
    let setup = Setup::start().await;
    setup.put(1, 4096).await.unwrap();
    assert_eq!(setup.put(2, 3 * MIB).await.unwrap(), 1 + PUBLISH_SYNCS);
    setup.put(3, 4096).await.unwrap();
    assert_eq!(setup.put(4, 3 * MIB).await.unwrap(), 12 + PUBLISH_SYNCS);
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(setup.put(5, 3 * MIB).await.unwrap(), 1 + PUBLISH_SYNCS);
    assert_eq!(setup.node.disk.direct_write_bytes(), 6 * MIB as u64);
}

#[tokio::test(start_paused = true)]
async fn the_syncs_of_a_log_pace_an_upload() {
    let setup = Setup::start().await;
    let mut log = frames(0, &bytes(5 * GROUP), GROUP);
    for (index, frame) in log[..2].iter_mut().enumerate() {
        let header = FrameHeader::data((index * GROUP) as u64, GROUP, false);
        frame[..HEADER_BYTES].copy_from_slice(&FrameHeader { sync: true, ..header }.encode());
    }
    setup.send(1, &log).await.unwrap();
    assert_eq!(setup.put(2, MIB).await.unwrap(), 4 + PUBLISH_SYNCS);
}

#[tokio::test(start_paused = true)]
async fn a_failed_sync_of_a_step_fails_the_write_and_every_later_sync() {
    let setup = Setup::start().await;
    let node = &setup.node;
    setup.put(1, 4096).await.unwrap();
    setup.put(2, 4096).await.unwrap();
    // Unlike an I/O error, a full disk does not fail the data directory.
    node.disk.fail_after(5, Operation::Sync, ".data", 28);
    assert_eq!(setup.put(3, 2 * MIB).await.unwrap_err().code(), Code::NoSpace);
    node.disk.heal();
    assert_eq!(node.left(key(3)), Some(MIB as u64));
    let file = node.store.map.lock().open.get(key(3)).cloned().unwrap();
    assert!(file.is_doubtful() && file.sync().is_err());
}
