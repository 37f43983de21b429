//! The gRPC service for administrators: cluster reports, fsck, repair, balancing and datanode management.

use std::pin::Pin;
use std::sync::Arc;

use doldam_proto::wire::admin_service_server::AdminService;
use doldam_proto::wire::command::Change;
use doldam_proto::{FsError, wire};
use futures::{Stream, StreamExt};
use tonic::{Request, Response, Status};

use super::fsck;
use super::retirement::KeyRemoval;
use crate::audit::streamed::StreamedCall;
use crate::callers::User;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::view;
use crate::engine::tables::Tables;
use crate::metrics::{CallOutcome, Method};
use crate::rpc::Context;
use crate::rpc::service::service;

/// Implements the gRPC `AdminService`.
pub(in crate::rpc) struct AdminApi(pub(in crate::rpc) Arc<Context>);

type FsckStream = Pin<Box<dyn Stream<Item = Result<wire::FsckFile, Status>> + Send>>;

service!(
    impl AdminService for AdminApi {
        type FsckStream = FsckStream;

        async fn report(
            &self,
            _request: Request<wire::ReportRequest>,
        ) -> Result<Response<wire::ReportResponse>, Status> {
            self.0.answer(Method::Report, self.0.report()).await
        }

        async fn fsck(
            &self,
            request: Request<wire::FsckRequest>,
        ) -> Result<Response<FsckStream>, Status> {
            let caller = match restricted_user(&request).cloned() {
                Some(caller) => Some(self.0.callers.complete(caller).await?),
                None => None,
            };
            let request = request.into_inner();
            let started = self.0.seams.clock.now();
            let path = view::parse_path(&request.path)?;
            self.0.confirmed(Method::Fsck, self.0.driver.ticket(), Ok(())).await?;
            if let Some(caller) = &caller {
                let check = |tables: &dyn Tables| {
                    access::check(tables, caller, Protocol::Native, Operation::Read, &path)
                };
                self.0.driver.read(check).await?;
            }
            let metrics = Arc::clone(&self.0.metrics);
            let clock = Arc::clone(&self.0.seams.clock);
            let files = fsck::files(Arc::clone(&self.0), caller, path, request);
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
            self.0.answer(Method::Repair, self.0.repair(request.into_inner())).await
        }

        async fn activity(
            &self,
            request: Request<wire::ActivityRequest>,
        ) -> Result<Response<wire::ActivityResponse>, Status> {
            let clock = &self.0.seams.clock;
            let whole_day = request.get_ref().whole_day;
            let report = self.0.metrics.activity.lock().report(clock.now(), clock.wall_ms(), whole_day);
            self.0.answer(Method::Activity, std::future::ready(Ok(report))).await
        }

        async fn explain(
            &self,
            request: Request<wire::ExplainRequest>,
        ) -> Result<Response<wire::ExplainResponse>, Status> {
            let (metadata, extensions, request) = request.into_parts();
            let answer = async {
                self.0.explain(self.0.callers.of_call(&metadata, &extensions).await?, request).await
            };
            self.0.answer(Method::Explain, answer).await
        }

        async fn set_node_mode(
            &self,
            request: Request<wire::SetNodeModeRequest>,
        ) -> Result<Response<wire::SetNodeModeResponse>, Status> {
            let answer = async {
                self.0
                    .callers
                    .check_superuser(&request, "change the service state of datanodes")
                    .await?;
                self.0.set_node_mode(request.into_inner()).await
            };
            self.0.answer(Method::SetNodeMode, answer).await
        }

        async fn balance(
            &self,
            request: Request<wire::BalanceRequest>,
        ) -> Result<Response<wire::BalanceResponse>, Status> {
            let answer = async {
                if request.get_ref().action() != wire::balance_request::Action::Unspecified
                    || request.get_ref().automatic.is_some()
                {
                    self.0.callers.check_superuser(&request, "start or stop balancing").await?;
                }
                self.0.balance(request.into_inner()).await
            };
            self.0.answer(Method::Balance, answer).await
        }

        async fn discard_unknown(
            &self,
            request: Request<wire::DiscardUnknownRequest>,
        ) -> Result<Response<wire::DiscardUnknownResponse>, Status> {
            let answer = async {
                let what = "discard unknown replicas";
                self.0.callers.check_superuser(&request, what).await?;
                self.0.discard_unknown().await
            };
            self.0.answer(Method::DiscardUnknown, answer).await
        }

        async fn forget_node(
            &self,
            request: Request<wire::ForgetNodeRequest>,
        ) -> Result<Response<wire::ForgetNodeResponse>, Status> {
            let answer = async {
                self.0.callers.check_superuser(&request, "forget datanodes").await?;
                self.0.forget_node(request.into_inner(), KeyRemoval::Revoke).await
            };
            self.0.answer(Method::ForgetNode, answer).await
        }

        async fn scale_nodes(
            &self,
            request: Request<wire::ScaleNodesRequest>,
        ) -> Result<Response<wire::ScaleNodesResponse>, Status> {
            let answer = async {
                self.0.callers.check_superuser(&request, "scale datanodes").await?;
                self.0.scale_nodes(request.into_inner()).await
            };
            self.0.answer(Method::ScaleNodes, answer).await
        }

        async fn resume_repair(
            &self,
            request: Request<wire::ResumeRepairRequest>,
        ) -> Result<Response<wire::ResumeRepairResponse>, Status> {
            let answer = async {
                self.0.callers.check_superuser(&request, "end a repair pause").await?;
                self.0.resume_repair().await
            };
            self.0.answer(Method::ResumeRepair, answer).await
        }

        async fn set_safe_mode(
            &self,
            request: Request<wire::SetSafeModeRequest>,
        ) -> Result<Response<wire::SetSafeModeResponse>, Status> {
            let answer = async {
                self.0.callers.check_superuser(&request, "enter or leave safe mode").await?;
                self.0.set_safe_mode(request.get_ref().on).await.map(|()| wire::SetSafeModeResponse {})
            };
            self.0.answer(Method::SetSafeMode, answer).await
        }

        async fn change_disk(
            &self,
            request: Request<wire::ChangeDiskRequest>,
        ) -> Result<Response<wire::ChangeDiskResponse>, Status> {
            let answer = async {
                self.0.callers.check_superuser(&request, "add or drain disks").await?;
                self.0.change_disk(request.into_inner()).await
            };
            self.0.answer(Method::ChangeDisk, answer).await
        }

        async fn recover_lease(
            &self,
            request: Request<wire::RecoverLeaseRequest>,
        ) -> Result<Response<wire::RecoverLeaseResponse>, Status> {
            let answer = async {
                self.0.callers.check_superuser(&request, "take a lease from its writer").await?;
                self.0.recover_lease(request.into_inner()).await
            };
            self.0.answer(Method::RecoverLease, answer).await
        }

        async fn list_managed(
            &self,
            request: Request<wire::ListManagedRequest>,
        ) -> Result<Response<wire::ListManagedResponse>, Status> {
            let (metadata, extensions, request) = request.into_parts();
            let answer = async {
                self.0
                    .list_managed(self.0.callers.of_call(&metadata, &extensions).await?, request)
                    .await
            };
            self.0.answer(Method::ListManaged, answer).await
        }
    }
);

impl Context {
    pub(in crate::rpc) async fn is_in_safe_mode(&self) -> Result<bool, FsError> {
        self.driver.read(|tables| Ok(view::is_in_safe_mode(tables)?)).await
    }

    pub(in crate::rpc) async fn set_safe_mode(&self, on: bool) -> Result<(), FsError> {
        if self.is_in_safe_mode().await? != on {
            self.driver.propose(None, Change::SetSafeMode(wire::SetSafeModeCommand { on })).await?;
            tracing::warn!(on, "an administrator changed safe mode");
        }
        Ok(())
    }

    /// Returns the cluster report once a quorum has confirmed that this namenode is the leader.
    pub(crate) async fn confirmed_report(&self) -> Result<wire::ReportResponse, FsError> {
        let ticket = self.driver.ticket();
        self.confirmed(Method::Report, ticket, self.report().await).await
    }

    pub(in crate::rpc) async fn report(&self) -> Result<wire::ReportResponse, FsError> {
        let was_complete = self.cluster_state.is_complete();
        let read = self.driver.read(|tables| {
            Ok((view::totals(tables)?, self.cluster_state.block_counts(&self.driver, tables)?))
        });
        let (totals, counts) = read.await?;
        let repair = self.cluster_state.repair();
        let now = self.cluster_state.now();
        let datanodes = self.reports_of(|_| true).await?;
        let unknown_replicas = self.unknown_replicas().await?;
        let replaced = self.replaced_datanodes().await?;
        let open_files = self.open_files().await?;
        let disk = self.metrics.last_disk_space();
        let sum = |of: fn(&wire::DatanodeReport) -> u64| -> u64 {
            datanodes
                .iter()
                .filter(|node| !is_dead(node))
                .fold(0, |sum: u64, node| sum.saturating_add(of(node)))
        };
        Ok(wire::ReportResponse {
            cluster_id: self.driver.cluster_id().to_bytes(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: now.as_millis() as u64,
            files: totals.files,
            directories: totals.directories,
            blocks: totals.blocks,
            under_replicated: counts.under_replicated,
            corrupt: counts.corrupt,
            missing: counts.missing,
            repairs_running: repair.running as u64,
            repairs_waiting: repair.waiting as u64,
            capacity: sum(|node| node.capacity),
            used: sum(|node| node.used),
            available: sum(|node| node.available),
            repair_paused: repair.paused,
            journal_sync_us: self.metrics.recent_journal_us(self.seams.clock.now()),
            calls: self.metrics.calls_of_clients(),
            unknown_replicas,
            namenode_capacity: disk.total,
            namenode_available: disk.available,
            refused: self.refused_datanodes(),
            replaced,
            erasure: self.driver.read(|tables| self.erasure_report(tables)).await?,
            group: Some(self.gate.role.view()),
            open_files: Some(open_files),
            incomplete: !was_complete || !self.cluster_state.is_complete(),
            auto_balance: self.balances_automatically().await?,
            safe_mode: self.is_in_safe_mode().await?,
            blocking_files: self.blocking_files(&datanodes).await?,
            audit_failure: self
                .audit
                .as_ref()
                .and_then(|audit| audit.failure())
                .unwrap_or_default(),
            backups: Some(self.backups.report()),
            datanodes,
        })
    }
}

/// Returns the caller if it is an authenticated user but not a superuser.
fn restricted_user<Q>(request: &Request<Q>) -> Option<&wire::Caller> {
    request.extensions().get::<User>().map(|user| &user.caller).filter(|caller| !caller.superuser)
}

fn is_dead(node: &wire::DatanodeReport) -> bool {
    node.node.as_ref().is_some_and(|node| node.state() == wire::NodeState::Dead)
}
