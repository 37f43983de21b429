//! Opens the data directories at start-up, assigns them to one datanode, and formats the new ones.

use std::path::PathBuf;
use std::sync::Arc;

use doldam_proto::id::{ClusterId, NodeUuid};
use doldam_runtime::Seams;
use tracing::info;

use super::directories::KnownDirectories;
use super::disk_keys::DiskKeys;
use super::format::layout::Layout;
use super::format::version_file::DirectoryIdentity;
use super::migrate::old_log;
use super::volume::{DirectoryError, Volume};
use crate::engine::replica::VolumeIndex;

/// The path of a data directory, and the reason why it cannot be used.
pub(crate) type Refused = (PathBuf, DirectoryError);

/// The data directories before any of them is changed. Encrypted ones must be unlocked next.
pub(crate) struct Opened {
    pub(crate) volumes: Vec<Arc<Volume>>,
    pub(crate) identity: DirectoryIdentity,
    /// The identity in each directory.
    found: Vec<Option<DirectoryIdentity>>,
    known: KnownDirectories,
}

/// Opens the data directories and assigns them to one datanode, which gets a new identity if all are empty.
///
/// A directory whose disk is broken or [missing](super::directories) is skipped and reported as failed.
///
/// # Errors
///
/// Returns the first directory that is unusable for another reason, or that belongs to another datanode or cluster.
pub(crate) fn open_layouts(
    seams: &Seams,
    layouts: impl IntoIterator<Item = Layout>,
    reserve_bytes: u64,
    auto_format: bool,
) -> Result<Opened, Refused> {
    let layouts: Vec<Layout> = layouts.into_iter().collect();
    let known = KnownDirectories::read(&*seams.disk, &layouts);
    let mut opened = Vec::new();
    for (layout, index) in layouts.into_iter().zip(0..) {
        let disk = Arc::clone(&seams.disk);
        let index = VolumeIndex(index);
        let stand_in = Arc::clone(&disk);
        if let Some(why) = known.why_missing(&*disk, &layout, auto_format) {
            opened.push((Volume::missing(disk, layout, index, why), None));
            continue;
        }
        opened.push(match Volume::open(disk, layout.clone(), index, reserve_bytes) {
            Ok(volume) => volume,
            Err(cause) if cause.is_broken_disk() => {
                (Volume::broken(stand_in, layout, index, &cause), None)
            }
            Err(cause) => return Err((layout.root().to_owned(), cause)),
        });
    }
    let mut node: Option<NodeUuid> = None;
    let mut cluster: Option<ClusterId> = None;
    for (volume, identity) in &opened {
        let Some(identity) = identity else { continue };
        let refused = |cause| (volume.layout().root().to_owned(), cause);
        let expected = *node.get_or_insert(identity.node);
        if expected != identity.node {
            return Err(refused(DirectoryError::OtherNode { expected, found: identity.node }));
        }
        if let Some(found) = identity.cluster {
            let expected = *cluster.get_or_insert(found);
            if expected != found {
                return Err(refused(DirectoryError::OtherCluster { expected, found }));
            }
        }
    }
    let node = node.unwrap_or_else(|| NodeUuid(seams.random.next_id()));
    let identity = DirectoryIdentity { node, cluster };
    let (volumes, found) =
        opened.into_iter().map(|(volume, found)| (Arc::new(volume), found)).unzip();
    Ok(Opened { volumes, identity, found, known })
}

impl Opened {
    /// Formats the new directories.
    ///
    /// # Errors
    ///
    /// Returns the first directory that cannot be formatted, unless its disk is broken. If all directories have failed,
    /// returns the first one.
    pub(crate) fn format(
        self,
        keys: &DiskKeys,
    ) -> Result<(Vec<Arc<Volume>>, DirectoryIdentity), Refused> {
        let Self { volumes, identity, found, known } = self;
        for (volume, found) in volumes.iter().zip(found) {
            if (found != Some(identity) || volume.encryption.is_blank()) && !volume.has_failed() {
                let root = volume.layout().root().to_owned();
                info!(directory = %root.display(), node = %identity.node, "setting up a data directory");
                match format(volume, &identity, keys) {
                    Err(cause) if cause.is_broken_disk() => volume.give_up(&cause),
                    formatted => formatted.map_err(|cause| (root, cause))?,
                }
            }
        }
        known.record(&volumes);
        require_one(&volumes)?;
        Ok((volumes, identity))
    }
}

/// Gives a directory the `identity`, and a key if it is blank.
pub(super) fn format(
    volume: &Volume,
    identity: &DirectoryIdentity,
    keys: &DiskKeys,
) -> Result<(), DirectoryError> {
    if volume.encryption.is_blank() {
        old_log::discard(volume).map_err(DirectoryError::io("removing an old small-block log"))?;
        volume.choose_key(identity.node, keys)?;
    }
    volume.adopt(identity)
}

/// Checks that at least one data directory works.
///
/// # Errors
///
/// If all have failed, returns the first directory and the cause of its failure.
pub(crate) fn require_one(volumes: &[Arc<Volume>]) -> Result<(), Refused> {
    let Some(first) = volumes.first() else { return Ok(()) };
    match first.failure() {
        Some(why) if volumes.iter().all(|volume| volume.has_failed()) => {
            Err((first.layout().root().to_owned(), DirectoryError::AllFailed { why }))
        }
        _ => Ok(()),
    }
}
