//! Assigns ids to this client's modifying requests, so that the namenode's retry cache applies each at most once.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use doldam_proto::id::ClientId;
use doldam_proto::wire;
use doldam_runtime::random::Random;
use parking_lot::{Mutex, MutexGuard};

/// Issues request ids, and tracks which requests still await a response.
pub(super) struct RequestIds {
    random: Arc<dyn Random>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    client: ClientId,
    /// The id of the OS process that generated the client id. A different process id means that the process has forked.
    process: u32,
    next: u64,
    waiting: BTreeSet<u64>,
    ignores_quotas: bool,
    fence: Option<Box<wire::LockFence>>,
}

impl RequestIds {
    pub(super) fn new(random: Arc<dyn Random>) -> Self {
        let (client, process) = (ClientId(random.next_id()), std::process::id());
        let state = State {
            client,
            process,
            next: 1,
            waiting: BTreeSet::new(),
            ignores_quotas: false,
            fence: None,
        };
        Self { random, state: Mutex::new(state) }
    }

    /// Returns the client id that these requests carry.
    pub(super) fn client(&self) -> ClientId {
        self.state().client
    }

    pub(super) fn ignore_quotas(&self) {
        self.state().ignores_quotas = true;
    }

    pub(super) fn set_fence(&self, fence: Option<wire::LockFence>) {
        self.state.lock().fence = fence.map(Box::new);
    }

    /// Issues a new request id. The request counts as pending until the guard is dropped.
    pub(super) fn begin(&self) -> RequestGuard<'_> {
        let mut state = self.state();
        let sequence = state.next;
        state.next += 1;
        state.waiting.insert(sequence);
        let answered_below = state.waiting.first().copied().unwrap_or(sequence);
        RequestGuard {
            ids: self,
            client: state.client,
            sequence,
            answered_below,
            ignores_quotas: state.ignores_quotas,
            fence: state.fence.clone(),
        }
    }

    /// Locks the state, first generating a new client id if the process has forked. With the parent's id, the namenode
    /// would mistake this process's requests for retries, and return the parent's stored outcomes.
    fn state(&self) -> MutexGuard<'_, State> {
        let (mut state, process) = (self.state.lock(), std::process::id());
        if state.process != process {
            (state.client, state.process) = (ClientId(self.random.next_id()), process);
            state.waiting.clear();
        }
        state
    }
}

impl fmt::Debug for RequestIds {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("RequestIds").field("state", &self.state).finish_non_exhaustive()
    }
}

/// A pending request. Dropping the guard allows the namenode to discard the request's stored outcome.
#[derive(Debug)]
pub(super) struct RequestGuard<'a> {
    ids: &'a RequestIds,
    client: ClientId,
    sequence: u64,
    answered_below: u64,
    ignores_quotas: bool,
    fence: Option<Box<wire::LockFence>>,
}

impl RequestGuard<'_> {
    /// Returns the request id, which is the same for every attempt.
    // This is an `Option` to match the field type in the request messages.
    #[expect(clippy::unnecessary_wraps, reason = "the shape of the field it fills")]
    pub(super) fn id(&self) -> Option<wire::RequestId> {
        Some(wire::RequestId {
            client_id: self.client.to_bytes(),
            sequence: self.sequence,
            answered_below: self.answered_below,
            ignores_quotas: self.ignores_quotas,
            fence: self.fence.clone(),
        })
    }
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.ids.state.lock().waiting.remove(&self.sequence);
    }
}

#[cfg(test)]
mod tests {
    use doldam_runtime::random::SeededRandom;

    use super::*;

    #[test]
    fn a_pending_request_is_never_marked_as_completed() {
        let ids = RequestIds::new(Arc::new(SeededRandom::new(1)));
        let numbers = |guard: &RequestGuard<'_>| {
            let id = guard.id().unwrap();
            (id.sequence, id.answered_below)
        };
        let first = ids.begin();
        let second = ids.begin();
        assert_eq!((numbers(&first), numbers(&second)), ((1, 1), (2, 1)));
        drop(second);
        assert_eq!(numbers(&ids.begin()), (3, 1));
        drop(first);
        let fourth = ids.begin();
        assert_eq!(numbers(&fourth), (4, 4));
        assert_eq!(numbers(&fourth), (4, 4), "a retry is the same request");
        assert_eq!(fourth.id().unwrap().client_id, ids.client().to_bytes());
    }

    #[test]
    fn a_client_that_finds_itself_in_another_process_takes_a_new_id() {
        let ids = RequestIds::new(Arc::new(SeededRandom::new(1)));
        let in_parent = ids.begin().id().unwrap().client_id;
        ids.state.lock().process += 1;
        let in_child = ids.begin().id().unwrap().client_id;
        assert_ne!(in_child, in_parent);
        assert_eq!(ids.client().to_bytes(), in_child);
    }
}
