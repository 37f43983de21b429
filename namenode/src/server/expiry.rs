//! The leader's sweeps for the files, versions and uploads that [lifecycle rules](lifecycle) let expire.
//!
//! A sweep reads one page at a time, and acts as the user who set the rules, with that user's current groups. It
//! measures ages with an [`AgeClock`], whose history is recorded once a directory has rules.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::object::ObjectPath;
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::object_command::Change as ObjectChange;
use doldam_proto::wire::version_command::Change as VersionChange;
use doldam_proto::wire::{
    AbortUpload, Caller, ExpireFile, Lifecycle, Noncurrent, ObjectCommand, ObjectName,
    VersionCommand,
};
use doldam_runtime::clock::Clock;
use futures::future::{join, join_all};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::audit::{AuditPaths, Origin};
use crate::driver::Driver;
use crate::engine::age_clock::{AgeClock, RECORD_EVERY_MS};
use crate::engine::namespace::object::lifecycle;
use crate::engine::namespace::restore_gate::RestoreGate;
use crate::engine::namespace::versions::expiry;
use crate::engine::namespace::view::{self, Walker};
use crate::engine::records::meta;
use crate::metrics::Method;
use crate::rpc::CallerContext;

/// The longest wait for a leader's first sweep, so that restarts cannot postpone it forever.
const FIRST_WAIT_MAX: Duration = Duration::from_mins(1);
/// The number of entries per page, and the pause after each.
const PAGE_ENTRIES: usize = 128;
const PAGE_PAUSE: Duration = Duration::from_millis(2);
/// The interval between two readings of the wall clock.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);

/// What the sweeps may use.
pub(super) struct Sweeper {
    pub(super) driver: Driver,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) who: CallerContext,
}

impl Sweeper {
    /// Returns `ages` after a new reading of the clocks.
    fn sampled<'a>(&self, ages: &'a Mutex<AgeClock>) -> MutexGuard<'a, AgeClock> {
        let mut ages = ages.lock();
        ages.sample(self.clock.now(), self.clock.wall_ms());
        ages
    }
}

/// Sweeps all directories that have rules, with a pause of `interval` between two rounds.
pub(super) async fn run(sweeper: Sweeper, interval: Duration) {
    let (history, _) = sweeper.driver.peek(|tables| Ok(meta::clock_history(tables)?));
    // A read fails only if this namenode is stopping, or no longer leads.
    let Ok(history) = history else { return };
    let ages = Mutex::new(AgeClock::resume(
        history.unwrap_or_default(),
        sweeper.clock.now(),
        sweeper.clock.wall_ms(),
    ));
    join(record_clock(&sweeper, &ages), sweep_all(&sweeper, &ages, interval)).await;
}

/// Watches the wall clock, and records its history regularly and after each jump.
async fn record_clock(sweeper: &Sweeper, ages: &Mutex<AgeClock>) {
    let mut recorded = None;
    loop {
        let span = sweeper.sampled(ages).span_start();
        let state = Some((span, sweeper.clock.now().as_millis() as u64 / RECORD_EVERY_MS));
        let is_needed = || {
            let (is_needed, _) = sweeper.driver.peek(|tables| {
                Ok(meta::next_lifecycle(tables, InodeId(0))?.is_some()
                    || meta::clock_history(tables)?.is_some())
            });
            is_needed.unwrap_or(false)
        };
        if recorded != state && is_needed() {
            let history = ages.lock().history();
            // A group refuses this until all of its members are upgraded. The sweeps need only the history in memory.
            if sweeper.driver.propose(None, Change::NoteClock(history)).await.is_ok() {
                recorded = state;
            }
        }
        sleep(SAMPLE_EVERY).await;
    }
}

async fn sweep_all(sweeper: &Sweeper, ages: &Mutex<AgeClock>, interval: Duration) {
    let mut wait = interval.min(FIRST_WAIT_MAX);
    while !wait.is_zero() {
        sleep(wait).await;
        wait = interval;
        let mut last = InodeId(0);
        // A read fails only if this namenode is stopping, or no longer leads.
        while let Ok(Some(id)) =
            sweeper.driver.read(|tables| Ok(meta::next_lifecycle(tables, last)?)).await
        {
            last = id;
            let path = sweeper.driver.read(|tables| Ok(lifecycle::active_path(tables, id)?)).await;
            if let Ok(Some(path)) = path {
                Sweep { sweeper, ages, id, path, expired: 0, refused: 0, cause: None }.run().await;
            }
        }
    }
}

/// The sweep of one directory.
struct Sweep<'a> {
    sweeper: &'a Sweeper,
    ages: &'a Mutex<AgeClock>,
    id: InodeId,
    path: FsPath,
    expired: u64,
    refused: u64,
    /// Why the last refused entry stays.
    cause: Option<FsError>,
}

impl Sweep<'_> {
    async fn run(mut self) {
        let ended = self.files().await.and(self.versions().await).and(self.uploads().await);
        let Self { path, expired, refused, cause, .. } = self;
        if expired > 0 {
            info!(%path, expired, "lifecycle rules removed files, or aborted uploads");
        }
        if let Some(cause) = ended.err().or(cause) {
            warn!(%path, refused, %cause, "cannot apply all lifecycle rules");
        }
    }

    /// Returns the current rules, after the pause between two pages.
    async fn rules(&self) -> Result<Lifecycle, FsError> {
        sleep(PAGE_PAUSE).await;
        let rules = self.sweeper.driver.read(|tables| {
            let has_moved =
                view::path_of(tables, self.id)?.is_none_or(|path| path != self.path.as_str());
            if has_moved || view::is_in_safe_mode(tables)? || RestoreGate::of(tables)?.is_closed() {
                return Ok(Lifecycle::default());
            }
            Ok(lifecycle::get(tables, self.id)?)
        });
        rules.await
    }

    async fn caller(&self, user: &str) -> Result<Caller, FsError> {
        self.sweeper.who.acting_as(&self.sweeper.driver, user, &self.path).await
    }

    fn key_of<'p>(&self, path: &'p str) -> Option<&'p str> {
        path.strip_prefix(self.path.as_str())?.strip_prefix('/')
    }

    async fn files(&mut self) -> Result<(), FsError> {
        let first = self.rules().await?;
        for key in lifecycle::swept_directories(&first.rules) {
            let top = ObjectPath::new(self.path.as_str(), key).ok().map(|object| object.path);
            if let Some(top) = top.filter(|top| !top.has_snapshot()) {
                match self.tree(&top).await {
                    Err(FsError::NotFound { .. } | FsError::NotADirectory { .. }) => {}
                    Err(refusal @ FsError::AccessDenied { .. }) => self.note_refusal(refusal),
                    swept => swept?,
                }
            }
        }
        Ok(())
    }

    async fn tree(&mut self, top: &FsPath) -> Result<(), FsError> {
        let mut cursor = None;
        loop {
            let Lifecycle { rules, user, .. } = self.rules().await?;
            if rules.is_empty() {
                return Ok(());
            }
            let caller = self.caller(&user).await?;
            let walker = Walker::User(&caller);
            let walk = self
                .sweeper
                .driver
                .read(|tables| view::walk(tables, walker, top, cursor, PAGE_ENTRIES));
            let page = walk.await?;
            page.refusal.into_iter().for_each(|refusal| self.note_refusal(refusal));
            let mut due = Vec::new();
            for file in &page.files {
                if let Some(key) = self.key_of(&file.path)
                    && lifecycle::has_expired(&rules, key, file, &*self.sweeper.sampled(self.ages))
                {
                    let name = ObjectName { bucket: self.path.to_string(), key: key.to_owned() };
                    due.push(ObjectCommand {
                        name: Some(name),
                        change: Some(ObjectChange::ExpireFile(ExpireFile {})),
                    });
                }
            }
            self.submit(&caller, due).await;
            cursor = page.next;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    async fn versions(&mut self) -> Result<(), FsError> {
        let mut after = Noncurrent { bucket_id: self.id.0, ..Noncurrent::default() };
        loop {
            let Lifecycle { rules, user, .. } = self.rules().await?;
            let read =
                self.sweeper.driver.read(|tables| expiry::page(tables, &after, PAGE_ENTRIES));
            let page = read.await?;
            let Some(last) = page.last().filter(|_| expiry::has_effect(&rules)) else {
                return Ok(());
            };
            after = last.at.clone();
            let mut due = Vec::new();
            for version in page {
                if version.has_expired(&rules, &*self.sweeper.sampled(self.ages)) {
                    let name = ObjectName { bucket: self.path.to_string(), key: version.at.key };
                    let change = ObjectChange::Version(VersionCommand {
                        id: Some(version.id),
                        bypasses_governance: false,
                        change: Some(VersionChange::Expire(ExpireFile {})),
                    });
                    due.push(ObjectCommand { name: Some(name), change: Some(change) });
                }
            }
            self.submit(&self.caller(&user).await?, due).await;
        }
    }

    async fn uploads(&mut self) -> Result<(), FsError> {
        let mut from = String::new();
        loop {
            let Lifecycle { rules, user, .. } = self.rules().await?;
            if rules.iter().all(|rule| rule.is_disabled || rule.abort_after_ms == 0) {
                return Ok(());
            }
            let caller = self.caller(&user).await?;
            let page = self
                .sweeper
                .driver
                .read(|tables| view::uploads_below(tables, &caller, &self.path, &from))
                .await?;
            for upload in page.uploads {
                let path = format!("{}/{}", upload.bucket, upload.key);
                if self.key_of(&path).is_some_and(|key| {
                    lifecycle::is_abandoned(
                        &rules,
                        key,
                        upload.created_ms,
                        &*self.sweeper.sampled(self.ages),
                    )
                }) {
                    let name = Some(ObjectName { bucket: upload.bucket, key: upload.key });
                    let change = Some(ObjectChange::AbortUpload(AbortUpload {
                        upload_id: upload.upload_id,
                    }));
                    // One at a time, because an upload can have 10,000 parts.
                    self.submit(&caller, vec![ObjectCommand { name, change }]).await;
                }
            }
            from = page.next;
            if from.is_empty() {
                return Ok(());
            }
        }
    }

    /// Runs `commands` concurrently. One that is refused does not stop the sweep, and the next sweep finds it again.
    async fn submit(&mut self, caller: &Caller, commands: Vec<ObjectCommand>) {
        let Sweeper { driver, who: CallerContext { audit, .. }, .. } = self.sweeper;
        let submit = |command: ObjectCommand| async move {
            let method = match command.change {
                Some(ObjectChange::ExpireFile(_)) => Method::Trash,
                Some(ObjectChange::Version(_)) => Method::DeleteVersion,
                _ => Method::AbortUpload,
            };
            let begun = audit.as_ref().map(|audit| {
                let origin = Origin {
                    user: caller.user.clone(),
                    client: "lifecycle".to_owned(),
                    ..Origin::default()
                };
                let mut paths = Vec::new();
                command.name.append_paths(&mut paths);
                (audit, audit.begin_for(method, origin, paths))
            });
            let outcome =
                driver.submit(None, Some(caller.clone()), Change::Object(Box::new(command))).await;
            if let Some((audit, begun)) = begun.filter(|_| outcome.is_ok()) {
                audit.end(begun, None);
            }
            outcome
        };
        for outcome in join_all(commands.into_iter().map(submit)).await {
            match outcome {
                Ok(_) => self.expired += 1,
                Err(FsError::FileChanged { .. } | FsError::NotFound { .. }) => {}
                Err(cause) => self.note_refusal(cause),
            }
        }
    }

    fn note_refusal(&mut self, cause: FsError) {
        self.refused += 1;
        self.cause = Some(cause);
    }
}
