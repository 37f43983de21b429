//! Remembers each client's sequence floor from its rejected requests.
//!
//! A rejection is not journaled, so the state does not learn the floor that the request carried. Keeping it here stops
//! an abandoned request from taking effect after a later one was rejected. It need not be durable: requests in flight
//! to this process end with it.

use std::collections::{BTreeMap, VecDeque};

use doldam_proto::id::ClientId;
use doldam_proto::wire::{Command, RequestId};

use super::too_late;
use crate::engine::namespace::Applied;
use crate::engine::tables::Changes;

/// Most clients remembered; the one whose first refusal is the oldest goes first.
const CLIENTS_MAX: usize = 65_536;

/// See the module.
#[derive(Debug, Default)]
pub struct Watermarks {
    answered_below: BTreeMap<ClientId, u64>,
    clients: VecDeque<ClientId>,
}

impl Watermarks {
    /// What `command`, decided as `applied`, comes to: a refusal if it is one that its client no longer waits for.
    pub fn judge(&mut self, command: &Command, applied: Applied) -> Applied {
        let Some(id) = &command.request else { return applied };
        let Some(client) = ClientId::from_slice(&id.client_id) else { return applied };
        if applied.outcome.is_err() {
            self.note(client, id);
            return applied;
        }
        match self.answered_below.get(&client) {
            // Without changes it was applied before, and this is its answer once more.
            Some(floor) if id.sequence < *floor && !applied.changes.is_empty() => {
                Applied { outcome: Err(too_late(id.sequence, *floor)), changes: Changes::new() }
            }
            Some(_) | None => applied,
        }
    }

    fn note(&mut self, client: ClientId, id: &RequestId) {
        if id.answered_below > id.sequence {
            return; // It was refused for that.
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
