//! Keeps the namenode's metadata backups, and serves them to a restore.
//!
//! The namenode decides who holds a backup, and how many are kept. A new backup is synced and verified before an old
//! one is deleted. On a secured cluster, every request but `authority` needs a namenode's certificate.

use std::cmp::Reverse;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use doldam_proto::security::ServerRole;
use doldam_proto::wire::backup_operation::Kind;
use doldam_proto::wire::{
    BackUpBeforeStopRequest, BackupDescriptor, BackupNotice, BackupOperation, BackupPiece,
    BackupResponse, ShelvedBackup,
};
use doldam_runtime::backups::{
    BackupSink, BackupSource, KEEP_MAX, Shelf, on_disk, rank, request_before_stop, stem,
};
use doldam_runtime::connection::{BlockConnection, StreamError};
use doldam_runtime::disk::create_dir_durably;
use doldam_runtime::security::Session;
use futures::FutureExt;

use crate::blocks::volume::Volume;
use crate::failure::{Code, Failure};
use crate::node::Node;
use crate::stream::{After, refuse};

const PARTIAL_SUFFIX: &str = ".partial";

/// Serves one request about backups.
pub(crate) async fn serve(
    node: &Arc<Node>,
    connection: &mut BlockConnection,
    session: Option<&Session>,
    operation: BackupOperation,
) -> After {
    let served = async {
        let kind = operation.kind.ok_or_else(|| bad_request("the operation is unknown"))?;
        if !matches!(kind, Kind::Authority(_)) {
            authorize(node, session)?;
        }
        let response = Backups(node).respond(connection, kind).await?;
        connection.send_message(&response).await.map_err(lost)
    };
    match node.stopping.run_until_cancelled(Box::pin(served)).await {
        Some(Ok(())) => After::Next,
        Some(Err(failure)) => refuse(node, connection, &failure).await,
        None => After::Close,
    }
}

/// Lets the leader back up the latest changes while this datanode still runs.
pub(crate) async fn before_stop(node: Arc<Node>) {
    if let Some((_, leader)) = node.membership.leader().now_or_never()
        && let Some(id) = node.membership.node_id()
    {
        let request = BackUpBeforeStopRequest { node_id: id.0, ..Default::default() };
        request_before_stop(leader, request).await;
    }
}

/// Deletes the backups in a data directory that is drained. The namenode replaces them.
pub(crate) fn remove_all(volume: &Volume) -> io::Result<()> {
    volume.shelf().remove(|_name| true)
}

fn authorize(node: &Node, session: Option<&Session>) -> Result<(), Failure> {
    match session.map(Session::role) {
        None => node.check_plain(),
        Some(Some(ServerRole::Namenode)) => Ok(()),
        Some(_) => Err(Failure::here(Code::Unauthorized, "backups need a namenode's certificate")),
    }
}

/// The backups in all data directories of a datanode.
#[derive(Clone, Copy)]
struct Backups<'a>(&'a Arc<Node>);

impl Backups<'_> {
    async fn respond(
        self,
        connection: &mut BlockConnection,
        kind: Kind,
    ) -> Result<BackupResponse, Failure> {
        let mut response = BackupResponse {
            datanode: self.0.membership.address.clone(),
            is_secured: self.0.security.identity.is_required(),
            ..BackupResponse::default()
        };
        match kind {
            Kind::Authority(_) => {
                let newest = self.list().await?.into_iter().find_map(|(_, listed)| listed.backup);
                response.authority = newest.and_then(|backup| backup.authority);
            }
            Kind::List(_) => {
                response.backups =
                    self.list().await?.into_iter().map(|(_, listed)| listed).collect();
                for backup in
                    response.backups.iter_mut().filter_map(|listed| listed.backup.as_mut())
                {
                    backup.authority = None; // They would not fit in one message.
                }
            }
            Kind::Store(_) => self.store(connection).await?,
            Kind::Notice(notice) => self.record(self.roomiest()?.0, notice, None).await?,
            Kind::Read(wanted) => self.send(connection, &wanted).await?,
        }
        Ok(response)
    }

    fn shelves(self) -> Vec<Shelf> {
        let volumes = self.0.store.disks.all();
        let working = volumes.filter(|volume| !volume.has_failed() && !volume.is_released());
        working.map(|volume| volume.shelf()).collect()
    }

    /// Returns the shelf with the most free space, an encrypted one if possible, and how much of that a backup may
    /// use. A backup may use the reserve, because a full cluster needs it too.
    fn roomiest(self) -> Result<(Shelf, u64), Failure> {
        let free = |volume: &Volume| volume.seen_usage().space.available;
        let volumes = self.0.store.disks.all().filter(|volume| volume.takes_blocks());
        let volume = volumes.max_by_key(|volume| (volume.encryption.is_encrypted(), free(volume)));
        let volume =
            volume.ok_or_else(|| Failure::here(Code::Disk, "no data directory takes new data"))?;
        Ok((volume.shelf(), free(volume) / 2))
    }

    /// Returns the backups, the newest first.
    async fn list(self) -> Result<Vec<(Shelf, ShelvedBackup)>, Failure> {
        let shelves = self.shelves();
        let alone = Arc::clone(&self.0.backup_lock).lock_owned().await;
        let listed = on_disk(move || {
            let _alone = alone;
            list(&shelves)
        });
        listed.await.map_err(disk_failure)
    }

    async fn store(self, connection: &mut BlockConnection) -> Result<(), Failure> {
        let (shelf, bytes_max) = self.roomiest()?;
        // An abandoned transfer must not write to the file of the next one.
        let number = self.0.seams.random.next_u64();
        let partial = shelf.dir().join(format!("{number}{PARTIAL_SUFFIX}"));
        let disk = Arc::clone(&self.0.seams.disk);
        let stored = async {
            let shelves = self.shelves();
            let dir = shelf.dir().to_owned();
            let disk = Arc::clone(&disk);
            let prepared = on_disk(move || {
                for shelf in shelves {
                    shelf.remove(|name| name.ends_with(PARTIAL_SUFFIX))?;
                }
                create_dir_durably(&*disk, &dir)
            });
            prepared.await.map_err(disk_failure)?;
            let sink = BackupSink::create(shelf.files(), &partial).await;
            let notice = receive(connection, sink.map_err(disk_failure)?, bytes_max).await?;
            self.record(shelf, notice, Some(partial.clone())).await
        };
        let stored = stored.await;
        if stored.is_err() {
            // If this fails too, the next transfer removes the file.
            _ = on_disk(move || disk.remove_large_file(&partial)).await;
        }
        stored
    }

    /// Records a new backup on `shelf`, with the file `partial` if this datanode holds it. Then deletes the old ones.
    async fn record(
        self,
        shelf: Shelf,
        notice: BackupNotice,
        partial: Option<PathBuf>,
    ) -> Result<(), Failure> {
        let BackupNotice { backup: Some(backup), keep: keep @ 1..=KEEP_MAX } = notice else {
            return Err(bad_request("the notice of a backup is invalid"));
        };
        let node = Arc::clone(self.0);
        let shelves = self.shelves();
        let alone = Arc::clone(&node.backup_lock).lock_owned().await;
        let recorded = on_disk(move || {
            let _alone = alone;
            let mut known: Vec<_> =
                list(&shelves)?.into_iter().filter_map(|(_, listed)| listed.backup).collect();
            if known.first().is_some_and(|newest| rank(newest) > rank(&backup)) {
                return Ok(Err(Failure::here(Code::Exists, "it knows of a newer backup")));
            }
            let disk = &*node.seams.disk;
            create_dir_durably(disk, shelf.dir())?;
            if let Some(partial) = partial {
                disk.rename(&partial, &shelf.file(&backup))?;
            }
            shelf.record(&backup, &node.membership.address)?;
            known.insert(0, backup);
            let kept = kept(known, keep as usize);
            let is_old = |name: &str| {
                !name.ends_with(PARTIAL_SUFFIX)
                    && name
                        .split_once('.')
                        .is_none_or(|(stem, _)| kept.iter().all(|kept| kept != stem))
            };
            shelves.iter().try_for_each(|shelf| shelf.remove(is_old)).map(Ok)
        });
        recorded.await.map_err(disk_failure)?
    }

    async fn send(
        self,
        connection: &mut BlockConnection,
        wanted: &BackupDescriptor,
    ) -> Result<(), Failure> {
        let is_wanted = |listed: &ShelvedBackup| {
            listed.is_held && listed.backup.as_ref().map(rank) == Some(rank(wanted))
        };
        let held = self.list().await?.into_iter().find(|(_, listed)| is_wanted(listed));
        let (shelf, _) =
            held.ok_or_else(|| Failure::here(Code::NotFound, "it lacks that backup"))?;
        let source = BackupSource::open(shelf.files(), shelf.file(wanted)).await;
        let mut source = source.map_err(disk_failure)?;
        loop {
            let data = source.next_piece().await.map_err(disk_failure)?;
            if data.is_empty() {
                return Ok(());
            }
            let piece = BackupResponse { data, ..BackupResponse::default() };
            connection.send_message(&piece).await.map_err(lost)?;
        }
    }
}

fn list(shelves: &[Shelf]) -> io::Result<Vec<(Shelf, ShelvedBackup)>> {
    let mut all = Vec::new();
    for shelf in shelves {
        all.extend(shelf.list()?.into_iter().map(|listed| (shelf.clone(), listed)));
    }
    all.sort_by_key(|(_, listed)| Reverse(listed.backup.as_ref().map(rank)));
    Ok(all)
}

/// Returns the names of the backups to keep: the first `keep` of `newest_first`, and those that the newest protects.
fn kept(mut newest_first: Vec<BackupDescriptor>, keep: usize) -> Vec<String> {
    newest_first.dedup_by_key(|backup| rank(backup));
    let (recent, older) = newest_first.split_at(keep.min(newest_first.len()));
    let protected = older.iter().filter(|backup| recent[0].protected.contains(&backup.number));
    recent.iter().chain(protected.take(KEEP_MAX as usize)).map(stem).collect()
}

/// Receives the pieces of a backup file, and returns the notice that ends them.
async fn receive(
    connection: &mut BlockConnection,
    mut sink: BackupSink,
    bytes_max: u64,
) -> Result<BackupNotice, Failure> {
    connection.send_message(&BackupResponse::default()).await.map_err(lost)?;
    loop {
        let BackupPiece { data, end } = connection.recv_message().await.map_err(lost)?;
        if sink.bytes() + data.len() as u64 > bytes_max {
            let why = "the backup would use more than half of the disk's free space";
            return Err(Failure::here(Code::NoSpace, why));
        }
        sink.write(&data).await.map_err(disk_failure)?;
        if let Some(notice) = end {
            let backup = notice.backup.clone().unwrap_or_default();
            return sink.finish(&backup).await.map(|()| notice).map_err(disk_failure);
        }
    }
}

fn bad_request(why: &str) -> Failure {
    Failure::here(Code::BadRequest, why)
}

fn disk_failure(cause: io::Error) -> Failure {
    Failure::here(Code::Disk, format!("cannot use its directory for backups: {cause}"))
}

fn lost(cause: StreamError) -> Failure {
    Failure::of_client(&cause)
}
