//! The ordered stream from this member to one peer. Messages that cannot be sent are dropped: Raft repeats them.

use std::error::Error as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::limits::GRPC_MESSAGE_BYTES_MAX;
use doldam_proto::wire::peer_ack::Verdict;
use doldam_proto::wire::peer_service_client::PeerServiceClient;
use doldam_proto::wire::{PeerBatch, PeerStatus, RaftMessage};
use doldam_runtime::grpc::{self, Channel};
use doldam_runtime::limit::Limit;
use doldam_runtime::net::Net;
use doldam_runtime::tasks::BackgroundTasks;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::DropGuard;
use tonic::{Code, Status};
use tracing::debug;

use super::{Input, Member};

/// It must hold the batches of one turn of the runner, or the later ones would be dropped every time.
const BATCHES_WAITING_MAX: Limit = Limit::new("namenode.member.link_batches", 256).at_least(8);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn client(
    net: &Arc<dyn Net>,
    address: &str,
    within: Duration,
) -> Result<PeerServiceClient<Channel>, Status> {
    let channel = grpc::channel(Arc::clone(net), address, within);
    let channel = channel.map_err(|bad| Status::invalid_argument(bad.to_string()))?;
    Ok(PeerServiceClient::new(channel).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
}

/// The resources that all of a member's links share.
#[derive(Clone)]
pub(super) struct Linker {
    pub(super) member: Arc<Member>,
    pub(super) net: Arc<dyn Net>,
    pub(super) tasks: BackgroundTasks,
    /// The runtime for the links' tasks, because the runner's thread has none of its own.
    pub(super) runtime: tokio::runtime::Handle,
    /// The time without an acknowledgement after which a new connection is made.
    pub(super) timeout: Duration,
}

/// The outgoing stream to one peer. Dropping the link closes the stream.
pub(super) struct Link {
    outgoing: Arc<Mutex<Outgoing>>,
    _stop: DropGuard,
}

struct Outgoing {
    stream: Option<mpsc::Sender<PeerBatch>>,
    /// This member's newest status. It is sent as the first message whenever the stream is reopened.
    status: PeerStatus,
    /// Whether the last attempt reached another namenode than the peer.
    finds_other_namenode: bool,
    /// How many streams and attempts have ended for another reason than the peer's silence.
    breaks: u64,
}

impl Linker {
    pub(super) fn open(&self, address: String, status: PeerStatus) -> Link {
        let outgoing = Outgoing { stream: None, status, finds_other_namenode: false, breaks: 0 };
        let outgoing = Arc::new(Mutex::new(outgoing));
        let stop = self.tasks.stopping().child_token();
        let linker = self.clone();
        let shared = Arc::clone(&outgoing);
        let stopped = stop.clone();
        let _entered = self.runtime.enter();
        self.tasks.spawn("peer link", async move {
            stopped.run_until_cancelled(Box::pin(linker.keep(&address, &shared))).await;
        });
        Link { outgoing, _stop: stop.drop_guard() }
    }

    async fn keep(&self, address: &str, outgoing: &Mutex<Outgoing>) {
        loop {
            let ended = self.exchange(address, outgoing).await;
            outgoing.lock().stream = None;
            outgoing.lock().breaks += u64::from(!ended.as_ref().is_err_and(is_timeout));
            match ended {
                Ok(Verdict::Unspecified | Verdict::Stranger) => {
                    debug!(address, "the peer is not ready");
                }
                Ok(verdict) => _ = self.member.send(Input::Rejected(verdict)).await,
                Err(cause) => {
                    outgoing.lock().finds_other_namenode = false;
                    debug!(address, %cause, "lost the stream to a peer");
                }
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn exchange(&self, address: &str, outgoing: &Mutex<Outgoing>) -> Result<Verdict, Status> {
        let silent = |_elapsed| Status::deadline_exceeded("the peer does not respond");
        let (sender, mut batches) = mpsc::channel(BATCHES_WAITING_MAX.get());
        let status = Some(outgoing.lock().status.clone());
        _ = sender.try_send(PeerBatch { status, ..PeerBatch::default() }); // Cannot fail: the channel is empty.
        let batches = futures::stream::poll_fn(move |context| batches.poll_recv(context));
        let mut client = client(&self.net, address, self.timeout / 2)?;
        let mut acks =
            timeout(self.timeout, client.exchange(batches)).await.map_err(silent)??.into_inner();
        outgoing.lock().stream = Some(sender);
        while let Some(ack) = timeout(self.timeout, acks.message()).await.map_err(silent)?? {
            outgoing.lock().finds_other_namenode = ack.is_other_namenode;
            if ack.verdict() != Verdict::Unspecified {
                return Ok(ack.verdict());
            }
        }
        Ok(Verdict::Unspecified)
    }
}

fn is_timeout(status: &Status) -> bool {
    let causes = std::iter::successors(status.source(), |cause| (*cause).source());
    let mut failures = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
    status.code() == Code::DeadlineExceeded
        || failures.any(|failure| failure.kind() == io::ErrorKind::TimedOut)
}

impl Link {
    pub(super) fn breaks(&self) -> u64 {
        self.outgoing.lock().breaks
    }

    pub(super) fn finds_other_namenode(&self) -> bool {
        self.outgoing.lock().finds_other_namenode
    }

    pub(super) fn send(
        &self,
        sequence: u64,
        status: Option<PeerStatus>,
        messages: Vec<RaftMessage>,
    ) {
        let mut outgoing = self.outgoing.lock();
        if let Some(status) = &status {
            outgoing.status = status.clone();
        }
        if let Some(stream) = &outgoing.stream {
            _ = stream.try_send(PeerBatch { status, sequence, messages });
        }
    }
}
