//! Tests that impostors, revoked servers and unauthenticated peers are refused.

use std::fs;

use doldam_client::security::ServerRole;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::security::client_net;
use doldam_integration_tests::cluster::{Cluster, DEADLINE, live};
use doldam_proto::id::NodeId;
use doldam_proto::wire::RegisterRequest;
use doldam_proto::wire::datanode_service_client::DatanodeServiceClient;
use doldam_runtime::grpc;
use doldam_runtime::net::{BoxStream, Net, RealNet};
use futures::future::{join, join_all};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::{assert_contains, identity_in, launch, net_with, start, tls_with, wait_for_log};

#[tokio::test(flavor = "multi_thread")]
async fn a_false_datanode_cannot_register() {
    let (cluster, foreign) = (start(2, "").await, start(0, "").await);
    let admin = cluster.client().await;
    let mut guessed = admin.create_join_token(ServerRole::Datanode, DEADLINE, 1).await.unwrap();
    guessed.secret.0[0] ^= 1;
    let attempts = [
        (None, "this cluster is secured"),
        (Some(guessed.expose()), "join token"),
        (Some(cluster.join_token("gateway")), "the join token is for a gateway"),
        (Some(foreign.join_token("datanode")), "not from this cluster's CA"),
    ];
    for (index, (token, reason)) in attempts.iter().enumerate() {
        let name = format!("false-{index}");
        let arguments = [
            "datanode",
            "--dir",
            &name,
            "--listen",
            "127.0.0.1:0",
            "--namenode",
            cluster.address(),
        ];
        wait_for_log(&cluster, &launch(&cluster, &name, &arguments, token.as_deref()), reason)
            .await;
    }

    // A datanode with a valid certificate must not be able to register under a new identity either.
    let net = net_with(&cluster, &identity_in(&cluster.datanodes[0].dir));
    let mut service =
        DatanodeServiceClient::new(grpc::channel(net, cluster.address(), DEADLINE).unwrap());
    let request = RegisterRequest {
        protocol_version: doldam_proto::limits::PROTOCOL_VERSION,
        node_uuid: vec![9; 16].into(),
        address: "127.0.0.1:1".to_owned(),
        rack: "/r1".to_owned(),
        ..RegisterRequest::default()
    };
    assert_contains(service.register(request).await.unwrap_err().message(), "certificate");
    assert_eq!(admin.report().await.unwrap().datanodes.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_false_namenode_gets_no_secret_and_a_datanode_cannot_pass_as_another() {
    let (mut cluster, foreign) = (start(2, "").await, start(0, "").await);
    let (own, token) = (cluster.own_credentials().unwrap(), cluster.join_token("datanode"));
    let nodes = cluster.client().await.report().await.unwrap().datanodes;
    let (net, address) = (client_net(&own), &nodes[0].node.address);
    assert!(net.connect_datanode(address, Some(nodes[0].node.id)).await.is_ok());
    for other in [nodes[1].node.id, NodeId(99)] {
        let refusal = net.connect_datanode(address, Some(other)).await.err().unwrap();
        assert_contains(&refusal.to_string(), "is not that of datanode");
    }

    cluster.namenode.kill();
    let listener = RealNet.bind(cluster.address()).await.unwrap();
    let arguments =
        ["datanode", "--dir", "new", "--listen", "127.0.0.1:0", "--namenode", cluster.address()];
    let _joining = launch(&cluster, "joining", &arguments, Some(&token));
    let impostors =
        [identity_in(&foreign.namenodes[0].dir), identity_in(&cluster.datanodes[0].dir)];
    for identity in impostors {
        let tls = tls_with(&cluster, &identity);
        // The datanodes keep connecting to the impostor. None may complete a handshake or fall back to plaintext.
        let pretend = async {
            for _ in 0..8 {
                let mut incoming = listener.accept().await.unwrap();
                assert!(matches!(incoming.first_byte().await, None | Some(0x16)));
                assert!(tls.accept_calls(incoming.register().unwrap()).await.is_err());
            }
        };
        let (refusal, ()) = tokio::join!(net.connect(cluster.address()), pretend);
        assert_contains(&refusal.err().unwrap().to_string(), "the server's certificate is not");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_datanode_is_replaced_and_returns_with_a_new_token() {
    let mut cluster = start(2, "").await;
    let (client, contents) = (cluster.client().await, bytes(1, 300_000));
    client.write("/file", &contents).await.unwrap();
    cluster.add_datanode("/r1");
    cluster.wait_until_live(3).await;
    cluster.doldam_ok(&["admin", "security", "revoke", &cluster.datanodes[0].address]);
    cluster.wait_until_live(2).await;
    cluster.wait_until_healed("/").await;
    wait_for_log(&cluster, &cluster.datanodes[0].server, "revoked").await;
    assert_eq!(live(&client.report().await.unwrap()), 2);

    let token = cluster.join_token("datanode");
    let server = &mut cluster.datanodes[0].server;
    server.kill();
    server.command().env("DOLDAM_JOIN_TOKEN", token);
    server.restart();
    cluster.wait_until_live(3).await;
    assert!(client.read("/file").await.unwrap() == contents);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_datanode_returns_only_with_a_new_token() {
    let mut cluster = start(2, "").await;
    let client = cluster.client().await;
    let address = cluster.datanodes[0].address.clone();
    cluster.datanodes[0].server.kill();
    let forget = || async { client.forget_datanode(&address, false).await.ok() };
    cluster.until("the datanode is forgotten", forget).await;
    let servers = client.security_status().await.unwrap().servers;
    assert!(servers.iter().all(|server| server.revoked == (server.address == address)));

    cluster.datanodes[0].server.restart();
    wait_for_log(&cluster, &cluster.datanodes[0].server, "revoked").await;
    assert_eq!(client.report().await.unwrap().datanodes.len(), 1);

    let token = cluster.join_token("datanode");
    let server = &mut cluster.datanodes[0].server;
    server.kill();
    server.command().env("DOLDAM_JOIN_TOKEN", token);
    server.restart();
    cluster.wait_until_live(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_datanode_at_a_reused_address_follows_a_rotation_and_is_revoked_by_name() {
    let mut cluster = start(1, "").await;
    let admin = cluster.client().await;
    let token = cluster.join_token("datanode");
    let node = &mut cluster.datanodes[0];
    node.server.kill();
    fs::remove_dir_all(&node.dir).unwrap();
    node.server.command().env("DOLDAM_JOIN_TOKEN", token).args(["--name", "dn-0"]);
    node.server.restart();
    let replaced = || async {
        admin.report().await.ok().filter(|it| it.datanodes.len() == 2 && live(it) == 1)
    };
    cluster.until("the second datanode is live", replaced).await;

    cluster.doldam_ok(&["admin", "security", "rotate", "ca"]);
    cluster.doldam_ok(&["admin", "security", "revoke", "dn-0"]);
    let servers = admin.security_status().await.unwrap().servers.into_iter();
    assert_eq!(servers.filter(|it| it.revoked).map(|it| it.node_id).collect::<Vec<_>>(), [Some(2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namenode_that_leaves_the_group_is_revoked() {
    let mut cluster = Cluster::start_as(Layout::new(0).namenodes(3).secure()).await;
    let (admin, address) = (cluster.client().await, cluster.namenodes[2].address.clone());
    admin.remove_member(&address).await.unwrap();
    cluster.server(2).wait_for_exit().await;
    assert_eq!(wait_for_revocation(&cluster).await, [address]);

    let conf = cluster.doldam_ok(&["admin", "hadoop-conf", "--http-port", "9871"]);
    for part in ["swebhdfs://doldam", "dfs.namenode.https-address.doldam.nn1", "127.0.0.1:9871"] {
        assert_contains(&conf, part);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_dies_right_after_joining_is_revoked_when_it_is_removed() {
    let mut cluster = Cluster::start_as(Layout::new(0).namenodes(1).secure()).await;
    let learner = cluster.add_namenode();
    let log = cluster.folder().join(format!("namenode-{learner}.log"));
    let downloads = || async { fs::read_to_string(&log).ok()?.find("downloading a snapshot") };
    cluster.until("the learner is admitted", downloads).await;
    cluster.server(learner).kill();
    let address = cluster.namenodes[learner].address.clone();
    cluster.client().await.remove_member(&address).await.unwrap();
    assert_eq!(wait_for_revocation(&cluster).await, [address]);
}

/// Returns the addresses of the revoked servers, once there is one.
async fn wait_for_revocation(cluster: &Cluster) -> Vec<String> {
    let admin = cluster.client().await;
    let revoked = || async {
        let servers = admin.security_status().await.ok()?.servers.into_iter();
        Some(servers.filter(|it| it.revoked).map(|it| it.address).collect::<Vec<_>>())
            .filter(|it| !it.is_empty())
    };
    cluster.until("a server is revoked", revoked).await
}

/// Keeps an HTTP/2 connection alive until the server closes it.
async fn answer_pings(mut stream: BoxStream) -> std::io::Result<()> {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await?;
        let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
        stream.read_exact(&mut payload).await?;
        if head[3..5] == [6, 0] {
            head[4] = 1;
            stream.write_all(&[&head[..], &payload].concat()).await?;
            stream.flush().await?;
        }
    }
}

fn resident_bytes(process: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let kib = status.split_once("RssAnon:").unwrap().1.split_whitespace().next().unwrap();
    kib.parse::<u64>().unwrap() << 10
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn strangers_are_disconnected_and_cost_little_memory() {
    const STRANGERS: usize = 120;
    let cluster = start(1, "").await;
    let (namenode, datanode) = (&cluster.namenodes[0], &cluster.datanodes[0]);
    let own = cluster.own_credentials().unwrap();
    let processes = [cluster.namenode.id(), datanode.server.id()];
    let (before, tls) = (processes.map(resident_bytes), client_net(&own));
    // The first bytes that each connection sends: nothing, an unfinished TLS record, or the start of HTTP/2, of a
    // block stream or of a Hadoop client's login.
    let openings: [&[u8]; 6] = [
        b"",
        b"\x16\x03\x01\x3f\xff\x01",
        b"PRI * HTTP/2.0\r\n",
        b"DLDM",
        b"hrpc\x09\x00\xdf\x00\x40",
        b"\xde\xad\xbe\xef\x7f",
    ];
    let (mut streams, mut talkers) = (Vec::new(), Vec::new());
    for address in [&namenode.address, &datanode.address, namenode.http.as_ref().unwrap()] {
        for opening in openings.iter().cycle().take(STRANGERS) {
            let mut stream = RealNet.connect(address).await.unwrap();
            stream.write_all(opening).await.unwrap();
            streams.push(stream);
        }
    }
    for _ in 0..STRANGERS {
        // Complete both the TLS and the HTTP/2 handshake. The latter is the preface, empty settings and a settings
        // acknowledgement.
        let mut stream = tls.connect(&namenode.address).await.unwrap();
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        stream
            .write_all(&[[0, 0, 0, 4, 0, 0, 0, 0, 0], [0, 0, 0, 4, 1, 0, 0, 0, 0]].concat())
            .await
            .unwrap();
        stream.flush().await.unwrap();
        talkers.push(stream);
        streams.push(tls.connect_datanode(&datanode.address, None).await.unwrap());
    }
    cluster.client().await.write("/served-meanwhile", b"data").await.unwrap();
    for (process, before) in processes.into_iter().zip(before) {
        assert!(resident_bytes(process) < before + (64 << 20));
    }
    let closed =
        streams.iter_mut().map(async |stream| stream.read_to_end(&mut Vec::new()).await.ok());
    timeout(DEADLINE, join(join_all(closed), join_all(talkers.into_iter().map(answer_pings))))
        .await
        .expect("a stranger stayed connected");
}

#[tokio::test(flavor = "multi_thread")]
async fn hadoop_rpc_is_refused_with_an_explanation() {
    let cluster = start(1, "").await;
    let client =
        hdfs_native::ClientBuilder::new().with_url(format!("hdfs://{}", cluster.address()));
    let refusal = client.build().unwrap().get_file_info("/").await.unwrap_err();
    assert_contains(&format!("{refusal:?}"), "hadoop-conf --with-token");
}
