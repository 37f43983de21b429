//! A namenode as a member of a group that replicates the metadata with Raft.
//!
//! One thread, the `runner`, owns the Raft state (`consensus`) and performs all writes to the metadata store. As the
//! leader, it applies each change immediately and responds once a quorum has the entry. As a follower, it applies only
//! committed entries. The Raft `log` is a journal whose records carry entries and votes. A member that lacks old
//! entries downloads a `snapshot` of the leader's store.
//!
//! The `lifecycle` module opens the member's directory, runs the runner, and reopens the directory after a snapshot
//! installation or a rebuild. Every step that replaces files is first recorded in the `VERSION` file (`identity`), so
//! that the step resumes after a crash.

mod consensus;
mod directory;
mod disk_check;
mod downloads;
mod identity;
pub(crate) mod inquiry;
mod join;
pub(crate) mod lifecycle;
mod link;
mod log;
mod log_index;
mod messages;
mod peers;
pub mod probe;
mod recovery;
mod replay;
mod runner;
mod salvage;
mod snapshot;
mod spares;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::group::MEMBERS_MAX;
use doldam_proto::wire::peer_ack::Verdict;
use doldam_proto::wire::{
    HandoverResponse, JoinRequest, LogPosition, Membership, PeerBatch, PeerStatus, ReadLogResponse,
};
use doldam_runtime::clock::Uptime;
use doldam_runtime::limit::Limit;
use doldam_runtime::tasks::with_causes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::warn;

pub(crate) use self::directory::{convert, remove_leftovers};
use self::downloads::Downloads;
pub(crate) use self::identity::{
    MemberIdentity, complete, correct_flipped_bit, read as read_identity,
};
pub use self::inquiry::{Presence, presence};
pub(crate) use self::join::{find_leader, running_leader, view_of};
pub use self::recovery::{MemberPosition, Recovered, recover};
pub(crate) use self::recovery::{confirm_recovery, inspect};
pub(crate) use self::salvage::has_lost_identity;
use crate::backup::BackupStream;
use crate::driver::TermParts;
use crate::engine::membership::{is_sole_voter, member, successor};
use crate::engine::records::meta;
use crate::engine::tables::StoreError;

/// Maximum number of inputs queued for the Raft runner thread. Further inputs wait in their network streams.
const INPUTS_MAX: Limit = Limit::new("namenode.member.inputs", 64);
const IGNORED_LOG_INTERVAL: Duration = Duration::from_mins(1);

type Reply<T> = oneshot::Sender<Result<T, FsError>>;

/// A message from another task to the runner thread.
enum Input {
    Batch {
        from: u64,
        incarnation: u64,
        batch: Box<PeerBatch>,
    },
    /// A peer says that this member no longer belongs to the group.
    Rejected(Verdict),
    Change(MembershipChange, Reply<Membership>),
    Handover(Option<u64>, Reply<HandoverResponse>),
    /// The member `id` requests the committed entries after the index `after`.
    ReadLog {
        id: u64,
        after: u64,
        reply: Reply<ReadLogResponse>,
    },
    /// A snapshot was downloaded. The runner replies on the channel if the snapshot is no longer needed. If it will
    /// install the snapshot, it drops the channel instead.
    Downloaded(LogPosition, oneshot::Sender<()>),
}

/// A change to the group's membership, requested by an administrator or by a joining namenode.
pub(crate) enum MembershipChange {
    Join(JoinRequest),
    Remove(u64),
}

/// The handle of a running member.
pub(crate) struct Member {
    pub(crate) identity: MemberIdentity,
    /// Cancelled when this member stops running, which includes stopping to reopen its directory.
    pub(crate) stopping: CancellationToken,
    /// The last membership that this member applied.
    membership: Mutex<Membership>,
    downloads: Mutex<Downloads>,
    /// When each ignored peer was last logged, by member id.
    ignored: Mutex<BTreeMap<u64, Uptime>>,
    inputs: mpsc::Sender<Input>,
    pub(crate) parts: TermParts,
}

impl Member {
    /// Sends `input` to the runner. Returns false if the runner has ended.
    async fn send(&self, input: Input) -> bool {
        let is_sent = self.inputs.send(input).await.is_ok();
        self.parts.wakeup.wake();
        is_sent
    }

    async fn request<T>(&self, input: impl FnOnce(Reply<T>) -> Input) -> Result<T, FsError> {
        let (reply, response) = oneshot::channel();
        self.send(input(reply)).await;
        response.await.unwrap_or(Err(FsError::AnswerLost))
    }

    /// Passes a batch of Raft messages to the runner thread. The sending peer must have been accepted by
    /// [`judge`](Self::judge). Returns false if the runner has ended.
    pub(crate) async fn deliver(&self, from: u64, incarnation: u64, batch: PeerBatch) -> bool {
        self.send(Input::Batch { from, incarnation, batch: Box::new(batch) }).await
    }

    /// Changes the membership, and returns the new one once it is committed.
    pub(crate) async fn change(&self, change: MembershipChange) -> Result<Membership, FsError> {
        self.request(|reply| Input::Change(change, reply)).await
    }

    /// Moves the leadership to the member `to`, or to the most up-to-date follower.
    pub(crate) async fn hand_over(&self, to: Option<u64>) -> Result<HandoverResponse, FsError> {
        self.request(|reply| Input::Handover(to, reply)).await
    }

    /// Exports the last checkpoint as a snapshot for member `id`. Returns `None` if that member joined after the
    /// checkpoint.
    ///
    /// This works without a quorum, because the group may have none until member `id` has caught up.
    pub(crate) fn checkpoint_for(&self, id: u64) -> Result<Option<BackupStream>, FsError> {
        let (tasks, is_damaged) = (self.parts.tasks.clone(), self.parts.store_damaged.clone());
        let failed = move |cause: StoreError| {
            is_damaged.fetch_or(cause.is_damage(), Ordering::AcqRel);
            tasks.fail("namenode", &with_causes(&cause));
            FsError::Internal { what: "the metadata store failed; see the log".to_owned() }
        };
        let state = self.parts.store.read().pin_checkpoint().map_err(&failed)?;
        let membership = meta::membership(&state).map_err(&failed)?.unwrap_or_default();
        if membership.group_id != self.identity.group.0[..] || member(&membership, id).is_none() {
            return Ok(None);
        }
        let now_ms = self.parts.seams.clock.wall_ms();
        BackupStream::of(state, self.identity.cluster, now_ms, Box::new(failed)).map(Some)
    }

    /// Keeps the entries after `index` for member `id`, which is downloading the metadata up to there.
    pub(crate) fn keep_log_for(&self, id: u64, index: u64) {
        self.downloads.lock().note_request(id, index, self.parts.seams.clock.now());
    }

    /// Records that member `id` is still receiving its snapshot.
    pub(crate) fn note_download(&self, id: u64) {
        self.downloads.lock().renew(id, self.parts.seams.clock.now());
    }

    /// Returns the next committed entries after the index `after` for member `id`, and keeps the later ones for it.
    pub(crate) async fn read_log(&self, id: u64, after: u64) -> Result<ReadLogResponse, FsError> {
        self.keep_log_for(id, after);
        self.request(|reply| Input::ReadLog { id, after, reply }).await
    }

    /// Logs that the peer with this `status` is ignored until it is upgraded. It reconnects many times a second.
    pub(crate) fn note_ignored(&self, status: &PeerStatus) {
        let now = self.parts.seams.clock.now();
        let mut ignored = self.ignored.lock();
        ignored.retain(|_, logged_at| now.saturating_sub(*logged_at) < IGNORED_LOG_INTERVAL);
        if ignored.len() < MEMBERS_MAX && !ignored.contains_key(&status.from) {
            ignored.insert(status.from, now);
            let PeerStatus { address, version, .. } = status;
            warn!(address, version, "ignoring a member whose release is too old; upgrade it");
        }
    }

    fn is_sole_voter(&self) -> bool {
        is_sole_voter(&self.membership.lock(), self.identity.id)
    }

    pub(crate) fn has_member(&self, id: u64) -> bool {
        member(&self.membership.lock(), id).is_some()
    }

    /// Decides whether the sender of `status` may exchange messages with this member.
    pub(crate) fn judge(&self, status: &PeerStatus) -> Verdict {
        let membership = self.membership.lock();
        if status.cluster_id != self.identity.cluster.0[..] {
            Verdict::Stranger
        } else if membership.retired_groups.contains(&status.group_id) {
            Verdict::Retired
        } else if status.group_id != membership.group_id
            || status.to != self.identity.id
            || [0, self.identity.id].contains(&status.from)
        {
            Verdict::Stranger
        } else if member(&membership, status.from).is_some()
            || status.membership_version >= membership.version
        {
            Verdict::Unspecified
        } else if member(&membership, successor(status.from)).is_some() {
            Verdict::Replaced
        } else {
            Verdict::Removed
        }
    }
}
