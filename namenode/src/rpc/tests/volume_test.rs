//! End-to-end tests of what follows from the status of data directories: little free space, and denied access.

use doldam_proto::FsError;
use doldam_proto::wire::{self, replica_event};

use super::fake_datanode::FakeDatanode;
use super::{Server, answer, report_of};

#[tokio::test]
async fn a_small_file_is_placed_on_a_datanode_without_space_for_a_whole_block() {
    const AVAILABLE: u64 = 1 << 20;
    let server = Server::start().await;
    let mut node = FakeDatanode::join(&server, 1).await;
    let mut message = node.message();
    message.volumes[0].available = AVAILABLE;
    node.send(message).await;
    server.until("it is nearly full", |it| report_of(it, node.id).available == AVAILABLE).await;
    let create = async |path: &str, expected_bytes| {
        let request = wire::CreateRequest { expected_bytes, ..server.create_request(1, path) };
        answer(server.client().create(request).await)
    };
    let large = create("/large", 2 * AVAILABLE).await;
    assert!(matches!(large, Err(FsError::NoDatanodes { .. })), "{large:?}");
    for (path, length) in [("/known", 500_000), ("/unknown", 0), ("/another", 0), ("/tiny", 1)] {
        let created = create(path, length).await.unwrap();
        assert_eq!((created.first.unwrap().targets.len(), created.block_bytes), (1, 128 << 20));
    }
    server.stop().await;
}

#[tokio::test]
async fn fsck_says_why_a_last_replica_is_inaccessible() {
    let server = Server::start().await;
    let mut node = FakeDatanode::join(&server, 1).await;
    let created = server.create("/f").await;
    let block = created.first.as_ref().unwrap().block_id;
    node.stored(block).await;
    server.complete(&created, &[node.id]).await;
    node.tell(replica_event::Kind::Dropped, block).await;
    let mut message = node.message();
    "run chown".clone_into(&mut message.volumes[0].denial);
    node.send(message).await;
    let is_told = |it: &wire::ReportResponse| {
        it.missing == 1 && !report_of(it, node.id).disks[0].denial.is_empty()
    };
    server.until("the block is missing", is_told).await;
    let files = server.fsck(true).await;
    assert!(matches!(&files[0].denials[..], [it] if it.ends_with(": run chown")), "{files:?}");
    server.stop().await;
}
