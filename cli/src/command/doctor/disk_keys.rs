//! The findings of `doctor` about the recovery key of encrypted disks.

use std::path::Path;

use doldam_client::security::{Encryption, SecurityStatus};
use doldam_client::{DiskEncryption, DiskReport};
use doldam_runtime::encryption::KeyFile;
use doldam_web::Alarm;

use super::security::{listing, warning};
use crate::command::setup::NAMENODE_DIR;
use crate::session::Session;

/// Warns if the configured metadata or backups, which have the recovery key, are on an encrypted data disk.
pub(super) fn check(session: &Session) -> Option<Alarm> {
    let (disk, file) = (&*session.seams.disk, &session.file);
    let id_of = |path: &Path| disk.file_system_id(path).ok().flatten();
    let encrypted = file.datanode.dirs.iter().filter(|dir| KeyFile::exists(disk, dir));
    let data_disks: Vec<u64> = encrypted.filter_map(|dir| id_of(dir)).collect();
    let places = [
        Some(&*file.namenode.dir),
        Some(Path::new(NAMENODE_DIR)),
        file.namenode.backup_dir.as_deref(),
    ];
    let exposed = places
        .into_iter()
        .flatten()
        .filter(|path| id_of(path).is_some_and(|id| data_disks.contains(&id)));
    listing(
        "an encrypted data disk of this machine also has the key that unlocks it",
        exposed.map(|path| path.display().to_string()),
        "move the namenode's directory and `backup_dir` to another disk",
    )
}

/// Warns if some of the `disks` are encrypted, but backups do not get the recovery key yet.
pub(super) fn of_status(status: &SecurityStatus, disks: &[DiskReport]) -> Option<Alarm> {
    let has_encrypted = disks.iter().any(|disk| disk.encryption == DiskEncryption::Encrypted);
    (has_encrypted && status.encryption != Encryption::Complete).then(|| {
        warning(
            "encryption is incomplete, so backups may lack the key that unlocks the encrypted disks".to_owned(),
            "save security/cluster.key, run `doldam admin security require-encryption`, and drain or replace the \
             directories that are not encrypted",
        )
    })
}
