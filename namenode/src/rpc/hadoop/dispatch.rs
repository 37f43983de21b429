//! Dispatches Hadoop's `ClientProtocol` methods to their handlers. Metrics and the audit log record each method as the
//! corresponding Doldam call.

use std::net::SocketAddr;
use std::sync::OnceLock;

use bytes::Bytes;
use doldam_hadoop::exception::{Exception, class, message_of};
use doldam_hadoop::wire;
use doldam_proto::FsError;
use doldam_proto::wire::{Caller, RequestId};
use doldam_runtime::net::BoxFuture;
use prost::Message;

use super::HadoopContext;
use super::paths::PathField;
use super::{Invocation, Refusal, Reply, Report, invalid};
use crate::audit::{AuditPaths, Origin};
use crate::metrics::{CallOutcome, Method};

/// A decoded call that is ready to run.
struct Prepared<'a> {
    method: Method,
    /// The paths for the audit log, or `None` if the call is not audited.
    paths: Option<Vec<String>>,
    run: BoxFuture<'a, Reply<Bytes>>,
}

macro_rules! methods {
    ($($($name:literal)|+ => $handler:ident($request:ident) as $method:ident [$($about:ident)*];)*) => {
        /// Decodes the request and selects its handler. Returns `None` for an unknown method.
        fn prepare<'a>(
            call: &'a Invocation<'a>,
            name: &str,
            body: Bytes,
        ) -> Result<Option<Prepared<'a>>, prost::DecodeError> {
            match name {
                $($($name)|+ => {
                    #[allow(unused_mut, reason = "some requests have no paths")]
                    let mut request = wire::$request::decode(body)?;
                    let paths = audited_paths(call.context, &[$(&request.$about),*]);
                    let run = Box::pin(async move {
                        $(call.resolve_paths(Method::$method, request.$about.texts()).await?;)*
                        Ok(call.$handler(request).await?.encode_to_vec().into())
                    });
                    Ok(Some(Prepared { method: Method::$method, paths, run }))
                })*
                _ => Ok(None),
            }
        }
    };
}

// The brackets list the request fields with paths, which the audit log records. Calls without any are not audited.
methods! {
    "getFileInfo" | "getFileLinkInfo" => file_info(PathRequest) as Stat [path];
    "getLocatedFileInfo" => located_file_info(PathRequest) as Locate [path];
    "getBlockLocations" => block_locations(LocationsRequest) as Locate [path];
    "getListing" => listing(ListingRequest) as List [path];
    "getContentSummary" => content_summary(PathRequest) as Stat [path];
    "getQuotaUsage" => quota_usage(PathRequest) as Stat [path];
    "getPreferredBlockSize" => block_size(PathRequest) as Stat [path];
    "getAclStatus" => acl_status(PathRequest) as GetAcl [path];
    "checkAccess" => check_access(CheckAccessRequest) as Stat [path];
    "isFileClosed" => is_file_closed(PathRequest) as Stat [path];
    "getStoragePolicy" => storage_policy(PathRequest) as Stat [path];
    "setStoragePolicy" => set_storage_policy(SetStoragePolicyRequest) as Stat [path];
    "unsetStoragePolicy" => exists(PathRequest) as Stat [path];
    "getErasureCodingPolicy" => erasure_policy(PathRequest) as Stat [path];
    "reportBadBlocks" => report_bad_blocks(BadBlocksRequest) as ReportBadReplica [];

    "mkdirs" => mkdirs(MkdirsRequest) as Mkdir [path];
    "rename" => rename(RenameRequest) as Rename [from to];
    "rename2" => rename_or_fail(RenameRequest) as Rename [from to];
    "delete" => delete(DeleteRequest) as Delete [path];
    "setPermission" => set_permission(SetPermissionRequest) as SetAttributes [path];
    "setOwner" => set_owner(SetOwnerRequest) as SetAttributes [path];
    "setTimes" => set_times(SetTimesRequest) as SetTimes [path];
    "setReplication" => set_replication(SetReplicationRequest) as SetReplication [path];
    "setQuota" => set_quota(SetQuotaRequest) as SetPolicy [path];
    "setErasureCodingPolicy" => set_erasure_policy(SetErasurePolicyRequest) as SetErasurePolicy [path];
    "unsetErasureCodingPolicy" => unset_erasure_policy(PathRequest) as SetErasurePolicy [path];
    "concat" => concat(ConcatRequest) as Concat [target sources];
    "truncate" => truncate(TruncateRequest) as Append [path];
    "setAcl" => set_acl(AclRequest) as ChangeAcl [path];
    "modifyAclEntries" => modify_acl(AclRequest) as ChangeAcl [path];
    "removeAclEntries" => remove_acl_entries(AclRequest) as ChangeAcl [path];
    "removeAcl" => remove_acl(PathRequest) as ChangeAcl [path];
    "removeDefaultAcl" => remove_default_acl(PathRequest) as ChangeAcl [path];

    "setXAttr" => set_xattr(XattrRequest) as SetXattr [path];
    "removeXAttr" => remove_xattr(XattrRequest) as RemoveXattr [path];
    "getXAttrs" => xattrs(XattrsRequest) as GetXattrs [path];
    "listXAttrs" => list_xattrs(PathRequest) as GetXattrs [path];

    "allowSnapshot" => allow_snapshot(PathRequest) as SetPolicy [path];
    "disallowSnapshot" => disallow_snapshot(PathRequest) as SetPolicy [path];
    "createSnapshot" => create_snapshot(SnapshotRequest) as CreateSnapshot [path name];
    "deleteSnapshot" => delete_snapshot(SnapshotRequest) as DeleteSnapshot [path name];
    "renameSnapshot" => rename_snapshot(SnapshotPairRequest) as RenameSnapshot [path from to];
    "getSnapshottableDirListing" => snapshottable(Empty) as List [];
    "getSnapshotListing" => snapshots(PathRequest) as List [path];
    "getSnapshotDiffReport" => snapshot_diff(SnapshotPairRequest) as List [path from to];
    "getSnapshotDiffReportListing" => snapshot_diff_page(DiffListingRequest) as List [path from to];

    "create" => create(CreateRequest) as Create [path];
    "append" => append(AppendRequest) as Append [path];
    "addBlock" => add_block(AddBlockRequest) as AllocateBlock [];
    "abandonBlock" => abandon_block(AbandonBlockRequest) as AllocateBlock [];
    "fsync" => fsync(FsyncRequest) as Flush [path];
    "complete" => complete(CompleteRequest) as Complete [path];
    "renewLease" => renew_lease(RenewLeaseRequest) as RenewLease [];
    "recoverLease" => recover_lease(PathRequest) as RecoverLease [path];
    "getAdditionalDatanode" => additional_datanode(AdditionalDatanodeRequest) as RecoverBlock [];
    "updateBlockForPipeline" => update_block(UpdateBlockRequest) as RecoverBlock [];
    "updatePipeline" => update_pipeline(UpdatePipelineRequest) as RecoverBlock [];

    "getServerDefaults" => server_defaults(Empty) as Hello [];
    "getFsStats" => fs_stats(Empty) as Report [];
    "getDatanodeReport" => datanode_report(DatanodeReportRequest) as Report [];
    "getDatanodeStorageReport" => storage_report(DatanodeReportRequest) as Report [];
    "getFsReplicatedBlockStats" => block_stats(Empty) as Report [];
    "getFsECBlockGroupStats" => stripe_stats(Empty) as Report [];
    "listOpenFiles" => open_files(OpenFilesRequest) as Report [path];
    "listCorruptFileBlocks" => corrupt_files(CorruptFilesRequest) as Fsck [path];
    "setSafeMode" => safe_mode(SafeModeRequest) as SetSafeMode [];
    "saveNamespace" => save_namespace(Empty) as Backup [];
    "getGroupsForUser" => groups(GroupsRequest) as Hello [];
    "listCachePools" | "listCacheDirectives" | "listEncryptionZones" | "listReencryptionStatus" =>
        empty_page(Empty) as Hello [];
    "getSlowDatanodeReport" => slow_datanodes(Empty) as Report [];
    "getErasureCodingCodecs" => nothing(Empty) as Hello [];
    "getHAServiceState" => service_state(Empty) as Hello [];
    "getStoragePolicies" => storage_policies(Empty) as Hello [];
    "getEnclosingRoot" => enclosing_root(Empty) as Hello [];
    "getDataEncryptionKey" => encryption_key(Empty) as Hello [];
    "getDelegationToken" => get_token(GetTokenRequest) as GetDelegationToken [];
    "renewDelegationToken" => renew_token(TokenRequest) as RenewDelegationToken [];
    "cancelDelegationToken" => cancel_token(TokenRequest) as CancelDelegationToken [];
    "msync" | "getEZForPath" => nothing(Empty) as Hello [];
    "getErasureCodingPolicies" => erasure_policies(Empty) as Hello [];
    "enableErasureCodingPolicy" => enable_erasure_policy(ErasurePolicyRequest) as Hello [];
}

fn audited_paths(context: &HadoopContext, about: &[&dyn AuditPaths]) -> Option<Vec<String>> {
    context.audit.as_ref().filter(|_| !about.is_empty())?;
    let mut paths = Vec::new();
    for named in about {
        named.append_paths(&mut paths);
    }
    Some(paths)
}

impl HadoopContext {
    /// Runs one Hadoop call, and records it in the metrics and the audit log.
    ///
    /// # Errors
    /// Fails if the caller should retry, at this or another namenode. Other failures are returned as the inner
    /// `Exception`.
    pub(super) async fn invoke(
        &self,
        origin: &Origin,
        request: Option<RequestId>,
        name: &str,
        body: Bytes,
        is_from_java: bool,
    ) -> Result<Result<Bytes, Exception>, FsError> {
        let started = self.seams.clock.now();
        let ticket = self.driver.ticket();
        let peer = origin.client.parse::<SocketAddr>().ok().map(|peer| peer.ip().to_canonical());
        let caller = origin.caller.clone().unwrap_or_else(|| self.callers.named(&origin.user));
        let caller = self.callers.complete(caller).await?;
        let key = origin.key.as_ref();
        let proxied = self.callers.check_proxy(key).await;
        let login = key.and_then(|key| key.derivation).filter(|_| origin.is_hadoop_login);
        if let Some(why) = denial_reason(name, &caller, login.is_some()) {
            return Ok(Err(Exception::new(class::ACCESS_CONTROL, format!("{name}: {why}"))));
        }
        let call = Invocation {
            context: self,
            caller,
            request,
            peer,
            key,
            subject: OnceLock::new(),
            login,
            is_from_java,
            is_raw: false.into(),
        };
        let Prepared { method, paths, run } = match prepare(&call, name, body) {
            Ok(Some(prepared)) => prepared,
            Ok(None) => return Ok(Err(self.unknown_method(name))),
            Err(cause) => return Ok(Err(Exception::from(&invalid("request", cause.to_string())))),
        };
        if !matches!(method, Method::Hello | Method::Report) {
            self.first_datanode.check()?;
        }
        let paths = paths.or((proxied.is_err() || changes_cluster(method, origin)).then(Vec::new));
        let audit = self.audit.as_ref().zip(paths);
        let audit =
            audit.map(|(audit, paths)| (audit, audit.begin_for(method, origin.clone(), paths)));
        let reply = match proxied {
            Ok(()) => run.await,
            Err(cause) => Err(Refusal::of_class(class::AUTHORIZATION, cause)),
        };
        let reply = match reply {
            Err(refusal) if must_retry(&refusal.cause) => Err(*refusal.cause),
            reply => Ok(reply),
        };
        let reply = self
            .responder
            .confirmed(method, ticket, reply)
            .await
            .unwrap_or_else(|error| Err(error.into()));
        let cause = reply.as_ref().err().map(|refusal| &*refusal.cause);
        let outcome = cause.map_or(CallOutcome::Done, |cause| CallOutcome::of(cause.kind()));
        self.metrics.call(method, outcome, self.seams.clock.now().saturating_sub(started));
        if let Some((audit, mut begun)) = audit {
            if let Some(subject) = call.subject.get() {
                begun.set_paths(subject.clone());
            }
            audit.end(begun, cause.map(|cause| cause.clone().into()).as_ref());
        }
        match reply {
            Err(Refusal { cause, .. }) if must_retry(&cause) => Err(*cause),
            Ok(body) | Err(Refusal { report: Report::Response(body), .. }) => Ok(Ok(body)),
            Err(Refusal { cause, .. }) if cause.is_safe_mode() => Ok(Err(Exception::from(&*cause))),
            Err(Refusal { report: Report::Message(class, message), .. }) => {
                Ok(Err(Exception::new(class, message)))
            }
            Err(Refusal { cause, report: Report::Usual }) => Ok(Err(Exception::from(&*cause))),
            Err(Refusal { cause, report: Report::Class(class) }) => {
                Ok(Err(Exception::new(class, message_of(&cause))))
            }
        }
    }

    /// Returns the exception for an unsupported method. Clients that receive it fall back to older methods.
    fn unknown_method(&self, name: &str) -> Exception {
        let name = if name.len() <= 64 && name.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            name
        } else {
            "other"
        };
        self.metrics.unsupported_hadoop_call(name);
        let is_of_stripes = name.contains("ErasureCoding") || name.contains("ECTopology");
        let hint = if is_of_stripes { "; see `doldam ec --help`" } else { "" };
        Exception::new(
            class::NO_SUCH_METHOD,
            format!("Doldam does not support the method {name}{hint}"),
        )
    }
}

/// Whether a call is audited although it has no paths.
fn changes_cluster(method: Method, origin: &Origin) -> bool {
    match method {
        Method::GetDelegationToken => origin.key.as_ref().is_some_and(|key| key.kerberos.is_some()),
        Method::RenewDelegationToken
        | Method::CancelDelegationToken
        | Method::SetSafeMode
        | Method::Backup => true,
        _ => false,
    }
}

/// Returns the reason why an authenticated user may not call the method `name`, or `None` if the call is allowed.
fn denial_reason(name: &str, caller: &Caller, is_hadoop_login: bool) -> Option<&'static str> {
    match name {
        _ if !caller.authenticated => None,
        // A gateway has no use for these, and its caller could not connect to the datanodes.
        "create"
        | "append"
        | "addBlock"
        | "abandonBlock"
        | "fsync"
        | "complete"
        | "renewLease"
        | "getAdditionalDatanode"
        | "updateBlockForPipeline"
        | "updatePipeline"
            if !is_hadoop_login =>
        {
            Some("on a secured cluster, this call needs a login over Hadoop RPC")
        }
        "getDatanodeReport" | "getDatanodeStorageReport" | "getSlowDatanodeReport"
            if !caller.superuser =>
        {
            Some("superuser privilege is required")
        }
        _ => None,
    }
}

fn must_retry(error: &FsError) -> bool {
    matches!(error, FsError::NotLeader { .. } | FsError::Unavailable { .. } | FsError::AnswerLost)
}
