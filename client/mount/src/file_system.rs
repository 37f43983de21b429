//! [`FileSystem`]: the POSIX operations, implemented with the client library.
//!
//! Locks are taken in this order: the locks of one file, its content, `renames`, `files`, `table`. No operation takes
//! `renames` twice. The larger steps return boxed futures, so that each is compiled once.

#![expect(clippy::missing_errors_doc, reason = "each fails like the system call of its name")]

pub(crate) mod attributes;
mod copying;
mod deferred;
mod directories;
mod files;
mod locking;
mod names;
mod pages;
mod races;
mod slow_writes;
mod staging;
mod stopping;
mod writing;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use doldam_client::locks::Fence;
use doldam_client::{Client, ClientError, FileStatus, FsError, FsPath, Patch, Permissions};
use doldam_runtime::clock::{Clock, SystemClock};
use doldam_runtime::user::system_user;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::{Notify, RwLock, RwLockReadGuard};
use tracing::{debug, warn};

use crate::budget::Budget;
use crate::engine::accounts::Accounts;
use crate::engine::errno::{self, Outcome};
use crate::engine::inode::{Attr, Kind, Moment, Presence, Stored, Version};
use crate::engine::locks::Waits;
use crate::engine::table::Table;
use directories::Directory;
use files::File;
use pages::Pages;
use races::Pins;
use stopping::Phase;

/// The id of an owner without a local account.
const NOBODY: u32 = 65534;
/// One inode is cached for this many bytes of [`Settings::memory_bytes`].
const BYTES_PER_INODE: u64 = 2048;

type Step<'a, T = ()> = BoxFuture<'a, Outcome<T>>;

/// The settings of a [`FileSystem`].
#[derive(Debug, Clone)]
pub struct Settings {
    /// The directory of the cluster to mount.
    pub root: String,
    /// Whether to refuse all changes.
    pub read_only: bool,
    /// The local id of the client's user.
    pub uid: u32,
    /// The local id of the mounted directory's group, and of groups that this machine does not know.
    pub gid: u32,
    /// The limit for read-ahead and write buffers together.
    pub memory_bytes: u64,
    /// The local directory for uncommitted random writes.
    pub staging_dir: PathBuf,
    /// The size of all those at which they are committed early.
    pub staging_limit: u64,
    /// The replication factor of new files. `None` uses the cluster's default.
    pub replication: Option<u32>,
    /// The block size of new files. `None` uses the cluster's default.
    pub block_bytes: Option<u64>,
    /// Whether `link` makes a copy. Otherwise it fails with `EPERM`.
    pub link_copies: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            root: "/".to_owned(),
            read_only: false,
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
            memory_bytes: 512 << 20,
            staging_dir: PathBuf::from("/var/tmp"),
            staging_limit: 1 << 30,
            replication: None,
            block_bytes: None,
            link_copies: true,
        }
    }
}

/// The resources that a [`FileSystem`] holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The entries of the inode table.
    pub inodes: u64,
    /// The open files and directories.
    pub handles: u64,
    /// The used part of [`Settings::memory_bytes`].
    pub memory_bytes: u64,
}

/// A directory of a cluster, with the operations of a FUSE file system.
///
/// **Run every future to its end.** To interrupt a program, respond early and let the operation finish. It may still
/// take effect. Then [`forget`](Self::forget) the entries and [`release`](Self::release) the handles that it returned.
/// Report an interrupted write with [`interrupted`](Self::interrupted).
pub struct FileSystem {
    client: Client,
    settings: Settings,
    users: Accounts,
    groups: Accounts,
    budget: Budget,
    /// The size of all stages.
    staged_bytes: Arc<AtomicU64>,
    clock: SystemClock,
    sequence: AtomicU64,
    phase: Mutex<Phase>,
    /// Whether a commit failed when no program was left to receive the error.
    has_lost_data: AtomicBool,
    /// The minute, counted from the Unix epoch, of the last warning about too few replicas.
    shortfall_minute: AtomicU64,
    /// A rename holds this exclusively, and other calls that name a path hold it shared.
    renames: RwLock<()>,
    /// Clients whose leases cover no write. A lease is renewed as a whole, so each writer has its own. That of a failed
    /// write is not used again, and expires even if the namenode never received the abort.
    idle_leases: Mutex<Vec<Client>>,
    pub(crate) pages: Pages,
    pins: Mutex<Pins>,
    waits: Mutex<Waits>,
    /// Wakes the programs that wait for a lock of another one on this mount.
    lock_released: Notify,
    table: Mutex<Table>,
    files: Mutex<BTreeMap<u64, Arc<File>>>,
    directories: Mutex<BTreeMap<u64, Arc<Directory>>>,
}

/// A path that this mount does not rename while the value exists.
struct Located<'a> {
    path: FsPath,
    at: Moment,
    _renames: RwLockReadGuard<'a, ()>,
}

impl FileSystem {
    /// Checks that the root is a directory, and that files can be staged.
    pub async fn new(client: Client, settings: Settings) -> Result<Arc<Self>, ClientError> {
        let root = FsPath::parse(&settings.root)
            .map_err(|source| ClientError::InvalidPath { path: settings.root.clone(), source })?;
        let status = client.stat(&root).await?;
        if !status.is_dir() {
            return Err(FsError::NotADirectory { path: settings.root }.into());
        }
        if !settings.read_only {
            Patch::new(&settings.staging_dir, 0).await?;
        }
        let user = if client.config().credentials.is_some() {
            client.who_am_i().await?.user
        } else {
            client.config().user.clone().unwrap_or_else(system_user)
        };
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        // The attributes of the root are fetched at their first use.
        let stored = Stored { kind: Kind::Directory, gid: settings.gid, ..Stored::default() };
        Ok(Arc::new(Self {
            users: Accounts::new(&read("/etc/passwd"), &user, settings.uid, NOBODY),
            groups: Accounts::new(&read("/etc/group"), &status.group, settings.gid, settings.gid),
            budget: Budget::new(settings.memory_bytes),
            staged_bytes: Arc::default(),
            clock: SystemClock::default(),
            sequence: AtomicU64::new(1),
            phase: Mutex::new(Phase::Running),
            has_lost_data: AtomicBool::new(false),
            shortfall_minute: AtomicU64::new(0),
            renames: RwLock::new(()),
            table: Mutex::new(Table::new(root, stored, Moment::default())),
            idle_leases: Mutex::default(),
            pages: Pages::default(),
            pins: Mutex::default(),
            waits: Mutex::default(),
            lock_released: Notify::new(),
            files: Mutex::default(),
            directories: Mutex::default(),
            client,
            settings,
        }))
    }

    /// Returns the resources in use.
    pub fn usage(&self) -> Usage {
        let directories = self.directories.lock().len() as u64;
        let table = self.table.lock();
        Usage {
            inodes: table.inode_count(),
            handles: table.handle_count() + directories,
            memory_bytes: self.budget.used(),
        }
    }

    /// Returns how many inodes the kernel should forget.
    pub(crate) fn surplus_inodes(&self) -> u64 {
        self.table.lock().inode_count().saturating_sub(self.settings.memory_bytes / BYTES_PER_INODE)
    }

    /// See [`Table::inodes_after`].
    pub(crate) fn inodes_after(&self, after: u64, count: usize) -> Vec<u64> {
        self.table.lock().inodes_after(after, count)
    }

    fn now(&self) -> Moment {
        let sequence = self.sequence.fetch_add(1, Ordering::SeqCst);
        Moment { sequence, uptime: self.clock.now(), wall_ms: self.clock.wall_ms() }
    }

    fn attr(&self, ino: u64) -> Outcome<Attr> {
        self.table.lock().attr(ino, self.now())
    }

    fn is(&self, ino: u64, presence: Presence) -> bool {
        self.table.lock().is(ino, presence)
    }

    /// Returns a client for one write, which fails once the locks behind `fence` are lost.
    fn take_lease(&self, fence: Option<Fence>) -> Client {
        let lease = self.idle_leases.lock().pop().unwrap_or_else(|| self.client.with_own_lease());
        lease.set_fence(fence);
        lease
    }

    /// Keeps a lease for reuse, if `errno` shows that its write never began.
    fn return_unused_lease(&self, lease: &Client, errno: Errno) {
        if [Errno::EXIST, Errno::NOENT, Errno::ACCESS, Errno::BUSY].contains(&errno) {
            self.idle_leases.lock().push(lease.clone());
        }
    }

    /// Returns the path of `ino` for the log.
    fn describe(&self, ino: u64) -> String {
        let path = self.table.lock().path(ino, None);
        path.map_or_else(|_| format!("inode {ino}"), |path| path.to_string())
    }

    /// Returns the path of `ino`, or of the entry `name` in it.
    async fn locate(&self, ino: u64, name: Option<&str>) -> Outcome<Located<'_>> {
        let renames = self.renames.read().await;
        let path = self.table.lock().path(ino, name)?;
        Ok(Located { path, at: self.now(), _renames: renames })
    }

    /// Fails unless this mount accepts changes to `ino` and its entries.
    fn check_writable(&self, ino: u64) -> Outcome {
        let is_snapshot = self.table.lock().path(ino, None).is_ok_and(|path| path.has_snapshot());
        if self.settings.read_only || is_snapshot { Err(Errno::ROFS) } else { self.check_running() }
    }

    fn check_running(&self) -> Outcome {
        self.check_phase(Phase::Running)
    }

    fn stored(&self, status: &FileStatus) -> Stored {
        let file = if status.is_link() { Kind::Symlink } else { Kind::File };
        Stored {
            id: status.inode,
            first_id: status.first_inode,
            kind: if status.is_dir() { Kind::Directory } else { file },
            version: Version::of(status),
            mode: status.permissions.bits(),
            uid: self.users.id(&status.owner),
            gid: self.groups.id(&status.group),
            accessed_ms: if status.accessed_ms == 0 {
                status.created_ms
            } else {
                status.accessed_ms
            },
            modified_ms: status.modified_ms,
            created_ms: status.created_ms,
            link_target: status.link_target.clone(),
            has_no_user_xattrs: false,
        }
    }
}

impl fmt::Debug for FileSystem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("FileSystem")
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

/// Returns the error number of a call that names a path and has lost a file's writes. After `ESTALE`, the kernel would
/// repeat the call, which would succeed without them.
fn lost_writes(errno: Errno) -> Errno {
    if errno == Errno::STALE { Errno::IO } else { errno }
}

/// Returns the bits of `mode` that the cluster stores.
fn permissions(mode: u32) -> Permissions {
    Permissions::new(mode & 0o1777).unwrap_or(Permissions::PRIVATE)
}

/// Returns the error number of a call that names a path. Logs the cause if the number does not explain it.
fn refused(error: ClientError) -> Errno {
    let errno = errno::of(&error);
    let is_vague =
        [Errno::IO, Errno::STALE, Errno::BUSY, Errno::NOSPC, Errno::DQUOT].contains(&errno);
    if is_vague || matches!(error.refusal(), None | Some(FsError::NotAllowed { .. })) {
        warn!(%error, next_step = error.next_step().as_deref(), "an operation failed");
    } else {
        debug!(%error, "an operation was refused");
    }
    errno
}

/// Like [`refused`], for a call about a known inode.
fn failed(error: ClientError) -> Errno {
    errno::for_inode(refused(error))
}
