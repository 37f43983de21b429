//! Derives each datanode's liveness from its registrations, heartbeats, closed streams and timeouts.
//!
//! A closed stream makes a node suspect (stale, in HDFS terms) immediately, so a killed process is noticed in
//! milliseconds. A node also becomes suspect after `suspect_after` without a heartbeat, and dead after `dead_after`,
//! whatever its previous state. Each registration admits exactly one heartbeat stream and closes the previous one.
//! [`admission`](super::admission) decides which process may register.

use std::time::Duration;

use doldam_proto::id::NodeId;

use super::node::{Liveness, Load, Node, NodeIdentity, Session, Stream};
use super::{Cluster, Uptime};

/// The heartbeat timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LivenessLimits {
    /// The time without a heartbeat after which a node is suspect.
    pub suspect_after: Duration,
    /// The time without a heartbeat after which a node is dead. It is longer than `suspect_after`.
    pub dead_after: Duration,
}

/// A change of a datanode's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transition {
    /// The node registered. Earlier commands to it are void, and its replicas must be confirmed by a block report.
    Registered(NodeId),
    /// The node became live, and can receive blocks and commands.
    Live(NodeId),
    /// The node became suspect: its stream closed or its heartbeats stopped.
    Suspect(NodeId),
    /// The node was declared dead, or its [reboot wait](super::reboot) has ended.
    Dead(NodeId),
    /// An administrator changed the node's admin state.
    ModeChanged(NodeId),
    /// The node's maintenance period expired, and it is back in service. The number is the period's wall-clock end time
    /// in milliseconds.
    MaintenanceOver(NodeId, u64),
    /// This session's stream must be closed, because it was superseded or its node is dead.
    CloseStream(NodeId, Session),
}

/// The error for a heartbeat on a stream that does not belong to the node's latest registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("datanode {0} must register before it sends heartbeats")]
pub struct NotRegistered(pub NodeId);

impl Cluster {
    /// Records a registration. The node is *joining* until its first heartbeat. Its replicas are unconfirmed until its
    /// block report is processed.
    pub fn register(
        &mut self,
        now: Uptime,
        identity: NodeIdentity,
        version: String,
    ) -> Vec<Transition> {
        self.sessions += 1;
        let id = identity.id;
        let mut transitions = Vec::new();
        let fresh = Node::awaited(identity.clone(), now);
        if self.standing(id) == Liveness::Awaited {
            self.last_returned = Some(now);
        }
        let has_moved = self.node(id).is_none_or(|it| it.forgotten || it.identity != identity);
        let node = self.nodes.entry(id).or_insert(fresh);
        if node.stream == Stream::Open {
            transitions.push(Transition::CloseStream(id, node.session));
        }
        if matches!(node.standing, Liveness::Dead | Liveness::Awaited) {
            node.revived_at = Some(now);
        }
        node.configured_rack.clone_from(&identity.rack);
        node.identity = identity;
        node.version = version;
        node.confirmed = false;
        node.forgotten = false;
        node.replaced_by = None;
        node.reboot_wait_end = None;
        node.heard_at = now;
        node.standing = Liveness::Joining;
        node.session = Session(self.sessions);
        node.stream = Stream::Admitted;
        self.summary.take();
        self.unify_racks();
        if has_moved {
            self.rebuild_index();
        }
        transitions.push(Transition::Registered(id));
        transitions
    }

    /// Opens a heartbeat stream when its first message arrives, and returns the session that the stream belongs to.
    ///
    /// # Errors
    /// Fails if the node has not registered since the namenode started, or has already opened a stream since it last
    /// registered.
    pub fn open_stream(&mut self, id: NodeId) -> Result<Session, NotRegistered> {
        let node = self.nodes.get_mut(&id).filter(|node| node.stream == Stream::Admitted);
        let node = node.ok_or(NotRegistered(id))?;
        node.stream = Stream::Open;
        Ok(node.session)
    }

    /// Records a heartbeat on the stream of `session`, which makes the node live.
    ///
    /// # Errors
    /// Fails if that is not the open stream of the node's latest registration.
    pub fn heartbeat(
        &mut self,
        now: Uptime,
        id: NodeId,
        session: Session,
        load: Load,
    ) -> Result<Option<Transition>, NotRegistered> {
        let node = self.nodes.get_mut(&id);
        let node = node.filter(|node| node.stream == Stream::Open && node.session == session);
        let node = node.ok_or(NotRegistered(id))?;
        if !node.standing.is_live() || node.written_off {
            self.summary.take();
        } else if let Some(summary) = self.summary.get_mut().filter(|_| node.is_taker()) {
            summary.yielding += usize::from(load.yields_to_clients);
            summary.yielding -= usize::from(node.load.yields_to_clients);
        }
        node.heard_at = now;
        node.load = load;
        node.shared_lists.expire(now);
        node.listed_replicas = None;
        node.lost_at = None;
        node.written_off = false;
        let before = std::mem::replace(&mut node.standing, Liveness::Live);
        Ok((before != Liveness::Live).then_some(Transition::Live(id)))
    }

    /// Adds a new replica to the used space that the node last reported, so that reports are current after a write.
    pub(crate) fn note_stored(&mut self, id: NodeId, bytes: u64) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.load.used = node.load.used.saturating_add(bytes);
        }
    }

    /// Records that the stream of `session` has ended, which makes the node suspect. Does nothing if the node has
    /// registered again since.
    pub fn stream_closed(
        &mut self,
        now: Uptime,
        id: NodeId,
        session: Session,
    ) -> Option<Transition> {
        let node = self.nodes.get_mut(&id).filter(|node| node.session == session)?;
        if node.stream == Stream::Open {
            node.stream = Stream::Closed;
        }
        self.summary.take();
        node.lose(now)
    }

    /// Records that the node's block report matches the metadata, and returns whether that is new. Does nothing while
    /// the node still has replicas to verify after a power failure.
    pub fn confirm(&mut self, id: NodeId) -> bool {
        let node = self.nodes.get_mut(&id).filter(|node| node.load.unverified == 0);
        node.is_some_and(|node| !std::mem::replace(&mut node.confirmed, true))
    }

    /// Applies the timeouts that are due at `now`: heartbeats, maintenance periods and remembered refusals.
    pub fn tick(&mut self, now: Uptime) -> Vec<Transition> {
        self.tick_having_read(now, now)
    }

    /// Like [`tick`](Self::tick), but heartbeats that arrived after `read_until` may still be unread.
    pub(crate) fn tick_having_read(&mut self, now: Uptime, read_until: Uptime) -> Vec<Transition> {
        let limits = self.limits;
        let mut transitions = Vec::new();
        for node in self.nodes.values_mut() {
            let silent = read_until.saturating_sub(node.heard_at);
            if silent >= limits.dead_after {
                node.die(now, &mut transitions);
            } else if silent >= limits.suspect_after && node.standing != Liveness::Awaited {
                transitions.extend(node.lose(now));
            }
        }
        self.update_reboot_waits(now, &mut transitions);
        self.review_delays(now);
        self.end_maintenances(now, &mut transitions);
        self.expire_refusals(now);
        if !transitions.is_empty() {
            self.summary.take();
        }
        debug_assert!(self.is_summary_current(), "a datanode changed, but the summary was kept");
        transitions
    }
}

impl Node {
    fn lose(&mut self, now: Uptime) -> Option<Transition> {
        if !self.is_connected() {
            return None;
        }
        self.standing = Liveness::Suspect;
        self.lost_at.get_or_insert(now);
        Some(Transition::Suspect(self.identity.id))
    }

    pub(super) fn die(&mut self, now: Uptime, transitions: &mut Vec<Transition>) {
        if self.standing == Liveness::Dead {
            return;
        }
        if self.stream == Stream::Open {
            transitions.push(Transition::CloseStream(self.identity.id, self.session));
        }
        self.stream = Stream::Closed;
        self.standing = Liveness::Dead;
        self.confirmed = false;
        self.lost_at.get_or_insert(now);
        transitions.push(Transition::Dead(self.identity.id));
    }
}

#[cfg(test)]
mod tests;
