//! Fuzzes the decoding of gRPC messages into domain types, and of the errors that the services return.

use doldam_client::{ClusterReport, FsckFile, Group};
use doldam_proto::FsError;
use doldam_proto::block::{AllocatedBlock, BlockCommit, LocatedBlock};
use doldam_proto::convert::block_stream::{BlockOperation, BlockRequest, ReadBlock};
use doldam_proto::convert::datanode::Order;
use doldam_proto::digest::{ChainingValue, FileDigest};
use doldam_proto::error::PlacementRejection;
use doldam_proto::file::{DirectoryPolicy, Durability, FileKind, FileStatus};
use doldam_proto::id::{BlockId, Generation, InodeId, NodeId};
use doldam_proto::node::{NodeAddress, NodeState};
use doldam_proto::permissions::Permissions;
use doldam_proto::wire;
use prost::Message;
use tonic::{Code, Status};

use super::member::{membership, membership_entry};

/// Parses the input as the details of a gRPC status. Any `FsError` that decodes must encode and decode again.
pub fn error_status(bytes: &[u8]) {
    let status = Status::with_details(Code::Aborted, "", bytes.to_vec().into());
    let Some(error) = FsError::from_status(&status) else { return };
    let again = FsError::from_status(&Status::from(error));
    assert!(again.is_some(), "an error that was read can be sent on");
}

pub(super) fn error_status_seeds() -> Vec<Vec<u8>> {
    let refusals = vec![PlacementRejection {
        node: "a:8030".into(),
        reason: "full".into(),
        obstacles: [doldam_proto::error::Obstacle::Full].into(),
    }];
    [
        FsError::NotFound { path: "/ü".into() },
        FsError::LeaseHeld { path: "/a".into(), holder: "host:1".into(), ends_in_secs: 42 },
        FsError::LeaseLost { inode: 7 },
        FsError::NoDatanodes { path: "/a".into(), refusals, shortage: None },
        FsError::WrongVersion { expected: 1, found: 2 },
    ]
    .map(|error| Status::from(error).details().to_vec())
    .to_vec()
}

/// Decodes a message whose type is selected by the first byte. Any message that passes validation must survive a round
/// trip unchanged.
pub fn wire_message(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    match kind {
        0 => survives::<wire::NodeAddress, NodeAddress>(bytes),
        1 => survives::<wire::AllocatedBlock, AllocatedBlock>(bytes),
        2 => survives::<wire::BlockCommit, BlockCommit>(bytes),
        3 => survives::<wire::LocatedBlock, LocatedBlock>(bytes),
        4 => survives::<wire::FileStatus, FileStatus>(bytes),
        5 => decodes::<wire::CreateRequest>(bytes),
        6 => decodes::<wire::RegisterRequest>(bytes),
        7 => decodes::<wire::DatanodeMessage>(bytes),
        8 => decodes::<wire::NamenodeMessage>(bytes),
        9 => survives::<wire::BlockRequest, BlockRequest>(bytes),
        10 => is_read::<wire::Order, Order>(bytes),
        11 => is_read::<wire::ReportResponse, ClusterReport>(bytes),
        12 => is_read::<wire::FsckFile, FsckFile>(bytes),
        13 => decodes::<wire::Command>(bytes),
        14 => decodes::<wire::LocateResponse>(bytes),
        15 => decodes::<wire::PeerBatch>(bytes),
        16 => decodes::<wire::RaftRecord>(bytes),
        17 => decodes::<wire::Membership>(bytes),
        18 => decodes::<wire::JoinRequest>(bytes),
        19 => group_view(bytes),
        _ => {}
    }
}

/// Checks that converting a `GroupView` to a `Group` keeps all members, and that only leaders and followers count as
/// voters.
fn group_view(bytes: &[u8]) {
    decodes::<wire::GroupView>(bytes);
    let Ok(view) = wire::GroupView::decode(bytes) else { return };
    let roles = [wire::MemberRole::Leader, wire::MemberRole::Follower];
    let voters = view.members.iter().filter(|member| roles.contains(&member.role())).count();
    let (members, group) = (view.members.len(), Group::from(view));
    assert_eq!((group.members.len(), group.voters()), (members, voters));
    assert!(group.reachable_voters() <= voters);
}

fn survives<W, D>(bytes: &[u8])
where
    W: Message + Default + From<D>,
    D: TryFrom<W> + Clone + PartialEq,
{
    let Ok(message) = W::decode(bytes) else { return };
    let Ok(domain) = D::try_from(message) else { return };
    let again = D::try_from(W::from(domain.clone()));
    assert!(again.is_ok_and(|again| again == domain));
}

/// Checks that decoding and converting a message does not panic. Used for types that have no conversion back to the
/// wire format.
fn is_read<W: Message + Default, D: TryFrom<W>>(bytes: &[u8]) {
    if let Ok(message) = W::decode(bytes) {
        let _ = D::try_from(message);
    }
}

fn decodes<M: Message + Default + PartialEq>(bytes: &[u8]) {
    let Ok(message) = M::decode(bytes) else { return };
    assert!(M::decode(message.encode_to_vec().as_slice()).is_ok_and(|again| again == message));
}

pub(super) fn wire_message_seeds() -> Vec<Vec<u8>> {
    let messages = [shared_types(), requests(), answers(), group_messages()].concat();
    let numbered = messages.into_iter().zip(0..);
    numbered.map(|(message, kind)| [&[kind][..], &message].concat()).collect()
}

fn node() -> NodeAddress {
    let (address, rack) = ("a:8030".into(), "/r1".into());
    NodeAddress { id: NodeId(3), address, rack, state: NodeState::Live }
}

fn located() -> LocatedBlock {
    LocatedBlock {
        id: BlockId(7),
        generation: Generation(1),
        index: 2,
        offset: 2 << 20,
        length: 4096,
        chaining_value: ChainingValue([9; 32]),
        replicas: vec![node()],
    }
}

fn status() -> FileStatus {
    FileStatus {
        path: "/ü".into(),
        inode: InodeId(5),
        kind: FileKind::File,
        length: 4096,
        replication: 3,
        block_bytes: 1 << 20,
        modified_ms: 1,
        created_ms: 1,
        digest: Some(FileDigest([8; 32])),
        durability: Some(Durability::One),
        being_written: true,
        owner: "ann".into(),
        group: "analysts".into(),
        permissions: Permissions::FILE,
        accessed_ms: 7,
        below: None,
        policy: DirectoryPolicy::default(),
        changed_below: None,
        link_target: None,
        first_inode: None,
    }
}

/// Returns seed inputs for message kinds 0 to 4.
fn shared_types() -> Vec<Vec<u8>> {
    let (id, generation) = (BlockId(7), Generation(1));
    let allocated = AllocatedBlock { id, generation, index: 2, targets: vec![node()] };
    let commit = BlockCommit {
        id,
        generation,
        length: 4096,
        chaining_value: ChainingValue([9; 32]),
        root_value: Some(FileDigest([8; 32])),
        nodes: vec![NodeId(3), NodeId(4)],
    };
    vec![
        wire::NodeAddress::from(node()).encode_to_vec(),
        wire::AllocatedBlock::from(allocated).encode_to_vec(),
        wire::BlockCommit::from(commit).encode_to_vec(),
        wire::LocatedBlock::from(located()).encode_to_vec(),
        wire::FileStatus::from(status()).encode_to_vec(),
    ]
}

/// Returns seed inputs for message kinds 5 to 10.
fn requests() -> Vec<Vec<u8>> {
    let create = wire::CreateRequest { path: "/ü".into(), ..wire::CreateRequest::default() };
    let register = wire::RegisterRequest {
        protocol_version: 1,
        node_uuid: vec![1; 16].into(),
        address: "a:8030".into(),
        ..wire::RegisterRequest::default()
    };
    let recovered = wire::RecoveredReplica {
        measurement: None,
        order_id: 4,
        block_id: 7,
        generation: 1,
        length: 4096,
        received: 4096,
        group_values: vec![9; 32].into(),
        first_root: vec![8; 32].into(),
        starts: Some(wire::StartsFound { shown: true, floor: true, is_replica: true }),
    };
    let heartbeat = wire::DatanodeMessage {
        node_id: 3,
        fingerprint: vec![0; 32].into(),
        buckets: vec![wire::BucketHash { bucket: 1, hash: vec![5; 32].into() }],
        recovered: vec![recovered],
        ..wire::DatanodeMessage::default()
    };
    let drop = wire::DropOrder { block_id: 7, generation: 1, only_bad: true };
    let order =
        wire::Order { order_id: 1, deadline_ms: 5000, kind: Some(wire::order::Kind::Drop(drop)) };
    let recover = wire::RecoverOrder {
        block_id: 7,
        generation: 2,
        file_offset: 1 << 20,
        block_bytes: 1 << 20,
        shown: Some(wire::BlockStart { length: 9, chaining_value: vec![6; 32].into() }),
        floor: None,
    };
    let finish = wire::FinishOrder {
        block_id: 7,
        generation: 2,
        file_offset: 1 << 20,
        length: 4096,
        chaining_value: vec![9; 32].into(),
        from_newer: false,
    };
    let of_kind = |kind| wire::Order { kind: Some(kind), ..order.clone() };
    let recover = of_kind(wire::order::Kind::Recover(recover));
    let finish = of_kind(wire::order::Kind::Finish(finish));
    let cancel = of_kind(wire::order::Kind::Cancel(wire::CancelOrder { copy_order_id: 1 }));
    let orders = vec![order.clone(), recover, finish, cancel];
    let orders = wire::NamenodeMessage { epoch: 1, orders, ..Default::default() };
    let (id, generation) = (BlockId(7), Generation(1));
    let read = ReadBlock {
        id,
        generation,
        offset: 65_536,
        length: 4096,
        block_length: Some(80_000),
        values_only: false,
    };
    let read = BlockRequest { trace: "4bf92f35".into(), operation: BlockOperation::Read(read) };
    vec![
        create.encode_to_vec(),
        register.encode_to_vec(),
        heartbeat.encode_to_vec(),
        orders.encode_to_vec(),
        wire::BlockRequest::from(read).encode_to_vec(),
        order.encode_to_vec(),
    ]
}

/// Returns seed inputs for message kinds 11 to 14.
fn answers() -> Vec<Vec<u8>> {
    let datanode = wire::DatanodeReport {
        node: Some(node().into()),
        node_uuid: vec![1; 16].into(),
        ..wire::DatanodeReport::default()
    };
    let report = wire::ReportResponse {
        cluster_id: vec![3; 16].into(),
        datanodes: vec![datanode],
        ..wire::ReportResponse::default()
    };
    let health = wire::BlockHealth::Healthy as i32;
    let block = wire::FsckBlock { block_id: 7, health, ..wire::FsckBlock::default() };
    let file = wire::FsckFile { health, blocks: vec![block], ..wire::FsckFile::default() };
    let delete = wire::DeleteCommand { path: "/ü".into(), recursive: true };
    let change = Some(wire::command::Change::Delete(delete));
    let command = wire::Command { change, time_ms: 1, ..wire::Command::default() };
    let found = wire::LocateResponse {
        status: Some(status().into()),
        blocks: vec![located().into()],
        client_rack: "/r1".into(),
        cuts: 1,
        object: None,
    };
    vec![
        report.encode_to_vec(),
        file.encode_to_vec(),
        command.encode_to_vec(),
        found.encode_to_vec(),
    ]
}

/// Returns seed inputs for message kinds 15 to 19.
fn group_messages() -> Vec<Vec<u8>> {
    let status = wire::PeerStatus {
        cluster_id: vec![3; 16].into(),
        group_id: vec![7; 16].into(),
        from: 1,
        to: 2,
        address: "nn1:8020".into(),
        dead_datanodes: vec![3, 4],
        ..wire::PeerStatus::default()
    };
    let append = wire::RaftMessage {
        kind: wire::raft_message::Kind::Append.into(),
        term: 1,
        index: 4,
        entries: vec![membership_entry(5)],
        ..wire::RaftMessage::default()
    };
    let batch = wire::PeerBatch { status: Some(status), sequence: 9, messages: vec![append] };
    let content = Some(wire::raft_record::Content::Entry(membership_entry(5)));
    let join = wire::JoinRequest {
        cluster_id: vec![3; 16].into(),
        member_id: 2,
        address: "nn2:8020".into(),
        ..wire::JoinRequest::default()
    };
    let roles = [wire::MemberRole::Leader, wire::MemberRole::Follower, wire::MemberRole::Learner];
    let member = |(role, id): (wire::MemberRole, u64)| wire::Member {
        id,
        address: format!("nn{id}:8020"),
        role: role.into(),
        reachable: true,
        ..wire::Member::default()
    };
    let view = wire::GroupView {
        group_id: vec![7; 16].into(),
        term: 3,
        members: roles.into_iter().zip(1..).map(member).collect(),
        responder_id: 1,
        ..wire::GroupView::default()
    };
    vec![
        batch.encode_to_vec(),
        wire::RaftRecord { vote: 1, commit: 4, content }.encode_to_vec(),
        membership().encode_to_vec(),
        join.encode_to_vec(),
        view.encode_to_vec(),
    ]
}
