//! Lets a Hadoop call take longer than its client's timeout.
//!
//! A client can detect a frozen leader only with a short timeout, because the protocol has no sign of life during a
//! call. After the timeout, it tries the other namenodes and returns. Its retry then joins the first attempt, which is
//! still running. The client is asked to retry again before each further timeout, until the result is ready.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use doldam_hadoop::exception::{Exception, class};
use doldam_proto::FsError;
use doldam_proto::wire::RequestId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// A call is recorded once it has run for this long. No client's timeout is shorter.
const SLOW_AFTER: Duration = Duration::from_millis(400);
/// How long a result waits for a retry.
const RESULT_KEPT: Duration = Duration::from_secs(30);
const CALLS_MAX: usize = 1024;
const RESULT_BYTES_MAX: usize = 64 << 20;
/// A retry waits for the time that the client took to return, divided by this number.
const RETRY_WAIT_DIVISOR: u32 = 3;

/// The result of [`HadoopContext::invoke`](super::HadoopContext::invoke).
pub(super) type Invoked = Result<Result<Bytes, Exception>, FsError>;

/// The user, the client id and the sequence number of a call.
type Key = (String, Bytes, u64);

#[derive(Default)]
pub(super) struct SlowCalls(Mutex<BTreeMap<Key, Arc<SlowCall>>>);

struct SlowCall {
    started: Instant,
    /// How long a retry waits for the result. The first retry sets it.
    retry_wait: OnceLock<Duration>,
    result: OnceLock<(Invoked, Instant)>,
    finished: Notify,
}

impl SlowCalls {
    /// Runs `call`, unless `is_retry` is set and an earlier attempt of the same `request` is slow.
    ///
    /// `on_waiting` is invoked periodically while `call` is slow. The client's retries pass the other namenodes, which
    /// would otherwise conclude that it cannot reach this one.
    pub(super) async fn run(
        &self,
        user: &str,
        request: &RequestId,
        is_retry: bool,
        call: impl Future<Output = Invoked>,
        on_waiting: impl Fn(),
    ) -> Invoked {
        let key = || (user.to_owned(), request.client_id.clone(), request.sequence);
        let earlier = is_retry.then(|| self.0.lock().get(&key()).cloned()).flatten();
        if let Some(earlier) = earlier {
            return earlier.join().await;
        }
        let started = Instant::now();
        let mut call = pin!(call);
        let mut finished = match timeout(SLOW_AFTER, &mut call).await {
            Ok(result) if started.elapsed() < SLOW_AFTER => return result,
            early => early.ok(),
        };
        let recorded = self.record(key(), started);
        let result = loop {
            on_waiting();
            match finished {
                Some(result) => break result,
                None => finished = timeout(SLOW_AFTER, &mut call).await.ok(),
            }
        };
        _ = recorded.call.result.set((result.clone(), Instant::now())); // Only this attempt sets it.
        result
    }

    fn record(&self, key: Key, started: Instant) -> Recorded<'_> {
        let retry_wait = OnceLock::new();
        let result = OnceLock::new();
        let finished = Notify::new();
        let call = Arc::new(SlowCall { started, retry_wait, result, finished });
        let mut calls = self.0.lock();
        trim(&mut calls, CALLS_MAX - 1);
        if calls.len() < CALLS_MAX {
            calls.insert(key.clone(), Arc::clone(&call));
        }
        Recorded { calls: self, key, call }
    }
}

/// Discards expired results, and then the oldest ones while a limit is exceeded.
fn trim(calls: &mut BTreeMap<Key, Arc<SlowCall>>, calls_max: usize) {
    calls.retain(|_, call| call.result.get().is_none_or(|(_, at)| at.elapsed() < RESULT_KEPT));
    let bytes = |call: &Arc<SlowCall>| match call.result.get() {
        Some((Ok(Ok(body)), _)) => body.len(),
        _ => 0,
    };
    while calls.len() > calls_max || calls.values().map(bytes).sum::<usize>() > RESULT_BYTES_MAX {
        let finished = calls.iter().filter_map(|(key, call)| Some((call.result.get()?.1, key)));
        let Some(oldest) = finished.min().map(|(_, key)| key.clone()) else { return };
        calls.remove(&oldest);
    }
}

/// The record of a running call. Dropping it wakes the retries.
struct Recorded<'a> {
    calls: &'a SlowCalls,
    key: Key,
    call: Arc<SlowCall>,
}

impl Drop for Recorded<'_> {
    fn drop(&mut self) {
        let lost = || (Err(FsError::AnswerLost), Instant::now());
        let mut calls = self.calls.0.lock();
        // After a temporary failure, the next retry must run the call again.
        if self.call.result.get_or_init(lost).0.is_err() {
            calls.remove(&self.key);
        }
        trim(&mut calls, CALLS_MAX);
        self.call.finished.notify_waiters();
    }
}

impl SlowCall {
    async fn join(&self) -> Invoked {
        let retry_wait =
            *self.retry_wait.get_or_init(|| self.started.elapsed() / RETRY_WAIT_DIVISOR);
        let finished = self.finished.notified();
        if self.result.get().is_none() {
            _ = timeout(retry_wait, finished).await;
        }
        let running = || Ok(Err(Exception::new(class::RETRIABLE, "the call is still running")));
        self.result.get().map_or_else(running, |(result, _)| result.clone())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const LONG: Duration = Duration::from_secs(10);

    fn request() -> RequestId {
        RequestId {
            client_id: vec![1; 16].into(),
            sequence: 1,
            answered_below: 0,
            ignores_quotas: false,
            fence: None,
        }
    }

    async fn after(time: Duration, result: Invoked) -> Invoked {
        sleep(time).await;
        result
    }

    #[tokio::test(start_paused = true)]
    async fn retries_join_a_slow_call_and_get_a_response_within_their_timeout() {
        let calls = SlowCalls::default();
        let request = request();
        let done = Ok(Ok(Bytes::from("done")));
        let client_timeout = Duration::from_millis(1500);
        let reported = Mutex::new(Instant::now());
        let report = || *reported.lock() = Instant::now();
        let first = calls.run("ann", &request, false, after(LONG, done.clone()), report);
        let retries = async {
            sleep(client_timeout).await;
            let other = calls.run("bob", &request, true, async { Ok(Ok(Bytes::new())) }, || ());
            assert_eq!(other.await, Ok(Ok(Bytes::new())), "another user got the result");
            loop {
                assert!(reported.lock().elapsed() <= SLOW_AFTER, "the client counts as cut off");
                let retry =
                    calls.run("ann", &request, true, async { unreachable!("ran again") }, || ());
                match timeout(client_timeout, retry).await.unwrap() {
                    Ok(Err(exception)) => assert_eq!(exception.class, class::RETRIABLE),
                    result => return result,
                }
            }
        };
        assert_eq!(tokio::join!(first, retries), (done.clone(), done.clone()));
        let late = calls.run("ann", &request, true, async { unreachable!("ran again") }, || ());
        assert_eq!(late.await, done);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_failed_temporarily_or_was_dropped_runs_again() {
        let calls = SlowCalls::default();
        let request = request();
        let busy = Err(FsError::Unavailable { why: "busy".to_owned() });
        for limit in [LONG / 2, LONG * 2] {
            _ = timeout(limit, calls.run("ann", &request, false, after(LONG, busy.clone()), || ()))
                .await;
            let retry = calls.run("ann", &request, true, async { Ok(Ok(Bytes::new())) }, || ());
            assert_eq!(retry.await, Ok(Ok(Bytes::new())));
        }
    }
}
