//! Hadoop clients that write files. Each file has one writer, which stops using the file if a create or append call has
//! an unknown outcome.

use std::cell::Cell;
use std::time::Duration;

use doldam_hadoop::exception::class;
use doldam_hadoop::wire;
use doldam_runtime::random::Random;
use futures::future::join;

use super::reading::Found;
use super::{Actor, broken, path_of, with_leases};
use crate::hadoop_client::{Client, CreateOptions, Error, Writer};
use crate::oracle::stream::{Seen, Session, StreamFile};
use crate::simulation::settings::pick;
use crate::simulation::{Violation, mixed};

/// Write sizes around the boundaries of Hadoop's checksum chunks (512 bytes), its packets, Doldam's checksum chunks (64
/// KiB) and blocks.
const SIZES: [u64; 10] = [0, 1, 511, 512, 513, 64_512, 65_535, 65_536, 65_537, 131_072];
/// A writer's pause that exceeds both the datanode timeouts and the hard lease limit.
const LONG_PAUSE: Duration = Duration::from_secs(22);
/// How long a writer needs to send its unflushed bytes.
const SEND_TIME: Duration = Duration::from_millis(200);
const APPLIES_ONCE: &str = "a retried call applies once";
const ONE_WRITER: &str = "one writer";
pub(super) const HEALTHY: &str = "a healthy cluster takes files";

/// A file that is being written, together with its write session in the oracle.
pub(super) struct OpenFile<'a> {
    file: usize,
    path: String,
    pub(super) writer: Writer<'a>,
    pub(super) session: Session,
}

impl Actor<'_> {
    /// Creates a file, and then appends to it or replaces it a few times.
    pub(super) async fn write_file(&self, client: &Client) -> Result<(), Violation> {
        let file = self.new_file();
        let mut opened = self.create(client, file, false).await?;
        while let Some(open) = opened.take() {
            let is_closed = Box::pin(self.write_and_end(client, open)).await?;
            opened = match self.chance.below(6) {
                _ if !self.world.is_injecting_faults.get() => None,
                0 | 1 => None,
                2 => self.create(client, file, true).await?,
                _ if is_closed || self.recover(client, file).await?.is_some() => {
                    self.append(client, file).await?
                }
                _ => None,
            };
        }
        Ok(())
    }

    pub(super) fn new_file(&self) -> usize {
        let mut files = self.world.hadoop.files.borrow_mut();
        files.push(StreamFile::default());
        files.len() - 1
    }

    pub(super) async fn create<'a>(
        &self,
        client: &'a Client,
        file: usize,
        overwrite: bool,
    ) -> Result<Option<OpenFile<'a>>, Violation> {
        let path = path_of(file);
        let replication = pick(&self.chance, &[2, 3, 3]);
        let block_bytes = self.world.settings.stream_block_bytes() << self.chance.below(3);
        let options = CreateOptions { overwrite, replication, block_bytes };
        let mut session = self.oracle(file, StreamFile::opened_new);
        self.oracle(file, |oracle| oracle.tries(&mut session));
        let created = client.create(&path, options).await;
        let Some(writer) = self.once(&path, "create", created)? else { return Ok(None) };
        self.tell(&path, format!("is created with {options:?}"));
        self.oracle(file, |oracle| oracle.done(&mut session, true));
        Ok(Some(OpenFile { file, path, writer, session }))
    }

    /// Opens a file for appending. The caller must know that the file is closed.
    pub(super) async fn append<'a>(
        &self,
        client: &'a Client,
        file: usize,
    ) -> Result<Option<OpenFile<'a>>, Violation> {
        let path = path_of(file);
        let Some((seen, mut session)) = self.expect_closed(client, file).await? else {
            return Ok(None);
        };
        let opened = client.append(&path).await;
        let Some(writer) = self.once(&path, "append", opened)? else { return Ok(None) };
        if writer.status().length != seen.length as u64 {
            let what = format!("{seen:?} is opened as {:?}", writer.status());
            return Err(broken(ONE_WRITER, &path, what));
        }
        self.tell(&path, format!("is appended to after {}", seen.length));
        self.oracle(file, |oracle| oracle.tries(&mut session));
        Ok(Some(OpenFile { file, path, writer, session }))
    }

    /// Reads a file that must be closed. From then on, the oracle accepts only what was read.
    async fn expect_closed(
        &self,
        client: &Client,
        file: usize,
    ) -> Result<Option<(Seen, Session)>, Violation> {
        let (path, since) = (path_of(file), self.oracle(file, |oracle| oracle.moment()));
        let Found::File(seen) = self.read(client, file).await? else { return Ok(None) };
        if !seen.is_closed {
            return Err(broken(ONE_WRITER, &path, "it was reported closed, but is open"));
        }
        let session = self.oracle(file, |oracle| oracle.opened_for_append(since, seen));
        Ok(Some((seen, session.map_err(|what| broken(ONE_WRITER, &path, what))?)))
    }

    /// Recovers the lease as another client would. Returns the closed file, if it could be read.
    pub(super) async fn recover(
        &self,
        client: &Client,
        file: usize,
    ) -> Result<Option<Seen>, Violation> {
        let path = path_of(file);
        let recovered = self.client(true).recover_lease(&path).await;
        if self.tolerate(&path, "recover the lease", recovered).is_none() {
            return Ok(None);
        }
        Ok(self.expect_closed(client, file).await?.map(|(seen, _)| seen))
    }

    /// Writes and flushes, and then closes the file, abandons it, or has its lease taken away. Returns whether the file
    /// is known to be closed.
    pub(super) async fn write_and_end(
        &self,
        client: &Client,
        mut open: OpenFile<'_>,
    ) -> Result<bool, Violation> {
        let path = open.path.clone();
        if self.one_in(3) {
            open.writer.interrupt_at(self.chance.below(12));
        }
        for _ in 0..self.chance.below(5) {
            let stepped = self.step(client, &mut open).await?;
            if self.tolerate(&path, "write", stepped).is_none() {
                return Ok(false);
            }
        }
        match self.chance.below(8) {
            0 | 1 => {
                if self.world.settings.is_mixed {
                    self.tolerate(&path, "write", self.leave_unflushed_bytes(&mut open).await);
                }
                self.tell(&path, "its writer is killed");
                self.world.mixed.writer_died();
                Ok(false)
            }
            2 => Box::pin(self.fence(client, open)).await,
            roll => {
                if roll == 3 {
                    open.writer.interrupt_at(self.chance.below(4));
                }
                Ok(self.tolerate(&path, "close", self.close(open).await).is_some())
            }
        }
    }

    /// Writes, and may then flush, read the file, and pause.
    async fn step(
        &self,
        client: &Client,
        open: &mut OpenFile<'_>,
    ) -> Result<Result<(), Error>, Violation> {
        let size =
            if self.one_in(2) { pick(&self.chance, &SIZES) } else { self.chance.below(90_000) };
        let roll = self.chance.below(8);
        let written = async {
            self.write(open, size).await?;
            if roll < 5 {
                self.flush(open, roll < 2).await?;
            }
            if roll == 2 {
                // Also test a sync that has no new data.
                self.flush(open, true).await?;
            }
            let pause_ms = pick(&self.chance, &[0, 0, 0, 0, 100, 700, 1500, 5000]);
            open.writer.idle(Duration::from_millis(pause_ms)).await
        };
        if let Err(error) = written.await {
            return Ok(Err(error));
        }
        if self.one_in(2) {
            return Ok(Ok(()));
        }
        let (found, idled) = while_idle(&mut open.writer, self.read(client, open.file)).await;
        found.map(|_| idled)
    }

    pub(super) fn new_bytes(&self, size: u64) -> Vec<u8> {
        mixed::new_bytes(self.world, &self.chance, size)
    }

    async fn leave_unflushed_bytes(&self, open: &mut OpenFile<'_>) -> Result<(), Error> {
        self.flush(open, true).await?;
        self.write(open, mixed::unflushed_bytes(&self.chance)).await?;
        open.writer.idle(SEND_TIME).await
    }

    async fn write(&self, open: &mut OpenFile<'_>, size: u64) -> Result<(), Error> {
        let bytes = self.new_bytes(size);
        self.oracle(open.file, |oracle| oracle.writes(&mut open.session, &bytes));
        self.tell(&open.path, format!("is written to {}", open.session.bytes.len()));
        self.may_flush();
        open.writer.write(&bytes).await
    }

    async fn flush(&self, open: &mut OpenFile<'_>, sync: bool) -> Result<(), Error> {
        self.may_flush();
        open.writer.flush(sync).await?;
        let how = if sync { "synced" } else { "flushed" };
        self.tell(&open.path, format!("is {how} at {}", open.session.bytes.len()));
        self.oracle(open.file, |oracle| oracle.done(&mut open.session, sync));
        Ok(())
    }

    async fn close(&self, mut open: OpenFile<'_>) -> Result<(), Error> {
        self.may_flush();
        open.writer.close().await?;
        self.tell(&open.path, format!("is closed at {}", open.session.bytes.len()));
        self.oracle(open.file, |oracle| oracle.done(&mut open.session, true));
        Ok(())
    }

    /// Once a disk sync may have failed, tells the oracles that flushed data may be lost. A failed sync drops unsynced
    /// bytes, like a power failure.
    pub(super) fn may_flush(&self) {
        if self.world.may_have_failed_sync.get() {
            self.world.lose_memory();
        }
    }

    /// Recovers the lease of a writer that is still alive, and checks that the writer cannot flush any new data
    /// afterwards.
    async fn fence(&self, client: &Client, open: OpenFile<'_>) -> Result<bool, Violation> {
        let OpenFile { file, path, mut writer, .. } = open;
        let (recovered, idled) = while_idle(&mut writer, self.recover(client, file)).await;
        let Some(seen) = recovered? else { return Ok(false) };
        self.tell(&path, format!("is taken from its writer at {}", seen.length));
        let flushed = async {
            idled?;
            writer.write(&self.new_bytes(pick(&self.chance, &SIZES[1..]))).await?;
            writer.flush(false).await
        };
        match self.tolerate(&path, "flush without the lease", flushed.await) {
            Some(()) => Err(broken(ONE_WRITER, &path, "hflush succeeded after lease recovery")),
            None => Ok(true),
        }
    }

    /// Ignores a failed step, unless its error shows that a retry executed the step twice, which is a violation.
    fn once<T>(
        &self,
        path: &str,
        step: &str,
        result: Result<T, Error>,
    ) -> Result<Option<T>, Violation> {
        let repeated = [class::ALREADY_EXISTS, class::BEING_CREATED, class::FILE_NOT_FOUND];
        match &result {
            Err(error) if repeated.iter().any(|class| error.is(class)) => {
                Err(broken(APPLIES_ONCE, path, format!("{step}: {error}")))
            }
            _ => Ok(self.tolerate(path, step, result)),
        }
    }

    /// Creates a file, renames it twice and deletes it. Each call would fail if it were executed twice, so this tests
    /// the retry cache.
    pub(super) async fn change_names(&self, client: &Client) -> Result<(), Violation> {
        let number = self.world.hadoop.next_number();
        let [first, second, third] = ["a", "b", "c"].map(|name| format!("/hadoop/{name}{number}"));
        let options = CreateOptions { overwrite: false, replication: 2, block_bytes: 1 << 16 };
        let created = async { client.create(&first, options).await?.close().await };
        if self.once(&first, "create", created.await)?.is_none() {
            return Ok(());
        }
        let rename = |from: &str, to: &str, overwrite| wire::RenameRequest {
            from: from.to_owned(),
            to: to.to_owned(),
            overwrite,
        };
        let results = async {
            let renamed: wire::BoolResponse =
                client.call("rename", &rename(&first, &second, None)).await?;
            client.call::<wire::Empty>("rename2", &rename(&second, &third, Some(false))).await?;
            let delete = wire::DeleteRequest { path: third.clone(), recursive: false };
            let deleted: wire::BoolResponse = client.call("delete", &delete).await?;
            Ok([renamed.result, deleted.result, client.status(&third).await?.is_none()])
        };
        match self.once(&first, "rename and delete", results.await)? {
            None | Some([true, true, true]) => Ok(()),
            Some(results) => {
                Err(broken(APPLIES_ONCE, &first, format!("renamed, deleted, gone: {results:?}")))
            }
        }
    }

    /// Creates a file and appends to it, with Java's defaults. The pipeline of each session is interrupted once.
    pub(super) async fn write_last(&self) -> Result<(), Violation> {
        let (client, file) = (self.client(false), self.new_file());
        let failed = |what: &dyn std::fmt::Display| broken(HEALTHY, &path_of(file), what);
        let sessions = async {
            for is_append in [false, true] {
                let opened = if is_append {
                    self.append(&client, file).await?
                } else {
                    self.create(&client, file, false).await?
                };
                let open = opened.ok_or_else(|| failed(&"it cannot be opened"))?;
                self.write_through_a_failure(open).await.map_err(|error| failed(&error))?;
                match self.read_natively(file).await? {
                    Found::File(seen) if seen.is_closed => {}
                    found => return Err(failed(&format!("a reader finds {found:?}"))),
                }
            }
            Ok(())
        };
        with_leases(&client, sessions).await
    }

    async fn write_through_a_failure(&self, mut open: OpenFile<'_>) -> Result<(), Error> {
        self.write(&mut open, pick(&self.chance, &SIZES[1..])).await?;
        self.flush(&mut open, false).await?;
        if self.one_in(8) {
            open.writer.idle(LONG_PAUSE).await?;
        }
        open.writer.interrupt_at(self.chance.below(6));
        self.write(&mut open, self.chance.below(70_000)).await?;
        self.close(open).await
    }
}

/// Runs `work` while `writer` keeps its pipeline alive.
async fn while_idle<T>(
    writer: &mut Writer<'_>,
    work: impl Future<Output = T>,
) -> (T, Result<(), Error>) {
    let is_done = Cell::new(false);
    let working = async {
        let output = Box::pin(work).await;
        is_done.set(true);
        output
    };
    let idling = async {
        while !is_done.get() {
            writer.idle(Duration::from_millis(100)).await?;
        }
        Ok(())
    };
    join(working, idling).await
}
