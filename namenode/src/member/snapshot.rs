//! Downloads the leader's metadata and builds a store from it, in bounded memory.
//!
//! The download is saved to a file before the store is built, so that the leader holds its read transaction only during
//! the transfer.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::wire::{LogPosition, SnapshotRequest};
use doldam_runtime::Seams;
use doldam_runtime::disk::{Disk, DiskFile, OpenMode};
use doldam_runtime::tasks::run_blocking;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::info;

use super::directory::{SNAPSHOT_DIR, recreate};
use super::identity::MemberIdentity;
use super::link;
use super::replay::position_of;
use crate::backup::{BackupError, BackupReader};
use crate::driver::StartError;
use crate::engine::membership::member;
use crate::engine::records::meta;
use crate::store::StoreBuilder;

const DOWNLOAD_FILE: &str = "download";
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
    pub(super) stopping: CancellationToken,
}

impl Fetch {
    /// Downloads a snapshot and builds a complete store in the snapshot directory. Returns the position of its last
    /// entry.
    pub(super) async fn run(&self, leader: &str) -> Result<LogPosition, FetchError> {
        let started = self.seams.clock.now();
        info!(leader, "downloading a snapshot");
        let path = self.dir.join(SNAPSHOT_DIR).join(DOWNLOAD_FILE);
        let bytes = self.download(leader, &path).await?;
        let position = self.build(path).await?;
        let took = self.seams.clock.now().saturating_sub(started);
        info!(index = position.index, bytes, ?took, "built a store from the snapshot");
        Ok(position)
    }

    async fn receive<T>(
        &self,
        next: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, FetchError> {
        let received = self.stopping.run_until_cancelled(timeout(PART_TIMEOUT, next)).await;
        let silent = |_elapsed| FetchError::Transfer("the leader does not respond".to_owned());
        Ok(received.ok_or(FetchError::Stopped)?.map_err(silent)??)
    }

    async fn download(&self, leader: &str, path: &Path) -> Result<u64, FetchError> {
        let (disk, dir, target) = (Arc::clone(&self.seams.disk), self.dir.clone(), path.to_owned());
        let create = move || {
            recreate(disk.as_ref(), &dir, SNAPSHOT_DIR)?;
            disk.open(&target, OpenMode::CreateNew).map_err(StartError::io("creating", &target))
        };
        let file: Arc<dyn DiskFile> = blocking(create).await?.into();
        let request = SnapshotRequest {
            group_id: self.identity.group.to_bytes(),
            member_id: self.identity.id,
        };
        let mut client = link::client(&self.seams.net, leader, CONNECT_TIMEOUT)?;
        let mut parts = self.receive(client.snapshot(request)).await?.into_inner();
        let mut offset = 0;
        while let Some(part) = self.receive(parts.message()).await? {
            let (file, length, failed) = (Arc::clone(&file), part.data.len(), path.to_owned());
            blocking(move || {
                file.write_all_at(&part.data, offset).map_err(StartError::io("writing", &failed))
            })
            .await?;
            offset += length as u64;
        }
        Ok(offset)
    }

    async fn build(&self, path: PathBuf) -> Result<LogPosition, FetchError> {
        let (disk, source, dir) =
            (Arc::clone(&self.seams.disk), path.clone(), self.dir.join(SNAPSHOT_DIR));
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
            Ok(position_of(&store)?)
        })
        .await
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
