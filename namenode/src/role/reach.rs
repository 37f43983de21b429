//! Collects which callers reach which members, for [`leader_choice`](crate::engine::leader_choice).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use doldam_proto::wire::RequestId;
use doldam_runtime::clock::{Clock, Uptime};
use parking_lot::{Mutex, MutexGuard};

use crate::engine::leader_choice::{CALLERS_MAX, Reports};

pub(crate) struct Reach {
    clock: Arc<dyn Clock>,
    reports: Mutex<Reports>,
    /// When each host last made a call, in milliseconds of uptime. Every call writes here, so there is no lock.
    served_ms: Box<[AtomicU64]>,
    /// The Hadoop calls that this follower has redirected, each with the term in which it did.
    redirected: Mutex<BTreeMap<(Bytes, u64), u64>>,
}

/// Returns the number of the host of `peer`, which is a `HOST:PORT`. Hosts rarely share a number.
fn host_number(peer: &str) -> u32 {
    let host = peer.rsplit_once(':').map_or(peer, |(host, _)| host);
    crc32c::crc32c(host.as_bytes()) % CALLERS_MAX as u32
}

impl Reach {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let served_ms = (0..CALLERS_MAX).map(|_| AtomicU64::new(0)).collect();
        Self { clock, reports: Mutex::default(), served_ms, redirected: Mutex::default() }
    }

    pub(crate) fn reports(&self) -> MutexGuard<'_, Reports> {
        self.reports.lock()
    }

    pub(crate) fn note_datanode(&self, datanode: u32, unreached: &[u64]) {
        self.reports().note_datanode(datanode, unreached, self.clock.now());
    }

    /// Records that the client at `peer` cannot reach the member `leader`.
    pub(crate) fn note_client(&self, peer: &str, leader: u64) {
        self.reports().note_host(host_number(peer), leader, self.clock.now());
    }

    /// Records that a Hadoop call is redirected to `leader`. Hadoop clients try the members in turn, so a call that
    /// returns within one `term` has failed at the leader. Returns whether that is the case.
    pub(crate) fn note_redirect(
        &self,
        peer: &str,
        call: &RequestId,
        term: u64,
        leader: u64,
    ) -> bool {
        let mut redirected = self.redirected.lock();
        if redirected.len() == CALLERS_MAX {
            redirected.clear();
        }
        let has_returned =
            redirected.insert((call.client_id.clone(), call.sequence), term) == Some(term);
        drop(redirected);
        if has_returned {
            self.note_client(peer, leader);
        }
        has_returned
    }

    /// Records that a call of the client at `peer` has reached this leader.
    pub(crate) fn note_served(&self, peer: &str) {
        let now_ms = self.clock.now().as_millis() as u64;
        self.served_ms[host_number(peer) as usize].store(now_ms, Ordering::Relaxed);
    }

    /// Returns the hosts that have made a call after `since`.
    pub(crate) fn served_since(&self, since: Uptime) -> BTreeSet<u32> {
        let is_recent = |at: &AtomicU64| u128::from(at.load(Ordering::Relaxed)) > since.as_millis();
        (0..).zip(&self.served_ms).filter(|(_, at)| is_recent(at)).map(|(host, _)| host).collect()
    }
}
