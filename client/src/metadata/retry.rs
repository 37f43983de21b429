//! The retry policy for namenode calls: when to retry, at which namenode, and when to stop.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_runtime::clock::Uptime;
use doldam_runtime::retry::Backoff;
use doldam_runtime::security::BadCertificate;
use tonic::{Code, Status};

use super::failover::LATE_AFTER;
use super::{Endpoint, Metadata, Timeouts};
use crate::error::{ClientError, NamenodeFailure};

const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The maximum retry pause when the namenodes are known to form a group, or one has redirected the call.
const GROUP_PAUSE_MAX: Duration = Duration::from_millis(150);
/// The number of redirects that are followed without a pause, in addition to one attempt per address.
const EXTRA_REDIRECTS: usize = 2;
/// A call that is still redirected after this long resolves the namenodes' names again.
const RESOLVE_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// One attempt of a namenode call.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) within: Duration,
    /// When to start looking for another leader; `None` if there is no other namenode.
    pub(super) poll_after: Option<Duration>,
    pub(super) is_first: bool,
}

/// When the next attempt starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pace {
    /// Immediately, unless every address has been tried since the last pause.
    Rotate,
    /// Immediately, unless the redirects form a loop.
    Follow,
    /// After a pause.
    Wait,
}

/// The classification of a failed attempt.
#[derive(Debug)]
enum Verdict {
    /// A permanent error. A retry would fail in the same way.
    Final(ClientError),
    /// Retry at the namenode `leader`.
    Redirect { leader: String, refusal: FsError },
    /// The namenode is reachable but temporarily cannot serve the request.
    Later(FsError),
    /// The namenode was not reached, or the outcome of the call is unknown.
    Lost { failure: Failure, cause: String },
}

fn judge(address: &str, status: &Status) -> Verdict {
    let lost = |failure| Verdict::Lost { failure, cause: cause_of(status) };
    if status.code() == Code::Unauthenticated {
        return Verdict::Final(ClientError::unauthenticated(status));
    }
    match FsError::from_status(status) {
        Some(FsError::NotLeader { leader }) => {
            Verdict::Redirect { leader: leader.clone(), refusal: FsError::NotLeader { leader } }
        }
        Some(refusal @ (FsError::Unavailable { .. } | FsError::NoDatanodes { .. })) => {
            Verdict::Later(refusal)
        }
        Some(FsError::AnswerLost) => lost(Failure::Unanswered),
        Some(refusal) => Verdict::Final(refusal.into()),
        None => match status.code() {
            _ if BadCertificate::is_cause_of(status) => lost(Failure::BadCertificate),
            Code::DeadlineExceeded => lost(Failure::Silent),
            Code::Unavailable
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
            | Code::Aborted
            | Code::DataLoss => lost(Failure::Lost),
            Code::Unimplemented => {
                Verdict::Final(FsError::needs_upgrade(format!("the namenode at {address}")).into())
            }
            code => Verdict::Final(ClientError::BadAnswer {
                peer: format!("the namenode at {address}"),
                what: format!("{code:?}: {}", status.message()),
            }),
        },
    }
}

/// Returns the innermost cause of `status`, which is the most useful: "connection refused" rather than "transport
/// error".
pub(crate) fn cause_of(status: &Status) -> String {
    let mut cause = std::error::Error::source(status);
    let mut innermost = None;
    while let Some(error) = cause {
        innermost = Some(error.to_string());
        cause = error.source();
    }
    innermost.unwrap_or_else(|| status.message().to_owned())
}

/// The ways in which a retryable attempt can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    /// The namenode refused the request.
    Refused,
    /// The namenode accepted the request, but stopped serving before it could report the outcome.
    Unanswered,
    /// The connection could not be opened, or was lost.
    Lost,
    /// The attempt timed out.
    Silent,
    /// The namenode refused the request, because its group has no leader.
    NoQuorum,
    /// This client rejected the namenode's certificate.
    BadCertificate,
}

/// The failed attempts at one namenode.
#[derive(Debug)]
struct Tried {
    address: String,
    /// The most recent cause of each kind of failure, in order of occurrence. All kinds are kept, because the last
    /// attempt often fails only for lack of time, and an attempt before a refusal may have left the outcome unknown.
    causes: Vec<(Failure, String)>,
}

impl From<Tried> for NamenodeFailure {
    fn from(tried: Tried) -> Self {
        let (failures, causes): (Vec<_>, Vec<_>) = tried.causes.into_iter().unzip();
        Self {
            address: tried.address,
            cause: causes.join(", then "),
            lacks_quorum: failures.contains(&Failure::NoQuorum),
            has_bad_certificate: failures.contains(&Failure::BadCertificate),
        }
    }
}

/// The retry state of one namenode call.
pub(super) struct Retry<'a> {
    metadata: &'a Metadata,
    operation: &'static str,
    timeouts: Timeouts,
    /// A fixed timeout for each attempt. With `None`, the timeout is derived from the time that the call has left.
    attempt_timeout: Option<Duration>,
    started: Uptime,
    backoff: Backoff,
    group_backoff: Backoff,
    tries: usize,
    tries_since_pause: usize,
    pace: Pace,
    /// The endpoint of the last failed attempt.
    last: Option<Arc<Endpoint>>,
    was_redirected: bool,
    /// The error of a namenode that was skipped because it belongs to another cluster or group.
    foreign: Option<ClientError>,
    tried: Vec<Tried>,
    /// The refusal of the last attempt, if that attempt got a response.
    refusal: Option<FsError>,
    /// Whether the call modifies state on the namenode.
    is_change: bool,
    /// Whether the outcome is unknown: an attempt may have applied the change, and no later response says whether it
    /// did.
    is_outcome_unknown: bool,
}

impl<'a> Retry<'a> {
    pub(super) fn new(metadata: &'a Metadata, operation: &'static str, timeouts: Timeouts) -> Self {
        Self {
            metadata,
            operation,
            timeouts,
            attempt_timeout: None,
            started: metadata.seams.clock.now(),
            backoff: Backoff::new(PAUSE_FIRST, PAUSE_MAX),
            group_backoff: Backoff::new(PAUSE_FIRST, GROUP_PAUSE_MAX),
            tries: 0,
            tries_since_pause: 0,
            pace: Pace::Rotate,
            last: None,
            was_redirected: false,
            foreign: None,
            tried: Vec::new(),
            refusal: None,
            is_change: false,
            is_outcome_unknown: false,
        }
    }

    /// Creates the retry state of a modifying call, where an attempt without a response may still have been applied.
    pub(super) fn for_change(
        metadata: &'a Metadata,
        operation: &'static str,
        timeouts: Timeouts,
    ) -> Self {
        Self { is_change: true, ..Self::new(metadata, operation, timeouts) }
    }

    /// Lets each attempt run for `timeout`, even beyond the timeout of the whole call.
    pub(super) fn fix_attempt_timeout(&mut self, timeout: Duration) {
        self.attempt_timeout = Some(timeout);
    }

    /// Returns the namenode and timeout for the next attempt. Pauses first if all namenodes have been tried since the
    /// last pause.
    ///
    /// # Errors
    /// Fails with the outcome of the earlier attempts once the total timeout has expired.
    pub(super) async fn next(&mut self) -> Result<Attempt, ClientError> {
        if let Some(last) = self.last.take() {
            // Boxed to keep the future of every call small.
            Box::pin(self.pause(&last.address)).await?;
        }
        let left = self.timeouts.total.saturating_sub(self.waited());
        if left.is_zero() {
            return Err(self.final_error());
        }
        let route = self.metadata.endpoints.route();
        // Divide the remaining time among the untried addresses, so that an unresponsive namenode leaves time for the
        // others. A namenode group does not need this, because polling finds its leader.
        let untried =
            if route.is_group { 1 } else { route.addresses.saturating_sub(self.tries).max(1) };
        let share = (left / untried as u32).min(self.metadata.config.attempt_timeout);
        let within = self.attempt_timeout.unwrap_or(share);
        let delay = if self.tries == 0 { LATE_AFTER } else { Duration::ZERO };
        let poll_after = (route.addresses > 1 || self.was_redirected).then_some(delay);
        self.tries += 1;
        self.tries_since_pause += 1;
        Ok(Attempt { endpoint: route.endpoint, within, poll_after, is_first: self.tries == 1 })
    }

    /// Pauses after a failed attempt at the address `failed`, if a pause is due. The pause ends early if the leader is
    /// found at another address.
    async fn pause(&mut self, failed: &str) -> Result<(), ClientError> {
        let route = self.metadata.endpoints.route();
        let tries_max = match self.pace {
            Pace::Rotate => route.addresses,
            Pace::Follow => route.addresses + EXTRA_REDIRECTS,
            Pace::Wait => 0,
        };
        if self.tries_since_pause < tries_max {
            return Ok(());
        }
        self.tries_since_pause = 0;
        let is_group = route.is_group || self.was_redirected;
        let backoff = if is_group { &mut self.group_backoff } else { &mut self.backoff };
        let pause = backoff.next_pause(&*self.metadata.seams.random);
        if pause >= self.timeouts.total.saturating_sub(self.waited()) {
            return Err(self.final_error());
        }
        if is_group {
            let _elapsed = tokio::time::timeout(pause, self.metadata.other_leader(failed)).await;
        } else {
            tokio::time::sleep(pause).await;
        }
        Ok(())
    }

    /// Returns whether the outcome is unknown, because an attempt without a response may have applied the change.
    pub(super) fn is_outcome_unknown(&self) -> bool {
        self.is_outcome_unknown
    }

    /// Records a failed attempt.
    ///
    /// # Errors
    /// Fails if the error is permanent, so that a retry is useless.
    pub(super) fn failed(
        &mut self,
        endpoint: &Arc<Endpoint>,
        status: &Status,
    ) -> Result<(), ClientError> {
        let verdict = judge(&endpoint.address, status);
        match &verdict {
            Verdict::Lost { .. } => self.is_outcome_unknown = self.is_change,
            // Callers act on `NoDatanodes`, so treat it as definite even after a lost response. That is safe: a block
            // that the lost attempt allocated is invisible to readers.
            Verdict::Later(FsError::NoDatanodes { .. }) => self.is_outcome_unknown = false,
            Verdict::Later(_) | Verdict::Redirect { .. } | Verdict::Final(_) => {}
        }
        self.handle(endpoint, verdict)
    }

    /// Records an attempt that failed in the `Hello` handshake, before the request itself was sent.
    ///
    /// # Errors
    /// Fails if the error is permanent, so that a retry is useless.
    pub(super) fn greeting_failed(
        &mut self,
        endpoint: &Arc<Endpoint>,
        status: &Status,
    ) -> Result<(), ClientError> {
        match judge(&endpoint.address, status) {
            Verdict::Final(error) if self.may_skip(endpoint, &error) => {
                self.metadata.endpoints.update(|known| known.handle_failure(&endpoint.address));
                self.note(&endpoint.address, Failure::Refused, error.to_string());
                (self.pace, self.last) = (Pace::Rotate, Some(Arc::clone(endpoint)));
                self.foreign = Some(error);
                Ok(())
            }
            // A refused handshake says nothing about a request that was sent earlier, so its outcome stays unknown.
            Verdict::Final(error) if self.is_outcome_unknown => {
                self.note(&endpoint.address, Failure::Refused, error.to_string());
                Err(self.final_error())
            }
            verdict => self.handle(endpoint, verdict),
        }
    }

    /// Returns whether to try other addresses after `endpoint` refused the handshake. That is right if it belongs to
    /// another cluster, or if its address was learned rather than configured, because any server may be listening
    /// there.
    fn may_skip(&self, endpoint: &Endpoint, error: &ClientError) -> bool {
        let is_foreign = matches!(error.refusal(), Some(FsError::WrongCluster { .. }));
        self.metadata.endpoints.read(|known| {
            known.addresses().len() > 1 && (is_foreign || !known.is_configured(&endpoint.address))
        })
    }

    fn handle(&mut self, endpoint: &Arc<Endpoint>, verdict: Verdict) -> Result<(), ClientError> {
        let (address, endpoints) = (&endpoint.address, &self.metadata.endpoints);
        (self.pace, self.last) = (Pace::Rotate, Some(Arc::clone(endpoint)));
        match verdict {
            Verdict::Final(error) => return Err(error),
            Verdict::Redirect { leader, refusal } => {
                endpoint.greeted.store(false, Ordering::Release);
                if endpoints.update(|known| known.handle_redirect(address, &leader)) {
                    self.pace = Pace::Follow;
                }
                if self.waited() >= RESOLVE_AGAIN_AFTER {
                    endpoints.reconnect(RESOLVE_AGAIN_AFTER);
                }
                self.was_redirected = true;
                let failure = if leader.is_empty() { Failure::NoQuorum } else { Failure::Refused };
                self.note(address, failure, refusal.to_string());
                self.refusal = Some(refusal);
            }
            Verdict::Later(refusal) => {
                let placement = matches!(refusal, FsError::NoDatanodes { .. });
                if placement && self.waited() >= self.timeouts.placement {
                    return Err(refusal.into());
                }
                if placement || endpoints.update(|known| known.handle_busy(address)) {
                    self.pace = Pace::Wait;
                }
                self.note(address, Failure::Refused, refusal.to_string());
                self.refusal = Some(refusal);
            }
            Verdict::Lost { failure, cause } => self.lose(endpoint, failure, cause),
        }
        Ok(())
    }

    /// Records an attempt without a response. The outcome is then unknown, so any earlier refusal is discarded.
    fn lose(&mut self, endpoint: &Endpoint, failure: Failure, cause: String) {
        let address = &endpoint.address;
        tracing::debug!(namenode = %address, operation = self.operation, %cause, "lost");
        endpoint.greeted.store(false, Ordering::Release);
        self.metadata.endpoints.update(|known| known.handle_failure(address));
        self.note(address, failure, cause);
        self.refusal = None;
    }

    fn waited(&self) -> Duration {
        self.metadata.seams.clock.now().saturating_sub(self.started)
    }

    fn note(&mut self, address: &str, failure: Failure, cause: String) {
        let cause = (failure, cause);
        match self.tried.iter_mut().find(|tried| tried.address == address) {
            Some(tried) => {
                let is_refusal = |kind| matches!(kind, Failure::Refused | Failure::NoQuorum);
                tried.causes.retain(|(known, _)| {
                    *known != failure && !(is_refusal(*known) && is_refusal(failure))
                });
                tried.causes.push(cause);
            }
            None => self.tried.push(Tried { address: address.to_owned(), causes: vec![cause] }),
        }
    }

    /// Returns the final error of the call. A refusal would imply that nothing was changed. So if an earlier attempt
    /// may have applied the change, the error is `Unreachable` instead.
    fn final_error(&mut self) -> ClientError {
        let (leaderless, is_group) = self
            .metadata
            .endpoints
            .read(|known| (known.leaderless().map(str::to_owned), known.view().is_some()));
        // If a member reported that there is no quorum, return that error. The last attempt often hits a dead member or
        // the timeout, which would hide it.
        if let Some(address) = leaderless
            && matches!(self.refusal, None | Some(FsError::NotLeader { .. }))
        {
            let refusal = FsError::NotLeader { leader: String::new() };
            self.note(&address, Failure::NoQuorum, refusal.to_string());
            self.refusal = Some(refusal);
        }
        // A redirect to an unresponsive leader is less informative than the list of all attempts.
        self.refusal.take_if(
            |refusal| matches!(refusal, FsError::NotLeader { leader } if !leader.is_empty()),
        );
        let foreign = self.foreign.take().filter(|_| !is_group);
        match self.refusal.take().map(ClientError::from).or(foreign) {
            Some(refusal) if !self.is_outcome_unknown => refusal,
            Some(_) | None => ClientError::Unreachable {
                operation: self.operation,
                tried: self.tried.drain(..).map(NamenodeFailure::from).collect(),
                waited: self.waited(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use doldam_runtime::Seams;

    use super::*;
    use crate::config::ClientConfig;

    fn metadata() -> Metadata {
        Metadata::new(vec!["a:1".to_owned()], ClientConfig::default(), Seams::system()).unwrap()
    }

    /// Returns the final error of a call whose attempts fail with `tries` before it times out.
    fn end(mut retry: Retry<'_>, tries: &[Status]) -> ClientError {
        let metadata = retry.metadata;
        // Clears a report of a missing quorum from an earlier call.
        metadata.endpoints.update(|known| known.handle_redirect("a:1", "a:1"));
        for status in tries {
            retry.failed(&metadata.endpoints.route().endpoint, status).unwrap();
        }
        retry.final_error()
    }

    #[test]
    fn an_inconclusive_refusal_after_a_lost_attempt_leaves_the_outcome_unknown() {
        let metadata = metadata();
        let long = Duration::from_secs(1000);
        let timeouts = Timeouts { total: long, placement: long };
        let change = || Retry::for_change(&metadata, "complete", timeouts);
        let busy = FsError::Unavailable { why: "full".into() };
        let refuse = |refusal: &FsError| Status::from(refusal.clone());
        let [reset, late] = [Status::unavailable("reset"), Status::deadline_exceeded("late")];
        for lost in [reset, late, refuse(&FsError::AnswerLost)] {
            let open = end(change(), &[lost.clone(), refuse(&busy)]);
            let ClientError::Unreachable { tried, .. } = open else { panic!("{open:?}") };
            assert_eq!(tried[0].cause, format!("{}, then {busy}", lost.message()));
            let follower = FsError::NotLeader { leader: String::new() };
            let open = end(change(), &[lost.clone(), refuse(&busy), refuse(&follower)]);
            assert!(matches!(open, ClientError::Unreachable { .. }), "{open:?}");
            // The outcome of a read-only call is never unknown.
            let read = Retry::new(&metadata, "stat", timeouts);
            assert_eq!(end(read, &[lost.clone(), refuse(&busy)]).refusal(), Some(&busy));
            // After a `NoDatanodes` response, the outcome of the lost attempt no longer counts as unknown.
            let nobody =
                FsError::NoDatanodes { path: "/a".into(), refusals: Vec::new(), shortage: None };
            let settled = end(change(), &[lost, refuse(&nobody), refuse(&busy)]);
            assert_eq!(settled.refusal(), Some(&busy));
        }
        assert_eq!(end(change(), &[refuse(&busy)]).refusal(), Some(&busy));
    }

    #[test]
    fn a_lost_response_is_reported_even_if_the_namenode_is_then_unreachable() {
        let metadata = metadata();
        let failed = Status::from(FsError::AnswerLost);
        let change = Retry::for_change(&metadata, "complete", metadata.timeouts());
        let open = end(change, &[failed, Status::unavailable("connection refused")]);
        let ClientError::Unreachable { tried, .. } = open else { panic!("{open:?}") };
        assert_eq!(tried[0].cause, format!("{}, then connection refused", FsError::AnswerLost));
    }

    #[test]
    fn a_refused_handshake_leaves_the_outcome_of_an_earlier_attempt_unknown() {
        let metadata = metadata();
        let endpoint = &metadata.endpoints.route().endpoint;
        let other = FsError::WrongVersion { expected: 2, found: 1 };
        let mut retry = Retry::for_change(&metadata, "complete", metadata.timeouts());
        let refused = retry.greeting_failed(endpoint, &other.clone().into()).unwrap_err();
        assert_eq!(refused.refusal(), Some(&other));
        retry.failed(endpoint, &Status::unavailable("reset")).unwrap();
        let open = retry.greeting_failed(endpoint, &other.clone().into()).unwrap_err();
        let ClientError::Unreachable { tried, .. } = open else { panic!("{open:?}") };
        assert_eq!(tried[0].cause, format!("reset, then {other}"));
    }

    #[test]
    fn only_transient_errors_are_retried() {
        let status = |error: FsError| Status::from(error);
        let not_leader = FsError::NotLeader { leader: "b:1".into() };
        let verdict = judge("a:1", &status(not_leader));
        assert!(matches!(verdict, Verdict::Redirect { leader, .. } if leader == "b:1"));
        let busy = judge("a:1", &status(FsError::Unavailable { why: "full".into() }));
        assert!(matches!(busy, Verdict::Later(FsError::Unavailable { .. })));
        let missing = judge("a:1", &status(FsError::NotFound { path: "/a".into() }));
        assert!(matches!(missing, Verdict::Final(ClientError::Refused(FsError::NotFound { .. }))));
        let lost = judge("a:1", &Status::unavailable("connection reset"));
        let Verdict::Lost { failure: Failure::Lost, cause } = lost else { panic!("{lost:?}") };
        assert_eq!(cause, "connection reset");
        let late = judge("a:1", &Status::deadline_exceeded("no answer within 1.0 s"));
        let Verdict::Lost { failure: Failure::Silent, cause } = late else { panic!("{late:?}") };
        assert_eq!(cause, "no answer within 1.0 s");
        let foreign = judge("a:1", &Status::out_of_range("what?"));
        let Verdict::Final(ClientError::BadAnswer { peer, what }) = foreign else {
            panic!("{foreign:?}")
        };
        assert_eq!((&peer[..], &what[..]), ("the namenode at a:1", "OutOfRange: what?"));
        let unknown = judge("a:1", &Status::unimplemented(""));
        let Verdict::Final(ClientError::Refused(refusal)) = unknown else { panic!("{unknown:?}") };
        assert_eq!(refusal, FsError::needs_upgrade("the namenode at a:1"));
    }
}
