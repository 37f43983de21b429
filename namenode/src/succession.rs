//! Stops a lone namenode that a group has superseded.
//!
//! The first member of a group was started without `--join`. On an empty disk or an old image, it therefore starts
//! alone again, at an address that the group's clients use. Members and datanodes contact that address continually,
//! and name their group. So a lone namenode listens for a moment before it serves anybody, and stops whenever it
//! learns of such a group. [`engine::succession`](crate::engine::succession) decides which groups count. The members
//! of a secured group cannot complete a call to it, and send a [`notice`](crate::security::notice) instead.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::group::merge_retired;
use doldam_proto::id::BlockId;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::lone_history::Superseded;
use doldam_proto::wire::{GroupHistory, GroupView, LoneHistory, SkipBlocksCommand};
use doldam_runtime::clock::Uptime;
use doldam_runtime::planted::{Safeguard, is_off};
use doldam_runtime::tasks::{run_blocking, with_causes};
use tracing::{error, warn};

use crate::directory::{StartError, history_file};
use crate::driver::Driver;
use crate::engine::namespace::erasure::adopt::unsealed;
use crate::engine::namespace::restore_gate::RestoreGate;
use crate::engine::namespace::view;
use crate::engine::records::{self, meta};
use crate::engine::succession::{Judgement, Lone, Witness};
use crate::error::{GroupError, NamenodeError};
use crate::member;
use crate::role::sightings::Sighting;
use crate::setup::Setup;

const WARN_INTERVAL: Duration = Duration::from_mins(1);

/// What a lone namenode's metadata holds. [`Lone`] describes the fields that it shares.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Contents {
    has_datanodes: bool,
    /// Whether it has no files, directories or datanodes.
    is_empty: bool,
    is_unused: bool,
    is_secured: bool,
}

/// A lone namenode's knowledge of its place among the groups of its cluster.
pub(crate) struct Succession<'a> {
    setup: &'a Setup,
    driver: Driver,
    stored: LoneHistory,
    /// Whether the stored history was marked as restored at this start.
    is_restored: bool,
    view: GroupView,
    warn_at: Uptime,
}

impl<'a> Succession<'a> {
    /// Reads the stored history of the lone namenode with this `view`. Fails if it was superseded in an earlier run.
    pub(crate) fn open(
        setup: &'a Setup,
        driver: Driver,
        mut view: GroupView,
    ) -> Result<Self, NamenodeError> {
        let stored = history_file::read(setup.seams.disk.as_ref(), &setup.config.dir)?;
        view.retired_groups =
            merge_retired(stored.retired_groups.iter().chain(&view.retired_groups));
        let is_restored = stored.is_restored;
        let succession = Self { setup, driver, stored, is_restored, view, warn_at: Uptime::ZERO };
        succession.check()?;
        // Listed namenodes join without an operator, but only a lone namenode can retire the datanodes' group.
        let awaits_datanode =
            is_restored && setup.config.roster().is_some() && succession.contents()?.has_datanodes;
        setup.role.sightings.awaits_datanode.store(awaits_datanode, Ordering::Relaxed);
        Ok(succession)
    }

    /// Closes the [`RestoreGate`] of restored metadata, and forgets the stripes that were not sealed yet. Much may have
    /// changed since the backup, even if no datanode has a newer block that would reveal the restore.
    pub(crate) async fn close_restore_gate(&self) -> Result<(), FsError> {
        if !self.is_restored {
            return Ok(());
        }
        let next = self.driver.read(|tables| {
            let next = view::next_block(tables)?;
            let gate = RestoreGate::of(tables)?;
            let is_done = gate.protects(BlockId(next.0 - 1)) && unsealed(tables, next)?.is_empty();
            Ok((!is_done).then_some(next.0))
        });
        if let Some(next) = next.await? {
            let command = SkipBlocksCommand { first_block: next, last_block: next };
            self.driver.propose(None, Change::SkipBlocks(command)).await?;
        }
        warn!(
            "the metadata was restored: nothing expires or is converted until `doldam admin confirm-restore`"
        );
        Ok(())
    }

    pub(crate) fn publish(&self) {
        self.setup.role.publish(self.view.clone(), None);
    }

    /// Judges the sightings that are waiting, and further ones until `end` completes. Fails if this namenode must stop.
    pub(crate) async fn watch_until<T>(
        &mut self,
        end: impl Future<Output = T>,
    ) -> Result<T, NamenodeError> {
        let mut receivers = self.setup.role.sightings.receivers.lock().await;
        let [sightings, notices] = &mut *receivers;
        let mut end = pin!(end);
        let mut waiting = sightings.len() + notices.len();
        loop {
            let sighting = tokio::select! {
                biased;
                ended = &mut end, if waiting == 0 => return Ok(ended),
                Some(sighting) = sightings.recv() => sighting,
                Some(sighting) = notices.recv() => sighting,
            };
            waiting = waiting.saturating_sub(1);
            Box::pin(self.judge(&sighting)).await.inspect_err(|_| self.setup.role.hold())?;
        }
    }

    async fn judge(&mut self, sighting: &Sighting) -> Result<(), NamenodeError> {
        let seen = &sighting.history;
        let (own, dir) = (GroupHistory::from(&self.view), self.setup.config.dir.clone());
        let is_foreign = seen.cluster_id != own.cluster_id;
        if !is_foreign && own.descends_from(seen) {
            return self.note_registration(sighting.witness).await;
        }
        let contents = self.contents()?;
        let witness = match sighting.witness {
            // An open namenode cannot verify a member's call either.
            Witness::Unverified if !contents.is_secured => Witness::Member,
            witness => witness,
        };
        let mut others = Vec::new();
        for address in &seen.addresses {
            // Resolve no names for a stranger.
            if witness == Witness::Unverified || !self.setup.is_own(address).await {
                others.push(address.clone());
            }
        }
        let peer = others.first().map_or("HOST:PORT", String::as_str).to_owned();
        let Contents { has_datanodes, is_empty, is_unused, .. } = contents;
        let lone = Lone { history: &own, is_restored: self.is_restored, has_datanodes, is_unused };
        match lone.judge(seen, witness, others.len() < seen.addresses.len()) {
            _ if is_off(Safeguard::StopWhenSuperseded) => Ok(()),
            Judgement::Continue => {
                self.warn_of_member(witness, is_foreign, &peer);
                Ok(())
            }
            Judgement::Retire => self.retire(seen, &others).await,
            Judgement::AwaitMembers => Err(GroupError::MembersRunning { dir, peer }.into()),
            Judgement::Outdated => self.supersede(Superseded::Outdated, peer).await,
            Judgement::Foreign if is_empty => self.supersede(Superseded::Wiped, peer).await,
            Judgement::Foreign => self.supersede(Superseded::Foreign, peer).await,
        }
    }

    fn contents(&self) -> Result<Contents, NamenodeError> {
        let security = &self.setup.role.security;
        let (contents, _) = self.driver.peek(|tables| {
            let counters = meta::counters(tables)?;
            let has_datanodes = !view::nodes(tables)?.is_empty();
            let is_empty = counters.files == 0 && counters.directories <= 1 && !has_datanodes;
            Ok(Contents {
                has_datanodes,
                is_empty,
                is_unused: is_empty && counters.snapshots == 0 && security.is_as_set_up(tables)?,
                is_secured: security.is_secured() || records::security::get(tables)?.is_some(),
            })
        });
        contents.map_err(NamenodeError::State)
    }

    fn warn_of_member(&mut self, witness: Witness, is_foreign: bool, peer: &str) {
        let now = self.setup.seams.clock.now();
        let what = match witness {
            Witness::Member => {
                "a group of another cluster expects a member here; check DNS and --listen"
            }
            Witness::Unverified if is_foreign => {
                "an unauthenticated peer says that a group of another cluster expects a member here; check DNS, \
                 --listen, and that the disk is mounted"
            }
            Witness::Unverified => {
                "an unauthenticated peer says that this cluster's group expects a member here; check that this \
                 directory is not an old copy"
            }
            Witness::Watching | Witness::Registering => return,
        };
        if now >= self.warn_at {
            self.warn_at = now + WARN_INTERVAL;
            error!(peer, "{what}");
        }
    }

    /// Once a datanode has followed restored metadata, a later copy of this directory is no longer a restore.
    async fn note_registration(&mut self, witness: Witness) -> Result<(), NamenodeError> {
        if witness == Witness::Registering && std::mem::take(&mut self.stored.is_restored) {
            self.save().await?;
        }
        Ok(())
    }

    /// Makes this restored metadata the successor of `seen`, unless that has a leader among the namenodes `others`.
    async fn retire(
        &mut self,
        seen: &GroupHistory,
        others: &[String],
    ) -> Result<(), NamenodeError> {
        if !seen.group_id.is_empty()
            && let Some(peer) =
                member::running_leader(&self.setup.seams, &seen.group_id, others).await
        {
            let dir = self.setup.config.dir.clone();
            return Err(GroupError::MembersRunning { dir, peer }.into());
        }
        warn!("the restored metadata replaces a newer group, which the datanodes have followed");
        self.stored.retired_groups = merge_retired(seen.groups().chain(&self.view.retired_groups));
        self.stored.is_restored = false;
        self.save().await?;
        self.view.retired_groups.clone_from(&self.stored.retired_groups);
        self.publish();
        Ok(())
    }

    /// Stops serving, and records why, so that the namenode does not serve after a restart either. Always fails.
    async fn supersede(&mut self, how: Superseded, peer: String) -> Result<(), NamenodeError> {
        self.setup.role.hold();
        (self.stored.superseded, self.stored.peer) = (how.into(), peer);
        if let Err(cause) = self.save().await {
            error!(cause = with_causes(&cause), "cannot record that this namenode is superseded");
        }
        Ok(self.check()?)
    }

    fn check(&self) -> Result<(), GroupError> {
        let (dir, peer) = (self.setup.config.dir.clone(), self.stored.peer.clone());
        match self.stored.superseded() {
            Superseded::Unspecified => Ok(()),
            Superseded::Outdated => Err(GroupError::Outdated { dir, peer }),
            Superseded::Foreign => Err(GroupError::InTheWay { dir, peer }),
            Superseded::Wiped => Err(GroupError::Wiped { dir, peer }),
        }
    }

    async fn save(&self) -> Result<(), StartError> {
        let (disk, dir) = (Arc::clone(&self.setup.seams.disk), self.setup.config.dir.clone());
        let history = self.stored.clone();
        let written = run_blocking(move || history_file::write(disk.as_ref(), &dir, &history));
        written.await.unwrap_or(Err(StartError::Panicked))?;
        if !self.stored.is_restored {
            self.setup.role.sightings.awaits_datanode.store(false, Ordering::Relaxed);
        }
        Ok(())
    }
}
