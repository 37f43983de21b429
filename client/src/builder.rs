//! Connects a [`Client`].

use std::net::SocketAddr;
use std::sync::Arc;

use doldam_runtime::Seams;
use doldam_runtime::address::namenode_address;
use doldam_runtime::connection::Deadlines;
use doldam_runtime::pool::{ConnectionPool, PoolLimits};
use doldam_runtime::security::{Credentials, Tls};
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::admin::{Group, NamenodeIdentity};
use crate::block_stream::Streams;
use crate::client::{Client, Inner};
use crate::config::ClientConfig;
use crate::engine::slow_node::SlowNodeLimits;
use crate::error::ClientError;
use crate::metadata::Metadata;
use crate::read::prefetch::EARLY_REQUESTS_MAX;
use crate::read::replica_choice::ReplicaChoice;

/// Configures and connects a [`Client`].
#[derive(Debug, Clone, Default)]
#[must_use = "nothing happens before `connect`"]
pub struct ClientBuilder {
    namenodes: Vec<String>,
    config: ClientConfig,
    credentials: Option<Credentials>,
    seams: Option<Seams>,
    caller: Option<SocketAddr>,
}

impl ClientBuilder {
    /// Adds namenodes, as `HOST[:PORT]` (default port 8020); the first that responds is used.
    ///
    /// One member of a group is enough, because the client learns the others from it. List several, so that connecting
    /// also works while that member is down.
    pub fn namenodes<S: Into<String>>(mut self, addresses: impl IntoIterator<Item = S>) -> Self {
        self.namenodes.extend(addresses.into_iter().map(Into::into));
        self
    }

    /// Sets the timeouts, limits and other client settings.
    pub fn config(mut self, config: ClientConfig) -> Self {
        self.config = config;
        self
    }

    /// Authenticates to a secured cluster. Without [`namenodes`](Self::namenodes), those in the credentials are used.
    ///
    /// ```no_run
    /// # use doldam_client::{Client, Credentials};
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = Client::builder().credentials(Credentials::read("ann.credentials")?).connect().await?;
    /// # Ok(()) }
    /// ```
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Names `caller` as the origin of the connection attempt, so that the audit log attributes refused credentials to
    /// that address. For later calls, use [`Client::forwarding_for`].
    pub fn connecting_for(mut self, caller: Option<SocketAddr>) -> Self {
        self.caller = caller;
        self
    }

    /// Replaces the system's clock, randomness, disk and network, for example in a simulator.
    pub fn seams(mut self, seams: Seams) -> Self {
        self.seams = Some(seams);
        self
    }

    /// Connects to a namenode and checks that it speaks this client's protocol version. Cancel-safe.
    ///
    /// # Errors
    /// Fails if no address was given, a setting is out of range, no namenode responds within `connect_timeout`, or the
    /// namenode speaks another protocol version.
    pub async fn connect(mut self) -> Result<Client, ClientError> {
        let seams = self.prepare()?;
        let namenodes = self.addresses();
        let net = Arc::clone(&seams.net);
        let choice = Arc::new(ReplicaChoice::new(&self.config, Arc::clone(&seams.clock)));
        let (metadata, hello) =
            Metadata::connect(namenodes, self.caller, self.config.clone(), seams).await?;
        let deadlines = Deadlines {
            connect: self.config.datanode_connect_timeout,
            progress: self.config.read_timeout,
            ..Deadlines::default()
        };
        let streams = Streams {
            pool: ConnectionPool::new(net, hello.cluster, deadlines, PoolLimits::default())
                .with_external_addresses(Arc::clone(&metadata.external)),
            read_timeout: self.config.read_timeout,
            write_timeout: self.config.write_timeout,
            sync_timeout: self.config.sync_timeout,
            probe_after: self.config.probe_after,
            slow_node: SlowNodeLimits {
                factor: self.config.slow_node_factor,
                period: self.config.slow_node_after,
            },
            stall_timeout: self.config.stall_timeout,
            writer: metadata.holder().into(),
            bandwidth: None,
            metadata: Arc::clone(&metadata),
        };
        let (config, unfinished) = (self.config, TaskTracker::new());
        let spares = Arc::default();
        let early_requests = Arc::new(Semaphore::new(EARLY_REQUESTS_MAX));
        let inner =
            Inner { config, metadata, streams, choice, hello, unfinished, spares, early_requests };
        Ok(Client { inner: Arc::new(inner) })
    }

    /// Lists the namenodes without connecting to a leader, so it also works without a quorum. Cancel-safe.
    ///
    /// Returns the leader's member list if a leader responds, and otherwise the most recent list that any member has. A
    /// namenode whose release does not support groups is listed as a lone leader.
    ///
    /// # Errors
    /// Fails if no address was given, a setting is out of range, or no namenode responds within `connect_timeout`.
    pub async fn members(mut self) -> Result<Group, ClientError> {
        let seams = self.prepare()?;
        let (namenodes, within) = (self.addresses(), self.config.connect_timeout);
        let metadata = Metadata::new(namenodes, self.config, seams)?;
        Ok(metadata.members(within).await?.into())
    }

    /// Returns which namenode responds at each address, whichever cluster it belongs to. Omits the addresses at which
    /// none responds within the connect timeout, or one is still starting. Cancel-safe.
    ///
    /// # Errors
    /// Fails if a setting or an address is invalid.
    pub async fn identify(mut self) -> Result<Vec<NamenodeIdentity>, ClientError> {
        let seams = self.prepare()?;
        let (namenodes, within) = (self.addresses(), self.config.connect_timeout);
        let views = Metadata::new(namenodes, self.config, seams)?.all_views(within).await;
        Ok(views
            .into_iter()
            .filter_map(|(address, view)| NamenodeIdentity::of(address, &view))
            .collect())
    }

    /// Validates the settings, and fills in the user and any missing namenode addresses from the credentials. Returns
    /// the clock, network and other system interfaces to use.
    fn prepare(&mut self) -> Result<Seams, ClientError> {
        self.config.credentials = self.credentials.take().or(self.config.credentials.take());
        self.config.validate()?;
        let seams = self.seams.take().unwrap_or_else(Seams::system);
        let Some(credentials) = &self.config.credentials else { return Ok(seams) };
        self.config.user = Some(credentials.key.user.clone());
        if self.namenodes.is_empty() {
            self.namenodes.clone_from(&credentials.namenodes);
        }
        secured(seams, credentials)
    }

    /// Returns the distinct namenode addresses, each with a port.
    fn addresses(&self) -> Vec<String> {
        let mut addresses = Vec::new();
        for address in self.namenodes.iter().map(|text| namenode_address(text)) {
            if !address.is_empty() && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }
}

/// Wraps the network of `seams` in TLS, so that every connection verifies that its server belongs to the cluster of
/// `credentials`.
pub(crate) fn secured(seams: Seams, credentials: &Credentials) -> Result<Seams, ClientError> {
    let tls = Tls::for_client(credentials.cluster, &credentials.roots).map_err(|error| {
        ClientError::InvalidOption { option: "credentials", why: error.to_string() }
    })?;
    Ok(Seams { net: tls.secure(seams.net), ..seams })
}
