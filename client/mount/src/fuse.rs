//! Serves a [`FileSystem`] to the kernel through FUSE.
//!
//! [`MountPoint`] checks the local directory, and [`Mount`] is the kernel's connection. One thread reads the requests,
//! so the writes of a file start in the order in which the kernel sent them. That thread never waits for the cluster.

mod adapter;
mod capabilities;
mod convert;
mod dispatch;
mod interrupt;
mod metrics;
mod mount_point;
mod mount_table;
mod prune;
mod reply;
mod runner;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::{fs, io};

use doldam_runtime::tasks::{run_blocking, spawn_detached};
use fuser::{Config, INodeNo, MountOption, Session, SessionACL, SessionUnmounter};
use prometheus_client::registry::Registry;
use rustix::io::Errno;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use self::dispatch::Dispatcher;
use self::metrics::Metrics;
pub use self::mount_point::{MountPoint, check_requirements};
use self::runner::Adapter;
use crate::FileSystem;

/// The kernel's read-ahead, which also limits the size of its read requests. Its default is 128 KiB.
const READ_AHEAD_KIB: &str = "1024";

/// Why a file system cannot be mounted, served or unmounted.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub struct MountError {
    /// The object and the cause.
    pub what: String,
    /// The suggested next step.
    pub next_step: &'static str,
}

/// How the kernel treats a mount.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct MountOptions {
    /// The source that `mount` and `df` show. `mount -a` compares it with the first field in `/etc/fstab`.
    pub source: String,
    /// Whether every change is rejected.
    pub read_only: bool,
    /// Whether all local users can use the mount.
    pub allow_other: bool,
    /// Whether programs in the mount cannot be run.
    pub no_exec: bool,
    /// Whether the kernel keeps the locks, so that they exclude only the programs of this mount.
    pub local_locks: bool,
}

impl MountOptions {
    fn config(&self) -> Config {
        let mut config = Config::default();
        config.acl = if self.allow_other { SessionACL::All } else { SessionACL::Owner };
        config.mount_options = vec![
            MountOption::FSName(self.source.clone()),
            MountOption::Subtype("doldam".to_owned()),
            MountOption::NoAtime,
            if self.read_only { MountOption::RO } else { MountOption::RW },
            if self.no_exec { MountOption::NoExec } else { MountOption::Exec },
        ];
        config
    }
}

/// A mounted file system. Dropping it does not unmount.
#[derive(Debug)]
pub struct Mount {
    path: PathBuf,
    /// The mount's `MAJOR:MINOR`, if the system has a mount table.
    device: Option<String>,
    unmounter: SessionUnmounter,
    ended: CancellationToken,
    failure: Arc<OnceLock<io::Error>>,
    registry: Arc<Registry>,
}

impl Mount {
    /// Mounts `files`, and serves it on the current multi-threaded runtime. Blocks until the kernel has accepted it.
    ///
    /// # Errors
    /// Fails if the kernel or `fusermount3` refuses.
    pub fn start(
        files: Arc<FileSystem>,
        point: &MountPoint,
        options: &MountOptions,
    ) -> Result<Self, MountError> {
        let path = point.path().to_owned();
        let metrics = Metrics::default();
        let registry = Arc::new(metrics.registry(Arc::clone(&files)));
        let dispatcher = Arc::new(Dispatcher::new(Handle::current(), metrics));
        let adapter =
            Adapter { files: Arc::clone(&files), dispatcher, local_locks: options.local_locks };
        let mut session = Session::new(adapter, &path, &options.config())
            .map_err(|cause| point.refusal(&cause))?;
        let notifier = session.notifier();
        files.pages.attach(Arc::new(move |ino| match notifier.inval_inode(INodeNo(ino), 0, 0) {
            // The kernel has no pages once it is unmounted.
            Err(cause) if Errno::from_io_error(&cause) == Some(Errno::NODEV) => Ok(()),
            dropped => dropped,
        }));
        let pruning = prune::run(Arc::clone(&files), session.notifier());
        let upkeep = async move {
            tokio::join!(pruning, files.save_slow_writes(), files.drop_refused_pages())
        };
        let upkeep = AbortOnDropHandle::new(spawn_detached("mount upkeep", upkeep));
        let mount = Self {
            device: mount_table::device_at(&path),
            path,
            unmounter: session.unmount_callable(),
            ended: CancellationToken::new(),
            failure: Arc::default(),
            registry,
        };
        let ended = mount.ended.clone().drop_guard();
        let failure = Arc::clone(&mount.failure);
        drop(run_blocking(move || {
            if let Err(cause) = session.run() {
                failure.get_or_init(|| cause);
            }
            drop(upkeep);
            drop(ended);
        }));
        mount.raise_read_ahead();
        Ok(mount)
    }

    /// The FUSE protocol can only lower the read-ahead, and only root can raise it.
    fn raise_read_ahead(&self) {
        if let Some(device) = &self.device
            && let Err(cause) =
                fs::write(format!("/sys/class/bdi/{device}/read_ahead_kb"), READ_AHEAD_KIB)
        {
            debug!(%cause, "cannot raise the kernel's read-ahead");
        }
    }

    /// Returns the mount's metrics.
    pub fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.registry)
    }

    /// Waits until the kernel's connection ends, as it does after `umount`. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the connection broke.
    pub async fn ended(&self) -> Result<(), MountError> {
        self.ended.cancelled().await;
        match self.failure.get() {
            None => Ok(()),
            Some(cause) => Err(MountError {
                what: format!("the mount at {} failed: {cause}", self.path.display()),
                next_step: "check the log, and mount it again",
            }),
        }
    }

    /// Detaches the mount from its directory. Files that are still open are served until the process exits. Blocks
    /// while the kernel writes back mapped pages.
    ///
    /// # Errors
    /// Fails if the kernel or `fusermount3` refuses.
    pub fn unmount(mut self) -> Result<(), MountError> {
        // After `umount --lazy`, the path may belong to another mount.
        if mount_table::device_at(&self.path) != self.device {
            return Ok(());
        }
        self.unmounter.unmount().map_err(|cause| mount_point::not_unmounted(&self.path, &cause))
    }
}
