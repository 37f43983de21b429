//! Re-replication tasks: their limits, throttling and progress.

pub mod budget;
pub mod progress;
pub mod task;
pub mod throttle;
