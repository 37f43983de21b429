//! Fails requests promptly while the namenode group has no leader, with a 503 that names the unreachable members.
//!
//! An *outage* is a time without a leader that lasts longer than a failover. The client library would retry until its
//! timeout. So while a read is slow, the members are polled, and the read is aborted in an outage. A change is never
//! aborted: it may already have been applied, and an upload may outlast the outage. Once an outage is known, new
//! requests fail before they start. Requests that succeed promptly never query the members.

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use doldam_client::{Client, ClientConfig, Group};
use doldam_runtime::Seams;
use tokio::time::{Instant, sleep};

use crate::Web;
use crate::alarms::group::no_leader;
use crate::error::HttpError;

/// How long the namenode group must be without a leader to count as an outage. A normal failover is faster.
const OUTAGE_AFTER: Duration = Duration::from_secs(4);
/// How long the group's status is cached. It is also the polling interval during a slow read.
const FRESH_FOR: Duration = Duration::from_millis(500);
/// The longest wait for the members to respond.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks whether the namenode group is without a leader.
#[derive(Default)]
pub(crate) struct Outage {
    is_known: AtomicBool,
    /// The namenode addresses from the latest group status. They keep the group reachable even if all the namenodes in
    /// the configuration have since been replaced.
    addresses: Mutex<Vec<String>>,
    /// The result of the latest query, and when it ended.
    latest: tokio::sync::Mutex<Option<(Instant, Option<Group>)>>,
}

/// A source of the namenode group's status, which tests can replace.
pub(crate) trait Members {
    /// Queries the configured namenodes and the `known` addresses. Returns the newest group status, or `None` if no
    /// namenode responds.
    fn view(&self, known: Vec<String>) -> impl Future<Output = Option<Group>> + Send;
}

impl Members for Web {
    async fn view(&self, known: Vec<String>) -> Option<Group> {
        let configured = self.shared.namenodes.get()?.clone();
        let mut config: ClientConfig = self.shared.config.clone();
        config.connect_timeout = config.connect_timeout.min(QUERY_TIMEOUT);
        let mut builder = Client::builder().namenodes(configured).namenodes(known).config(config);
        if let Some(identity) = self.shared.identity.get() {
            let seams = Seams::system();
            builder = builder.seams(Seams { net: identity.tls().secure(seams.net), ..seams });
        }
        builder.members().await.ok()
    }
}

impl Outage {
    /// Runs a read-only request, and aborts it if an outage is detected.
    pub(crate) async fn read<T>(
        &self,
        members: &impl Members,
        request: impl Future<Output = Result<T, HttpError>>,
    ) -> Result<T, HttpError> {
        tokio::select! {
            biased;
            result = self.change(members, request) => result,
            error = self.detect(members) => Err(error),
        }
    }

    /// Runs a request without ever aborting it. Fails before starting it if an outage is already known.
    pub(crate) async fn change<T>(
        &self,
        members: &impl Members,
        request: impl Future<Output = Result<T, HttpError>>,
    ) -> Result<T, HttpError> {
        if self.is_known.load(Ordering::Relaxed) {
            match self.query(members).await {
                Some(error) => return Err(error),
                None => self.is_known.store(false, Ordering::Relaxed),
            }
        }
        let failure = match request.await {
            Err(failure) if failure.status == axum::http::StatusCode::SERVICE_UNAVAILABLE => {
                failure
            }
            result => return result,
        };
        let Some(mut error) = self.query(members).await else { return Err(failure) };
        self.is_known.store(true, Ordering::Relaxed);
        // Keep the original message, which names the failed call and may warn that its outcome is unknown.
        error.error = format!("{}; {}", error.error, failure.error);
        Err(error)
    }

    /// Remembers the addresses of the members.
    pub(crate) fn remember(&self, group: &Group) {
        if group.group_id.is_some() {
            let addresses = group
                .members
                .iter()
                .flat_map(|member| [Some(member.address.clone()), member.external_address.clone()]);
            *self.addresses.lock().unwrap_or_else(PoisonError::into_inner) =
                addresses.flatten().collect();
        }
    }

    /// Polls the group, and returns an error once it has had no leader for `OUTAGE_AFTER`.
    async fn detect(&self, members: &impl Members) -> HttpError {
        let mut since = None;
        loop {
            sleep(FRESH_FOR).await;
            match self.query(members).await {
                None => since = None,
                Some(error) => {
                    if since.get_or_insert_with(Instant::now).elapsed() >= OUTAGE_AFTER {
                        self.is_known.store(true, Ordering::Relaxed);
                        return error;
                    }
                }
            }
        }
    }

    /// Returns the 503 error if some member responds but the group has no leader, and `None` otherwise.
    async fn query(&self, members: &impl Members) -> Option<HttpError> {
        let mut latest = self.latest.lock().await;
        if latest.as_ref().is_none_or(|(at, _)| at.elapsed() >= FRESH_FOR) {
            let known = self.addresses.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let view = members.view(known).await;
            *latest = Some((Instant::now(), view));
        }
        let group = latest.as_ref()?.1.as_ref()?;
        self.remember(group);
        Some(HttpError::no_leader(no_leader(group)?, group.clone()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;
    use crate::alarms::group::tests::group;

    /// A fake group that has no leader until the given time.
    struct LeaderAt(Instant);

    impl LeaderAt {
        fn second(seconds: u64) -> Self {
            Self(Instant::now() + Duration::from_secs(seconds))
        }
    }

    impl Members for LeaderAt {
        fn view(&self, _known: Vec<String>) -> impl Future<Output = Option<Group>> + Send {
            ready(Some(group(if Instant::now() < self.0 { "Fff" } else { "LFf" })))
        }
    }

    async fn slow(result: Result<(), HttpError>) -> Result<(), HttpError> {
        sleep(Duration::from_secs(30)).await;
        result
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_survives_a_failover() {
        assert_eq!(Outage::default().read(&LeaderAt::second(3), slow(Ok(()))).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_aborts_reads_and_refuses_changes_until_a_leader_returns() {
        let (outage, members) = (Outage::default(), LeaderAt::second(60));
        let error = outage.read::<()>(&members, pending()).await.unwrap_err();
        assert!(error.status == 503 && error.error.contains("no quorum"), "{error:?}");
        assert_eq!(error.group, Some(Box::new(group("Fff"))));
        assert_eq!(outage.change(&members, ready(Ok(()))).await, Err(error));
        tokio::time::sleep_until(members.0).await;
        assert_eq!(outage.change(&members, ready(Ok(()))).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_never_aborted_and_keeps_its_own_error() {
        let (outage, members) = (Outage::default(), LeaderAt::second(600));
        assert_eq!(outage.change(&members, slow(Ok(()))).await, Ok(()));
        let failure = HttpError::starting();
        let error = outage.change(&members, slow(Err(failure.clone()))).await.unwrap_err();
        assert!(error.error.contains("no quorum") && error.error.ends_with(&failure.error));
    }
}
