//! Migrations of the data directories that earlier releases wrote.
//!
//! * [`old_log`] packs the blocks in the small-block log of layout version 1 at start-up.
//! * [`allow_packs`] raises layout version 1 to 2 before the first pack is created.
//! * [`allow_layers`] raises it to 3 before the first layered replica is published.
//!
//! The fixtures of the first two are the `killed` archives of `c489dad`, `a0d672ed` and `29dad8e`.

pub(crate) mod old_log;

use std::io;

use doldam_runtime::disk::{read_file_bounded, write_file_durably};

use super::format::version_file::{
    DirectoryIdentity, LAYERS_VERSION, PACKS_VERSION, VERSION_FILE_BYTES,
};
use super::volume::Volume;

/// Creates the directory of the packs, and raises the layout version, so that no earlier release overlooks them.
pub(super) fn allow_packs(volume: &Volume) -> io::Result<()> {
    volume.disk().create_dir_all(&volume.layout().packs())?;
    raise(volume, PACKS_VERSION, &mut volume.layout_version.lock())
}

/// Raises the layout version, so that no earlier release takes a layered replica for a corrupt one.
pub(super) fn allow_layers(volume: &Volume) -> io::Result<()> {
    let mut durable = volume.layout_version.lock();
    if *durable < LAYERS_VERSION { raise(volume, LAYERS_VERSION, &mut durable) } else { Ok(()) }
}

/// Makes the layout version at least `version`, and syncs the directory.
fn raise(volume: &Volume, version: u16, durable: &mut u16) -> io::Result<()> {
    let path = volume.layout().version_file();
    let found = read_file_bounded(volume.disk(), &path, VERSION_FILE_BYTES as u64)?;
    let identity = DirectoryIdentity::decode(&found).map_err(io::Error::other)?;
    if DirectoryIdentity::version(&found) < version {
        write_file_durably(volume.disk(), &path, &identity.encode(version))?;
    } else {
        // An earlier attempt may have ended before its sync.
        volume.disk().sync_dir(volume.layout().root())?;
    }
    *durable = version.max(*durable);
    Ok(())
}
