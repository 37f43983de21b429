//! Hadoop calls about the cluster, and default responses for clients that probe for optional features.

#![expect(clippy::unused_async, reason = "all entries of the method table have one shape")]

use doldam_hadoop::checksum::CHUNK_BYTES;
use doldam_hadoop::convert::HOT_POLICY_ID;
use doldam_hadoop::wire;
use doldam_hadoop::wire::datanode::AdminState;
use doldam_hadoop::wire::datanode_report_request::Selection;
use doldam_hadoop::wire::safe_mode_request::Action;
use doldam_proto::node::{NodeAddress, NodeState};
use doldam_proto::wire::{DatanodeReport, NodeMode};

use super::{Invocation, Refusal, Reply};

const HOT: &str = "HOT";

fn admin_state(report: &DatanodeReport) -> AdminState {
    match (report.mode(), report.safe_to_stop) {
        (NodeMode::Unspecified, _) => AdminState::Normal,
        (NodeMode::Draining, false) => AdminState::Decommissioning,
        (NodeMode::Draining, true) => AdminState::Decommissioned,
        (NodeMode::Maintenance, false) => AdminState::EnteringMaintenance,
        (NodeMode::Maintenance, true) => AdminState::InMaintenance,
    }
}

impl Invocation<'_> {
    pub(super) async fn nothing(&self, request: wire::Empty) -> Reply<wire::Empty> {
        Ok(request)
    }

    pub(super) async fn server_defaults(
        &self,
        _: wire::Empty,
    ) -> Reply<wire::ServerDefaultsResponse> {
        let config = &self.context.config;
        let defaults = wire::server_defaults_response::Defaults {
            block_size: config.default_block_bytes.0,
            chunk_bytes: CHUNK_BYTES as u32,
            packet_bytes: 64 << 10,
            replication: config.default_replication,
            buffer_bytes: 4096,
            encrypt_transfer: Some(false),
            // With 0, the client uses its own `fs.trash.interval`.
            trash_interval: Some(0),
            checksum_type: Some(wire::ChecksumType::Crc32c.into()),
            key_provider: Some(String::new()),
            storage_policy: Some(HOT_POLICY_ID),
        };
        Ok(wire::ServerDefaultsResponse { defaults })
    }

    pub(super) async fn fs_stats(&self, _: wire::Empty) -> Reply<wire::FsStatsResponse> {
        let report = self.context.report().await?;
        Ok(wire::FsStatsResponse {
            capacity: report.capacity,
            used: report.used,
            remaining: report.available,
            under_replicated: report.under_replicated,
            corrupt: report.corrupt,
            missing: report.missing,
        })
    }

    pub(super) async fn datanode_report(
        &self,
        request: wire::DatanodeReportRequest,
    ) -> Reply<wire::DatanodeReportResponse> {
        let reports = self.context.reports_of(|_| true).await?;
        let (position, now) = (self.position(), self.context.seams.clock.wall_ms());
        let cluster = self.context.cluster_state.cluster();
        let describe = |report: &DatanodeReport| {
            let (node, state) =
                (NodeAddress::try_from(report.node.clone()?).ok()?, admin_state(report));
            let is_selected = match request.selection() {
                Selection::All => true,
                Selection::Live => node.state != NodeState::Dead,
                Selection::Dead => node.state == NodeState::Dead,
                Selection::Decommissioning => state == AdminState::Decommissioning,
                Selection::EnteringMaintenance => state == AdminState::EnteringMaintenance,
                Selection::InMaintenance => state == AdminState::InMaintenance,
            };
            is_selected.then(|| wire::Datanode {
                capacity: Some(report.capacity),
                used: Some(report.used),
                remaining: Some(report.available),
                pool_used: Some(report.used),
                last_heartbeat_ms: Some(now.saturating_sub(report.silent_ms)),
                active_streams: Some(report.active_streams),
                non_dfs_used: Some(
                    report.capacity.saturating_sub(report.used.saturating_add(report.available)),
                ),
                admin_state: Some(state.into()),
                blocks: Some(report.replicas as u32),
                ..position.datanode(&cluster, &node)
            })
        };
        Ok(wire::DatanodeReportResponse {
            datanodes: reports.iter().filter_map(describe).collect(),
        })
    }

    pub(super) async fn safe_mode(
        &self,
        request: wire::SafeModeRequest,
    ) -> Reply<wire::BoolResponse> {
        if request.action() == Action::Enter {
            return Err(Refusal::unsupported("/", "safe mode"));
        }
        Ok(wire::BoolResponse { result: false })
    }

    pub(super) async fn service_state(&self, _: wire::Empty) -> Reply<wire::ServiceStateResponse> {
        Ok(wire::ServiceStateResponse { state: wire::service_state_response::State::Active.into() })
    }

    pub(super) async fn enclosing_root(&self, _: wire::Empty) -> Reply<wire::PathResponse> {
        Ok(wire::PathResponse { path: "/".to_owned() })
    }

    pub(super) async fn storage_policies(
        &self,
        _: wire::Empty,
    ) -> Reply<wire::StoragePoliciesResponse> {
        let for_creation =
            wire::storage_policy::Types { types: vec![wire::StorageType::Disk.into()] };
        let hot = wire::StoragePolicy { id: HOT_POLICY_ID, name: HOT.to_owned(), for_creation };
        Ok(wire::StoragePoliciesResponse { policies: vec![hot] })
    }

    pub(super) async fn storage_policy(
        &self,
        request: wire::PathRequest,
    ) -> Reply<wire::StoragePoliciesResponse> {
        self.storage_policies(self.exists(request).await?).await
    }

    pub(super) async fn set_storage_policy(
        &self,
        request: wire::SetStoragePolicyRequest,
    ) -> Reply<wire::Empty> {
        check_storage_policy(&request.path, &request.policy)?;
        self.exists(wire::PathRequest { path: request.path }).await
    }
}

pub(super) fn check_storage_policy(path: &str, policy: &str) -> Reply<()> {
    if policy.eq_ignore_ascii_case(HOT) {
        return Ok(());
    }
    Err(Refusal::unsupported(path, "storage policies other than HOT"))
}
