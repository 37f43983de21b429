//! A datanode's certificate and block token keys, which it gets from the active namenode. An unsecured cluster has
//! neither.

pub(crate) mod access;
pub(crate) mod hadoop;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::id::{BlockId, NodeId, NodeUuid};
use doldam_proto::security::ServerRole;
use doldam_proto::wire::disk_encryption::Stage;
use doldam_proto::wire::{self, BlockKey, LoginRevocation, order};
use doldam_runtime::Seams;
use doldam_runtime::access::Mode;
use doldam_runtime::clock::Uptime;
use doldam_runtime::disk::Disk;
use doldam_runtime::encryption::KeyFile;
use doldam_runtime::limit::Limit;
use doldam_runtime::net::Net;
use doldam_runtime::security::secret_file::FileError;
use doldam_runtime::security::{EnrollError, Enrollment, Identity, ServerDescription, TokenSource};
use doldam_runtime::tasks::{run_blocking, with_causes};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use crate::blocks::volume::Volume;
use crate::config::DatanodeConfig;
use crate::node::Node;

const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two key requests to the namenode, however many block requests wait for a key.
const SYNC_PAUSE: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum number of block tokens from copy commands that are kept. It exceeds the number of copies that the namenode
/// commands at a time.
const COPY_TOKENS_MAX: Limit = Limit::new("datanode.copy_tokens", 1024);

/// Identifies a re-replication: the block, and the first datanode that it is copied to.
type CopyKey = (BlockId, Option<NodeId>);

/// The node id, block token keys and clock reading from the namenode's latest response.
struct Keys {
    node: NodeId,
    blocks: Vec<BlockKey>,
    revocations: Vec<LoginRevocation>,
    /// The leading namenode's wall clock at the time `received`. Token expiry is judged by that clock, never by this
    /// datanode's own.
    wall_ms: u64,
    received: Uptime,
}

impl Keys {
    /// Returns the leading namenode's wall clock at the time `now`.
    fn wall_ms_at(&self, now: Uptime) -> u64 {
        self.wall_ms + now.saturating_sub(self.received).as_millis() as u64
    }
}

pub(crate) struct Security {
    pub(crate) identity: Arc<Identity>,
    /// The TLS network, which verifies the role of every peer.
    pub(crate) secure_net: Arc<dyn Net>,
    /// Whether the datanode has a certificate or a join token. If so, it never connects to a namenode without TLS.
    is_secured: bool,
    pub(crate) tokens: TokenSource,
    keys: Mutex<Option<Arc<Keys>>>,
    granted: Notify,
    key_wanted: Notify,
    copy_tokens: Mutex<VecDeque<(CopyKey, Bytes)>>,
}

impl Security {
    /// Loads the key and certificate, if any, from the usable ones of the data directories. It blocks on disk I/O.
    pub(crate) fn open<'a>(
        config: &DatanodeConfig,
        seams: &Seams,
        volumes: impl Iterator<Item = &'a Arc<Volume>>,
    ) -> Result<Self, FileError> {
        let identity = Arc::new(Identity::open_in(identity_dirs(volumes))?);
        let tokens = TokenSource::new(
            &seams.disk,
            config.join_token.as_ref(),
            config.join_token_file.as_deref(),
        );
        Ok(Self {
            secure_net: identity.tls().secure(Arc::clone(&seams.net)),
            is_secured: identity.cluster().is_some() || tokens.is_given(),
            tokens,
            identity,
            keys: Mutex::default(),
            granted: Notify::new(),
            key_wanted: Notify::new(),
            copy_tokens: Mutex::default(),
        })
    }

    /// Returns the client with which the datanode `uuid` at `address` enrolls and syncs.
    pub(crate) fn enrollment(
        &self,
        config: &DatanodeConfig,
        seams: &Seams,
        uuid: NodeUuid,
        address: &str,
    ) -> Enrollment {
        let server = ServerDescription {
            role: ServerRole::Datanode,
            address: address.to_owned(),
            node_uuid: uuid.to_bytes(),
            host_names: Vec::new(),
        };
        Enrollment::new(
            Arc::clone(&self.identity),
            Arc::clone(&seams.net),
            server,
            &config.namenodes,
        )
    }

    /// Which requests must authenticate.
    pub(crate) fn mode(&self) -> Mode {
        match (self.identity.is_required(), self.is_secured) {
            (true, _) => Mode::Required,
            (false, true) => Mode::Permissive,
            (false, false) => Mode::Open,
        }
    }

    /// Waits until this datanode can talk to a namenode. Cancel-safe.
    pub(crate) async fn enrolled(&self) {
        loop {
            let granted = self.granted.notified();
            if !self.is_secured || self.identity.certificate().is_some() {
                return;
            }
            granted.await;
        }
    }

    /// Removes the block token from a copy command, and stores it for [`copy_token`](Self::copy_token).
    pub(crate) fn keep_copy_token(&self, order: &mut wire::Order) {
        let Some(order::Kind::Copy(copy)) = &mut order.kind else { return };
        if !copy.token.is_empty() {
            let target = copy.targets.first().map(|target| NodeId(target.node_id));
            let mut tokens = self.copy_tokens.lock();
            tokens.truncate(COPY_TOKENS_MAX.get());
            tokens.push_front((
                (BlockId(copy.block_id), target),
                Bytes::copy_from_slice(&copy.token),
            ));
        }
    }

    /// The newest token to copy `block` to `target`. It is empty if the command had none.
    pub(crate) fn copy_token(&self, block: BlockId, target: NodeId) -> Bytes {
        let tokens = self.copy_tokens.lock();
        let found = tokens.iter().find(|(key, _)| *key == (block, Some(target)));
        found.map_or_default(|(_, token)| token.clone())
    }
}

/// Returns the directories among `volumes` that can hold a copy of the identity, which encrypted ones seal.
pub(crate) fn identity_dirs<'a>(
    volumes: impl Iterator<Item = &'a Arc<Volume>>,
) -> Vec<(Arc<dyn Disk>, PathBuf)> {
    let usable = volumes.filter(|volume| !volume.has_failed() && !volume.encryption.is_locked());
    usable.map(|it| (Arc::clone(it.shared_sealing_disk()), it.layout().root().to_owned())).collect()
}

impl Node {
    /// Returns the network for connections to namenodes: TLS if the datanode is secured, and plain otherwise.
    pub(crate) fn namenode_net(&self) -> Arc<dyn Net> {
        Arc::clone(if self.security.is_secured {
            &self.security.secure_net
        } else {
            &self.seams.net
        })
    }
}

/// Enrolls or syncs once. Restored metadata may know only the key that this datanode lost with its machine key, so an
/// encrypted directory then proves that it may replace that.
async fn refresh(node: &Node, enrollment: &mut Enrollment) -> Result<wire::Grant, EnrollError> {
    let (tokens, cluster) = (&node.security.tokens, node.membership.cluster());
    // Without a certificate, the operator has deleted its key in order to replace that.
    enrollment.readmission.unless_revoked =
        tokens.is_watched() && node.security.identity.certificate().is_some();
    let refreshed = enrollment.refresh_from(tokens, cluster).await;
    if !matches!(refreshed, Err(EnrollError::Refused(_))) {
        return refreshed;
    }
    let volumes: Vec<_> = node.store.disks.all().cloned().collect();
    let find = move || {
        volumes.iter().filter_map(|it| it.encryption.key_file()).find(KeyFile::is_recoverable)
    };
    let Ok(Some(file)) = run_blocking(find).await else { return refreshed };
    enrollment.readmission.locked = Some(file.message().clone());
    let again = enrollment.refresh_from(tokens, cluster).await;
    enrollment.readmission.locked = None;
    again.or(refreshed)
}

/// Enrolls if necessary, and then keeps the certificate and the keys current. On an unsecured cluster it does nothing.
///
/// It returns only if the datanode has no certificate and cannot get one.
pub(crate) async fn keep_current(node: &Node) -> EnrollError {
    let security = &node.security;
    if !security.is_secured {
        return std::future::pending().await;
    }
    let uuid = node.membership.uuid;
    let mut enrollment =
        security.enrollment(&node.config, &node.seams, uuid, &node.membership.address);
    let mut logged_at: Option<Uptime> = None;
    loop {
        let had_certificate = security.identity.certificate().is_some();
        if let Some(why) = (!had_certificate).then(|| cannot_enroll(node)).flatten() {
            return EnrollError::Refused(why);
        }
        let reported = security.identity.report();
        enrollment.disk_keys = Some(node.disk_keys.report(uuid, node.store.disks.all()));
        let refreshed = refresh(node, &mut enrollment).await;
        let now = node.seams.clock.now();
        let has_keys = security.keys.lock().is_some();
        if refreshed.as_ref().is_ok_and(|grant| grant.encryption() != Stage::Optional) {
            node.store.disks.all().for_each(|volume| volume.encryption.require());
        }
        match refreshed {
            Ok(grant) if grant.block_keys.is_empty() => {
                info!(node = grant.node_id, "enrolled with the join token");
            }
            Ok(grant) => {
                if let Some(disk_keys) = grant.disk_keys {
                    node.disk_keys.accept(disk_keys);
                }
                let keys = Keys {
                    node: NodeId(grant.node_id),
                    blocks: grant.block_keys,
                    revocations: grant.login_revocations,
                    wall_ms: grant.wall_ms,
                    received: now,
                };
                *security.keys.lock() = Some(Arc::new(keys));
                logged_at = None;
            }
            Err(cause @ (EnrollError::Refused(_) | EnrollError::File(_))) if !had_certificate => {
                return cause;
            }
            // Not logged here, because the namenode link already logs the outage.
            Err(EnrollError::Unreachable(_)) if had_certificate => {}
            Err(_) if logged_at.is_some_and(|at| now < at + LOG_INTERVAL) => {}
            Err(cause) => {
                logged_at = Some(now);
                if had_certificate {
                    error!(
                        cause = with_causes(&cause),
                        "cannot update this datanode's certificate and keys"
                    );
                } else {
                    warn!(cause = with_causes(&cause), "cannot enroll yet; retrying");
                }
            }
        }
        security.granted.notify_waiters();
        // If the certificate state has changed, skip the long wait below, so that the leading namenode learns of it
        // promptly.
        if security.identity.report() == reported || has_keys {
            sleep(SYNC_PAUSE).await;
        }
        if security.identity.report() == reported && security.keys.lock().is_some() {
            _ = timeout(SYNC_INTERVAL, security.key_wanted.notified()).await;
        }
    }
}

fn cannot_enroll(node: &Node) -> Option<String> {
    if node.security.tokens.is_watched() {
        return None;
    }
    let Some(token) =
        node.config.join_token.as_ref().filter(|it| !node.security.identity.has_used(it))
    else {
        return Some("it has no certificate; restart it with a new join token".to_owned());
    };
    let ours = node.membership.cluster().filter(|ours| *ours != token.cluster)?;
    Some(format!(
        "the join token is for cluster {}, but this datanode belongs to cluster {ours}",
        token.cluster
    ))
}
