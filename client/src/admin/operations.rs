//! Administrative operations: re-replication status, decommissioning, maintenance and the balancer.

use std::time::Duration;

use doldam_proto::wire;

use super::{BalanceReport, DatanodeReport, RepairReport};
use crate::client::Client;
use crate::error::ClientError;

impl Client {
    /// Returns the state of re-replication, listing up to `blocks_max` waiting blocks and `copies_max` active transfers
    /// (at most 1000). Cancel-safe.
    ///
    /// # Errors
    /// Fails if no namenode responds.
    pub async fn repair(
        &self,
        blocks_max: u32,
        copies_max: u32,
    ) -> Result<RepairReport, ClientError> {
        let request = wire::RepairRequest { blocks_max, copies_max };
        self.metadata().repair(request).await
    }

    /// Starts decommissioning a datanode. It keeps serving reads while its replicas move elsewhere, and can be stopped
    /// once [`DatanodeReport::safe_to_stop`] is set.
    ///
    /// `node` is the datanode's id, name or address, or its host if no other datanode runs there. With `force`,
    /// decommissioning starts even if it leaves some blocks under-replicated.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if the datanode is unknown or, without `force`, if too few other datanodes are in service.
    pub async fn decommission(
        &self,
        node: &str,
        force: bool,
    ) -> Result<DatanodeReport, ClientError> {
        let request =
            wire::SetNodeModeRequest { force, ..mode_request(node, wire::NodeMode::Draining) };
        self.metadata().set_node_mode(request).await
    }

    /// Returns a datanode that is draining or in maintenance to service.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if the datanode is unknown.
    pub async fn recommission(&self, node: &str) -> Result<DatanodeReport, ClientError> {
        self.metadata().set_node_mode(mode_request(node, wire::NodeMode::Unspecified)).await
    }

    /// Puts a datanode into maintenance for `duration`. During that time it may be offline without causing
    /// re-replication, as long as each of its blocks has a live replica elsewhere.
    ///
    /// The datanode can be stopped once [`DatanodeReport::safe_to_stop`] is set.
    ///
    /// If the future is dropped, maintenance may or may not have started. Repeating the call restarts the period.
    ///
    /// # Errors
    /// Fails if the datanode is unknown, or if the duration is 0 or more than a year.
    pub async fn enter_maintenance(
        &self,
        node: &str,
        duration: Duration,
    ) -> Result<DatanodeReport, ClientError> {
        let duration_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let request = mode_request(node, wire::NodeMode::Maintenance);
        self.metadata().set_node_mode(wire::SetNodeModeRequest { duration_ms, ..request }).await
    }

    /// Starts the balancer, which moves blocks until each datanode's utilization is within `threshold_ppm` millionths
    /// of the cluster's.
    ///
    /// A running balancer continues with the new settings. The balancer stops when the namenode process exits.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if the threshold is out of range or no namenode responds.
    pub async fn start_balance(
        &self,
        threshold_ppm: u32,
        bytes_per_sec: Option<u64>,
    ) -> Result<BalanceReport, ClientError> {
        let bytes_per_sec = bytes_per_sec.unwrap_or(0);
        let action = wire::balance_request::Action::Start as i32;
        let request =
            wire::BalanceRequest { action, threshold_ppm, bytes_per_sec, automatic: None };
        self.metadata().balance(request).await
    }

    /// Stops the balancer. No new moves start, and those in progress run to completion. Automatic balancing resumes
    /// after an hour or a failover.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if no namenode responds.
    pub async fn stop_balance(&self) -> Result<BalanceReport, ClientError> {
        let action = wire::balance_request::Action::Stop as i32;
        self.metadata().balance(wire::BalanceRequest { action, ..Default::default() }).await
    }

    /// Turns automatic balancing on or off. The choice survives restarts and failovers.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if no namenode responds, or if a namenode's release or settings do not allow automatic balancing.
    pub async fn set_auto_balance(&self, on: bool) -> Result<BalanceReport, ClientError> {
        let request = wire::BalanceRequest { automatic: Some(on), ..Default::default() };
        self.metadata().balance(request).await
    }

    /// Returns the progress of the current or most recent balancer run. Cancel-safe.
    ///
    /// # Errors
    /// Fails if no namenode responds.
    pub async fn balance(&self) -> Result<BalanceReport, ClientError> {
        self.metadata().balance(wire::BalanceRequest::default()).await
    }

    /// Confirms that the namenode was restored from the right backup. Returns how many orphaned replicas were known.
    ///
    /// The trash, uploads and lifecycle rules then expire again, and erasure coding resumes. The datanodes permanently
    /// delete the orphaned replicas in the background. These belong to no file, but other backups may need them.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if no namenode responds or the caller is not a superuser.
    pub async fn discard_unknown(&self) -> Result<u64, ClientError> {
        self.metadata().discard_unknown().await
    }
}

fn mode_request(node: &str, mode: wire::NodeMode) -> wire::SetNodeModeRequest {
    wire::SetNodeModeRequest { node: node.to_owned(), mode: mode as i32, ..Default::default() }
}
