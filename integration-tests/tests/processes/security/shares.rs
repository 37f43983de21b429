//! Tests that one user cannot use up a server's memory or connections.

use std::time::Duration;

use doldam_client::Credentials;
use doldam_integration_tests::cluster::security::{client_net, with_bearer};
use doldam_integration_tests::cluster::{Cluster, DEADLINE};
use doldam_proto::FsError;
use doldam_proto::wire::StatRequest;
use doldam_runtime::descriptors::{self, Budget};
use doldam_runtime::grpc;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, stream};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;
use tonic::Status;
use tonic_prost::ProstCodec;

use super::{add_user, assert_contains, begin_https, https, start};

/// Sends a request of 2 MiB, and never ends it. Returns the error that ends the call.
async fn unfinished(channel: grpc::Channel, credentials: &Credentials) -> Status {
    let message = StatRequest { path: "a".repeat(2 << 20), ..Default::default() };
    let request =
        with_bearer(stream::iter([message]).chain(stream::pending()), &credentials.key.expose());
    let mut client = tonic::client::Grpc::new(channel);
    let path = "/doldam.v1.ClientService/Stat".parse().unwrap();
    client.ready().await.unwrap();
    client.client_streaming(request, path, ProstCodec::<_, ()>::default()).await.unwrap_err()
}

fn channel(cluster: &Cluster, credentials: &Credentials) -> grpc::Channel {
    grpc::channel(client_net(credentials), cluster.address(), DEADLINE).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_requests_use_only_their_users_share_and_end_when_it_is_disabled() {
    let cluster = start(0, "").await;
    let ((_, ann), (bob, _)) = (add_user(&cluster, "ann").await, add_user(&cluster, "bob").await);
    let channel = channel(&cluster, &bob);
    let mut calls: FuturesUnordered<_> =
        (0..30).map(|_| unfinished(channel.clone(), &bob)).collect();
    let refusal = timeout(DEADLINE, calls.next()).await.unwrap().unwrap();
    assert!(
        matches!(FsError::from_status(&refusal), Some(FsError::Unavailable { .. })),
        "{refusal}"
    );
    assert_contains(refusal.message(), "share of its memory");
    let paths = vec![format!("/ann/{}", "a".repeat(255)); 1000];
    assert_eq!(ann.stat_many(&paths).await.unwrap().len(), 1000);

    cluster.doldam_ok(&["admin", "user", "disable", "bob"]);
    let ended: Vec<Status> = timeout(DEADLINE, calls.collect()).await.unwrap();
    assert!(
        ended.iter().all(|status| status.message() != "the request stalled"),
        "the connection stayed open"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn stalled_uploads_use_only_their_users_share_and_end_when_it_is_disabled() {
    descriptors::raise_limit().unwrap();
    let cluster = start(1, "").await;
    let (ann, client) = add_user(&cluster, "ann").await;
    let (bob, _) = add_user(&cluster, "bob").await;
    client.write("/ann/f", b"text").await.unwrap();
    let upload = |_| begin_https(&cluster, &bob, "PUT /webhdfs/v1/bob/f?op=CREATE&data=true", 10);
    let count = Budget::of_server().gateway_connections() * 2 / 3;
    let uploads: Vec<_> = stream::iter(0..count).map(upload).buffer_unordered(16).collect().await;
    let is_refused = || async {
        Some(https(&cluster, &bob, "GET /webhdfs/v1/bob?op=LISTSTATUS").await)
            .filter(|it| it.0 == 503)
    };
    assert_contains(
        &cluster.until("Bob's share is used up", is_refused).await.1,
        "RetriableException",
    );
    for (credentials, path) in [
        (&ann, "/files/ann/f"),
        (&bob, "/health"),
        (&cluster.own_credentials().unwrap(), "/api/cluster"),
    ] {
        assert_eq!(https(&cluster, credentials, &format!("GET {path}")).await.0, 200, "{path}");
    }

    cluster.doldam_ok(&["admin", "user", "disable", "bob"]);
    for mut upload in uploads {
        // The uploads' own timeout is ten minutes.
        _ = timeout(Duration::from_mins(2), upload.read_to_end(&mut Vec::new()))
            .await
            .expect("it stayed open");
    }
}
