//! Decides who handles a call: this namenode's services while it leads, and otherwise the leader.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::group::MEMBERS_MAX;
use doldam_proto::wire::{GroupView, MemberRole, PeerStatus};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::services::LeaderServices;
use super::{Context, DataMover};
use crate::engine::tables::{StoreError, Tables};
use crate::member::metrics::GroupMetrics;
use crate::member::{Member, MemberIdentity};
use crate::security::Security;

/// How long a call waits for an election or a handover.
const HOLD: Duration = Duration::from_secs(1);
/// The most datanodes that a leader reports as lost.
pub(super) const LOST_DATANODES_MAX: usize = 1000;

/// The services of a lone namenode, or of one term.
pub(crate) struct Serving {
    pub(crate) context: Arc<Context>,
    pub(super) services: LeaderServices,
}

#[derive(Default)]
struct State {
    serving: Option<Arc<Serving>>,
    member: Option<Arc<Member>>,
    /// The address of the leader, if that is another member.
    leader: Option<String>,
    /// No other namenode could serve, so calls wait for as long as their clients do.
    is_alone: bool,
}

/// Shared by the listener, the HTTP pages and whatever currently runs the directory.
pub(crate) struct Gate {
    state: RwLock<State>,
    /// Counts the changes of `state`, and new terms or memberships in `view`.
    changes: AtomicU64,
    /// Not a `watch` channel: that wakes its receivers in a random order, which a simulation cannot replay.
    changed: Notify,
    view: Mutex<GroupView>,
    membership_version: AtomicU64,
    metrics: GroupMetrics,
    /// The last members that contacted this namenode while it could not respond.
    callers: Mutex<VecDeque<PeerStatus>>,
    /// According to the last leader.
    lost_datanodes: Mutex<Vec<u32>>,
    /// The address under which a lone namenode is to found a group.
    pub(crate) conversion: watch::Sender<Option<String>>,
    pub(crate) data_mover: OnceLock<Arc<dyn DataMover>>,
    pub(crate) security: Security,
    pub(super) stopping: CancellationToken,
}

impl std::fmt::Debug for Gate {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Gate").finish_non_exhaustive()
    }
}

impl Gate {
    pub(crate) fn new(
        metrics: GroupMetrics,
        security: Security,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            state: RwLock::default(),
            changes: AtomicU64::new(0),
            changed: Notify::new(),
            view: Mutex::default(),
            membership_version: AtomicU64::new(0),
            metrics,
            callers: Mutex::default(),
            lost_datanodes: Mutex::default(),
            conversion: watch::Sender::new(None),
            data_mover: OnceLock::new(),
            security,
            stopping,
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) {
        let replaced = change(&mut self.state.write());
        self.changes.fetch_add(1, Ordering::SeqCst);
        self.changed.notify_waiters();
        drop(replaced);
    }

    pub(crate) fn serving(&self) -> Option<Arc<Serving>> {
        self.state.read().serving.clone().filter(|serving| !serving.context.driver.has_ended())
    }

    pub(crate) fn set_serving(&self, serving: Option<Arc<Serving>>) {
        self.update(|state| {
            state.is_alone &= serving.is_none();
            std::mem::replace(&mut state.serving, serving)
        });
    }

    /// Holds all calls until this namenode serves.
    pub(crate) fn hold(&self) {
        self.update(|state| {
            state.is_alone = true;
            state.serving.take()
        });
    }

    pub(crate) fn member(&self) -> Option<Arc<Member>> {
        self.state.read().member.clone()
    }

    pub(crate) fn enter(&self, member: Arc<Member>) {
        self.update(|state| state.member.replace(member));
    }

    /// Nothing runs the directory any longer.
    pub(crate) fn leave(&self) {
        self.publish(GroupView::default(), None);
        self.update(std::mem::take);
    }

    /// `leader` is the address of the leader, if that is another member.
    pub(crate) fn publish(&self, view: GroupView, leader: Option<String>) {
        self.metrics.measure(&view);
        self.membership_version.store(view.version, Ordering::Relaxed);
        let key = |view: &GroupView| {
            (view.term, view.version, view.members.iter().map(|it| it.role).sum::<i32>())
        };
        let new = key(&view);
        let is_new = key(&std::mem::replace(&mut *self.view.lock(), view)) != new;
        if is_new || self.state.read().leader != leader {
            self.update(|state| state.leader = leader);
        }
    }

    pub(crate) fn view(&self) -> GroupView {
        let view = self.view.lock().clone();
        let serving = self.serving().filter(|_| !view.group_id.is_empty());
        GroupView { epoch: serving.map_or(0, |it| it.context.driver.epoch().0), ..view }
    }

    /// 0 unless this namenode is a member.
    pub(super) fn membership_version(&self) -> u64 {
        self.membership_version.load(Ordering::Relaxed)
    }

    /// Grows whenever the leader or the membership may have changed.
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Waits until [`changes`](Self::changes) is no longer `seen`. Cancel-safe.
    pub(super) async fn changed_since(&self, seen: u64) {
        let changed = self.changed.notified();
        if self.changes() == seen {
            changed.await;
        }
    }

    /// This namenode's services, or `NotLeader` with the leader. Waits a moment if no leader is known.
    pub(super) async fn leader(&self) -> Result<Arc<Serving>, FsError> {
        let decided = async {
            loop {
                let seen = self.changes();
                let leader = self.state.read().leader.clone();
                match (self.serving(), leader) {
                    (Some(serving), _) => return Ok(serving),
                    (None, Some(leader)) => return Err(FsError::NotLeader { leader }),
                    (None, None) => self.changed_since(seen).await,
                }
            }
        };
        let limit = if self.state.read().is_alone { Duration::from_hours(24) } else { HOLD };
        match self.stopping.run_until_cancelled(timeout(limit, decided)).await {
            Some(Ok(decided)) => decided,
            Some(Err(_elapsed)) => Err(FsError::NotLeader { leader: String::new() }),
            None => Err(match self.state.read().leader.clone() {
                Some(leader) => FsError::NotLeader { leader },
                None => FsError::Unavailable { why: "the namenode is stopping".to_owned() },
            }),
        }
    }

    /// The refusal that sends a caller to the current leader, which may be this namenode in a new term.
    pub(super) async fn redirect(&self) -> FsError {
        match self.leader().await {
            Ok(_) => FsError::NotLeader { leader: self.own_address() },
            Err(refusal) => refusal,
        }
    }

    /// Reads this namenode's copy of the state. That of a follower may lag, and that of a leader may not be committed
    /// yet. Returns `None` if it has none, or the store fails.
    pub(crate) fn peek<T>(
        &self,
        read: impl FnOnce(&dyn Tables) -> Result<T, StoreError>,
    ) -> Option<T> {
        match self.serving() {
            Some(serving) => serving.context.driver.peek(|tables| Ok(read(tables)?)).0.ok(),
            None => read(&*self.member()?.parts.store.read()).ok(),
        }
    }

    /// The addresses of all members, the leader's first, and then their external addresses.
    pub(crate) fn namenodes(&self) -> Vec<String> {
        let mut members = self.view.lock().members.clone();
        members.sort_by_key(|member| member.role() != MemberRole::Leader);
        let external = members.iter().map(|it| &it.external_address).filter(|it| !it.is_empty());
        members.iter().map(|member| &member.address).chain(external).cloned().collect()
    }

    pub(crate) fn own_address(&self) -> String {
        let view = self.view.lock();
        let own = view.members.iter().find(|member| member.id == view.responder_id);
        own.map(|own| own.address.clone()).unwrap_or_default()
    }

    pub(super) fn note_caller(&self, status: PeerStatus) {
        let mut callers = self.callers.lock();
        callers.retain(|known| known.address != status.address);
        callers.truncate(MEMBERS_MAX);
        callers.push_front(status);
    }

    /// The addresses of the members of `identity`'s group that have contacted this namenode.
    pub(crate) fn callers(&self, identity: &MemberIdentity) -> Vec<String> {
        let callers = self.callers.lock();
        let peers = callers.iter().filter(|status| status.group_id == identity.group.0[..]);
        peers.map(|status| status.address.clone()).collect()
    }

    /// The datanodes that this leader has lost; none if it does not serve.
    pub(crate) fn lost_datanodes(&self) -> Vec<u32> {
        let Some(serving) = self.serving() else { return Vec::new() };
        let state = &serving.context.cluster_state;
        let (now, cluster) = (state.now(), state.cluster());
        if cluster.returning(now).next().is_some() {
            return Vec::new();
        }
        let lost = cluster.nodes().filter(|node| !node.standing().is_live());
        lost.map(|node| node.identity.id.0).take(LOST_DATANODES_MAX).collect()
    }

    pub(crate) fn note_lost_datanodes(&self, lost: &[u32]) {
        lost.clone_into(&mut self.lost_datanodes.lock());
    }

    /// The datanodes that the previous leader had lost.
    pub(crate) fn take_lost_datanodes(&self) -> Vec<u32> {
        std::mem::take(&mut self.lost_datanodes.lock())
    }
}
