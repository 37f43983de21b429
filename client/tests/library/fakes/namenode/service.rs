//! The client service of the fake namenode.

use doldam_proto::FsError;
use doldam_proto::file::{DirectoryPolicy, DirectoryTotals, FileKind, FileStatus};
use doldam_proto::id::InodeId;
use doldam_proto::wire::{self, client_service_server::ClientService};
use tonic::{Request, Response, Status};

use super::super::state::Tables;
use super::{Answer, Call, Shared};

type Answered<T> = Result<Response<T>, Status>;

impl Shared {
    async fn answer<T>(
        &self,
        call: Call,
        apply: impl FnOnce() -> Result<T, FsError>,
    ) -> Answered<T> {
        match self.note(call) {
            Answer::Refuse(error) => Err(error.into()),
            Answer::Silence => std::future::pending().await,
            Answer::Lose => {
                apply()?;
                Err(Status::unavailable("the answer was lost"))
            }
            Answer::Normal => Ok(Response::new(apply()?)),
        }
    }
}

fn unbatched<Q: prost::Message + Default>(request: &[u8]) -> Request<Q> {
    Request::new(Q::decode(request).unwrap())
}

fn batched(answer: Answered<impl prost::Message>) -> wire::BatchedResult {
    match answer {
        Ok(response) => wire::BatchedResult {
            response: response.into_inner().encode_to_vec().into(),
            ..Default::default()
        },
        Err(status) => wire::BatchedResult {
            code: status.code().into(),
            message: status.message().to_owned(),
            details: status.details().to_vec().into(),
            ..Default::default()
        },
    }
}

fn status_of(tables: &Tables, path: &str) -> Option<FileStatus> {
    if let Some(file) = tables.files.get(path) {
        return Some(file.status.clone());
    }
    let directory = || FileStatus {
        path: path.to_owned(),
        inode: InodeId(1),
        kind: FileKind::Directory,
        length: 0,
        replication: 0,
        block_bytes: 0,
        modified_ms: 1,
        created_ms: 1,
        digest: None,
        durability: None,
        being_written: false,
        owner: String::new(),
        group: String::new(),
        permissions: doldam_proto::permissions::Permissions::DIRECTORY,
        accessed_ms: 0,
        below: Some(DirectoryTotals::default()),
        policy: DirectoryPolicy::default(),
        changed_below: None,
        link_target: None,
        first_inode: None,
    };
    let below = format!("{}/", path.trim_end_matches('/'));
    let has_files = || tables.files.keys().any(|file| file.starts_with(&below));
    (path == "/" || tables.directories.contains(path) || has_files()).then(directory)
}

fn not_found(path: &str) -> FsError {
    FsError::NotFound { path: path.to_owned() }
}

#[tonic::async_trait]
impl ClientService for Shared {
    async fn hello(&self, _request: Request<wire::HelloRequest>) -> Answered<wire::HelloResponse> {
        Ok(Response::new(self.hello.lock().clone()))
    }

    async fn create(
        &self,
        request: Request<wire::CreateRequest>,
    ) -> Answered<wire::CreateResponse> {
        let request = request.into_inner();
        self.answer(Call::Create(request.clone()), || self.create(&request)).await
    }

    async fn allocate_block(
        &self,
        request: Request<wire::AllocateBlockRequest>,
    ) -> Answered<wire::AllocateBlockResponse> {
        let request = request.into_inner();
        self.answer(Call::Allocate(request.clone()), || self.allocate(&request)).await
    }

    async fn complete(
        &self,
        request: Request<wire::CompleteRequest>,
    ) -> Answered<wire::CompleteResponse> {
        let request = request.into_inner();
        self.answer(Call::Complete(request.clone()), || self.complete(&request)).await
    }

    async fn recover_block(
        &self,
        request: Request<wire::RecoverBlockRequest>,
    ) -> Answered<wire::RecoverBlockResponse> {
        let request = request.into_inner();
        self.answer(Call::Recover(request.clone()), || self.recover(&request)).await
    }

    async fn flush(&self, request: Request<wire::FlushRequest>) -> Answered<wire::FlushResponse> {
        let request = request.into_inner();
        self.answer(Call::Flush(request.clone()), || self.flush(&request)).await
    }

    async fn append(
        &self,
        request: Request<wire::AppendRequest>,
    ) -> Answered<wire::AppendResponse> {
        let request = request.into_inner();
        self.answer(Call::Append(request.clone()), || self.append(&request)).await
    }

    async fn begin_patch(
        &self,
        _request: Request<wire::BeginPatchRequest>,
    ) -> Answered<wire::BeginPatchResponse> {
        Err(Status::unimplemented("tests with the real namenode ask for this"))
    }

    async fn set_locks(
        &self,
        _request: Request<wire::SetLocksRequest>,
    ) -> Answered<wire::SetLocksResponse> {
        Err(Status::unimplemented("tests with the real namenode ask for this"))
    }

    async fn test_lock(
        &self,
        _request: Request<wire::TestLockRequest>,
    ) -> Answered<wire::TestLockResponse> {
        Err(Status::unimplemented("tests with the real namenode ask for this"))
    }

    async fn abandon(
        &self,
        request: Request<wire::AbandonRequest>,
    ) -> Answered<wire::AbandonResponse> {
        let request = request.into_inner();
        self.answer(Call::Abandon(request.clone()), || {
            let mut tables = self.state.tables.lock();
            let pending = tables.pending.remove(&request.inode_id);
            // The visible part of the file is kept, and the file is closed.
            if let Some(file) = pending.and_then(|pending| tables.files.get_mut(&pending.path))
                && file.status.inode.0 == request.inode_id
            {
                file.status.being_written = false;
            }
            Ok(wire::AbandonResponse {})
        })
        .await
    }

    async fn report_bad_replica(
        &self,
        request: Request<wire::ReportBadReplicaRequest>,
    ) -> Answered<wire::ReportBadReplicaResponse> {
        let request = request.into_inner();
        self.answer(Call::Report(request), || Ok(wire::ReportBadReplicaResponse {})).await
    }

    async fn locate(
        &self,
        request: Request<wire::LocateRequest>,
    ) -> Answered<wire::LocateResponse> {
        let request = request.into_inner();
        self.answer(Call::Other("locate", None), || {
            let tables = self.state.tables.lock();
            let status =
                status_of(&tables, &request.path).ok_or_else(|| not_found(&request.path))?;
            let changed =
                request.expected_inode_id != 0 && request.expected_inode_id != status.inode.0;
            if changed {
                return Err(FsError::FileChanged { path: request.path.clone() });
            }
            let blocks = tables.files.get(&request.path).map_or(&[][..], |file| &file.blocks);
            let blocks = blocks
                .iter()
                .filter(|block| block.offset + block.length > request.offset)
                .take(request.max_blocks as usize)
                .cloned()
                .map(Into::into)
                .collect();
            let client_rack = request.client_rack.clone();
            let cuts = tables.cuts.get(&request.path).copied().unwrap_or_default();
            Ok(wire::LocateResponse {
                status: Some(status.into()),
                blocks,
                client_rack,
                cuts,
                object: None,
            })
        })
        .await
    }

    async fn stat(&self, request: Request<wire::StatRequest>) -> Answered<wire::StatResponse> {
        let path = request.into_inner().path;
        self.answer(Call::Other("stat", None), || {
            let status = status_of(&self.state.tables.lock(), &path);
            let status = status.ok_or_else(|| not_found(&path))?;
            Ok(wire::StatResponse { status: Some(status.into()) })
        })
        .await
    }

    async fn batch(&self, request: Request<wire::BatchRequest>) -> Answered<wire::BatchResponse> {
        self.answer(Call::Other("batch", None), || Ok(())).await?;
        let results = request.into_inner().calls.into_iter().map(async |call| {
            let request = &call.request[..];
            match call.method() {
                wire::BatchedMethod::Locate => batched(self.locate(unbatched(request)).await),
                wire::BatchedMethod::Create => {
                    batched(ClientService::create(self, unbatched(request)).await)
                }
                wire::BatchedMethod::Complete => {
                    batched(ClientService::complete(self, unbatched(request)).await)
                }
                wire::BatchedMethod::Mkdir => batched(self.mkdir(unbatched(request)).await),
                // A namenode of release 0.1.2 does not know these.
                wire::BatchedMethod::Stat
                | wire::BatchedMethod::GetXattrs
                | wire::BatchedMethod::ChangeEntry => {
                    batched(Answered::<()>::Err(Status::invalid_argument("calls: unknown method")))
                }
                wire::BatchedMethod::Unspecified => panic!("a batched call without a method"),
            }
        });
        Ok(Response::new(wire::BatchResponse { results: futures::future::join_all(results).await }))
    }

    async fn stat_batch(
        &self,
        request: Request<wire::StatBatchRequest>,
    ) -> Answered<wire::StatBatchResponse> {
        let paths = request.into_inner().paths;
        self.answer(Call::Other("stat batch", None), || {
            let tables = self.state.tables.lock();
            let entry = |path: &String| wire::StatEntry {
                status: status_of(&tables, path).map(Into::into),
            };
            Ok(wire::StatBatchResponse { entries: paths.iter().map(entry).collect() })
        })
        .await
    }

    async fn list(&self, request: Request<wire::ListRequest>) -> Answered<wire::ListResponse> {
        let request = request.into_inner();
        self.answer(Call::Other("list", None), || {
            let tables = self.state.tables.lock();
            let prefix = format!("{}/", request.path.trim_end_matches('/'));
            let inside =
                |path: &String| Some(path.strip_prefix(&prefix)?.split('/').next()?.to_owned());
            let mut names: Vec<String> = tables.files.keys().filter_map(inside).collect();
            names.sort();
            names.dedup();
            names.retain(|name| *name > request.start_after);
            let page = *self.page.lock();
            let more = names.len() > page;
            names.truncate(page);
            let entry = |name: String| {
                let status = status_of(&tables, &format!("{prefix}{name}"))?;
                Some(FileStatus { path: name, ..status }.into())
            };
            let entries = names.into_iter().filter_map(entry).collect();
            Ok(wire::ListResponse { entries, more, inode_id: 1, ..Default::default() })
        })
        .await
    }

    async fn mkdir(&self, request: Request<wire::MkdirRequest>) -> Answered<wire::MkdirResponse> {
        let request = request.into_inner();
        let call = Call::Other("mkdir", request.request.clone());
        self.answer(call, || {
            let created = self.state.tables.lock().directories.insert(request.path);
            Ok(wire::MkdirResponse { created })
        })
        .await
    }

    async fn commit_blocks(
        &self,
        _request: Request<wire::CommitBlocksRequest>,
    ) -> Answered<wire::CommitBlocksResponse> {
        Err(Status::unimplemented("the client commits along with other calls"))
    }

    async fn concat(
        &self,
        _request: Request<wire::ConcatRequest>,
    ) -> Answered<wire::ConcatResponse> {
        Err(Status::unimplemented("tests of the real binary join files"))
    }

    async fn trash(&self, _request: Request<wire::TrashRequest>) -> Answered<wire::TrashResponse> {
        Err(Status::unimplemented("tests of the real binary fill a trash"))
    }

    async fn history_status(
        &self,
        _request: Request<wire::HistoryStatusRequest>,
    ) -> Answered<wire::HistoryStatusResponse> {
        Err(Status::unimplemented("tests of the real binary use history"))
    }

    async fn list_history(
        &self,
        _request: Request<wire::ListHistoryRequest>,
    ) -> Answered<wire::ListHistoryResponse> {
        Err(Status::unimplemented("tests of the real binary use history"))
    }

    async fn plan_undo(
        &self,
        _request: Request<wire::PlanUndoRequest>,
    ) -> Answered<wire::PlanUndoResponse> {
        Err(Status::unimplemented("tests of the real binary use history"))
    }

    async fn change_history(
        &self,
        _request: Request<wire::ChangeHistoryRequest>,
    ) -> Answered<wire::ChangeHistoryResponse> {
        Err(Status::unimplemented("tests of the real binary use history"))
    }

    async fn change_snapshots(
        &self,
        _request: Request<wire::ChangeSnapshotsRequest>,
    ) -> Answered<wire::ChangeSnapshotsResponse> {
        Err(Status::unimplemented("tests of the real binary use snapshots"))
    }

    async fn describe_snapshot(
        &self,
        _request: Request<wire::DescribeSnapshotRequest>,
    ) -> Answered<wire::DescribeSnapshotResponse> {
        Err(Status::unimplemented("tests of the real binary use snapshots"))
    }

    async fn list_schedules(
        &self,
        _request: Request<wire::ListSchedulesRequest>,
    ) -> Answered<wire::ListSchedulesResponse> {
        Err(Status::unimplemented("tests of the real binary use snapshots"))
    }

    async fn list_trash(
        &self,
        _request: Request<wire::ListTrashRequest>,
    ) -> Answered<wire::ListTrashResponse> {
        Err(Status::unimplemented("tests of the real binary fill a trash"))
    }

    async fn renew_lease(
        &self,
        _request: Request<wire::RenewLeaseRequest>,
    ) -> Answered<wire::RenewLeaseResponse> {
        self.answer(Call::Other("renew", None), || Ok(wire::RenewLeaseResponse {})).await
    }

    async fn rename(
        &self,
        request: Request<wire::RenameRequest>,
    ) -> Answered<wire::RenameResponse> {
        let request = request.into_inner();
        let call = Call::Other("rename", request.request.clone());
        self.answer(call, || {
            let mut tables = self.state.tables.lock();
            // Only files are moved. This fake does not rename directories.
            if tables.files.contains_key(&request.to) && !request.replace {
                return Err(FsError::AlreadyExists { path: request.to.clone() });
            }
            if let Some(mut file) = tables.files.remove(&request.from) {
                file.status.path.clone_from(&request.to);
                tables.files.insert(request.to.clone(), file);
            }
            Ok(wire::RenameResponse {})
        })
        .await
    }

    async fn delete(
        &self,
        request: Request<wire::DeleteRequest>,
    ) -> Answered<wire::DeleteResponse> {
        let request = request.into_inner();
        let call = Call::Other("delete", request.request.clone());
        self.answer(call, || {
            let removed = self.state.tables.lock().files.remove(&request.path);
            removed.ok_or_else(|| not_found(&request.path))?;
            Ok(wire::DeleteResponse {})
        })
        .await
    }

    async fn set_replication(
        &self,
        request: Request<wire::SetReplicationRequest>,
    ) -> Answered<wire::SetReplicationResponse> {
        let call = Call::Other("set replication", request.into_inner().request);
        self.answer(call, || Ok(wire::SetReplicationResponse { previous: 3 })).await
    }

    async fn set_attributes(
        &self,
        request: Request<wire::SetAttributesRequest>,
    ) -> Answered<wire::SetAttributesResponse> {
        let call = Call::Other("set attributes", request.into_inner().request);
        self.answer(call, || Ok(wire::SetAttributesResponse {})).await
    }

    async fn set_xattr(
        &self,
        _request: Request<wire::SetXattrRequest>,
    ) -> Answered<wire::SetXattrResponse> {
        Err(Status::unimplemented("this fake has no attributes"))
    }

    async fn remove_xattr(
        &self,
        _request: Request<wire::RemoveXattrRequest>,
    ) -> Answered<wire::RemoveXattrResponse> {
        Err(Status::unimplemented("this fake has no attributes"))
    }

    async fn get_xattrs(
        &self,
        _request: Request<wire::GetXattrsRequest>,
    ) -> Answered<wire::GetXattrsResponse> {
        Err(Status::unimplemented("this fake has no attributes"))
    }

    async fn set_times(
        &self,
        request: Request<wire::SetTimesRequest>,
    ) -> Answered<wire::SetTimesResponse> {
        let call = Call::Other("set times", request.into_inner().request);
        self.answer(call, || Ok(wire::SetTimesResponse {})).await
    }

    async fn set_user_quota(
        &self,
        _request: Request<wire::SetUserQuotaRequest>,
    ) -> Answered<wire::SetUserQuotaResponse> {
        Err(Status::unimplemented("this fake has no users"))
    }

    async fn change_acl(
        &self,
        _request: Request<wire::ChangeAclRequest>,
    ) -> Answered<wire::ChangeAclResponse> {
        Err(Status::unimplemented("this fake has no users"))
    }

    async fn get_acl(
        &self,
        _request: Request<wire::GetAclRequest>,
    ) -> Answered<wire::GetAclResponse> {
        Err(Status::unimplemented("this fake has no users"))
    }

    async fn list_user_quotas(
        &self,
        _request: Request<wire::ListUserQuotasRequest>,
    ) -> Answered<wire::ListUserQuotasResponse> {
        Err(Status::unimplemented("this fake has no users"))
    }

    async fn set_erasure_policy(
        &self,
        _request: Request<wire::SetErasurePolicyRequest>,
    ) -> Answered<wire::SetErasurePolicyResponse> {
        Err(Status::unimplemented("this fake has no erasure coding"))
    }

    async fn get_erasure_policy(
        &self,
        _request: Request<wire::GetErasurePolicyRequest>,
    ) -> Answered<wire::GetErasurePolicyResponse> {
        Err(Status::unimplemented("this fake has no erasure coding"))
    }

    async fn list_erasure_policies(
        &self,
        _request: Request<wire::ListErasurePoliciesRequest>,
    ) -> Answered<wire::ListErasurePoliciesResponse> {
        Err(Status::unimplemented("this fake has no erasure coding"))
    }

    async fn list_lifecycles(
        &self,
        _request: Request<wire::ListLifecyclesRequest>,
    ) -> Answered<wire::ListLifecyclesResponse> {
        Err(Status::unimplemented("this fake has no lifecycle rules"))
    }

    async fn set_policy(
        &self,
        request: Request<wire::SetPolicyRequest>,
    ) -> Answered<wire::SetPolicyResponse> {
        let call = Call::Other("set policy", request.into_inner().request);
        self.answer(call, || Ok(wire::SetPolicyResponse {})).await
    }

    async fn create_snapshot(
        &self,
        request: Request<wire::CreateSnapshotRequest>,
    ) -> Answered<wire::CreateSnapshotResponse> {
        let call = Call::Other("create snapshot", request.into_inner().request);
        self.answer(call, || Ok(wire::CreateSnapshotResponse {})).await
    }

    async fn change_entry(
        &self,
        _: Request<wire::ChangeEntryRequest>,
    ) -> Answered<wire::ChangeEntryResponse> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn change_object(
        &self,
        _: Request<wire::ChangeObjectRequest>,
    ) -> Answered<wire::ChangeObjectResponse> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn stat_object(&self, _: Request<wire::StatObjectRequest>) -> Answered<wire::ObjectInfo> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn list_keys(
        &self,
        _: Request<wire::ListKeysRequest>,
    ) -> Answered<wire::ListKeysResponse> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn list_uploads(
        &self,
        _: Request<wire::ListUploadsRequest>,
    ) -> Answered<wire::ListUploadsResponse> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn list_parts(
        &self,
        _: Request<wire::ListPartsRequest>,
    ) -> Answered<wire::ListPartsResponse> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn rename_snapshot(
        &self,
        _: Request<wire::RenameSnapshotRequest>,
    ) -> Answered<wire::RenameSnapshotResponse> {
        Err(Status::unimplemented("tested against a real namenode"))
    }

    async fn delete_snapshot(
        &self,
        request: Request<wire::DeleteSnapshotRequest>,
    ) -> Answered<wire::DeleteSnapshotResponse> {
        let call = Call::Other("delete snapshot", request.into_inner().request);
        self.answer(call, || Ok(wire::DeleteSnapshotResponse {})).await
    }
}
