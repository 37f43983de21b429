//! Encrypts the data directories of a secured run.

use std::cell::RefCell;
use std::path::Path;

use doldam_datanode::DatanodeConfig;
use doldam_proto::security::JoinToken;
use doldam_runtime::disk::{Disk, create_dir_durably, write_file_durably};

use super::world::World;

/// The key of every machine, with which the invariants read the disks.
pub const MACHINE_KEY: [u8; 32] = [0x77; 32];
const KEY_FILE: &str = "/system/disk.key";

/// What the datanodes of an encrypted run need.
#[derive(Debug, Default)]
pub struct Encryption {
    pub(super) join_token: RefCell<Option<JoinToken>>,
}

/// In an encrypted run, gives a datanode that is about to start its join token and its machine key.
pub(super) fn configure(
    world: &World,
    config: &mut DatanodeConfig,
    disk: &dyn Disk,
) -> Result<(), String> {
    if !world.settings.is_encrypted {
        return Ok(());
    }
    config.join_token.clone_from(&world.mixed.encryption.join_token.borrow());
    config.disk_key_file = Some(KEY_FILE.into());
    let text = "77".repeat(MACHINE_KEY.len());
    create_dir_durably(disk, Path::new("/system"))
        .and_then(|()| write_file_durably(disk, Path::new(KEY_FILE), text.as_bytes()))
        .map_err(|cause| cause.to_string())
}
