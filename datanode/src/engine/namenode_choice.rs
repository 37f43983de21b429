//! Chooses the namenode to register with, and the addresses to watch.
//!
//! [`NamenodeChoice`] learns from the *membership views* that namenodes send: each lists the members, term and leader
//! of the sender's high availability group. It follows one group at a time, because terms are comparable only within a
//! group. An address is *live* while its `Watch` stream delivers views. Without a group, the configured addresses are
//! tried in turn.

mod history;
mod reach;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use doldam_proto::group::{MEMBERS_MAX, RETIRED_GROUPS_MAX};
use doldam_proto::id::ClusterId;
use doldam_proto::wire::{GroupHistory, GroupView, Member, MemberRole};
use doldam_runtime::clock::Uptime;

/// Maximum number of redirects that are followed without a pause in one term. Namenodes with outdated knowledge of the
/// leader can redirect in a circle.
const REDIRECTS_MAX: u32 = 2;

/// Identifies a group of namenodes.
pub(crate) type GroupId = [u8; 16];

/// The reason why a registration attempt or a session with a namenode must be abandoned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leave {
    /// A newer leader was elected, or a working address of the leader was found.
    NewLeader,
    /// A recovery or a restore from backup replaced the namenode group that this namenode belongs to.
    Retired,
}

/// The namenode that is believed to be the leader (the active namenode).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Leadership {
    /// The most preferred address at which the leader can be reached.
    pub(crate) address: String,
    /// The leader's election term, or 0 for a standalone namenode that replaced a namenode group.
    pub(crate) term: u64,
    group: Option<GroupId>,
    member: u64,
    /// Whether the leader itself has confirmed this leadership on a live `Watch` stream.
    confirmed: bool,
    /// The leader's epoch, or 0 if it is unknown.
    epoch: u64,
}

impl Leadership {
    fn is_same_term(&self, other: &Self) -> bool {
        (self.group, self.term) == (other.group, other.term)
    }
}

/// The identity and role of the namenode at an address that is responding, according to the latest membership view that
/// it sent.
#[derive(Debug)]
struct Responder {
    cluster: ClusterId,
    group: Option<GroupId>,
    id: u64,
    term: u64,
    leads: bool,
    epoch: u64,
    /// Whether the namenode does not know the newest group that the datanode has followed.
    is_outdated: bool,
}

#[derive(Debug)]
struct Group {
    cluster: ClusterId,
    id: GroupId,
    term: u64,
    leader: Option<Member>,
    version: u64,
    members: Vec<Member>,
}

/// The namenode of the current registration attempt or session.
#[derive(Debug)]
struct Target {
    address: String,
    group: Option<GroupId>,
    /// The namenode's epoch, known once the datanode has registered.
    epoch: Option<u64>,
}

/// A datanode's knowledge of the namenodes, from which it chooses one to register with.
#[derive(Debug)]
pub(crate) struct NamenodeChoice {
    configured: Vec<String>,
    /// Configured namenode addresses that have neither sent a membership view nor failed yet.
    unprobed: BTreeSet<String>,
    cluster: Option<ClusterId>,
    live: BTreeMap<String, Responder>,
    group: Option<Group>,
    /// The address of the standalone namenode that replaced the namenode group that this datanode followed. It need not
    /// be a configured address.
    recovered: Option<String>,
    retired: VecDeque<(ClusterId, GroupId)>,
    target: Option<Target>,
    /// The leader that was known when the last registration attempt began.
    tried: Option<Leadership>,
    redirect: Option<String>,
    redirects: u32,
    turn: usize,
    history: GroupHistory,
    saved_history: GroupHistory,
    /// When each member last sent a view, or became known.
    heard_at: BTreeMap<u64, Uptime>,
    resolutions: u64,
}

impl NamenodeChoice {
    /// Creates the initial state. `configured` must not be empty. `cluster` is the cluster that the datanode has
    /// joined, if any.
    pub(crate) fn new(configured: Vec<String>, cluster: Option<ClusterId>) -> Self {
        assert!(!configured.is_empty(), "a datanode needs a namenode address");
        Self {
            unprobed: configured.iter().cloned().collect(),
            configured,
            cluster,
            live: BTreeMap::new(),
            group: None,
            recovered: None,
            retired: VecDeque::new(),
            target: None,
            tried: None,
            redirect: None,
            redirects: 0,
            turn: 0,
            history: GroupHistory::default(),
            saved_history: GroupHistory::default(),
            heard_at: BTreeMap::new(),
            resolutions: 0,
        }
    }

    /// Processes a membership view of the namenode group, received from `address`. Returns the leader if the view
    /// revealed a new leadership.
    pub(crate) fn observe(&mut self, address: &str, view: &GroupView) -> Option<Leadership> {
        let before = self.leadership();
        self.watch_failed(address);
        let cluster = ClusterId::from_slice(&view.cluster_id)?;
        let group = GroupId::try_from(&view.group_id[..]).ok();
        let leader = view.members.iter().find(|member| member.role() == MemberRole::Leader);
        let leads = leader.is_some_and(|leader| leader.id == view.responder_id);
        let id = view.responder_id;
        let term = view.term;
        let epoch = view.epoch;
        let history = GroupHistory::from(view);
        let is_outdated = !history.descends_from(&self.history);
        let responder = Responder { cluster, group, id, term, leads, epoch, is_outdated };
        self.live.insert(address.to_owned(), responder);
        if let Some(target) = self.target.as_mut().filter(|target| target.address == address) {
            target.group = group;
        }
        if self.cluster.is_none_or(|ours| ours == cluster)
            && !self.is_retired(group)
            && !is_outdated
        {
            self.advance_history(&history);
            self.note_retired(cluster, &view.retired_groups);
            if self.is_retired(self.group_id()) {
                self.group = None;
                self.recovered = Some(address.to_owned());
            }
            if let Some(id) = group {
                self.follow(cluster, id, view, leader);
            }
        }
        let watched = self.watched();
        self.live.retain(|address, _| watched.contains(address));
        self.adopt_term();
        self.leadership().filter(|now| before.is_none_or(|before| !before.is_same_term(now)))
    }

    /// Records that the `Watch` stream to `address` failed, ended or timed out.
    pub(crate) fn watch_failed(&mut self, address: &str) {
        self.unprobed.remove(address);
        self.live.remove(address);
    }

    fn note_retired(&mut self, cluster: ClusterId, groups: &[Bytes]) {
        for id in groups.iter().filter_map(|id| GroupId::try_from(&id[..]).ok()) {
            if !self.is_retired(Some(id)) {
                if self.retired.len() == RETIRED_GROUPS_MAX {
                    self.retired.pop_front();
                }
                self.retired.push_back((cluster, id));
            }
        }
    }

    fn follow(
        &mut self,
        cluster: ClusterId,
        id: GroupId,
        view: &GroupView,
        leader: Option<&Member>,
    ) {
        if self.group_id() != Some(id) {
            if self.is_group_live() {
                return;
            }
            self.group = None;
        }
        self.recovered = None;
        let empty =
            || Group { cluster, id, term: 0, leader: None, version: 0, members: Vec::new() };
        let group = self.group.get_or_insert_with(empty);
        if view.term < group.term {
            return;
        }
        if view.term > group.term || leader.is_some() {
            group.leader = leader.cloned();
        }
        group.term = view.term;
        // A follower's member list may be outdated, so accept it only if its version is newer. The leader's list is
        // always accepted, because it may roll back an uncommitted membership change.
        let from_leader = leader.is_some_and(|leader| leader.id == view.responder_id);
        if from_leader || view.version > group.version || group.members.is_empty() {
            group.version = view.version;
            group.members = view.members.iter().take(MEMBERS_MAX).cloned().collect();
        }
    }

    /// The addresses that need a `Watch` stream, starting with the configured ones.
    pub(crate) fn watched(&self) -> Vec<String> {
        let mut wanted: Vec<&String> = self.configured.iter().chain(&self.recovered).collect();
        for member in self.members() {
            // A member's addresses are preferred in the order configured, advertised, external. Watch each up to the
            // first that works, so that a more preferred one is used once it responds.
            if !self.configured.iter().any(|address| self.reaches(address, member.id)) {
                wanted.push(&member.address);
                if !self.reaches(&member.address, member.id) {
                    wanted.push(&member.external_address);
                }
            }
        }
        let mut seen = BTreeSet::new();
        wanted.into_iter().filter(|it| !it.is_empty() && seen.insert(*it)).cloned().collect()
    }

    /// Returns whether the first registration attempt may begin. Joining a cluster is permanent, so a new datanode with
    /// several namenode addresses first finds out whether one of them belongs to a namenode group.
    pub(crate) fn is_ready(&self) -> bool {
        self.cluster.is_some()
            || self.group.is_some()
            || self.configured.len() == 1
            || self.unprobed.is_empty()
    }

    /// Returns the datanode's cluster or, before it has joined one, the cluster of the namenode group that it follows.
    pub(crate) fn expected_cluster(&self) -> Option<ClusterId> {
        self.cluster.or(self.group.as_ref().map(|group| group.cluster))
    }

    /// Returns the id of the namenode group that the datanode follows, or `None` with a standalone namenode.
    pub(crate) fn group_id(&self) -> Option<GroupId> {
        self.group.as_ref().map(|group| group.id)
    }

    /// Returns the namenode groups that a recovery or restore has replaced. Their leaders must refuse this datanode.
    pub(crate) fn retired_groups(&self) -> impl Iterator<Item = GroupId> {
        self.retired.iter().map(|(_, id)| *id)
    }

    /// Begins a registration attempt, and returns the address to register with.
    pub(crate) fn begin(&mut self) -> String {
        let (leadership, is_new) = (self.leadership(), self.has_new_leader());
        if is_new {
            self.redirects = 0;
        }
        let address = match (self.redirect.take(), &leadership) {
            (Some(redirect), _) if !is_new => redirect,
            (_, Some(leader)) if is_new || leader.confirmed => leader.address.clone(),
            _ => self.next_in_turn(),
        };
        self.tried = leadership.or(self.tried.take());
        let group = match self.live.get(&address) {
            Some(responder) => responder.group,
            None => self.member_at(&address).and(self.group_id()),
        };
        self.target = Some(Target { address: address.clone(), group, epoch: None });
        address
    }

    fn next_in_turn(&mut self) -> String {
        // Prefer addresses whose `Watch` stream is delivering membership views, because an attempt at a hung namenode
        // blocks until its timeout.
        let rank = |address: &String| match (&self.group, self.live.get(address)) {
            (None, _) => 0,
            (Some(group), Some(it)) if it.cluster == group.cluster => {
                u8::from(it.is_outdated || self.is_retired(it.group))
            }
            (Some(_), Some(_)) if self.cluster.is_none() => 2,
            (Some(_), _) => 1,
        };
        let mut candidates = self.watched();
        let best = candidates.iter().map(rank).min();
        candidates.retain(|address| Some(rank(address)) == best);
        let turn = self.turn;
        self.turn = turn.wrapping_add(1);
        candidates.swap_remove(turn % candidates.len())
    }

    /// Records that the registration succeeded, and that the datanode belongs to `cluster`.
    pub(crate) fn registered(&mut self, cluster: ClusterId, epoch: u64) {
        if self.expected_cluster().is_some_and(|expected| expected != cluster) {
            (self.group, self.recovered) = (None, None);
        }
        self.cluster = Some(cluster);
        self.retired.retain(|(of, _)| *of == cluster);
        if let Some(target) = &mut self.target {
            target.epoch = Some(epoch);
        }
        self.adopt_term();
    }

    /// If the current session is with the known leader, as their equal epochs show, records that leader as already
    /// tried. This covers a session that began before the leader's membership view arrived.
    fn adopt_term(&mut self) {
        let epoch = self.target.as_ref().and_then(|target| target.epoch);
        if let Some(leader) = self.leadership().filter(|leader| Some(leader.epoch) == epoch) {
            self.tried = Some(leader);
        }
    }

    /// Records the end of the attempt or session. Returns whether to follow `redirect` immediately, without a backoff
    /// pause.
    pub(crate) fn ended(&mut self, redirect: Option<&str>) -> bool {
        let asked = self.target.take().map(|target| target.address);
        let route = |address: &str| match self.member_at(address) {
            Some(member) => self.route(member),
            None => address.to_owned(),
        };
        let next = redirect.filter(|address| !address.is_empty()).map(route);
        self.redirect = next.filter(|next| Some(next) != asked.as_ref());
        if self.redirects == REDIRECTS_MAX {
            self.redirect = None;
        }
        self.redirects = if self.redirect.is_some() { self.redirects + 1 } else { 0 };
        self.redirect.is_some()
    }

    /// Returns the reason, if any, to abandon the current registration attempt, session or backoff pause.
    pub(crate) fn must_leave(&self) -> Option<Leave> {
        let session = self.target.as_ref().filter(|target| target.epoch.is_some());
        if session.is_some_and(|session| self.is_retired(session.group)) {
            return Some(Leave::Retired);
        }
        self.has_new_leader().then_some(Leave::NewLeader)
    }

    fn has_new_leader(&self) -> bool {
        let Some(leader) = self.leadership() else { return false };
        let tried = self.tried.as_ref().filter(|tried| tried.is_same_term(&leader));
        let became_reachable = leader.confirmed && tried.is_some_and(|tried| !tried.confirmed);
        let Some(target) = &self.target else { return tried.is_none() || became_reachable };
        let at_leader =
            target.address == leader.address || self.reaches(&target.address, leader.member);
        match (tried, target.epoch) {
            (Some(_), Some(_)) => false,
            (Some(_), None) => became_reachable && !at_leader,
            // A redirect can arrive before the new leader's membership view, so the session may already be with the new
            // leader.
            (None, Some(epoch)) => !at_leader || (leader.epoch != 0 && leader.epoch != epoch),
            (None, None) => !at_leader || self.tried.is_some(),
        }
    }

    fn leadership(&self) -> Option<Leadership> {
        let (address, member, term) = match &self.group {
            Some(group) => group.leader.as_ref().map(|it| (self.route(it), it.id, group.term))?,
            None => (self.recovered.clone()?, 0, 0),
        };
        let group = self.group_id();
        let own_view = self
            .live
            .get(&address)
            .filter(|it| it.leads && (it.group, it.id, it.term) == (group, member, term));
        let (confirmed, epoch) = (own_view.is_some(), own_view.map_or(0, |it| it.epoch));
        Some(Leadership { address, term, group, member, confirmed, epoch })
    }

    /// Returns the most preferred address at which `member` responds, or else its advertised address.
    fn route(&self, member: &Member) -> String {
        let mut known = self.configured.iter().chain([&member.address, &member.external_address]);
        known.find(|address| self.reaches(address, member.id)).unwrap_or(&member.address).clone()
    }

    fn reaches(&self, address: &str, member: u64) -> bool {
        let is_member = |it: &Responder| it.group.is_some() && it.group == self.group_id();
        self.live.get(address).is_some_and(|it| is_member(it) && it.id == member)
    }

    fn members(&self) -> impl Iterator<Item = &Member> {
        self.group.iter().flat_map(|group| group.members.iter().chain(&group.leader))
    }

    fn member_at(&self, address: &str) -> Option<&Member> {
        self.members().find(|it| it.address == address || it.external_address == address)
    }

    fn is_group_live(&self) -> bool {
        self.group.is_some() && self.live.values().any(|it| it.group == self.group_id())
    }

    fn is_retired(&self, group: Option<GroupId>) -> bool {
        self.retired_groups().any(|id| Some(id) == group)
    }
}

#[cfg(test)]
pub(crate) mod tests;
