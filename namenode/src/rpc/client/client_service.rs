//! The gRPC service for clients' metadata operations.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::limits::{PROTOCOL_VERSION, STAT_BATCH_MAX};
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Access;
use doldam_proto::wire::client_service_server::ClientService;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller, outcome};
use tonic::{Request, Response, Status};

use super::catch_up::{IfUnknown, OpenFiles};
use super::require_capability;
use super::subtree::lacks_summary;
use crate::audit::{AuditLog, AuditPaths};
use crate::callers::User;
use crate::config::address::is_loopback;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::{NamespaceError, view};
use crate::engine::repair::Event;
use crate::engine::tables::Tables;
use crate::metrics::Method;
use crate::rpc::service::service;
use crate::rpc::{Context, check_text, request_of, wrong_outcome};

/// The number of paths that a batched stat looks up per acquisition of the namespace lock.
const STATS_PER_LOCK: usize = 64;

/// Implements the gRPC `ClientService`.
pub(in crate::rpc) struct ClientApi(pub(in crate::rpc) Arc<Context>);

impl Context {
    fn hello(&self, request: wire::HelloRequest) -> Result<wire::HelloResponse, FsError> {
        check_version(request.protocol_version)?;
        Ok(wire::HelloResponse {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: self.driver.cluster_id().to_bytes(),
            lease_soft_ms: self.config.lease_soft.0.as_millis() as u64,
            default_replication: self.config.default_replication,
            default_block_bytes: self.config.default_block_bytes.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            wall_ms: self.seams.clock.wall_ms(),
            exposed: !self.gate.role.security.is_required()
                && [&self.local_addr]
                    .into_iter()
                    .chain(&self.config.http)
                    .any(|it| !is_loopback(it)),
            group: Some(self.gate.role.view()).filter(|view| !view.group_id.is_empty()),
        })
    }

    pub(in crate::rpc) async fn mkdir(
        &self,
        caller: Caller,
        request: wire::MkdirRequest,
    ) -> Result<wire::MkdirResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::MkdirRequest { path, parents, permissions, masked_bits, .. } = request;
        let command = wire::MkdirCommand { path, parents, permissions, masked_bits };
        let outcome = self.driver.propose(Some(asked), Change::Mkdir(command)).await?;
        match outcome.kind {
            Some(outcome::Kind::Mkdir(made)) => Ok(wire::MkdirResponse { created: made.created }),
            _ => Err(wrong_outcome()),
        }
    }

    async fn stat(
        &self,
        caller: Caller,
        request: wire::StatRequest,
    ) -> Result<wire::StatResponse, FsError> {
        let path = view::parse_path(&request.path)?;
        let wanted = [(request.to_read, Access::Read), (request.to_write, Access::Write)];
        let wanted: Vec<Access> =
            wanted.into_iter().filter_map(|(is, access)| is.then_some(access)).collect();
        let entry = self.read_current(IfUnknown::UseRecorded, |tables, open| {
            access::check_access(tables, &caller, &path, &wanted)?;
            view::check_inodes(tables, &path, request.expected)?;
            let status = view::stat_for(tables, &caller, &path)?;
            open.note(&status);
            Ok(view::entry_of(tables, &path, status)?)
        });
        let mut entry = entry.await?;
        let status = &mut entry.status;
        if request.summarize && lacks_summary(status) {
            status.below = Some(Box::pin(self.summarize(&caller, &path)).await?);
        }
        require_capability(request.summary_optional || !lacks_summary(status))?;
        Ok(wire::StatResponse { status: Some(entry.into()) })
    }

    async fn stat_batch(
        &self,
        caller: Caller,
        request: wire::StatBatchRequest,
    ) -> Result<wire::StatBatchResponse, FsError> {
        if request.paths.len() > STAT_BATCH_MAX {
            let why = format!("{} paths exceed the limit of {STAT_BATCH_MAX}", request.paths.len());
            return Err(FsError::InvalidArgument { field: "paths".to_owned(), why });
        }
        let paths: Vec<FsPath> =
            request.paths.iter().map(|path| view::parse_path(path)).collect::<Result<_, _>>()?;
        let mut found = Vec::with_capacity(paths.len());
        for paths in paths.chunks(STATS_PER_LOCK) {
            let read = self.read_current(IfUnknown::UseRecorded, |tables, open| {
                let stat = |path| {
                    access::check(tables, &caller, Protocol::Native, Operation::Stat, path)?;
                    Ok(view::if_exists(view::stat_for(tables, &caller, path))?
                        .inspect(|status| open.note(status)))
                };
                paths.iter().map(stat).collect::<Result<Vec<_>, _>>()
            });
            found.extend(read.await?);
        }
        require_capability(request.summary_optional || !found.iter().flatten().any(lacks_summary))?;
        let entry = |status: Option<FileStatus>| wire::StatEntry { status: status.map(Into::into) };
        Ok(wire::StatBatchResponse { entries: found.into_iter().map(entry).collect() })
    }

    async fn list(
        &self,
        caller: Caller,
        request: wire::ListRequest,
    ) -> Result<wire::ListResponse, FsError> {
        let path = view::parse_path(&request.path)?;
        if request.with_attributes && !caller.superuser {
            let what = "read all attributes of a directory's entries".to_owned();
            return Err(FsError::SuperuserOnly { user: caller.user, what });
        }
        let read = self.read_current(IfUnknown::UseRecorded, |tables, open| {
            let mut page = read_page(tables, open, &caller, &path, &request)?;
            let attributes = if request.with_attributes {
                view::page_attributes(tables, &path, &mut page)?
            } else {
                Vec::new()
            };
            let inodes = page.entries.iter().map(|status| status.inode).collect();
            let is_plain = !path.has_snapshot() && !view::any_has_user_xattr(tables, inodes)?;
            let mut entries = Vec::with_capacity(page.entries.len());
            for status in page.entries {
                entries.push(view::entry_of(tables, &path, status)?);
            }
            Ok((entries, page.more, page.inode.0, is_plain, attributes))
        });
        let (entries, more, inode_id, has_no_user_xattrs, attributes) = read.await?;
        let mut statuses = entries.iter().map(|entry| &entry.status);
        require_capability(request.summary_optional || !statuses.any(lacks_summary))?;
        Ok(wire::ListResponse {
            entries: entries.into_iter().map(Into::into).collect(),
            more,
            inode_id,
            has_no_user_xattrs,
            attributes,
            with_attributes: request.with_attributes,
        })
    }

    async fn rename(
        &self,
        caller: Caller,
        request: wire::RenameRequest,
    ) -> Result<wire::RenameResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::RenameRequest { from, to, replace, access, .. } = request;
        let change =
            Change::Rename(wire::RenameCommand { from, to, replace, access: access.map(Box::new) });
        self.driver.propose(Some(asked), change).await?;
        Ok(wire::RenameResponse {})
    }

    async fn delete(
        &self,
        caller: Caller,
        request: wire::DeleteRequest,
    ) -> Result<wire::DeleteResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let command = wire::DeleteCommand { path: request.path, recursive: request.recursive };
        self.driver.propose(Some(asked), Change::Delete(command)).await?;
        Ok(wire::DeleteResponse {})
    }

    async fn set_replication(
        &self,
        caller: Caller,
        request: wire::SetReplicationRequest,
    ) -> Result<wire::SetReplicationResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::SetReplicationRequest { path, replication, keeps_stripes, .. } = request;
        self.check_replication(replication)?;
        let command =
            wire::SetReplicationCommand { path, replication, needs_replicas: !keeps_stripes };
        let change = Change::SetReplication(command);
        match self.driver.propose(Some(asked), change).await?.kind {
            Some(outcome::Kind::SetReplication(set)) => {
                Ok(wire::SetReplicationResponse { previous: set.previous })
            }
            _ => Err(wrong_outcome()),
        }
    }

    async fn set_times(
        &self,
        caller: Caller,
        request: wire::SetTimesRequest,
    ) -> Result<wire::SetTimesResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::SetTimesRequest { path, modified_ms, .. } = request;
        let change = Change::SetTimes(wire::SetTimesCommand { path, modified_ms });
        self.driver.propose(Some(asked), change).await?;
        Ok(wire::SetTimesResponse {})
    }

    pub(in crate::rpc) async fn report_bad_replica(
        &self,
        _caller: Caller,
        request: wire::ReportBadReplicaRequest,
    ) -> Result<wire::ReportBadReplicaResponse, FsError> {
        check_text("what", &request.what)?;
        let wire::ReportBadReplicaRequest { block_id, generation, node_id, what } = request;
        tracing::warn!(block_id, generation, node_id, what, "a reader reported a bad replica");
        let block = (BlockId(block_id), Generation(generation));
        let event = Event::Suspected(NodeId(node_id), block.0, block.1);
        if !self.cluster_state.tell(event).await {
            return Err(FsError::Unavailable { why: "the namenode is stopping".to_owned() });
        }
        Ok(wire::ReportBadReplicaResponse {})
    }
}

fn read_page(
    tables: &dyn Tables,
    open: &mut OpenFiles,
    caller: &Caller,
    path: &FsPath,
    request: &wire::ListRequest,
) -> Result<view::ListPage, NamespaceError> {
    access::check(tables, caller, Protocol::Native, Operation::List, path)?;
    let page = view::list_for(tables, caller, path, &request.start_after, request.max_entries)?;
    for status in &page.entries {
        open.note(status);
    }
    Ok(page)
}

/// Rejects a peer with a different protocol version.
pub(super) fn check_version(found: u32) -> Result<(), FsError> {
    if found == PROTOCOL_VERSION {
        return Ok(());
    }
    Err(FsError::WrongVersion { expected: PROTOCOL_VERSION, found })
}

macro_rules! calls {
    ($($method:ident $name:ident $request:ident $response:ident [$($about:ident)*];)*) => {
        service!(impl ClientService for ClientApi {
            async fn hello(
                &self,
                request: Request<wire::HelloRequest>,
            ) -> Result<Response<wire::HelloResponse>, Status> {
                let answer = async { self.0.hello(request.into_inner()) };
                self.0.answer(Method::Hello, answer).await
            }

            async fn batch(
                &self,
                request: Request<wire::BatchRequest>,
            ) -> Result<Response<wire::BatchResponse>, Status> {
                self.0.batch(request).await
            }

            async fn change_object(
                &self,
                request: Request<wire::ChangeObjectRequest>,
            ) -> Result<Response<wire::ChangeObjectResponse>, Status> {
                let (metadata, extensions, message) = request.into_parts();
                let method = super::objects::method_of(&message);
                let begin = |audit: &AuditLog| audit.begin(method, &metadata, &extensions, &[&message.command]);
                let begun = self.0.audit.as_ref().map(|audit| (audit, begin(audit)));
                let answer = async {
                    let has_token = extensions.get::<User>().is_some_and(|user| user.has_token);
                    let caller = self.0.callers.of_call(&metadata, &extensions).await?;
                    self.0.change_object(caller, has_token, message).await
                };
                let answered = self.0.answer(method, answer).await;
                if let Some((audit, begun)) = begun {
                    audit.end(begun, answered.as_ref().err());
                }
                answered
            }

            async fn change_entry(
                &self,
                request: Request<wire::ChangeEntryRequest>,
            ) -> Result<Response<wire::ChangeEntryResponse>, Status> {
                let (metadata, extensions, message) = request.into_parts();
                let method = super::entries::method_of(&message);
                let begin = |audit: &AuditLog| audit.begin(method, &metadata, &extensions, &[&message.command]);
                let begun = self.0.audit.as_ref().map(|audit| (audit, begin(audit)));
                let answer = async {
                    self.0.change_entry(self.0.callers.of_call(&metadata, &extensions).await?, message).await
                };
                let answered = self.0.answer(method, answer).await;
                if let Some((audit, begun)) = begun {
                    audit.end(begun, answered.as_ref().err());
                }
                answered
            }

            $(
                async fn $name(
                    &self,
                    request: Request<wire::$request>,
                ) -> Result<Response<wire::$response>, Status> {
                    let (metadata, extensions, message) = request.into_parts();
                    let begun = self.0.audit.as_ref().and_then(|audit| {
                        let about: &[&dyn AuditPaths] = &[$(&message.$about),*];
                        let begin = || audit.begin(Method::$method, &metadata, &extensions, about);
                        (!about.is_empty()).then(|| (audit, begin()))
                    });
                    let answer = async {
                        self.0.$name(self.0.callers.of_call(&metadata, &extensions).await?, message).await
                    };
                    let answered = self.0.answer(Method::$method, answer).await;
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
    Mkdir mkdir MkdirRequest MkdirResponse [path];
    Create create CreateRequest CreateResponse [path];
    AllocateBlock allocate_block AllocateBlockRequest AllocateBlockResponse [];
    CommitBlocks commit_blocks CommitBlocksRequest CommitBlocksResponse [];
    Complete complete CompleteRequest CompleteResponse [inode_id];
    Concat concat ConcatRequest ConcatResponse [target sources];
    RecoverBlock recover_block RecoverBlockRequest RecoverBlockResponse [];
    Flush flush FlushRequest FlushResponse [inode_id];
    Append append AppendRequest AppendResponse [path];
    Abandon abandon AbandonRequest AbandonResponse [inode_id];
    RenewLease renew_lease RenewLeaseRequest RenewLeaseResponse [];
    Locate locate LocateRequest LocateResponse [path];
    Stat stat StatRequest StatResponse [path];
    StatBatch stat_batch StatBatchRequest StatBatchResponse [paths];
    List list ListRequest ListResponse [path];
    Rename rename RenameRequest RenameResponse [from to];
    Delete delete DeleteRequest DeleteResponse [path];
    Trash trash TrashRequest TrashResponse [path];
    ListTrash list_trash ListTrashRequest ListTrashResponse [];
    SetReplication set_replication SetReplicationRequest SetReplicationResponse [path];
    SetTimes set_times SetTimesRequest SetTimesResponse [path];
    SetAttributes set_attributes SetAttributesRequest SetAttributesResponse [path];
    SetXattr set_xattr SetXattrRequest SetXattrResponse [path];
    RemoveXattr remove_xattr RemoveXattrRequest RemoveXattrResponse [path];
    GetXattrs get_xattrs GetXattrsRequest GetXattrsResponse [path];
    ChangeAcl change_acl ChangeAclRequest ChangeAclResponse [path];
    GetAcl get_acl GetAclRequest GetAclResponse [path];
    ReportBadReplica report_bad_replica ReportBadReplicaRequest ReportBadReplicaResponse [];
    SetPolicy set_policy SetPolicyRequest SetPolicyResponse [path];
    SetErasurePolicy set_erasure_policy SetErasurePolicyRequest SetErasurePolicyResponse [path];
    GetErasurePolicy get_erasure_policy GetErasurePolicyRequest GetErasurePolicyResponse [path];
    ListErasurePolicies list_erasure_policies ListErasurePoliciesRequest ListErasurePoliciesResponse [];
    SetUserQuota set_user_quota SetUserQuotaRequest SetUserQuotaResponse [user];
    ListUserQuotas list_user_quotas ListUserQuotasRequest ListUserQuotasResponse [];
    CreateSnapshot create_snapshot CreateSnapshotRequest CreateSnapshotResponse [path name];
    DeleteSnapshot delete_snapshot DeleteSnapshotRequest DeleteSnapshotResponse [path name];
    RenameSnapshot rename_snapshot RenameSnapshotRequest RenameSnapshotResponse [path from to];
    StatObject stat_object StatObjectRequest ObjectInfo [name];
    ListKeys list_keys ListKeysRequest ListKeysResponse [name];
    ListUploads list_uploads ListUploadsRequest ListUploadsResponse [name];
    ListParts list_parts ListPartsRequest ListPartsResponse [name];
}
