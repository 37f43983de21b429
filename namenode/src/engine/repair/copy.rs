//! Re-replication tasks: their limits, throttling, progress and cancellation.

pub mod budget;
pub(crate) mod cancel;
pub mod progress;
pub mod task;
pub mod throttle;
