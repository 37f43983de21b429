//! `--resume`: decides which transfers are resumable, and waits for the lease of an earlier writer to expire.
//!
//! The client library finds the data that was already transferred, by comparing hashes. This module has only the CLI's
//! policy and messages.

pub(crate) mod earlier_copy;

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use doldam_client::{ClientError, FsError, Resume};
use doldam_runtime::Seams;

use crate::output::messages::Messages;
use crate::output::size::human_bytes;

/// Transfers of files larger than this keep their partial data after an interruption, even without `--resume`. That
/// costs three small extra requests, which is negligible for a file of this size.
const RESUMABLE_BYTES_MIN: u64 = 128 << 20;
/// How long to keep waiting after the time at which the earlier writer's lease was first reported to expire. Lease
/// recovery may need this time to close the file.
const GRACE: Duration = Duration::from_secs(10);

/// Chooses the resume mode for a file of `bytes` bytes. `asked` is whether `--resume` was given.
pub(crate) fn choose(asked: bool, bytes: u64) -> Resume {
    match asked {
        true => Resume::Now,
        false if bytes > RESUMABLE_BYTES_MIN => Resume::Later,
        false => Resume::Never,
    }
}

/// Returns the line that reports how many bytes `--resume` did not have to transfer.
pub(crate) fn saved_line(bytes: u64, done: &str) -> String {
    format!("{} were there already and were not {done} again", human_bytes(bytes))
}

/// Waits for the lease of an earlier writer to expire. A killed process keeps its files open until then.
pub(crate) struct LeaseWait {
    messages: Messages,
    seams: Seams,
    has_said: AtomicBool,
}

impl LeaseWait {
    /// Creates a waiter that prints one warning through `messages` when it first has to wait.
    pub(crate) fn new(messages: &Messages, seams: &Seams) -> Self {
        let has_said = AtomicBool::new(false);
        Self { messages: messages.clone(), seams: seams.clone(), has_said }
    }

    /// Retries `attempt` while another writer holds the lease, until that lease should have expired.
    ///
    /// # Errors
    /// Returns the error of the last attempt, which is the lease conflict if the other writer is still alive.
    pub(crate) async fn retry_until_lease_expires<T, F>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let mut until = None;
        loop {
            let outcome = attempt().await;
            let Err(error) = &outcome else { return outcome };
            let Some(FsError::LeaseHeld { path, holder, ends_in_secs }) = error.refusal() else {
                return outcome;
            };
            let (now, left) = (self.seams.clock.now(), Duration::from_secs((*ends_in_secs).max(1)));
            let until = *until.get_or_insert(now + left + GRACE);
            if now >= until {
                return outcome;
            }
            if !self.has_said.swap(true, Ordering::Relaxed) {
                self.messages.warn(&format!(
                    "{path}: waiting for {holder}, which holds its lease; if that writer is gone, the lease expires in \
                     at most {ends_in_secs} s"
                ));
            }
            tokio::time::sleep(left.min(until.saturating_sub(now))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;
    use crate::output::messages::testing::silent;

    #[test]
    fn only_large_files_are_resumable_by_default() {
        assert_eq!(choose(false, RESUMABLE_BYTES_MIN), Resume::Never);
        assert_eq!(choose(false, RESUMABLE_BYTES_MIN + 1), Resume::Later);
        assert_eq!(choose(true, 0), Resume::Now);
    }

    #[tokio::test]
    async fn a_held_lease_is_retried_and_other_errors_fail_immediately() {
        let lease_wait = LeaseWait::new(&silent(), &Seams::system());
        let attempts = AtomicU32::new(0);
        let held = |ends_in_secs| FsError::LeaseHeld {
            path: "/a".to_owned(),
            holder: "somebody".to_owned(),
            ends_in_secs,
        };
        let attempt = async || match attempts.fetch_add(1, Ordering::Relaxed) {
            0 => Err(ClientError::from(held(0))),
            _ => Ok(7),
        };
        assert_eq!(lease_wait.retry_until_lease_expires(attempt).await.unwrap(), 7);
        assert_eq!(attempts.load(Ordering::Relaxed), 2);
        let missing = async || Err::<(), _>(FsError::NotFound { path: "/a".to_owned() }.into());
        assert!(lease_wait.retry_until_lease_expires(missing).await.unwrap_err().is_not_found());
    }
}
