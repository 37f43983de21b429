//! Tests every block operation with every kind of invalid block token.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use doldam_client::security::SecurityAction;
use doldam_client::{Credentials, WriteOptions};
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::{files_below, packed_replicas};
use doldam_integration_tests::cluster::security::{client_net, with_bearer};
use doldam_integration_tests::cluster::{Cluster, DEADLINE};
use doldam_proto::id::ClusterId;
use doldam_proto::wire::block_request::Operation;
use doldam_proto::wire::client_service_client::ClientServiceClient;
use doldam_proto::wire::security_service_client::SecurityServiceClient;
use doldam_proto::wire::{self, block_failure, block_response};
use doldam_runtime::connection::{BlockConnection, Deadlines};
use doldam_runtime::grpc;
use doldam_runtime::net::{Net, RealNet};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{add_user, assert_contains, source, start};

const BLOCK_BYTES: u64 = 1 << 16;
const OPERATIONS: [&str; 4] = ["write", "read", "compose", "patch"];

/// A block on one datanode, and the token for it.
#[derive(Clone)]
struct Target {
    id: u64,
    node: String,
    token: Bytes,
}

fn channel(cluster: &Cluster, credentials: &Credentials) -> grpc::Channel {
    grpc::channel(client_net(credentials), cluster.address(), DEADLINE).unwrap()
}

/// Prepares a new block for `operation`: a stored block for a read, or else a newly allocated one.
async fn target(cluster: &Cluster, operation: &str) -> Target {
    let own = cluster.own_credentials().unwrap();
    let id = doldam_runtime::Seams::system().random.next_id();
    let path = format!("/{}", blake3::hash(&id));
    let mut service = ClientServiceClient::new(channel(cluster, &own));
    if operation == "read" {
        let client = cluster.client().await;
        let options = WriteOptions { replication: Some(1), ..WriteOptions::default() };
        let mut writer = client.create(&path).options(options).open().await.unwrap();
        writer.write_all(b"secret").await.unwrap();
        writer.close().await.unwrap();
        let request = wire::LocateRequest { path, ..wire::LocateRequest::default() };
        let located = service.locate(with_bearer(request, &own.key.expose())).await.unwrap();
        let block = located.into_inner().blocks.remove(0);
        return Target {
            id: block.block_id,
            node: block.replicas[0].address.clone(),
            token: block.token,
        };
    }
    let request = wire::CreateRequest {
        request: Some(wire::RequestId {
            client_id: id.to_vec().into(),
            sequence: 1,
            answered_below: 1,
            ignores_quotas: false,
            fence: None,
        }),
        path,
        replication: 1,
        block_bytes: BLOCK_BYTES,
        allocate_first: true,
        ..wire::CreateRequest::default()
    };
    let created = service.create(with_bearer(request, &own.key.expose())).await.unwrap();
    let block = created.into_inner().first.unwrap();
    Target { id: block.block_id, node: block.targets[0].address.clone(), token: block.token }
}

fn request(operation: &str, block_id: u64) -> Operation {
    let (generation, block_bytes) = (1, BLOCK_BYTES);
    match operation {
        "read" => Operation::Read(wire::ReadBlock {
            block_id,
            generation,
            length: 6,
            ..wire::ReadBlock::default()
        }),
        "write" => Operation::Write(wire::WriteBlock {
            block_id,
            generation,
            block_bytes,
            ..wire::WriteBlock::default()
        }),
        "patch" => patch(block_id, 99, Bytes::new()),
        _ => compose(block_id, 99, Bytes::new()),
    }
}

/// Builds an operation that composes a new block from the block `source`, for which the caller has `token`.
fn compose(block_id: u64, source: u64, token: Bytes) -> Operation {
    let replica = wire::NodeAddress {
        node_id: 1,
        address: "127.0.0.1:1".to_owned(),
        rack: "/r1".to_owned(),
        ..wire::NodeAddress::default()
    };
    let source = wire::LocatedBlock {
        block_id: source,
        generation: 1,
        length: 6,
        chaining_value: vec![0; 32].into(),
        replicas: vec![replica],
        token,
        ..wire::LocatedBlock::default()
    };
    let pieces = vec![wire::BlockPiece { source: Some(source), start: 0, length: 6 }];
    let pieces = Some(wire::BlockPieces { pieces, more: false });
    Operation::Compose(wire::ComposeBlock {
        block_id,
        generation: 1,
        block_bytes: BLOCK_BYTES,
        pieces,
        ..wire::ComposeBlock::default()
    })
}

/// Like [`compose`], but it patches that block.
fn patch(block_id: u64, source: u64, token: Bytes) -> Operation {
    let Operation::Compose(like) = compose(block_id, source, token) else { unreachable!() };
    Operation::Patch(wire::PatchBlock {
        block_id,
        generation: 1,
        block_bytes: BLOCK_BYTES,
        length: 6,
        base: like.pieces.unwrap().pieces.pop(),
        ..wire::PatchBlock::default()
    })
}

struct Caller(Arc<dyn Net>, ClusterId);

impl Caller {
    /// Returns the reason why the datanode refuses the request as unauthorized, or `None` if it starts to send the
    /// block.
    async fn refusal(&self, target: &Target, operation: Operation) -> Option<String> {
        let connection =
            BlockConnection::connect(&*self.0, &target.node, self.1, Deadlines::default());
        let mut connection = connection.await.unwrap();
        let (operation, token) = (Some(operation), target.token.clone());
        let request = wire::BlockRequest { operation, token, ..wire::BlockRequest::default() };
        connection.send_message(&request).await.unwrap();
        match connection.recv_message::<wire::BlockResponse>().await.unwrap().kind.unwrap() {
            block_response::Kind::Read(_) => None,
            block_response::Kind::Failure(failure)
                if failure.code() == block_failure::Code::Unauthorized =>
            {
                Some(failure.message)
            }
            other => panic!("{other:?} for {:?}", request.operation),
        }
    }

    /// Returns the error of each of several copies that are sent together, each with the token of its target.
    async fn copy_errors(&self, copies: [(&Target, Operation); 3]) -> Vec<String> {
        let connection =
            BlockConnection::connect(&*self.0, &copies[0].0.node, self.1, Deadlines::default());
        let mut connection = connection.await.unwrap();
        let copies = copies.map(|(target, operation)| wire::BlockRequest {
            operation: Some(operation),
            token: target.token.clone(),
            ..wire::BlockRequest::default()
        });
        let request = wire::BlockRequest { copies: copies.into(), ..wire::BlockRequest::default() };
        connection.send_message(&request).await.unwrap();
        let mut errors = Vec::new();
        for _ in 0..=request.copies.len() {
            let response = connection.recv_message::<wire::BlockResponse>().await.unwrap();
            if let Some(block_response::Kind::Failure(failure)) = response.kind {
                errors.push(failure.message);
            }
        }
        errors
    }

    async fn expect(&self, target: &Target, operation: Operation, reason: &str) {
        assert_contains(&self.refusal(target, operation).await.unwrap_or_default(), reason);
    }
}

fn caller(cluster: &Cluster) -> Caller {
    let own = cluster.own_credentials().unwrap();
    Caller(client_net(&own), own.cluster)
}

/// Each datanode's address, with every block of which it has a file. A count of files would not do: datanodes create
/// and rename files in the background.
fn stored_blocks(cluster: &Cluster) -> BTreeSet<(&str, String)> {
    let mut blocks = BTreeSet::new();
    for node in &cluster.datanodes {
        for (_, packed) in packed_replicas(&node.dir) {
            blocks.insert((&*node.address, format!("{:016x}", packed.block.0)));
        }
        for place in ["writing", "blocks", "quarantine", "trash"] {
            for file in files_below(&node.dir.join(place)) {
                let name = file.file_name().unwrap().to_str().unwrap();
                blocks.insert((&*node.address, name.split('_').next().unwrap().to_owned()));
            }
        }
    }
    blocks
}

async fn each_small_copy_needs_both_tokens(tls: &Caller, own: &Target, stored: &Target) {
    let token = || stored.token.clone();
    let copies = [
        (own, compose(own.id, stored.id, Bytes::new())),
        (own, compose(own.id + 1, stored.id, token())),
        (own, request("read", own.id)),
    ];
    let errors = tls.copy_errors(copies).await;
    for (index, reason) in
        ["no block token", "another block", "another operation"].iter().enumerate()
    {
        assert_contains(&errors[index], reason);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_block_operation_needs_its_own_token() {
    let definition = source("proto/wire/doldam/v1/block_stream.proto");
    let declared = definition.split_once("oneof operation {").unwrap().1.split_once('}').unwrap().0;
    let declared: Vec<&str> =
        declared.lines().filter_map(|line| line.split_whitespace().nth(1)).collect();
    assert_eq!(declared, OPERATIONS, "give each block operation a rule");

    let (cluster, foreign) = (start(2, "").await, start(2, "").await);
    let (tls, stored) = (caller(&cluster), target(&cluster, "read").await);
    assert_eq!(tls.refusal(&stored, request("read", stored.id)).await, None);
    let mut issued = Vec::new();
    for operation in OPERATIONS {
        let (own, alien) = (target(&cluster, operation).await, target(&foreign, operation).await);
        let (blocks, wanted) = (stored_blocks(&cluster), || request(operation, own.id));
        let with = |token: &[u8]| Target { token: token.to_vec().into(), ..own.clone() };
        Caller(Arc::new(RealNet), tls.1).expect(&own, wanted(), "accepts only TLS").await;
        tls.expect(&with(b""), wanted(), "no block token").await;
        tls.expect(&with(b"nonsense"), wanted(), "malformed").await;
        tls.expect(&own, request(operation, own.id + 1), "another block").await;
        let other = if operation == "read" { "write" } else { "read" };
        tls.expect(&own, request(other, own.id), "another operation").await;
        let mut reasons = Vec::new();
        for node in &cluster.datanodes {
            let there = Target { node: node.address.clone(), ..own.clone() };
            if there.node != own.node {
                tls.expect(&there, wanted(), "for other datanodes").await;
            }
            let there = Target { node: there.node, ..alien.clone() };
            reasons.push(tls.refusal(&there, request(operation, alien.id)).await.unwrap());
        }
        assert_contains(&reasons.concat(), "invalid signature");
        assert_eq!(stored_blocks(&cluster), blocks, "a refused {operation} created a file");
        issued.push((operation, own));
    }

    let write = &issued[0].1;
    let Operation::Write(valid) = request("write", write.id) else { unreachable!() };
    let fence = wire::WriteBlock { generation: 2, ..valid.clone() };
    tls.expect(write, Operation::Write(fence), "another generation stamp").await;
    let next = wire::NodeAddress {
        node_id: 9,
        address: foreign.datanodes[0].address.clone(),
        rack: "/r1".to_owned(),
        ..wire::NodeAddress::default()
    };
    let forward = wire::WriteBlock { downstream: vec![next], ..valid };
    tls.expect(write, Operation::Write(forward), "for other datanodes").await;
    for ((_, own), build) in issued[2..].iter().zip([compose, patch]) {
        tls.expect(own, build(own.id, stored.id, Bytes::new()), "no block token").await;
        let other = issued[1].1.token.clone();
        tls.expect(own, build(own.id, stored.id, other), "another block").await;
    }
    each_small_copy_needs_both_tokens(&tls, &issued[2].1, &stored).await;

    // Rotate the block token key twice. The previous key stays valid until its tokens expire, but the key before that
    // does not.
    for _ in 0..2 {
        cluster.client().await.change_security(SecurityAction::RotateBlockKey).await.unwrap();
    }
    for (operation, own) in &issued {
        let probe = || async {
            let reason = tls.refusal(own, request(operation, own.id + 1)).await?;
            reason.contains("retired key").then_some(())
        };
        cluster.until("the datanode has dropped the key", probe).await;
        tls.expect(own, request(operation, own.id), "retired key").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn block_tokens_expire_and_only_their_user_renews_them() {
    let cluster = start(1, "block_token_lifetime = \"2s\"").await;
    let (tls, (ann, client)) = (caller(&cluster), add_user(&cluster, "ann").await);
    let contents = bytes(1, 3 * BLOCK_BYTES as usize);
    let options = WriteOptions { block_bytes: Some(BLOCK_BYTES), ..WriteOptions::default() };
    let mut writer = client.create("/ann/slow").options(options).open().await.unwrap();
    client.write("/ann/old", &contents).await.unwrap();
    let mut reader = client.open("/ann/old").await.unwrap();
    client.rename("/ann/old", "/ann/renamed", false).await.unwrap();

    let mut issued = Vec::new();
    for operation in ["write", "compose", "read"] {
        issued.push((operation, target(&cluster, operation).await));
    }
    let last = &issued[2].1;
    cluster.until("the last token expires", || tls.refusal(last, request("read", last.id))).await;
    for (operation, own) in &issued {
        tls.expect(own, request(operation, own.id), "has expired").await;
    }

    let mut service = SecurityServiceClient::new(channel(&cluster, &ann));
    let renewal = |key: &Credentials| {
        with_bearer(wire::RenewTokenRequest { token: last.token.clone() }, &key.key.expose())
    };
    assert!(service.renew_token(renewal(&ann)).await.is_err());
    let renewed = service.renew_token(renewal(&cluster.own_credentials().unwrap())).await.unwrap();
    assert_ne!(renewed.into_inner().token, last.token);

    writer.write_all(&contents).await.unwrap();
    writer.close().await.unwrap();
    let mut read = Vec::new();
    reader.read_to_end(&mut read).await.unwrap();
    assert!(read == contents && client.read("/ann/slow").await.unwrap() == contents);
}
