//! Finds a new leader while a call is slow or is waiting to be retried.
//!
//! A frozen or partitioned leader does not close its connections, so it looks like a leader that is merely slow, which
//! must not be abandoned. A slow call therefore keeps running while the known namenodes are polled with `Members`
//! requests. All waiting calls share these polls. If only the leader does not respond to them, the polls say so, and
//! the group may hand over.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::id::ClusterId;
use doldam_proto::wire;
use doldam_runtime::planted::{Safeguard, is_off};
use doldam_runtime::tasks::spawn_detached;
use futures::future::{join, join_all};
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::retry::Attempt;
use super::{Endpoint, Metadata, method, timed_out, within_deadline};
use crate::engine::namenodes::{leader_of, supersedes};

/// How long a first attempt may take before the namenodes are polled for a new leader.
pub(super) const LATE_AFTER: Duration = Duration::from_millis(300);
/// How often a waiting call polls the namenodes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time between two polls of one address, however many calls wait.
const POLL_GAP: Duration = Duration::from_millis(80);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the other addresses may take to show that a lone namenode is superseded.
const SURVEY_TIMEOUT: Duration = Duration::from_millis(500);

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
        let leader = self.endpoints.read(|known| Some(leader_of(known.view()?)?.id));
        let unreached = self.endpoints.silence.lock().poll(leader, self.seams.clock.now());
        drop(spawn_detached("namenode poll", async move {
            let _recorded = metadata.request_view(&endpoint, unreached, POLL_TIMEOUT).await;
            *endpoint.next_poll.lock() = Some(now + POLL_GAP);
        }));
    }

    /// Asks `endpoint` for its view, and tells it of the leader that is `unreached`, if any.
    pub(super) async fn fetch_view(
        &self,
        endpoint: &Endpoint,
        unreached: Option<u64>,
        within: Duration,
    ) -> Result<wire::GroupView, Status> {
        let request = wire::MembersRequest {
            unreached: unreached.into_iter().collect(),
            ..Default::default()
        };
        let request = self.signed(request, &self.new_trace());
        let view = within_deadline(within, method::MEMBERS.send(endpoint.channel(), request)).await;
        Ok(view?.into_inner())
    }

    /// Returns whether the lone namenode of `cluster` at `endpoint` is superseded by a group that the client knows, or
    /// finds at its other addresses. That namenode stops by itself if the group reaches it, but the group may not.
    pub(super) async fn is_superseded(&self, endpoint: &Endpoint, cluster: ClusterId) -> bool {
        if is_off(Safeguard::StopWhenSuperseded) {
            return false;
        }
        let mut others = self.endpoints.candidates();
        others.retain(|other| other.address != endpoint.address);
        let others = join_all(others.iter().map(|it| self.fetch_view(it, None, SURVEY_TIMEOUT)));
        let (lone, others) = join(self.fetch_view(endpoint, None, SURVEY_TIMEOUT), others).await;
        let unknown = |_| wire::GroupView { cluster_id: cluster.to_bytes(), ..Default::default() };
        let lone = lone.unwrap_or_else(unknown);
        let known = self.endpoints.read(|it| it.view().cloned());
        let mut groups = others.into_iter().flatten().chain(known);
        groups.any(|group| supersedes(&group, &lone, &endpoint.address))
    }

    /// Like [`fetch_view`](Self::fetch_view), but records the view. Returns `None` if the namenode belongs to another
    /// cluster or group.
    pub(super) async fn request_view(
        &self,
        endpoint: &Endpoint,
        unreached: Option<u64>,
        within: Duration,
    ) -> Result<Option<wire::GroupView>, Status> {
        let address = &endpoint.address;
        match self.fetch_view(endpoint, unreached, within).await {
            Ok(view) => {
                self.endpoints.silence.lock().responded(view.responder_id, self.seams.clock.now());
                let valid = self.endpoints.without_invalid_addresses(view.clone());
                Ok(self.endpoints.update(|known| known.handle_view(address, valid)).then_some(view))
            }
            Err(status) => {
                self.endpoints.update(|known| known.handle_failed_poll(address));
                Err(status)
            }
        }
    }
}
