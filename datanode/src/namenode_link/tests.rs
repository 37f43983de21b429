//! Tests the namenode link against a fake namenode, over real gRPC.

mod group_test;

use std::collections::VecDeque;
use std::pin::Pin;

use doldam_proto::digest::ChainingValue;
use doldam_proto::fingerprint::{Fingerprint, bucket_of};
use doldam_proto::wire::datanode_service_server::{DatanodeService, DatanodeServiceServer};
use doldam_proto::wire::order::Kind;
use doldam_proto::wire::{DatanodeMessage, NamenodeMessage, RegisterRequest, RegisterResponse};
use doldam_runtime::Seams;
use doldam_runtime::clock::ManualClock;
use doldam_runtime::disk::{Disk, RealDisk};
use doldam_runtime::net::{Net, RealNet};
use doldam_runtime::tasks::BackgroundTasks;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio_stream::Stream;
use tonic::service::Routes;
use tonic::{Response, Streaming};

use super::*;
use crate::config::DatanodeConfig;
use crate::engine::replica::ReplicaKey;
use crate::testing::cluster::{CLUSTER, LONG, TestNode, key};
use crate::testing::{bytes, open_store, store_block, tree_of};
use crate::{DatanodeHandle, run};

/// The namenode's end of a heartbeat stream.
struct Conversation {
    heard: Streaming<DatanodeMessage>,
    say: mpsc::Sender<Result<NamenodeMessage, Status>>,
}

/// A fake namenode whose responses the test controls.
struct FakeNamenode {
    address: String,
    registered: mpsc::Receiver<RegisterRequest>,
    conversations: mpsc::Receiver<Conversation>,
    answers: Arc<Mutex<VecDeque<Result<RegisterResponse, Status>>>>,
    tasks: BackgroundTasks,
}

struct Service {
    view: watch::Receiver<wire::GroupView>,
    registered: mpsc::Sender<RegisterRequest>,
    conversations: mpsc::Sender<Conversation>,
    answers: Arc<Mutex<VecDeque<Result<RegisterResponse, Status>>>>,
}

fn welcome(epoch: u64) -> RegisterResponse {
    let cluster_id = CLUSTER.to_bytes();
    RegisterResponse { cluster_id, node_id: 5, epoch, heartbeat_ms: 30, ..Default::default() }
}

#[tonic::async_trait]
impl DatanodeService for Service {
    async fn register(
        &self,
        request: Request<RegisterRequest>,
    ) -> Result<Response<RegisterResponse>, Status> {
        self.registered.send(request.into_inner()).await.unwrap();
        let answer = self.answers.lock().pop_front().unwrap_or_else(|| Ok(welcome(1)))?;
        let history = Some(GroupHistory::from(&*self.view.borrow()));
        Ok(Response::new(RegisterResponse { history, ..answer }))
    }

    async fn locate_stripe(
        &self,
        _request: Request<wire::LocateStripeRequest>,
    ) -> Result<Response<wire::LocateStripeResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn offer_parity(
        &self,
        _request: Request<wire::AdoptStripe>,
    ) -> Result<Response<wire::OfferParityResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    type HeartbeatStream =
        Pin<Box<dyn Stream<Item = Result<NamenodeMessage, Status>> + Send + 'static>>;

    async fn heartbeat(
        &self,
        request: Request<Streaming<DatanodeMessage>>,
    ) -> Result<Response<Self::HeartbeatStream>, Status> {
        let (say, said) = mpsc::channel(8);
        let conversation = Conversation { heard: request.into_inner(), say };
        self.conversations.send(conversation).await.unwrap();
        Ok(Response::new(Box::pin(tokio_stream::wrappers::ReceiverStream::new(said))))
    }
}

impl FakeNamenode {
    async fn start(answers: Vec<Result<RegisterResponse, Status>>) -> Self {
        Self::start_beside(Routes::default(), watch::Sender::default().subscribe(), answers).await
    }

    async fn start_beside(
        others: Routes,
        view: watch::Receiver<wire::GroupView>,
        answers: Vec<Result<RegisterResponse, Status>>,
    ) -> Self {
        let listener = RealNet.bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (registered_in, registered) = mpsc::channel(100);
        let (conversations_in, conversations) = mpsc::channel(100);
        let answers = Arc::new(Mutex::new(VecDeque::from(answers)));
        let service = Service {
            view,
            registered: registered_in,
            conversations: conversations_in,
            answers: Arc::clone(&answers),
        };
        let tasks = BackgroundTasks::default();
        let routes = others.add_service(DatanodeServiceServer::new(service));
        let connections = tasks.clone();
        tasks.spawn("fake namenode", async move {
            grpc::serve(routes, None, listener, Duration::ZERO, &connections).await;
        });
        Self { address, registered, conversations, answers, tasks }
    }

    async fn next_registration(&mut self) -> RegisterRequest {
        soon(self.registered.recv()).await.unwrap()
    }

    async fn next_conversation(&mut self) -> Conversation {
        soon(self.conversations.recv()).await.unwrap()
    }
}

impl Drop for FakeNamenode {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

impl Conversation {
    async fn next(&mut self) -> DatanodeMessage {
        soon(self.heard.message()).await.unwrap().expect("the stream goes on")
    }

    /// Reads heartbeats until `wanted` returns a value for one.
    async fn until<T>(&mut self, wanted: impl Fn(&DatanodeMessage) -> Option<T>) -> T {
        loop {
            if let Some(found) = wanted(&self.next().await) {
                return found;
            }
        }
    }

    async fn order(&self, epoch: u64, orders: Vec<(u64, Kind)>) {
        let orders = orders
            .into_iter()
            .map(|(order_id, kind)| wire::Order { order_id, deadline_ms: 20_000, kind: Some(kind) })
            .collect();
        self.say.send(Ok(NamenodeMessage { epoch, orders, ..Default::default() })).await.unwrap();
    }

    async fn result_of(&mut self, order: u64) -> wire::OrderResult {
        let of = |message: &DatanodeMessage| {
            message.results.iter().find(|result| result.order_id == order).cloned()
        };
        self.until(of).await
    }
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(LONG, future).await.expect("it never came")
}

struct Datanode {
    handle: DatanodeHandle,
    dir: TempDir,
    tasks: BackgroundTasks,
}

async fn start_in(dir: TempDir, namenodes: &[&FakeNamenode]) -> Datanode {
    start_with(Seams::system(), dir, namenodes).await
}

async fn start_with(seams: Seams, dir: TempDir, namenodes: &[&FakeNamenode]) -> Datanode {
    let tasks = BackgroundTasks::default();
    let config = DatanodeConfig {
        dirs: vec![dir.path().into()],
        listen: "127.0.0.1:0".to_owned(),
        namenodes: namenodes.iter().map(|namenode| namenode.address.clone()).collect(),
        data_threads: 1,
        ..Default::default()
    };
    let handle = run(config, seams, &tasks).await.unwrap();
    Datanode { handle, dir, tasks }
}

async fn start(namenode: &FakeNamenode) -> Datanode {
    start_in(tempfile::tempdir().unwrap(), &[namenode]).await
}

/// Creates a data directory with replicas of blocks 1 to `count`.
fn dir_with(count: u64) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store(Arc::new(RealDisk), &[dir.path()]);
    for block in 1..=count {
        store_block(&store, key(block), &bytes(1000 + block as usize), true);
    }
    dir
}

impl Drop for Datanode {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

impl Datanode {
    async fn stop(self) -> TempDir {
        self.tasks.shutdown(LONG).await.unwrap();
        let dir = std::mem::replace(&mut { self }.dir, tempfile::tempdir().unwrap());
        // A disk check that is in progress outlives the shutdown, and keeps the directory locked.
        soon(async {
            while RealDisk.lock_dir(dir.path()).is_err() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        })
        .await;
        dir
    }
}

fn replica_id(block: u64) -> doldam_proto::fingerprint::ReplicaId {
    let ReplicaKey { block, generation } = key(block);
    doldam_proto::fingerprint::ReplicaId { block, generation, length: 1000 + block.0 }
}

#[tokio::test]
async fn a_node_joins_once_and_keeps_its_name_and_cluster() {
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start(&namenode).await;
    let first = namenode.next_registration().await;
    assert_eq!((first.protocol_version, first.cluster_id.len()), (PROTOCOL_VERSION, 0));
    assert_eq!(first.address, datanode.handle.local_addr());
    assert_eq!(soon(datanode.handle.registered()).await, NodeId(5));
    assert_eq!(datanode.handle.cluster(), Some(CLUSTER));

    let dir = datanode.stop().await;
    let datanode = start_in(dir, &[&namenode]).await;
    let again = namenode.next_registration().await;
    assert_eq!((again.node_uuid, again.cluster_id), (first.node_uuid, CLUSTER.to_bytes()));
    drop(datanode);
}

#[tokio::test]
async fn a_registration_reports_the_highest_block_id_including_open_blocks() {
    let dir = dir_with(2);
    std::fs::write(dir.path().join("writing/0000000000000007_1@0.data"), bytes(70_000)).unwrap();
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start_in(dir, &[&namenode]).await;
    assert_eq!(namenode.next_registration().await.last_block, 7);
    drop(datanode);
}

#[tokio::test]
async fn heartbeats_report_replica_count_fingerprint_and_volume_usage() {
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start_in(dir_with(3), &[&namenode]).await;
    let mut stream = namenode.next_conversation().await;
    let (one, two) = (stream.next().await, stream.next().await);
    assert_eq!((one.node_id, one.epoch, one.replica_count), (5, 1, 3));
    assert_eq!((one.sequence, two.sequence), (1, 2));
    let mut expected = Fingerprint::default();
    (1..=3).for_each(|block| expected.add(&replica_id(block)));
    assert_eq!(one.fingerprint[..], expected.to_bytes());
    let [volume] = &one.volumes[..] else { panic!("{:?}", one.volumes) };
    assert_eq!((volume.used, volume.failed), (3006, false));
    assert!(volume.capacity > 0 && volume.available <= volume.capacity);
    drop(datanode);
}

#[tokio::test]
async fn buckets_and_listings_are_reported_on_request() {
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start_in(dir_with(3), &[&namenode]).await;
    let mut stream = namenode.next_conversation().await;
    stream.order(1, vec![(7, Kind::ReportBuckets(wire::ReportBuckets {}))]).await;
    let buckets =
        stream.until(|message| message.buckets_answered.then(|| message.buckets.clone())).await;
    let expected: Vec<_> = (1..=3)
        .map(|block| {
            let mut sum = Fingerprint::default();
            sum.add(&replica_id(block));
            let hash = sum.to_bytes().to_vec().into();
            wire::BucketHash { bucket: bucket_of(key(block).block), hash }
        })
        .collect();
    assert_eq!(buckets, expected);

    let list = wire::ListBuckets { buckets: vec![2, 900] };
    stream.order(1, vec![(8, Kind::ListBuckets(list))]).await;
    let listings = stream
        .until(|message| (!message.listings.is_empty()).then(|| message.listings.clone()))
        .await;
    let entry = wire::ReplicaEntry { block_id: 2, generation: 1, length: 1002 };
    assert_eq!(
        listings,
        [
            wire::BucketListing { bucket: 2, replicas: vec![entry] },
            wire::BucketListing { bucket: 900, replicas: vec![] },
        ]
    );
    drop(datanode);
}

#[tokio::test]
async fn a_delete_command_removes_only_the_named_replica_and_is_reported() {
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start_in(dir_with(2), &[&namenode]).await;
    let mut stream = namenode.next_conversation().await;
    let drop_order = |block_id, generation| {
        Kind::Drop(wire::DropOrder { block_id, generation, only_bad: false })
    };
    stream.order(1, vec![(1, drop_order(1, 9)), (2, drop_order(2, 1))]).await;
    let event = stream.until(|message| message.events.first().cloned()).await;
    let expected = (2, 1, wire::replica_event::Kind::Dropped);
    assert_eq!((event.block_id, event.generation, event.kind()), expected);
    let count = stream.until(|message| (message.replica_count == 1).then_some(1)).await;
    assert_eq!(count, 1);
    let dir = datanode.dir.path().join("blocks");
    assert!(dir.join("01/0000000000000001_1_1001.data").exists());
    assert!(!dir.join("02/0000000000000002_1_1002.data").exists());
}

#[tokio::test]
async fn a_verify_command_detects_a_mismatch_with_the_namenodes_hash() {
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start_in(dir_with(2), &[&namenode]).await;
    let mut stream = namenode.next_conversation().await;
    let verify = |block_id: u64, chaining_value: ChainingValue| {
        Kind::Verify(wire::VerifyOrder {
            block_id,
            generation: 1,
            length: 1000 + block_id,
            chaining_value: chaining_value.to_bytes(),
        })
    };
    let value = |block: usize| tree_of(0, &bytes(1000 + block)).1.chaining_value;
    stream.order(1, vec![(1, verify(1, value(1)))]).await;
    assert!(stream.result_of(1).await.done);
    stream.order(1, vec![(2, verify(2, ChainingValue([1; 32])))]).await;
    let event = stream.until(|message| message.events.first().cloned()).await;
    assert_eq!((event.block_id, event.kind()), (2, wire::replica_event::Kind::Bad));
    assert!(event.what.contains("committed"), "{}", event.what);
    // The corrupt replica is kept until the namenode commands its deletion.
    assert_eq!(stream.next().await.replica_count, 2);
    drop(datanode);
}

#[tokio::test]
async fn a_copy_command_replicates_to_its_target_and_invalid_ones_fail() {
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start_in(dir_with(1), &[&namenode]).await;
    let mut stream = namenode.next_conversation().await;
    let target = TestNode::start(8).await;
    let copy = wire::CopyOrder {
        token: bytes::Bytes::new(),
        block_id: 1,
        generation: 1,
        length: 1001,
        chaining_value: tree_of(0, &bytes(1001)).1.chaining_value.to_bytes(),
        file_offset: 0,
        block_bytes: 1 << 20,
        targets: vec![target.address().into()],
    };
    stream.order(1, vec![(1, Kind::Copy(copy.clone()))]).await;
    let result = stream.result_of(1).await;
    assert!(result.done, "{result:?}");
    target.store.replicas.verify(key(1), None).unwrap();

    let unknown = wire::CopyOrder { block_id: 77, ..copy.clone() };
    let senseless = wire::CopyOrder { length: 0, ..copy };
    stream.order(1, vec![(2, Kind::Copy(unknown)), (3, Kind::Copy(senseless))]).await;
    let mut failed = Vec::new();
    while failed.len() < 2 {
        failed.extend(stream.next().await.results);
    }
    assert!(failed.iter().all(|result| !result.done), "{failed:?}");
    drop(datanode);
}

#[tokio::test]
async fn commands_of_an_earlier_epoch_are_rejected() {
    let mut namenode = FakeNamenode::start(vec![Ok(welcome(4))]).await;
    let datanode = start_in(dir_with(1), &[&namenode]).await;
    let mut stream = namenode.next_conversation().await;
    let drop_order = Kind::Drop(wire::DropOrder { block_id: 1, generation: 1, only_bad: false });
    stream.order(3, vec![(1, drop_order)]).await;
    let result = stream.result_of(1).await;
    assert!(!result.done && result.error.contains("epoch"), "{result:?}");
    assert_eq!(stream.next().await.replica_count, 1);
    drop(datanode);
}

#[tokio::test]
async fn after_a_broken_stream_the_datanode_reregisters_and_resends_its_last_incremental_report() {
    let mut namenode = FakeNamenode::start(vec![Ok(welcome(1)), Ok(welcome(2))]).await;
    let datanode = start_in(dir_with(2), &[&namenode]).await;
    let mut stream = namenode.next_conversation().await;
    let drop_order = Kind::Drop(wire::DropOrder { block_id: 2, generation: 1, only_bad: false });
    stream.order(1, vec![(1, drop_order)]).await;
    stream.until(|message| message.events.first().cloned()).await;
    drop(stream);

    let mut stream = namenode.next_conversation().await;
    let repeated = stream
        .until(|message| message.events.first().map(|event| (message.epoch, event.block_id)))
        .await;
    assert_eq!(repeated, (2, 2));
    assert_eq!(namenode.registered.len(), 2);
    drop(datanode);
}

#[tokio::test]
async fn replicas_found_bad_are_reported_at_every_registration() {
    let dir = dir_with(1);
    std::fs::remove_file(dir.path().join("blocks/01/0000000000000001_1_1001.side")).unwrap();
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start_in(dir, &[&namenode]).await;
    for _ in 0..2 {
        let mut stream = namenode.next_conversation().await;
        let event = stream.until(|message| message.events.first().cloned()).await;
        assert_eq!((event.block_id, event.kind()), (1, wire::replica_event::Kind::Bad));
    }
    drop(datanode);
}

#[tokio::test]
async fn corrupt_replicas_and_open_blocks_are_reported_again_periodically() {
    let dir = dir_with(1);
    std::fs::remove_file(dir.path().join("blocks/01/0000000000000001_1_1001.side")).unwrap();
    std::fs::write(dir.path().join("writing/0000000000000002_1@0.data"), bytes(70_000)).unwrap();
    let mut namenode = FakeNamenode::start(vec![]).await;
    let clock = Arc::new(ManualClock::default());
    let seams = Seams { clock: Arc::<ManualClock>::clone(&clock), ..Seams::system() };
    let datanode = start_with(seams, dir, &[&namenode]).await;
    let mut stream = namenode.next_conversation().await;
    for _ in 0..2 {
        let kinds = |message: &DatanodeMessage| {
            let mut kinds: Vec<_> = message.events.iter().map(wire::ReplicaEvent::kind).collect();
            kinds.sort_unstable_by_key(|kind| *kind as i32);
            (!kinds.is_empty()).then_some(kinds)
        };
        let told = stream.until(kinds).await;
        assert_eq!(told, [wire::replica_event::Kind::Bad, wire::replica_event::Kind::Open]);
        clock.advance(Duration::from_mins(1));
    }
    drop(datanode);
}

/// Creates a data directory with the first 70,000 bytes of block 1, as a killed writer would leave them.
fn dir_with_open_block() -> (TempDir, Vec<u8>) {
    let (dir, content) = (dir_with(0), bytes(70_000));
    std::fs::write(dir.path().join("writing/0000000000000001_1@0.data"), &content).unwrap();
    (dir, content)
}

#[tokio::test]
async fn cancelling_a_running_copy_aborts_it() {
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start_in(dir_with(1), &[&namenode]).await;
    let mut stream = namenode.next_conversation().await;
    // A target that accepts the connection but never responds.
    let target = RealNet.bind("127.0.0.1:0").await.unwrap();
    let node = wire::NodeAddress {
        node_id: 8,
        address: target.local_addr().unwrap(),
        ..wire::NodeAddress::default()
    };
    let copy = wire::CopyOrder {
        token: bytes::Bytes::new(),
        block_id: 1,
        generation: 1,
        length: 1001,
        chaining_value: tree_of(0, &bytes(1001)).1.chaining_value.to_bytes(),
        file_offset: 0,
        block_bytes: 1 << 20,
        targets: vec![node],
    };
    stream.order(1, vec![(1, Kind::Copy(copy))]).await;
    let _connection = soon(target.accept()).await.unwrap();
    let cancel = Kind::Cancel(wire::CancelOrder { copy_order_id: 1 });
    stream.order(1, vec![(2, cancel)]).await;
    let result = stream.result_of(1).await;
    assert_eq!((result.done, &result.error[..]), (false, "cancelled by the namenode"));
    drop(datanode);
}

#[tokio::test]
async fn open_blocks_are_reported_at_every_registration_and_recovered_and_finalized_on_command() {
    let (dir, content) = dir_with_open_block();
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start_in(dir, &[&namenode]).await;
    for _ in 0..2 {
        let mut stream = namenode.next_conversation().await;
        let event = stream.until(|message| message.events.first().cloned()).await;
        assert_eq!((event.block_id, event.kind()), (1, wire::replica_event::Kind::Open));
        assert_eq!((event.generation, event.length), (1, 70_000));
    }
    let mut stream = namenode.next_conversation().await;
    let block_id = 1;
    let generation = 3;
    let block_bytes = 1 << 20;
    let recover = wire::RecoverOrder { block_id, generation, block_bytes, ..Default::default() };
    stream.order(1, vec![(1, Kind::Recover(recover))]).await;
    let found = stream.until(|message| message.recovered.first().cloned()).await;
    assert_eq!((found.order_id, found.block_id, found.generation), (1, 1, 1));
    assert_eq!((found.length, found.group_values.len()), (70_000, 64));

    let digest = tree_of(0, &content[..66_000]).1;
    let finish = wire::FinishOrder {
        block_id,
        generation,
        length: 66_000,
        chaining_value: digest.chaining_value.to_bytes(),
        ..Default::default()
    };
    stream.order(1, vec![(2, Kind::Finish(finish))]).await;
    let is_stored = |event: &wire::ReplicaEvent| event.kind() == wire::replica_event::Kind::Stored;
    let stored = stream.until(|message| message.events.iter().find(|it| is_stored(it)).cloned());
    let stored = stored.await;
    assert_eq!((stored.generation, stored.length), (3, 66_000));
    assert_eq!(stored.chaining_value, digest.chaining_value.to_bytes());
    let held =
        stream.until(|message| (message.replica_count == 1).then(|| message.volumes.clone()));
    assert_eq!(held.await[0].used, 66_000);
    drop(datanode);
}

#[tokio::test]
async fn an_abandoned_open_block_is_deleted_on_command() {
    let (dir, _) = dir_with_open_block();
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start_in(dir, &[&namenode]).await;
    let mut stream = namenode.next_conversation().await;
    assert_eq!(stream.next().await.volumes[0].used, 70_000);
    let block_id = 1;
    let generation = 1;
    let only_bad = false;
    let drop_order = Kind::Drop(wire::DropOrder { block_id, generation, only_bad });
    stream.order(1, vec![(1, drop_order)]).await;
    assert!(stream.result_of(1).await.done);
    stream.until(|message| (message.volumes[0].used == 0).then_some(())).await;
    let left = std::fs::read_dir(datanode.dir.path().join("writing")).unwrap().count();
    assert_eq!(left, 0);
    drop(datanode);
}

#[tokio::test]
async fn a_refused_datanode_retries_as_the_same_process_and_keeps_its_cluster() {
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start(&namenode).await;
    let first = namenode.next_registration().await;
    namenode.next_conversation().await;
    let dir = datanode.stop().await;
    while namenode.registered.try_recv().is_ok() {}
    namenode.answers.lock().extend([
        Err(FsError::WrongCluster { expected: "aa".into(), found: "bb".into() }.into()),
        Ok(RegisterResponse { cluster_id: vec![9; 16].into(), ..welcome(1) }),
        Err(FsError::NotAllowed { path: "datanode".into(), why: "a clone".into(), cause: None }
            .into()),
    ]);
    let datanode = start_in(dir, &[&namenode]).await;
    let refused = namenode.next_registration().await;
    assert_ne!(refused.incarnation, first.incarnation);
    for _ in 0..3 {
        assert_eq!(namenode.next_registration().await, refused);
    }
    soon(datanode.handle.registered()).await;
    assert_eq!((datanode.handle.cluster(), datanode.handle.failure()), (Some(CLUSTER), None));
}

#[tokio::test]
async fn stopping_the_datanode_closes_the_stream_immediately() {
    let mut namenode = FakeNamenode::start(vec![]).await;
    let datanode = start(&namenode).await;
    let mut stream = namenode.next_conversation().await;
    stream.next().await;
    datanode.stop().await;
    let end = async { while let Ok(Some(_)) = stream.heard.message().await {} };
    soon(end).await;
}
