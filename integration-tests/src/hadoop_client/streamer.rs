//! Sends a writer's packets, and sets up and recovers its pipelines, following the steps of Java's `DataStreamer`.
//!
//! The Java client does this in background threads. Here it happens whenever the writer waits for a [`Goal`].

use std::collections::VecDeque;

use bytes::Bytes;
use doldam_hadoop::transfer::{HEARTBEAT, PacketHead, TRANSFER_BLOCK, WRITE_BLOCK};
use doldam_hadoop::wire::{self, write_block::Stage};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::connection::Connection;
use super::{Client, Error, Event, address_of, check_status, encode};

/// The maximum number of unacknowledged packets.
const WINDOW: usize = 80;
const NEW_BLOCK_ATTEMPTS: usize = 4;
const REPLACEMENT_ATTEMPTS: usize = 3;
/// The maximum number of consecutive pipeline recoveries without an acknowledgement.
const RECOVERIES_MAX: u32 = 5;

/// The condition that a writer waits for while the streamer runs.
#[derive(Debug, Clone, Copy)]
pub(super) enum Goal {
    Sent,
    Acknowledged,
    Time(Instant),
}

/// The failure of the datanode at a position in the pipeline.
struct BadNode {
    position: usize,
    cause: Error,
}

impl From<Error> for BadNode {
    /// Blames the first datanode of the pipeline, because the error does not identify a datanode.
    fn from(cause: Error) -> Self {
        Self { position: 0, cause }
    }
}

pub(super) struct Streamer<'a> {
    client: &'a Client,
    path: String,
    pub(super) status: wire::FileStatus,
    pub(super) steps_to_interruption: Option<u64>,
    /// The pipeline stage. It is `Create` or `Append` until a pipeline is set up, then `Streaming`, and `Close` once
    /// the block's last packet is due.
    stage: Stage,
    /// The current or the previous block, with its acknowledged length.
    block: Option<wire::Block>,
    token: wire::Token,
    nodes: Vec<wire::Datanode>,
    connection: Option<Connection>,
    queued: VecDeque<(PacketHead, Bytes)>,
    in_flight: VecDeque<(PacketHead, Bytes)>,
    sent_bytes: u64,
    last_sent: Instant,
    last_heard: Instant,
    /// Datanodes to exclude when allocating a new block.
    excluded: Vec<wire::Datanode>,
    /// Datanodes to exclude when choosing a replacement for a failed one.
    failed: Vec<wire::Datanode>,
    recoveries: u32,
    /// Whether the file was appended to or flushed. If so, every failed datanode is replaced.
    wants_full_pipeline: bool,
    /// Whether a pipeline was set up since the last `fsync` RPC to the namenode, so that the next flush must send one.
    needs_fsync: bool,
}

impl<'a> Streamer<'a> {
    /// Creates a streamer. For an append that continues a partial block, `last_block` is that block.
    pub(super) fn new(
        client: &'a Client,
        path: &str,
        status: wire::FileStatus,
        last_block: Option<wire::LocatedBlock>,
    ) -> Self {
        let is_append = last_block.is_some();
        let wire::LocatedBlock { block, token, locations, .. } = last_block.unwrap_or_default();
        Self {
            client,
            path: path.to_owned(),
            status,
            steps_to_interruption: None,
            stage: if is_append { Stage::Append } else { Stage::Create },
            sent_bytes: block.length(),
            block: is_append.then_some(block),
            token,
            nodes: locations,
            connection: None,
            queued: VecDeque::new(),
            in_flight: VecDeque::new(),
            last_sent: Instant::now(),
            last_heard: Instant::now(),
            excluded: Vec::new(),
            failed: Vec::new(),
            recoveries: 0,
            wants_full_pipeline: is_append,
            needs_fsync: false,
        }
    }

    pub(super) fn queue(&mut self, head: PacketHead, data: Bytes) {
        self.queued.push_back((head, data));
    }

    /// Waits until all packets are acknowledged. The first flush on each pipeline also sends an `fsync` RPC to the
    /// namenode.
    pub(super) async fn flush(&mut self) -> Result<(), Error> {
        self.run(Goal::Acknowledged).await?;
        if std::mem::take(&mut self.needs_fsync) {
            let request = wire::FsyncRequest {
                path: self.path.clone(),
                client: self.client.name.clone(),
                last_block_length: Some(self.block().length().cast_signed()),
                file_id: self.status.file_id,
            };
            self.client.call::<wire::Empty>("fsync", &request).await?;
            // Restart the timeout, because no pipeline heartbeat was sent during the namenode call.
            self.last_heard = Instant::now();
        }
        self.wants_full_pipeline = true;
        Ok(())
    }

    pub(super) async fn complete(&self) -> Result<bool, Error> {
        let request = wire::CompleteRequest {
            path: self.path.clone(),
            client: self.client.name.clone(),
            last: self.block.clone(),
            file_id: self.status.file_id,
        };
        Ok(self.client.call::<wire::BoolResponse>("complete", &request).await?.result)
    }

    pub(super) async fn run(&mut self, goal: Goal) -> Result<(), Error> {
        loop {
            let (is_reached, deadline) = match goal {
                Goal::Sent => (self.queued.is_empty(), None),
                Goal::Acknowledged => (self.queued.is_empty() && self.in_flight.is_empty(), None),
                Goal::Time(deadline) => (Instant::now() >= deadline, Some(deadline)),
            };
            match (self.stage, deadline) {
                _ if is_reached => return Ok(()),
                (Stage::Create | Stage::Append, Some(deadline)) if self.queued.is_empty() => {
                    sleep_until(deadline).await;
                }
                (Stage::Create, _) => self.add_block().await?,
                (Stage::Append, _) => self.resume(None).await?,
                _ => {
                    if let Err(bad) = self.step(deadline).await {
                        self.recover(bad).await?;
                    }
                }
            }
        }
    }

    fn block(&self) -> wire::Block {
        self.block.clone().unwrap_or_default()
    }

    fn connection(&mut self) -> Result<&mut Connection, Error> {
        let interrupted = || Error::Network("the pipeline was interrupted".to_owned());
        self.connection.as_mut().ok_or_else(interrupted)
    }

    /// Sends a packet or a heartbeat, or waits for an acknowledgement.
    async fn step(&mut self, deadline: Option<Instant>) -> Result<(), BadNode> {
        let window =
            if self.queued.front().is_some_and(|(head, _)| head.last) { 1 } else { WINDOW };
        if self.stage == Stage::Streaming
            && self.in_flight.len() < window
            && let Some((head, data)) = self.queued.pop_front()
        {
            if head.last {
                self.stage = Stage::Close;
            }
            let packet = encode::packet(head, &data);
            self.in_flight.push_back((head, data));
            self.count_step();
            self.send(&packet).await?;
            self.sent_bytes = self.sent_bytes.max(head.offset + head.data_bytes as u64);
            self.count_step();
            return Ok(());
        }
        let timeout = self.client.config.timeout;
        let heartbeat_due = self.last_sent + timeout / 2;
        if Instant::now() >= heartbeat_due {
            let head = PacketHead { sequence: HEARTBEAT, ..PacketHead::default() };
            return self.send(&encode::packet(head, &[])).await;
        }
        let expiry = self.last_heard + timeout + timeout / 12 * self.nodes.len() as u32;
        let wake = heartbeat_due.min(deadline.unwrap_or(expiry)).min(expiry);
        match timeout_at(wake, self.connection()?.message()).await {
            Ok(ack) => self.acknowledge(&ack?),
            Err(_) if wake < expiry => Ok(()),
            Err(_) => Err(Error::Network("the pipeline does not respond".to_owned()).into()),
        }
    }

    fn count_step(&mut self) {
        if self.steps_to_interruption == Some(0) {
            self.connection = None;
        }
        self.steps_to_interruption =
            self.steps_to_interruption.and_then(|steps| steps.checked_sub(1));
    }

    async fn send(&mut self, packet: &[u8]) -> Result<(), BadNode> {
        let sent = self.connection()?.send(packet).await;
        self.last_sent = Instant::now();
        if sent.is_err() {
            // Read the remaining acknowledgements: the first datanode may have reported another datanode as failed
            // before it closed the connection.
            while let Ok(ack) = self.connection()?.message().await {
                self.acknowledge(&ack)?;
                if self.stage == Stage::Create {
                    return Ok(());
                }
            }
        }
        Ok(sent?)
    }

    fn acknowledge(&mut self, ack: &wire::PipelineAck) -> Result<(), BadNode> {
        self.last_heard = Instant::now();
        let invalid = |nodes| Error::Protocol(format!("unexpected {ack:?} from {nodes} datanodes"));
        let nodes = self.nodes.len();
        let success = i32::from(wire::Status::Success);
        match ack.replies.iter().rposition(|reply| *reply != success) {
            Some(position) if position < nodes => {
                return Err(BadNode { position, cause: Error::Failed(format!("{ack:?}")) });
            }
            None if ack.replies.len() == nodes => {}
            _ => return Err(invalid(nodes).into()),
        }
        if ack.sequence == HEARTBEAT {
            self.client.report(Event::Heartbeat, &self.path);
            return Ok(());
        }
        let oldest = self.in_flight.front().map(|(head, _)| *head);
        let head =
            oldest.filter(|head| head.sequence == ack.sequence).ok_or_else(|| invalid(nodes))?;
        self.in_flight.pop_front();
        self.recoveries = 0;
        let length = Some(head.offset + head.data_bytes as u64);
        self.block = Some(wire::Block { length, ..self.block() });
        if head.last {
            self.end_block();
        }
        Ok(())
    }

    fn end_block(&mut self) {
        (self.stage, self.connection) = (Stage::Create, None);
    }

    async fn add_block(&mut self) -> Result<(), Error> {
        let (path, client) = (self.path.clone(), self.client.name.clone());
        let (previous, file_id) = (self.block.clone(), self.status.file_id);
        for _ in 0..NEW_BLOCK_ATTEMPTS {
            let request = wire::AddBlockRequest {
                favoured: Vec::new(),
                path: path.clone(),
                client: client.clone(),
                previous: previous.clone(),
                excluded: self.excluded.clone(),
                file_id,
                flags: Vec::new(),
            };
            let wire::BlockResponse { block: new } = self.client.call("addBlock", &request).await?;
            if new.locations.is_empty() {
                return Err(self
                    .client
                    .note(Error::Protocol(format!("addBlock returned {new:?}"))));
            }
            self.block = Some(wire::Block { length: Some(0), ..new.block });
            (self.token, self.nodes, self.sent_bytes) = (new.token, new.locations, 0);
            let Err(bad) = self.connect(Stage::Create, 0).await else {
                self.stage = Stage::Streaming;
                return Ok(());
            };
            let block = self.block();
            let path = path.clone();
            let client = client.clone();
            let request = wire::AbandonBlockRequest { block, path, client, file_id };
            let cause = self.client.note(bad.cause);
            self.client.call::<wire::Empty>("abandonBlock", &request).await?;
            self.client.report(Event::AbandonedBlock, &format!("{}: {cause}", self.path));
            self.excluded.push(self.nodes.remove(bad.position));
        }
        Err(Error::Failed("no pipeline accepts a new block".to_owned()))
    }

    /// Sends `WRITE_BLOCK` to the first datanode.
    async fn connect(&mut self, stage: Stage, generation: u64) -> Result<(), BadNode> {
        self.needs_fsync = true;
        let announced = wire::Block { length: self.status.block_size, ..self.block() };
        let request = wire::WriteBlock {
            header: self.client.header(&announced, &self.token),
            downstream: self.nodes[1..].to_vec(),
            stage: stage.into(),
            pipeline_size: self.nodes.len() as u32,
            acknowledged: self.block().length(),
            sent: self.sent_bytes,
            generation,
            checksum: encode::CHECKSUM,
        };
        let mut connection = self.client.connect(&address_of(&self.nodes[0])).await?;
        connection.send(&encode::operation(WRITE_BLOCK, &request)).await?;
        let response: wire::OperationResponse = connection.message().await?;
        if let Err(cause) = check_status(&response) {
            let link = response.first_bad_link();
            let is_named = |node: &wire::Datanode| link.is_empty() || address_of(node) == link;
            return Err(match self.nodes.iter().position(is_named) {
                Some(position) => BadNode { position, cause },
                None => Error::Protocol(format!("{response:?} names a foreign datanode")).into(),
            });
        }
        self.connection = Some(connection);
        (self.last_sent, self.last_heard) = (Instant::now(), Instant::now());
        Ok(())
    }

    async fn recover(&mut self, bad: BadNode) -> Result<(), Error> {
        self.connection = None;
        while let Some(packet) = self.in_flight.pop_back() {
            self.queued.push_front(packet);
        }
        self.recoveries += 1;
        if self.recoveries > RECOVERIES_MAX {
            let cause = self.client.note(bad.cause);
            return Err(Error::Failed(format!("too many recoveries for one packet: {cause}")));
        }
        self.resume(Some(bad)).await
    }

    /// Sets up a pipeline for the current block under a new generation stamp, without the `bad` datanode.
    async fn resume(&mut self, mut bad: Option<BadNode>) -> Result<(), Error> {
        let mut details = self.path.clone();
        let (generation, event) = loop {
            let (stage, event) = setup_for(self.stage, bad.is_some());
            if let Some(BadNode { position, cause }) = bad {
                let node = self.nodes.remove(position);
                details += &format!(", {} failed: {}", address_of(&node), self.client.note(cause));
                self.failed.push(node);
            }
            if self.nodes.is_empty() {
                return Err(Error::Failed(format!("all datanodes are bad: {details}")));
            }
            if self.wants_replacement()
                && let Err(error) = self.replace().await
                && !self.client.config.is_best_effort
            {
                return Err(error);
            }
            let request =
                wire::UpdateBlockRequest { block: self.block(), client: self.client.name.clone() };
            let wire::BlockResponse { block: new } =
                self.client.call("updateBlockForPipeline", &request).await?;
            self.token = new.token;
            match self.connect(stage, new.block.generation).await {
                Ok(()) => break (new.block.generation, event),
                Err(next) => bad = Some(next),
            }
        };
        let request = wire::UpdatePipelineRequest {
            client: self.client.name.clone(),
            old_block: self.block(),
            new_block: wire::Block { generation, ..self.block() },
            nodes: self.nodes.iter().map(|node| node.id.clone()).collect(),
        };
        self.client.call::<wire::Empty>("updatePipeline", &request).await?;
        self.client.report(event, &details);
        (self.block, self.last_heard) = (Some(request.new_block), Instant::now());
        if std::mem::replace(&mut self.stage, Stage::Streaming) == Stage::Close {
            // Close recovery has finalized the block on the datanodes, so its last packet need not be sent.
            self.queued.pop_front();
            self.recoveries = 0;
            self.end_block();
        }
        Ok(())
    }

    /// Returns whether a failed datanode should be replaced, following the Java client's default policy.
    fn wants_replacement(&self) -> bool {
        let (wanted, nodes) = (self.status.replication() as usize, self.nodes.len());
        (self.stage != Stage::Close || self.client.config.replaces_at_close)
            && wanted >= 3
            && nodes < wanted
            && (nodes <= wanted / 2 || self.wants_full_pipeline)
    }

    async fn replace(&mut self) -> Result<(), Error> {
        let mut excluded = self.failed.clone();
        for attempt in 0..REPLACEMENT_ATTEMPTS {
            let request = wire::AdditionalDatanodeRequest {
                path: self.path.clone(),
                block: self.block(),
                survivors: self.nodes.clone(),
                excluded: excluded.clone(),
                count: 1,
                client: self.client.name.clone(),
                file_id: self.status.file_id,
            };
            let wire::BlockResponse { block: new } =
                self.client.call("getAdditionalDatanode", &request).await?;
            let is_new = |node: &&wire::Datanode| self.nodes.iter().all(|old| old.id != node.id);
            let added = new.locations.iter().find(is_new);
            let Some(added) = added.filter(|_| new.locations.len() == self.nodes.len() + 1) else {
                break;
            };
            let source = &self.nodes[attempt % self.nodes.len()];
            match self.transfer(source, added, &new.token).await {
                Ok(()) => {
                    self.client.report(Event::Replacement, &address_of(added));
                    self.nodes = new.locations;
                    return Ok(());
                }
                Err(error) => {
                    self.client.note(error);
                    excluded.push(added.clone());
                }
            }
        }
        Err(Error::Failed("a failed datanode cannot be replaced".to_owned()))
    }

    async fn transfer(
        &self,
        source: &wire::Datanode,
        target: &wire::Datanode,
        token: &wire::Token,
    ) -> Result<(), Error> {
        let header = self.client.header(&self.block(), token);
        let request = wire::TransferBlock { header, targets: vec![target.clone()] };
        let mut connection = self.client.connect(&address_of(source)).await?;
        connection.send(&encode::operation(TRANSFER_BLOCK, &request)).await?;
        check_status(&connection.message().await?)
    }
}

/// Returns the stage with which to set up a pipeline for an existing block, and the event to report on success.
fn setup_for(stage: Stage, is_recovery: bool) -> (Stage, Event) {
    match stage {
        Stage::Append if is_recovery => (Stage::AppendRecovery, Event::AppendRecovery),
        Stage::Append => (Stage::Append, Event::Append),
        Stage::Close => (Stage::CloseRecovery, Event::CloseRecovery),
        _ => (Stage::StreamingRecovery, Event::StreamingRecovery),
    }
}
