//! The administration service of the fake namenode.

use std::collections::VecDeque;
use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::wire::{self, admin_service_server::AdminService};
use futures::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use tonic::{Request, Response, Status};

use super::CLUSTER;

type Walk = Vec<Result<wire::FsckFile, FsError>>;

/// Scripted responses to administration calls. `findings` are the results of `fsck`, and an error among them ends the
/// walk. A sign of progress precedes each.
#[derive(Clone, Default)]
pub(crate) struct FakeAdmin {
    pub(crate) findings: Arc<Mutex<Walk>>,
    /// Whole responses to `fsck`, which are used first. Each follows the `resume_after` that its call must have.
    pub(crate) walks: Arc<Mutex<VecDeque<(&'static str, Walk)>>>,
    pub(crate) report: Arc<Mutex<wire::ReportResponse>>,
    pub(crate) repair: Arc<Mutex<wire::RepairResponse>>,
    /// The `SetNodeMode` requests received so far.
    pub(crate) asked: Arc<Mutex<Vec<wire::SetNodeModeRequest>>>,
}

impl FakeAdmin {
    pub(crate) fn new() -> Self {
        let node = wire::NodeAddress {
            node_id: 7,
            address: "a:1".into(),
            rack: "/r".into(),
            state: wire::NodeState::Suspect as i32,
            ..Default::default()
        };
        let datanode = wire::DatanodeReport {
            node: Some(node),
            node_uuid: vec![5; 16].into(),
            replicas: 12,
            scrub_passes: 3,
            scrub_oldest_secs: 90,
            ..Default::default()
        };
        let report = wire::ReportResponse {
            cluster_id: CLUSTER.to_bytes(),
            files: 3,
            datanodes: vec![datanode],
            ..Default::default()
        };
        Self { report: Arc::new(Mutex::new(report)), ..Self::default() }
    }
}

#[tonic::async_trait]
impl AdminService for FakeAdmin {
    async fn report(
        &self,
        _request: Request<wire::ReportRequest>,
    ) -> Result<Response<wire::ReportResponse>, Status> {
        Ok(Response::new(self.report.lock().clone()))
    }

    async fn repair(
        &self,
        request: Request<wire::RepairRequest>,
    ) -> Result<Response<wire::RepairResponse>, Status> {
        let request = request.into_inner();
        let mut answer = self.repair.lock().clone();
        answer.blocks.truncate(request.blocks_max as usize);
        Ok(Response::new(answer))
    }

    async fn explain(
        &self,
        request: Request<wire::ExplainRequest>,
    ) -> Result<Response<wire::ExplainResponse>, Status> {
        let path = request.into_inner().path;
        Err(FsError::NotFound { path }.into())
    }

    async fn set_node_mode(
        &self,
        request: Request<wire::SetNodeModeRequest>,
    ) -> Result<Response<wire::SetNodeModeResponse>, Status> {
        let request = request.into_inner();
        let mut node = self.report.lock().datanodes[0].clone();
        (node.mode, node.maintenance_left_ms) = (request.mode, request.duration_ms);
        self.asked.lock().push(request);
        Ok(Response::new(wire::SetNodeModeResponse { node: Some(node) }))
    }

    async fn balance(
        &self,
        request: Request<wire::BalanceRequest>,
    ) -> Result<Response<wire::BalanceResponse>, Status> {
        let wire::BalanceRequest { action, threshold_ppm, bytes_per_sec, .. } =
            request.into_inner();
        let running = action == wire::balance_request::Action::Start as i32;
        let status =
            wire::BalanceStatus { running, threshold_ppm, bytes_per_sec, ..Default::default() };
        Ok(Response::new(wire::BalanceResponse { status: Some(status), switched: false }))
    }

    async fn discard_unknown(
        &self,
        _request: Request<wire::DiscardUnknownRequest>,
    ) -> Result<Response<wire::DiscardUnknownResponse>, Status> {
        let replicas = std::mem::take(&mut self.report.lock().unknown_replicas);
        Ok(Response::new(wire::DiscardUnknownResponse { replicas }))
    }

    async fn forget_node(
        &self,
        _request: Request<wire::ForgetNodeRequest>,
    ) -> Result<Response<wire::ForgetNodeResponse>, Status> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn scale_nodes(
        &self,
        _request: Request<wire::ScaleNodesRequest>,
    ) -> Result<Response<wire::ScaleNodesResponse>, Status> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn resume_repair(
        &self,
        _request: Request<wire::ResumeRepairRequest>,
    ) -> Result<Response<wire::ResumeRepairResponse>, Status> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn set_safe_mode(
        &self,
        _request: Request<wire::SetSafeModeRequest>,
    ) -> Result<Response<wire::SetSafeModeResponse>, Status> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn change_disk(
        &self,
        _request: Request<wire::ChangeDiskRequest>,
    ) -> Result<Response<wire::ChangeDiskResponse>, Status> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn recover_lease(
        &self,
        _request: Request<wire::RecoverLeaseRequest>,
    ) -> Result<Response<wire::RecoverLeaseResponse>, Status> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn activity(
        &self,
        _request: Request<wire::ActivityRequest>,
    ) -> Result<Response<wire::ActivityResponse>, Status> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn list_managed(
        &self,
        _request: Request<wire::ListManagedRequest>,
    ) -> Result<Response<wire::ListManagedResponse>, Status> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    type FsckStream = BoxStream<'static, Result<wire::FsckFile, Status>>;

    async fn fsck(
        &self,
        request: Request<wire::FsckRequest>,
    ) -> Result<Response<Self::FsckStream>, Status> {
        assert!(request.get_ref().report_progress, "a long walk would time out");
        if let Some((resume_after, walk)) = self.walks.lock().pop_front() {
            assert_eq!(request.get_ref().resume_after, resume_after);
            return Ok(Response::new(stream::iter(walk).map(|it| Ok(it?)).boxed()));
        }
        let findings = self.findings.lock().clone().into_iter();
        let findings = findings.flat_map(|finding| [Ok(wire::FsckFile::default()), finding]);
        let findings = findings.map(|finding| finding.map_err(Status::from));
        Ok(Response::new(stream::iter(findings).boxed()))
    }
}
