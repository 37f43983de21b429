//! Finds a new leader while a call is slow or is waiting to be retried.
//!
//! A frozen or partitioned leader does not close its connections, so it looks like a leader that is merely slow, which
//! must not be abandoned. A slow call therefore keeps running while the known namenodes are polled with `Members`
//! requests. All waiting calls share these polls.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::wire;
use doldam_runtime::tasks::spawn_detached;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::retry::Attempt;
use super::{Endpoint, Metadata, method, timed_out, within_deadline};

/// How long a first attempt may take before the namenodes are polled for a new leader.
pub(super) const LATE_AFTER: Duration = Duration::from_millis(300);
/// How often a waiting call polls the namenodes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time between two polls of one address, however many calls wait.
const POLL_GAP: Duration = Duration::from_millis(80);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

impl Metadata {
    /// Waits for `response` until the attempt times out or another namenode is confirmed as the leader.
    pub(super) async fn watched<A>(
        &self,
        attempt: &Attempt,
        mut response: Pin<&mut impl Future<Output = Result<A, Status>>>,
    ) -> Result<A, Status> {
        let delay = attempt.poll_after.map_or(attempt.within, |delay| delay.min(attempt.within));
        if let Ok(response) = timeout(delay, &mut response).await {
            return response;
        }
        let left = attempt.within.saturating_sub(delay);
        if left.is_zero() {
            return Err(timed_out(attempt.within));
        }
        // Boxed to keep the future of every call small.
        let search = Box::pin(timeout(left, self.other_leader(&attempt.endpoint.address)));
        tokio::select! {
            biased;
            response = response => response,
            found = search => Err(match found {
                Ok(leader) => Status::deadline_exceeded(format!("no response, and {leader} is now the leader")),
                Err(_elapsed) => timed_out(attempt.within),
            }),
        }
    }

    /// Polls until a leader is confirmed at an address other than `address`, and returns that address.
    pub(super) async fn other_leader(&self, address: &str) -> String {
        loop {
            let changed = pin!(self.endpoints.changed.notified());
            let leader = self.endpoints.read(|namenodes| namenodes.leader().map(str::to_owned));
            if let Some(leader) = leader.filter(|leader| leader != address) {
                return leader;
            }
            self.endpoints.candidates().into_iter().for_each(|endpoint| self.poll(endpoint));
            let _elapsed = timeout(POLL_INTERVAL, changed).await;
        }
    }

    /// Asks `endpoint` in the background for its membership view of the namenode group. Does nothing if such a request
    /// is in flight or was sent very recently.
    pub(super) fn poll(&self, endpoint: Arc<Endpoint>) {
        let now = Instant::now();
        let mut next_poll = endpoint.next_poll.lock();
        if next_poll.is_some_and(|next| now < next) {
            return;
        }
        *next_poll = Some(now + POLL_TIMEOUT);
        drop(next_poll);
        let metadata = self.clone();
        drop(spawn_detached("namenode poll", async move {
            let _recorded = metadata.request_view(&endpoint, POLL_TIMEOUT).await;
            *endpoint.next_poll.lock() = Some(now + POLL_GAP);
        }));
    }

    /// Asks `endpoint` for its membership view of the namenode group, and records it. Returns `None` if the namenode
    /// belongs to another cluster or group.
    pub(super) async fn request_view(
        &self,
        endpoint: &Endpoint,
        within: Duration,
    ) -> Result<Option<wire::GroupView>, Status> {
        let address = &endpoint.address;
        let request = self.signed(wire::MembersRequest {}, &self.new_trace());
        match within_deadline(within, method::MEMBERS.send(endpoint.channel(), request)).await {
            Ok(view) => {
                let view = view.into_inner();
                let valid = self.endpoints.without_invalid_addresses(view.clone());
                Ok(self.endpoints.update(|known| known.handle_view(address, valid)).then_some(view))
            }
            Err(status) => {
                if status.code() != Code::Unimplemented {
                    self.endpoints.update(|known| known.handle_failed_poll(address));
                }
                Err(status)
            }
        }
    }
}
