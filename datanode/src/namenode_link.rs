//! The connection to the namenode. The datanode registers, and then keeps one stream open on which it sends heartbeats
//! and receives commands.
//!
//! When the stream breaks, the datanode registers again, with the next namenode if several are known. Replica events
//! sent shortly before the break are sent again ([`Outbox`](crate::engine::outbox)).
//!
//! The datanode also [`watch`]es every namenode. When one announces a new leader, the datanode abandons its session or
//! registration attempt, because the old leader may be hung, and registers with the new leader immediately.
//!
//! A datanode that is refused keeps its data and retries: the namenode may have started on the wrong directory, or the
//! process with the same identity or address may stop. A protocol version mismatch ends the link and the process.

mod history;
mod message;
mod session;
mod watch;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::id::{ClusterId, NodeId};
use doldam_proto::limits::{GRPC_MESSAGE_BYTES_MAX, PROTOCOL_VERSION};
use doldam_proto::wire::datanode_service_client::DatanodeServiceClient;
use doldam_proto::wire::{self, GroupHistory};
use doldam_runtime::clock::Uptime;
use doldam_runtime::grpc::{self, Channel};
use doldam_runtime::leader::{Leader, NoNamenode};
use doldam_runtime::retry::Backoff;
use doldam_runtime::security::EnrollError;
use doldam_runtime::tasks::{run_blocking, with_causes};
use tokio::sync::mpsc;
use tonic::{Code, Request, Status};
use tracing::{debug, error, info, warn};

use self::watch::{Namenodes, watch_all};
use crate::blocks::format::version_file::DirectoryIdentity;
use crate::blocks::volume::DirectoryError;
use crate::driver::LinkEvent;
use crate::engine::namenode_choice::{Leave, NamenodeChoice};
use crate::node::Node;
use crate::node::security::keep_current;
use crate::workers::key_keeper;

/// How long a registration may take.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);
/// The initial and maximum backoff between registration attempts.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How often an unchanged refusal is logged.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_mins(1);
/// How long the namenode group may be unavailable before failed attempts are logged as warnings.
const FAILOVER_QUIET: Duration = Duration::from_secs(5);
/// The limits on the heartbeat interval that a namenode may request.
const HEARTBEAT_MIN: Duration = Duration::from_millis(20);
const HEARTBEAT_MAX: Duration = Duration::from_mins(1);

/// An error that prevents the datanode from working with its namenode.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The datanode belongs to a different cluster than the namenode. It logs this and keeps retrying.
    #[error(
        "{why}; check that the namenode at {namenode} is the right one, and that its --dir is the right directory \
         and is mounted; keep the data directories unchanged: the datanode rejoins when its own cluster is back"
    )]
    WrongCluster {
        /// The namenode's address.
        namenode: String,
        /// A message that names both clusters.
        why: String,
    },
    /// The namenode uses a different protocol version.
    #[error(
        "the namenode at {namenode} uses another protocol version ({why}); use the same release on both"
    )]
    WrongVersion {
        /// The namenode's address.
        namenode: String,
        /// A description of the version mismatch.
        why: String,
    },
    /// The cluster id cannot be written to a data directory when joining the cluster.
    #[error("cannot write the cluster id to a data directory")]
    Join {
        /// The data directory's error.
        #[source]
        source: DirectoryError,
    },
    /// The datanode has no certificate for its secured cluster, and cannot get one.
    #[error("the datanode cannot enroll")]
    Enroll(#[source] EnrollError),
    /// No namenode address is configured.
    #[error(transparent)]
    NoNamenode(#[from] NoNamenode),
    /// A configured namenode address is invalid.
    #[error(transparent)]
    BadAddress(#[from] grpc::BadAddress),
}

/// The reason why a registration attempt or a session with the namenode ended.
pub(crate) enum End {
    /// The server is stopping.
    Stopping,
    /// The connection or a call failed. Another attempt may succeed.
    Lost(Status),
    /// The namenode refuses this datanode until an administrator acts. Contains the cause and the next step.
    Refused(String),
    /// The datanode abandoned the attempt or the session.
    Left(Leave),
    /// No attempt will succeed.
    Fatal(LinkError),
}

impl End {
    /// The address that a `NotLeader` response names.
    fn redirect(&self) -> Option<String> {
        let Self::Lost(status) = self else { return None };
        match FsError::from_status(status) {
            Some(FsError::NotLeader { leader }) => Some(leader),
            _ => None,
        }
    }

    /// Whether the attempt reached a follower, or nobody.
    fn found_no_leader(&self) -> bool {
        let Self::Lost(status) = self else { return false };
        matches!(FsError::from_status(status), None | Some(FsError::NotLeader { .. }))
    }
}

impl From<Status> for End {
    fn from(status: Status) -> Self {
        Self::Lost(status)
    }
}

/// The namenode's response to a registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Registration {
    pub(crate) node: NodeId,
    pub(crate) epoch: u64,
    pub(crate) heartbeat: Duration,
    /// The start and the end of the block ids that may be newer than the namenode's restored metadata.
    pub(crate) orphans: (u64, u64),
}

/// Keeps the datanode registered and sending heartbeats until the server stops.
///
/// # Errors
/// Fails if this datanode and the namenode can never work together.
pub(crate) async fn keep_link(
    node: Arc<Node>,
    driver: mpsc::Sender<LinkEvent>,
) -> Result<(), LinkError> {
    let leader = Leader::new(node.config.namenodes.clone())?;
    for address in leader.addresses() {
        grpc::channel(Arc::clone(&node.seams.net), address, PAUSE_MAX)?; // Only validates the address.
    }
    let choice = NamenodeChoice::new(leader.addresses().to_vec(), node.membership.cluster());
    let namenodes = Namenodes::new(choice);
    let link = Link {
        node: &node,
        driver: &driver,
        namenodes: &namenodes,
        incarnation: node.seams.random.next_u64().max(1),
        backoff: Backoff::new(PAUSE_FIRST, PAUSE_MAX),
        refusals: BTreeMap::new(),
        disconnected_at: node.seams.clock.now(),
    };
    let linked = async {
        let stored = history::load(&node).await;
        namenodes.update(|choice| choice.restore_history(&stored));
        node.security.enrolled().await;
        key_keeper::until_recoverable(&node).await;
        tokio::select! {
            biased;
            never = history::keep(&node, &namenodes) => match never {},
            never = watch_all(&node, &namenodes) => match never {},
            ended = link.run() => ended,
        }
    };
    let ended = tokio::select! {
        biased;
        () = node.stopping.cancelled() => Ok(()),
        cause = Box::pin(keep_current(&node)) => Err(LinkError::Enroll(cause)),
        ended = linked => ended,
    };
    mark_disconnected(&node);
    ended
}

fn mark_disconnected(node: &Node) {
    node.membership.set_connected(false);
    node.membership.set_leader(None);
    node.metrics.registered(false);
    node.store.reports.stream_lost();
}

/// The loop that registers with the chosen namenode, and registers again whenever the session ends.
struct Link<'a> {
    node: &'a Arc<Node>,
    driver: &'a mpsc::Sender<LinkEvent>,
    namenodes: &'a Namenodes,
    incarnation: u64,
    backoff: Backoff,
    /// The last refusal that was logged for each namenode, and when.
    refusals: BTreeMap<String, (String, Uptime)>,
    disconnected_at: Uptime,
}

impl Link<'_> {
    async fn run(mut self) -> Result<(), LinkError> {
        self.namenodes.until(|choice| choice.is_ready().then_some(())).await;
        loop {
            let namenode = self.namenodes.update(NamenodeChoice::begin);
            let Err(end) = self.attempt(&namenode).await;
            if self.node.membership.is_connected() {
                self.disconnected_at = self.node.seams.clock.now();
            }
            mark_disconnected(self.node);
            let redirect = end.redirect();
            let is_redirected = self.namenodes.update(|choice| choice.ended(redirect.as_deref()));
            if is_redirected || matches!(end, End::Left(Leave::NewLeader)) {
                continue;
            }
            let pause = self.backoff.next_pause(&*self.node.seams.random);
            match end {
                End::Stopping => return Ok(()),
                End::Fatal(cause) => return Err(cause),
                End::Refused(why) => self.log_refusal(namenode, why),
                End::Lost(status) => self.log_loss(&namenode, &status, pause),
                End::Left(_retired) => {
                    warn!(
                        namenode,
                        "left the namenode because a recovery or a restore replaced its group; stop that namenode"
                    );
                    if self.driver.send(LinkEvent::Retired).await.is_err() {
                        return Ok(()); // The command driver is gone, so the server is stopping.
                    }
                }
            }
            // A new leader ends the pause early.
            _ = tokio::time::timeout(pause, self.namenodes.until(NamenodeChoice::must_leave)).await;
        }
    }

    fn log_refusal(&mut self, namenode: String, why: String) {
        let now = self.node.seams.clock.now();
        self.refusals.retain(|_, (_, at)| now.saturating_sub(*at) < REFUSAL_LOG_INTERVAL);
        if self.refusals.get(&namenode).is_none_or(|(last, _)| *last != why) {
            error!(namenode, "the namenode refuses this datanode, which keeps retrying: {why}");
            self.refusals.insert(namenode, (why, now));
        }
    }

    fn log_loss(&mut self, namenode: &str, status: &Status, pause: Duration) {
        // Format the source separately, because `Status` would display it in debug form.
        let why = std::error::Error::source(status)
            .map_or_else(|| status.message().to_owned(), with_causes);
        let outage = self.node.seams.clock.now().saturating_sub(self.disconnected_at);
        if outage < FAILOVER_QUIET && self.namenodes.read(NamenodeChoice::group_id).is_some() {
            debug!(namenode, why, ?pause, "not connected to the leader; retrying");
        } else {
            warn!(namenode, why, ?pause, "not connected to the namenode; retrying");
        }
        self.refusals.remove(namenode);
    }

    async fn attempt(&mut self, namenode: &str) -> Result<Infallible, End> {
        let node = self.node;
        let driver = self.driver;
        let namenodes = self.namenodes;
        // An invalid address is not fatal here. Configured addresses were checked at start-up, so it can only have come
        // from a namenode.
        let connect_timeout = node.config.connect_timeout.0;
        let channel = grpc::channel(node.namenode_net(), namenode, connect_timeout)
            .map_err(|bad| Status::invalid_argument(bad.to_string()))?;
        let mut client = DatanodeServiceClient::new(channel.clone())
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let request = self.register_request();
        let followed = request.history.clone().unwrap_or_default();
        let registering = async {
            let (cluster, registration, history) = register(&mut client, namenode, request).await?;
            Ok((cluster, registration, check_history(history, &followed)?))
        };
        let registered = unless_left(namenodes, registering).await;
        if registered.as_ref().is_err_and(End::found_no_leader) {
            namenodes.update(|choice| choice.found_no_leader(namenode));
        }
        let (cluster, registration, history) = registered?;
        let expected = namenodes.read(NamenodeChoice::expected_cluster);
        if node.membership.cluster().is_none() && expected.is_some_and(|it| it != cluster) {
            return Err(End::Refused(format!(
                "it serves cluster {cluster}, but other namenodes form a group of another cluster; check the \
                 namenode addresses of this datanode, and restart it"
            )));
        }
        // Do not cancel `join` when another namenode becomes the leader: its blocking thread would still write this
        // cluster id to the data directories.
        join(node, namenode, cluster).await?;
        node.membership.register(registration.node);
        node.membership.set_leader(Some(channel));
        namenodes.update(|choice| {
            choice.registered(cluster, registration.epoch);
            choice.advance_history(&history);
        });
        // Store no block for a group that a restart would make the datanode forget.
        namenodes.until(|choice| choice.is_group_saved().then_some(())).await;
        info!(namenode, node = %registration.node, epoch = registration.epoch, "registered");
        if driver.send(LinkEvent::Registered(registration.epoch)).await.is_err() {
            return Err(End::Stopping); // The command driver is gone, so the server is stopping.
        }
        self.backoff.reset();
        let session = async { Err(session::run(node, driver, &mut client, registration).await) };
        unless_left(namenodes, session).await
    }

    fn register_request(&self) -> wire::RegisterRequest {
        let node = self.node;
        let retired_groups = self
            .namenodes
            .read(|choice| choice.retired_groups().map(|id| id.to_vec().into()).collect());
        wire::RegisterRequest {
            protocol_version: PROTOCOL_VERSION,
            node_uuid: node.membership.uuid.to_bytes(),
            cluster_id: node.membership.cluster().map_or_default(ClusterId::to_bytes),
            address: node.membership.address.clone(),
            rack: node.config.rack.clone(),
            name: node.config.name.clone().unwrap_or_default(),
            host: node.config.host.clone().unwrap_or_default(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            last_block: node.store.map.last_block().map_or(0, |block| block.0),
            incarnation: self.incarnation,
            external_address: node.config.advertise_external.clone().unwrap_or_default(),
            retired_groups,
            history: Some(self.namenodes.read(|choice| choice.history().clone())),
        }
    }
}

/// Runs `work`, which must be cancel-safe. Cancels it if the datanode has to switch to another namenode first.
async fn unless_left<T>(
    namenodes: &Namenodes,
    work: impl Future<Output = Result<T, End>>,
) -> Result<T, End> {
    tokio::select! {
        biased;
        reason = namenodes.until(NamenodeChoice::must_leave) => Err(End::Left(reason)),
        done = work => done,
    }
}

async fn register(
    client: &mut DatanodeServiceClient<Channel>,
    namenode: &str,
    request: wire::RegisterRequest,
) -> Result<(ClusterId, Registration, Option<GroupHistory>), End> {
    let mut request = Request::new(request);
    request.set_timeout(REGISTER_TIMEOUT);
    let answered = tokio::time::timeout(REGISTER_TIMEOUT, client.register(request)).await;
    let response = match answered {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(status)) => return Err(refused(namenode, status)),
        Err(_elapsed) => return Err(Status::deadline_exceeded("registration timed out").into()),
    };
    let cluster = ClusterId::from_slice(&response.cluster_id);
    let (Some(cluster), true) = (cluster, response.node_id != 0) else {
        return Err(Status::internal("the namenode sent no cluster id or node id").into());
    };
    let heartbeat = Duration::from_millis(u64::from(response.heartbeat_ms));
    let heartbeat = heartbeat.clamp(HEARTBEAT_MIN, HEARTBEAT_MAX);
    let (node, epoch) = (NodeId(response.node_id), response.epoch);
    let orphans = (response.first_orphan, response.orphans_end);
    Ok((cluster, Registration { node, epoch, heartbeat, orphans }, response.history))
}

/// Returns the history that the namenode has `sent`, if it continues the one that the datanode has `followed`.
fn check_history(sent: Option<GroupHistory>, followed: &GroupHistory) -> Result<GroupHistory, End> {
    let Some(history) = sent else {
        return Err(End::Refused("it does not send its group's history; upgrade it".to_owned()));
    };
    if history.continues(followed) {
        return Ok(history);
    }
    Err(End::Refused(format!(
        "it runs on an old copy of the metadata, and this datanode has served a newer group, at {}; stop that \
         namenode, empty its directory and join it to the group",
        followed.addresses.join(", ")
    )))
}

/// Classifies a registration error as fatal, a refusal, or a transient failure.
fn refused(namenode: &str, status: Status) -> End {
    let namenode = namenode.to_owned();
    match FsError::from_status(&status) {
        Some(FsError::WrongCluster { expected, found }) => {
            wrong_cluster(namenode, &found, &expected)
        }
        Some(FsError::NotAllowed { why, .. }) => End::Refused(why),
        Some(cause @ FsError::WrongVersion { .. }) => {
            End::Fatal(LinkError::WrongVersion { namenode, why: cause.to_string() })
        }
        _ if status.code() == Code::Unimplemented => {
            let why = status.message().to_owned();
            End::Fatal(LinkError::WrongVersion { namenode, why })
        }
        _ => End::Lost(status),
    }
}

fn wrong_cluster(namenode: String, ours: &str, theirs: &str) -> End {
    let why = format!(
        "this datanode belongs to cluster {ours}, but the namenode serves cluster {theirs}"
    );
    End::Refused(LinkError::WrongCluster { namenode, why }.to_string())
}

/// Writes the cluster id to the data directories before the datanode does any work for that cluster. A datanode joins a
/// cluster only once.
async fn join(node: &Arc<Node>, namenode: &str, cluster: ClusterId) -> Result<(), End> {
    match node.membership.cluster() {
        Some(ours) if ours == cluster => return Ok(()),
        Some(ours) => {
            return Err(wrong_cluster(
                namenode.to_owned(),
                &ours.to_string(),
                &cluster.to_string(),
            ));
        }
        None => {}
    }
    let identity = DirectoryIdentity { node: node.membership.uuid, cluster: Some(cluster) };
    let store = Arc::clone(&node.store);
    let adopt = move || {
        // A data directory with a disk error is marked as failed, as at any other time. The datanode continues on the
        // others.
        for volume in store.disks.volumes().iter().filter(|volume| !volume.has_failed()) {
            match volume.adopt(&identity) {
                Err(cause) if cause.is_broken_disk() => volume.give_up(&cause),
                adopted => adopted?,
            }
        }
        Ok(())
    };
    match run_blocking(adopt).await {
        Ok(Ok(())) => {}
        Ok(Err(source)) => return Err(End::Fatal(LinkError::Join { source })),
        Err(_panicked) => return Err(Status::internal("joining the cluster panicked").into()),
    }
    info!(%cluster, "joined a cluster");
    node.membership.join(
        cluster,
        &node.seams.net,
        &node.security.secure_net,
        node.config.forwarding_deadlines(),
    );
    Ok(())
}

#[cfg(test)]
mod tests;
