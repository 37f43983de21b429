//! Tests of a namenode that starts with a stripe that is not sealed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::erasure::Scheme;
use doldam_proto::id::{BlockId, InodeId};
use doldam_proto::wire;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::erasure_command::Change as Step;
use doldam_runtime::Seams;
use doldam_runtime::tasks::BackgroundTasks;
use prometheus_client::registry::Registry;

use super::fake_datanode::FakeDatanode;
use super::{Server, TIMEOUT};
use crate::driver::{Driver, DriverOptions, RequestContext};
use crate::engine::namespace::erasure::adopt::unsealed;
use crate::engine::namespace::erasure::tests::{set_policy, step};
use crate::engine::namespace::testing::world::{
    BLOCK, allocate, allocated, commit, complete, create, created, mkdir,
};
use crate::engine::namespace::view::{self, ReservedIdRanges};
use crate::metrics::Metrics;

/// Opens the metadata of a stopped server, so that no repair planner changes it.
async fn open(dir: &Path) -> (Driver, BackgroundTasks) {
    let mut options = DriverOptions::new(dir.join("namenode"));
    options.journal.segment_bytes = 5 << 20;
    let tasks = BackgroundTasks::default();
    let metrics = Arc::new(Metrics::register(&mut Registry::default()));
    let driver = Driver::start(options, Seams::system(), &tasks, metrics).await.unwrap();
    (driver, tasks)
}

/// Returns a stripe with committed parity, whose first block has only corrupt replicas.
async fn damaged_stripe(driver: &Driver) -> InodeId {
    let ask = async |sequence: u64, change: Change| {
        let request = wire::RequestId {
            client_id: vec![1; 16].into(),
            sequence,
            answered_below: 0,
            ignores_quotas: false,
            fence: None,
        };
        let caller = wire::Caller { superuser: true, ..wire::Caller::default() };
        driver.propose(Some(RequestContext { request, caller }), change).await.unwrap()
    };
    ask(1, mkdir("/d", false)).await;
    ask(2, set_policy("/d", Some(Scheme::Rs22), wire::ErasurePolicy::default())).await;
    let wire::CreateOutcome { inode_id, block_id, .. } = created(ask(3, create("/d/f")).await);
    let second = allocated(ask(4, allocate(inode_id, 1)).await).block_id;
    let commits = vec![commit(block_id, 0, BLOCK, &[1, 2]), commit(second, 1, BLOCK, &[1, 2])];
    ask(5, complete(inode_id, 2 * BLOCK, commits)).await;
    let begin = wire::BeginStripe {
        blocks: vec![block_id, second],
        scheme: Scheme::Rs22.to_wire(),
        encoder: 3,
        has_manifest: true,
        ..wire::BeginStripe::default()
    };
    driver.propose(None, step(Step::Begin(begin))).await.unwrap();
    let id = driver.read(|tables| Ok(unsealed(tables, BlockId(u64::MAX))?)).await.unwrap()[0].0;
    let chaining_values = vec![Bytes::from_static(&[9; 32]); 2];
    let parity = wire::CommitParity { stripe_id: id.0, chaining_values };
    driver.propose(None, step(Step::Commit(parity))).await.unwrap();
    for node_id in [1, 2] {
        let corrupt = wire::MarkBadReplicaCommand { block_id, generation: 1, node_id };
        driver.propose(None, Change::MarkBadReplica(corrupt)).await.unwrap();
    }
    id
}

#[tokio::test]
async fn a_stripe_whose_block_is_lost_is_salvaged_without_assuming_a_restore() {
    let server = Server::start().await;
    drop(server.join_all(3).await);
    let dir = Arc::clone(&server.dir);
    server.stop().await;
    let (driver, tasks) = open(dir.path()).await;
    let id = damaged_stripe(&driver).await;
    tasks.shutdown(TIMEOUT).await.unwrap();
    drop(driver);

    let server = Server::start_in(Arc::clone(&dir)).await;
    let mut node = FakeDatanode::join(&server, 4).await;
    // The second heartbeat is read only after the first one has had the stripes judged.
    server.pass(Duration::from_secs(1), &mut [&mut node]).await;
    server.stop().await;

    let (driver, tasks) = open(dir.path()).await;
    let found =
        driver.read(|tables| Ok((view::stripe(tables, id)?, ReservedIdRanges::of(tables)?)));
    let (stripe, reserved) = found.await.unwrap();
    assert!(stripe.unwrap().is_adopted);
    assert_eq!(reserved.kept().next(), None);
    tasks.shutdown(TIMEOUT).await.unwrap();
}
