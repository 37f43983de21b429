//! Calls the namenodes: finds the leader, retries within a timeout, and never applies a change twice.
//!
//! * The members of a namenode group are learned from any one of them.
//!   [`Namenodes`](crate::engine::namenodes::Namenodes) chooses the address of each attempt, and [`failover`] looks for
//!   a new leader while an attempt is slow.
//! * Every change carries a [`RequestId`](wire::RequestId) that is the same in every attempt, so a retry after a lost
//!   response changes nothing more. Only a response to the request itself shows whether the change was applied. If none
//!   arrives in time, the outcome is unknown, even if the namenode has responded to other requests.
//! * A `Hello` handshake checks that a namenode speaks our protocol and leads our cluster. It is sent before the first
//!   call, and again after that namenode failed or redirected a call. The handshake returns an epoch, which identifies
//!   the current leadership. Each call carries that epoch, so no later leader applies a delayed attempt.
//!
//! Dropping a call half-way is safe for the client; whether the change was made is then unknown.

mod admin_calls;
mod attribute_calls;
mod batch;
mod calls;
mod endpoints;
mod entry_calls;
mod erasure_calls;
mod failover;
mod fsck;
mod hadoop_call;
mod history_calls;
mod lease;
mod lock_calls;
mod member_calls;
pub(crate) mod method;
mod quota_calls;
mod requests;
mod retry;
mod security_calls;
mod snapshot_calls;
mod write_calls;

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::account::{FORWARDED_FOR_KEY, USER_KEY};
use doldam_proto::block::BlockBytes;
use doldam_proto::group::{EPOCH_KEY, MEMBERSHIP_KEY};
use doldam_proto::id::ClusterId;
use doldam_proto::limits::PROTOCOL_VERSION;
use doldam_proto::limits::is_unsupported_version;
use doldam_proto::node::{Locality, NodeAddress};
use doldam_proto::security::{ACTING_AS_KEY, AUTHORIZATION_KEY, AccessKey};
use doldam_proto::wire;
use doldam_runtime::Seams;
use doldam_runtime::external_address::ExternalAddresses;
use doldam_runtime::telemetry::{TraceId, inject_trace};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Response, Status};

pub(crate) use attribute_calls::Attributes;
pub(crate) use calls::{Created, FirstBlock, Located, bad_answer};
use endpoints::{Endpoint, Endpoints};
pub(crate) use lease::Lease;
use lease::Leases;
use method::Method;
use requests::RequestIds;
pub(crate) use retry::cause_of;
use retry::{Attempt, Retry};
pub(crate) use write_calls::{Appended, Recovered};

use crate::config::ClientConfig;
use crate::engine::block_tokens::BlockTokens;
use crate::engine::namenodes::Foreign;
use crate::error::ClientError;

/// The timeout for looking up the names of this host.
const HOSTS_TIMEOUT: Duration = Duration::from_millis(500);

/// The cluster's id and defaults, from the namenode's response to `Hello`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) cluster: ClusterId,
    pub(crate) lease_soft: Duration,
    pub(crate) default_replication: u32,
    pub(crate) default_block_bytes: u64,
}

/// The namenodes of one cluster. Clones share all mutable state.
#[derive(Debug, Clone)]
pub(crate) struct Metadata {
    pub(crate) seams: Seams,
    config: ClientConfig,
    holder: String,
    /// The user on whose behalf calls are made.
    user: AsciiMetadataValue,
    /// Whether calls are made on behalf of a user other than this client's own. A secured cluster allows that only for
    /// a namenode.
    is_acting: bool,
    /// The value of the gRPC `authorization` header, which carries the access key.
    bearer: Option<AsciiMetadataValue>,
    /// The cache of block tokens, filled from every namenode response that names blocks to read or write.
    tokens: Arc<Mutex<BlockTokens>>,
    /// The address of the remote caller for whom a gateway makes the calls.
    forwarded_for: Option<AsciiMetadataValue>,
    endpoints: Arc<Endpoints>,
    requests: Arc<RequestIds>,
    leases: Arc<Leases>,
    hello: Arc<OnceLock<Hello>>,
    /// The names of this host, separated by commas; empty if unknown.
    hosts: Arc<OnceLock<String>>,
    /// This client's rack, as last reported by the namenode; empty if unknown.
    rack: Arc<Mutex<String>>,
    /// The external addresses of datanodes, learned from every namenode response that names datanodes to connect to.
    pub(crate) external: Arc<ExternalAddresses>,
}

/// How long a call may take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    /// The timeout of all attempts together.
    total: Duration,
    /// How long to retry while no datanode can take a block.
    placement: Duration,
}

impl Metadata {
    /// Connects to the leader among the namenodes at `addresses`. The first call names `caller` as its origin.
    pub(crate) fn connect(
        addresses: Vec<String>,
        caller: Option<SocketAddr>,
        config: ClientConfig,
        seams: Seams,
    ) -> BoxFuture<'static, Result<(Arc<Self>, Hello), ClientError>> {
        Box::pin(async move {
            let metadata = Arc::new(Self::new(addresses, config, seams)?);
            let forwarding = caller.map(|caller| metadata.forwarding_for(caller));
            let hello = forwarding.as_ref().unwrap_or(&metadata).first_hello().await?;
            metadata.find_hosts().await;
            Ok((metadata, hello))
        })
    }

    /// Creates the state without connecting to any namenode.
    pub(crate) fn new(
        addresses: Vec<String>,
        config: ClientConfig,
        seams: Seams,
    ) -> Result<Self, ClientError> {
        let endpoints = Endpoints::new(addresses, &config, seams.clone())?;
        let user = config.user_name()?;
        let requests = RequestIds::new(Arc::clone(&seams.random));
        Ok(Self {
            holder: config.holder.clone().unwrap_or_else(default_holder),
            user,
            is_acting: false,
            bearer: config.credentials.as_ref().map(|credentials| bearer(&credentials.key)),
            tokens: Arc::default(),
            config,
            forwarded_for: None,
            endpoints: Arc::new(endpoints),
            requests: Arc::new(requests),
            leases: Arc::default(),
            hello: Arc::default(),
            hosts: Arc::default(),
            rack: Arc::default(),
            external: Arc::default(),
            seams,
        })
    }

    /// A clone whose calls name `caller` as their origin.
    pub(crate) fn forwarding_for(&self, caller: SocketAddr) -> Self {
        // A socket address is always ASCII.
        Self { forwarded_for: caller.to_string().parse().ok(), ..self.clone() }
    }

    /// A clone whose calls are made for `user`.
    pub(crate) fn acting_as(&self, user: AsciiMetadataValue) -> Self {
        Self { user, is_acting: true, ..self.clone() }
    }

    /// A clone that authenticates as `user` with `key`, and shares no lease or block token with this one.
    pub(crate) fn with_access_key(&self, key: &AccessKey, user: AsciiMetadataValue) -> Self {
        let (bearer, tokens) = (Some(bearer(key)), Arc::default());
        Self { user, is_acting: false, bearer, tokens, ..self.with_own_lease() }
    }

    pub(crate) fn has_access_key(&self) -> bool {
        self.bearer.is_some()
    }

    /// A clone with a new client id, which identifies both its lease and its requests.
    pub(crate) fn with_own_lease(&self) -> Self {
        let requests = Arc::new(RequestIds::new(Arc::clone(&self.seams.random)));
        Self { requests, leases: Arc::default(), ..self.clone() }
    }

    /// The readable name of this client as a lease holder.
    pub(crate) fn holder(&self) -> &str {
        &self.holder
    }

    /// Creates a trace id, which identifies one operation in every server's log.
    pub(crate) fn new_trace(&self) -> TraceId {
        TraceId::new(&*self.seams.random)
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts { total: self.config.operation_timeout, placement: Duration::ZERO }
    }

    fn client_host(&self) -> String {
        self.hosts.get().cloned().unwrap_or_default()
    }

    /// Determines this host's names, which the namenode uses for locality. The only name that may have to be resolved
    /// for this is the namenode's.
    async fn find_hosts(&self) {
        let hosts = if let Some(configured) = &self.config.client_host {
            configured.clone()
        } else {
            let namenode = self.endpoints.read(|known| known.current().to_owned());
            let names = self.seams.net.local_names(&namenode);
            // Without the names, the client only loses the preference for local replicas.
            tokio::time::timeout(HOSTS_TIMEOUT, names).await.unwrap_or_default().join(",")
        };
        self.hosts.get_or_init(|| hosts);
    }

    /// Whether a datanode is on this host, in this rack, or further away.
    pub(crate) fn nearness(&self, node: &NodeAddress) -> Locality {
        node.nearness(self.hosts.get().map_or("", String::as_str), &self.rack.lock())
    }

    async fn first_hello(&self) -> Result<Hello, ClientError> {
        let timeouts = Timeouts { total: self.config.connect_timeout, placement: Duration::ZERO };
        let retry = Retry::new(self, "connect", timeouts);
        Ok(self.greet_leader(retry, &self.new_trace()).await?.0)
    }

    /// Sends the `Hello` handshake to namenodes until one responds as the leader.
    async fn greet_leader(
        &self,
        mut retry: Retry<'_>,
        trace: &TraceId,
    ) -> Result<(Hello, wire::HelloResponse), ClientError> {
        loop {
            let attempt = retry.next().await?;
            match self.watched(&attempt, pin!(self.greet(&attempt.endpoint, trace))).await {
                Ok(greeting) => return Ok(greeting),
                Err(status) => retry.greeting_failed(&attempt.endpoint, &status)?,
            }
        }
    }

    /// Calls `method`, retrying until a namenode responds or `retry` times out.
    async fn call<Q, A: Send>(
        &self,
        retry: &mut Retry<'_>,
        trace: &TraceId,
        method: &Method<Q, A>,
        request: Q,
    ) -> Result<A, ClientError> {
        let request = (method.encode)(&request);
        let decode = method.decode;
        let mut response = None;
        let mut accept = |bytes| decode(bytes).map(|decoded| response = Some(decoded));
        self.call_encoded(retry, trace, method.path, request, &mut accept).await?;
        Ok(response.expect("a successful call has accepted a response"))
    }

    /// The retry loop of all unary calls. If `accept` rejects a response, the attempt is treated as if no response had
    /// arrived.
    ///
    /// It is neither generic nor an `async fn`, so it is compiled once, not for each method in each calling crate.
    fn call_encoded<'a>(
        &'a self,
        retry: &'a mut Retry<'_>,
        trace: &'a TraceId,
        path: &'static str,
        request: Bytes,
        accept: &'a mut (dyn FnMut(Bytes) -> Result<(), Status> + Send),
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            loop {
                let attempt = self.next_attempt(retry, trace).await?;
                let request = self.addressed(request.clone(), &attempt, trace);
                let response = pin!(async {
                    let response = if attempt.is_first {
                        batch::send(&attempt.endpoint, path, request).await?
                    } else {
                        method::send(attempt.endpoint.channel(), path, request).await?
                    };
                    let (headers, bytes, extensions) = response.into_parts();
                    Ok(Response::from_parts(headers, accept(bytes)?, extensions))
                });
                if self.finish(retry, &attempt, response).await?.is_some() {
                    return Ok(());
                }
            }
        })
    }

    /// Prepares the next attempt of a call. If necessary, first sends the `Hello` handshake to the chosen namenode.
    async fn next_attempt(
        &self,
        retry: &mut Retry<'_>,
        trace: &TraceId,
    ) -> Result<Attempt, ClientError> {
        loop {
            let attempt = retry.next().await?;
            if attempt.endpoint.greeted.load(Ordering::Acquire) {
                return Ok(attempt);
            }
            let greeted = self.watched(&attempt, pin!(self.greet(&attempt.endpoint, trace))).await;
            match greeted {
                Ok(_) => return Ok(attempt),
                Err(status) => retry.greeting_failed(&attempt.endpoint, &status)?,
            }
        }
    }

    /// Waits for the response to an attempt. Returns `None` if the call must be retried.
    async fn finish<A>(
        &self,
        retry: &mut Retry<'_>,
        attempt: &Attempt,
        response: Pin<&mut impl Future<Output = Result<Response<A>, Status>>>,
    ) -> Result<Option<A>, ClientError> {
        let (endpoint, response) = (&attempt.endpoint, self.watched(attempt, response).await);
        let headers = response.as_ref().map_or_else(Status::metadata, Response::metadata);
        let version = headers.get(MEMBERSHIP_KEY).and_then(|text| text.to_str().ok()?.parse().ok());
        if let Some(version) = version
            && endpoint.membership.swap(version, Ordering::AcqRel) != version
        {
            self.refresh(endpoint).await;
        }
        match response {
            Ok(response) => Ok(Some(response.into_inner())),
            Err(status) => retry.failed(endpoint, &status).map(|()| None),
        }
    }

    /// Repeats the `Hello` handshake to learn the namenode group's changed membership. This cannot wait for the next
    /// call, because this namenode may be gone by then.
    async fn refresh(&self, endpoint: &Arc<Endpoint>) {
        // If this handshake fails or is dropped, the next call repeats it.
        endpoint.greeted.store(false, Ordering::Release);
        let trace = self.new_trace();
        let _failed = within_deadline(failover::LATE_AFTER, self.greet(endpoint, &trace)).await;
    }

    /// Builds a request that carries the leader's epoch from the last handshake. The epoch identifies one leadership,
    /// so no later leader accepts the request.
    fn addressed<Q>(&self, message: Q, attempt: &Attempt, trace: &TraceId) -> tonic::Request<Q> {
        let mut request = self.signed(message, trace);
        let epoch = attempt.endpoint.epoch.load(Ordering::Acquire);
        if epoch != 0 {
            request.metadata_mut().insert(EPOCH_KEY, epoch.into());
        }
        request
    }

    /// Builds a request with the caller's identity and trace id. [`within_deadline`] enforces its timeout: the namenode
    /// does not need a gRPC deadline, and tonic would start a second timer for one.
    fn signed<Q>(&self, message: Q, trace: &TraceId) -> tonic::Request<Q> {
        let mut request = tonic::Request::new(message);
        if let Some(bearer) = &self.bearer {
            request.metadata_mut().insert(AUTHORIZATION_KEY, bearer.clone());
        } else if self.is_acting {
            request.metadata_mut().insert(ACTING_AS_KEY, self.user.clone());
        }
        request.metadata_mut().insert(USER_KEY, self.user.clone());
        if let Some(caller) = &self.forwarded_for {
            request.metadata_mut().insert(FORWARDED_FOR_KEY, caller.clone());
        }
        inject_trace(request.metadata_mut(), trace);
        request
    }

    /// Sends the `Hello` handshake, which checks that the namenode leads our cluster and returns the members of its
    /// group. The caller sets the timeout.
    fn greet<'a>(
        &'a self,
        endpoint: &'a Arc<Endpoint>,
        trace: &'a TraceId,
    ) -> BoxFuture<'a, Result<(Hello, wire::HelloResponse), Status>> {
        Box::pin(async move {
            let request = wire::HelloRequest { protocol_version: PROTOCOL_VERSION };
            let answer = method::HELLO
                .send(endpoint.channel(), self.signed(request, trace))
                .await?
                .into_inner();
            let hello = Self::check_hello(&endpoint.address, &answer)?;
            let view =
                answer.group.clone().map(|view| self.endpoints.without_invalid_addresses(view));
            let (epoch, version) = view.as_ref().map_or((0, 0), |view| (view.epoch, view.version));
            let has_others = self.endpoints.route().addresses > 1;
            if view.is_none() && has_others && self.is_superseded(endpoint, hello.cluster).await {
                return Err(wrong_cluster(hello.cluster, Foreign::Superseded).into());
            }
            self.endpoints
                .update(|known| known.handle_greeting(&endpoint.address, hello.cluster, view))
                .map_err(|foreign| wrong_cluster(hello.cluster, foreign))?;
            self.hello.get_or_init(|| hello);
            endpoint.epoch.store(epoch, Ordering::Release);
            endpoint.membership.store(version, Ordering::Release);
            endpoint.greeted.store(true, Ordering::Release);
            if answer.group.is_none() && has_others {
                // This lone namenode may have replaced a namenode group at the other known addresses. Only its
                // `Members` response shows that, so request one.
                self.poll(Arc::clone(endpoint));
            }
            Ok((hello, answer))
        })
    }

    fn check_hello(address: &str, answer: &wire::HelloResponse) -> Result<Hello, FsError> {
        if answer.protocol_version != PROTOCOL_VERSION {
            let (expected, found) = (answer.protocol_version, PROTOCOL_VERSION);
            return Err(FsError::WrongVersion { expected, found });
        }
        if is_unsupported_version(&answer.version) {
            return Err(FsError::needs_upgrade(format!("the namenode at {address}")));
        }
        let malformed = |field: &str, why: &str| FsError::InvalidArgument {
            field: format!("{field} of the namenode's greeting"),
            why: why.to_owned(),
        };
        let cluster = ClusterId::from_slice(&answer.cluster_id)
            .ok_or_else(|| malformed("cluster_id", "is not 16 bytes"))?;
        if BlockBytes::new(answer.default_block_bytes).is_none() {
            return Err(malformed("default_block_bytes", "is not a valid block size"));
        }
        Ok(Hello {
            cluster,
            lease_soft: Duration::from_millis(answer.lease_soft_ms),
            default_replication: answer.default_replication,
            default_block_bytes: answer.default_block_bytes,
        })
    }
}

/// Returns the gRPC `authorization` header for `key`. The value is marked as sensitive, so `Debug` does not show it.
pub(crate) fn bearer(key: &AccessKey) -> AsciiMetadataValue {
    let mut value: AsciiMetadataValue =
        format!("Bearer {}", key.expose()).parse().expect("an access key is ASCII");
    value.set_sensitive(true);
    value
}

fn wrong_cluster(cluster: ClusterId, foreign: Foreign) -> FsError {
    let (expected, found) = match foreign {
        Foreign::Cluster { ours } => (cluster.to_string(), ours.to_string()),
        Foreign::RetiredGroup => (
            format!("{cluster} (a retired group)"),
            "its recovered or restored successor".to_owned(),
        ),
        Foreign::Superseded => (
            format!("{cluster} (a lone namenode on an old or empty directory)"),
            "the group at the other addresses".to_owned(),
        ),
    };
    FsError::WrongCluster { expected, found }
}

/// Applies a timeout that includes connecting, which tonic's own deadline does not.
pub(crate) async fn within_deadline<A>(
    within: Duration,
    answer: impl Future<Output = Result<A, Status>>,
) -> Result<A, Status> {
    tokio::time::timeout(within, answer).await.unwrap_or_else(|_elapsed| Err(timed_out(within)))
}

fn timed_out(within: Duration) -> Status {
    Status::new(Code::DeadlineExceeded, format!("no response within {:.1} s", within.as_secs_f64()))
}

fn default_holder() -> String {
    format!("{}, process {}", doldam_runtime::net::host_name(), std::process::id())
}
