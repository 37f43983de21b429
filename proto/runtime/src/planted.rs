//! Deliberate bugs, used to show that the simulator detects them.
//!
//! A bug can be enabled only with the `simulation` feature, and only on the simulator's thread. A release build rejects
//! that feature. Without it, every `is_planted` check is a constant `false` that the compiler removes.

#[cfg(all(feature = "simulation", not(debug_assertions)))]
compile_error!(
    "the feature `simulation` can plant bugs and must not be in a build without debug assertions"
);

/// A deliberate bug, which disables one safeguard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// A datanode acknowledges the end of a block before syncing it.
    AckBeforeSync,
    /// A datanode that is told to delete a replica ignores the generation stamp, and deletes whichever generation it
    /// has.
    ForgottenGeneration,
    /// At startup, a datanode deletes a replica whose file name suggests that it may be incomplete, without checking
    /// its contents.
    DeleteOnHint,
    /// A datanode occasionally omits an acknowledgement.
    DroppedAck,
    /// The namenode responds before its journal is synced.
    AnswerBeforeJournal,
    /// A leader responds before its Raft log entry is committed.
    AnswerBeforeCommit,
    /// A leader serves reads without confirming its leadership with a quorum.
    ReadWithoutQuorum,
    /// A leader registers datanodes and sends them commands without confirming its leadership.
    RegisterWithoutQuorum,
    /// A deposed leader keeps the changes that it applied but did not commit.
    KeepSpeculativeState,
    /// A leader writes uncommitted changes to a checkpoint.
    CheckpointUncommitted,
    /// A group member sends its Raft vote without storing it.
    VoteNotSynced,
}

impl Bug {
    /// All bugs that can be planted.
    pub const ALL: [Self; 11] = [
        Self::AckBeforeSync,
        Self::ForgottenGeneration,
        Self::DeleteOnHint,
        Self::DroppedAck,
        Self::AnswerBeforeJournal,
        Self::AnswerBeforeCommit,
        Self::ReadWithoutQuorum,
        Self::RegisterWithoutQuorum,
        Self::KeepSpeculativeState,
        Self::CheckpointUncommitted,
        Self::VoteNotSynced,
    ];
}

/// A safeguard that the simulator can turn off. It has the same purpose as [`Bug`], which cannot gain variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Safeguard {
    /// A datanode syncs an open block before it truncates the file.
    SyncBeforeTruncate,
    /// Lease recovery keeps only bytes that match the writer's hashes.
    WriterHashes,
    /// A replica that only a block report mentions is verified before it counts.
    VerifyUnlisted,
    /// The remaining replicas are verified before a good one is removed.
    VerifyRemaining,
    /// Reserved space is released when a file loses its lease.
    ReleaseWithLease,
    /// A copy or concatenation also uses datanodes that lack the source.
    ComposeElsewhere,
    /// A copy or concatenation waits for its slower datanodes.
    ComposeWaitsForAll,
    /// A lone namenode stops when it learns that a group has superseded it.
    StopWhenSuperseded,
    /// After a failover, writes wait only briefly for the last datanodes.
    ShortRejoinWait,
    /// A leader that is cut off from datanodes or clients hands over.
    HandOverWhenCutOff,
    /// Such a leader also counts the callers that a handover would lose.
    CountLostCallers,
    /// A datanode resolves the namenodes' names again if they seem wrong.
    ResolveAgain,
    /// A member shortens its log when its disk fills.
    LogYieldsSpace,
    /// A member repairs its damaged `VERSION` file.
    RepairIdentity,
    /// A member's health depends on its disk and on its links.
    MemberChecks,
    /// A block that a client sends to each datanode itself is flushed only as far as all of them have reported it.
    FanOutWaitsForAll,
    /// The namenode records the flushes that datanodes have deferred before it relies on a block's length.
    CatchUp,
    /// A datanode also records the hashes of an open block of one group, so that deferred flushes survive its restart.
    HashesOfShortBlocks,
    /// A datanode computes the right parity.
    RightParity,
    /// A second datanode checks the stored parity before replicas are deleted. Without it, the parity is also wrong.
    CheckParity,
    /// A stripe keeps its parity until its data blocks are replicated again.
    ParityUntilReplicated,
    /// The blocks of an offline datanode that a full repair queue has refused are found again.
    RescanAfterOverflow,
    /// Reports also count the blocks that a full repair queue has refused.
    CountOutsideQueue,
    /// A deleted open file that a snapshot contains gets lease recovery.
    RecoverDeletedFiles,
    /// A file that loses flushed bytes is also shortened in its snapshots.
    ShortenSnapshots,
    /// The first listed namenode creates a cluster only after the others have reported twice that they are empty.
    ConfirmEmptiness,
    /// By default, a write needs two datanodes.
    MinReplication,
    /// Until a restore is confirmed, the namenode refuses its own destructive commands.
    RefuseAfterRestore,
    /// Until a restore is confirmed, the last replicas of older blocks are kept.
    KeepAfterRestore,
    /// Lifecycle rules also measure ages by the namenode's running time.
    AgeByRunningTime,
    /// A tree is moved to where it expires only by a user who may delete it.
    CheckMovesToExpiry,
    /// The balancer and erasure coding leave the replicas alone that server-side copies share.
    LeaveShared,
    /// They also leave free space to clients. Without it, they ignore shared replicas too.
    RoomForClients,
    /// History keeps a deleted inode from garbage collection.
    RetireDeleted,
    /// History keeps the permissions that a directory had.
    RecordPermissions,
    /// A reader of history also needs the present permissions.
    CheckPresentPermissions,
    /// A locked S3 version cannot be deleted or moved.
    KeepLocked,
    /// A reader of a noncurrent S3 version needs the permissions that its directories had.
    CheckVersionGate,
    /// A datanode syncs the changed groups of a layered replica.
    SyncLayers,
    /// A client that has lost its locks cannot commit.
    FenceLocks,
    /// Writing to an encrypted file resumes with a new nonce.
    FreshNonce,
}

impl Safeguard {
    /// All safeguards that can be turned off.
    pub const ALL: &[Self] = &[
        Self::SyncBeforeTruncate,
        Self::WriterHashes,
        Self::VerifyUnlisted,
        Self::VerifyRemaining,
        Self::ReleaseWithLease,
        Self::ComposeElsewhere,
        Self::ComposeWaitsForAll,
        Self::StopWhenSuperseded,
        Self::ShortRejoinWait,
        Self::HandOverWhenCutOff,
        Self::CountLostCallers,
        Self::ResolveAgain,
        Self::LogYieldsSpace,
        Self::RepairIdentity,
        Self::MemberChecks,
        Self::FanOutWaitsForAll,
        Self::CatchUp,
        Self::HashesOfShortBlocks,
        Self::RightParity,
        Self::CheckParity,
        Self::ParityUntilReplicated,
        Self::RescanAfterOverflow,
        Self::CountOutsideQueue,
        Self::RecoverDeletedFiles,
        Self::ShortenSnapshots,
        Self::ConfirmEmptiness,
        Self::MinReplication,
        Self::RefuseAfterRestore,
        Self::KeepAfterRestore,
        Self::AgeByRunningTime,
        Self::CheckMovesToExpiry,
        Self::LeaveShared,
        Self::RoomForClients,
        Self::RetireDeleted,
        Self::RecordPermissions,
        Self::CheckPresentPermissions,
        Self::KeepLocked,
        Self::CheckVersionGate,
        Self::SyncLayers,
        Self::FenceLocks,
        Self::FreshNonce,
    ];
}

/// Returns whether `safeguard` is turned off, which it never is without the `simulation` feature.
#[cfg(not(feature = "simulation"))]
#[inline]
pub const fn is_off(_safeguard: Safeguard) -> bool {
    false
}

/// Returns whether `bug` is enabled, which it never is without the `simulation` feature.
#[cfg(not(feature = "simulation"))]
#[inline]
pub const fn is_planted(_bug: Bug) -> bool {
    false
}

#[cfg(feature = "simulation")]
pub use switch::{is_off, is_planted, plant, turn_off};

#[cfg(feature = "simulation")]
mod switch {
    use std::cell::Cell;

    use super::{Bug, Safeguard};

    thread_local! {
        static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
        static OFF: Cell<Option<Safeguard>> = const { Cell::new(None) };
    }

    /// Returns whether `safeguard` is turned off on this thread.
    pub fn is_off(safeguard: Safeguard) -> bool {
        OFF.get() == Some(safeguard)
    }

    /// Turns `safeguard` off on this thread. `None` turns it on again.
    pub fn turn_off(safeguard: Option<Safeguard>) {
        OFF.set(safeguard);
    }

    /// Returns whether `bug` is enabled on this thread.
    pub fn is_planted(bug: Bug) -> bool {
        PLANTED.get() == Some(bug)
    }

    /// Enables `bug` on this thread. `None` disables it again.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.set(bug);
    }
}
