//! A simulated datanode. It speaks the heartbeat protocol and reports the replicas that [`tree`](crate::tree) assigns
//! to it, but stores no data.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::fingerprint::{Fingerprint, ReplicaId};
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::limits::{GRPC_MESSAGE_BYTES_MAX, PROTOCOL_VERSION, REPORT_BUCKETS};
use doldam_proto::wire::datanode_service_client::DatanodeServiceClient;
use doldam_proto::wire::order::Kind;
use doldam_proto::wire::{
    BucketHash, BucketListing, DatanodeMessage, NamenodeMessage, RegisterNodeCommand,
    RegisterRequest, ReplicaEntry, VolumeStatus,
};
use doldam_runtime::grpc::channel;
use doldam_runtime::net::Net;
use futures::SinkExt;
use futures::channel::mpsc;
use tokio::sync::watch;
use tonic::Streaming;

use crate::Outcome;
use crate::fill::registration;
use crate::tree::{BLOCK_LENGTH, GENERATION, GROUPS, blocks_of, first_node};

/// Timeout for connecting to the namenode.
const TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of heartbeats queued for the namenode.
const MESSAGES_WAITING: usize = 16;

/// A block report mismatch that every simulated datanode fakes once, to make the namenode investigate it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Question {
    /// No mismatch.
    Nothing,
    /// One bucket's hash differs, so the namenode requests that bucket's replica list.
    OneBucket,
    /// All bucket hashes differ, so the namenode requests a full block report.
    AllBuckets,
}

/// The parameters of a simulated datanode: the namenode to connect to, and the datanode's position in the simulated
/// cluster.
pub(crate) struct Place {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) address: String,
    pub(crate) group: usize,
    pub(crate) member: u32,
    pub(crate) blocks: u64,
}

/// A simulated datanode with its heartbeat stream.
pub(crate) struct Datanode {
    id: u32,
    link: Link,
    sums: Vec<Fingerprint>,
    place: Place,
    replicas: u64,
    sequence: u64,
    question: Question,
    /// The number of block report buckets with a faked hash mismatch whose replica list the namenode has not requested
    /// yet.
    unlisted: usize,
}

/// A datanode's heartbeat stream.
pub(crate) struct Link {
    pub(crate) epoch: u64,
    pub(crate) heartbeat: Duration,
    pub(crate) outbound: mpsc::Sender<DatanodeMessage>,
    pub(crate) inbound: Streaming<NamenodeMessage>,
}

impl Link {
    /// Registers the datanode `number`, which the namenode already knows, and opens its heartbeat stream.
    pub(crate) async fn open(
        net: Arc<dyn Net>,
        namenode: &str,
        number: u32,
        known: RegisterNodeCommand,
    ) -> Outcome<Self> {
        let mut client = DatanodeServiceClient::new(channel(net, namenode, TIMEOUT)?)
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let request = RegisterRequest {
            protocol_version: PROTOCOL_VERSION,
            node_uuid: known.node_uuid,
            address: known.address,
            rack: known.rack,
            version: "simulated".to_owned(),
            ..RegisterRequest::default()
        };
        let registered = client.register(request).await?.into_inner();
        if registered.node_id != number {
            return Err(format!("datanode {number} is now {}", registered.node_id).into());
        }
        let (outbound, messages) = mpsc::channel(MESSAGES_WAITING);
        Ok(Self {
            epoch: registered.epoch,
            heartbeat: Duration::from_millis(registered.heartbeat_ms.into()),
            outbound,
            inbound: client.heartbeat(messages).await?.into_inner(),
        })
    }
}

/// Returns the state of a data directory that has this many replicas, and plenty of free space.
pub(crate) fn status(replicas: u64) -> VolumeStatus {
    let used = replicas * BLOCK_LENGTH;
    VolumeStatus {
        path: "/data".to_owned(),
        capacity: used + (1 << 40),
        used,
        available: 1 << 40,
        ..VolumeStatus::default()
    }
}

impl Datanode {
    /// Registers with the namenode, and opens the heartbeat stream.
    pub(crate) async fn join(place: Place) -> Outcome<Self> {
        let id = first_node(place.group) + place.member;
        let mut node = Self {
            id,
            link: Link::open(Arc::clone(&place.net), &place.address, id, registration(id)).await?,
            sums: Vec::new(),
            place,
            replicas: 0,
            sequence: 0,
            question: Question::Nothing,
            unlisted: 0,
        };
        node.add_up();
        Ok(node)
    }

    /// Sends heartbeats until the `questions` channel closes. Each question asks for a faked block report mismatch, and
    /// `answered` is signaled once the namenode has investigated it.
    pub(crate) async fn run(
        mut self,
        mut questions: watch::Receiver<(u64, Question)>,
        answered: tokio::sync::mpsc::Sender<()>,
    ) -> Outcome<()> {
        // Stagger the datanodes' heartbeats across the interval.
        let members = f64::from(GROUPS[self.place.group]);
        let apart = self.link.heartbeat.mul_f64(f64::from(self.place.member) / members);
        let start = tokio::time::Instant::now() + apart;
        let mut beat = tokio::time::interval_at(start, self.link.heartbeat);
        loop {
            tokio::select! {
                _ = beat.tick() => self.beat().await?,
                message = self.link.inbound.message() => {
                    let message = message?.ok_or("the namenode ended a heartbeat stream")?;
                    if self.obey(message).await? {
                        answered.send(()).await?;
                    }
                }
                changed = questions.changed() => {
                    if changed.is_err() {
                        return Ok(());
                    }
                    self.question = questions.borrow_and_update().1;
                }
            }
        }
    }

    /// Computes the hash of each block report bucket, and counts the replicas.
    fn add_up(&mut self) {
        for bucket in 0..REPORT_BUCKETS {
            let mut sum = Fingerprint::default();
            for block in self.bucket(bucket) {
                sum.add(&ReplicaId {
                    block: BlockId(block),
                    generation: Generation(GENERATION),
                    length: BLOCK_LENGTH,
                });
                self.replicas += 1;
            }
            self.sums.push(sum);
        }
    }

    fn bucket(&self, bucket: u32) -> impl Iterator<Item = u64> + use<> {
        blocks_of(self.place.member, GROUPS[self.place.group], bucket, self.place.blocks)
    }

    /// Builds a heartbeat with the datanode's status and no reports.
    fn message(&mut self) -> DatanodeMessage {
        self.sequence += 1;
        let mut sum = Fingerprint::default();
        self.sums.iter().for_each(|bucket| sum.merge(bucket));
        if self.question != Question::Nothing {
            sum = other_than(sum);
        }
        DatanodeMessage {
            node_id: self.id,
            epoch: self.link.epoch,
            sequence: self.sequence,
            volumes: vec![status(self.replicas)],
            fingerprint: sum.to_bytes().to_vec().into(),
            replica_count: self.replicas,
            can_measure: true,
            can_derive: true,
            can_split: true,
            ..DatanodeMessage::default()
        }
    }

    async fn beat(&mut self) -> Outcome<()> {
        let message = self.message();
        Ok(self.link.outbound.send(message).await?)
    }

    /// Executes the namenode's commands. Returns `true` if they finish the investigation of the faked block report
    /// mismatch.
    async fn obey(&mut self, message: NamenodeMessage) -> Outcome<bool> {
        let mut is_answered = false;
        for order in message.orders {
            match order.kind {
                Some(Kind::ReportBuckets(_)) => is_answered |= self.report_buckets().await?,
                Some(Kind::ListBuckets(list)) => {
                    is_answered |= self.list_buckets(&list.buckets).await?;
                }
                // The replicas match the namenode's records, so no copy or deletion is expected.
                other => return Err(format!("an order that nothing calls for: {other:?}").into()),
            }
        }
        Ok(is_answered)
    }

    async fn report_buckets(&mut self) -> Outcome<bool> {
        let differing = match self.question {
            Question::Nothing => 0,
            Question::OneBucket => 1,
            Question::AllBuckets => usize::MAX,
        };
        self.unlisted = 0;
        let mut buckets = Vec::new();
        for (bucket, sum) in (0..).zip(&self.sums) {
            let mut sum = *sum;
            if sum.is_empty() {
                continue;
            }
            if self.unlisted < differing {
                sum = other_than(sum);
                self.unlisted += 1;
            }
            buckets.push(BucketHash { bucket, hash: sum.to_bytes().to_vec().into() });
        }
        // If the datanode has no replicas, no mismatch could be faked, so the investigation is already finished.
        let is_answered = self.is_answered();
        let message = DatanodeMessage { buckets_answered: true, buckets, ..self.message() };
        self.link.outbound.send(message).await?;
        Ok(is_answered)
    }

    async fn list_buckets(&mut self, buckets: &[u32]) -> Outcome<bool> {
        let listings = buckets.iter().map(|&bucket| {
            let entry =
                |block_id| ReplicaEntry { block_id, generation: GENERATION, length: BLOCK_LENGTH };
            BucketListing { bucket, replicas: self.bucket(bucket).map(entry).collect() }
        });
        let listings = listings.collect();
        self.unlisted = self.unlisted.saturating_sub(buckets.len());
        let is_answered = self.is_answered();
        let message = DatanodeMessage { listings, ..self.message() };
        self.link.outbound.send(message).await?;
        Ok(is_answered)
    }

    /// Returns `true` and clears the faked block report mismatch once the namenode has requested the replica lists of
    /// all mismatching buckets.
    fn is_answered(&mut self) -> bool {
        if self.question == Question::Nothing || self.unlisted > 0 {
            return false;
        }
        self.question = Question::Nothing;
        true
    }
}

/// Returns the bucket hash `sum` with one bit flipped, so that it does not match the hash that the namenode expects.
fn other_than(sum: Fingerprint) -> Fingerprint {
    let mut bytes = sum.to_bytes();
    bytes[0] ^= 1;
    Fingerprint::from_slice(&bytes).unwrap_or_default()
}
