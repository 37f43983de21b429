//! Recreates the missing parents of an entry that is restored from the trash or a snapshot, without changing who has
//! access to it.

use std::collections::BTreeMap;

use doldam_proto::path::SNAPSHOT_DIR;
use doldam_proto::trash::original_path;
use futures::TryStreamExt;
use tokio::sync::Mutex;

use crate::{Client, ClientError, FileStatus, FsPath, Permissions, Preserve};

/// The most deleted directories that are remembered.
const DELETED_MAX: usize = 100_000;

/// The places in the trash of each deleted directory, by original path, with the times of the deletions.
type Deleted = BTreeMap<FsPath, Vec<(u64, FsPath)>>;

/// Creates the parents of restored entries. Share one between concurrent restores: it lists the trash at most once.
#[derive(Debug)]
pub struct Restorer {
    client: Client,
    /// The lock also keeps a restore from using a directory that another has not made private yet.
    deleted: Mutex<Option<Deleted>>,
}

/// Directories that stay private until [`finish`](Self::finish) is called.
#[derive(Debug, Default)]
#[must_use]
pub struct RecreatedParents(Vec<(FsPath, FileStatus, Preserve)>);

impl Restorer {
    /// Creates a restorer that acts through `client`.
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone(), deleted: Mutex::default() }
    }

    /// Creates the missing parents of `to`, where `from` is about to be moved or copied.
    ///
    /// A directory that once contained `from` gets the attributes that it has in the same snapshot, or in the user's
    /// trash. If it is in neither, only the owner of `from` gets access to it. Others are created as by `mkdir`.
    ///
    /// # Errors
    /// Fails if a directory cannot be created.
    pub async fn create_parents(
        &self,
        from: &FsPath,
        to: &FsPath,
    ) -> Result<RecreatedParents, ClientError> {
        let (client, mut missing) = (&self.client, Vec::new());
        for directory in ancestors(to) {
            if client.try_stat(&directory).await?.is_some() {
                break;
            }
            missing.push(directory);
        }
        let (mut recreated, mut deleted) = (RecreatedParents::default(), self.deleted.lock().await);
        for directory in missing.into_iter().rev() {
            let Some(place) =
                ancestors(from).find(|it| former_path(it).as_ref() == Some(&directory))
            else {
                client.mkdir(&directory, true).await?;
                continue;
            };
            let model = if place.has_snapshot() {
                Some(client.stat(&place).await?)
            } else {
                self.in_trash(&mut deleted, &directory, &place).await?
            };
            let (model, preserve) = if let Some(model) = model {
                (model, Preserve::RESTORE)
            } else {
                let private =
                    FileStatus { permissions: Permissions::PRIVATE, ..client.stat(from).await? };
                (private, Preserve { times: false, acl: false, xattrs: false, ..Preserve::COPY })
            };
            if client.mkdir(&directory, true).await? {
                client.set_permissions(&directory, Permissions::PRIVATE).await?;
                recreated.0.push((directory, model, preserve));
            }
        }
        Ok(recreated)
    }

    /// Finds the deleted `directory`: at `place`, unless that only leads to a deleted entry, or else in the most recent
    /// deletion that has it.
    async fn in_trash(
        &self,
        deleted: &mut Option<Deleted>,
        directory: &FsPath,
        place: &FsPath,
    ) -> Result<Option<FileStatus>, ClientError> {
        let deleted = match deleted {
            Some(deleted) => deleted,
            None => deleted.insert(self.list_deleted().await?),
        };
        let mut candidates = Vec::new();
        for top in ancestors(directory).chain([directory.clone()]) {
            for (deleted_ms, path) in deleted.get(&top).into_iter().flatten() {
                let path = format!("{path}{}", &directory.as_str()[top.as_str().len()..]);
                candidates.push((path == place.as_str(), *deleted_ms, path));
            }
        }
        candidates.sort_unstable();
        for (.., path) in candidates.into_iter().rev() {
            if let Some(status) = self.client.try_stat(&path).await?.filter(FileStatus::is_dir) {
                return Ok(Some(FileStatus { path, ..status }));
            }
        }
        Ok(None)
    }

    async fn list_deleted(&self) -> Result<Deleted, ClientError> {
        let mut deleted = Deleted::new();
        let mut count = 0;
        let mut trash = self.client.list_trash();
        while let Some(entry) = trash.try_next().await? {
            if entry.status.is_dir() {
                deleted.entry(entry.original).or_default().push((entry.deleted_ms, entry.path));
                count += 1;
            }
            if count > DELETED_MAX {
                return Ok(Deleted::new()); // A part of the list could yield an older, more open version.
            }
        }
        Ok(deleted)
    }
}

impl RecreatedParents {
    /// Adds directories that were created later.
    pub fn append(&mut self, later: Self) {
        self.0.extend(later.0);
    }

    /// Gives the directories their attributes. Returns how many of them could not get their owner, group or quotas.
    ///
    /// # Errors
    /// Fails if an attribute cannot be read or set.
    pub async fn finish(self, client: &Client) -> Result<u64, ClientError> {
        let mut incomplete = 0;
        for (path, model, preserve) in self.0.into_iter().rev() {
            incomplete += u64::from(
                !client.copy_attributes(&model.path, &model, path.as_str(), preserve).await?,
            );
        }
        Ok(incomplete)
    }
}

fn ancestors(path: &FsPath) -> impl Iterator<Item = FsPath> + use<> {
    std::iter::successors(path.parent(), FsPath::parent)
}

/// Returns the path that an entry in a snapshot or the trash had.
fn former_path(path: &FsPath) -> Option<FsPath> {
    match path.as_str().split_once(&format!("/{SNAPSHOT_DIR}/")) {
        Some((directory, rest)) => {
            FsPath::parse(&format!("{directory}/{}", rest.split_once('/')?.1)).ok()
        }
        None => original_path(path),
    }
}
