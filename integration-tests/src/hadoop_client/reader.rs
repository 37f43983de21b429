//! Reads a file as it was when it was opened. Each block is read from the first replica that works.

use std::ops::Range;

use doldam_hadoop::checksum::PacketChecksum;
use doldam_hadoop::exception::class;
use doldam_hadoop::transfer::READ_BLOCK;
use doldam_hadoop::wire;
use prost::Message;

use super::connection::Connection;
use super::{Client, Error, Event, address_of, check_status, encode};

/// The length of the range whose block locations the Java client requests when it opens a file.
const PREFETCH_BYTES: u64 = 10 * (128 << 20);

/// A file that is open for reading.
pub struct Reader<'a> {
    client: &'a Client,
    located: wire::LocatedBlocks,
}

impl Client {
    /// Opens `path`, or returns `None` if it is not a file.
    ///
    /// # Errors
    /// Fails in the same cases as [`call`](Self::call), or if the block locations are inconsistent.
    pub async fn open(&self, path: &str) -> Result<Option<Reader<'_>>, Error> {
        let request =
            wire::LocationsRequest { path: path.to_owned(), offset: 0, length: PREFETCH_BYTES };
        let located = match self.call("getBlockLocations", &request).await {
            Ok(wire::LocationsResponse { locations }) => locations,
            Err(error) if error.is(class::FILE_NOT_FOUND) => return Ok(None),
            Err(error) => return Err(error),
        };
        // Require a complete last block. Otherwise the Java client would request its length from a datanode's RPC
        // server, which Doldam does not have.
        let is_usable = |located: &wire::LocatedBlocks| {
            let end = located.blocks.iter().try_fold(0, |offset, block| {
                (block.offset == offset).then(|| offset + block.block.length())
            });
            end == Some(located.file_length)
                && (located.last_block_complete || located.last_block.is_none())
        };
        match located {
            Some(located) if is_usable(&located) => Ok(Some(Reader { client: self, located })),
            other => Err(self.note(Error::Protocol(format!("{path} is located at {other:?}")))),
        }
    }
}

impl Reader<'_> {
    /// Returns the file's length, blocks and state at the time it was opened.
    pub fn located(&self) -> &wire::LocatedBlocks {
        &self.located
    }

    /// Reads the whole file.
    ///
    /// # Errors
    /// Fails if some block has no readable replica.
    pub async fn read_all(&self) -> Result<Vec<u8>, Error> {
        self.read(0..self.located.file_length).await
    }

    /// Reads the part of `range` that is within the file.
    ///
    /// # Errors
    /// Fails if some block in the range has no readable replica.
    pub async fn read(&self, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let length = range.end.min(self.located.file_length).saturating_sub(range.start);
        // Whether a growing buffer is copied depends on the heap, which would make instruction counts vary.
        let mut bytes = Vec::with_capacity(length as usize);
        for block in &self.located.blocks {
            let within =
                |offset: u64| offset.saturating_sub(block.offset).min(block.block.length());
            let part = within(range.start)..within(range.end);
            if !part.is_empty() {
                bytes.extend(self.read_block(block, part).await?);
            }
        }
        Ok(bytes)
    }

    async fn read_block(
        &self,
        block: &wire::LocatedBlock,
        range: Range<u64>,
    ) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        let mut failures = Vec::new();
        for node in &block.locations {
            // As in the Java client, bytes already read from a failed replica are kept, and the next replica supplies
            // the rest.
            let rest = range.start + bytes.len() as u64..range.end;
            match self.read_replica(block, node, rest, &mut bytes).await {
                Err(error) if (bytes.len() as u64) < range.end - range.start => {
                    failures.push(error.to_string());
                }
                _ => {
                    if !failures.is_empty() {
                        self.client.report(Event::ReadFailover, &failures.join("; "));
                    }
                    return Ok(bytes);
                }
            }
        }
        Err(Error::Failed(format!("no replica of block {} works: {failures:?}", block.block.id)))
    }

    /// Reads `range` of the replica on `node` and appends it to `bytes`, stopping at the first wrong CRC.
    ///
    /// # Errors
    /// Fails if the datanode is unreachable, refuses the read, or sends a wrong CRC.
    pub async fn read_replica(
        &self,
        block: &wire::LocatedBlock,
        node: &wire::Datanode,
        range: Range<u64>,
        bytes: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let (client, address) = (self.client, address_of(node));
        let request = wire::ReadBlock {
            header: client.header(&block.block, &block.token),
            offset: range.start,
            length: range.end - range.start,
            with_checksums: Some(true),
        };
        let request = encode::operation(READ_BLOCK, &request);
        let start = async |mut connection: Connection| {
            connection.send(&request).await?;
            let response: wire::OperationResponse = connection.message().await?;
            Ok::<_, Error>((connection, response))
        };
        let read = async {
            // The datanode may have closed an idle connection.
            let reused = match client.take_idle(&address) {
                Some(connection) => {
                    start(connection).await.map_err(|error| client.note(error)).ok()
                }
                None => None,
            };
            let (mut connection, response) = match reused {
                Some(started) => started,
                None => start(client.connect(&address).await?).await?,
            };
            check_status(&response)?;
            receive_packets(&mut connection, &response, range, bytes).await?;
            let verified = wire::ReadStatus { status: wire::Status::ChecksumOk.into() };
            connection.send(&verified.encode_length_delimited_to_vec()).await?;
            client.keep_idle(&address, connection);
            Ok(())
        };
        read.await.map_err(|error| client.note(error))
    }
}

/// Receives packets up to the empty last one, and appends their part of `range` to `bytes`.
async fn receive_packets(
    connection: &mut Connection,
    response: &wire::OperationResponse,
    range: Range<u64>,
    bytes: &mut Vec<u8>,
) -> Result<(), Error> {
    let invalid = || Error::Protocol(format!("{response:?} does not start a read of {range:?}"));
    let start = response.read.as_ref().ok_or_else(invalid)?;
    let checksum = PacketChecksum::try_from(start.checksum).map_err(|_| invalid())?;
    let chunk_bytes = checksum.chunk_bytes() as u64;
    if start.offset != range.start - range.start % chunk_bytes {
        return Err(invalid());
    }
    let (mut offset, mut sequence) = (start.offset, 0);
    loop {
        let (head, crcs, data) = connection.packet().await?;
        let is_end = offset >= range.end;
        let is_next = head.sequence == sequence && (is_end || head.offset == offset);
        if !is_next || head.last != is_end || data.is_empty() != is_end {
            return Err(Error::Protocol(format!("{head:?} at {offset} in a read of {range:?}")));
        }
        if is_end {
            return Ok(());
        }
        if !checksum.matches(&crcs, &data) {
            return Err(Error::Protocol(format!("{head:?} has a wrong CRC")));
        }
        let within = |position: u64| data.len().min(position.saturating_sub(offset) as usize);
        bytes.extend_from_slice(&data[within(range.start)..within(range.end)]);
        offset += data.len() as u64;
        sequence += 1;
    }
}
