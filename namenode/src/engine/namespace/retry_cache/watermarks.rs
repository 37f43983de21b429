//! Remembers each client's `answered_below` from its rejected requests. That is the sequence number below which the
//! client no longer waits for a response.
//!
//! A rejection is not journaled, so the metadata does not learn this number from it. Keeping the number here stops an
//! abandoned request from taking effect after a later one was rejected. It need not be durable, because requests in
//! flight to this process are lost when it exits.

use std::collections::{BTreeMap, VecDeque};

use doldam_proto::id::ClientId;
use doldam_proto::wire::{Command, RequestId};

use super::too_late;
use crate::engine::namespace::Applied;
use crate::engine::tables::Changes;

/// Maximum number of clients tracked. The client that was added first is evicted first.
const CLIENTS_MAX: usize = 65_536;

/// For each client, the sequence number below which its requests are stale, as learned from its rejected requests.
#[derive(Debug, Default)]
pub struct Watermarks {
    answered_below: BTreeMap<ClientId, u64>,
    clients: VecDeque<ClientId>,
}

impl Watermarks {
    /// Returns `applied`, the result of `command`, or a rejection if its client no longer waits for the request. Also
    /// records the `answered_below` of a rejected request.
    pub fn judge(&mut self, command: &Command, applied: Applied) -> Applied {
        let Some(id) = &command.request else { return applied };
        let Some(client) = ClientId::from_slice(&id.client_id) else { return applied };
        if applied.outcome.is_err() {
            self.note(client, id);
            return applied;
        }
        match self.answered_below.get(&client) {
            // Empty changes mean a retry of an applied request, whose stored outcome is returned.
            Some(floor) if id.sequence < *floor && !applied.changes.is_empty() => {
                Applied { outcome: Err(too_late(id.sequence, *floor)), changes: Changes::new() }
            }
            Some(_) | None => applied,
        }
    }

    fn note(&mut self, client: ClientId, id: &RequestId) {
        if id.answered_below > id.sequence {
            return; // The request was rejected because its `answered_below` is invalid.
        }
        if let Some(floor) = self.answered_below.get_mut(&client) {
            *floor = id.answered_below.max(*floor);
            return;
        }
        if self.clients.len() == CLIENTS_MAX
            && let Some(oldest) = self.clients.pop_front()
        {
            self.answered_below.remove(&oldest);
        }
        self.answered_below.insert(client, id.answered_below);
        self.clients.push_back(client);
    }
}
