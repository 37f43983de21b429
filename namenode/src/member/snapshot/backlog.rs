//! Copies the entries that are committed while a member downloads a snapshot and builds its store.
//!
//! The group keeps only a limited log, and a large store takes hours to build. So the member stores the new entries in
//! a [`Backlog`], and applies them to the store before it installs it. The backlog is never synced, because a restart
//! discards the whole download.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_proto::group::MEMBERS_MAX;
use doldam_proto::id::JournalIndex;
use doldam_proto::wire::log_entry::Kind;
use doldam_proto::wire::peer_service_client::PeerServiceClient;
use doldam_proto::wire::{LogEntry, ReadLogRequest, ReadLogResponse};
use doldam_runtime::disk::{Disk, DiskFile, OpenMode};
use doldam_runtime::grpc::Channel;
use doldam_runtime::tasks::with_causes;
use prost::Message;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{CONNECT_TIMEOUT, Fetch, FetchError, PART_TIMEOUT, blocking};
use crate::directory::StartError;
use crate::engine::membership::member;
use crate::member::lifecycle::RETRY_PAUSE;
use crate::member::link;
use crate::member::replay::{changes_of, membership_of};
use crate::store::Store;

/// The pause before the next request, once all committed entries have been copied.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Each batch starts with its length and its CRC-32C.
const HEADER_BYTES: usize = 8;

/// A file of consecutive committed entries, in batches. One task appends to it while another one reads.
pub(super) struct Backlog {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    /// The size of the complete batches.
    end: AtomicU64,
}

impl Backlog {
    pub(super) fn create(disk: &dyn Disk, path: PathBuf) -> Result<Self, StartError> {
        let file =
            disk.open(&path, OpenMode::CreateNew).map_err(StartError::io("creating", &path))?;
        Ok(Self { file, path, end: AtomicU64::new(0) })
    }

    pub(super) fn end(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    fn append(&self, entries: Vec<LogEntry>) -> Result<(), StartError> {
        let batch = ReadLogResponse { entries, ..ReadLogResponse::default() }.encode_to_vec();
        let length = (batch.len() as u32).to_le_bytes();
        let record = [&length[..], &crc32c::crc32c(&batch).to_le_bytes(), &batch].concat();
        let written = self.file.write_all_at(&record, self.end());
        written.map_err(StartError::io("writing", &self.path))?;
        self.end.fetch_add(record.len() as u64, Ordering::AcqRel);
        Ok(())
    }

    /// Returns the batch at `offset`, and the offset of the next one.
    fn read(&self, offset: u64) -> io::Result<(Vec<LogEntry>, u64)> {
        let corrupt = || io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch");
        let mut header = [[0; 4]; 2];
        self.file.read_exact_at(header.as_flattened_mut(), offset)?;
        let [length, checksum] = header.map(u32::from_le_bytes);
        let start = offset + HEADER_BYTES as u64;
        let next = start + u64::from(length);
        if length == 0 || next > self.end() {
            return Err(corrupt());
        }
        let mut batch = vec![0; length as usize];
        self.file.read_exact_at(&mut batch, start)?;
        if crc32c::crc32c(&batch) != checksum {
            return Err(corrupt());
        }
        Ok((ReadLogResponse::decode(&batch[..])?.entries, next))
    }

    /// Applies the batch at `offset` to the store of member `id`, and returns the offset of the next batch. Returns
    /// `None` if it has stopped before an entry that removes the member, which could not open the store afterwards.
    pub(super) fn apply(
        &self,
        offset: u64,
        store: &mut Store,
        id: u64,
    ) -> Result<Option<u64>, FetchError> {
        let unreadable = |cause| format!("cannot read {}: {cause}", self.path.display());
        let (entries, next) =
            self.read(offset).map_err(unreadable).map_err(FetchError::Transfer)?;
        for entry in entries {
            if entry.index != store.applied_index().next().0 {
                return Err(FetchError::Transfer("the log does not continue it".to_owned()));
            }
            if entry.kind() == Kind::Membership && member(&membership_of(&entry)?, id).is_none() {
                return Ok(None);
            }
            let changes = changes_of(store, &entry)?;
            store.commit(changes, JournalIndex(entry.index));
        }
        Ok(Some(next))
    }
}

/// Fills a [`Backlog`] from one member, and turns to the others if that one fails or is cut off from the leader.
pub(super) struct Copier<'a> {
    fetch: &'a Fetch,
    backlog: Arc<Backlog>,
    /// The last entry in the snapshot or the backlog.
    last: u64,
    /// The addresses of the other members. The first one is in use.
    sources: VecDeque<String>,
    client: Option<PeerServiceClient<Channel>>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(fetch: &'a Fetch, backlog: Arc<Backlog>, source: &str, last: u64) -> Self {
        Self { fetch, backlog, last, sources: [source.to_owned()].into(), client: None }
    }

    /// Copies entries until `done` is cancelled. A failure does not end the download: the other members keep the log
    /// for this one while they can.
    pub(super) async fn run(mut self, done: &CancellationToken) {
        let mut has_warned = false;
        while let Some(response) = done.run_until_cancelled(Box::pin(self.request())).await {
            let copied = match response {
                Ok(response) => self.store(response).await,
                Err(cause) => Err(cause),
            };
            if let Err(cause) = &copied
                && !has_warned
            {
                warn!(cause = with_causes(cause), "cannot copy the log that follows the snapshot");
            }
            has_warned = copied.is_err();
            let pause = match copied {
                Ok(committed) if self.last < committed => continue,
                Ok(_) => POLL_INTERVAL,
                Err(FetchError::Transfer(_)) => {
                    self.sources.rotate_left(1);
                    self.client = None;
                    RETRY_PAUSE
                }
                Err(_) => RETRY_PAUSE,
            };
            done.run_until_cancelled(sleep(pause)).await;
        }
    }

    async fn request(&mut self) -> Result<ReadLogResponse, FetchError> {
        let Fetch { seams, identity, .. } = self.fetch;
        let source = &self.sources[0];
        let client = match self.client.take() {
            Some(client) => client,
            None => link::client(&seams.net, source, CONNECT_TIMEOUT)?,
        };
        let request = ReadLogRequest {
            group_id: identity.group.to_bytes(),
            member_id: identity.id,
            after: self.last,
        };
        let response = timeout(PART_TIMEOUT, self.client.insert(client).read_log(request)).await;
        let silent = |_elapsed| FetchError::Transfer(format!("{source} does not respond"));
        Ok(response.map_err(silent)??.into_inner())
    }

    /// Appends the entries of `response`. Returns the last entry that its sender could have returned.
    async fn store(&mut self, response: ReadLogResponse) -> Result<u64, FetchError> {
        let ReadLogResponse { entries, is_removed, committed, members, lacks_leader } = response;
        for address in members {
            if !self.sources.contains(&address) {
                self.sources.push_back(address);
            }
        }
        self.sources.truncate(2 * MEMBERS_MAX);
        if is_removed {
            let why = format!("{} has removed entry {}", self.sources[0], self.last + 1);
            return Err(FetchError::Transfer(why));
        }
        if entries.is_empty() && lacks_leader {
            return Err(FetchError::Transfer(format!("{} has no leader", self.sources[0])));
        }
        let Some(last) = entries.last().map(|entry| entry.index) else { return Ok(self.last) };
        let backlog = Arc::clone(&self.backlog);
        blocking(move || backlog.append(entries)).await?;
        self.last = last;
        Ok(committed)
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::wire::{LogPosition, MemberRecord, Membership};
    use doldam_runtime::disk::RealDisk;

    use super::*;
    use crate::member::replay::position_of;
    use crate::store::StoreOptions;

    const ID: u64 = 7;

    fn open(dir: &tempfile::TempDir) -> (Backlog, Store) {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let backlog = Backlog::create(disk.as_ref(), dir.path().join("log")).unwrap();
        (backlog, Store::open(&disk, dir.path(), StoreOptions::default()).unwrap())
    }

    fn new_term(index: u64) -> LogEntry {
        LogEntry { index, term: index, ..LogEntry::default() }
    }

    fn only_member(index: u64, id: u64) -> LogEntry {
        let members = vec![MemberRecord { id, ..MemberRecord::default() }];
        let data = Membership { members, ..Membership::default() }.encode_to_vec().into();
        LogEntry { index, term: 1, kind: Kind::Membership.into(), data }
    }

    #[test]
    fn entries_are_applied_up_to_the_removal_of_the_member() {
        let dir = tempfile::tempdir().unwrap();
        let (backlog, mut store) = open(&dir);
        backlog.append(vec![new_term(1), only_member(2, ID)]).unwrap();
        let second = backlog.apply(0, &mut store, ID).unwrap().unwrap();
        assert_eq!(second, backlog.end());
        backlog.append(vec![new_term(3), only_member(4, ID + 1), new_term(5)]).unwrap();
        assert_eq!(backlog.apply(second, &mut store, ID).unwrap(), None);
        assert_eq!(position_of(&store).unwrap(), LogPosition { index: 3, term: 3 });
    }

    #[test]
    fn a_gap_or_a_flipped_bit_fails_the_download() {
        let dir = tempfile::tempdir().unwrap();
        let (backlog, mut store) = open(&dir);
        backlog.append(vec![new_term(1)]).unwrap();
        let intact = std::fs::read(&backlog.path).unwrap();
        for bit in 0..8 * intact.len() {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            backlog.file.write_all_at(&bytes, 0).unwrap();
            assert!(matches!(backlog.apply(0, &mut store, ID), Err(FetchError::Transfer(_))));
        }
        let second = backlog.end();
        backlog.append(vec![new_term(2)]).unwrap();
        assert!(matches!(backlog.apply(second, &mut store, ID), Err(FetchError::Transfer(_))));
        assert_eq!(store.applied_index().0, 0);
    }
}
