//! Migrations of the data directories that earlier releases wrote.
//!
//! * [`old_log`] packs the blocks in the small-block log of layout version 1 at start-up.
//! * [`allow_packs`] raises layout version 1 to 2 before the first pack is created.
//!
//! The fixtures of both are the `killed` archives of `c489dad`, `a0d672ed` and `29dad8e`.

pub(crate) mod old_log;

use std::io;

use doldam_runtime::disk::{read_file_bounded, write_file_durably};

use super::format::version_file::{DirectoryIdentity, VERSION_FILE_BYTES};
use super::volume::Volume;

/// Creates the directory of the packs, and raises the layout version, so that no earlier release overlooks them.
pub(super) fn allow_packs(volume: &Volume) -> io::Result<()> {
    let path = volume.layout().version_file();
    let found = read_file_bounded(volume.disk(), &path, VERSION_FILE_BYTES as u64)?;
    let raised = DirectoryIdentity::decode(&found).map_err(io::Error::other)?.encode(true);
    volume.disk().create_dir_all(&volume.layout().packs())?;
    if found == raised {
        // An earlier attempt may have ended before its sync.
        return volume.disk().sync_dir(volume.layout().root());
    }
    write_file_durably(volume.disk(), &path, &raised)
}
