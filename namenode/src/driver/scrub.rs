//! Scrubs the metadata store in the background, at a bounded rate.
//!
//! Damage that the scrub finds does not stop the namenode: no request has needed the page yet, or the namenode still
//! has a good copy in its cache. The operator gets an alert while a backup may still succeed.

use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::Seams;
use doldam_runtime::clock::Clock;
use doldam_runtime::tasks::{BackgroundTasks, run_blocking, with_causes};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use tokio::task::JoinError;
use tokio::time::sleep;
use tracing::{debug, error};

use super::DriverOptions;
use crate::store::Scrubber;

/// Bytes verified in one step, during which no checkpoint can start.
const STEP_BYTES: u64 = 256 << 10;
/// Delay between startup and the first scrub pass, unless the scrub interval is shorter.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(10);

/// Settings of the store scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubOptions {
    /// Time from the end of one pass to the start of the next.
    pub interval: Duration,
    /// Maximum read rate. Zero disables the scrub.
    pub bytes_per_second: u64,
}

impl Default for ScrubOptions {
    fn default() -> Self {
        Self { interval: Duration::from_hours(6), bytes_per_second: 4 << 20 }
    }
}

/// Metrics of the store scrub. Clones share their values.
#[derive(Debug, Clone, Default)]
pub struct ScrubMetrics {
    pub(super) bytes: Counter,
    pub(super) passes: Counter,
    pub(super) errors: Gauge,
    pub(super) last_pass: Gauge,
}

impl ScrubMetrics {
    /// Creates the metrics and registers them in `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("doldam_namenode_store_scrub");
        let metrics = Self::default();
        let help = "Bytes of the metadata store that the scrub has read";
        registry.register_with_unit("read", help, Unit::Bytes, metrics.bytes.clone());
        let help = "Completed scrub passes over the metadata store";
        registry.register("passes", help, metrics.passes.clone());
        let help = "Damaged or unreadable places in the metadata store found by the latest scrub";
        registry.register("errors", help, metrics.errors.clone());
        let help = "Unix time at which the last scrub pass ended, or 0 before the first";
        let last_pass = metrics.last_pass.clone();
        registry.register_with_unit("last_pass_timestamp", help, Unit::Seconds, last_pass);
        metrics
    }
}

impl ScrubMetrics {
    /// Whether the scrub of the current store has found damage.
    pub(crate) fn has_errors(&self) -> bool {
        self.errors.get() > 0
    }
}

/// Scrubs in the background until `tasks` stop, unless the scrub is disabled.
pub(crate) fn start(
    scrubber: Scrubber,
    options: &DriverOptions,
    seams: &Seams,
    tasks: &BackgroundTasks,
) {
    options.scrub_metrics.errors.set(0);
    if options.scrub.bytes_per_second == 0 {
        return;
    }
    let (metrics, clock) = (options.scrub_metrics.clone(), Arc::clone(&seams.clock));
    let (scrubbing, stopping) = (run(scrubber, options.scrub, metrics, clock), tasks.stopping());
    tasks.spawn_critical("store scrub", async move {
        stopping.run_until_cancelled(scrubbing).await.unwrap_or(Ok(()))
    });
}

/// Runs passes until it is dropped. Returns only if a step panics.
async fn run(
    mut scrubber: Scrubber,
    options: ScrubOptions,
    metrics: ScrubMetrics,
    clock: Arc<dyn Clock>,
) -> Result<(), JoinError> {
    sleep(FIRST_PASS_AFTER.min(options.interval)).await;
    let mut errors = 0;
    loop {
        let step;
        (step, scrubber) = run_blocking(move || (scrubber.step(STEP_BYTES), scrubber)).await?;
        metrics.bytes.inc_by(step.bytes);
        if let Some(cause) = &step.error {
            error!(cause = with_causes(cause), "the scrub cannot verify the metadata store");
            errors += 1;
            // The gauge falls only at the end of a pass, so an alert does not flap.
            metrics.errors.set(metrics.errors.get().max(errors));
        }
        if step.ends_pass {
            debug!(errors, "scrubbed the metadata store");
            metrics.errors.set(std::mem::take(&mut errors));
            metrics.last_pass.set(i64::try_from(clock.wall_ms() / 1000).unwrap_or(i64::MAX));
            metrics.passes.inc();
        }
        let pause = Duration::from_secs_f64(step.bytes as f64 / options.bytes_per_second as f64);
        sleep(if step.ends_pass { pause.max(options.interval) } else { pause }).await;
    }
}
