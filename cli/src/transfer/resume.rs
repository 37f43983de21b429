//! `--resume`: which transfers can be gone on with, and how long an earlier writer is waited for.
//!
//! What is there already is found by digest, in the library. Here is only what a person at a terminal sees of it.

pub(crate) mod earlier_copy;

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use doldam_client::{ClientError, FsError, Resume};
use doldam_runtime::Seams;

use crate::output::messages::Messages;
use crate::output::size::human_bytes;

/// Files above this size leave what is done of them when they are interrupted, whether or not anybody asked for it:
/// what that costs (three small requests) is nothing beside the transfer.
const KEPT_BYTES_MIN: u64 = 128 << 20;
/// How much longer than it was said at first a writer is waited for: a file may have to be closed behind it.
const GRACE: Duration = Duration::from_secs(10);

/// How to transfer a file of `bytes` bytes, given whether `--resume` was.
pub(crate) fn choose(asked: bool, bytes: u64) -> Resume {
    match asked {
        true => Resume::Now,
        false if bytes > KEPT_BYTES_MIN => Resume::Later,
        false => Resume::Never,
    }
}

/// The line that says how much `--resume` has saved.
pub(crate) fn saved_line(bytes: u64, done: &str) -> String {
    format!("{} were there already and were not {done} again", human_bytes(bytes))
}

/// Waits for writers that may be gone: a process that was killed keeps its files until its lease ends.
pub(crate) struct LeaseWait {
    messages: Messages,
    seams: Seams,
    has_said: AtomicBool,
}

impl LeaseWait {
    /// Says through `messages` what it waits for, once.
    pub(crate) fn new(messages: &Messages, seams: &Seams) -> Self {
        let has_said = AtomicBool::new(false);
        Self { messages: messages.clone(), seams: seams.clone(), has_said }
    }

    /// Makes `attempt`s until none is refused because of a writer that turns out to be gone.
    ///
    /// # Errors
    /// As the last of them; that of a writer who is still there among them.
    pub(crate) async fn outlast<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, ClientError>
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
    fn only_large_files_are_kept_unasked() {
        assert_eq!(choose(false, KEPT_BYTES_MIN), Resume::Never);
        assert_eq!(choose(false, KEPT_BYTES_MIN + 1), Resume::Later);
        assert_eq!(choose(true, 0), Resume::Now);
    }

    #[tokio::test]
    async fn a_writer_that_is_gone_is_outlasted_and_other_errors_are_not_waited_for() {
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
        assert_eq!(lease_wait.outlast(attempt).await.unwrap(), 7);
        assert_eq!(attempts.load(Ordering::Relaxed), 2);
        let missing = async || Err::<(), _>(FsError::NotFound { path: "/a".to_owned() }.into());
        assert!(lease_wait.outlast(missing).await.unwrap_err().is_not_found());
    }
}
