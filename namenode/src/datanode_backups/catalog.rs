//! Finds the backups on a cluster's datanodes, and restores one. It needs no namenode.
//!
//! The search starts at the datanodes that the operator names, and follows the holders of every backup that they know.
//! On a secured cluster, the cluster key decrypts the CA's key, with which the restore issues itself a certificate. It
//! also proves that a namenode took the backup, so a compromised datanode cannot supply forged metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use doldam_proto::id::ClusterId;
use doldam_proto::wire::backup_operation::Kind;
use doldam_proto::wire::{BackupDescriptor, BackupRequest, ShelvedBackup};
use doldam_runtime::Seams;
use doldam_runtime::backups::{BackupSink, BackupSource, Shelf, on_disk, rank};
use doldam_runtime::disk::Disk;
use doldam_runtime::encryption::{EncryptedDisk, KeyFile, MachineKey, RecoveryKeys};
use doldam_runtime::net::{BoxFuture, Net};
use doldam_runtime::security::secret_file::FileError;
use doldam_runtime::tasks::with_causes;
use futures::future::join_all;

use super::link::{Link, LinkError};
use super::seal_purpose;
use crate::security::SecurityError;
use crate::security::authority::Authority;
use crate::security::keyring::Keyring;

/// The most datanodes that one search contacts.
const SOURCES_MAX: usize = 256;

/// A place to look for backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The `HOST:PORT` of a running datanode.
    Datanode(String),
    /// A data directory on this machine.
    Directory(PathBuf),
}

/// Why no backup can be taken from the datanodes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CatalogError {
    /// The cluster key cannot be read.
    #[error(transparent)]
    KeyFile(#[from] FileError),
    /// The datanode belongs to a secured cluster, and no cluster key was given.
    #[error(
        "{0} belongs to a secured cluster, and gives backups only to a holder of the cluster key"
    )]
    NeedsKey(String),
    /// The cluster key is of another cluster, or was saved before a rotation.
    #[error("the cluster key does not fit the backup on {0}")]
    WrongKey(String),
    /// The data directory is encrypted, and no key that was given unlocks it.
    #[error("{} is encrypted, and {why}", .0.display(), why = .1)]
    Locked(PathBuf, String),
    /// The sources belong to these two clusters.
    #[error("the datanodes belong to different clusters: {0} and {1}")]
    SeveralClusters(ClusterId, ClusterId),
    /// A source cannot be used.
    #[error("{0}")]
    Unusable(String),
}

impl From<LinkError> for CatalogError {
    fn from(error: LinkError) -> Self {
        Self::Unusable(with_causes(&error))
    }
}

/// A backup that the datanodes know of.
#[derive(Debug, Clone)]
pub struct FoundBackup {
    descriptor: BackupDescriptor,
    copies: Vec<Copy>,
}

impl FoundBackup {
    /// Returns the backup's number, time and size, as the first datanode described them.
    pub fn descriptor(&self) -> &BackupDescriptor {
        &self.descriptor
    }

    /// Returns the addresses and directories at which its file was found.
    pub fn copies(&self) -> Vec<String> {
        self.copies.iter().map(|copy| copy.place.to_string()).collect()
    }
}

/// One datanode's file of a backup, with its own descriptor, which another datanode cannot spoil.
#[derive(Debug, Clone)]
struct Copy {
    place: Place,
    descriptor: BackupDescriptor,
}

#[derive(Clone)]
enum Place {
    Remote { address: String, cluster: ClusterId, net: Arc<dyn Net> },
    Local(Shelf),
}

impl std::fmt::Display for Place {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Remote { address, .. } => formatter.write_str(address),
            Self::Local(shelf) => shelf.dir().display().fmt(formatter),
        }
    }
}

impl std::fmt::Debug for Place {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{self}")
    }
}

/// What unlocks encrypted data directories, besides the cluster key.
#[derive(Debug, Clone, Default)]
pub struct DirectoryKeys {
    /// The key of their machine.
    pub machine: Option<MachineKey>,
    /// The keys from an earlier backup.
    pub recovery: RecoveryKeys,
}

/// The backups that a search has found.
pub struct Catalog {
    seams: Seams,
    keyring: Option<Keyring>,
    disk_keys: DirectoryKeys,
    cluster: Option<ClusterId>,
    backups: BTreeMap<(u64, u64), FoundBackup>,
    /// The advertised addresses of the datanodes that were contacted or read.
    visited: BTreeSet<String>,
    failures: Vec<CatalogError>,
}

impl Catalog {
    /// Searches `sources`, and then the datanodes that hold the backups which they know of. Any key
    /// that fits unlocks an encrypted directory.
    ///
    /// # Errors
    /// If `cluster_key` cannot be read, or the sources belong to different clusters.
    pub fn search(
        seams: Seams,
        sources: Vec<Source>,
        cluster_key: Option<PathBuf>,
        disk_keys: DirectoryKeys,
    ) -> BoxFuture<'static, Result<Self, CatalogError>> {
        Box::pin(async move {
            let keyring = cluster_key.map(|path| Keyring::read(&seams, &path)).transpose()?;
            let mut catalog = Self {
                seams,
                keyring,
                disk_keys,
                cluster: None,
                backups: BTreeMap::new(),
                visited: BTreeSet::new(),
                failures: Vec::new(),
            };
            for listed in join_all(sources.iter().map(|source| catalog.list(source))).await {
                catalog.add(listed)?;
            }
            catalog.follow_holders().await;
            Ok(catalog)
        })
    }

    /// Returns the backups, the newest first.
    pub fn backups(&self) -> impl Iterator<Item = &FoundBackup> {
        self.backups.values().rev()
    }

    /// Returns why some datanodes could not be searched.
    pub fn failures(&self) -> &[CatalogError] {
        &self.failures
    }

    /// Writes an intact copy of `backup` to the file `path`, which it replaces. `progress` receives the size of each
    /// piece.
    ///
    /// # Errors
    /// Returns the failure of each copy if none is intact.
    pub fn download<'a>(
        &'a self,
        backup: &'a FoundBackup,
        path: &'a Path,
        progress: &'a (dyn Fn(u64) + Sync),
    ) -> BoxFuture<'a, Result<(), Vec<CatalogError>>> {
        Box::pin(async move {
            let mut failures = Vec::new();
            for copy in &backup.copies {
                let Err(failure) = self.download_copy(copy, path, progress).await else {
                    return Ok(());
                };
                failures.push(failure);
            }
            Err(failures)
        })
    }

    async fn follow_holders(&mut self) {
        loop {
            let holders = self.backups.values().rev().flat_map(|backup| &backup.descriptor.holders);
            let mut next = Vec::new();
            for holder in holders {
                if self.visited.len() < SOURCES_MAX && self.visited.insert(holder.address.clone()) {
                    next.push(holder.clone());
                }
            }
            if next.is_empty() {
                return;
            }
            let this = &*self;
            let lists = next.into_iter().map(|holder| async move {
                match this.list(&Source::Datanode(holder.address)).await {
                    Err(_) if !holder.external_address.is_empty() => {
                        this.list(&Source::Datanode(holder.external_address)).await
                    }
                    listed => listed,
                }
            });
            for listed in join_all(lists).await {
                // Another cluster may have taken over the address of a former holder.
                if let Err(foreign) = self.add(listed) {
                    self.failures.push(foreign);
                }
            }
        }
    }

    fn add(
        &mut self,
        listed: Result<(Place, Vec<ShelvedBackup>), CatalogError>,
    ) -> Result<(), CatalogError> {
        let (place, listed) = match listed {
            Ok(listed) => listed,
            Err(failure) => {
                self.failures.push(failure);
                return Ok(());
            }
        };
        for ShelvedBackup { backup, datanode, is_held } in listed {
            let Some(descriptor) = backup else { continue };
            let Some(cluster) = ClusterId::from_slice(&descriptor.cluster_id) else { continue };
            let first = *self.cluster.get_or_insert(cluster);
            if first != cluster {
                return Err(CatalogError::SeveralClusters(first, cluster));
            }
            // A datanode may keep its files in another of its directories than the one that was named.
            if is_held || matches!(place, Place::Remote { .. }) {
                self.visited.insert(datanode);
            }
            let unknown = || FoundBackup { descriptor: descriptor.clone(), copies: Vec::new() };
            let found = self.backups.entry(rank(&descriptor)).or_insert_with(unknown);
            found.copies.extend(is_held.then(|| Copy { place: place.clone(), descriptor }));
        }
        Ok(())
    }

    async fn list(&self, source: &Source) -> Result<(Place, Vec<ShelvedBackup>), CatalogError> {
        let address = match source {
            Source::Datanode(address) => address,
            Source::Directory(dir) => {
                let shelf = Shelf::new(Arc::clone(&self.seams.disk), dir)
                    .with_files(self.unlock(dir).await?);
                let place = Place::Local(shelf.clone());
                let listed = on_disk(move || shelf.list()).await;
                return Ok((place.clone(), listed.map_err(|cause| unreadable(&place, &cause))?));
            }
        };
        let cluster = Link::cluster_at(&*self.seams.net, address).await?;
        let net = self.net_to(address, cluster).await?;
        let listed = Link::query(&*net, address, cluster, Kind::List(BackupRequest {})).await?;
        Ok((Place::Remote { address: address.clone(), cluster, net }, listed.backups))
    }

    /// Returns the view of the disk through which the backups in the data directory `dir` can be read.
    async fn unlock(&self, dir: &Path) -> Result<Arc<dyn Disk>, CatalogError> {
        let (seams, path) = (self.seams.clone(), dir.to_owned());
        let DirectoryKeys { machine, mut recovery } = self.disk_keys.clone();
        recovery.0.extend(self.keyring.iter().flat_map(|keyring| keyring.recovery_keys().0));
        let unlocked = on_disk(move || {
            let Some(file) = KeyFile::read(&*seams.disk, &path)? else { return Ok(Ok(seams.disk)) };
            let key = match (file.recover(&recovery.for_node(file.node()), &seams.random), machine)
            {
                (Some(key), _) => Ok(key),
                (None, Some(machine)) => {
                    file.unlock(&machine, &seams.random).map_err(|it| it.to_string())
                }
                (None, None) if recovery.0.is_empty() => Err("no key was given".to_owned()),
                (None, None) => Err("the given key does not fit".to_owned()),
            };
            Ok(key.map(|key| EncryptedDisk::over(&seams.disk, &key)))
        });
        let unusable =
            |cause| CatalogError::Unusable(format!("cannot read {}/KEY: {cause}", dir.display()));
        unlocked.await.map_err(unusable)?.map_err(|why| CatalogError::Locked(dir.to_owned(), why))
    }

    /// Returns a network on which the datanode at `address` accepts requests about its backups.
    async fn net_to(
        &self,
        address: &str,
        cluster: ClusterId,
    ) -> Result<Arc<dyn Net>, CatalogError> {
        let plain = Arc::clone(&self.seams.net);
        let greeting =
            Link::query(&*plain, address, cluster, Kind::Authority(BackupRequest {})).await?;
        if !greeting.is_secured {
            return Ok(plain);
        }
        let keyring =
            self.keyring.as_ref().ok_or_else(|| CatalogError::NeedsKey(address.to_owned()))?;
        let unknown = || {
            CatalogError::Unusable(format!("{address} knows of no backup of the secured cluster"))
        };
        let secrets = greeting.authority.ok_or_else(unknown)?;
        let authority = Authority { keyring, cluster, now_ms: self.seams.clock.wall_ms() };
        match authority.temporary_namenode(&secrets) {
            Ok(tls) => Ok(tls.secure(plain)),
            Err(SecurityError::KeyMissing { .. }) => {
                Err(CatalogError::WrongKey(address.to_owned()))
            }
            Err(other) => {
                Err(CatalogError::Unusable(format!("{address}: {}", with_causes(&other))))
            }
        }
    }

    async fn download_copy(
        &self,
        copy: &Copy,
        path: &Path,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<(), CatalogError> {
        let Copy { place, descriptor } = copy;
        if let Some(keyring) = &self.keyring {
            let purpose = seal_purpose(descriptor.number);
            let hash = keyring.unseal(descriptor.cluster_key, &purpose, &descriptor.sealed_hash);
            if !hash.is_ok_and(|hash| hash == descriptor.hash) {
                return Err(CatalogError::WrongKey(place.to_string()));
            }
        }
        let unwritable =
            |cause| CatalogError::Unusable(format!("cannot write {}: {cause}", path.display()));
        _ = self.seams.disk.remove_file(path); // Creating the file fails if it still exists.
        let mut sink = BackupSink::create(&self.seams.disk, path).await.map_err(unwritable)?;
        let mut pieces = Pieces::open(copy).await?;
        while sink.bytes() < descriptor.bytes {
            let piece = pieces.next(place).await?;
            if piece.is_empty() {
                break;
            }
            sink.write(&piece).await.map_err(unwritable)?;
            progress(piece.len() as u64);
        }
        sink.finish(descriptor).await.map_err(|cause| match cause.kind() {
            io::ErrorKind::InvalidData => unreadable(place, &cause),
            _ => unwritable(cause),
        })
    }
}

impl std::fmt::Debug for Catalog {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Catalog").field("backups", &self.backups).finish_non_exhaustive()
    }
}

/// The pieces of one copy of a backup file.
enum Pieces {
    Remote(Box<Link>),
    Local(BackupSource),
}

impl Pieces {
    async fn open(copy: &Copy) -> Result<Self, CatalogError> {
        Ok(match &copy.place {
            Place::Remote { address, cluster, net } => {
                let read = Kind::Read(copy.descriptor.clone());
                Self::Remote(Box::new(Link::open(&**net, address, *cluster, read).await?))
            }
            Place::Local(shelf) => {
                let source = BackupSource::open(shelf.files(), shelf.file(&copy.descriptor)).await;
                Self::Local(source.map_err(|cause| unreadable(&copy.place, &cause))?)
            }
        })
    }

    async fn next(&mut self, place: &Place) -> Result<bytes::Bytes, CatalogError> {
        match self {
            Self::Remote(link) => Ok(link.response().await?.data),
            Self::Local(source) => {
                source.next_piece().await.map_err(|cause| unreadable(place, &cause))
            }
        }
    }
}

fn unreadable(place: &Place, cause: &io::Error) -> CatalogError {
    CatalogError::Unusable(format!("cannot read the backups of {place}: {cause}"))
}
