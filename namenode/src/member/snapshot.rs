//! Downloads the leader's metadata and builds a store from it, in bounded memory.
//!
//! The download is saved to a file before the store is built, so that the leader holds its read transaction only during
//! the transfer. The entries that are committed meanwhile collect in a [`backlog`].

mod backlog;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::wire::{LogPosition, SnapshotPart, SnapshotRequest};
use doldam_runtime::Seams;
use doldam_runtime::disk::{Disk, DiskFile, OpenMode};
use doldam_runtime::tasks::run_blocking;
use futures::future::join;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use tracing::info;

use self::backlog::{Backlog, Copier};
use super::directory::{SNAPSHOT_DIR, recreate};
use super::identity::MemberIdentity;
use super::link;
use super::replay::position_of;
use crate::backup::{BackupError, BackupReader};
use crate::directory::StartError;
use crate::engine::membership::member;
use crate::engine::records::meta;
use crate::store::{Store, StoreBuilder};

const DOWNLOAD_FILE: &str = "download";
const BACKLOG_FILE: &str = "log";
/// The timeout for receiving the next part of the snapshot.
const PART_TIMEOUT: Duration = Duration::from_secs(15);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    /// The transfer failed, and another attempt may succeed.
    #[error("the snapshot transfer failed: {0}")]
    Transfer(String),
    #[error(transparent)]
    Local(#[from] StartError),
    #[error("the namenode is stopping")]
    Stopped,
}

impl From<Status> for FetchError {
    fn from(status: Status) -> Self {
        Self::Transfer(status.message().to_owned())
    }
}

impl From<BackupError> for FetchError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Io { action, path, source } => {
                StartError::Io { what: action, path, source }.into()
            }
            other => Self::Transfer(other.to_string()),
        }
    }
}

/// Runs a disk operation on a blocking thread. Callers must always await it to completion, so that nothing writes to
/// the directory after the member has stopped.
pub(super) async fn blocking<T: Send + 'static, E: From<StartError> + Send + 'static>(
    step: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, E> {
    run_blocking(step).await.map_err(|_panicked| StartError::Panicked)?
}

/// The download of one snapshot into the member directory `dir`.
pub(super) struct Fetch {
    pub(super) seams: Seams,
    pub(super) dir: PathBuf,
    pub(super) identity: MemberIdentity,
    /// The memory for changes that are not written to the new store yet.
    pub(super) overlay_bytes: usize,
    pub(super) stopping: CancellationToken,
}

impl Fetch {
    /// Downloads a snapshot and builds a complete store in the snapshot directory. Returns the position of its last
    /// entry.
    pub(super) async fn run(&self, leader: &str) -> Result<LogPosition, FetchError> {
        let started = self.seams.clock.now();
        info!(leader, "downloading a snapshot");
        let (file, backlog) = self.create_files().await?;
        let request = SnapshotRequest {
            group_id: self.identity.group.to_bytes(),
            member_id: self.identity.id,
        };
        let mut client = link::client(&self.seams.net, leader, CONNECT_TIMEOUT)?;
        let mut parts = self.receive(client.snapshot(request)).await?.into_inner();
        let first = self.receive(parts.message()).await?.unwrap_or_default();
        let index = first.index;
        let done = self.stopping.child_token();
        let copy = async {
            // A leader that names no index cannot send its log either.
            if index > 0 {
                Copier::new(self, Arc::clone(&backlog), leader, index).run(&done).await;
            }
        };
        let build = async {
            let _stop_copying = done.clone().drop_guard();
            let bytes = self.download(file, first, parts).await?;
            info!(bytes, "building a store from the snapshot");
            let store = self.build().await?;
            let replay = Replay { store, backlog: Arc::clone(&backlog), offset: Some(0) };
            self.approach(Box::new(replay)).await
        };
        let (replay, ()) = join(Box::pin(build), Box::pin(copy)).await;
        // The group keeps only the entries after the backlog, so all of it must be applied.
        let replay = self.apply(replay?, backlog.end()).await?;
        let position = blocking(move || replay.finish()).await?;
        let took = self.seams.clock.now().saturating_sub(started);
        let log_bytes = backlog.end();
        info!(index = position.index, log_bytes, ?took, "built a store from the snapshot");
        Ok(position)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(SNAPSHOT_DIR).join(name)
    }

    async fn create_files(&self) -> Result<(Arc<dyn DiskFile>, Arc<Backlog>), StartError> {
        let disk = Arc::clone(&self.seams.disk);
        let dir = self.dir.clone();
        let [download, backlog] = [DOWNLOAD_FILE, BACKLOG_FILE].map(|name| self.path(name));
        blocking(move || {
            recreate(disk.as_ref(), &dir, SNAPSHOT_DIR)?;
            let file = disk.open(&download, OpenMode::CreateNew);
            let file = file.map_err(StartError::io("creating", &download))?;
            Ok((file.into(), Arc::new(Backlog::create(disk.as_ref(), backlog)?)))
        })
        .await
    }

    async fn receive<T>(
        &self,
        next: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, FetchError> {
        let received = self.stopping.run_until_cancelled(timeout(PART_TIMEOUT, next)).await;
        let silent = |_elapsed| FetchError::Transfer("the leader does not respond".to_owned());
        Ok(received.ok_or(FetchError::Stopped)?.map_err(silent)??)
    }

    async fn download(
        &self,
        file: Arc<dyn DiskFile>,
        first: SnapshotPart,
        mut parts: Streaming<SnapshotPart>,
    ) -> Result<u64, FetchError> {
        let mut next = Some(first);
        let mut offset = 0;
        while let Some(part) = next {
            let file = Arc::clone(&file);
            let path = self.path(DOWNLOAD_FILE);
            offset += blocking(move || {
                let written = file.write_all_at(&part.data, offset);
                written.map(|()| part.data.len() as u64).map_err(StartError::io("writing", &path))
            })
            .await?;
            next = self.receive(parts.message()).await?;
        }
        Ok(offset)
    }

    async fn build(&self) -> Result<Store, FetchError> {
        let path = self.path(DOWNLOAD_FILE);
        let disk = Arc::clone(&self.seams.disk);
        let source = path.clone();
        let dir = self.dir.join(SNAPSHOT_DIR);
        let mut work = blocking(move || Build::start(&disk, &source, &dir)).await?;
        while !work.is_complete {
            if self.stopping.is_cancelled() {
                return Err(FetchError::Stopped);
            }
            work = blocking(move || work.step()).await?;
        }
        let (disk, identity) = (Arc::clone(&self.seams.disk), self.identity.clone());
        blocking(move || {
            let store = work.builder.finish().map_err(StartError::from)?;
            disk.remove_file(&path).map_err(StartError::io("removing", &path))?;
            let membership =
                meta::membership(&store).map_err(StartError::from)?.unwrap_or_default();
            if membership.group_id != identity.group.0[..]
                || member(&membership, identity.id).is_none()
            {
                return Err(FetchError::Transfer("it does not list this member".to_owned()));
            }
            Ok(store)
        })
        .await
    }

    /// Applies the growing backlog in rounds, for as long as each round is shorter than the one before.
    async fn approach(&self, mut replay: Box<Replay>) -> Result<Box<Replay>, FetchError> {
        let mut last_round = u64::MAX;
        while let Some(offset) = replay.offset
            && let end = replay.backlog.end()
            && (1..last_round).contains(&(end - offset))
        {
            last_round = end - offset;
            replay = self.apply(replay, end).await?;
        }
        Ok(replay)
    }

    /// Applies the backlog up to the offset `end`.
    async fn apply(&self, mut replay: Box<Replay>, end: u64) -> Result<Box<Replay>, FetchError> {
        let id = self.identity.id;
        let overlay_bytes = self.overlay_bytes;
        while let Some(offset) = replay.offset.filter(|offset| *offset < end) {
            if self.stopping.is_cancelled() {
                return Err(FetchError::Stopped);
            }
            replay = blocking(move || {
                replay.offset = replay.backlog.apply(offset, &mut replay.store, id)?;
                if replay.store.load().active_bytes >= overlay_bytes {
                    replay.checkpoint()?;
                }
                Ok::<_, FetchError>(replay)
            })
            .await?;
        }
        Ok(replay)
    }
}

/// A store that was built from a snapshot, and the entries that follow it.
struct Replay {
    store: Store,
    backlog: Arc<Backlog>,
    /// The next batch of the backlog, or `None` if no more may be applied.
    offset: Option<u64>,
}

impl Replay {
    fn checkpoint(&mut self) -> Result<(), StartError> {
        Ok(self.store.checkpoint(self.store.applied_index())?)
    }

    /// Writes and closes the store, and returns the position of its last entry.
    fn finish(mut self: Box<Self>) -> Result<LogPosition, StartError> {
        self.checkpoint()?;
        position_of(&self.store)
    }
}

struct Build {
    reader: BackupReader,
    builder: StoreBuilder,
    is_complete: bool,
}

impl Build {
    fn start(disk: &Arc<dyn Disk>, source: &Path, dir: &Path) -> Result<Box<Self>, FetchError> {
        let reader = BackupReader::open(disk.as_ref(), source)?;
        let builder =
            StoreBuilder::create(disk, dir, reader.info().index).map_err(StartError::from)?;
        Ok(Box::new(Self { reader, builder, is_complete: false }))
    }

    fn step(mut self: Box<Self>) -> Result<Box<Self>, FetchError> {
        let chunk = self.reader.next_chunk()?;
        self.is_complete = chunk.is_none();
        self.builder.add(chunk.unwrap_or_default()).map_err(StartError::from)?;
        Ok(self)
    }
}
