//! Passes the histories that members and datanodes present to a lone namenode, which a group may have superseded.

use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use doldam_proto::group::{MEMBERS_MAX, merge_retired};
use doldam_proto::wire::GroupHistory;
use doldam_runtime::limit::Limit;
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::config::address;
use crate::engine::succession::Witness;

const SIGHTINGS_MAX: Limit = Limit::new("namenode.sightings", 64);

/// The history that a member or a datanode has presented.
pub(crate) struct Sighting {
    pub(crate) history: GroupHistory,
    pub(crate) witness: Witness,
    /// Dropped once the sighting has been judged.
    _judged: Option<oneshot::Sender<()>>,
}

/// The queues from the RPC port to a lone namenode's `Succession`.
pub(crate) struct Sightings {
    sender: mpsc::Sender<Sighting>,
    /// Notices have their own queue, so that forged ones cannot displace the sightings of authenticated servers.
    notices: mpsc::Sender<Sighting>,
    pub(crate) receivers: Mutex<[mpsc::Receiver<Sighting>; 2]>,
    /// Whether this restored namenode must stay alone until a datanode has named the group that it replaces.
    pub(crate) awaits_datanode: AtomicBool,
}

impl Default for Sightings {
    fn default() -> Self {
        let (sender, sighted) = mpsc::channel(SIGHTINGS_MAX.get());
        let (notices, noticed) = mpsc::channel(1);
        let receivers = Mutex::new([sighted, noticed]);
        Self { sender, notices, receivers, awaits_datanode: AtomicBool::new(false) }
    }
}

impl Sighting {
    fn new(history: &GroupHistory, witness: Witness, judged: Option<oneshot::Sender<()>>) -> Self {
        let id = |id: &Bytes| if id.len() == 16 { id.clone() } else { Bytes::new() };
        let addresses = history.addresses.iter().filter(|it| address::is_connectable(it));
        let history = GroupHistory {
            cluster_id: id(&history.cluster_id),
            group_id: id(&history.group_id),
            version: history.version,
            retired_groups: merge_retired(&history.retired_groups),
            addresses: addresses.take(MEMBERS_MAX).cloned().collect(),
        };
        Self { history, witness, _judged: judged }
    }
}

impl Sightings {
    /// Queues `history` if it names a group. It is dropped if the queue is full, because witnesses return.
    pub(crate) fn note(&self, history: &GroupHistory, witness: Witness) {
        if history.groups().next().is_some() {
            let queue = if witness == Witness::Unverified { &self.notices } else { &self.sender };
            _ = queue.try_send(Sighting::new(history, witness, None));
        }
    }

    /// Empties the queues, and returns the histories from datanodes. Unlike a member, a datanode that stays connected
    /// does not present its history again.
    pub(crate) async fn drain(&self) -> Vec<GroupHistory> {
        let mut histories = Vec::new();
        for receiver in &mut *self.receivers.lock().await {
            while let Ok(sighting) = receiver.try_recv() {
                if sighting.witness == Witness::Watching {
                    histories.push(sighting.history);
                }
            }
        }
        histories
    }

    /// Waits until the history of a registering datanode has been judged. The caller must stop waiting when this
    /// namenode stops serving alone.
    pub(crate) async fn judge_registration(&self, history: &GroupHistory) {
        let (judged, wait) = oneshot::channel();
        _ = self.sender.send(Sighting::new(history, Witness::Registering, Some(judged))).await;
        _ = wait.await; // The sender is only ever dropped.
    }
}
