//! Tests that calls are authorized as the calling user, and are recorded in the audit log.

use doldam_proto::account::USER_KEY;
use doldam_proto::permissions::Access;
use doldam_proto::{FsError, wire};
use tonic::Request;

use super::{Server, answer};

fn of<Q>(user: &str, message: Q) -> Request<Q> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(USER_KEY, user.parse().unwrap());
    request
}

#[tokio::test]
async fn a_call_runs_as_its_user_and_is_recorded_in_the_audit_log() {
    let server = Server::start().await;
    let mut client = server.client();
    let path = || "/ann".to_owned();
    let request = Some(server.request(1));
    let mkdir = wire::MkdirRequest {
        request,
        path: path(),
        parents: false,
        permissions: None,
        masked_bits: 0,
    };
    answer(client.mkdir(of("ann", mkdir)).await).unwrap();
    let stat = wire::StatRequest { path: path(), ..Default::default() };
    let status = answer(client.stat(of("bob", stat)).await).unwrap().status.unwrap();
    assert_eq!((&*status.owner, &*status.group, status.permissions), ("ann", "supergroup", 0o755));
    let delete =
        wire::DeleteRequest { request: Some(server.request(2)), path: path(), recursive: true };
    let refusal = answer(client.delete(of("bob", delete.clone())).await).unwrap_err();
    assert!(
        matches!(refusal, FsError::AccessDenied { user, wanted: Access::Remove, .. } if user == "bob")
    );
    answer(client.delete(of("ann", delete)).await).unwrap();
    let drain = wire::SetNodeModeRequest { node: "1".to_owned(), ..Default::default() };
    let refusal = answer(server.admin().set_node_mode(of("ann", drain)).await).unwrap_err();
    assert!(matches!(refusal, FsError::SuperuserOnly { user, .. } if user == "ann"));
    let forget = wire::ForgetNodeRequest { node: "1".to_owned(), force: true };
    let refusal = answer(server.admin().forget_node(of("ann", forget)).await).unwrap_err();
    assert!(matches!(refusal, FsError::SuperuserOnly { .. }));
    let resume = of("ann", wire::ResumeRepairRequest {});
    let refusal = answer(server.admin().resume_repair(resume).await).unwrap_err();
    assert!(matches!(refusal, FsError::SuperuserOnly { .. }));

    let dir = std::sync::Arc::clone(&server.dir);
    server.stop().await;
    let log = std::fs::read_to_string(dir.path().join("audit.log")).unwrap();
    let lines: Vec<serde_json::Value> =
        log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let told = |line: &serde_json::Value| {
        ["user", "call", "result"].map(|field| line[field].as_str().unwrap().to_owned())
    };
    assert_eq!(
        lines.iter().map(told).collect::<Vec<_>>(),
        [
            ["ann", "Mkdir", "ok"],
            ["bob", "Stat", "ok"],
            ["bob", "Delete", "ACCESS_DENIED"],
            ["ann", "Delete", "ok"],
        ]
    );
    assert_eq!(lines[0]["paths"], serde_json::json!(["/ann"]));
    assert!(lines[0]["client"].as_str().unwrap().starts_with("127.0.0.1:"), "{log}");
}

#[tokio::test]
async fn a_client_that_would_misread_a_response_is_told_to_upgrade() {
    let server = Server::start().await;
    let mut client = server.client();
    let request = Some(server.request(1));
    let snapshot =
        wire::CreateSnapshotRequest { request, path: "/".to_owned(), name: "s".to_owned() };
    answer(client.create_snapshot(snapshot).await).unwrap();
    let stat = wire::StatRequest { path: "/.snapshot".to_owned(), ..Default::default() };
    let capable = wire::StatRequest { summary_optional: true, ..stat.clone() };
    answer(client.stat(capable).await).unwrap();
    let batch = wire::StatBatchRequest { paths: vec![stat.path.clone()], ..Default::default() };
    let part = wire::LocateRequest { path: "/f".to_owned(), of_part: true, ..Default::default() };
    for refusal in [
        answer(client.stat(stat).await).unwrap_err(),
        answer(client.stat_batch(batch).await).unwrap_err(),
        answer(client.locate(part).await).unwrap_err(),
        answer(client.list_parts(wire::ListPartsRequest::default()).await).unwrap_err(),
    ] {
        assert!(refusal.to_string().contains("too old; upgrade it"), "{refusal}");
    }
    server.stop().await;
}
