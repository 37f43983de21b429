//! The gRPC service for clients' metadata operations.

use std::sync::Arc;

use doldam_proto::limits::PROTOCOL_VERSION;
use doldam_proto::wire::client_service_server::ClientService;
use doldam_proto::{FsError, wire};
use doldam_runtime::Seams;
use tonic::{Request, Response, Status};

use super::erasure::ErasurePolicies;
use super::files::Files;
use super::history::History;
use super::lifecycles::Lifecycles;
use super::locate::Locator;
use super::locks::Locks;
use super::write::Writes;
use crate::audit::{AuditLog, AuditPaths};
use crate::callers::Callers;
use crate::callers::User;
use crate::config::NamenodeConfig;
use crate::config::address::is_loopback;
use crate::driver::Driver;
use crate::metrics::Method;
use crate::role::Role;
use crate::rpc::responder::Responder;
use crate::rpc::service::service;
use crate::rpc::{Gate, Leader, Parts};

/// Implements the gRPC `ClientService`.
pub(in crate::rpc) struct ClientApi {
    pub(super) driver: Driver,
    pub(super) config: Arc<NamenodeConfig>,
    pub(super) seams: Seams,
    pub(super) role: Arc<Role>,
    pub(super) gate: Arc<Gate>,
    pub(super) callers: Arc<Callers>,
    pub(super) audit: Option<Arc<AuditLog>>,
    pub(super) local_addr: String,
    pub(super) responder: Arc<Responder>,
    pub(super) writes: Arc<Writes>,
    pub(super) locator: Arc<Locator>,
    pub(super) erasure: Arc<ErasurePolicies>,
    pub(super) files: Arc<Files>,
    lifecycles: Lifecycles,
    history: History,
    locks: Locks,
}

impl ClientApi {
    pub(in crate::rpc) fn new(leader: &Leader, parts: &Parts) -> Self {
        Self {
            driver: leader.driver.clone(),
            config: Arc::clone(&leader.config),
            seams: leader.seams.clone(),
            role: Arc::clone(&leader.role),
            gate: Arc::clone(&leader.gate),
            callers: Arc::clone(&leader.callers),
            audit: leader.audit.clone(),
            local_addr: leader.local_addr.clone(),
            responder: Arc::clone(&parts.responder),
            writes: Arc::clone(&parts.writes),
            locator: Arc::clone(&parts.locator),
            erasure: Arc::clone(&parts.erasure),
            files: Arc::clone(&parts.files),
            lifecycles: Lifecycles(leader.driver.clone()),
            history: History::new(leader),
            locks: Locks::new(leader),
        }
    }

    fn greet(&self, request: wire::HelloRequest) -> Result<wire::HelloResponse, FsError> {
        check_version(request.protocol_version)?;
        Ok(wire::HelloResponse {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: self.driver.cluster_id().to_bytes(),
            lease_soft_ms: self.config.lease_soft.0.as_millis() as u64,
            default_replication: self.config.default_replication,
            default_block_bytes: self.config.default_block_bytes.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            wall_ms: self.seams.clock.wall_ms(),
            exposed: !self.role.security.is_required()
                && [&self.local_addr]
                    .into_iter()
                    .chain(&self.config.http)
                    .any(|address| !is_loopback(address)),
            group: Some(self.role.view()).filter(|view| !view.group_id.is_empty()),
        })
    }
}

/// Rejects a peer with a different protocol version.
pub(super) fn check_version(found: u32) -> Result<(), FsError> {
    if found == PROTOCOL_VERSION {
        return Ok(());
    }
    Err(FsError::WrongVersion { expected: PROTOCOL_VERSION, found })
}

macro_rules! calls {
    ($($method:ident $part:ident.$name:ident $request:ident $response:ident [$($about:ident)*];)*) => {
        service!(impl ClientService for ClientApi {
            async fn hello(
                &self,
                request: Request<wire::HelloRequest>,
            ) -> Result<Response<wire::HelloResponse>, Status> {
                let answer = async { self.greet(request.into_inner()) };
                self.responder.answer(Method::Hello, answer).await
            }

            async fn batch(
                &self,
                request: Request<wire::BatchRequest>,
            ) -> Result<Response<wire::BatchResponse>, Status> {
                self.run_batch(request).await
            }

            async fn change_object(
                &self,
                request: Request<wire::ChangeObjectRequest>,
            ) -> Result<Response<wire::ChangeObjectResponse>, Status> {
                let (metadata, extensions, message) = request.into_parts();
                let method = super::objects::method_of(&message);
                let begin = |audit: &AuditLog| audit.begin(method, &metadata, &extensions, &[&message.command]);
                let begun = self.audit.as_ref().map(|audit| (audit, begin(audit)));
                let answer = async {
                    let has_token = extensions.get::<User>().is_some_and(|user| user.has_token);
                    let caller = self.callers.of_call(&metadata, &extensions).await?;
                    self.files.change_object(caller, has_token, message).await
                };
                self.responder.answer_audited(method, begun, answer).await
            }

            async fn change_entry(
                &self,
                request: Request<wire::ChangeEntryRequest>,
            ) -> Result<Response<wire::ChangeEntryResponse>, Status> {
                let (metadata, extensions, message) = request.into_parts();
                let method = super::entries::method_of(&message);
                let begin = |audit: &AuditLog| audit.begin(method, &metadata, &extensions, &[&message.command]);
                let begun = self.audit.as_ref().map(|audit| (audit, begin(audit)));
                let answer = async {
                    self.files.change_entry(self.callers.of_call(&metadata, &extensions).await?, message).await
                };
                self.responder.answer_audited(method, begun, answer).await
            }

            $(
                async fn $name(
                    &self,
                    request: Request<wire::$request>,
                ) -> Result<Response<wire::$response>, Status> {
                    let (metadata, extensions, message) = request.into_parts();
                    let begun = self.audit.as_ref().and_then(|audit| {
                        let about: &[&dyn AuditPaths] = &[$(&message.$about),*];
                        let begin = || audit.begin(Method::$method, &metadata, &extensions, about);
                        (!about.is_empty()).then(|| (audit, begin()))
                    });
                    let answer = async {
                        self.$part.$name(self.callers.of_call(&metadata, &extensions).await?, message).await
                    };
                    let answered = self.responder.answer(Method::$method, answer).await;
                    if let Some((audit, begun)) = begun {
                        match &answered {
                            Ok(response) => audit.end_with(begun, response.get_ref()),
                            Err(refusal) => audit.end(begun, Some(refusal)),
                        }
                    }
                    answered
                }
            )*
        });
    };
}

// The brackets list the request fields that the audit log records. Calls with empty brackets are not audited.
calls! {
    Mkdir files.mkdir MkdirRequest MkdirResponse [path];
    Create writes.create CreateRequest CreateResponse [path];
    AllocateBlock writes.allocate_block AllocateBlockRequest AllocateBlockResponse [];
    CommitBlocks writes.commit_blocks CommitBlocksRequest CommitBlocksResponse [];
    Complete writes.complete CompleteRequest CompleteResponse [inode_id];
    Concat writes.concat ConcatRequest ConcatResponse [target sources];
    BeginPatch writes.begin_patch BeginPatchRequest BeginPatchResponse [path];
    SetLocks locks.set_locks SetLocksRequest SetLocksResponse [];
    TestLock locks.test_lock TestLockRequest TestLockResponse [];
    RecoverBlock writes.recover_block RecoverBlockRequest RecoverBlockResponse [];
    Flush writes.flush FlushRequest FlushResponse [inode_id];
    Append writes.append AppendRequest AppendResponse [path];
    Abandon writes.abandon AbandonRequest AbandonResponse [inode_id];
    RenewLease writes.renew_lease RenewLeaseRequest RenewLeaseResponse [];
    Locate locator.locate LocateRequest LocateResponse [path];
    Stat files.stat StatRequest StatResponse [path];
    StatBatch files.stat_batch StatBatchRequest StatBatchResponse [paths];
    List files.list ListRequest ListResponse [path];
    Rename files.rename RenameRequest RenameResponse [from to];
    Delete files.delete DeleteRequest DeleteResponse [path];
    Trash files.trash TrashRequest TrashResponse [path];
    ListTrash files.list_trash ListTrashRequest ListTrashResponse [];
    HistoryStatus history.history_status HistoryStatusRequest HistoryStatusResponse [];
    ListHistory history.list_history ListHistoryRequest ListHistoryResponse [path];
    PlanUndo history.plan_undo PlanUndoRequest PlanUndoResponse [path];
    ChangeHistory history.change_history ChangeHistoryRequest ChangeHistoryResponse [command];
    SetReplication files.set_replication SetReplicationRequest SetReplicationResponse [path];
    SetTimes files.set_times SetTimesRequest SetTimesResponse [path];
    SetAttributes files.set_attributes SetAttributesRequest SetAttributesResponse [path];
    SetXattr files.set_xattr SetXattrRequest SetXattrResponse [path];
    RemoveXattr files.remove_xattr RemoveXattrRequest RemoveXattrResponse [path];
    GetXattrs files.get_xattrs GetXattrsRequest GetXattrsResponse [path];
    ChangeAcl files.change_acl ChangeAclRequest ChangeAclResponse [path];
    GetAcl files.get_acl GetAclRequest GetAclResponse [path];
    ReportBadReplica files.report_bad_replica ReportBadReplicaRequest ReportBadReplicaResponse [];
    SetPolicy files.set_policy SetPolicyRequest SetPolicyResponse [path];
    SetErasurePolicy erasure.set_erasure_policy SetErasurePolicyRequest SetErasurePolicyResponse [path];
    GetErasurePolicy erasure.get_erasure_policy GetErasurePolicyRequest GetErasurePolicyResponse [path];
    ListErasurePolicies erasure.list_erasure_policies ListErasurePoliciesRequest ListErasurePoliciesResponse [];
    ListLifecycles lifecycles.list_lifecycles ListLifecyclesRequest ListLifecyclesResponse [];
    SetUserQuota files.set_user_quota SetUserQuotaRequest SetUserQuotaResponse [user];
    ListUserQuotas files.list_user_quotas ListUserQuotasRequest ListUserQuotasResponse [];
    CreateSnapshot files.create_snapshot CreateSnapshotRequest CreateSnapshotResponse [path name];
    DeleteSnapshot files.delete_snapshot DeleteSnapshotRequest DeleteSnapshotResponse [path name];
    RenameSnapshot files.rename_snapshot RenameSnapshotRequest RenameSnapshotResponse [path from to];
    ChangeSnapshots files.change_snapshots ChangeSnapshotsRequest ChangeSnapshotsResponse [command];
    DescribeSnapshot files.describe_snapshot DescribeSnapshotRequest DescribeSnapshotResponse [path name];
    ListSchedules files.list_schedules ListSchedulesRequest ListSchedulesResponse [];
    StatObject files.stat_object StatObjectRequest ObjectInfo [name];
    ListKeys files.list_keys ListKeysRequest ListKeysResponse [name];
    ListUploads files.list_uploads ListUploadsRequest ListUploadsResponse [name];
    ListParts files.list_parts ListPartsRequest ListPartsResponse [name];
}
