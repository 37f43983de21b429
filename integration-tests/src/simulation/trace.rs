//! What happened, line by line with simulated time: the same for the same seed, byte for byte.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::{self, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Lines kept for the report of a failure, where not all are.
const LINES_KEPT: usize = 400;

/// A kind of fault that processes meet. If none did, a run without a violation proves nothing about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A connection is reset.
    Reset,
    /// Somebody listens, and yet a connection is refused.
    Refusal,
    /// Something is sent over a link that is cut.
    CutLink,
    /// Something is late on its way.
    SlowLink,
    /// A disk cannot read.
    ReadError,
    /// A sync fails, and drops what it was to keep.
    SyncError,
    /// A sync takes long.
    SlowSync,
    /// A disk has little room, or none.
    FullDisk,
    /// A process dies between two changes of its disk.
    DeathAtDisk,
    /// The power goes while not all is durable.
    PowerLoss,
    /// A bit flips on a disk.
    Flip,
    /// A namenode reads a flipped bit of its metadata.
    MetadataRot,
    /// A wall clock jumps.
    ClockJump,
    /// A member is paused.
    Freeze,
    /// A member loses power right after it sent a vote.
    PowerLossAfterVote,
    /// A deposed leader discards changes that it had applied.
    Rollback,
    /// A member that had a log falls so far behind that it installs a snapshot.
    SnapshotCatchUp,
    /// A member discards its metadata and rejoins.
    Rebuild,
    /// An administrator moves the leadership.
    Handover,
    /// An administrator removes a member.
    Removal,
    /// A deposed leader that still claims to lead is asked to register a datanode.
    StaleRegister,
}

impl Fault {
    /// Every kind that a cluster with a lone namenode can meet.
    pub const ALL: [Self; 13] = [
        Self::Reset,
        Self::Refusal,
        Self::CutLink,
        Self::SlowLink,
        Self::ReadError,
        Self::SyncError,
        Self::SlowSync,
        Self::FullDisk,
        Self::DeathAtDisk,
        Self::PowerLoss,
        Self::Flip,
        Self::MetadataRot,
        Self::ClockJump,
    ];
}

/// The record of one run.
#[derive(Debug)]
pub struct Trace {
    inner: Mutex<Inner>,
    whole: bool,
}

#[derive(Debug)]
struct Inner {
    started: Option<Instant>,
    lines: VecDeque<String>,
    hash: blake3::Hasher,
    count: u64,
    met: BTreeSet<Fault>,
}

impl Trace {
    /// Keeps `whole`, or only the end and a hash of it all.
    pub fn new(whole: bool) -> Arc<Self> {
        let hash = blake3::Hasher::new();
        let (lines, met) = (VecDeque::new(), BTreeSet::new());
        let inner = Inner { started: None, lines, hash, count: 0, met };
        Arc::new(Self { inner: Mutex::new(inner), whole })
    }

    /// Time begins now.
    pub fn start(&self) {
        self.inner.lock().started = Some(Instant::now());
    }

    /// Adds a line about `who`.
    pub fn line(&self, who: &str, what: fmt::Arguments<'_>) {
        let mut inner = self.inner.lock();
        let now = inner.started.map(|started| started.elapsed()).unwrap_or_default();
        inner.count += 1;
        let mut line = String::with_capacity(96);
        let _ = write!(line, "{:>9.3} {:>6} {who:<4} {what}", now.as_secs_f64(), inner.count);
        inner.hash.update(line.as_bytes());
        inner.hash.update(b"\n");
        if !self.whole && inner.lines.len() == LINES_KEPT {
            inner.lines.pop_front();
        }
        inner.lines.push_back(line);
    }

    /// Notes that some process met this fault. That is no line.
    pub fn met(&self, fault: Fault) {
        self.inner.lock().met.insert(fault);
    }

    /// The faults that processes met.
    pub fn faults(&self) -> BTreeSet<Fault> {
        self.inner.lock().met.clone()
    }

    /// The lines that were kept.
    pub fn text(&self) -> String {
        let inner = self.inner.lock();
        inner.lines.iter().fold(String::new(), |text, line| text + line + "\n")
    }

    /// Of every line there was.
    pub fn hash(&self) -> String {
        self.inner.lock().hash.finalize().to_hex()[..16].to_owned()
    }
}
