//! Keeps a `Watch` stream to each namenode, and passes the membership views that it delivers to the [`NamenodeChoice`].
//!
//! Each namenode is also told which members the datanode cannot reach, so that a leader that is cut off hands over.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use doldam_proto::wire::MembersRequest;
use doldam_proto::wire::member_service_client::MemberServiceClient;
use doldam_runtime::grpc::{self, Channel};
use doldam_runtime::planted::{Safeguard, is_off};
use doldam_runtime::retry::Backoff;
use futures::StreamExt as _;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::Status;
use tracing::{debug, info};

use crate::engine::namenode_choice::NamenodeChoice;
use crate::node::Node;

/// Timeout for the next membership view on a `Watch` stream. A namenode sends one at least once a second.
const VIEW_TIMEOUT: Duration = Duration::from_secs(3);
const VIEW_BYTES_MAX: usize = 64 << 10;
/// The initial and maximum backoff before a `Watch` stream is reopened.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often the datanode checks for unreached members, and how often it repeats an unchanged report of them.
const REACH_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The [`NamenodeChoice`] that the watchers and the link share.
pub(super) struct Namenodes {
    choice: Mutex<NamenodeChoice>,
    changed: Notify,
}

impl Namenodes {
    pub(super) fn new(choice: NamenodeChoice) -> Self {
        Self { choice: Mutex::new(choice), changed: Notify::new() }
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&NamenodeChoice) -> T) -> T {
        read(&self.choice.lock())
    }

    pub(super) fn update<T>(&self, update: impl FnOnce(&mut NamenodeChoice) -> T) -> T {
        let result = update(&mut self.choice.lock());
        self.changed.notify_waiters();
        result
    }

    /// Waits until `wanted` returns a value. Cancel-safe.
    pub(super) async fn until<T>(&self, wanted: impl Fn(&NamenodeChoice) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified(); // Subscribe before reading, so that no change is missed.
            if let Some(found) = self.read(&wanted) {
                return found;
            }
            changed.await;
        }
    }
}

/// Keeps a `Watch` stream to each address that `NamenodeChoice` lists, until the future is dropped.
pub(super) async fn watch_all(node: &Node, namenodes: &Namenodes) -> Infallible {
    let mut watchers = FuturesUnordered::new();
    let mut handles: BTreeMap<String, AbortHandle> = BTreeMap::new();
    loop {
        let wanted = namenodes.read(NamenodeChoice::watched);
        handles.retain(|address, handle| {
            if !wanted.contains(address) {
                handle.abort();
            }
            !handle.is_aborted()
        });
        for address in &wanted {
            handles.entry(address.clone()).or_insert_with(|| {
                let (watcher, handle) = abortable(watch(node, namenodes, address.clone()));
                watchers.push(watcher);
                handle
            });
        }
        tokio::select! {
            biased;
            () = namenodes.until(|choice| (choice.watched() != wanted).then_some(())) => {}
            Some(_aborted) = watchers.next() => {}
        }
    }
}

async fn watch(node: &Node, namenodes: &Namenodes, address: String) -> Infallible {
    let mut backoff = Backoff::new(PAUSE_FIRST, PAUSE_MAX);
    loop {
        let Err(status) = read_views(node, namenodes, &address, &mut backoff).await;
        debug!(namenode = address, %status, "cannot watch the namenode");
        namenodes.update(|choice| choice.watch_failed(&address));
        tokio::time::sleep(backoff.next_pause(&*node.seams.random)).await;
    }
}

async fn read_views(
    node: &Node,
    namenodes: &Namenodes,
    address: &str,
    backoff: &mut Backoff,
) -> Result<Infallible, Status> {
    let timed_out = |_elapsed| Status::deadline_exceeded("the namenode sent no view");
    let channel = grpc::channel(node.namenode_net(), address, VIEW_TIMEOUT)
        .map_err(|bad| Status::invalid_argument(bad.to_string()))?;
    let mut client = MemberServiceClient::new(channel).max_decoding_message_size(VIEW_BYTES_MAX);
    let resolutions = namenodes.read(NamenodeChoice::resolutions);
    let opened = timeout(VIEW_TIMEOUT, client.watch(request(node, namenodes))).await;
    let mut views = opened.map_err(timed_out)??.into_inner();
    let reading = async {
        loop {
            let view = timeout(VIEW_TIMEOUT, views.message()).await.map_err(timed_out)??;
            let view = view.ok_or_else(|| Status::unavailable("the namenode ended the stream"))?;
            backoff.reset();
            let leader = namenodes.update(|choice| {
                let leader = choice.observe(address, &view);
                choice.note_heard(address, node.seams.clock.now());
                leader
            });
            if let Some(leader) = leader {
                info!(namenode = leader.address, term = leader.term, "found a new leader");
            }
        }
    };
    let is_doubted = |choice: &NamenodeChoice| {
        (choice.resolutions() != resolutions && !is_off(Safeguard::ResolveAgain)).then_some(())
    };
    tokio::select! {
        biased;
        ended = reading => return ended,
        () = namenodes.until(is_doubted) => {}
        () = report_unreached(node, namenodes, address, &mut client) => {}
    }
    Err(Status::aborted("its name may have been resolved wrongly"))
}

/// Tells the namenode at `address` which members are unreached. Returns if `address` should be resolved again.
async fn report_unreached(
    node: &Node,
    namenodes: &Namenodes,
    address: &str,
    client: &mut MemberServiceClient<Channel>,
) {
    let (mut reported, mut reported_at) = (Vec::new(), node.seams.clock.now());
    loop {
        namenodes.until(NamenodeChoice::group_id).await;
        tokio::time::sleep(REACH_CHECK_INTERVAL).await;
        let now = node.seams.clock.now();
        let unreached = namenodes.read(|choice| choice.unreached(now));
        let is_due = !unreached.is_empty() && now >= reported_at + REPORT_INTERVAL;
        if is_due && unreached == reported && namenodes.read(|choice| choice.is_redundant(address))
        {
            return;
        }
        if is_due || unreached != reported {
            (reported, reported_at) = (unreached, now);
            // A lost report is repeated, and an outdated one expires.
            _ = timeout(REPORT_INTERVAL, client.members(request(node, namenodes))).await;
        }
    }
}

fn request(node: &Node, namenodes: &Namenodes) -> MembersRequest {
    let [a, b, c, d, ..] = node.membership.uuid.0;
    namenodes.read(|choice| MembersRequest {
        history: Some(choice.history().clone()),
        unreached: choice.unreached(node.seams.clock.now()),
        datanode: u32::from_le_bytes([a, b, c, d]).max(1),
    })
}
