//! The connections to the known namenodes, kept in sync with the [`Namenodes`] that chooses among them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use doldam_proto::wire;
use doldam_runtime::Seams;
use doldam_runtime::grpc::{self, BadAddress, Channel};
use doldam_runtime::leader::NoNamenode;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::batch::Batches;
use crate::config::ClientConfig;
use crate::engine::leader_silence::LeaderSilence;
use crate::engine::namenodes::Namenodes;
use crate::error::ClientError;

/// One address of a namenode.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) address: String,
    channels: Vec<Channel>,
    turn: AtomicUsize,
    /// Whether a `Hello` handshake has confirmed this namenode as our leader. It is reset when the namenode fails or
    /// redirects a call.
    pub(super) greeted: AtomicBool,
    /// The epoch (the id of one leadership) from the last `Hello` handshake; 0 for a lone namenode.
    pub(super) epoch: AtomicU64,
    /// The version of the group's member list that this namenode last reported; 0 for a lone namenode.
    pub(super) membership: AtomicU64,
    /// The earliest time at which this endpoint may be polled again in the search for a leader.
    pub(super) next_poll: Mutex<Option<Instant>>,
    pub(super) batches: Batches,
}

impl Endpoint {
    pub(super) fn channel(&self) -> Channel {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        self.channels[turn % self.channels.len()].clone()
    }
}

/// The namenode to contact next.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) endpoint: Arc<Endpoint>,
    /// The number of known addresses.
    pub(super) addresses: usize,
    pub(super) is_group: bool,
}

/// All known namenodes.
#[derive(Debug)]
pub(super) struct Endpoints {
    seams: Seams,
    channels: usize,
    connect_timeout: Duration,
    state: Mutex<State>,
    /// Notified when a leader is confirmed or an address is learned.
    pub(super) changed: Notify,
    pub(super) silence: Mutex<LeaderSilence>,
    reconnected_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct State {
    namenodes: Namenodes,
    /// The endpoint of each address that `namenodes` knows.
    endpoints: BTreeMap<String, Arc<Endpoint>>,
}

impl Endpoints {
    pub(super) fn new(
        addresses: Vec<String>,
        config: &ClientConfig,
        seams: Seams,
    ) -> Result<Self, ClientError> {
        let invalid = |why: String| ClientError::InvalidOption { option: "namenode", why };
        let namenodes = Namenodes::new(addresses).ok_or_else(|| invalid(NoNamenode.to_string()))?;
        let endpoints = Self {
            seams,
            channels: config.metadata_channels,
            connect_timeout: config.attempt_timeout,
            state: Mutex::new(State { namenodes, endpoints: BTreeMap::new() }),
            changed: Notify::new(),
            silence: Mutex::default(),
            reconnected_at: Mutex::default(),
        };
        endpoints
            .add_missing(&mut endpoints.state.lock())
            .map_err(|bad| invalid(bad.to_string()))?;
        Ok(endpoints)
    }

    pub(super) fn route(&self) -> Route {
        let State { namenodes, endpoints } = &*self.state.lock();
        let endpoint = Arc::clone(&endpoints[namenodes.current()]);
        Route { endpoint, addresses: endpoints.len(), is_group: namenodes.view().is_some() }
    }

    /// Returns the endpoints to poll when looking for the leader.
    pub(super) fn candidates(&self) -> Vec<Arc<Endpoint>> {
        let State { namenodes, endpoints } = &*self.state.lock();
        namenodes.candidates().map(|address| Arc::clone(&endpoints[address])).collect()
    }

    /// Makes all endpoints resolve their names again, unless they did so within the last `interval`. A connection that
    /// was opened while DNS was wrong would otherwise hide the leader for as long as it lasts.
    pub(super) fn reconnect(&self, interval: Duration) {
        let mut last = self.reconnected_at.lock();
        if last.is_none_or(|last| last.elapsed() >= interval) {
            *last = Some(Instant::now());
            let state = self.state.lock();
            state.endpoints.values().flat_map(|it| &it.channels).for_each(Channel::disconnect);
        }
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Namenodes) -> T) -> T {
        read(&self.state.lock().namenodes)
    }

    /// Runs `event` on the known namenodes, then updates the endpoints to match. If `event` records a membership view
    /// of the namenode group, pass that view through [`without_invalid_addresses`](Self::without_invalid_addresses)
    /// first.
    pub(super) fn update<T>(&self, event: impl FnOnce(&mut Namenodes) -> T) -> T {
        let mut state = self.state.lock();
        let leader = state.namenodes.leader().map(str::to_owned);
        let result = event(&mut state.namenodes);
        let has_learned = self.add_missing(&mut state).unwrap_or(true);
        let State { namenodes, endpoints } = &mut *state;
        endpoints.retain(|address, _| namenodes.addresses().any(|known| known == address));
        if has_learned || namenodes.leader() != leader.as_deref() {
            self.changed.notify_waiters();
        }
        result
    }

    /// Clears each member address in the membership view `view` that is not a valid endpoint address.
    pub(super) fn without_invalid_addresses(&self, mut view: wire::GroupView) -> wire::GroupView {
        for member in &mut view.members {
            for address in [&mut member.address, &mut member.external_address] {
                if self.channel(address).is_err() {
                    address.clear();
                }
            }
        }
        view
    }

    /// Creates an endpoint, without connecting, for each address that lacks one. Returns whether any was added.
    fn add_missing(&self, state: &mut State) -> Result<bool, BadAddress> {
        let before = state.endpoints.len();
        for address in state.namenodes.addresses() {
            if state.endpoints.contains_key(address) {
                continue;
            }
            let channels = (0..self.channels).map(|_| self.channel(address));
            let endpoint = Endpoint {
                address: address.to_owned(),
                channels: channels.collect::<Result<_, _>>()?,
                turn: AtomicUsize::new(0),
                greeted: AtomicBool::new(false),
                epoch: AtomicU64::new(0),
                membership: AtomicU64::new(0),
                next_poll: Mutex::new(None),
                batches: Batches::default(),
            };
            state.endpoints.insert(address.to_owned(), Arc::new(endpoint));
        }
        Ok(state.endpoints.len() > before)
    }

    fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        grpc::channel(Arc::clone(&self.seams.net), address, self.connect_timeout)
    }
}
