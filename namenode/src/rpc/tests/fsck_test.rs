//! Tests of an fsck walk that outlasts the namenode's service.

use doldam_proto::wire::admin_service_client::AdminServiceClient;
use doldam_proto::wire::{self, BlockHealth};
use tonic::transport::Endpoint;

use super::fake_datanode::FakeDatanode;
use super::{Server, answer};

#[tokio::test]
async fn a_stopping_namenode_does_not_report_the_replicas_of_its_datanodes_as_missing() {
    let server = Server::start().await;
    let mut node = FakeDatanode::join(&server, 1).await;
    let mut client = server.client();
    // The results of these files exceed what the stream can buffer, so the walk waits before it reaches `/z`.
    let deep = format!("/{}", "d".repeat(250)).repeat(15);
    for number in 0..400 {
        let mut request = server.create_request(1, &format!("{deep}/{number}"));
        (request.allocate_first, request.parents) = (false, true);
        let inode_id = answer(client.create(request).await).unwrap().inode_id;
        let request = Some(server.request(1));
        let request = wire::CompleteRequest { request, inode_id, ..Default::default() };
        answer(client.complete(request).await).unwrap();
    }
    let request = wire::CreateRequest { replication: 1, ..server.create_request(1, "/z") };
    let created = answer(client.create(request).await).unwrap();
    node.stored(created.first.as_ref().unwrap().block_id).await;
    server.complete(&created, &[node.id]).await;
    assert_eq!(server.fsck(true).await, []);

    let endpoint = Endpoint::from_shared(format!("http://{}", server.handle.local_addr())).unwrap();
    let channel = endpoint.initial_stream_window_size(16 << 10).connect().await.unwrap();
    let request = wire::FsckRequest { path: "/".to_owned(), ..Default::default() };
    let mut walk = AdminServiceClient::new(channel).fsck(request).await.unwrap().into_inner();
    let read = async {
        node.disconnected().await;
        while let Ok(file) = walk.message().await {
            assert_eq!(file.expect("the walk fails").health(), BlockHealth::Healthy);
        }
    };
    tokio::join!(server.stop(), read);
}
