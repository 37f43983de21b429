//! A writer like that of HBase's log. It sends a file's only block to all datanodes itself, and recovers nothing.

use doldam_hadoop::checksum::CHUNK_BYTES;
use doldam_hadoop::transfer::{HEARTBEAT, PacketHead, WRITE_BLOCK};
use doldam_hadoop::wire;
use futures::future::try_join_all;

use super::connection::Connection;
use super::{Client, CreateOptions, Error, Event, address_of, check_status, encode};

/// An open file with one block. After an error, the file's lease must be recovered.
pub struct FanOutWriter<'a> {
    client: &'a Client,
    path: String,
    file_id: Option<u64>,
    /// The block and its datanodes.
    pub block: wire::LocatedBlock,
    /// A connection to each datanode.
    pub connections: Vec<Connection>,
    /// The last partial checksum chunk, which the next packet repeats.
    tail: Vec<u8>,
    length: u64,
    sent: i64,
    acknowledged: i64,
}

impl Client {
    /// Allocates the block of the new, open file `path`, and connects to all of its datanodes.
    ///
    /// # Errors
    /// Fails if a server refuses or does not respond.
    pub async fn fan_out(
        &self,
        path: &str,
        file_id: Option<u64>,
    ) -> Result<FanOutWriter<'_>, Error> {
        let (path, client) = (path.to_owned(), self.name.clone());
        let request =
            wire::AddBlockRequest { path: path.clone(), client, file_id, ..Default::default() };
        let wire::BlockResponse { block } = self.call("addBlock", &request).await?;
        let request = wire::WriteBlock {
            header: self.header(&block.block, &block.token),
            stage: wire::write_block::Stage::Create.into(),
            pipeline_size: 1,
            checksum: encode::CHECKSUM,
            ..wire::WriteBlock::default()
        };
        let operation = &encode::operation(WRITE_BLOCK, &request);
        let connect = |node| async move {
            let mut connection = self.connect(&address_of(node)).await?;
            connection.send(operation).await?;
            check_status(&connection.message().await?).map(|()| connection)
        };
        let connections = try_join_all(block.locations.iter().map(connect)).await?;
        let tail = Vec::new();
        Ok(FanOutWriter {
            client: self,
            path,
            file_id,
            block,
            connections,
            tail,
            length: 0,
            sent: 0,
            acknowledged: 0,
        })
    }

    /// Creates `path`, and calls [`fan_out`](Self::fan_out).
    ///
    /// # Errors
    /// As [`fan_out`](Self::fan_out).
    pub async fn create_fan_out(
        &self,
        path: &str,
        options: CreateOptions,
    ) -> Result<FanOutWriter<'_>, Error> {
        let file_id = self.create(path, options).await?.status().file_id;
        self.fan_out(path, file_id).await
    }
}

impl FanOutWriter<'_> {
    /// Sends `bytes` as one packet, without waiting for its acknowledgement.
    ///
    /// # Errors
    /// Fails if a connection breaks.
    pub async fn send(&mut self, bytes: &[u8], sync: bool) -> Result<(), Error> {
        let offset = self.length - self.tail.len() as u64;
        self.tail.extend_from_slice(bytes);
        let packet = encode::packet(
            PacketHead { offset, sequence: self.sent, sync, ..PacketHead::default() },
            &self.tail,
        );
        self.tail.drain(..self.tail.len() / CHUNK_BYTES * CHUNK_BYTES);
        (self.length, self.sent) = (self.length + bytes.len() as u64, self.sent + 1);
        self.send_to_all(&packet).await
    }

    /// Sends a heartbeat, and waits until every datanode has acknowledged it and all packets.
    ///
    /// # Errors
    /// Fails if a datanode reports an error or does not respond.
    pub async fn heartbeat(&mut self) -> Result<(), Error> {
        self.acknowledged().await?;
        self.send_to_all(&encode::packet(
            PacketHead { sequence: HEARTBEAT, ..PacketHead::default() },
            &[],
        ))
        .await?;
        try_join_all(self.connections.iter_mut().map(|connection| expect(connection, HEARTBEAT)))
            .await
            .map(drop)
    }

    /// Waits until every datanode has acknowledged every packet.
    ///
    /// # Errors
    /// As [`heartbeat`](Self::heartbeat).
    pub async fn acknowledged(&mut self) -> Result<(), Error> {
        for sequence in self.acknowledged..self.sent {
            let acks = self.connections.iter_mut().map(|connection| expect(connection, sequence));
            try_join_all(acks).await.map_err(|error| self.client.note(error))?;
        }
        self.acknowledged = self.sent;
        Ok(())
    }

    /// Ends the block and completes the file.
    ///
    /// # Errors
    /// Fails if a server refuses or does not respond.
    pub async fn close(mut self) -> Result<(), Error> {
        let last = PacketHead {
            offset: self.length,
            sequence: self.sent,
            last: true,
            ..PacketHead::default()
        };
        self.sent += 1;
        self.send_to_all(&encode::packet(last, &[])).await?;
        self.acknowledged().await?;
        let request = wire::CompleteRequest {
            path: self.path,
            client: self.client.name.clone(),
            last: Some(wire::Block { length: Some(self.length), ..self.block.block }),
            file_id: self.file_id,
        };
        if !self.client.call::<wire::BoolResponse>("complete", &request).await?.result {
            return Err(Error::Failed("the namenode does not complete the file".to_owned()));
        }
        self.client.report(Event::FanOut, &request.path);
        Ok(())
    }

    async fn send_to_all(&mut self, packet: &[u8]) -> Result<(), Error> {
        try_join_all(self.connections.iter_mut().map(|connection| connection.send(packet)))
            .await
            .map(drop)
    }
}

async fn expect(connection: &mut Connection, sequence: i64) -> Result<(), Error> {
    loop {
        let ack: wire::PipelineAck = connection.message().await?;
        if ack.replies != [i32::from(wire::Status::Success)] {
            return Err(Error::Failed(format!("packet {sequence} was refused: {ack:?}")));
        } else if ack.sequence == sequence {
            return Ok(());
        } else if ack.sequence != HEARTBEAT {
            return Err(Error::Protocol(format!(
                "expected the acknowledgement of packet {sequence}: {ack:?}"
            )));
        }
    }
}
