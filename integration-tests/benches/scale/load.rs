//! Generates load on the namenode with concurrent calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use doldam_runtime::Seams;
use doldam_runtime::tasks::spawn_detached;
use serde::Serialize;

use crate::Outcome;
use crate::machine::round;
use crate::namenode::Namenode;

/// The number of concurrent calls.
const IN_FLIGHT: usize = 32;

/// The measured throughput and CPU cost of one kind of call.
#[derive(Debug, Serialize)]
pub(crate) struct Rate {
    /// Calls per second, summed over all callers.
    pub(crate) per_second: f64,
    /// The namenode's CPU time per call, in microseconds.
    pub(crate) namenode_cpu_micros: f64,
}

/// Invokes `call` concurrently for each number in `calls`, and measures the rate.
///
/// # Errors
/// Returns the first error of any call.
pub(crate) async fn calls<F>(
    namenode: &Namenode,
    calls: std::ops::Range<u64>,
    call: impl Fn(u64) -> F + Clone + Send + 'static,
) -> Outcome<Rate>
where
    F: Future<Output = Outcome<()>> + Send,
{
    let seams = Seams::system();
    let (began, cpu) = (seams.clock.now(), namenode.cpu_secs()?);
    let next = Arc::new(AtomicU64::new(calls.start));
    let callers: Vec<_> = (0..IN_FLIGHT)
        .map(|_| {
            let next = Arc::clone(&next);
            let end = calls.end;
            let call = call.clone();
            spawn_detached("caller", async move {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= end {
                        return Ok::<_, crate::Failure>(());
                    }
                    call(number).await?;
                }
            })
        })
        .collect();
    for caller in callers {
        caller.await??;
    }
    let secs = seams.clock.now().saturating_sub(began).as_secs_f64();
    let (count, cpu) = ((calls.end - calls.start) as f64, namenode.cpu_secs()? - cpu);
    Ok(Rate { per_second: round(count / secs), namenode_cpu_micros: round(cpu * 1e6 / count) })
}
