//! A workload in which all clients flush, sync, append to, truncate and abandon the same few files, called the streamed
//! files.

use std::sync::Arc;
use std::time::Duration;

use doldam_client::{Client, ClientError, FileStatus, FileWriter, Permissions};
use doldam_runtime::random::Random;
use doldam_runtime::tasks::with_causes;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout};

use super::process::Incarnation;
use super::rights::make_world_writable;
use super::stream_snapshots::DIRECTORY;
use super::workload::{Actor, SIZES};
use super::world::World;
use super::{Violation, mixed};
use crate::oracle::stream::{Seen, Session};

/// Files longer than this are recreated instead of appended to.
const LENGTH_MAX: u64 = 400_000;

pub(super) fn path_of(file: usize) -> String {
    format!("/s/f{file}")
}

/// The result of looking up a streamed file.
enum ReadOutcome {
    /// The file exists, open or closed. Holds its status, its observed state, and the bytes that the oracle expects.
    File(Box<FileStatus>, Seen, Vec<u8>),
    /// The file does not exist.
    Absent,
    /// The request failed.
    Unknown,
}

impl Actor {
    /// Runs one random operation on one of the streamed files.
    ///
    /// # Errors
    /// Fails if a result contradicts the oracle.
    pub(super) async fn stream(
        &self,
        client: &Client,
        incarnation: &Arc<Incarnation>,
    ) -> Result<(), Violation> {
        if !self.world().has_streams.get() {
            match make_world_writable(client, DIRECTORY).await {
                Ok(()) => self.world().has_streams.set(true),
                Err(error) => self.tell(0, &format!("make {DIRECTORY}: {}", with_causes(&error))),
            }
            return Ok(());
        }
        let count = self.world().streams.borrow().len() as u64;
        let file = self.chance().below(count) as usize;
        match self.chance().below(10) {
            0..4 => match self.look_at(client, file).await? {
                ReadOutcome::File(_, seen, _) if seen.length as u64 > LENGTH_MAX => {
                    self.create(client, file, incarnation).await
                }
                ReadOutcome::File(..) => self.append(client, file, incarnation).await,
                ReadOutcome::Absent => self.create(client, file, incarnation).await,
                ReadOutcome::Unknown => Ok(()),
            },
            4..6 => self.create(client, file, incarnation).await,
            6 => self.cut(client, file).await,
            _ => self.read_stream(client, file).await.map(drop),
        }
    }

    fn tell(&self, file: usize, what: &str) {
        let who = format!("c{}", self.number());
        self.world().trace.line(&who, format_args!("{}: {what}", path_of(file)));
    }

    fn failed(&self, file: usize, during: &str, error: &ClientError) {
        self.tell(file, &format!("{during}: {}", with_causes(error)));
    }

    async fn look_at(&self, client: &Client, file: usize) -> Result<ReadOutcome, Violation> {
        let since = self.world().streams.borrow()[file].moment();
        let status = client.try_stat(path_of(file)).await;
        let status = match status {
            Ok(status) => status,
            Err(error) => {
                self.failed(file, "look", &error);
                return Ok(ReadOutcome::Unknown);
            }
        };
        let seen = status.as_ref().and_then(Seen::of);
        let bytes = self.world().streams.borrow_mut()[file].saw(since, seen);
        let bytes = bytes.map_err(|what| broken("what is flushed is seen", file, &what))?;
        Ok(match (status, seen) {
            (Some(status), Some(seen)) => ReadOutcome::File(Box::new(status), seen, bytes),
            _ => ReadOutcome::Absent,
        })
    }

    /// Reads the whole file or a random range, and verifies every byte. Returns whether the read succeeded.
    async fn read_stream(&self, client: &Client, file: usize) -> Result<bool, Violation> {
        let since = self.world().streams.borrow()[file].moment();
        let opened = client.open(path_of(file)).await;
        let (reader, seen) = match opened {
            Ok(reader) => {
                let seen = Seen::of(reader.status());
                (Some(reader), seen)
            }
            Err(error) if error.is_not_found() => (None, None),
            Err(error) => {
                self.failed(file, "open", &error);
                return Ok(false);
            }
        };
        let expected = self.world().streams.borrow_mut()[file].saw(since, seen);
        let expected = expected.map_err(|what| broken("what is flushed is seen", file, &what))?;
        let Some(reader) = reader else { return Ok(true) };
        let length = expected.len();
        let (from, count) = match self.chance().below(2) {
            0 => (0, length),
            _ => (self.chance().below(length as u64 + 1) as usize, 100_000),
        };
        match reader.read_at(from as u64, count).await {
            Ok(bytes) if bytes == expected[from..length.min(from + count)] => Ok(true),
            Ok(bytes) => {
                let what = format!("{count} bytes from {from} came as {} others", bytes.len());
                Err(broken("what is read was written", file, &what))
            }
            Err(error) => {
                self.failed(file, "read", &error);
                Ok(false)
            }
        }
    }

    async fn create(
        &self,
        client: &Client,
        file: usize,
        incarnation: &Arc<Incarnation>,
    ) -> Result<(), Violation> {
        let create = client.create(path_of(file)).overwrite(true);
        let create = create.permissions(Permissions::OLD_FILE);
        let replication = 2 + self.chance().below(2) as u32;
        let block_bytes = self.world().settings.stream_block_bytes();
        match create.replication(replication).block_bytes(block_bytes).open().await {
            Ok(writer) => {
                let session = self.world().streams.borrow_mut()[file].opened_new();
                self.tell(file, "is created");
                self.write(file, writer, session, incarnation).await;
            }
            Err(error) => self.failed(file, "create", &error),
        }
        Ok(())
    }

    async fn append(
        &self,
        client: &Client,
        file: usize,
        incarnation: &Arc<Incarnation>,
    ) -> Result<(), Violation> {
        let asked = self.world().streams.borrow()[file].moment();
        let writer = match client.append(path_of(file)).open().await {
            Ok(writer) => writer,
            Err(error) => {
                self.failed(file, "append", &error);
                return Ok(());
            }
        };
        // No other client can change the file while this client holds the lease and writes nothing.
        let since = self.world().streams.borrow()[file].moment();
        let ReadOutcome::File(_, seen, _) = self.look_at(client, file).await? else {
            return Ok(());
        };
        if seen.length as u64 != writer.length() {
            // A length mismatch is acceptable only if the file has changed since the append was requested. The lease
            // may then have expired or been taken by another client, which this writer would notice at its first flush.
            let taken_over = self.world().streams.borrow()[file].moment() != asked;
            let what = format!("{} bytes are seen, {} written on", seen.length, writer.length());
            self.tell(file, &what);
            return if taken_over { Ok(()) } else { Err(broken("one writer", file, &what)) };
        }
        let opened = self.world().streams.borrow_mut()[file].opened_for_append(since, seen);
        let session = opened.map_err(|what| broken("what is flushed is seen", file, &what))?;
        self.tell(file, &format!("is written on behind {}", seen.length));
        self.write(file, writer, session, incarnation).await;
        Ok(())
    }

    async fn write(
        &self,
        file: usize,
        mut writer: FileWriter,
        mut session: Session,
        incarnation: &Arc<Incarnation>,
    ) {
        for _ in 0..=self.chance().below(4) {
            let size = SIZES[self.chance().below(SIZES.len() as u64) as usize];
            let size = if self.chance().below(2) == 0 { size } else { self.chance().below(90_000) };
            if !self.write_new_bytes(file, &mut writer, &mut session, size).await {
                return;
            }
            let step = self.chance().below(8);
            if step < 5 && !self.flush(file, &mut writer, &mut session, step == 0).await {
                return;
            }
            if self.chance().below(3) == 0 {
                sleep(Duration::from_millis(self.chance().below(2000))).await;
            }
        }
        match self.chance().below(8) {
            0 => {
                self.tell(file, "is given up");
                if let Err(error) = writer.abandon().await {
                    self.failed(file, "abandon", &error);
                }
            }
            1 => self.tell(file, "is dropped"),
            2 | 3 => {
                let is_mixed = self.world().settings.is_mixed;
                if is_mixed && self.flush(file, &mut writer, &mut session, true).await {
                    let size = mixed::unflushed_bytes(self.chance());
                    self.write_new_bytes(file, &mut writer, &mut session, size).await;
                    // Only a flush sends a partial frame. The writer dies before the namenode hears of it.
                    let time = Duration::from_millis(1 + self.chance().below(6));
                    _ = timeout(time, self.flush(file, &mut writer, &mut session, false)).await;
                }
                self.tell(file, "its writer is killed");
                self.world().mixed.writer_died();
                incarnation.die();
                self.world().network.drop_process(incarnation, true);
            }
            _ => {
                self.tries(file, &mut session);
                match writer.close().await {
                    Ok(_) => self.done(file, &mut session, "closed", true),
                    Err(error) => self.failed(file, "close", &error),
                }
            }
        }
    }

    /// Writes `size` bytes, and returns whether that succeeded.
    async fn write_new_bytes(
        &self,
        file: usize,
        writer: &mut FileWriter,
        session: &mut Session,
        size: u64,
    ) -> bool {
        let more = mixed::new_bytes(self.world(), self.chance(), size);
        self.world().streams.borrow_mut()[file].writes(session, &more);
        let written = writer.write_all(&more).await;
        written.map_err(|error| self.tell(file, &format!("write: {error}"))).is_ok()
    }

    async fn flush(
        &self,
        file: usize,
        writer: &mut FileWriter,
        session: &mut Session,
        sync: bool,
    ) -> bool {
        self.tries(file, session);
        let flushed = if sync { writer.sync().await } else { writer.flush().await };
        match &flushed {
            Ok(()) => self.done(file, session, if sync { "synced" } else { "flushed" }, sync),
            Err(error) => self.failed(file, "flush", error),
        }
        flushed.is_ok()
    }

    fn tries(&self, file: usize, session: &mut Session) {
        self.world().streams.borrow_mut()[file].tries(session);
        if self.world().may_have_failed_sync.get() {
            self.world().lose_memory();
        }
    }

    fn done(&self, file: usize, session: &mut Session, how: &str, is_durable: bool) {
        self.tell(file, &format!("is {how} at {}", session.bytes.len()));
        self.world().streams.borrow_mut()[file].done(session, is_durable);
    }

    async fn cut(&self, client: &Client, file: usize) -> Result<(), Violation> {
        let least = self.world().streams.borrow()[file].least();
        let Some(least) = least else { return Ok(()) };
        let length = self.chance().below(least as u64 + 1);
        let since = {
            let mut streams = self.world().streams.borrow_mut();
            streams[file].cuts(length as usize);
            streams[file].moment()
        };
        match client.truncate(path_of(file), length).await {
            Ok(_) => {
                self.tell(file, &format!("is cut to {length}"));
                self.world().streams.borrow_mut()[file]
                    .finish_truncate(length as usize, Some(since));
            }
            Err(error) => {
                self.failed(file, "cut", &error);
                self.world().streams.borrow_mut()[file].finish_truncate(length as usize, None);
            }
        }
        Ok(())
    }

    /// Waits after the faults until the file is closed and can be read.
    ///
    /// # Errors
    /// Fails if the file is still open or unreadable at `deadline`.
    pub(super) async fn settle_stream(
        &self,
        client: &Client,
        file: usize,
        deadline: Instant,
    ) -> Result<(), Violation> {
        loop {
            let looked = self.look_at(client, file).await?;
            let is_closed = match looked {
                ReadOutcome::Absent => return Ok(()),
                ReadOutcome::File(status, _, bytes) if !status.being_written => {
                    let block_bytes = self.world().settings.stream_block_bytes();
                    self.world().contents.borrow_mut().knows(&bytes, block_bytes);
                    if self.read_stream(client, file).await? {
                        return Ok(());
                    }
                    true
                }
                ReadOutcome::File(..) | ReadOutcome::Unknown => false,
            };
            if Instant::now() >= deadline {
                let promise = if is_closed {
                    "acknowledged files are read"
                } else {
                    "files that were left are closed"
                };
                return Err(broken(promise, file, "not in time"));
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
}

fn broken(promise: &'static str, file: usize, what: &str) -> Violation {
    Violation::new(promise, format!("{}: {what}", path_of(file)))
}

impl World {
    /// Returns the number of streamed files.
    pub(super) fn stream_count(&self) -> usize {
        self.streams.borrow().len()
    }
}
