//! The gRPC service for administrators: cluster reports, fsck, repair, balancing and datanode management.

use std::pin::Pin;
use std::sync::Arc;

use doldam_proto::wire;
use doldam_proto::wire::admin_service_server::AdminService;
use doldam_runtime::Seams;
use futures::{Stream, StreamExt};
use tonic::{Request, Response, Status};

use super::controls::Controls;
use super::fsck;
use super::fsck::Fsck;
use super::node_mode::NodeAdmin;
use super::report::Reports;
use super::retirement::KeyRemoval;
use crate::audit::streamed::StreamedCall;
use crate::callers::Callers;
use crate::callers::User;
use crate::driver::Driver;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::view;
use crate::engine::tables::Tables;
use crate::metrics::Metrics;
use crate::metrics::{CallOutcome, Method};
use crate::rpc::admin::safe_mode::set_safe_mode;
use crate::rpc::datanode::restore_guard::RestoreGuard;
use crate::rpc::responder::Responder;
use crate::rpc::service::service;
use crate::rpc::{Leader, Parts};

/// Implements the gRPC `AdminService`.
pub(in crate::rpc) struct AdminApi {
    driver: Driver,
    seams: Seams,
    metrics: Arc<Metrics>,
    callers: Arc<Callers>,
    responder: Arc<Responder>,
    restore_guard: Arc<RestoreGuard>,
    reports: Arc<Reports>,
    controls: Controls,
    nodes: NodeAdmin,
    fsck: Arc<Fsck>,
}

impl AdminApi {
    pub(in crate::rpc) fn new(leader: &Leader, parts: &Parts) -> Self {
        Self {
            driver: leader.driver.clone(),
            seams: leader.seams.clone(),
            metrics: Arc::clone(&leader.metrics),
            callers: Arc::clone(&leader.callers),
            responder: Arc::clone(&parts.responder),
            restore_guard: Arc::clone(&parts.restore_guard),
            reports: Arc::clone(&parts.reports),
            controls: Controls::new(leader, parts),
            nodes: NodeAdmin::new(leader, parts),
            fsck: Arc::clone(&parts.fsck),
        }
    }
}

type FsckStream = Pin<Box<dyn Stream<Item = Result<wire::FsckFile, Status>> + Send>>;

service!(
    impl AdminService for AdminApi {
        type FsckStream = FsckStream;

        async fn report(
            &self,
            _request: Request<wire::ReportRequest>,
        ) -> Result<Response<wire::ReportResponse>, Status> {
            self.responder.answer(Method::Report, self.reports.report()).await
        }

        async fn fsck(
            &self,
            request: Request<wire::FsckRequest>,
        ) -> Result<Response<FsckStream>, Status> {
            let caller = match restricted_user(&request).cloned() {
                Some(caller) => Some(self.callers.complete(caller).await?),
                None => None,
            };
            let request = request.into_inner();
            let started = self.seams.clock.now();
            let path = view::parse_path(&request.path)?;
            self.responder.confirmed(Method::Fsck, self.driver.ticket(), Ok(())).await?;
            if let Some(caller) = &caller {
                let check = |tables: &dyn Tables| {
                    access::check(tables, caller, Protocol::Native, Operation::Read, &path)
                };
                self.driver.read(check).await?;
            }
            let metrics = Arc::clone(&self.metrics);
            let clock = Arc::clone(&self.seams.clock);
            let files = fsck::files(Arc::clone(&self.fsck), caller, path, request);
            let audited = Arc::new(StreamedCall::default());
            let call = Arc::clone(&audited);
            let files = files.map(move |file| {
                file.map_err(Status::from).inspect_err(|status| call.end(Some(status)))
            });
            let counted = files.chain(futures::stream::poll_fn(move |_| {
                let took = clock.now().saturating_sub(started);
                metrics.call(Method::Fsck, CallOutcome::Done, took);
                std::task::Poll::Ready(None)
            }));
            let mut response = Response::<FsckStream>::new(Box::pin(counted));
            response.extensions_mut().insert(audited);
            Ok(response)
        }

        async fn repair(
            &self,
            request: Request<wire::RepairRequest>,
        ) -> Result<Response<wire::RepairResponse>, Status> {
            self.responder.answer(Method::Repair, self.reports.repair(request.into_inner())).await
        }

        async fn activity(
            &self,
            request: Request<wire::ActivityRequest>,
        ) -> Result<Response<wire::ActivityResponse>, Status> {
            let clock = &self.seams.clock;
            let whole_day = request.get_ref().whole_day;
            let report = self.metrics.activity.lock().report(clock.now(), clock.wall_ms(), whole_day);
            self.responder.answer(Method::Activity, std::future::ready(Ok(report))).await
        }

        async fn explain(
            &self,
            request: Request<wire::ExplainRequest>,
        ) -> Result<Response<wire::ExplainResponse>, Status> {
            let (metadata, extensions, request) = request.into_parts();
            let answer = async {
                self.reports.explain(self.callers.of_call(&metadata, &extensions).await?, request).await
            };
            self.responder.answer(Method::Explain, answer).await
        }

        async fn set_node_mode(
            &self,
            request: Request<wire::SetNodeModeRequest>,
        ) -> Result<Response<wire::SetNodeModeResponse>, Status> {
            let answer = async {
                self
                    .callers
                    .check_superuser(&request, "change the service state of datanodes")
                    .await?;
                self.nodes.set_node_mode(request.into_inner()).await
            };
            self.responder.answer(Method::SetNodeMode, answer).await
        }

        async fn balance(
            &self,
            request: Request<wire::BalanceRequest>,
        ) -> Result<Response<wire::BalanceResponse>, Status> {
            let answer = async {
                if request.get_ref().action() != wire::balance_request::Action::Unspecified
                    || request.get_ref().automatic.is_some()
                {
                    self.callers.check_superuser(&request, "start or stop balancing").await?;
                }
                self.controls.balance(request.into_inner()).await
            };
            self.responder.answer(Method::Balance, answer).await
        }

        async fn discard_unknown(
            &self,
            request: Request<wire::DiscardUnknownRequest>,
        ) -> Result<Response<wire::DiscardUnknownResponse>, Status> {
            let answer = async {
                let what = "confirm a restore";
                self.callers.check_superuser(&request, what).await?;
                self.restore_guard.discard_unknown().await
            };
            self.responder.answer(Method::DiscardUnknown, answer).await
        }

        async fn forget_node(
            &self,
            request: Request<wire::ForgetNodeRequest>,
        ) -> Result<Response<wire::ForgetNodeResponse>, Status> {
            let answer = async {
                self.callers.check_superuser(&request, "forget datanodes").await?;
                self.nodes.forget_node(request.into_inner(), KeyRemoval::Revoke).await
            };
            self.responder.answer(Method::ForgetNode, answer).await
        }

        async fn scale_nodes(
            &self,
            request: Request<wire::ScaleNodesRequest>,
        ) -> Result<Response<wire::ScaleNodesResponse>, Status> {
            let answer = async {
                self.callers.check_superuser(&request, "scale datanodes").await?;
                self.nodes.scale_nodes(request.into_inner()).await
            };
            self.responder.answer(Method::ScaleNodes, answer).await
        }

        async fn resume_repair(
            &self,
            request: Request<wire::ResumeRepairRequest>,
        ) -> Result<Response<wire::ResumeRepairResponse>, Status> {
            let answer = async {
                self.callers.check_superuser(&request, "end a repair pause").await?;
                self.controls.resume_repair().await
            };
            self.responder.answer(Method::ResumeRepair, answer).await
        }

        async fn set_safe_mode(
            &self,
            request: Request<wire::SetSafeModeRequest>,
        ) -> Result<Response<wire::SetSafeModeResponse>, Status> {
            let answer = async {
                self.callers.check_superuser(&request, "enter or leave safe mode").await?;
                set_safe_mode(&self.driver, request.get_ref().on).await.map(|()| wire::SetSafeModeResponse {})
            };
            self.responder.answer(Method::SetSafeMode, answer).await
        }

        async fn change_disk(
            &self,
            request: Request<wire::ChangeDiskRequest>,
        ) -> Result<Response<wire::ChangeDiskResponse>, Status> {
            let answer = async {
                self.callers.check_superuser(&request, "add or drain disks").await?;
                self.nodes.change_disk(request.into_inner()).await
            };
            self.responder.answer(Method::ChangeDisk, answer).await
        }

        async fn recover_lease(
            &self,
            request: Request<wire::RecoverLeaseRequest>,
        ) -> Result<Response<wire::RecoverLeaseResponse>, Status> {
            let answer = async {
                self.callers.check_superuser(&request, "take a lease from its writer").await?;
                self.controls.recover_lease(request.into_inner()).await
            };
            self.responder.answer(Method::RecoverLease, answer).await
        }

        async fn list_managed(
            &self,
            request: Request<wire::ListManagedRequest>,
        ) -> Result<Response<wire::ListManagedResponse>, Status> {
            let (metadata, extensions, request) = request.into_parts();
            let answer = async {
                self.reports.list_managed(self.callers.of_call(&metadata, &extensions).await?, request)
                    .await
            };
            self.responder.answer(Method::ListManaged, answer).await
        }
    }
);

/// Returns the caller if it is an authenticated user but not a superuser.
fn restricted_user<Q>(request: &Request<Q>) -> Option<&wire::Caller> {
    request.extensions().get::<User>().map(|user| &user.caller).filter(|caller| !caller.superuser)
}
