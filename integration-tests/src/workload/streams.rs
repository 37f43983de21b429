//! A workload on files that are flushed, synced, appended to and truncated by clients that get killed, while other
//! clients read them.
//!
//! Each file has one writer at a time, which is a separate process ([`scripted_client`](super::scripted_client)). When
//! it dies, a new writer continues with the file in whatever state it was left. The [`stream`](crate::oracle::stream)
//! oracle checks all reads, by the same rules as in the simulator. Only processes die here, so flushed data is never
//! lost.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use doldam_client::Client;
use doldam_runtime::random::{Random, SeededRandom};
use tokio::sync::Notify;

use super::scripted_client::{Answer, Order, ScriptedClient};
use super::verdict::patient_client;
use super::{Shared, count};
use crate::cluster::content::bytes;
use crate::cluster::{Cluster, POLL_INTERVAL};
use crate::oracle::Violation;
use crate::oracle::stream::{Seen, Session, StreamFile};

/// The number of streamed files. Each has its own writer.
const FILES: usize = 3;
/// Files that have reached this length are not appended to.
const LENGTH_MAX: usize = 200_000;
/// The maximum size of one write. It is close to the block size, so writes often cross a block boundary.
const WRITE_MAX: u64 = 60_000;

/// The streamed files, and the settings for starting their writers.
#[derive(Debug)]
pub struct Streams {
    files: Vec<File>,
    /// The path of the client binary, `doldam-writer`.
    binary: PathBuf,
    namenode: String,
    steps: AtomicU64,
}

#[derive(Debug, Default)]
struct File {
    known: Mutex<StreamFile>,
    /// Signals that the file's writer should be killed.
    killer: Notify,
}

/// The result of reading a streamed file.
enum ReadOutcome {
    At(Seen),
    Absent,
    /// The file could not be read completely.
    Unknown,
}

impl Streams {
    /// Prepares the streamed files for the cluster at `namenode`. Their writers will run `binary`.
    pub fn new(binary: impl Into<PathBuf>, namenode: &str) -> Arc<Self> {
        let files = (0..FILES).map(|_| File::default()).collect();
        let (binary, namenode) = (binary.into(), namenode.to_owned());
        Arc::new(Self { files, binary, namenode, steps: AtomicU64::new(0) })
    }

    /// Kills a random writer with SIGKILL during its current or next instruction.
    pub fn kill_one(&self, random: &SeededRandom) {
        self.files[random.below(FILES as u64) as usize].killer.notify_one();
    }

    /// Returns the number of instructions that the writers have completed successfully.
    pub fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    /// Waits until every file is closed and has been read completely. All servers must be running and all writers
    /// stopped.
    pub async fn settle(&self, cluster: &Cluster) {
        let client = patient_client(cluster).await;
        for file in 0..FILES {
            let what = format!("{} is closed and read", path_of(file));
            let is_settled = async || match self.look(&client, file).await {
                Ok(ReadOutcome::At(seen)) => seen.is_closed.then_some(()),
                Ok(ReadOutcome::Absent) => Some(()),
                Ok(ReadOutcome::Unknown) => None,
                Err(violation) => panic!("{violation}"),
            };
            cluster.until(&what, is_settled).await;
        }
    }

    fn known(&self, file: usize) -> MutexGuard<'_, StreamFile> {
        self.files[file].known.lock().unwrap()
    }

    /// Reads a whole file and verifies every byte.
    async fn look(&self, client: &Client, file: usize) -> Result<ReadOutcome, Violation> {
        let since = self.known(file).moment();
        let (reader, seen) = match client.open(path_of(file)).await {
            Ok(reader) => {
                let seen = Seen::of(reader.status());
                (Some(reader), seen)
            }
            Err(error) if error.is_not_found() => (None, None),
            Err(_) => return Ok(ReadOutcome::Unknown),
        };
        let expected = self.known(file).saw(since, seen).map_err(|what| broken(file, what))?;
        let (Some(reader), Some(seen)) = (reader, seen) else { return Ok(ReadOutcome::Absent) };
        // Request one extra byte, to check that the file ends at its reported length.
        match reader.read_at(0, expected.len() + 1).await {
            Ok(bytes) if bytes == expected => Ok(ReadOutcome::At(seen)),
            Ok(bytes) => {
                let what = format!("{} bytes came as {} others", expected.len(), bytes.len());
                Err(broken(file, what))
            }
            // Tolerated: too many nodes may be down, or the file was replaced or truncated during the read.
            Err(_) => Ok(ReadOutcome::Unknown),
        }
    }
}

fn path_of(file: usize) -> String {
    format!("/s/f{file}")
}

fn broken(file: usize, what: String) -> Violation {
    Violation { path: path_of(file), what }
}

/// Drives the writer process of one streamed file, and starts a new process after each kill.
pub(super) struct Streamer {
    streams: Arc<Streams>,
    file: usize,
    client: Client,
    random: SeededRandom,
    hand: Option<ScriptedClient>,
}

impl Streamer {
    /// Creates one `Streamer` for each file, each with its own client for verifying reads.
    pub(super) async fn all(
        streams: &Arc<Streams>,
        seed: u64,
        client: impl AsyncFn() -> Client,
    ) -> Vec<Self> {
        let mut all = Vec::new();
        for file in 0..FILES {
            let random = SeededRandom::new(seed ^ (file as u64 + 2001) << 32);
            let (streams, client) = (Arc::clone(streams), client().await);
            all.push(Self { streams, file, client, random, hand: None });
        }
        all
    }

    /// Runs random writes, truncations and reads until the workload stops.
    pub(super) async fn run(mut self, shared: Arc<Shared>) {
        while !shared.is_stopping() {
            let done = match self.random.below(10) {
                0..=5 => self.write(&shared).await,
                6 => {
                    self.cut(&shared).await;
                    Ok(())
                }
                _ => {
                    let file = self.random.below(FILES as u64) as usize;
                    self.streams.look(&self.client, file).await.map(drop)
                }
            };
            shared.check(done);
        }
    }

    /// Creates the file or appends to it. The file may end up closed, abandoned or still open.
    async fn write(&mut self, shared: &Shared) -> Result<(), Violation> {
        let may_append = match self.streams.look(&self.client, self.file).await? {
            ReadOutcome::At(seen) => seen.length < LENGTH_MAX,
            ReadOutcome::Absent => false,
            ReadOutcome::Unknown => return Ok(()),
        };
        let mut session = if may_append && self.random.below(4) > 0 {
            let append = Order::Append(path_of(self.file));
            let Answer::Done(length) = self.ask(shared, &append).await else { return Ok(()) };
            let Some(session) = self.opened_for_append(length).await? else { return Ok(()) };
            session
        } else {
            let create = Order::Create(path_of(self.file));
            let Answer::Done(_) = self.ask(shared, &create).await else { return Ok(()) };
            self.streams.known(self.file).opened_new()
        };
        self.fill(shared, &mut session).await;
        Ok(())
    }

    /// Starts the oracle's session for an append, after checking that the file has the `length` that the writer
    /// reported. The writer's lease keeps the file from changing meanwhile. Returns `None` if the file could not be
    /// read.
    async fn opened_for_append(&self, length: u64) -> Result<Option<Session>, Violation> {
        let since = self.streams.known(self.file).moment();
        let looked = self.streams.look(&self.client, self.file).await?;
        let ReadOutcome::At(seen) = looked else { return Ok(None) };
        if seen.length as u64 != length {
            let what = format!("{} bytes are seen, {length} written on", seen.length);
            return Err(broken(self.file, what));
        }
        let opened = self.streams.known(self.file).opened_for_append(since, seen);
        opened.map(Some).map_err(|what| broken(self.file, what))
    }

    async fn fill(&mut self, shared: &Shared, session: &mut Session) {
        for _ in 0..=self.random.below(4) {
            let seed = self.random.next_u64();
            let length = 1 + self.random.below(WRITE_MAX) as usize;
            self.streams.known(self.file).writes(session, &bytes(seed, length));
            let Answer::Done(_) = self.ask(shared, &Order::Write(seed, length)).await else {
                return;
            };
            let shown = match self.random.below(8) {
                0 => self.show(shared, session, Order::Sync).await,
                1..=4 => self.show(shared, session, Order::Flush).await,
                _ => true,
            };
            if !shown {
                return;
            }
        }
        if self.random.below(6) == 0 {
            self.ask(shared, &Order::Abandon).await;
        } else {
            self.show(shared, session, Order::Close).await;
        }
    }

    /// Sends a flush, sync or close instruction and records it in the oracle. Returns whether it succeeded.
    async fn show(&mut self, shared: &Shared, session: &mut Session, order: Order) -> bool {
        self.streams.known(self.file).tries(session);
        let is_done = matches!(self.ask(shared, &order).await, Answer::Done(_));
        if is_done {
            self.streams.known(self.file).done(session, order != Order::Flush);
        }
        is_done
    }

    async fn cut(&mut self, shared: &Shared) {
        let Some(least) = self.streams.known(self.file).least() else { return };
        let length = self.random.below(least as u64 + 1);
        let since = {
            let mut known = self.streams.known(self.file);
            known.cuts(length as usize);
            known.moment()
        };
        let order = Order::Truncate(path_of(self.file), length);
        let is_done = matches!(self.ask(shared, &order).await, Answer::Done(_));
        let since = is_done.then_some(since);
        self.streams.known(self.file).finish_truncate(length as usize, since);
    }

    /// Sends `order` to this file's writer process, after starting one if none is running.
    async fn ask(&mut self, shared: &Shared, order: &Order) -> Answer {
        let (streams, killer) = (&self.streams, &self.streams.files[self.file].killer);
        if self.hand.is_none() {
            self.hand = ScriptedClient::start(&streams.binary, &streams.namenode, killer).await;
        }
        let Some(hand) = &mut self.hand else { return Answer::Killed };
        let answer = hand.ask(order, killer).await;
        match &answer {
            Answer::Done(_) => count(&streams.steps),
            Answer::Failed(_) => {
                count(&shared.failures);
                // Pause before the next attempt: the lease of a killed client may have to expire first.
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Answer::Killed => self.hand = None,
        }
        answer
    }
}
