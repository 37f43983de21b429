//! Chooses the namenode to contact, from the configured addresses and the membership views (lists of group members)
//! that namenodes report.
//!
//! A member may have several addresses: its own, an external one, and a configured spelling. Only some of them may be
//! reachable from this client, so the address in a redirect is merely a guess. An address is *confirmed* once the
//! namenode that responds there says that it is the leader, and no newer term is known. A call that is waiting on one
//! address switches to another only if that other address is confirmed.

use bytes::Bytes;
use doldam_proto::group::{MEMBERS_MAX, RETIRED_GROUPS_MAX};
use doldam_proto::id::ClusterId;
use doldam_proto::wire::{GroupView, Member, MemberRole};

#[cfg(test)]
mod tests;

/// How many times one member must report that it knows no leader, while no leader responds, before the client concludes
/// that there is no quorum.
const LEADERLESS_REPORTS: u8 = 2;

/// The known namenodes of one cluster.
#[derive(Debug)]
pub(crate) struct Namenodes {
    /// The configured namenode addresses, followed by those learned from namenodes. Never empty.
    known: Vec<Known>,
    current: usize,
    is_confirmed: bool,
    /// The cluster id, set by the first `Hello` handshake.
    cluster: Option<ClusterId>,
    /// The newest membership view of the namenode group; `None` for a lone namenode.
    view: Option<GroupView>,
    retired: Vec<Bytes>,
}

#[derive(Debug)]
struct Known {
    address: String,
    is_configured: bool,
    /// The id of the member that has responded at this address since the last failure; 0 for a lone namenode.
    responder: Option<u64>,
    leaderless_reports: u8,
}

/// Why a namenode must not be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Foreign {
    /// The namenode does not belong to the cluster `ours`.
    Cluster { ours: ClusterId },
    /// The namenode belongs to a namenode group that a recovery or a restore from backup has since replaced.
    RetiredGroup,
    /// The namenode runs alone, although it belongs to a group: on an old copy of its directory, or on an empty one.
    Superseded,
}

impl Known {
    fn new(address: String, is_configured: bool) -> Self {
        Self { address, is_configured, responder: None, leaderless_reports: 0 }
    }
}

/// Returns the leader according to the membership view `view`.
pub(crate) fn leader_of(view: &GroupView) -> Option<&Member> {
    view.members.iter().find(|member| member.role() == MemberRole::Leader)
}

/// Returns the member whose address or external address is `address`.
pub(crate) fn member_at<'a>(view: &'a GroupView, address: &str) -> Option<&'a Member> {
    view.members.iter().find(|member| addresses_of(member).any(|known| known == address))
}

/// Returns whether `group` shows that the lone namenode at `address`, whose own view is `lone`, must not be used.
pub(crate) fn supersedes(group: &GroupView, lone: &GroupView, address: &str) -> bool {
    if group.group_id.is_empty() || !lone.group_id.is_empty() {
        false
    } else if group.cluster_id == lone.cluster_id {
        !lone.retired_groups.contains(&group.group_id)
    } else {
        member_at(group, address).is_some()
    }
}

fn addresses_of(member: &Member) -> impl Iterator<Item = &str> {
    [&*member.address, &*member.external_address].into_iter().filter(|text| !text.is_empty())
}

impl Namenodes {
    /// Starts with the first address in `configured`. Returns `None` if the list is empty.
    pub(crate) fn new(configured: Vec<String>) -> Option<Self> {
        let known: Vec<Known> = configured.into_iter().map(|text| Known::new(text, true)).collect();
        let cluster = None;
        let view = None;
        let retired = Vec::new();
        (!known.is_empty()).then_some(Self {
            known,
            current: 0,
            is_confirmed: false,
            cluster,
            view,
            retired,
        })
    }

    /// Returns the address to contact next.
    pub(crate) fn current(&self) -> &str {
        &self.known[self.current].address
    }

    /// Returns the leader's address, if the namenode there has confirmed that it leads. That address is then also the
    /// one to contact next.
    pub(crate) fn leader(&self) -> Option<&str> {
        self.is_confirmed.then(|| self.current())
    }

    pub(crate) fn addresses(&self) -> impl ExactSizeIterator<Item = &str> {
        self.known.iter().map(|known| known.address.as_str())
    }

    /// Returns the namenode addresses to poll when looking for the leader. An untested address is skipped if its member
    /// already responds at another address.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = &str> {
        let is_redundant = |known: &Known| {
            let member = self.view.as_ref().and_then(|view| member_at(view, &known.address));
            !known.is_configured
                && known.responder.is_none()
                && member.is_some_and(|member| self.responding(member.id).is_some())
        };
        self.known.iter().filter(move |known| !is_redundant(known)).map(|known| &*known.address)
    }

    pub(crate) fn is_configured(&self, address: &str) -> bool {
        self.position(address).is_some_and(|index| self.known[index].is_configured)
    }

    /// Returns the newest membership view of the namenode group, or `None` if no group is known.
    pub(crate) fn view(&self) -> Option<&GroupView> {
        self.view.as_ref()
    }

    /// Returns the address of a member that has reported a lack of quorum since a leader last responded.
    pub(crate) fn leaderless(&self) -> Option<&str> {
        let found = self.known.iter().find(|known| known.leaderless_reports >= LEADERLESS_REPORTS);
        found.map(|known| known.address.as_str())
    }

    /// Records that `address` accepted a `Hello` handshake, which only a leader does. `view` is the membership view in
    /// its response, and is `None` for a lone namenode.
    pub(crate) fn handle_greeting(
        &mut self,
        address: &str,
        cluster: ClusterId,
        view: Option<GroupView>,
    ) -> Result<(), Foreign> {
        // An address learned from a membership view must belong to that view's cluster, even before the first handshake
        // has set the cluster id.
        let named_by = self.view.as_ref().filter(|_| !self.is_configured(address));
        let ours = self.cluster.or_else(|| ClusterId::from_slice(&named_by?.cluster_id));
        if let Some(ours) = ours.filter(|ours| *ours != cluster) {
            return Err(Foreign::Cluster { ours });
        }
        let view = view.filter(|view| !view.group_id.is_empty());
        if view.as_ref().is_some_and(|view| self.retired.contains(&view.group_id)) {
            return Err(Foreign::RetiredGroup);
        }
        self.cluster = Some(cluster);
        let responder = view.as_ref().map_or(0, |view| view.responder_id);
        let is_outdated = view.as_ref().is_some_and(|view| self.knows_newer_term(view));
        if let Some(index) = self.position(address) {
            self.known[index].responder = Some(responder);
            if !is_outdated {
                self.confirm(index);
            }
        }
        match view {
            Some(view) => {
                self.retire(&view);
                self.adopt(view);
            }
            None => self.set_view(None),
        }
        Ok(())
    }

    /// Records the membership view that `address` returned for a `Members` request. Returns whether that namenode
    /// belongs to our cluster and namenode group.
    pub(crate) fn handle_view(&mut self, address: &str, view: GroupView) -> bool {
        let is_ours = self.accept(&view);
        let Some(index) = self.position(address) else { return false };
        let known = &mut self.known[index];
        if !is_ours {
            (known.responder, known.leaderless_reports) = (None, 0);
            self.is_confirmed &= index != self.current;
            return false;
        }
        let leader = leader_of(&view).map(|leader| leader.id);
        known.responder = Some(view.responder_id);
        known.leaderless_reports =
            if leader.is_some() { 0 } else { known.leaderless_reports.saturating_add(1) };
        let leads = leader == Some(view.responder_id) && !self.knows_newer_term(&view);
        if leads {
            // If the leader also responds at the address in use, keep that address.
            let stays = self.known[self.current].responder == leader;
            self.confirm(if stays { self.current } else { index });
        } else if index == self.current
            || self.view.as_ref().is_some_and(|old| old.term < view.term)
        {
            self.is_confirmed = false;
        }
        if !view.group_id.is_empty() {
            self.adopt(view);
        }
        true
    }

    /// Follows a redirect from the namenode at `asked` to the address `leader`, which is empty if that namenode knows
    /// no leader. Returns whether the next address to contact is likely to be the leader's. An address that is neither
    /// configured nor a known member's is never contacted.
    pub(crate) fn handle_redirect(&mut self, asked: &str, leader: &str) -> bool {
        if let Some(index) = self.position(asked) {
            self.known[index].leaderless_reports =
                if leader.is_empty() { LEADERLESS_REPORTS } else { 0 };
        }
        if asked != self.current() {
            return true;
        }
        let member = self.view.as_ref().and_then(|view| member_at(view, leader));
        let working = member.and_then(|member| self.responding(member.id));
        let guess = member.filter(|_| self.uses_external_addresses());
        let guess = guess.and_then(|member| self.position(&member.external_address));
        let target = working.or(guess).or_else(|| self.position(leader));
        self.current = target.unwrap_or((self.current + 1) % self.known.len());
        self.is_confirmed = false;
        target.is_some()
    }

    /// Records that the namenode at `asked` is busy or stopping. Returns true if the client should wait for it, which
    /// is the case if it leads a namenode group. Otherwise the client moves on to the next address.
    pub(crate) fn handle_busy(&mut self, asked: &str) -> bool {
        let stays = self.view.is_some() && self.leader() == Some(asked);
        if !stays {
            self.leave(asked);
        }
        stays
    }

    /// Records that a call to `asked` failed without a usable response.
    pub(crate) fn handle_failure(&mut self, asked: &str) {
        self.handle_failed_poll(asked);
        self.leave(asked);
    }

    /// Records that the namenode at `asked` did not respond to a `Members` request.
    pub(crate) fn handle_failed_poll(&mut self, asked: &str) {
        // For a lone namenode, keep the record that it responded here, so that the client does not switch from a slow
        // namenode to a copy of it.
        if let Some(index) = self.position(asked).filter(|_| self.view.is_some()) {
            self.known[index].responder = None;
        }
    }

    /// Advances from `asked` to the next address, unless a concurrent call has already done so.
    fn leave(&mut self, asked: &str) {
        if asked == self.current() {
            self.current = (self.current + 1) % self.known.len();
            self.is_confirmed = false;
        }
    }

    fn confirm(&mut self, index: usize) {
        (self.current, self.is_confirmed) = (index, true);
        self.known.iter_mut().for_each(|known| known.leaderless_reports = 0);
    }

    /// Returns whether the membership view `view` belongs to our cluster and its current namenode group. Also forgets
    /// any group that `view` lists as retired (replaced by a recovery or restore).
    fn accept(&mut self, view: &GroupView) -> bool {
        let ours = self.cluster.or_else(|| ClusterId::from_slice(&self.view.as_ref()?.cluster_id));
        let cluster = ClusterId::from_slice(&view.cluster_id);
        if cluster.is_none() || (ours.is_some() && ours != cluster) {
            return false;
        }
        if self.retired.contains(&view.group_id) {
            return false;
        }
        self.retire(view);
        self.view.as_ref().is_none_or(|known| known.group_id == view.group_id)
    }

    fn retire(&mut self, view: &GroupView) {
        for group in view.retired_groups.iter().take(RETIRED_GROUPS_MAX) {
            if !group.is_empty() && !self.retired.contains(group) {
                self.retired.push(group.clone());
            }
        }
        self.retired.drain(..self.retired.len().saturating_sub(RETIRED_GROUPS_MAX));
        // Forget a retired group's membership view, but keep its addresses until the next view or handshake. The group
        // that replaced it may be at one of them.
        self.view.take_if(|known| self.retired.contains(&known.group_id));
    }

    fn knows_newer_term(&self, view: &GroupView) -> bool {
        self.view
            .as_ref()
            .is_some_and(|known| known.group_id == view.group_id && known.term > view.term)
    }

    fn adopt(&mut self, mut view: GroupView) {
        let is_older = self.view.as_ref().is_some_and(|known| {
            known.group_id == view.group_id
                && (known.term, known.version) > (view.term, view.version)
        });
        if !is_older {
            view.members.truncate(MEMBERS_MAX);
            self.set_view(Some(view));
        }
    }

    /// Replaces the membership view. Drops every known address that is not configured, listed in the new view, or
    /// confirmed as the leader's.
    fn set_view(&mut self, view: Option<GroupView>) {
        let (current, is_confirmed) = (self.current().to_owned(), self.is_confirmed);
        self.known.retain(|known| {
            known.is_configured
                || (is_confirmed && known.address == current)
                || view.as_ref().is_some_and(|view| member_at(view, &known.address).is_some())
        });
        for address in view.iter().flat_map(|view| &view.members).flat_map(addresses_of) {
            if self.position(address).is_none() {
                self.known.push(Known::new(address.to_owned(), false));
            }
        }
        self.current = self.position(&current).unwrap_or(0);
        self.view = view;
    }

    fn position(&self, address: &str) -> Option<usize> {
        self.known.iter().position(|known| known.address == address)
    }

    /// Returns the index of an address at which `member` responds, preferring the current one.
    fn responding(&self, member: u64) -> Option<usize> {
        let mut indexes = std::iter::once(self.current).chain(0..self.known.len());
        indexes.find(|index| self.known[*index].responder == Some(member))
    }

    /// Returns whether this client seems to be outside the members' network, because no member has responded at its
    /// internal address.
    fn uses_external_addresses(&self) -> bool {
        !self.view.iter().flat_map(|view| &view.members).any(|member| {
            self.position(&member.address).is_some_and(|at| self.known[at].responder.is_some())
        })
    }
}
