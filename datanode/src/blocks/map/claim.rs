//! Claims: the exclusive right to write, move or delete a replica.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::{ReplicaMap, State};
use crate::blocks::StoreError;
use crate::blocks::write::open::OpenFile;
use crate::engine::open_blocks::Claimed;
use crate::engine::replica::{Replica, ReplicaKey, ReplicaState};

/// The exclusive right to write or delete a replica. It is released on drop, which locks the map.
pub(crate) struct Claim {
    map: Arc<ReplicaMap>,
    key: ReplicaKey,
}

impl Claim {
    /// Creates the guard that releases the claim on `key` when dropped. The caller must already have marked the replica
    /// as claimed in the map.
    pub(in crate::blocks) fn held(map: &Arc<ReplicaMap>, key: ReplicaKey) -> Self {
        Self { map: Arc::clone(map), key }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.map.lock().open.release(self.key);
        self.map.released.notify_waiters();
    }
}

/// A claim on a block with a new generation stamp, held while the block is taken over.
pub(crate) struct TakeOver {
    pub(crate) key: ReplicaKey,
    pub(in crate::blocks) fenced: CancellationToken,
    pub(in crate::blocks) claim: Claim,
}

impl ReplicaMap {
    /// Claims the exclusive right to write the block `key` from its first byte, until the claim is dropped. Writers
    /// with older generation stamps are fenced.
    ///
    /// An existing replica that is corrupt or on a failed data directory does not prevent this. The new replica
    /// replaces it.
    ///
    /// # Errors
    ///
    /// Fails if the replica already exists or is being written, or if a newer generation stamp exists.
    pub(crate) fn claim_for_new_write(
        self: &Arc<Self>,
        key: ReplicaKey,
        fenced: &CancellationToken,
    ) -> Result<Claim, StoreError> {
        let mut state = self.lock();
        state.check_absent(key)?;
        let stored = state.inventory.newest(key.block);
        let claimed = state.open.claim_for_new_write(key, fenced.clone(), stored);
        claimed.map_err(|refusal| StoreError::refused(key, refusal))?;
        state.fence(key);
        drop(state);
        Ok(Claim::held(self, key))
    }

    /// Claims the exclusive right to receive the replica `key` through re-replication.
    ///
    /// # Errors
    ///
    /// Fails like `claim_for_new_write`, except that an abandoned open block does not prevent the claim.
    pub(crate) fn claim_copy(self: &Arc<Self>, key: ReplicaKey) -> Result<Claim, StoreError> {
        let mut state = self.lock();
        state.check_absent(key)?;
        let stored = state.inventory.newest(key.block);
        let claimed = state.open.claim(key, Claimed::Copy, stored);
        claimed.map_err(|refusal| StoreError::refused(key, refusal))?;
        drop(state);
        Ok(Claim::held(self, key))
    }

    /// Claims a block so that writing can resume with `key`'s generation stamp, and fences older writers.
    ///
    /// # Errors
    ///
    /// Fails if the replica already exists or is being written, or if a newer generation stamp exists.
    pub(crate) fn begin_take_over(
        self: &Arc<Self>,
        key: ReplicaKey,
    ) -> Result<TakeOver, StoreError> {
        let mut state = self.lock();
        state.check_absent(key)?;
        self.begin(key, &mut state)
    }

    /// Claims the replica `key`, although newer generation stamps exist.
    ///
    /// # Errors
    ///
    /// Fails if the replica already exists or is being written.
    pub(crate) fn claim_to_recreate(
        self: &Arc<Self>,
        key: ReplicaKey,
    ) -> Result<TakeOver, StoreError> {
        let mut state = self.lock();
        state.check_absent(key)?;
        state
            .open
            .take(key, Claimed::Taken)
            .map_err(|refusal| StoreError::refused(key, refusal))?;
        Ok(TakeOver { key, fenced: CancellationToken::new(), claim: Claim::held(self, key) })
    }

    /// Claims a block for lease recovery, and rejects older generation stamps from here on. A replica with this
    /// generation stamp may already exist.
    ///
    /// # Errors
    ///
    /// Fails if the block is already claimed, or a newer generation stamp exists.
    pub(crate) fn begin_recovery(
        self: &Arc<Self>,
        key: ReplicaKey,
    ) -> Result<TakeOver, StoreError> {
        self.begin(key, &mut self.lock())
    }

    fn begin(self: &Arc<Self>, key: ReplicaKey, state: &mut State) -> Result<TakeOver, StoreError> {
        let fenced = CancellationToken::new();
        let stored = state.inventory.newest(key.block);
        let claimed = state.open.claim(key, Claimed::Writer(fenced.clone()), stored);
        claimed.map_err(|refusal| StoreError::refused(key, refusal))?;
        state.fence(key);
        Ok(TakeOver { key, fenced, claim: Claim::held(self, key) })
    }

    /// Claims the open block `key`, and returns its file and the claim. The caller already holds a claim on `by`, so no
    /// new claim is returned if the two keys are equal.
    pub(crate) fn claim_open_file(
        self: &Arc<Self>,
        key: ReplicaKey,
        by: ReplicaKey,
    ) -> Result<(Arc<OpenFile>, Option<Claim>), StoreError> {
        let mut state = self.lock();
        let Some(file) = state.open.get(key).cloned() else {
            return Err(StoreError::NotFound { key });
        };
        if key == by {
            return Ok((file, None));
        }
        let taken = state.open.take(key, Claimed::Taken);
        taken.map_err(|refusal| StoreError::refused(key, refusal))?;
        Ok((file, Some(Claim::held(self, key))))
    }

    /// Claims `replica` if it is still in service, and nothing relies on its location.
    pub(in crate::blocks) fn claim_to_move(
        self: &Arc<Self>,
        key: ReplicaKey,
        replica: Replica,
    ) -> Option<Claim> {
        let mut state = self.lock();
        let is_taken = state.may_move(key, replica) && state.open.take(key, Claimed::Taken).is_ok();
        is_taken.then(|| Claim::held(self, key))
    }

    /// Claims a durable replica whose block is not in use. A new append waits for this claim before it links the file.
    pub(in crate::blocks) fn claim_to_trim(
        self: &Arc<Self>,
        key: ReplicaKey,
    ) -> Option<(Replica, Claim)> {
        let mut state = self.lock();
        let replica = state.inventory.get(key).filter(|held| held.state == ReplicaState::Final)?;
        let is_taken =
            !state.open.is_in_use(key.block) && state.open.take(key, Claimed::Taken).is_ok();
        is_taken.then(|| (replica, Claim::held(self, key)))
    }

    /// Claims and removes the open block `key`, if it exists beside a durable replica with the same generation stamp.
    pub(in crate::blocks) fn take_superseded(
        self: &Arc<Self>,
        key: ReplicaKey,
    ) -> Option<(Arc<OpenFile>, Claim)> {
        let mut state = self.lock();
        let file = state.open.get(key).filter(|_| state.is_durable(key)).cloned()?;
        state.open.take(key, Claimed::Taken).ok()?;
        state.open.remove(key);
        Some((file, Claim::held(self, key)))
    }

    /// Waits until all claims on `key`'s block with older generation stamps are released.
    ///
    /// # Errors
    ///
    /// Fails if such a claim is still held after `timeouts`.
    pub(crate) async fn wait_for_older_writers(
        &self,
        key: ReplicaKey,
        timeouts: Duration,
    ) -> Result<(), StoreError> {
        self.until(key, timeouts, |state| !state.open.is_claimed_below(key)).await
    }

    /// Cancels the writer of `key`, if there is one, and waits until it has released the block.
    ///
    /// # Errors
    ///
    /// Fails if the writer still holds the block after `timeouts`.
    pub(crate) async fn end_writer(
        &self,
        key: ReplicaKey,
        timeouts: Duration,
    ) -> Result<(), StoreError> {
        match self.lock().open.claimed(key) {
            Some(Claimed::Writer(fenced)) => fenced.cancel(),
            Some(Claimed::Copy | Claimed::Taken) | None => return Ok(()),
        }
        self.until(key, timeouts, |state| state.open.claimed(key).is_none()).await
    }

    async fn until(
        &self,
        key: ReplicaKey,
        timeouts: Duration,
        is_so: impl Fn(&State) -> bool,
    ) -> Result<(), StoreError> {
        let waiting = async {
            loop {
                let mut released = std::pin::pin!(self.released.notified());
                released.as_mut().enable(); // Register before checking, so that no release is missed.
                if is_so(&self.lock()) {
                    return;
                }
                released.await;
            }
        };
        let waited = tokio::time::timeout(timeouts, waiting).await;
        waited.map_err(|_elapsed| StoreError::BeingWritten { key })
    }
}
