//! A *pass* brings the target to one snapshot of the source. It can stop after any call, and the next one continues.
//!
//! 1. Check that the target is unchanged since the *base*, the newest snapshot that both sides have.
//! 2. Snapshot the source. Snapshot the target, which records that the pass has started.
//! 3. [Update](super::apply) the target.
//! 4. Snapshot the target, verify that snapshot, and give it the name of the source's. This commits the pass.
//! 5. Delete the snapshots that are no longer needed.

use std::collections::BTreeSet;

use tokio::sync::Semaphore;

use super::apply::{Counts, Renames, STAGING, Update};
use super::engine::entry::Row;
use super::engine::exclusions::Exclusions;
use super::engine::snapshots::{
    History, MIRRORED, PassId, SAVED, STARTED, UNVERIFIED, passes, unfinished,
};
use super::site::{Change, Outcome, Site, in_snapshot};
use super::walk::{Trees, enumerate};
use crate::error::CommandError;

pub(super) struct Mirror<'a, S> {
    pub(super) source: &'a S,
    pub(super) target: &'a S,
    pub(super) pair: u32,
    pub(super) excluded: &'a Exclusions,
    /// Those of the `excluded` paths that are not a trash on the target.
    pub(super) protected: &'a Exclusions,
    pub(super) overwrites: bool,
    /// How many verified snapshots the target keeps.
    pub(super) keep: usize,
    /// How many entries are changed concurrently.
    pub(super) parallel: usize,
    /// How many of them may be large files.
    pub(super) streams: usize,
    pub(super) rename_bytes_max: usize,
    pub(super) warn: &'a dyn Fn(&str),
}

#[derive(Debug)]
pub(super) struct Report {
    /// The pass of the target's newest verified snapshot.
    pub(super) id: PassId,
    /// When the source was last known to equal that snapshot.
    pub(super) as_of_ms: u64,
    /// Whether an earlier pass was finished, so that the source may have newer changes.
    pub(super) is_resumed: bool,
    /// `None` if the target was up to date.
    pub(super) counts: Option<Counts>,
}

/// Whether neither side has changed. The target's marker counts even if its entries equal its base, because a power
/// failure shortens an open file in its snapshots too.
fn is_unchanged(root: &Row) -> bool {
    let versions = root.was.as_ref().zip(root.wanted.as_ref());
    !root.may_differ_below() && versions.is_some_and(|(was, is)| was.attributes == is.attributes)
}

/// Deletes all but `keep` of the verified snapshots up to `newest`.
async fn prune(site: &impl Site, ids: &BTreeSet<PassId>, newest: PassId, keep: usize) -> Outcome {
    for old in ids.range(..newest).rev().skip(keep - 1) {
        site.change("", Change::DeleteSnapshot(&old.name(MIRRORED))).await?;
    }
    Ok(())
}

impl<'a, S: Site> Mirror<'a, S> {
    pub(super) async fn history(&self) -> Outcome<History> {
        let (source, target) =
            futures::try_join!(self.source.snapshots(), self.target.snapshots())?;
        Ok(History::new(self.pair, &source, &target))
    }

    fn trees(&self, base: Option<String>, wanted: String) -> Trees<'a, S> {
        let Self { source, target, excluded, .. } = *self;
        Trees { source, target, base, wanted, current: String::new(), excluded }
    }

    pub(super) async fn pass(&self, now_ms: u64) -> Outcome<Report> {
        let history = self.history().await?;
        let base = history.base.map(|id| in_snapshot(&id.name(MIRRORED)));
        let resumed =
            history.unfinished.filter(|id| !self.overwrites && history.on_source.contains(id));
        let id = resumed.unwrap_or(PassId {
            pair: self.pair,
            number: history.next_number(),
            time_ms: now_ms,
        });
        let mut overwrites = false;
        if resumed.is_none() {
            let live = self.trees(base.clone(), String::new());
            let root = live.root().await?;
            let seems_unchanged = is_unchanged(&root);
            let changes = live.target_changes(root, true).await?;
            overwrites = !changes.is_empty();
            if overwrites && !self.overwrites {
                return Err(live.conflict(&changes));
            }
            if !overwrites {
                self.delete_all(&[UNVERIFIED, STARTED]).await?;
                // A target that was the source may have a newer snapshot, which must not remain its newest.
                if let Some(base) = history.base
                    && seems_unchanged
                    && history.on_target.last() == Some(&base)
                {
                    // Only a snapshot makes the namenode collect the latest flushes of Hadoop clients.
                    self.source.change("", Change::CreateSnapshot(&id.name(MIRRORED))).await?;
                    self.source.change("", Change::DeleteSnapshot(&id.name(MIRRORED))).await?;
                    if is_unchanged(&live.root().await?) {
                        self.delete_abandoned(&history).await?;
                        prune(self.target, &history.on_target, base, self.keep).await?;
                        return Ok(Report {
                            id: base,
                            as_of_ms: now_ms,
                            is_resumed: false,
                            counts: None,
                        });
                    }
                }
            }
            self.start(id, &history, &changes).await?;
        }
        // On a full target, a lower `keep` must take effect before the pass needs the space.
        if let Some(base) = history.base {
            prune(self.target, &history.on_target, base, self.keep).await?;
        }
        let name = id.name(MIRRORED);
        let trees = self.trees(base, in_snapshot(&name));
        let counts =
            Box::pin(self.update(id, trees, in_snapshot(&id.name(STARTED)), overwrites)).await?;
        self.target.change("", Change::RenameSnapshot(&id.name(UNVERIFIED), &name)).await?;
        self.delete_all(&[STARTED]).await?;
        let history = self.history().await?;
        prune(self.source, &history.on_source, id, 1).await?;
        prune(self.target, &history.on_target, id, self.keep).await?;
        Ok(Report { id, as_of_ms: id.time_ms, is_resumed: resumed.is_some(), counts: Some(counts) })
    }

    /// Creates the first snapshots of a pass that will overwrite the target's `changes`.
    async fn start(&self, id: PassId, history: &History, changes: &[String]) -> Outcome {
        let name = id.name(MIRRORED);
        self.source.change("", Change::CreateSnapshot(&name)).await?;
        if self.source.stat(&format!("{}{STAGING}", in_snapshot(&name))).await?.is_some() {
            self.source.change("", Change::DeleteSnapshot(&name)).await?;
            return Err(CommandError::request(
                format!(
                    "{} is incomplete, because a mirror to it has not finished",
                    self.source.describe("")
                ),
                format!(
                    "let that mirror finish its pass, or undo the pass with `doldam mirror --roll-back`; if there is \
                     no such mirror, delete {}",
                    self.source.describe(STAGING)
                ),
            ));
        }
        self.delete_abandoned(history).await?;
        let started = id.name(STARTED);
        if !changes.is_empty() {
            self.save(id, &format!("overwriting {}", enumerate(changes))).await?;
            if let Some(earlier) = history.unfinished {
                return self
                    .target
                    .change("", Change::RenameSnapshot(&earlier.name(STARTED), &started))
                    .await;
            }
        }
        self.target.change("", Change::CreateSnapshot(&started)).await
    }

    /// Deletes the source's snapshots of passes that will never be finished.
    async fn delete_abandoned(&self, history: &History) -> Outcome {
        for abandoned in history.on_source.iter().filter(|id| Some(**id) > history.base) {
            self.source.change("", Change::DeleteSnapshot(&abandoned.name(MIRRORED))).await?;
        }
        Ok(())
    }

    /// Saves the target's present state, and returns the snapshot's path.
    async fn save(&self, id: PassId, reason: &str) -> Outcome<String> {
        let name = id.name(SAVED);
        self.target.change("", Change::CreateSnapshot(&name)).await?;
        let path = in_snapshot(&name);
        (self.warn)(&format!(
            "{reason}; the present state stays in {} until you delete that snapshot",
            self.target.describe(&path)
        ));
        Ok(path)
    }

    /// Updates the target, and leaves the verified result in the snapshot [`UNVERIFIED`].
    async fn update(
        &self,
        id: PassId,
        trees: Trees<'a, S>,
        started: String,
        overwrites: bool,
    ) -> Outcome<Counts> {
        self.delete_all(&[UNVERIFIED]).await?;
        let renames = Renames::find(&trees, self.rename_bytes_max).await?;
        if renames.is_incomplete {
            (self.warn)(
                "there are too many changes to find all renames, so some entries may be copied again",
            );
        }
        let mut update = Update {
            trees,
            renames,
            started,
            overwrites,
            protected: self.protected,
            parallel: self.parallel,
            streams: Semaphore::new(self.streams),
            counts: Counts::default(),
        };
        Box::pin(update.apply()).await?;
        let name = id.name(UNVERIFIED);
        self.target.change("", Change::CreateSnapshot(&name)).await?;
        update.verify(in_snapshot(&name)).await?;
        Ok(update.counts)
    }

    async fn delete_all(&self, kinds: &[&str]) -> Outcome {
        let names = self.target.snapshots().await?;
        for kind in kinds {
            for id in passes(kind, &names) {
                self.target.change("", Change::DeleteSnapshot(&id.name(kind))).await?;
            }
        }
        Ok(())
    }

    /// Closes the files that a killed mirror was appending to, which would otherwise return to their paths still open.
    async fn close_staged_files(&self) -> Outcome {
        let exists = self.target.stat(STAGING).await?.is_some();
        let mut rows =
            self.trees(None, String::new()).list(STAGING, "", [false, false, false, exists]);
        while let Some(row) = rows.next().await? {
            if row.current.is_some_and(|node| node.is_open) {
                self.target.change(&row.path, Change::RecoverLease).await?;
            }
        }
        Ok(())
    }

    /// Undoes an unfinished pass, by mirroring the target's snapshot from before it. The source must be the target.
    pub(super) async fn roll_back(&self, now_ms: u64) -> Outcome<Report> {
        let names = self.target.snapshots().await?;
        let unfinished = unfinished(&names);
        let verified = passes(MIRRORED, &names);
        let pair =
            unfinished.or(verified.iter().copied().max_by_key(|id| id.time_ms)).map(|id| id.pair);
        let Some(newest) = verified.into_iter().rfind(|id| Some(id.pair) == pair) else {
            return Err(CommandError::request(
                format!("no mirror to {} has finished a pass", self.target.describe("")),
                "check the path; if it is right, the directory has at most a part of its source",
            ));
        };
        let mut counts = None;
        if let Some(id) = unfinished {
            self.close_staged_files().await?;
            let reason = "undoing an unfinished pass, and all other changes since it began";
            let saved = self.save(PassId { time_ms: now_ms, ..id }, reason).await?;
            let trees = self.trees(Some(saved.clone()), in_snapshot(&id.name(STARTED)));
            counts = Some(Box::pin(self.update(id, trees, saved, true)).await?);
        } else if self.target.stat(STAGING).await?.is_some() {
            return Err(CommandError::request(
                format!(
                    "the snapshot of the unfinished pass on {} was deleted",
                    self.target.describe("")
                ),
                format!("copy the snapshot {} with `doldam cp --preserve`", newest.name(MIRRORED)),
            ));
        }
        self.delete_all(&[UNVERIFIED, STARTED]).await?;
        let trees = self.trees(Some(in_snapshot(&newest.name(MIRRORED))), String::new());
        let changes = trees.target_changes(trees.root().await?, true).await?;
        if !changes.is_empty() {
            (self.warn)(&format!(
                "{} differs from its newest verified snapshot: {}",
                self.target.describe(""),
                enumerate(&changes)
            ));
        }
        Ok(Report { id: newest, as_of_ms: newest.time_ms, is_resumed: false, counts })
    }
}
