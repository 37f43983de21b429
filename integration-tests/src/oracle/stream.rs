//! The oracle for files that any client may flush, append to, truncate or abandon at any time. It tracks which lengths
//! and bytes a reader may see.
//!
//! A file is at least as long as its last flush, and at most as long as the data that its writer has written. Once the
//! writer is gone, the file may end anywhere in between. A change is *tried* just before the client requests it, and
//! *done* when the response arrives. Once it is tried, readers may see its result. Once it is done, they must. A reader
//! may see any state that was possible at some time since its request began.
//!
//! A power failure may lose data that was flushed but not synced. The file may then end anywhere after the bytes that
//! were synced or already existed when it was opened. Its visible length is unreliable until it is closed or flushed
//! again.

use std::sync::Arc;

use doldam_client::FileStatus;

/// A state of the path that a reader may observe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PossibleState {
    /// The path does not exist.
    Absent,
    /// A file whose content is a prefix of `bytes` that is at least `least` bytes long.
    File {
        /// The number of the write session that wrote the end of the file.
        session: u64,
        /// The longest content that the file may have.
        bytes: Arc<Vec<u8>>,
        /// The minimum length that a reader may see.
        least: usize,
        /// The length of the prefix that survives a power failure.
        durable: usize,
        /// Whether a power failure may have lost unsynced bytes, so that a later read may see a shorter file.
        may_shrink: bool,
    },
}

/// The state of a file as a client observed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    /// The file's length in bytes.
    pub length: usize,
    /// The file's digest, as reported by the cluster.
    pub digest: blake3::Hash,
    /// Whether the file is closed: it has no writer, and no lease recovery is pending.
    pub is_closed: bool,
}

/// One writer's session on the file, which starts when the writer opens it.
#[derive(Debug)]
pub struct Session {
    number: u64,
    /// The file's content, including all bytes written in this session.
    pub bytes: Arc<Vec<u8>>,
    is_shown: bool,
    /// The length of the prefix that was synced, or that existed before the session.
    durable: usize,
    /// The file's count of possible data loss events (`StreamFile::losses`) when this session last wrote data.
    losses: u64,
}

/// The oracle's state for one path.
#[derive(Debug)]
pub struct StreamFile {
    /// The history of the possible states, oldest first. Each entry lists all states that were possible at that moment.
    sights: Vec<Arc<Vec<PossibleState>>>,
    sessions: u64,
    /// The truncations in progress. Each has its target length, and the number of the last write session at the time it
    /// was requested.
    cutting: Vec<(usize, u64)>,
    /// The number of the session that opened the file last.
    writer: u64,
    /// How many times a node may have lost unsynced data.
    losses: u64,
}

impl Default for StreamFile {
    fn default() -> Self {
        let sights = vec![Arc::new(vec![PossibleState::Absent])];
        let sessions = 0;
        let writer = 0;
        let cutting = Vec::new();
        Self { sights, sessions, cutting, writer, losses: 0 }
    }
}

impl Seen {
    /// Converts a file status, or returns `None` for a directory.
    pub fn of(status: &FileStatus) -> Option<Self> {
        let digest: [u8; 32] = status.digest?.to_bytes().as_ref().try_into().ok()?;
        let (length, is_closed) = (status.length as usize, !status.being_written);
        Some(Self { length, digest: blake3::Hash::from_bytes(digest), is_closed })
    }
}

impl PossibleState {
    fn shows(&self, seen: Option<Seen>) -> bool {
        match (self, seen) {
            (Self::Absent, None) => true,
            (Self::File { bytes, least, .. }, Some(Seen { length, digest, .. })) => {
                (*least..=bytes.len()).contains(&length) && blake3::hash(&bytes[..length]) == digest
            }
            (Self::Absent, Some(_)) | (Self::File { .. }, None) => false,
        }
    }
}

impl StreamFile {
    /// Returns the current logical time. A reader takes it before its request and passes it to [`saw`](Self::saw).
    pub fn moment(&self) -> usize {
        self.sights.len() - 1
    }

    /// Returns the states that are currently possible.
    pub fn possible(&self) -> &[PossibleState] {
        self.sights.last().map_or(&[], |sights| sights)
    }

    /// Returns the shortest length that is currently possible, or `None` if the file may not exist.
    pub fn least(&self) -> Option<usize> {
        let least = self.possible().iter().map(|sight| match sight {
            PossibleState::Absent => None,
            PossibleState::File { least, .. } => Some(*least),
        });
        least.min().flatten()
    }

    fn set(&mut self, mut sights: Vec<PossibleState>) {
        for (length, _) in &self.cutting {
            for sight in truncated_states(&sights, *length) {
                if !sights.contains(&sight) {
                    sights.push(sight);
                }
            }
        }
        if self.possible() != sights {
            self.sights.push(Arc::new(sights));
        }
    }

    /// Records that a read that began at `since` observed `seen`, and returns the bytes that the file must contain.
    /// Later reads must not see a shorter file, unless a power failure occurred before the file was closed.
    ///
    /// # Errors
    /// Fails if `seen` was not possible at any time since `since`.
    pub fn saw(&mut self, since: usize, seen: Option<Seen>) -> Result<Vec<u8>, String> {
        let length = seen.map_or(0, |seen| seen.length);
        let possible = self.sights[since..].iter().rev().flat_map(|sights| sights.iter());
        let Some(found) = possible.clone().find(|sight| sight.shows(seen)) else {
            let possible: Vec<String> = possible.map(told).collect();
            return Err(format!("{seen:?}, but possible was only {possible:?}"));
        };
        let bytes = match found {
            PossibleState::Absent => Vec::new(),
            PossibleState::File { bytes, .. } => bytes[..length].to_vec(),
        };
        if since == self.moment() {
            let mut sights = self.possible().to_vec();
            for sight in &mut sights {
                // Update only the states that match the read. The others stay possible, because a requested change may
                // still take effect.
                if let PossibleState::File { bytes: of, least, durable, may_shrink, .. } = sight
                    && of.get(..length) == Some(&bytes[..])
                {
                    let is_closed = seen.is_some_and(|seen| seen.is_closed);
                    if is_closed {
                        (*durable, *may_shrink) = (length.max(*durable), false);
                    }
                    if !*may_shrink {
                        *least = length.max(*least);
                    }
                }
            }
            self.set(sights);
        }
        Ok(bytes)
    }

    /// Returns whether the file may have been `length` bytes long at some time since `since`.
    pub fn allows_length(&self, since: usize, length: usize) -> bool {
        self.sights[since..].iter().flat_map(|sights| sights.iter()).any(|sight| {
            matches!(sight, PossibleState::File { bytes, least, .. } if (*least..=bytes.len()).contains(&length))
        })
    }

    /// Starts a session for a newly created file, which is not visible to readers yet.
    pub fn opened_new(&mut self) -> Session {
        self.opened(Arc::default(), 0)
    }

    /// Starts a write session for an append. `seen` is the file's state just after it was opened, which is the only
    /// possible state until the first flush.
    ///
    /// # Errors
    /// Fails if `seen` was not possible at any time since `since`.
    pub fn opened_for_append(&mut self, since: usize, seen: Seen) -> Result<Session, String> {
        let bytes = Arc::new(self.saw(since, Some(seen))?);
        let session = self.opened(bytes, seen.length);
        self.set(vec![session.sight()]);
        Ok(session)
    }

    fn opened(&mut self, bytes: Arc<Vec<u8>>, durable: usize) -> Session {
        self.sessions += 1;
        self.writer = self.sessions;
        let (number, losses) = (self.sessions, self.losses);
        Session { number, bytes, is_shown: false, durable, losses }
    }

    /// Returns whether a later open or truncation has superseded `session`, so that its operations have no effect.
    pub fn is_over(&self, session: &Session) -> bool {
        self.writer != session.number
    }

    /// Records that the session is about to write `more`.
    pub fn writes(&mut self, session: &mut Session, more: &[u8]) {
        Arc::make_mut(&mut session.bytes).extend_from_slice(more);
        if !more.is_empty() {
            session.losses = self.losses;
        }
        if session.is_shown && !self.is_over(session) {
            let mut sights = self.possible().to_vec();
            for sight in &mut sights {
                if let PossibleState::File { session: of, bytes, .. } = sight
                    && *of == session.number
                    && session.bytes.starts_with(bytes)
                {
                    *bytes = Arc::clone(&session.bytes);
                }
            }
            self.set(sights);
        }
    }

    /// Records that the session is about to flush all of its data or close the file.
    pub fn tries(&mut self, session: &mut Session) {
        if self.is_over(session) {
            return;
        }
        if !session.is_shown {
            session.is_shown = true;
            let mut sights = self.possible().to_vec();
            sights.push(session.sight());
            self.set(sights);
        }
    }

    /// Records that a flush or close succeeded. `is_durable` says whether the data survives a power failure on all
    /// nodes.
    ///
    /// A successful flush does not rule out an earlier loss. If a node may have lost unsynced data since the session's
    /// last write, the bytes that are not durable may still be missing, because flushing bytes that were already sent
    /// contacts no datanode.
    pub fn done(&mut self, session: &mut Session, is_durable: bool) {
        if is_durable {
            session.durable = session.bytes.len();
        }
        if self.is_over(session) {
            return; // A late response: a later open or truncation has superseded this session.
        }
        self.set(vec![session.sight()]);
        if session.losses != self.losses {
            self.allow_unsynced_loss();
        }
    }

    /// Records that a truncation to `length` is about to be requested. It may take effect at any later time.
    pub fn cuts(&mut self, length: usize) {
        self.cutting.push((length, self.writer));
        self.set(self.possible().to_vec());
    }

    /// Records the end of a truncation. If it succeeded, `cut_since` is the logical time at which it was requested.
    /// `None` means that it failed and will not take effect.
    ///
    /// If it succeeded and nothing else has happened to the file since the request, only the truncated states remain
    /// possible.
    pub fn finish_truncate(&mut self, length: usize, cut_since: Option<usize>) {
        let position = self.cutting.iter().position(|(cutting, _)| *cutting == length);
        if let Some((_, writer)) = position.map(|position| self.cutting.remove(position))
            && cut_since.is_some()
            && writer == self.writer
        {
            // A successful truncation proves that the last writer's session has ended, even if that writer has not
            // received its last response yet.
            self.sessions += 1;
            self.writer = self.sessions;
        }
        if cut_since == Some(self.moment()) {
            self.set(truncated_states(self.possible(), length));
        }
    }

    /// Records that some node lost power, or otherwise lost unsynced data.
    pub fn memory_lost(&mut self) {
        self.losses += 1;
        self.allow_unsynced_loss();
    }

    fn allow_unsynced_loss(&mut self) {
        let mut sights = self.possible().to_vec();
        for sight in &mut sights {
            // Set `may_shrink` even if the minimum length already equals the synced length. An unacknowledged flush may
            // have made more bytes visible, and readers may see them until their loss is detected.
            if let PossibleState::File { bytes, least, durable, may_shrink, .. } = sight
                && *durable < bytes.len()
            {
                (*least, *may_shrink) = (*durable, true);
            }
        }
        self.set(sights);
    }
}

impl Session {
    fn sight(&self) -> PossibleState {
        let (bytes, least) = (Arc::clone(&self.bytes), self.bytes.len());
        let session = self.number;
        let durable = self.durable;
        let may_shrink = false;
        PossibleState::File { session, bytes, least, durable, may_shrink }
    }
}

fn truncated_states(sights: &[PossibleState], length: usize) -> Vec<PossibleState> {
    let mut cut = Vec::new();
    for sight in sights {
        if let PossibleState::File { session, bytes, .. } = sight
            && let Some(bytes) = bytes.get(..length)
        {
            let bytes = Arc::new(bytes.to_vec());
            let (session, may_shrink) = (*session, false);
            let sight =
                PossibleState::File { session, bytes, least: length, durable: length, may_shrink };
            if !cut.contains(&sight) {
                cut.push(sight);
            }
        }
    }
    cut
}

fn told(sight: &PossibleState) -> String {
    match sight {
        PossibleState::Absent => "nothing".to_owned(),
        PossibleState::File { session, bytes, least, durable, .. } => {
            format!("{least}..={} bytes of session {session}, {durable} synced", bytes.len())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(bytes: &[u8]) -> Seen {
        Seen { length: bytes.len(), digest: blake3::hash(bytes), is_closed: false }
    }

    #[test]
    fn a_late_close_response_does_not_undo_a_later_truncate() {
        let mut file = StreamFile::default();
        let mut session = file.opened_new();
        file.writes(&mut session, b"abc");
        file.cuts(2);
        file.tries(&mut session);
        file.finish_truncate(2, Some(0));
        file.done(&mut session, true);
        let closed = Seen { is_closed: true, ..seen(b"ab") };
        file.saw(file.moment(), Some(closed)).unwrap();
    }

    #[test]
    fn bytes_of_an_unacknowledged_flush_may_be_lost_in_a_power_failure() {
        let mut file = StreamFile::default();
        let mut session = file.opened_new();
        file.writes(&mut session, b"abc");
        file.tries(&mut session);
        file.done(&mut session, true);
        file.writes(&mut session, b"def");
        file.tries(&mut session);
        file.memory_lost();
        file.saw(file.moment(), Some(seen(b"abcdef"))).unwrap();
        let closed = Seen { is_closed: true, ..seen(b"abcd") };
        assert!(file.saw(file.moment(), Some(seen(b"ab"))).is_err(), "so much was synced");
        file.saw(file.moment(), Some(closed)).unwrap();
        assert!(file.saw(file.moment(), Some(seen(b"abc"))).is_err(), "it is closed");
    }

    #[test]
    fn flushed_bytes_are_visible_and_the_visible_length_never_shrinks() {
        let mut file = StreamFile::default();
        let mut session = file.opened_new();
        file.writes(&mut session, b"abc");
        assert!(file.saw(file.moment(), Some(seen(b"abc"))).is_err(), "it was not flushed");
        let before = file.moment();
        file.tries(&mut session);
        file.done(&mut session, false);
        file.writes(&mut session, b"def");
        assert!(file.saw(file.moment(), None).is_err());
        assert!(file.saw(file.moment(), Some(seen(b"ab"))).is_err());
        assert!(file.saw(file.moment(), Some(seen(b"abx"))).is_err());
        let allowed = [2, 3, 6, 7].map(|length| file.allows_length(file.moment(), length));
        assert_eq!(allowed, [false, true, true, false]);
        file.saw(before, None).unwrap();
        file.saw(file.moment(), Some(seen(b"abcd"))).unwrap();
        assert!(file.saw(file.moment(), Some(seen(b"abc"))).is_err(), "it was longer");
    }

    #[test]
    fn appended_bytes_are_invisible_until_they_are_flushed() {
        let mut file = StreamFile::default();
        let mut session = file.opened_new();
        file.writes(&mut session, b"abc");
        file.tries(&mut session);
        file.done(&mut session, true);
        let now = file.moment();
        let mut other = file.opened_for_append(now, seen(b"abc")).unwrap();
        file.writes(&mut other, b"d");
        assert!(file.saw(file.moment(), Some(seen(b"abcd"))).is_err());
        file.tries(&mut session);
        file.done(&mut session, true);
        file.saw(file.moment(), Some(seen(b"abc"))).unwrap();
        file.tries(&mut other);
        file.saw(file.moment(), Some(seen(b"abcd"))).unwrap();
        file.done(&mut other, false);
        assert!(file.saw(file.moment(), Some(seen(b"abc"))).is_err(), "it was longer");
    }

    #[test]
    fn a_truncate_without_a_response_may_have_been_applied() {
        let mut file = StreamFile::default();
        let mut session = file.opened_new();
        file.writes(&mut session, b"abc");
        file.tries(&mut session);
        file.done(&mut session, true);
        file.cuts(1);
        let before = file.moment();
        file.saw(before, Some(seen(b"a"))).unwrap();
        file.saw(before, Some(seen(b"abc"))).unwrap();
        assert!(file.saw(file.moment(), Some(seen(b"ab"))).is_err());
        file.finish_truncate(1, Some(file.moment()));
        assert!(file.saw(file.moment(), Some(seen(b"abc"))).is_err());
    }

    #[test]
    fn a_power_failure_may_lose_flushed_bytes_but_not_synced_bytes() {
        let mut file = StreamFile::default();
        let mut session = file.opened_new();
        file.writes(&mut session, b"abc");
        file.tries(&mut session);
        file.done(&mut session, true);
        file.writes(&mut session, b"def");
        file.tries(&mut session);
        file.done(&mut session, false);
        assert!(file.saw(file.moment(), Some(seen(b"abcde"))).is_err());
        file.memory_lost();
        for bytes in [&b"abcdef"[..], b"abc", b"abcd"] {
            file.saw(file.moment(), Some(seen(bytes))).unwrap();
        }
        assert!(file.saw(file.moment(), Some(seen(b"ab"))).is_err(), "it was synced");
        assert!(file.saw(file.moment(), Some(seen(b"abx"))).is_err());
        file.saw(file.moment(), Some(Seen { is_closed: true, ..seen(b"abcd") })).unwrap();
        assert!(file.saw(file.moment(), Some(seen(b"abc"))).is_err(), "it was closed longer");
        file.memory_lost();
        assert!(file.saw(file.moment(), Some(seen(b"abc"))).is_err());
    }

    #[test]
    fn bytes_flushed_after_a_power_failure_must_be_visible() {
        let mut file = StreamFile::default();
        let mut session = file.opened_new();
        file.writes(&mut session, b"abc");
        file.tries(&mut session);
        file.memory_lost();
        file.done(&mut session, false);
        file.saw(file.moment(), Some(seen(b""))).unwrap();
        file.tries(&mut session);
        file.done(&mut session, false);
        file.saw(file.moment(), Some(seen(b"ab"))).unwrap();
        file.writes(&mut session, b"d");
        file.tries(&mut session);
        file.done(&mut session, false);
        assert!(file.saw(file.moment(), Some(seen(b"abc"))).is_err());
    }
}
