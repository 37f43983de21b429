//! A member's view of the other members, and its links to them.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::group::MEMBERS_MAX;
use doldam_proto::wire::raft_message::Kind;
use doldam_proto::wire::{Membership, PeerBatch, PeerStatus, RaftMessage};
use doldam_runtime::clock::Uptime;
use doldam_runtime::limit::Limit;

use super::link::{Link, Linker};
use super::log::entry_bytes;
use crate::engine::membership::member;

/// A batch of messages ends when its entries reach this total size.
const BATCH_BYTES: Limit = Limit::new("namenode.member.batch_bytes", 1 << 20);

pub(super) struct Peer {
    pub(super) address: String,
    /// The last status that the peer sent.
    pub(super) status: PeerStatus,
    /// When the last message from the peer arrived, or when the peer became known.
    pub(super) heard_at: Uptime,
    pub(super) was_heard: bool,
    /// Since when this run of the peer has been heard without a long silence.
    pub(super) heard_since: Uptime,
    /// When a message last came from an earlier run of the peer, which shows that two processes run as this member.
    pub(super) doubled_at: Option<Uptime>,
    earlier_incarnation: Option<u64>,
    /// When the peer last responded to a heartbeat or append that this member sent as the leader. This shows that the
    /// connection works in both directions.
    pub(super) responded_at: Option<Uptime>,
    /// When the peer last sent a heartbeat or append as a leader, and the [`Link::breaks`] until then.
    led: Option<(Uptime, u64)>,
    /// The incarnation (which identifies one run of the peer) and the sequence number of the last message batch from
    /// the peer.
    last_batch: (u64, u64),
    pub(super) link: Link,
}

impl Peer {
    /// Returns when the peer last acted as a leader, unless it has closed or refused a connection since.
    pub(super) fn led_at(&self) -> Option<Uptime> {
        self.led.filter(|(_, breaks)| *breaks == self.link.breaks()).map(|(at, _)| at)
    }
}

pub(super) struct Peers {
    linker: Linker,
    known: BTreeMap<u64, Peer>,
    /// This member's newest status.
    status: PeerStatus,
    sequence: u64,
    /// A peer that sends nothing for longer than this is unreachable.
    pub(super) silence_max: Duration,
}

impl Peers {
    pub(super) const fn new(linker: Linker, status: PeerStatus, silence_max: Duration) -> Self {
        Self { linker, known: BTreeMap::new(), status, sequence: 0, silence_max }
    }

    pub(super) fn get(&self, id: u64) -> Option<&Peer> {
        self.known.get(&id)
    }

    pub(super) fn is_heard(&self, id: u64, now: Uptime, within: Duration) -> bool {
        self.get(id)
            .is_some_and(|peer| peer.was_heard && now.saturating_sub(peer.heard_at) <= within)
    }

    pub(super) fn has_responded_since(&self, id: u64, since: Uptime) -> bool {
        self.get(id).and_then(|peer| peer.responded_at).is_some_and(|at| at >= since)
    }

    /// Updates the connections to peers after a membership change. It keeps one to each member of `membership`, and to
    /// any other peer that knows a newer membership.
    pub(super) fn follow(&mut self, membership: &Membership, now: Uptime) {
        self.status.membership_version = membership.version;
        self.known.retain(|id, peer| {
            member(membership, *id).is_some() || peer.status.membership_version > membership.version
        });
        for member in &membership.members {
            self.add(member.id, &member.address, now);
        }
    }

    fn add(&mut self, id: u64, address: &str, now: Uptime) {
        if id == self.status.from || self.known.contains_key(&id) {
            return;
        }
        let link = self.linker.open(address.to_owned(), self.status_for(id, address));
        let (address, status) = (address.to_owned(), PeerStatus::default());
        let peer = Peer {
            address,
            status,
            heard_at: now,
            was_heard: false,
            heard_since: now,
            doubled_at: None,
            earlier_incarnation: None,
            responded_at: None,
            led: None,
            last_batch: (0, 0),
            link,
        };
        self.known.insert(id, peer);
    }

    fn status_for(&self, to: u64, address: &str) -> PeerStatus {
        PeerStatus { to, to_address: address.to_owned(), ..self.status.clone() }
    }

    /// Records a batch received from a peer, and returns its Raft messages. Returns no messages if a later batch has
    /// already arrived on another connection.
    pub(super) fn receive(
        &mut self,
        from: u64,
        incarnation: u64,
        batch: PeerBatch,
        now: Uptime,
    ) -> Vec<RaftMessage> {
        if let Some(status) = &batch.status
            && status.membership_version > self.status.membership_version
            && self.known.len() < 2 * MEMBERS_MAX
        {
            self.add(from, &status.address, now);
        }
        let Some(peer) = self.known.get_mut(&from) else { return Vec::new() };
        let is_other_run = incarnation != peer.last_batch.0;
        if is_other_run && peer.earlier_incarnation.replace(peer.last_batch.0) == Some(incarnation)
        {
            peer.doubled_at = Some(now);
        }
        if is_other_run || now.saturating_sub(peer.heard_at) > self.silence_max {
            peer.heard_since = now;
        }
        (peer.heard_at, peer.was_heard) = (now, true);
        if let Some(status) = batch.status {
            peer.status = status;
        }
        if !is_other_run && batch.sequence <= peer.last_batch.1 {
            return Vec::new();
        }
        peer.last_batch = (incarnation, batch.sequence);
        let has = |kinds: [Kind; 2]| batch.messages.iter().any(|it| kinds.contains(&it.kind()));
        if has([Kind::HeartbeatResponse, Kind::AppendResponse]) {
            peer.responded_at = Some(now);
        }
        if has([Kind::Heartbeat, Kind::Append]) {
            peer.led = Some((now, peer.link.breaks()));
        }
        batch.messages
    }

    /// Updates this member's status, and sends it to all peers.
    pub(super) fn announce(&mut self, update: impl FnOnce(&mut PeerStatus)) {
        update(&mut self.status);
        self.sequence += 1;
        for (id, peer) in &self.known {
            peer.link.send(self.sequence, Some(self.status_for(*id, &peer.address)), Vec::new());
        }
    }

    pub(super) fn send(&mut self, mut messages: Vec<(u64, RaftMessage)>) {
        while let Some(to) = messages.first().map(|(to, _)| *to) {
            let mut bytes = 0;
            let batch = messages.extract_if(.., |(receiver, message)| {
                let is_taken = *receiver == to && bytes < BATCH_BYTES.get();
                bytes += if is_taken { message.entries.iter().map(entry_bytes).sum() } else { 0 };
                is_taken
            });
            let batch = batch.map(|(_, message)| message).collect();
            self.sequence += 1;
            if let Some(peer) = self.known.get(&to) {
                peer.link.send(self.sequence, None, batch);
            }
        }
    }
}
