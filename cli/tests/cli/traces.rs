//! Tests that with `--otlp`, the spans of one request on all nodes form a single trace.

#![cfg(feature = "otlp")]

use std::collections::BTreeSet;
use std::fs::File;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::tasks::spawn_detached;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use crate::support::{Cluster, Home, finish};

/// An OTLP trace collector that stores the spans it receives.
#[derive(Clone, Default)]
struct Collector(Arc<watch::Sender<Vec<Span>>>);

impl Collector {
    /// Waits until at least `count` spans named `name` have arrived.
    async fn until(&self, count: usize, name: &str) {
        let mut spans = self.0.subscribe();
        let number = |spans: &Vec<Span>| spans.iter().filter(|span| span.name == name).count();
        let there_are = spans.wait_for(|spans| number(spans) >= count);
        let found = tokio::time::timeout(Duration::from_mins(1), there_are).await;
        found.expect("the spans come").expect("the sender lives");
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let resources = request.into_inner().resource_spans.into_iter();
        let spans = resources.flat_map(|of| of.scope_spans).flat_map(|of| of.spans);
        self.0.send_modify(|all| all.extend(spans));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_namenode_and_datanodes_send_their_parts_of_one_trace() {
    let collector = Collector::default();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = tonic::transport::Server::builder()
        .add_service(TraceServiceServer::new(collector.clone()))
        .serve_with_incoming(TcpListenerStream::new(listener));
    let serving = spawn_detached("collector", server);

    let cluster = Cluster::in_home(Home::new(), &["--datanodes", "2", "--otlp", &url]);
    cluster.home().write("file", "content");
    // An exiting command waits only briefly for the collector, so spans could be lost. Uploading a FIFO keeps `put`
    // running until its spans have arrived and the test closes the FIFO.
    let pipe = cluster.home().path("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let pipe = File::options().read(true).write(true).open(pipe).unwrap();
    let mut put = cluster.command();
    put.args(["--otlp", &url, "put", "file", "pipe", "/"]);
    let put = tokio::task::spawn_blocking(move || finish(&mut put, b""));
    collector.until(1, "write file").await;
    // The second `Create` span shows that `put` has opened the FIFO, so the test can close its end.
    collector.until(2, "Create").await;
    drop(pipe);
    put.await.unwrap().ok();
    cluster.run(&["cat", "/missing"]).expect(2);
    cluster.stop();
    serving.abort();

    let spans = collector.0.borrow();
    let sent = spans.iter().find(|span| span.name == "write file").expect("the client's");
    let parts = spans.iter().filter(|span| span.trace_id == sent.trace_id);
    let names: BTreeSet<&str> = parts.map(|span| span.name.as_str()).collect();
    for part in ["Create", "Complete", "write block"] {
        assert!(names.contains(part), "{part} is not in {names:?}");
    }
    let statuses = spans.iter().filter_map(|span| span.status.as_ref());
    let failures: Vec<&str> = statuses
        .filter(|status| status.code() == StatusCode::Error)
        .map(|status| status.message.as_str())
        .collect();
    assert!(failures.iter().any(|why| why.contains("/missing: no such file")), "{failures:?}");
}

#[test]
fn an_unreachable_collector_does_not_fail_a_command() {
    let cluster = Cluster::start();
    let put = ["--otlp", "http://127.0.0.1:1", "put", "-", "/file"];
    cluster.run_with(&put, b"content").ok();
    assert_eq!(cluster.content("/file"), b"content");
}

#[test]
fn an_unresponsive_collector_delays_a_command_only_briefly() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let cluster = Cluster::start();
    let is_left_behind = |_: u32| {
        let put = ["-vv", "--otlp", &url, "put", "-f", "-", "/file"];
        let done = cluster.run_with(&put, b"content").ok();
        done.stderr.contains("timed out sending the last spans to the trace collector")
    };
    // `put` normally gives up on the collector long before the export itself times out. A stall of the test machine can
    // reverse that order, so try three times.
    assert!((0..3).any(is_left_behind));
}

#[test]
fn an_unsupported_endpoint_is_a_warning_in_the_environment_and_an_error_as_a_flag() {
    let home = Home::new();
    for address in ["https://collector:4317", "collector:4317"] {
        let mut command = home.command();
        command.args(["completions", "bash"]).env("OTEL_EXPORTER_OTLP_ENDPOINT", address);
        let done = finish(&mut command, b"").ok();
        assert!(done.text().contains("doldam"), "{}", done.text());
        assert_eq!(done.stderr.matches("warning: traces are disabled").count(), 1);
        home.run(&["--otlp", address, "completions", "bash"]).expect(2).says(&["--otlp"]);
    }
}
