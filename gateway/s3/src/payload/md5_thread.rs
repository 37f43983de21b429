//! Computes the MD5 of a body. MD5 is slower than a network, so a large upload does it on another thread.

use std::sync::Arc;

use bytes::Bytes;
use doldam_runtime::tasks::run_blocking;
use fast_md5::Md5;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{Code, S3Error};

/// The number of bytes that the other thread gets at a time. A shorter body is hashed where it arrives.
const BATCH_BYTES: usize = 1 << 20;
/// A batch of small pieces is sent early, because each may keep a large buffer in memory.
const BATCH_PIECES_MAX: usize = 32;

pub(super) enum Md5Job {
    Here(Md5),
    Away {
        /// Yields the state after the previous batch, or `None` if its thread panicked.
        running: BoxFuture<'static, Option<Md5>>,
        batch: Vec<Bytes>,
        _thread: OwnedSemaphorePermit,
    },
}

impl Md5Job {
    pub(super) fn new(threads: &Arc<Semaphore>, length: Option<u64>) -> Self {
        let is_large = length.is_none_or(|length| length > BATCH_BYTES as u64);
        match is_large.then(|| Arc::clone(threads).try_acquire_owned()) {
            Some(Ok(thread)) => Self::Away {
                running: ready(Some(Md5::new())).boxed(),
                batch: Vec::new(),
                _thread: thread,
            },
            Some(Err(_)) | None => Self::Here(Md5::new()),
        }
    }

    pub(super) async fn update(&mut self, bytes: &Bytes) -> Result<(), S3Error> {
        match self {
            Self::Here(state) => state.update(bytes),
            Self::Away { running, batch, .. } => {
                batch.push(bytes.clone());
                if batch.len() == BATCH_PIECES_MAX
                    || batch.iter().map(Bytes::len).sum::<usize>() >= BATCH_BYTES
                {
                    let state = (&mut *running).await.ok_or_else(failed)?;
                    let batch = std::mem::take(batch);
                    *running = run_blocking(move || updated(state, &batch)).map(Result::ok).boxed();
                }
            }
        }
        Ok(())
    }

    pub(super) async fn finish(self) -> Result<Bytes, S3Error> {
        let state = match self {
            Self::Here(state) => state,
            Self::Away { running, batch, .. } => updated(running.await.ok_or_else(failed)?, &batch),
        };
        Ok(Bytes::copy_from_slice(&state.finalize()))
    }
}

fn updated(mut state: Md5, batch: &[Bytes]) -> Md5 {
    for bytes in batch {
        state.update(bytes);
    }
    state
}

fn failed() -> S3Error {
    Code::InternalError.because("computing the MD5 failed")
}

#[cfg(test)]
mod tests {
    use md5::Digest as _;

    use super::*;

    #[tokio::test]
    async fn the_md5_matches_another_implementation_on_either_thread() {
        let all: Bytes = (0..=u8::MAX).cycle().take(5000).collect();
        for threads in [0, 1] {
            let threads = Arc::new(Semaphore::new(threads));
            for length in (0..130).chain([all.len()]) {
                let mut job = Md5Job::new(&threads, None);
                for piece in all[..length].chunks(101) {
                    job.update(&all.slice_ref(piece)).await.unwrap();
                }
                let expected = md5::Md5::digest(&all[..length]).to_vec();
                assert_eq!(job.finish().await.unwrap(), expected, "{length} bytes");
            }
        }
    }
}
