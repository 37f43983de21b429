//! A fake datanode that uses the real protocol, and reports the replicas that the test gives it.

use std::collections::{BTreeMap, VecDeque};

use doldam_proto::FsError;
use doldam_proto::digest::ChainingValue;
use doldam_proto::fingerprint::{Fingerprint, ReplicaId, bucket_of};
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::limits::PROTOCOL_VERSION;
use doldam_proto::wire;
use doldam_proto::wire::datanode_service_client::DatanodeServiceClient;
use doldam_proto::wire::order::Kind;
use doldam_proto::wire::replica_event;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{Server, answer, in_time};

/// The length and the hash of every test block.
pub(super) const LENGTH: u64 = 1000;
pub(super) const VALUE: ChainingValue = ChainingValue([7; 32]);

pub(super) struct FakeDatanode {
    pub(super) id: u32,
    pub(super) epoch: u64,
    outbound: mpsc::Sender<wire::DatanodeMessage>,
    inbound: Streaming<wire::NamenodeMessage>,
    replicas: Vec<ReplicaId>,
    sequence: u64,
    /// Datanode commands that were received but not yet returned to the test.
    ahead: VecDeque<wire::Order>,
}

/// Returns the registration request for datanode `number`, on host `h<number>` in rack `/r<number>`.
pub(super) fn registration(number: u8) -> wire::RegisterRequest {
    wire::RegisterRequest {
        protocol_version: PROTOCOL_VERSION,
        node_uuid: vec![number; 16].into(),
        cluster_id: bytes::Bytes::new(),
        address: format!("h{number}:9000"),
        rack: format!("/r{number}"),
        version: "test".to_owned(),
        last_block: 0,
        incarnation: 0,
        external_address: String::new(),
        retired_groups: Vec::new(),
        history: None,
        name: String::new(),
        host: String::new(),
    }
}

pub(super) async fn register(
    server: &Server,
    request: wire::RegisterRequest,
) -> Result<wire::RegisterResponse, FsError> {
    answer(DatanodeServiceClient::new(server.channel()).register(request).await)
}

impl FakeDatanode {
    /// Registers datanode `number`, opens its heartbeat stream and waits until it is live.
    pub(super) async fn join(server: &Server, number: u8) -> Self {
        Self::join_with(server, number, &[]).await
    }

    /// Like `join`, for a datanode that already has `blocks`.
    pub(super) async fn join_with(server: &Server, number: u8, blocks: &[u64]) -> Self {
        Self::start(server, registration(number), blocks).await
    }

    /// Like `join`, with a custom registration request.
    pub(super) async fn join_as(server: &Server, request: wire::RegisterRequest) -> Self {
        Self::start(server, request, &[]).await
    }

    /// Like `join`, with a custom registration request, for a datanode that already has `blocks`.
    pub(super) async fn start(
        server: &Server,
        request: wire::RegisterRequest,
        blocks: &[u64],
    ) -> Self {
        let registered = register(server, request).await.unwrap();
        let mut node = Self::open(server, registered.node_id, registered.epoch).await;
        node.replicas = blocks.iter().map(|block| replica(*block)).collect();
        node.beat().await;
        let is_live = |report: &wire::ReportResponse| {
            report.datanodes.iter().any(|each| {
                let address = each.node.as_ref().unwrap();
                address.node_id == registered.node_id && address.state() == wire::NodeState::Live
            })
        };
        server.until("the node is live", is_live).await;
        node
    }

    /// Opens a heartbeat stream without sending a heartbeat.
    pub(super) async fn open(server: &Server, id: u32, epoch: u64) -> Self {
        let (outbound, messages) = mpsc::channel(16);
        let messages = ReceiverStream::new(messages);
        let mut client = DatanodeServiceClient::new(server.channel());
        let opened = client.heartbeat(messages);
        let inbound = in_time("the stream opens", opened).await.unwrap().into_inner();
        Self {
            id,
            epoch,
            outbound,
            inbound,
            replicas: Vec::new(),
            sequence: 0,
            ahead: VecDeque::new(),
        }
    }

    /// Builds a heartbeat with the datanode's current state and no events.
    pub(super) fn message(&mut self) -> wire::DatanodeMessage {
        self.sequence += 1;
        let mut sum = Fingerprint::default();
        self.replicas.iter().for_each(|replica| sum.add(replica));
        wire::DatanodeMessage {
            node_id: self.id,
            epoch: self.epoch,
            sequence: self.sequence,
            volumes: vec![wire::VolumeStatus {
                path: "/data".to_owned(),
                capacity: 1 << 40,
                used: 0,
                available: 1 << 39,
                ..wire::VolumeStatus::default()
            }],
            fingerprint: sum.to_bytes().to_vec().into(),
            replica_count: self.replicas.len() as u64,
            can_measure: true,
            can_derive: true,
            can_split: true,
            ..wire::DatanodeMessage::default()
        }
    }

    pub(super) async fn send(&mut self, message: wire::DatanodeMessage) {
        self.outbound.send(message).await.unwrap();
    }

    pub(super) async fn beat(&mut self) {
        let message = self.message();
        self.send(message).await;
    }

    /// Adds a replica of `block` and reports it as stored, as after a copy command.
    pub(super) async fn stored(&mut self, block: u64) {
        self.hold(block);
        self.tell(replica_event::Kind::Stored, block).await;
    }

    /// Reports a replica event for `block`. Unless `kind` is `Stored`, also removes the replica from this datanode.
    pub(super) async fn tell(&mut self, kind: replica_event::Kind, block: u64) {
        if kind != replica_event::Kind::Stored {
            self.replicas.retain(|replica| replica.block.0 != block);
        }
        let mut message = self.message();
        message.events.push(wire::ReplicaEvent {
            kind: kind as i32,
            block_id: block,
            generation: 1,
            length: LENGTH,
            chaining_value: VALUE.to_bytes(),
            what: "as the test says".to_owned(),
        });
        self.send(message).await;
    }

    /// Reports an event for an open or finalized replica with the given generation stamp and length.
    pub(super) async fn report_replica_event(
        &mut self,
        kind: replica_event::Kind,
        block_id: u64,
        generation: u64,
        length: u64,
    ) {
        let mut message = self.message();
        message.events.push(wire::ReplicaEvent {
            kind: kind as i32,
            block_id,
            generation,
            length,
            chaining_value: VALUE.to_bytes(),
            what: String::new(),
        });
        self.send(message).await;
    }

    /// Waits for a block recovery command, and responds with the standard test replica. Returns the new generation
    /// stamp, which fences the writer.
    pub(super) async fn recover(&mut self, block: u64) -> u64 {
        let order = self.next_order_message().await;
        let Some(Kind::Recover(recover)) = order.kind else { panic!("{order:?}") };
        assert_eq!(recover.block_id, block);
        let mut message = self.message();
        message.recovered.push(wire::RecoveredReplica {
            measurement: None,
            order_id: order.order_id,
            block_id: block,
            generation: 1,
            length: LENGTH,
            received: LENGTH,
            group_values: VALUE.to_bytes(),
            first_root: super::ROOT.to_bytes(),
            starts: Some(wire::StartsFound { shown: true, ..Default::default() }),
        });
        self.send(message).await;
        recover.generation
    }

    /// Waits for a block recovery command, and responds that this datanode has no data for the block.
    pub(super) async fn lost(&mut self, block: u64) {
        let order = self.next_order_message().await;
        self.report_lost(order, block).await;
    }

    /// Responds like that to every attempt. A datanode that returns during an attempt causes another one.
    pub(super) async fn always_lost(&mut self, block: u64) {
        loop {
            let order = self.next_order_message().await;
            if matches!(order.kind, Some(Kind::Recover(_))) {
                self.report_lost(order, block).await;
            }
        }
    }

    async fn report_lost(&mut self, order: wire::Order, block: u64) {
        let Some(Kind::Recover(recover)) = order.kind else { panic!("{order:?}") };
        assert_eq!(recover.block_id, block);
        assert_eq!(recover.shown.map(|shown| shown.length), Some(LENGTH));
        let mut message = self.message();
        message.recovered.push(wire::RecoveredReplica {
            order_id: order.order_id,
            block_id: block,
            starts: Some(wire::StartsFound::default()),
            ..Default::default()
        });
        self.send(message).await;
    }

    /// Waits for the command to finalize a recovered block, and reports the replica as stored.
    pub(super) async fn finish(&mut self, block: u64, generation: u64) {
        match self.next_order().await {
            Kind::Finish(finish) => {
                let expected = (block, generation, LENGTH, VALUE.to_bytes());
                let found =
                    (finish.block_id, finish.generation, finish.length, finish.chaining_value);
                assert_eq!(found, expected);
            }
            other => panic!("{other:?}"),
        }
        let generation_of = Generation(generation);
        self.replicas.push(ReplicaId {
            block: BlockId(block),
            generation: generation_of,
            length: LENGTH,
        });
        self.report_replica_event(replica_event::Kind::Stored, block, generation, LENGTH).await;
    }

    /// Adds a replica of `block` without an incremental block report. Only the replica set hash in later heartbeats
    /// changes.
    pub(super) fn hold(&mut self, block: u64) {
        self.replicas.push(replica(block));
    }

    /// Returns the next datanode command. Block report requests are answered automatically and are not returned.
    pub(super) async fn next_order(&mut self) -> Kind {
        self.next_order_message().await.kind.unwrap()
    }

    /// Like `next_order`, but includes the command's id and timeout.
    pub(super) async fn next_order_message(&mut self) -> wire::Order {
        loop {
            if let Some(order) = self.ahead.pop_front() {
                return order;
            }
            let message = in_time("an order comes", self.inbound.message()).await.unwrap();
            let message = message.expect("the stream ended");
            assert_eq!(message.epoch, self.epoch);
            for order in message.orders {
                match order.kind.clone().unwrap() {
                    Kind::ReportBuckets(_) => self.report_buckets().await,
                    Kind::ListBuckets(list) => self.list_buckets(&list.buckets).await,
                    _ => self.ahead.push_back(order),
                }
            }
        }
    }

    /// Reports success for a command, which must be a verification.
    pub(super) async fn verified(&mut self, order: wire::Order) {
        assert!(matches!(order.kind, Some(Kind::Verify(_))), "{order:?}");
        let mut message = self.message();
        let (order_id, error) = (order.order_id, String::new());
        message.results.push(wire::OrderResult { order_id, done: true, error, code: 0 });
        self.send(message).await;
    }

    /// Waits until the namenode has ended the heartbeat stream.
    pub(super) async fn disconnected(&mut self) {
        while let Ok(Some(_)) = in_time("the stream ends", self.inbound.message()).await {}
    }

    /// Waits for the heartbeat stream to fail, and returns its error.
    pub(super) async fn refusal(&mut self) -> FsError {
        loop {
            match in_time("the stream ends", self.inbound.message()).await {
                Ok(Some(_)) => {}
                Ok(None) => panic!("the stream ended without an error"),
                Err(status) => return FsError::from_status(&status).unwrap(),
            }
        }
    }

    async fn report_buckets(&mut self) {
        let mut buckets: BTreeMap<u32, Fingerprint> = BTreeMap::new();
        for replica in &self.replicas {
            buckets.entry(bucket_of(replica.block)).or_default().add(replica);
        }
        let mut message = self.message();
        message.buckets_answered = true;
        message.buckets = buckets
            .into_iter()
            .map(|(bucket, hash)| wire::BucketHash {
                bucket,
                hash: hash.to_bytes().to_vec().into(),
            })
            .collect();
        self.send(message).await;
    }

    async fn list_buckets(&mut self, buckets: &[u32]) {
        let mut message = self.message();
        for &bucket in buckets {
            let there = self.replicas.iter().filter(|replica| bucket_of(replica.block) == bucket);
            let replicas = there.map(|replica| wire::ReplicaEntry {
                block_id: replica.block.0,
                generation: replica.generation.0,
                length: replica.length,
            });
            let replicas = replicas.collect();
            message.listings.push(wire::BucketListing { bucket, replicas });
        }
        self.send(message).await;
    }
}

fn replica(block: u64) -> ReplicaId {
    ReplicaId { block: BlockId(block), generation: Generation(1), length: LENGTH }
}
