//! Tests that the calls of a batch are independent of each other.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::account::USER_KEY;
use doldam_proto::limits::BATCH_CALLS_MAX;
use doldam_proto::wire::{self, BatchedMethod};
use prost::Message;
use tonic::{Request, Status};

use super::{Server, answer, in_time};

fn call(method: BatchedMethod, request: &impl Message, trace: &str) -> wire::BatchedCall {
    wire::BatchedCall {
        method: method.into(),
        request: request.encode_to_vec().into(),
        trace: trace.to_owned(),
    }
}

impl Server {
    fn mkdir_call(&self, path: &str) -> wire::BatchedCall {
        let request = wire::MkdirRequest {
            request: Some(self.request(1)),
            path: path.to_owned(),
            ..Default::default()
        };
        call(BatchedMethod::Mkdir, &request, &path.replace('/', ""))
    }

    /// Returns `ok` or the error's reason for each call.
    async fn batch(
        &self,
        user: &str,
        calls: Vec<wire::BatchedCall>,
    ) -> Result<Vec<String>, FsError> {
        let mut request = Request::new(wire::BatchRequest { calls });
        request.metadata_mut().insert(USER_KEY, user.parse().unwrap());
        let response = answer(in_time("the batch ends", self.client().batch(request)).await)?;
        let reason = |result: wire::BatchedResult| match result.code {
            0 => "ok".to_owned(),
            code => FsError::reason_of(&Status::with_details(
                code.into(),
                result.message,
                result.details,
            ))
            .unwrap(),
        };
        Ok(response.results.into_iter().map(reason).collect())
    }
}

#[tokio::test]
async fn each_call_has_its_own_permission_check_result_and_audit_line() {
    let server = Server::start().await;
    assert_eq!(server.batch("ann", vec![server.mkdir_call("/a")]).await.unwrap(), ["ok"]);
    let locate = wire::LocateRequest { path: "/c".to_owned(), max_blocks: 1, ..Default::default() };
    let calls = vec![
        server.mkdir_call("/b"),
        server.mkdir_call("/a/b"),
        call(BatchedMethod::Locate, &locate, "c"),
        wire::BatchedCall { method: 99, ..server.mkdir_call("/d") },
        wire::BatchedCall { request: vec![255].into(), ..server.mkdir_call("/e") },
    ];
    let results = server.batch("bob", calls.clone()).await.unwrap();
    assert_eq!(
        results,
        ["ok", "ACCESS_DENIED", "NOT_FOUND", "INVALID_ARGUMENT", "INVALID_ARGUMENT"]
    );
    assert_eq!(
        server.batch("bob", calls[..1].to_vec()).await.unwrap(),
        ["ok"],
        "a retry gets the same result"
    );
    let too_many = server.batch("bob", vec![server.mkdir_call("/f"); BATCH_CALLS_MAX + 1]).await;
    assert!(matches!(too_many, Err(FsError::InvalidArgument { .. })), "{too_many:?}");

    let dir = Arc::clone(&server.dir);
    server.stop().await;
    let log = std::fs::read_to_string(dir.path().join("audit.log")).unwrap();
    let fields = |line: &str| {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        ["trace", "user", "call", "result"].map(|field| line[field].as_str().unwrap()).join(" ")
    };
    let mut lines: Vec<String> = log.lines().map(fields).collect();
    lines.sort();
    let expected = [
        "a ann Mkdir ok",
        "ab bob Mkdir ACCESS_DENIED",
        "b bob Mkdir ok",
        "b bob Mkdir ok",
        "c bob Locate NOT_FOUND",
    ];
    assert_eq!(lines, expected);
}

#[tokio::test]
async fn a_call_that_waits_for_datanodes_does_not_hold_up_the_others() {
    let server = Server::start().await;
    drop(server.join_all(3).await);
    let dir = Arc::clone(&server.dir);
    server.stop().await;
    let server = Server::start_waiting(dir, Duration::from_hours(1)).await;
    let create = call(BatchedMethod::Create, &server.create_request(1, "/f"), "");
    assert_eq!(
        server.batch("ann", vec![create, server.mkdir_call("/d")]).await.unwrap(),
        ["ANSWER_LOST", "ok"]
    );
    server.stop().await;
}

#[tokio::test]
async fn requests_with_countless_entries_are_refused_before_they_are_decoded() {
    const COUNT: usize = 100_000;
    let is_undecoded = |error: &FsError| matches!(error, FsError::InvalidArgument { field, .. } if field == "message");
    let server = Server::start().await;
    let refused = server.batch("ann", vec![wire::BatchedCall::default(); COUNT]).await.unwrap_err();
    assert!(is_undecoded(&refused), "{refused:?}");

    let stat = wire::StatBatchRequest { paths: vec![String::new(); COUNT], ..Default::default() };
    let refused = answer(server.client().stat_batch(stat).await).unwrap_err();
    assert!(is_undecoded(&refused), "{refused:?}");

    let commits = vec![wire::BlockCommit::default(); COUNT];
    let complete = wire::CompleteRequest { commits, ..Default::default() };
    let calls = vec![call(BatchedMethod::Complete, &complete, "")];
    let response = answer(server.client().batch(wire::BatchRequest { calls }).await).unwrap();
    assert!(response.results[0].message.contains("message"), "{:?}", response.results);
    server.stop().await;
}

#[tokio::test]
async fn a_create_that_completes_its_file_is_also_audited_as_a_complete() {
    let server = Server::start().await;
    let empty = |path: &str| wire::CreateRequest {
        allocate_first: false,
        complete_empty: true,
        ..server.create_request(1, path)
    };
    answer(server.client().create(empty("/f")).await).unwrap();
    let calls = vec![call(BatchedMethod::Create, &empty("/g"), "")];
    assert_eq!(server.batch("ann", calls).await.unwrap(), ["ok"]);
    let dir = Arc::clone(&server.dir);
    server.stop().await;
    let log = std::fs::read_to_string(dir.path().join("audit.log")).unwrap();
    let name = |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap()["call"].take();
    assert_eq!(
        log.lines().map(name).collect::<Vec<_>>(),
        ["Create", "Complete", "Create", "Complete"]
    );
}
