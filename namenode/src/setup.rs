//! What a running namenode was started with. It stays the same across leadership changes.

use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::Seams;
use doldam_runtime::tasks::BackgroundTasks;
use tokio::time::timeout;

use crate::config::{NamenodeConfig, address};
use crate::driver::DriverOptions;
use crate::engine::cluster::topology::host_of;
use crate::metrics::Metrics;
use crate::metrics::group::GroupMetrics;
use crate::role::Role;

/// How long a starting namenode listens. A member reconnects every 100 ms, but an attempt that began while this machine
/// was down lasts for a second.
const PROBATION: Duration = Duration::from_millis(1500);
const PROBATION_ON_LOOPBACK: Duration = Duration::from_millis(400);
/// The timeout for looking up the names of this machine.
const NAMES_TIMEOUT: Duration = Duration::from_millis(500);

/// The settings, interfaces and metrics of a namenode.
pub(crate) struct Setup {
    pub(crate) config: NamenodeConfig,
    pub(crate) options: DriverOptions,
    pub(crate) seams: Seams,
    pub(crate) local_addr: String,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) group_metrics: GroupMetrics,
    pub(crate) role: Arc<Role>,
    pub(crate) tasks: BackgroundTasks,
}

impl Setup {
    /// Returns how long this namenode must listen before it serves without the vote of another namenode.
    pub(crate) fn probation(&self) -> Duration {
        if self.config.listen.ends_with(":0") && self.config.advertise.is_none() {
            Duration::ZERO // No client can have been configured with a random port.
        } else if address::is_loopback(&self.local_addr) {
            PROBATION_ON_LOOPBACK
        } else {
            PROBATION
        }
    }

    /// Whether `address` certainly names this namenode. A name that merely resolves to this machine does not, because
    /// DNS may be wrong.
    pub(crate) async fn is_own(&self, address: &str) -> bool {
        let Self { config, local_addr, seams, .. } = self;
        if !address::fits(config, local_addr, address) {
            return false;
        }
        if address::configured(config, local_addr).is_some() {
            return true;
        }
        let names =
            timeout(NAMES_TIMEOUT, seams.net.local_names(address)).await.unwrap_or_default();
        let host = host_of(address).map(|host| host.trim_matches(['[', ']']));
        names.iter().any(|name| Some(name.as_str()) == host)
    }
}
