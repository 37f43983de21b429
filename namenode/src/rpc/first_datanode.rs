//! Keeps a namenode that formatted itself from serving until a datanode has joined.
//!
//! An empty directory may be a disk that is not mounted. The cluster's datanodes then refuse the new cluster, and its
//! empty namespace must not pass for theirs. Reports and the calls that add servers are served meanwhile.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use doldam_proto::FsError;
use tracing::warn;

use crate::driver::Driver;
use crate::engine::records::{meta, nodes};

pub(crate) struct FirstDatanode {
    driver: Driver,
    /// Once false, the metadata is not read again.
    is_awaited: AtomicBool,
}

impl FirstDatanode {
    /// Logs a warning if the namenode in `dir` must wait.
    pub(crate) fn new(driver: &Driver, dir: &Path) -> Self {
        let first = Self { driver: driver.clone(), is_awaited: true.into() };
        if first.check().is_err() {
            warn!(dir = %dir.display(), "{WHY}");
        }
        first
    }

    /// Fails while the first datanode is awaited. Clients retry, so servers and clients may start in any order.
    pub(crate) fn check(&self) -> Result<(), FsError> {
        if !self.is_awaited.load(Ordering::Relaxed) {
            return Ok(());
        }
        let (is_awaited, _) = self
            .driver
            .peek(|tables| Ok(meta::is_self_formatted(tables)? && nodes::is_empty(tables)?));
        if is_awaited? {
            return Err(FsError::Unavailable { why: WHY.to_owned() });
        }
        self.is_awaited.store(false, Ordering::Relaxed);
        Ok(())
    }
}

const WHY: &str = "the namenode formatted its empty directory, and serves no files until a datanode has joined. If the \
                   cluster is new, start a datanode. Otherwise the namenode's disk is not mounted or was lost: stop \
                   the namenode, and mount the disk or see `doldam admin restore --help`";
