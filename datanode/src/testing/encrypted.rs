//! Runs a test of the block store on encrypted data directories.

use std::cell::RefCell;

use doldam_runtime::Seams;
use doldam_runtime::encryption::ledger::Ledger;
use tempfile::TempDir;

use crate::blocks::disk_keys::DiskKeys;
use crate::config::DatanodeConfig;

thread_local! {
    static KEY_DIR: RefCell<Option<TempDir>> = const { RefCell::new(None) };
}

/// Runs `test`, whose new data directories are all encrypted. Fails if it uses a part of a keystream twice.
pub(crate) fn encrypted(test: impl FnOnce()) {
    KEY_DIR.set(Some(super::temp_dir()));
    let _ledger = Ledger::start();
    test();
    assert!(
        KEY_DIR.take().unwrap().path().join("disk.key").exists(),
        "the test has encrypted nothing"
    );
}

pub(crate) fn keys() -> DiskKeys {
    let disk_key_file = KEY_DIR.with_borrow(|dir| Some(dir.as_ref()?.path().join("disk.key")));
    let seams = Seams { disk: super::healthy_disk(), ..Seams::system() };
    DiskKeys::new(&DatanodeConfig { disk_key_file, ..DatanodeConfig::default() }, &seams)
}

/// Adds the module `encrypted`, which repeats these tests on encrypted directories.
macro_rules! also_encrypted {
    ($($test:ident,)* $(; slow: $($slow:ident,)*)?) => {
        mod encrypted {
            $(#[test] fn $test() { crate::testing::encrypted::encrypted(super::$test); })*
            $($(
                #[test]
                #[ignore = "slow; `.ci/full long` runs it"]
                fn $slow() { crate::testing::encrypted::encrypted(super::$slow); }
            )*)?
        }
    };
}
pub(crate) use also_encrypted;
