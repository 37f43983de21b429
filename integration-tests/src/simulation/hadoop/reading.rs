//! Readers of files that Hadoop clients write, and Hadoop readers of native files.

use std::cell::RefCell;
use std::time::Duration;

use doldam_runtime::random::Random;
use tokio::time::{Instant, sleep};

use super::{Actor, broken, path_of};
use crate::hadoop_client::Client;
use crate::oracle::stream::{Seen, StreamFile};
use crate::simulation::world::home;
use crate::simulation::{Violation, streaming};

const VISIBLE: &str = "what is flushed is seen";
const WRITTEN: &str = "what is read was written";

/// The result of a read, after it has passed the oracle's check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    /// The file exists, and every byte of it was read.
    File(Seen),
    Absent,
    /// The file could not be opened or read.
    Unknown,
}

impl Actor<'_> {
    /// Reads a random file with the Hadoop client. It is a recent Hadoop file, a file that native clients flush and
    /// append to, or a file in a native client's home directory.
    pub(super) async fn read_any(&self, client: &Client) -> Result<(), Violation> {
        let files = self.world.hadoop.files.borrow().len();
        match self.chance.below(4) {
            0 => self.read_home(client).await,
            1 => {
                let file = self.chance.below(self.world.stream_count() as u64) as usize;
                let path = streaming::path_of(file);
                self.read_as_hadoop(client, &path, &self.world.streams, file).await.map(drop)
            }
            _ => match files.checked_sub(1 + self.chance.below(4) as usize) {
                Some(file) => self.read(client, file).await.map(drop),
                None => Ok(()),
            },
        }
    }

    /// Reads a Hadoop file, randomly with the native client or the Hadoop client.
    pub(super) async fn read(&self, client: &Client, file: usize) -> Result<Found, Violation> {
        if self.one_in(2) {
            return self.read_natively(file).await;
        }
        self.read_as_hadoop(client, &path_of(file), &self.world.hadoop.files, file).await
    }

    /// Reads all of `path`, and then a range of it.
    async fn read_as_hadoop(
        &self,
        client: &Client,
        path: &str,
        oracles: &RefCell<Vec<StreamFile>>,
        file: usize,
    ) -> Result<Found, Violation> {
        let since = oracles.borrow()[file].moment();
        let saw = |seen| oracles.borrow_mut()[file].saw(since, seen);
        let Some(opened) = self.tolerate(path, "open", client.open(path).await) else {
            return Ok(Found::Unknown);
        };
        let Some(reader) = opened else {
            return saw(None).map(|_| Found::Absent).map_err(|what| broken(VISIBLE, path, what));
        };
        let length = reader.located().file_length;
        let is_closed = !reader.located().under_construction;
        if !oracles.borrow()[file].allows_length(since, length as usize) {
            return Err(broken(VISIBLE, path, format!("a Hadoop reader sees {length} bytes")));
        }
        let Some(bytes) = self.tolerate(path, "read", reader.read_all().await) else {
            return Ok(Found::Unknown);
        };
        let seen = Seen { length: length as usize, digest: blake3::hash(&bytes), is_closed };
        saw(Some(seen)).map_err(|what| broken(WRITTEN, path, what))?;
        let start = self.chance.below(length + 1);
        let end = length.min(start + self.chance.below(70_000));
        let part = self.tolerate(path, "read a range", reader.read(start..end).await);
        if part.is_some_and(|part| part != bytes[start as usize..end as usize]) {
            return Err(broken(WRITTEN, path, format!("bytes {start}..{end} differ")));
        }
        Ok(Found::File(seen))
    }

    /// Checks the length, the digest and the bytes of a Hadoop file with the native client.
    pub(super) async fn read_natively(&self, file: usize) -> Result<Found, Violation> {
        let (path, since) = (path_of(file), self.oracle(file, |oracle| oracle.moment()));
        let Some(client) = self.native_client().await else { return Ok(Found::Unknown) };
        let opened = match client.open(&path).await {
            Err(error) if error.is_not_found() => Ok(None),
            opened => opened.map(Some),
        };
        let Some(reader) = self.tolerate(&path, "open natively", opened) else {
            return Ok(Found::Unknown);
        };
        let seen = reader.as_ref().and_then(|reader| Seen::of(reader.status()));
        let expected = self.oracle(file, |oracle| oracle.saw(since, seen));
        let expected = expected.map_err(|what| broken(VISIBLE, &path, what))?;
        let (Some(reader), Some(seen)) = (reader, seen) else { return Ok(Found::Absent) };
        if seen.is_closed {
            // Register the blocks with the oracle, which allows the simulator to inject bit flips into their replicas.
            // During the faults, exclude a partial last block, because an append could leave it with a single replica.
            let block_bytes = reader.status().block_bytes;
            let partial = if self.world.is_injecting_faults.get() {
                seen.length % block_bytes as usize
            } else {
                0
            };
            self.world.contents.borrow_mut().knows(&expected[..seen.length - partial], block_bytes);
        }
        match self.tolerate(&path, "read natively", reader.read_at(0, seen.length + 1).await) {
            None => Ok(Found::Unknown),
            Some(bytes) if bytes == expected => Ok(Found::File(seen)),
            Some(_) => Err(broken(WRITTEN, &path, "a native reader gets other bytes")),
        }
    }

    async fn native_client(&self) -> Option<doldam_client::Client> {
        if self.native.borrow().is_none() {
            let (world, number) = (self.world, self.world.hadoop.next_number());
            let connected =
                world.connect_from(self.machine, number, world.settings.addresses_for(0));
            self.native.replace(self.tolerate("/", "connect", connected.await));
        }
        self.native.borrow().clone()
    }

    /// Reads a native file from a home directory, and checks that it equals one of the contents that were written.
    async fn read_home(&self, client: &Client) -> Result<(), Violation> {
        let owner = self.chance.below(self.world.settings.clients as u64) as usize;
        let path = format!("{}/f{}", home(owner), self.chance.below(4));
        let Some(Some(reader)) = self.tolerate(&path, "open", client.open(&path).await) else {
            return Ok(());
        };
        let Some(bytes) = self.tolerate(&path, "read", reader.read_all().await) else {
            return Ok(());
        };
        match self.world.contents.borrow().find(blake3::hash(&bytes).as_bytes()) {
            Some(_) => Ok(()),
            None => Err(broken(WRITTEN, &path, "a Hadoop reader gets other bytes")),
        }
    }

    /// Waits until `file` is absent, or closed and readable over both protocols.
    pub(super) async fn settle(
        &self,
        client: &Client,
        file: usize,
        deadline: Instant,
    ) -> Result<(), Violation> {
        let (path, oracles) = (path_of(file), &self.world.hadoop.files);
        loop {
            let found = self.read_natively(file).await?;
            let is_open = matches!(found, Found::File(seen) if !seen.is_closed);
            if !is_open
                && found != Found::Unknown
                && self.read_as_hadoop(client, &path, oracles, file).await? == found
            {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let promise = if is_open {
                    "files that were left are closed"
                } else {
                    "acknowledged files are read"
                };
                return Err(broken(promise, &path, "not in time"));
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
}
