//! History: what was deleted, replaced, renamed or rewritten, and the ways to get it back. See [`Client::history`].
//!
//! Any read call also reads the past, at the path `DIR/.snapshot/@TIME`, such as
//! `/sales/.snapshot/@2027-01-04T090000Z`.

mod entries;
mod restore;
mod steps;

use std::time::Duration;

use doldam_proto::wire::history_command::Change;
use doldam_proto::wire::{self, PastCause, history_status_request};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use serde::Serialize;

pub use self::restore::{RestoreEvent, RestoreOptions, RestoreStream};
use crate::client::parse;
use crate::metadata::bad_answer;
use crate::{Client, ClientError, FsError};

/// The pause between two checks whether a deleted tree has entered history.
const WALK_POLL: Duration = Duration::from_millis(50);
/// After this many polls without progress, garbage collection counts as paused.
const IDLE_POLLS_MAX: u32 = 50;
/// The most paths in [`Purged::remaining`].
const REMAINING_MAX: usize = 100;

/// A point in the past, by the namenode's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// A time, in milliseconds since the Unix epoch.
    At(u64),
    /// So long before the call.
    Ago(Duration),
}

/// The extent of history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HistoryStatus {
    /// Whether changes are recorded.
    pub is_on: bool,
    /// How long they are kept, unless space is short.
    pub keep_ms: u64,
    /// How long lasting entries are kept even then.
    pub guarantee_ms: u64,
    /// The time from which no entry is missing, in milliseconds since the Unix epoch.
    pub complete_from_ms: u64,
    /// The number of recorded changes.
    pub changes: u64,
    /// About how much disk space they keep, with all replicas.
    pub space_bytes: u64,
    /// The number of lasting entries that have given way before their time.
    pub evicted: u64,
}

/// What ended a version of a file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ChangeKind {
    /// It was deleted.
    Deleted,
    /// Another entry took its name.
    Replaced,
    /// It was renamed or moved.
    Renamed,
    /// It was moved to a trash.
    Trashed,
    /// The file was appended to or truncated.
    Rewritten,
    /// The directory got another owner, group, mode or ACL.
    Permissions,
}

impl ChangeKind {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
            Self::Replaced => "replaced",
            Self::Renamed => "renamed",
            Self::Trashed => "trashed",
            Self::Rewritten => "rewritten",
            Self::Permissions => "permissions",
        }
    }
}

/// A change in history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PastChange {
    /// The path that the entry had.
    pub path: String,
    /// The path at which it can be read as it was just before the change.
    pub version: String,
    /// The time of the change, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Who made the change; empty for the namenode.
    pub user: String,
    /// What happened.
    pub change: ChangeKind,
    /// Whether the entry is a directory.
    pub is_directory: bool,
    /// The length that a file had.
    pub length: u64,
}

/// Selects changes. The default selects all changes of a path and of its entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChangeFilter {
    /// Whether to include everything below the path.
    pub recursive: bool,
    /// Only changes after this time.
    pub since: Option<When>,
    /// Only the changes of this user.
    pub by: Option<String>,
}

/// The result of [`History::purge`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Purged {
    /// The number of changes that were removed.
    pub changes: u64,
    /// The first 100 paths at which a purged entry still exists, for example in a trash.
    pub remaining: Vec<String>,
}

/// The operations on a cluster's history.
#[derive(Debug, Clone)]
pub struct History {
    client: Client,
}

impl Client {
    /// Returns the operations on history, which keeps what is deleted, replaced, renamed or rewritten.
    pub fn history(&self) -> History {
        History { client: self.clone() }
    }
}

impl History {
    /// Returns the extent of history, or `None` if it was never on.
    ///
    /// # Errors
    /// Fails if the cluster does not respond.
    pub async fn status(&self) -> Result<Option<HistoryStatus>, ClientError> {
        let status = self.client.metadata().history_status(None).await?;
        Ok(status.counters.map(|counters| HistoryStatus {
            is_on: !counters.is_off,
            keep_ms: status.keep_ms,
            guarantee_ms: counters.guarantee_ms,
            complete_from_ms: status.complete_from_ms,
            changes: counters.lasting_rows + counters.short_lived_rows,
            space_bytes: counters.space,
            evicted: counters.evicted_rows,
        }))
    }

    /// Streams the changes at `path`, oldest first. The path need not exist any more. Names that the user may not list,
    /// then or now, are left out. Errors are returned as items.
    pub fn changes(
        &self,
        path: impl AsRef<str>,
        filter: ChangeFilter,
    ) -> BoxStream<'static, Result<PastChange, ClientError>> {
        let pages = self.pages(path.as_ref().to_owned(), filter, false);
        pages.map_ok(|page| stream::iter(page).map(past_change)).try_flatten().boxed()
    }

    /// Permanently removes all earlier versions and names at and below `path`. Current files, trashes, snapshots and
    /// S3 versions are not changed. It needs a superuser's own key, and can be repeated.
    ///
    /// # Errors
    /// Fails if the user may not purge, or history was never on.
    pub async fn purge(&self, path: impl AsRef<str>) -> Result<Purged, ClientError> {
        let path = parse(path.as_ref())?.to_string();
        let purge = |rows| wire::HistoryCommand {
            path: path.clone(),
            change: Some(Change::Purge(wire::PurgeRows { rows })),
        };
        // An ordinary user must not be told that there was nothing to purge.
        self.client.metadata().change_history(purge(Vec::new())).await?;
        let mut purged = Purged::default();
        let filter = ChangeFilter { recursive: true, ..ChangeFilter::default() };
        let mut pages = self.pages(path.clone(), filter, true);
        while let Some(page) = pages.try_next().await? {
            let rows: Vec<_> = page.iter().filter_map(|entry| entry.id).collect();
            let command = purge(rows.clone());
            while !rows.is_empty() && self.client.metadata().change_history(command.clone()).await?
            {
            }
            purged.changes += rows.len() as u64;
            for entry in page.into_iter().filter(|entry| !entry.now_at.is_empty()) {
                if purged.remaining.len() < REMAINING_MAX
                    && !purged.remaining.contains(&entry.now_at)
                {
                    purged.remaining.push(entry.now_at);
                }
            }
        }
        Ok(purged)
    }

    /// Turns history on or off for what is both created and deleted below the directory `path`. Only for superusers.
    ///
    /// # Errors
    /// Fails if the path is not a directory, or the user may not do this.
    pub async fn set_on(&self, path: impl AsRef<str>, is_on: bool) -> Result<(), ClientError> {
        self.change(path.as_ref(), Change::IsOff(!is_on)).await
    }

    /// Protects what has lasted for an hour from eviction for `period` after its change. Writes then fail on a full
    /// cluster instead. Only for superusers.
    ///
    /// # Errors
    /// Fails if the user may not do this.
    pub async fn set_guarantee(&self, period: Duration) -> Result<(), ClientError> {
        self.change("/", Change::GuaranteeMs(millis(period))).await
    }

    async fn change(&self, path: &str, change: Change) -> Result<(), ClientError> {
        let command = wire::HistoryCommand { path: parse(path)?.to_string(), change: Some(change) };
        self.client.metadata().change_history(command).await.map(drop)
    }

    /// Converts `when` to a stamp, and waits until the trees that were deleted so far are completely in history.
    async fn settled(
        &self,
        when: Option<When>,
    ) -> Result<(wire::HistoryStatusResponse, wire::PastCounters), ClientError> {
        let when = when.map(|when| match when {
            When::At(time) => history_status_request::When::AtMs(time),
            When::Ago(period) => history_status_request::When::AgoMs(millis(period)),
        });
        let status = self.client.metadata().history_status(when).await?;
        let counters = status.counters.ok_or_else(FsError::history_is_off)?;
        let mut walking_since = status.walking_since;
        while (1..=counters.stamp).contains(&walking_since) {
            tokio::time::sleep(WALK_POLL).await;
            walking_since = self.client.metadata().history_status(None).await?.walking_since;
        }
        Ok((status, counters))
    }

    /// Waits until garbage collection has handed the entries that were deleted so far to history, or stands still.
    /// After the deletion of a large tree, that takes longer than the timeout of a call.
    async fn handed_over(&self) -> Result<(), ClientError> {
        let first = self.client.metadata().history_status(None).await?;
        let (mut head, mut idle_polls) = (first.garbage_head, 0);
        while head < first.garbage_tail && idle_polls < IDLE_POLLS_MAX {
            tokio::time::sleep(WALK_POLL).await;
            let next = self.client.metadata().history_status(None).await?.garbage_head;
            idle_polls = if next == head { idle_polls + 1 } else { 0 };
            head = next;
        }
        Ok(())
    }

    fn pages(
        &self,
        path: String,
        filter: ChangeFilter,
        follows_moves: bool,
    ) -> BoxStream<'static, Result<Vec<wire::HistoryEntry>, ClientError>> {
        let history = self.clone();
        let first = async move {
            let path = parse(&path)?.to_string();
            let since = history.settled(filter.since).await?.0.stamp;
            let ChangeFilter { recursive, by: user, .. } = filter;
            let request = wire::ListHistoryRequest {
                path,
                recursive,
                since,
                user,
                follows_moves,
                ..Default::default()
            };
            Ok::<_, ClientError>(stream::try_unfold(Some((history.client, request)), next_page))
        };
        stream::once(first).try_flatten().boxed()
    }
}

type Position = Option<(Client, wire::ListHistoryRequest)>;

async fn next_page(
    position: Position,
) -> Result<Option<(Vec<wire::HistoryEntry>, Position)>, ClientError> {
    let Some((client, request)) = position else { return Ok(None) };
    let wire::ListHistoryResponse { entries, next } =
        client.metadata().list_history(request.clone()).await?;
    if !next.is_empty() && next <= request.from {
        return Err(bad_answer("a page of history that does not advance"));
    }
    let more = !next.is_empty();
    Ok(Some((entries, more.then(|| (client, wire::ListHistoryRequest { from: next, ..request })))))
}

fn past_change(entry: wire::HistoryEntry) -> Result<PastChange, ClientError> {
    let cause = PastCause::try_from(entry.cause);
    let change = match cause.map_err(|_| bad_answer("an unknown kind of change"))? {
        PastCause::Deleted => ChangeKind::Deleted,
        PastCause::Replaced => ChangeKind::Replaced,
        PastCause::Renamed => ChangeKind::Renamed,
        PastCause::Trashed => ChangeKind::Trashed,
        PastCause::Rewritten => ChangeKind::Rewritten,
        PastCause::Permissions => ChangeKind::Permissions,
    };
    let wire::HistoryEntry { path, version, time_ms, user, is_directory, length, .. } = entry;
    Ok(PastChange { path, version, time_ms, user, change, is_directory, length })
}

fn millis(period: Duration) -> u64 {
    u64::try_from(period.as_millis()).unwrap_or(u64::MAX)
}
