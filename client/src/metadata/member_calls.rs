//! The calls that show and change the group of namenodes.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::wire;
use doldam_runtime::telemetry::TraceId;
use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};

use super::retry::Retry;
use super::{Endpoint, Metadata, method};
use crate::engine::namenodes::{leader_of, member_at};
use crate::error::{ClientError, NamenodeFailure};

/// How long to wait for the leader's member list once another member has responded.
const LEADER_WAIT: Duration = Duration::from_secs(1);
/// The pause before retrying when no namenode responded.
const SURVEY_PAUSE: Duration = Duration::from_millis(200);

impl Metadata {
    /// Returns the leader's membership view of the namenode group. If no leader responds, returns the newest view of
    /// any member.
    pub(crate) fn members(
        &self,
        within: Duration,
    ) -> BoxFuture<'_, Result<wire::GroupView, ClientError>> {
        Box::pin(async move {
            let (started, mut causes) = (Instant::now(), BTreeMap::new());
            loop {
                let left = within.saturating_sub(started.elapsed());
                if let Some(view) = self.survey(left, &mut causes).await {
                    return Ok(view);
                }
                if let Some(refusal) = causes.values().find(|it| it.code() == Code::Unauthenticated)
                {
                    return Err(ClientError::unauthenticated(refusal));
                }
                let lacks_call = |(_, status): &(_, &Status)| status.code() == Code::Unimplemented;
                if let Some((address, _)) = causes.iter().find(lacks_call) {
                    return Err(FsError::needs_upgrade(format!("the namenode at {address}")).into());
                }
                if started.elapsed() + SURVEY_PAUSE >= within {
                    let tried = causes
                        .into_iter()
                        .map(|(address, status)| NamenodeFailure::of(&address, &status));
                    let (tried, waited) = (tried.collect(), started.elapsed());
                    return Err(ClientError::Unreachable { operation: "members", tried, waited });
                }
                sleep(SURVEY_PAUSE).await;
            }
        })
    }

    /// Asks each configured address for its view, whichever cluster it belongs to. Omits those that do not respond.
    pub(crate) async fn all_views(&self, within: Duration) -> Vec<(String, wire::GroupView)> {
        let views = self.endpoints.candidates().into_iter().map(|endpoint| async move {
            let view = self.fetch_view(&endpoint, None, within).await.ok()?;
            Some((endpoint.address.clone(), view))
        });
        join_all(views).await.into_iter().flatten().collect()
    }

    /// Asks each namenode once for its membership view, including namenodes that are first learned from those views.
    async fn survey(
        &self,
        within: Duration,
        causes: &mut BTreeMap<String, Status>,
    ) -> Option<wire::GroupView> {
        let (mut asked, mut requests) = (Vec::new(), FuturesUnordered::new());
        let mut newest: Option<(wire::GroupView, Instant)> = None;
        loop {
            for endpoint in self.endpoints.candidates() {
                if !asked.contains(&endpoint.address) {
                    asked.push(endpoint.address.clone());
                    requests.push(async move { (self.view_of(&endpoint, within).await, endpoint) });
                }
            }
            let response = match &newest {
                Some((_, until)) => timeout_at(*until, requests.next()).await.ok().flatten(),
                None => requests.next().await,
            };
            let Some((response, endpoint)) = response else { return newest.map(|(view, _)| view) };
            let view = match response {
                Ok(view) => view,
                Err(status) => {
                    causes.insert(endpoint.address.clone(), status);
                    continue;
                }
            };
            let (known, until) = newest.unzip();
            let leads = leader_of(&view).is_some_and(|leader| leader.id == view.responder_id);
            let known = known.filter(|known| known.group_id == view.group_id);
            if leads && known.as_ref().is_none_or(|known| known.term <= view.term) {
                return Some(view);
            }
            let known =
                known.filter(|known| (known.term, known.version) >= (view.term, view.version));
            let until = until.unwrap_or_else(|| Instant::now() + LEADER_WAIT.min(within));
            newest = Some((known.unwrap_or(view), until));
        }
    }

    /// Returns one namenode's membership view of its group.
    async fn view_of(
        &self,
        endpoint: &Arc<Endpoint>,
        within: Duration,
    ) -> Result<wire::GroupView, Status> {
        self.request_view(endpoint, None, within).await?.ok_or_else(|| {
            Status::unavailable("it is starting, or belongs to another cluster or a retired group")
        })
    }

    /// Moves the leadership to `to`, or to any follower if that is empty.
    pub(crate) fn handover<'a>(
        &'a self,
        to: &'a str,
    ) -> BoxFuture<'a, Result<wire::HandoverResponse, ClientError>> {
        Box::pin(async move {
            let trace = self.new_trace();
            let mut retry = Retry::for_change(self, "handover", self.timeouts());
            // Once an attempt ends with an unknown outcome, this is the address of the leader that received it.
            let mut former: Option<String> = None;
            loop {
                let attempt = self.next_attempt(&mut retry, &trace).await?;
                let leader =
                    self.endpoints.read(|known| Some(leader_of(known.view()?)?.address.clone()));
                // If an earlier attempt has already moved the leadership, name the new leader as the target, so that
                // the retry does not move it again.
                let moved =
                    leader.clone().filter(|new| former.as_ref().is_some_and(|old| old != new));
                let to = moved.filter(|_| to.is_empty()).unwrap_or_else(|| to.to_owned());
                let request = self.addressed(wire::HandoverRequest { to }, &attempt, &trace);
                let response = pin!(method::HANDOVER.send(attempt.endpoint.channel(), request));
                if let Some(response) = self.finish(&mut retry, &attempt, response).await? {
                    let from = former.unwrap_or(response.from);
                    return Ok(wire::HandoverResponse { from, to: response.to });
                }
                former = former.or(leader.filter(|_| retry.is_outcome_unknown()));
            }
        })
    }

    pub(crate) async fn remove_member(
        &self,
        address: &str,
    ) -> Result<wire::RemoveMemberResponse, ClientError> {
        let trace = self.new_trace();
        let before = self.confirmed_view(&trace).await?;
        let mut retry = Retry::for_change(self, "remove member", self.timeouts());
        // An internal address takes precedence over another member's external one, as on the leader.
        let member = before.members.iter().find(|member| member.address == address);
        let member = member.or_else(|| member_at(&before, address));
        let member_id = member.map_or(0, |member| member.id);
        let request = wire::RemoveMemberRequest { address: address.to_owned(), member_id };
        let error = match self.call(&mut retry, &trace, &method::REMOVE_MEMBER, request).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        // This request has no id, so the retry cache does not cover it. After a lost response, an "unknown address"
        // error may mean that the earlier attempt removed the member.
        let is_unknown = matches!(error.refusal(), Some(FsError::InvalidArgument { .. }));
        let member = member.filter(|_| is_unknown && retry.is_outcome_unknown());
        let Some(member) = member else { return Err(error) };
        let after = self.confirmed_view(&trace).await.map_err(|_| FsError::AnswerLost)?;
        let remains = |other: &wire::Member| other.id == member.id;
        if after.group_id != before.group_id || after.members.iter().any(remains) {
            return Err(error);
        }
        let voters = after.members.iter().filter(|other| other.role() != wire::MemberRole::Learner);
        Ok(wire::RemoveMemberResponse {
            address: member.address.clone(),
            voters: voters.count() as u32,
        })
    }

    /// Repeats the handshake with the leader, and returns its membership view, which a quorum has confirmed. The view
    /// is empty for a lone namenode.
    fn confirmed_view<'a>(
        &'a self,
        trace: &'a TraceId,
    ) -> BoxFuture<'a, Result<wire::GroupView, ClientError>> {
        Box::pin(async move {
            let retry = Retry::new(self, "remove member", self.timeouts());
            Ok(self.greet_leader(retry, trace).await?.1.group.unwrap_or_default())
        })
    }
}
