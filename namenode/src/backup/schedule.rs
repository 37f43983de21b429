//! Scheduled backups into `backup_dir`, and their retention.
//!
//! A backup is written under a temporary name, synced, read back and renamed. Only then are old ones deleted. Its name
//! has the cluster id and a sequence number. Retention uses both, so it never deletes another cluster's backups, such
//! as those of the cluster that an accidental format replaced, and a wall clock that jumps cannot reorder them.
//!
//! Until a restore is confirmed, a leader deletes only the backups that it has written itself.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::id::ClusterId;
use doldam_runtime::Seams;
use doldam_runtime::calendar;
use doldam_runtime::disk::{Disk, DiskFile, OpenMode, create_dir_durably, make_private};
use doldam_runtime::tasks::{run_blocking, with_causes};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tracing::{error, info};

use super::{BackupError, BackupInfo, BackupReader, BackupStream, verify_file};
use crate::config::NamenodeConfig;
use crate::driver::Driver;
use crate::engine::namespace::restore_gate::RestoreGate;

const SAVED_DIR: &str = "saved";
const SAVED_MAX: usize = 5;
const SUFFIX: &str = ".backup";
/// The maximum delay before a failed backup is retried.
const RETRY_AFTER: Duration = Duration::from_mins(1);

type Failure = Box<dyn Error + Send + Sync>;

/// The metrics of scheduled backups.
#[derive(Debug, Clone, Default)]
pub(crate) struct BackupMetrics {
    interval: Gauge,
    last_success: Gauge,
    failures: Counter,
}

impl BackupMetrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let registry = registry.sub_registry_with_prefix("doldam_namenode");
        let help = "Time between scheduled backups; 0 if they are off";
        registry.register("backup_interval_seconds", help, metrics.interval.clone());
        let help = "Unix time of the newest scheduled backup; 0 if there is none";
        registry.register(
            "backup_last_success_timestamp_seconds",
            help,
            metrics.last_success.clone(),
        );
        registry.register(
            "backup_failures",
            "Scheduled backups that failed",
            metrics.failures.clone(),
        );
        metrics
    }

    /// Reports in the metrics that backups are paused. In a namenode group, only the leader takes backups.
    pub(crate) fn pause(&self) {
        self.interval.set(0);
    }

    fn succeeded(&self, created_ms: u64) {
        self.last_success.set(i64::try_from(created_ms / 1000).unwrap_or(i64::MAX));
    }
}

/// A backup that has its final name.
#[derive(Debug)]
pub(super) struct Published {
    info: BackupInfo,
    number: u64,
    pub(super) path: PathBuf,
}

/// The backups of one cluster in a directory. Its methods block on the disk.
#[derive(Clone)]
pub(super) struct BackupDirectory {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) cluster: ClusterId,
}

impl BackupDirectory {
    /// The sequence number and path of each backup, oldest first.
    pub(super) fn list(&self) -> Result<Vec<(u64, PathBuf)>, BackupError> {
        let prefix = format!("{}-", self.cluster);
        let number = |name: &str| {
            name.strip_prefix(&prefix)?.strip_suffix(SUFFIX)?.split_once('-')?.0.parse::<u64>().ok()
        };
        let entries = self.disk.list(&self.dir).map_err(BackupError::io("list", &self.dir))?;
        let mut backups: Vec<(u64, PathBuf)> = entries
            .iter()
            .filter_map(|entry| Some((number(&entry.name)?, self.dir.join(&entry.name))))
            .collect();
        backups.sort();
        Ok(backups)
    }

    /// Returns the creation time of the newest backup, if one exists and its header is readable.
    fn newest_ms(&self) -> Option<u64> {
        let (_, path) = self.list().ok()?.pop()?;
        Some(BackupReader::open(self.disk.as_ref(), &path).ok()?.info().created_ms)
    }

    pub(super) fn partial(&self) -> PathBuf {
        self.dir.join(format!("{}.partial", self.cluster))
    }

    pub(super) fn begin(&self) -> Result<Box<dyn DiskFile>, BackupError> {
        create_dir_durably(self.disk.as_ref(), &self.dir)
            .map_err(BackupError::io("create", &self.dir))?;
        self.discard()?;
        let path = self.partial();
        self.disk.open(&path, OpenMode::CreateNew).map_err(BackupError::io("create", &path))
    }

    fn discard(&self) -> Result<(), BackupError> {
        match self.disk.remove_file(&self.partial()) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                Err(BackupError::io("remove", &self.partial())(cause))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Renames the finished backup to its final name, and then deletes all but the newest `keep` backups. Those with
    /// numbers up to `spared` stay too.
    pub(super) fn publish(
        &self,
        file: &dyn DiskFile,
        keep: usize,
        spared: u64,
    ) -> Result<Published, BackupError> {
        let partial = self.partial();
        file.sync_all().map_err(BackupError::io("sync", &partial))?;
        let info = verify_file(self.disk.as_ref(), &partial, &|_bytes| ())?;
        let older = self.list()?;
        let number = older.last().map_or(0, |(number, _)| *number).saturating_add(1);
        let time = calendar::from_millis(info.created_ms).format("%Y%m%dT%H%M%SZ");
        let path = self.dir.join(format!("{}-{number:06}-{time}{SUFFIX}", self.cluster));
        self.disk.rename(&partial, &path).map_err(BackupError::io("rename", &partial))?;
        self.disk.sync_dir(&self.dir).map_err(BackupError::io("sync", &self.dir))?;
        for (_, old) in
            older.iter().filter(|(number, _)| *number > spared).rev().skip(keep.saturating_sub(1))
        {
            self.disk.remove_file(old).map_err(BackupError::io("remove", old))?;
        }
        Ok(Published { info, number, path })
    }
}

/// Takes a backup every `backup_interval`.
pub(crate) struct Schedule {
    directory: BackupDirectory,
    interval: Duration,
    keep: usize,
    driver: Driver,
    seams: Seams,
    metrics: BackupMetrics,
}

impl Schedule {
    /// Returns `None` if scheduled backups are off.
    pub(crate) fn new(
        config: &NamenodeConfig,
        driver: &Driver,
        seams: &Seams,
        metrics: BackupMetrics,
    ) -> Option<Self> {
        let (disk, dir) = (Arc::clone(&seams.disk), config.backup_dir.clone()?);
        let directory = BackupDirectory { disk, dir, cluster: driver.cluster_id() };
        let (interval, keep) = (config.backup_interval.0, config.backup_keep);
        Some(Self {
            directory,
            interval,
            keep,
            driver: driver.clone(),
            seams: seams.clone(),
            metrics,
        })
    }

    /// Takes one backup for `dfsadmin -saveNamespace`, and returns its path. These backups have their own directory, so
    /// that they do not displace the scheduled ones.
    pub(crate) async fn save(
        config: &NamenodeConfig,
        driver: &Driver,
        seams: &Seams,
    ) -> Result<PathBuf, Failure> {
        let dir = config.backup_dir.as_ref().unwrap_or(&config.dir).join(SAVED_DIR);
        let directory =
            BackupDirectory { disk: Arc::clone(&seams.disk), dir, cluster: driver.cluster_id() };
        let driver = driver.clone();
        let seams = seams.clone();
        let metrics = BackupMetrics::default();
        let once =
            Self { directory, interval: Duration::ZERO, keep: SAVED_MAX, driver, seams, metrics };
        // Until a restore is confirmed, any of the saved backups may be the next one to restore.
        let taken = once.take(u64::MAX).await;
        if taken.is_err() {
            _ = run_blocking(move || once.directory.discard()).await; // The next attempt also removes it.
        }
        Ok(taken?.path)
    }

    /// Takes backups until the future is dropped. A failure is logged and counted, and never stops the namenode.
    pub(crate) async fn run(self) {
        self.metrics
            .interval
            .set(i64::try_from(self.interval.as_secs().max(1)).unwrap_or(i64::MAX));
        let directory = self.directory.clone();
        let newest_ms = run_blocking(move || {
            for (_, path) in directory.list().unwrap_or_default() {
                make_private(directory.disk.as_ref(), &path);
            }
            directory.newest_ms()
        });
        let newest_ms = newest_ms.await.ok().flatten();
        let mut last_inherited = u64::MAX;
        let mut pause = Duration::ZERO;
        if let Some(newest_ms) = newest_ms {
            self.metrics.succeeded(newest_ms);
            // A restart must not trigger a backup, or a namenode that keeps restarting would replace all older backups.
            let age = Duration::from_millis(self.seams.clock.wall_ms().saturating_sub(newest_ms));
            pause = self.interval.saturating_sub(age);
        }
        loop {
            tokio::time::sleep(pause).await;
            pause = match self.take(last_inherited).await {
                Ok(Published { info, number, path }) => {
                    last_inherited = last_inherited.min(number - 1);
                    info!(path = %path.display(), index = %info.index, "wrote a metadata backup");
                    self.metrics.succeeded(info.created_ms);
                    self.interval
                }
                Err(failure) => {
                    error!(cause = with_causes(&*failure), "the scheduled metadata backup failed");
                    self.metrics.failures.inc();
                    // Ignore errors: the next attempt also removes the partial file, and reports a failure to do so.
                    let directory = self.directory.clone();
                    _ = run_blocking(move || directory.discard()).await;
                    self.interval.min(RETRY_AFTER)
                }
            };
        }
    }

    /// Takes a backup. The numbers up to `last_inherited` are those of earlier leaders.
    async fn take(&self, last_inherited: u64) -> Result<Published, Failure> {
        let directory = self.directory.clone();
        let file: Arc<dyn DiskFile> = run_blocking(move || directory.begin()).await??.into();
        let mut stream = BackupStream::start(&self.driver, self.seams.clock.wall_ms()).await?;
        let mut offset = 0;
        while let Some((part, _)) = stream.next_part().await? {
            let (file, length) = (Arc::clone(&file), part.len() as u64);
            let written = run_blocking(move || file.write_all_at(&part, offset)).await?;
            written.map_err(BackupError::io("write", &self.directory.partial()))?;
            offset += length;
        }
        drop(stream);
        let (directory, keep) = (self.directory.clone(), self.keep);
        let gate = self.driver.read(|tables| Ok(RestoreGate::of(tables)?)).await?;
        let spared = if gate.is_closed() { last_inherited } else { 0 };
        Ok(run_blocking(move || directory.publish(&*file, keep, spared)).await??)
    }
}
