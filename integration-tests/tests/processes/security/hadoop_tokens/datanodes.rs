//! Tests what datanodes refuse from Hadoop clients, and what the namenode refuses from datanodes.

use doldam_hadoop::transfer::{READ_BLOCK, WRITE_BLOCK};
use doldam_hadoop::wire::encryption_key_response::Key;
use doldam_hadoop::wire::write_block::Stage;
use doldam_hadoop::wire::{self, Status};
use doldam_hadoop::{convert, digest, handshake};
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::{Cluster, DEADLINE};
use doldam_integration_tests::hadoop_client::connection::Connection;
use doldam_integration_tests::hadoop_client::{Client, CreateOptions, address_of, encode, login};
use doldam_proto::security::block_token::Token;
use doldam_proto::wire::hadoop_service_client::HadoopServiceClient;
use doldam_proto::wire::{
    BlockCommit, BlockToken, DatanodeLogin, ReportBlockRequest, ResumeBlockRequest,
};
use doldam_runtime::grpc;
use prost::Message;

use super::super::{assert_contains, identity_in, net_with, start};
use super::{OPTIONS, allow, client_with, connect, token_of};

const ALONE: CreateOptions = CreateOptions { replication: 1, ..OPTIONS };

async fn user(cluster: &Cluster, name: &str) -> Client {
    client_with(cluster, token_of(cluster, name).await)
}

async fn put(client: &Client, path: &str) -> wire::LocatedBlock {
    let mut writer = client.create(path, ALONE).await.unwrap();
    writer.write(&bytes(1, 1000)).await.unwrap();
    writer.close().await.unwrap();
    client.open(path).await.unwrap().unwrap().located().blocks[0].clone()
}

fn content_of(token: &wire::Token) -> BlockToken {
    BlockToken::decode(Token::decode(&token.password).unwrap().claims().hadoop.clone()).unwrap()
}

async fn respond(mut connection: Connection, operation: Vec<u8>) -> (Status, String) {
    connection.send(&operation).await.unwrap();
    let response: wire::OperationResponse = connection.message().await.unwrap();
    (response.status(), response.message().to_owned())
}

fn read(client: &Client, block: &wire::Block, token: &wire::Token) -> Vec<u8> {
    let request =
        wire::ReadBlock { header: client.header(block, token), length: 10, ..Default::default() };
    encode::operation(READ_BLOCK, &request)
}

fn write(client: &Client, located: &wire::LocatedBlock, stage: Stage) -> Vec<u8> {
    let (header, checksum) = (client.header(&located.block, &located.token), encode::CHECKSUM);
    encode::operation(
        WRITE_BLOCK,
        &wire::WriteBlock { header, stage: stage.into(), checksum, ..Default::default() },
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_refuses_every_kind_of_invalid_login() {
    let (cluster, foreign) = (start(1, "").await, start(1, "block_token_lifetime = \"1s\"").await);
    allow(&cluster);
    allow(&foreign);
    let (ann, bob, other) =
        (user(&cluster, "ann").await, user(&cluster, "bob").await, user(&foreign, "ann").await);
    let refusal = async |cluster: &Cluster, key: &Key| {
        let mut connection = connect(&cluster.datanodes[0].address).await;
        login::to_datanode(&mut connection, key).await.err().map(|error| error.to_string())
    };
    let (key, bobs) = (ann.encryption_key().await.unwrap(), bob.encryption_key().await.unwrap());
    assert_eq!(refusal(&cluster, &key).await, None);

    let (mut without_aes, _) = login::request(&digest::challenge(&[0; 16]), &key);
    without_aes.ciphers.clear();
    let error = handshake::Request::parse(&without_aes).err().unwrap();
    assert_contains(&error.to_string(), "set dfs.encrypt.data.transfer.cipher.suites");

    let as_bob = DatanodeLogin {
        user: "bob".to_owned(),
        ..DatanodeLogin::decode(key.nonce.clone()).unwrap()
    };
    let short = other.encryption_key().await.unwrap();
    for invalid in [
        Key { nonce: as_bob.encode_to_vec().into(), ..key.clone() },
        Key { secret: vec![0; 32].into(), ..key.clone() },
        Key { key_id: 0, ..key.clone() },
        short.clone(),
    ] {
        assert_contains(&refusal(&cluster, &invalid).await.unwrap(), "UnknownKey");
    }
    assert_contains(
        &foreign.until("the key expires", || refusal(&foreign, &short)).await,
        "has expired",
    );

    let (located, address) = (put(&ann, "/ann/file").await, &cluster.datanodes[0].address);
    let unsigned = convert::token(&content_of(&located.token));
    let (_, message) = respond(connect(address).await, read(&ann, &located.block, &unsigned)).await;
    assert_contains(&message, "this cluster is secured");

    // Heartbeats would keep this write open for ever.
    let mut writer = ann.create("/ann/open", ALONE).await.unwrap();
    writer.write(b"data").await.unwrap();
    writer.flush(false).await.unwrap();
    cluster.doldam_ok(&["admin", "key", "revoke", "ann", "--all"]);
    assert!(writer.idle(DEADLINE).await.is_err());
    assert_contains(&refusal(&cluster, &key).await.unwrap(), "was revoked");
    assert_eq!(refusal(&cluster, &bobs).await, None);

    cluster.doldam_ok(&["admin", "security", "deny", "hadoop-tokens"]);
    assert_contains(
        &cluster.until("all logins end", || refusal(&cluster, &bobs)).await,
        "was revoked",
    );
    allow(&cluster);
    put(&bob, "/bob/file").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_token_works_only_unaltered_for_its_user_its_block_and_its_purpose() {
    let cluster = start(1, "").await;
    allow(&cluster);
    let ann = user(&cluster, "ann").await;
    let bob = user(&cluster, "bob").await;
    let address = &cluster.datanodes[0].address;
    let (located, other) = (put(&ann, "/ann/file").await, put(&ann, "/ann/other").await);
    let (block, token) = (&located.block, &located.token);
    let status = async |client: &Client, operation| {
        respond(client.connect(address).await.unwrap(), operation).await.0
    };
    assert_eq!(status(&ann, read(&ann, block, token)).await, Status::Success);

    let mut altered = token.password.to_vec();
    let hash = content_of(token).chaining_value;
    let at = altered.windows(hash.len()).position(|window| window == hash).unwrap();
    altered[at] ^= 1;
    let altered = wire::Token { password: altered.into(), ..token.clone() };
    let writer = ann.create("/ann/new", ALONE).await.unwrap();
    let add = wire::AddBlockRequest {
        client: ann.name().to_owned(),
        file_id: writer.status().file_id,
        ..Default::default()
    };
    let new = ann.call::<wire::BlockResponse>("addBlock", &add).await.unwrap().block;
    for (client, operation) in [
        (&bob, read(&bob, block, token)),
        (&bob, write(&ann, &new, Stage::Create)),
        (&ann, read(&ann, block, &altered)),
        (&ann, read(&ann, block, &other.token)),
        (&ann, read(&ann, block, &convert::token(&content_of(token)))),
        (&ann, read(&ann, &new.block, &new.token)),
        (&ann, write(&ann, &located, Stage::Create)),
        (&ann, write(&ann, &located, Stage::Append)),
        (&ann, write(&ann, &new, Stage::StreamingRecovery)),
    ] {
        assert_eq!(status(client, operation).await, Status::ErrorAccessToken);
    }
    assert_eq!(status(&ann, write(&ann, &new, Stage::Create)).await, Status::Success);

    cluster.doldam_ok(&["chmod", "755", "/ann"]);
    cluster.doldam_ok(&["chmod", "600", "/ann/file"]);
    let request = wire::ListingRequest {
        path: "/ann".to_owned(),
        with_locations: true,
        ..Default::default()
    };
    let entries = bob
        .call::<wire::ListingResponse>("getListing", &request)
        .await
        .unwrap()
        .page
        .unwrap()
        .entries;
    assert_eq!(entries[0].locations.as_ref().unwrap().blocks[0].token, wire::Token::default());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_cannot_report_or_take_over_the_block_of_another() {
    let cluster = start(2, "").await;
    allow(&cluster);
    let ann = user(&cluster, "ann").await;
    let writer = ann.create("/ann/file", ALONE).await.unwrap();
    let add = wire::AddBlockRequest {
        client: ann.name().to_owned(),
        file_id: writer.status().file_id,
        ..Default::default()
    };
    let new = ann.call::<wire::BlockResponse>("addBlock", &add).await.unwrap().block;
    let (token, own) = (content_of(&new.token), convert::node_id(&new.locations[0]).unwrap().0);
    let outsider = &cluster.datanodes[1 - cluster.index_of(&address_of(&new.locations[0]))];
    let net = net_with(&cluster, &identity_in(&outsider.dir));
    let mut service =
        HadoopServiceClient::new(grpc::channel(net, cluster.address(), DEADLINE).unwrap());

    for node in [own, 3 - own] {
        let block = BlockCommit {
            block_id: token.block_id,
            generation: token.generation,
            length: 10,
            chaining_value: vec![1; 32].into(),
            root_value: vec![1; 32].into(),
            node_ids: vec![node],
        };
        let report = ReportBlockRequest {
            token: Some(token.clone()),
            block: Some(block),
            ..Default::default()
        };
        assert_contains(
            service.report_block(report).await.unwrap_err().message(),
            "not in the block's pipeline",
        );
        for signed_token in [bytes::Bytes::new(), new.token.password.clone()] {
            let resume = ResumeBlockRequest {
                token: Some(token.clone()),
                node_ids: vec![node],
                signed_token,
                acknowledged: 0,
            };
            let expected = if node == own { "not in the block's pipeline" } else { "block token" };
            assert_contains(service.resume_block(resume).await.unwrap_err().message(), expected);
        }
    }
}
