//! The unary gRPC methods of the namenode, and one attempt to call them.
//!
//! tonic's generated clients compile its transport code again for every method. Here all messages are sent as encoded
//! bytes through one codec, and a [`Method`] only encodes and decodes.

use bytes::{Buf, BufMut, Bytes};
use doldam_proto::limits::GRPC_MESSAGE_BYTES_MAX;
use doldam_proto::wire;
use doldam_runtime::grpc::Channel;
use prost::Message;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Response, Status};

/// A method with request `Q` and response `A`.
///
/// Each method is a `static` with function pointers, so that its codec is compiled in this crate only.
pub(crate) struct Method<Q, A> {
    pub(super) path: &'static str,
    pub(super) encode: fn(&Q) -> Bytes,
    pub(super) decode: fn(Bytes) -> Result<A, Status>,
}

impl<Q: Message, A: Message + Default> Method<Q, A> {
    const fn new(path: &'static str) -> Self {
        Self {
            path,
            encode: |request| request.encode_to_vec().into(),
            // Use the status code `Internal`, as tonic does for a malformed response.
            decode: |bytes| A::decode(bytes).map_err(|error| Status::internal(error.to_string())),
        }
    }

    /// Makes one attempt. The caller sets the timeout.
    pub(crate) async fn send(
        &self,
        channel: Channel,
        request: Request<Q>,
    ) -> Result<Response<A>, Status> {
        let request = request.map(|message| (self.encode)(&message));
        let (headers, bytes, extensions) = send(channel, self.path, request).await?.into_parts();
        Ok(Response::from_parts(headers, (self.decode)(bytes)?, extensions))
    }
}

/// Sends an encoded request to the method at `path`, and returns the encoded response.
pub(super) async fn send(
    channel: Channel,
    path: &'static str,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Status> {
    let mut grpc = Grpc::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    grpc.ready()
        .await
        .map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
    grpc.unary(request, PathAndQuery::from_static(path), Encoded).await
}

/// The codec of messages that are already encoded.
struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

macro_rules! methods {
    ($($service:ident { $($name:ident = $method:ident($request:ident) -> $response:ident;)* })*) => {
        $($(
            pub(crate) static $name: Method<wire::$request, wire::$response> =
                Method::new(concat!("/doldam.v1.", stringify!($service), "/", stringify!($method)));
        )*)*

        /// The names of the service, method, request type and response type of each declared method.
        #[cfg(test)]
        const DECLARED: &[[&str; 4]] = &[$($(
            [stringify!($service), stringify!($method), stringify!($request), stringify!($response)],
        )*)*];
    };
}

methods! {
    ClientService {
        MKDIR = Mkdir(MkdirRequest) -> MkdirResponse;
        CREATE = Create(CreateRequest) -> CreateResponse;
        ALLOCATE_BLOCK = AllocateBlock(AllocateBlockRequest) -> AllocateBlockResponse;
        COMMIT_BLOCKS = CommitBlocks(CommitBlocksRequest) -> CommitBlocksResponse;
        COMPLETE = Complete(CompleteRequest) -> CompleteResponse;
        BEGIN_PATCH = BeginPatch(BeginPatchRequest) -> BeginPatchResponse;
        SET_LOCKS = SetLocks(SetLocksRequest) -> SetLocksResponse;
        TEST_LOCK = TestLock(TestLockRequest) -> TestLockResponse;
        CONCAT = Concat(ConcatRequest) -> ConcatResponse;
        RECOVER_BLOCK = RecoverBlock(RecoverBlockRequest) -> RecoverBlockResponse;
        FLUSH = Flush(FlushRequest) -> FlushResponse;
        APPEND = Append(AppendRequest) -> AppendResponse;
        ABANDON = Abandon(AbandonRequest) -> AbandonResponse;
        RENEW_LEASE = RenewLease(RenewLeaseRequest) -> RenewLeaseResponse;
        LOCATE = Locate(LocateRequest) -> LocateResponse;
        STAT = Stat(StatRequest) -> StatResponse;
        STAT_BATCH = StatBatch(StatBatchRequest) -> StatBatchResponse;
        LIST = List(ListRequest) -> ListResponse;
        RENAME = Rename(RenameRequest) -> RenameResponse;
        DELETE = Delete(DeleteRequest) -> DeleteResponse;
        CHANGE_ENTRY = ChangeEntry(ChangeEntryRequest) -> ChangeEntryResponse;
        TRASH = Trash(TrashRequest) -> TrashResponse;
        LIST_TRASH = ListTrash(ListTrashRequest) -> ListTrashResponse;
        HISTORY_STATUS = HistoryStatus(HistoryStatusRequest) -> HistoryStatusResponse;
        LIST_HISTORY = ListHistory(ListHistoryRequest) -> ListHistoryResponse;
        PLAN_UNDO = PlanUndo(PlanUndoRequest) -> PlanUndoResponse;
        CHANGE_HISTORY = ChangeHistory(ChangeHistoryRequest) -> ChangeHistoryResponse;
        CHANGE_SNAPSHOTS = ChangeSnapshots(ChangeSnapshotsRequest) -> ChangeSnapshotsResponse;
        DESCRIBE_SNAPSHOT = DescribeSnapshot(DescribeSnapshotRequest) -> DescribeSnapshotResponse;
        LIST_SCHEDULES = ListSchedules(ListSchedulesRequest) -> ListSchedulesResponse;
        SET_REPLICATION = SetReplication(SetReplicationRequest) -> SetReplicationResponse;
        SET_TIMES = SetTimes(SetTimesRequest) -> SetTimesResponse;
        SET_ATTRIBUTES = SetAttributes(SetAttributesRequest) -> SetAttributesResponse;
        SET_XATTR = SetXattr(SetXattrRequest) -> SetXattrResponse;
        REMOVE_XATTR = RemoveXattr(RemoveXattrRequest) -> RemoveXattrResponse;
        GET_XATTRS = GetXattrs(GetXattrsRequest) -> GetXattrsResponse;
        CHANGE_ACL = ChangeAcl(ChangeAclRequest) -> ChangeAclResponse;
        GET_ACL = GetAcl(GetAclRequest) -> GetAclResponse;
        SET_POLICY = SetPolicy(SetPolicyRequest) -> SetPolicyResponse;
        SET_ERASURE_POLICY = SetErasurePolicy(SetErasurePolicyRequest) -> SetErasurePolicyResponse;
        GET_ERASURE_POLICY = GetErasurePolicy(GetErasurePolicyRequest) -> GetErasurePolicyResponse;
        LIST_ERASURE_POLICIES = ListErasurePolicies(ListErasurePoliciesRequest) -> ListErasurePoliciesResponse;
        LIST_LIFECYCLES = ListLifecycles(ListLifecyclesRequest) -> ListLifecyclesResponse;
        SET_USER_QUOTA = SetUserQuota(SetUserQuotaRequest) -> SetUserQuotaResponse;
        LIST_USER_QUOTAS = ListUserQuotas(ListUserQuotasRequest) -> ListUserQuotasResponse;
        CREATE_SNAPSHOT = CreateSnapshot(CreateSnapshotRequest) -> CreateSnapshotResponse;
        DELETE_SNAPSHOT = DeleteSnapshot(DeleteSnapshotRequest) -> DeleteSnapshotResponse;
        RENAME_SNAPSHOT = RenameSnapshot(RenameSnapshotRequest) -> RenameSnapshotResponse;
        REPORT_BAD_REPLICA = ReportBadReplica(ReportBadReplicaRequest) -> ReportBadReplicaResponse;
        HELLO = Hello(HelloRequest) -> HelloResponse;
        BATCH = Batch(BatchRequest) -> BatchResponse;
        CHANGE_OBJECT = ChangeObject(ChangeObjectRequest) -> ChangeObjectResponse;
        STAT_OBJECT = StatObject(StatObjectRequest) -> ObjectInfo;
        LIST_KEYS = ListKeys(ListKeysRequest) -> ListKeysResponse;
        LIST_UPLOADS = ListUploads(ListUploadsRequest) -> ListUploadsResponse;
        LIST_PARTS = ListParts(ListPartsRequest) -> ListPartsResponse;
    }
    AdminService {
        REPORT = Report(ReportRequest) -> ReportResponse;
        REPAIR = Repair(RepairRequest) -> RepairResponse;
        EXPLAIN = Explain(ExplainRequest) -> ExplainResponse;
        SET_NODE_MODE = SetNodeMode(SetNodeModeRequest) -> SetNodeModeResponse;
        BALANCE = Balance(BalanceRequest) -> BalanceResponse;
        DISCARD_UNKNOWN = DiscardUnknown(DiscardUnknownRequest) -> DiscardUnknownResponse;
        SCALE_NODES = ScaleNodes(ScaleNodesRequest) -> ScaleNodesResponse;
        FORGET_NODE = ForgetNode(ForgetNodeRequest) -> ForgetNodeResponse;
        RESUME_REPAIR = ResumeRepair(ResumeRepairRequest) -> ResumeRepairResponse;
        SET_SAFE_MODE = SetSafeMode(SetSafeModeRequest) -> SetSafeModeResponse;
        CHANGE_DISK = ChangeDisk(ChangeDiskRequest) -> ChangeDiskResponse;
        RECOVER_LEASE = RecoverLease(RecoverLeaseRequest) -> RecoverLeaseResponse;
        LIST_MANAGED = ListManaged(ListManagedRequest) -> ListManagedResponse;
        ACTIVITY = Activity(ActivityRequest) -> ActivityResponse;
    }
    HadoopService {
        HADOOP_CALL = Call(HadoopCallRequest) -> HadoopCallResponse;
    }
    MemberService {
        MEMBERS = Members(MembersRequest) -> GroupView;
        HANDOVER = Handover(HandoverRequest) -> HandoverResponse;
        REMOVE_MEMBER = RemoveMember(RemoveMemberRequest) -> RemoveMemberResponse;
    }
    SecurityService {
        WHO_AM_I = WhoAmI(WhoAmIRequest) -> WhoAmIResponse;
        DERIVE_KEY = DeriveKey(DeriveKeyRequest) -> DeriveKeyResponse;
        S3_KEY = S3Key(S3KeyRequest) -> S3KeyResponse;
        START_SESSION = StartSession(SessionRequest) -> SessionResponse;
        END_SESSION = EndSession(SessionRequest) -> SessionResponse;
        SIGN_IN = SignIn(SignInRequest) -> SignInResponse;
        RENEW_TOKEN = RenewToken(RenewTokenRequest) -> RenewTokenResponse;
        TOTALS = Totals(ReportRequest) -> ReportResponse;
        SECURITY_STATUS = SecurityStatus(SecurityStatusRequest) -> SecurityStatusResponse;
        KERBEROS_SIGN_IN = KerberosSignIn(KerberosSignInRequest) -> KerberosSignInResponse;
        KERBEROS_STATUS = KerberosStatus(KerberosStatusRequest) -> KerberosStatusResponse;
        LIST_USERS = ListUsers(ListUsersRequest) -> ListUsersResponse;
        MANAGE = Manage(ManageRequest) -> ManageResponse;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn every_method_matches_its_definition_in_the_protocol() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../proto/wire/doldam/v1");
        let read = |entry: fs::DirEntry| fs::read_to_string(entry.path()).unwrap();
        let files: String = fs::read_dir(directory).unwrap().flatten().map(read).collect();
        for [service, method, request, response] in DECLARED {
            let (_, rest) = files.split_once(&format!("\nservice {service} {{")).unwrap();
            let (body, _) = rest.split_once("\n}").unwrap();
            let definition = format!("rpc {method}({request}) returns ({response});");
            assert!(body.contains(&definition), "{service} lacks `{definition}`");
        }
    }
}
