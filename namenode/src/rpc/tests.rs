//! Tests of the RPC services. They use a real server on loopback, real gRPC clients, and fake datanodes that use the
//! real protocol but are scripted by the test.

mod access_test;
mod batch_test;
mod client_test;
mod datanode_test;
mod fake_datanode;
mod fsck_test;
mod identity_test;
mod inherited_stripes_test;
mod kerberos_test;
mod limits_test;
mod names_test;
mod operations_test;
mod repair_test;
mod restore_guard_test;
mod volume_test;
mod write_test;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::account::NOBODY;
use doldam_proto::digest::FileDigest;
use doldam_proto::wire;
use doldam_proto::wire::admin_service_client::AdminServiceClient;
use doldam_proto::wire::client_service_client::ClientServiceClient;
use doldam_runtime::Seams;
use doldam_runtime::clock::ManualClock;
use doldam_runtime::config::{ByteSize, HumanDuration};
use doldam_runtime::disk::RealDisk;
use doldam_runtime::grpc::Channel;
use doldam_runtime::net::RealNet;
use doldam_runtime::random::SeededRandom;
use doldam_runtime::tasks::BackgroundTasks;
use futures::StreamExt;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::{Response, Status};

use crate::{NamenodeConfig, NamenodeHandle};

/// A test step that takes this long has hung.
const TIMEOUT: Duration = Duration::from_mins(1);
/// The file digest that the tests commit for single-block files.
const ROOT: FileDigest = FileDigest([8; 32]);

/// A namenode on loopback, with a clock that the test advances manually.
struct Server {
    handle: NamenodeHandle,
    clock: Arc<ManualClock>,
    tasks: BackgroundTasks,
    dir: Arc<TempDir>,
    sequence: AtomicU64,
}

impl Server {
    async fn start() -> Self {
        Self::start_in(Arc::new(tempfile::tempdir().unwrap())).await
    }

    async fn start_in(dir: Arc<TempDir>) -> Self {
        Self::start_waiting(dir, Duration::ZERO).await
    }

    async fn start_waiting(dir: Arc<TempDir>, rejoin_wait: Duration) -> Self {
        let clock = Arc::new(ManualClock::default());
        let seams = Seams {
            clock: clock.clone(),
            random: Arc::new(SeededRandom::new(1)),
            disk: Arc::new(RealDisk),
            net: Arc::new(RealNet),
        };
        let config = NamenodeConfig {
            is_new_cluster: true,
            dir: dir.path().join("namenode"),
            listen: "127.0.0.1:0".to_owned(),
            http: Some("127.0.0.1:0".to_owned()),
            dead_after: Some(HumanDuration(Duration::from_secs(10))),
            rejoin_wait: HumanDuration(rejoin_wait),
            // Most clients in these tests send no user name, so make the anonymous user a superuser.
            superusers: vec![NOBODY.to_owned()],
            audit_log: Some(dir.path().join("audit.log")),
            journal_segment_bytes: ByteSize(5 << 20),
            // The fake datanodes expect deletions at once, and truncations in place.
            history: false,
            ..NamenodeConfig::default()
        };
        let tasks = BackgroundTasks::default();
        let handle = crate::run(config, seams, &tasks, None).await.unwrap();
        Self { handle, clock, tasks, dir, sequence: AtomicU64::new(0) }
    }

    /// Stops the namenode and starts a new one on the same directory.
    async fn restart(self) -> Self {
        let dir = Arc::clone(&self.dir);
        self.stop().await;
        Self::start_in(dir).await
    }

    async fn stop(self) {
        self.tasks.shutdown(TIMEOUT).await.unwrap();
    }

    fn channel(&self) -> Channel {
        let address = self.handle.local_addr();
        doldam_runtime::grpc::channel(Arc::new(RealNet), address, TIMEOUT).unwrap()
    }

    fn client(&self) -> ClientServiceClient<Channel> {
        ClientServiceClient::new(self.channel())
    }

    fn admin(&self) -> AdminServiceClient<Channel> {
        AdminServiceClient::new(self.channel())
    }

    /// Returns a fresh request id for the client `[id; 16]`.
    fn request(&self, id: u8) -> wire::RequestId {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed) + 1;
        wire::RequestId {
            client_id: vec![id; 16].into(),
            sequence,
            answered_below: 0,
            ignores_quotas: false,
            fence: None,
        }
    }

    fn create_request(&self, client: u8, path: &str) -> wire::CreateRequest {
        wire::CreateRequest {
            request: Some(self.request(client)),
            path: path.to_owned(),
            allocate_first: true,
            holder: format!("client {client}"),
            ..wire::CreateRequest::default()
        }
    }

    /// Creates a file and allocates its first block.
    async fn create(&self, path: &str) -> wire::CreateResponse {
        answer(self.client().create(self.create_request(1, path)).await).unwrap()
    }

    /// Completes a single-block file whose replicas are on `nodes`.
    async fn complete(&self, created: &wire::CreateResponse, nodes: &[u32]) {
        let request = wire::CompleteRequest {
            request: Some(self.request(1)),
            inode_id: created.inode_id,
            length: fake_datanode::LENGTH,
            commits: vec![commit(created.first.as_ref().unwrap(), nodes)],
            object: None,
            update: None,
        };
        answer(self.client().complete(request).await).unwrap();
    }

    async fn report(&self) -> wire::ReportResponse {
        answer(self.admin().report(wire::ReportRequest {}).await).unwrap()
    }

    /// Polls the cluster report until `is_so` returns true.
    async fn until(&self, what: &str, is_so: impl Fn(&wire::ReportResponse) -> bool) {
        let asking = async {
            while !is_so(&self.report().await) {
                tokio::task::yield_now().await;
            }
        };
        in_time(what, asking).await;
    }

    /// Advances the clock, sends a heartbeat from each of `nodes`, and waits until the namenode has processed them.
    /// Without the wait, the next advance could overtake the heartbeats, and the datanodes would be declared dead.
    async fn pass(&self, time: Duration, nodes: &mut [&mut fake_datanode::FakeDatanode]) {
        self.clock.advance(time);
        for node in nodes {
            node.beat().await;
            let is_heard = |report: &_| report_of(report, node.id).silent_ms == 0;
            self.until("its heartbeat is heard", is_heard).await;
        }
    }

    /// Advances the clock without renewing any writer's lease. It uses small steps, because the namenode treats a large
    /// jump as a pause of its own process, which expires no lease.
    async fn advance_without_renewal(&self, time: Duration) {
        let mut left = time;
        while !left.is_zero() {
            let step = left.min(Duration::from_secs(10));
            self.clock.advance(step);
            left -= step;
            // A renewal by a client without open files makes the namenode check its leases.
            let renew = wire::RenewLeaseRequest { client_id: vec![0xff; 16].into() };
            answer(self.client().renew_lease(renew).await).unwrap();
        }
    }

    async fn fsck(&self, only_findings: bool) -> Vec<wire::FsckFile> {
        let request =
            wire::FsckRequest { path: "/".to_owned(), only_findings, ..Default::default() };
        let files = self.admin().fsck(request).await.unwrap().into_inner();
        files.map(Result::unwrap).collect().await
    }

    /// Returns the namenode's raw HTTP response for `path`.
    async fn page(&self, path: &str) -> String {
        let mut stream =
            tokio::net::TcpStream::connect(self.handle.http_addr().unwrap()).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    async fn locate(&self, path: &str) -> wire::LocateResponse {
        let request = wire::LocateRequest { path: path.to_owned(), ..Default::default() };
        answer(self.client().locate(request).await).unwrap()
    }
}

/// Returns the entry for datanode `id` in a cluster report.
fn report_of(report: &wire::ReportResponse, id: u32) -> &wire::DatanodeReport {
    let is_it = |node: &&wire::DatanodeReport| node.node.as_ref().unwrap().node_id == id;
    report.datanodes.iter().find(is_it).unwrap()
}

/// Unwraps a gRPC response, and converts an error status to an `FsError`.
fn answer<T>(result: Result<Response<T>, Status>) -> Result<T, FsError> {
    result.map(Response::into_inner).map_err(|status| {
        FsError::from_status(&status).unwrap_or_else(|| panic!("a foreign error: {status}"))
    })
}

/// Builds a block commit with the tests' fixed length and hash.
fn commit(block: &wire::AllocatedBlock, nodes: &[u32]) -> wire::BlockCommit {
    let root = if block.index == 0 { ROOT.to_bytes() } else { bytes::Bytes::new() };
    wire::BlockCommit {
        block_id: block.block_id,
        generation: block.generation,
        length: fake_datanode::LENGTH,
        chaining_value: fake_datanode::VALUE.to_bytes(),
        root_value: root,
        node_ids: nodes.to_vec(),
    }
}

/// Awaits `future`, and panics with the description `what` if it times out.
async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    let in_time = tokio::time::timeout(TIMEOUT, future).await;
    in_time.unwrap_or_else(|_elapsed| panic!("did not happen: {what}"))
}
