//! Takes a datanode out of service, and stops it as soon as the namenode says that it may be stopped.

use std::time::Duration;

use doldam_runtime::tasks::with_causes;
use tokio::time::{Instant, sleep};

use super::{FOREVER, Trial};
use crate::invariant::blocks_are_repaired::REPAIRED;
use crate::invariant::reports_are_true::check_safe_to_stop;
use crate::invariant::survival::{Survey, listing};
use crate::simulation::convergence::{HEALING_MAX, retry};
use crate::simulation::{Violation, audit};

/// How long a datanode may take to leave before the full disks and the open file get out of its way.
const BLOCKED_AFTER: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Trial<'_> {
    pub(super) async fn maintain(&mut self, datanode: usize) -> Result<(), Violation> {
        let address = self.world.settings.topology.address(datanode);
        self.may_fill_disks(&[datanode].into()).await;
        retry(async || self.client.enter_maintenance(&address, FOREVER).await).await?;
        self.conditions.maintained.insert(datanode);
        self.convert_cold_file().await?;
        self.stop_when_allowed(datanode).await?;
        self.settle_across_failover().await?;
        retry(async || self.client.recommission(&address).await).await?;
        self.conditions.maintained.clear();
        let survey = self.settle().await?;
        self.stop_more(&survey).await
    }

    pub(super) async fn decommission(&mut self, datanode: usize) -> Result<(), Violation> {
        let address = self.world.settings.topology.address(datanode);
        self.may_fill_disks(&[datanode].into()).await;
        if self.client.decommission(&address, false).await.is_err() {
            retry(async || self.client.decommission(&address, true).await).await?;
        }
        self.conditions.draining.insert(datanode);
        self.stop_when_allowed(datanode).await?;
        let survey = self.settle_across_failover().await?;
        self.stop_more(&survey).await
    }

    async fn stop_when_allowed(&mut self, datanode: usize) -> Result<(), Violation> {
        self.may_fail_over(4).await;
        if self.try_to_stop(datanode, BLOCKED_AFTER).await?.is_ok() {
            return Ok(());
        }
        self.settle().await?;
        self.free_disks().await;
        if let Some(writer) = self.writer.take()
            && let Err(error) = writer.close().await
        {
            self.world.trace.line("c0", format_args!("close: {}", with_causes(&error)));
        }
        let stopped = self.try_to_stop(datanode, HEALING_MAX).await?;
        stopped.map_err(|report| Violation::new(REPAIRED, format!("it never leaves: {report}")))
    }

    /// Stops `datanode` if it may be stopped `within` that time, and reads all files. Otherwise returns its report.
    async fn try_to_stop(
        &mut self,
        datanode: usize,
        within: Duration,
    ) -> Result<Result<(), String>, Violation> {
        let address = self.world.settings.topology.address(datanode);
        let list = async || retry(async || listing::all_files(self.client).await).await;
        let before = list().await?;
        let deadline = Instant::now() + within;
        loop {
            let reports = retry(async || self.client.report().await).await?.datanodes;
            let report = reports.iter().find(|it| it.node.address == address);
            if report.is_some_and(|it| it.safe_to_stop) {
                break;
            }
            if Instant::now() >= deadline {
                return Ok(Err(format!("{report:?}")));
            }
            sleep(POLL_INTERVAL).await;
        }
        // Repair continues while the files are listed. So prefer the disks of this moment, unless a file has changed.
        let mut survey = Survey::new(self.world, &before)?;
        self.world.kill(1 + datanode, false, FOREVER);
        let after = list().await?;
        if after != before {
            survey = Survey::new(self.world, &after)?;
        }
        check_safe_to_stop(&survey, &self.conditions)?;
        self.conditions.online.remove(&datanode);
        audit::read_survivors(self.client, &survey, &self.conditions.online).await.map(Ok)
    }
}
