//! Checks the released HTTP routes, gRPC methods, errors and table names against running servers.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;

use doldam_client::FsError;
use doldam_integration_tests::cluster::layout::Layout;
use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::{Cluster, DEADLINE};
use redb::{ReadableDatabase, TableHandle};
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::frozen_list::{Names, assert_kept, filter};

/// Collects all JSON keys of `value` into `keys`, writing nested keys as `outer.inner`. Arrays contribute the keys of
/// their elements.
fn add_keys(value: &Value, prefix: &str, keys: &mut Names) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                keys.insert(format!("{prefix}{key}"));
                add_keys(value, &format!("{prefix}{key}."), keys);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| add_keys(item, prefix, keys)),
        _ => {}
    }
}

/// Sends `METHOD PATH`. Returns the status code, the header names as `@name` and the JSON keys of the response.
fn send(port: &ReservedPort, request: &str) -> Names {
    let mut stream = TcpStream::connect(("127.0.0.1", port.number())).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let body = if request.starts_with("PUT") { "bytes" } else { "" };
    // Use HTTP/1.0 so that the response is not chunked.
    let head = format!("{request} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    let mut names: Names = headers.map(|(name, _)| format!("@{}", name.to_lowercase())).collect();
    names.extend(head.split(' ').nth(1).map(str::to_owned));
    add_keys(&serde_json::from_str(body).unwrap_or_default(), "", &mut names);
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn released_http_routes_respond() {
    let servers = ["namenode", "namenode-metrics", "datanode", "datanode-metrics"];
    let ports = BTreeMap::from(servers.map(|server| (server, ReservedPort::take())));
    let settings = |server: &str| {
        let http = ports[server].number();
        let metrics = ports[&*format!("{server}-metrics")].number();
        format!("http = '127.0.0.1:{http}'\nmetrics_listen = '127.0.0.1:{metrics}'")
    };
    let layout = Layout::new(1).settings(&settings("namenode"));
    let cluster = Cluster::start_as(layout.datanode_settings(&settings("datanode"))).await;
    for port in ports.values() {
        let is_ready = || async {
            TcpStream::connect(("127.0.0.1", port.number())).ok()?;
            send(port, "GET /health").contains("200").then_some(())
        };
        cluster.until("the server is healthy", is_ready).await;
    }
    let absent = [
        "namenode GET /absent: 200",
        "namenode GET /files/?absent=1: 200",
        "datanode GET /health: absent @absent",
        "namenode GET /webhdfs/v1/?op=ABSENT: 200",
        "namenode-metrics GET /files: 200",
    ];
    assert_kept("http_routes.txt", &absent, |scope, _| {
        let (server, request) = scope.split_once(' ').unwrap();
        send(&ports[server], request)
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn released_grpc_methods_are_served() {
    let cluster = Cluster::start(0).await;
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.address())).unwrap();
    let channel = endpoint.timeout(DEADLINE).connect().await.unwrap();
    // Sends an empty message. Most methods reject it, but only a missing one is `Unimplemented`.
    let is_served = async |path: String| {
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await.unwrap();
        let codec = ProstCodec::<(), ()>::default();
        match grpc.server_streaming(Request::new(()), path.parse().unwrap(), codec).await {
            Ok(_) => true,
            Err(status) if status.code() == Code::Unimplemented => false,
            Err(status) => {
                assert!(FsError::reason_of(&status).is_some(), "{path}: {status}");
                true
            }
        }
    };
    let absent = ["doldam.v1.ClientService: Absent", "doldam.v1.AbsentService: Hello"];
    assert_kept("grpc_methods.txt", &absent, |service, methods| {
        filter(methods, |method| {
            block_in_place(|| Handle::current().block_on(is_served(format!("/{service}/{method}"))))
        })
    });
}

#[test]
fn released_errors_keep_their_wire_format() {
    let absent = ["ABSENT: NotFound", "NOT_FOUND: NotFound absent=1"];
    assert_kept("errors.txt", &absent, |reason, names| {
        let mut released = json!({ "reason": reason });
        for (field, value) in names.iter().filter_map(|name| name.split_once('=')) {
            released[field] = serde_json::from_str(value).unwrap();
        }
        let Ok(error) = serde_json::from_value::<FsError>(released) else { return Names::new() };
        let status = Status::from(error);
        if FsError::reason_of(&status).as_deref() != Some(reason) {
            return Names::new();
        }
        let sent = serde_json::to_value(FsError::from_status(&status).unwrap()).unwrap();
        filter(names, |name| match name.split_once('=') {
            Some((field, value)) => sent[field] == serde_json::from_str::<Value>(value).unwrap(),
            None => name == format!("{:?}", status.code()),
        })
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn released_tables_are_written_under_their_names() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    // A metadata table is created only by its first change, so these steps change every table.
    client.mkdir("/d", false).await.unwrap();
    for path in ["/d/file", "/garbage"] {
        client.write(path, "under-replicated").await.unwrap();
    }
    cluster.doldam_ok(&["setfattr", "-n", "user.name", "/d/file"]);
    cluster.doldam_ok(&["ec", "set", "--ignore-topology", "rs-2-2", "/d"]);
    cluster.doldam_ok(&["snapshot", "create", "/d", "snapshot"]);
    cluster.doldam_ok(&["rm", "--skip-trash", "/d/file", "/garbage"]);
    let _open = client.create("/pending").open().await.unwrap();
    assert!(cluster.namenode.stop());

    let store = redb::Database::open(cluster.folder().join("namenode/store/tables.redb")).unwrap();
    let transaction = store.begin_read().unwrap();
    let tables: Names =
        transaction.list_tables().unwrap().map(|table| table.name().to_owned()).collect();
    assert_kept("tables.txt", &["tables: absent"], |_, _| tables.clone());
}
