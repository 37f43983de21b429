//! A lone namenode's `HISTORY` file, which records how it relates to groups that its metadata does not mention.

use std::io::ErrorKind;
use std::path::Path;

use doldam_proto::group::{decode_file, encode_file};
use doldam_proto::wire::LoneHistory;
use doldam_proto::wire::lone_history::Superseded;
use doldam_runtime::disk::{Disk, read_file_bounded, write_file_durably};
use tracing::warn;

use super::StartError;

pub(crate) const NAME: &str = "HISTORY";
/// The temporary file that a failed write may leave behind.
pub(crate) const UNFINISHED_NAME: &str = "HISTORY.new";
/// The magic `DLNH`, and version 1.
const HEADER: &[u8] = b"DLNH\x01\x00";
const FILE_BYTES_MAX: u64 = 4096;

/// Reads the file. A corrupt one counts as missing, because members and datanodes repeat what it said.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<LoneHistory, StartError> {
    let path = dir.join(NAME);
    let history = match read_file_bounded(disk, &path, FILE_BYTES_MAX) {
        Ok(bytes) => decode_file(HEADER, &bytes),
        Err(cause) if cause.kind() == ErrorKind::NotFound => Some(LoneHistory::default()),
        Err(cause) if cause.kind() == ErrorKind::InvalidData => None,
        Err(cause) => return Err(StartError::io("reading", &path)(cause)),
    };
    if history.is_none() {
        warn!(file = %path.display(), "ignoring a corrupt file");
    }
    Ok(history.unwrap_or_default())
}

pub(crate) fn write(disk: &dyn Disk, dir: &Path, history: &LoneHistory) -> Result<(), StartError> {
    let path = dir.join(NAME);
    write_file_durably(disk, &path, &encode_file(HEADER, history))
        .map_err(StartError::io("writing", &path))
}

pub(crate) fn is_superseded(disk: &dyn Disk, dir: &Path) -> Result<bool, StartError> {
    Ok(read(disk, dir)?.superseded() != Superseded::Unspecified)
}

/// Records that an administrator wants the metadata in `dir` to replace whichever group the datanodes have followed.
pub(crate) fn mark_restored(disk: &dyn Disk, dir: &Path) -> Result<(), StartError> {
    let retired_groups = read(disk, dir)?.retired_groups;
    write(disk, dir, &LoneHistory { is_restored: true, retired_groups, ..LoneHistory::default() })
}
