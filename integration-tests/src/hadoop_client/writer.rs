//! Splits a file into the same packets that Java's `DFSOutputStream` sends, including its irregular ones.

use std::time::Duration;

use bytes::Bytes;
use doldam_hadoop::checksum::{CHUNK_BYTES, CRC_BYTES};
use doldam_hadoop::transfer::PacketHead;
use doldam_hadoop::wire;
use tokio::time::{Instant, sleep};

use super::streamer::{Goal, Streamer};
use super::{Client, Error};

/// The maximum size of a packet on the wire.
const PACKET_BYTES: u64 = 64 << 10;
/// The bytes that the Java client reserves for a packet header.
const HEAD_BYTES: u64 = 33;
const FLAG_CREATE: u32 = 1;
const FLAG_OVERWRITE: u32 = 2;
const FLAG_APPEND: u32 = 4;
const COMPLETE_ATTEMPTS: u32 = 6;

/// The properties of a new file.
#[derive(Debug, Clone, Copy)]
pub struct CreateOptions {
    /// Whether to replace an existing file.
    pub overwrite: bool,
    /// The replication factor.
    pub replication: u32,
    /// The requested block size.
    pub block_bytes: u64,
}

/// A file that is open for writing. After an error the writer must be dropped, which leaves the file open as if the
/// client had crashed.
pub struct Writer<'a> {
    streamer: Streamer<'a>,
    block_bytes: u64,
    /// The bytes for the next packet. If the last flush ended inside a checksum chunk, they start with that partial
    /// chunk, which must be sent again.
    pending: Vec<u8>,
    /// The offset in the block at which `pending` starts.
    offset: u64,
    /// The offset in the block at which the last flush ended.
    flushed: u64,
    /// How many data bytes fit in the next packet.
    capacity: usize,
    sequence: i64,
}

/// Returns how many data bytes fit in a packet of at most `bytes` on the wire: a whole number of checksum chunks, and
/// at least one.
fn capacity_for(bytes: u64) -> usize {
    let body = bytes.min(PACKET_BYTES).saturating_sub(HEAD_BYTES) as usize;
    (body / (CHUNK_BYTES + CRC_BYTES)).max(1) * CHUNK_BYTES
}

impl Client {
    /// Builds the request that [`create`](Self::create) sends.
    pub fn create_request(&self, path: &str, options: CreateOptions) -> wire::CreateRequest {
        wire::CreateRequest {
            path: path.to_owned(),
            permission: wire::Permission { bits: 0o644 },
            client: self.name.clone(),
            flags: FLAG_CREATE | if options.overwrite { FLAG_OVERWRITE } else { 0 },
            parents: true,
            replication: options.replication,
            block_size: options.block_bytes,
            ..wire::CreateRequest::default()
        }
    }

    /// Creates the file `path` and any missing parent directories.
    ///
    /// # Errors
    /// Fails in the same cases as [`call`](Self::call).
    pub async fn create(&self, path: &str, options: CreateOptions) -> Result<Writer<'_>, Error> {
        let request = self.create_request(path, options);
        let response: wire::StatusResponse = self.call("create", &request).await?;
        Writer::new(self, path, response.status, None)
    }

    /// Opens `path` for appending.
    ///
    /// # Errors
    /// Fails in the same cases as [`call`](Self::call).
    pub async fn append(&self, path: &str) -> Result<Writer<'_>, Error> {
        let (client, flags) = (self.name.clone(), Some(FLAG_APPEND));
        let request = wire::AppendRequest { path: path.to_owned(), client, flags };
        let response: wire::AppendResponse = self.call("append", &request).await?;
        Writer::new(self, path, response.status, response.last_block)
    }
}

impl<'a> Writer<'a> {
    fn new(
        client: &'a Client,
        path: &str,
        status: Option<wire::FileStatus>,
        last_block: Option<wire::LocatedBlock>,
    ) -> Result<Self, Error> {
        let offset = last_block.as_ref().map_or(0, |last| last.block.length());
        let fits = |status: &wire::FileStatus| {
            status.length.checked_rem(status.block_size()) == Some(offset)
                && last_block.is_some() == (offset > 0)
        };
        let Some(status) = status.clone().filter(fits) else {
            let what = format!("{path} was opened as {status:?} with {last_block:?}");
            return Err(client.note(Error::Protocol(what)));
        };
        let block_bytes = status.block_size();
        // If the file ends inside a checksum chunk, the first packet of an append holds only the rest of that chunk.
        let capacity = match offset as usize % CHUNK_BYTES {
            0 => capacity_for(block_bytes - offset),
            used => CHUNK_BYTES - used,
        };
        let streamer = Streamer::new(client, path, status, last_block);
        let pending = Vec::new();
        Ok(Self { streamer, block_bytes, pending, offset, flushed: 0, capacity, sequence: 0 })
    }

    /// Returns the file's status at the time it was opened.
    pub fn status(&self) -> &wire::FileStatus {
        &self.streamer.status
    }

    /// Arranges for the pipeline connection to be closed once, `step` steps from now, so that the first datanode
    /// appears to have failed. Each packet counts as two steps: one before it is sent, and one after.
    pub fn interrupt_at(&mut self, step: u64) {
        self.streamer.steps_to_interruption = Some(step);
    }

    /// Buffers `bytes`, and sends every packet that becomes full.
    ///
    /// # Errors
    /// Fails if the pipeline cannot be set up or recovered.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min(self.capacity - self.pending.len()));
            self.pending.extend_from_slice(part);
            bytes = rest;
            if self.pending.len() == self.capacity {
                self.queue_pending();
                // This copies a quirk of Hadoop 3.3: at the end of a block it computes zero remaining space, so the
                // first packet of the next block holds only one checksum chunk.
                self.capacity = capacity_for(self.block_bytes - self.offset);
                if self.offset == self.block_bytes {
                    self.end_block();
                }
            }
        }
        self.streamer.run(Goal::Sent).await
    }

    /// Makes all written bytes visible to new readers: `hflush`, or `hsync` if `sync` is set.
    ///
    /// # Errors
    /// Fails if the pipeline cannot be recovered or the namenode refuses the call.
    pub async fn flush(&mut self, sync: bool) -> Result<(), Error> {
        let end = self.offset + self.pending.len() as u64;
        let has_data = !self.pending.is_empty();
        if has_data && end != self.flushed {
            self.queue(PacketHead { offset: self.offset, sync, ..PacketHead::default() }, true);
        } else {
            // Copy a quirk of the Java client: if a partial checksum chunk is buffered, it uses up a packet sequence
            // number before it notices that there is nothing new to send.
            self.sequence += i64::from(has_data);
            if sync && end > 0 {
                self.queue(PacketHead { offset: end, sync, ..PacketHead::default() }, false);
            }
        }
        self.flushed = end;
        let partial = self.pending.len().min(end as usize % CHUNK_BYTES);
        self.pending.drain(..self.pending.len() - partial);
        self.offset = end - partial as u64;
        self.capacity = self.capacity.min(capacity_for(self.block_bytes - self.offset));
        self.streamer.flush().await
    }

    /// Waits for `time` while sending pipeline heartbeats, and recovers the pipeline if one fails.
    ///
    /// # Errors
    /// Fails if the pipeline cannot be recovered.
    pub async fn idle(&mut self, time: Duration) -> Result<(), Error> {
        self.streamer.run(Goal::Time(Instant::now() + time)).await
    }

    /// Ends the last block and completes the file.
    ///
    /// # Errors
    /// Fails if the pipeline cannot be recovered or the namenode refuses to complete the file.
    pub async fn close(mut self) -> Result<(), Error> {
        if !self.pending.is_empty() {
            self.queue_pending();
        }
        if self.offset > 0 {
            self.end_block();
        }
        self.streamer.run(Goal::Acknowledged).await?;
        for attempt in 0..COMPLETE_ATTEMPTS {
            if self.streamer.complete().await? {
                return Ok(());
            }
            sleep(Duration::from_millis(400 << attempt)).await;
        }
        Err(Error::Failed("the namenode does not complete the file".to_owned()))
    }

    fn queue_pending(&mut self) {
        self.queue(PacketHead { offset: self.offset, ..PacketHead::default() }, true);
        self.offset += self.pending.len() as u64;
        self.pending.clear();
    }

    fn end_block(&mut self) {
        self.queue(PacketHead { offset: self.offset, last: true, ..PacketHead::default() }, false);
        (self.offset, self.flushed) = (0, 0);
    }

    fn queue(&mut self, head: PacketHead, with_pending: bool) {
        let data = if with_pending { Bytes::copy_from_slice(&self.pending) } else { Bytes::new() };
        let head = PacketHead { sequence: self.sequence, data_bytes: data.len(), ..head };
        self.sequence += 1;
        self.streamer.queue(head, data);
    }
}
