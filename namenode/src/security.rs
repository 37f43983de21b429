//! A namenode's security state, in memory and in files. See `docs/development/decisions/0032-security.md`.
//!
//! The users, the servers and the sealed (encrypted) secrets are in the replicated state. The [`keyring`] unseals the
//! secrets, the [`authority`] issues certificates, and [`grants`] answers servers' requests for certificates and keys.
//! `server::keeper` keeps this namenode's own identity current, and `server::port` secures its connections. Each call
//! is checked in `rpc::entry::guard`.

mod absences;
pub(crate) mod authority;
pub(crate) mod disk_keys;
mod expiry;
pub(crate) mod grants;
pub(crate) mod kerberos;
pub(crate) mod keyring;
pub(crate) mod notice;
pub(crate) mod ownership;
mod setup;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use doldam_proto::FsError;
use doldam_proto::group::MEMBERS_MAX;
use doldam_proto::security::block_token::MasterKey;
use doldam_proto::wire::{ExposedKey, PlainCaller, SecurityRecord};
use doldam_runtime::Seams;
use doldam_runtime::access::Mode;
use doldam_runtime::security::secret_file::FileError;
use doldam_runtime::security::{EnrollError, Identity, TokenSource};
use doldam_runtime::tasks::with_causes;
use parking_lot::{Mutex, RwLock};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::sync::Notify;

use self::absences::Absences;
use self::disk_keys::DiskKeys;
use self::expiry::Expiries;
use self::kerberos::Kerberos;
use self::keyring::Keyring;
pub use self::setup::ADMIN_CREDENTIALS;
use crate::config::{NamenodeConfig, SecureMode};

/// Maximum number of entries in [`Sightings`].
const SIGHTINGS_MAX: usize = 1000;

/// When each user was last seen with some detail that an administrator should change.
#[derive(Default)]
struct Sightings(Mutex<BTreeMap<(String, String), u64>>);

impl Sightings {
    fn note(&self, user: &str, detail: &str, now_ms: u64) {
        let mut sightings = self.0.lock();
        sightings.insert((user.to_owned(), detail.to_owned()), now_ms);
        if sightings.len() > SIGHTINGS_MAX {
            let oldest = sightings.values().min().copied();
            sightings.retain(|_, seen| Some(*seen) != oldest);
        }
    }

    fn list<T>(&self, entry: impl Fn(String, String, u64) -> T) -> Vec<T> {
        let sightings = self.0.lock().clone().into_iter();
        sightings.map(|((user, detail), seen_ms)| entry(user, detail, seen_ms)).collect()
    }
}

/// Why a namenode cannot start securely.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecurityError {
    /// A file with keys cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// Enrolling with the join token failed.
    #[error("cannot enroll with the join token")]
    Enroll(#[source] EnrollError),
    /// The cluster is secured, but this namenode lacks the cluster key that encrypts its secrets.
    #[error(
        "the cluster is secured, but its cluster key is not in {}; copy that file from another namenode or from where \
         it was saved. If it is lost, start a lone namenode with --reset-security: that keeps all files and users, but \
         revokes all credentials",
        path.display()
    )]
    KeyMissing {
        /// The expected path of the key file.
        path: PathBuf,
    },
    /// The operator's certificate for HTTPS cannot be used.
    #[error("cannot use the HTTPS certificate: {0}; check --https-certificate and --https-key")]
    Https(std::io::Error),
    /// The options do not fit the directory or the cluster.
    #[error("{0}")]
    Options(&'static str),
    /// The metadata cannot be read or changed.
    #[error("cannot update the cluster's security")]
    State(#[from] FsError),
}

impl From<SecurityError> for FsError {
    fn from(error: SecurityError) -> Self {
        match error {
            SecurityError::State(refusal) => refusal,
            other => Self::Unavailable { why: with_causes(&other) },
        }
    }
}

/// The security state that the listener, the RPC services and the certificate renewal task share. It also exists on a
/// cluster without security.
pub(crate) struct Security {
    pub(crate) identity: Arc<Identity>,
    pub(crate) keyring: Keyring,
    pub(crate) kerberos: Arc<Kerberos>,
    pub(crate) tokens: TokenSource,
    /// The runtime interfaces, with the plain network instead of TLS.
    pub(crate) seams: Seams,
    pub(crate) config: NamenodeConfig,
    pub(crate) refusals: Counter,
    pub(crate) share_refusals: Counter,
    pub(crate) expiries: Expiries,
    pub(crate) absences: Absences,
    pub(crate) disk_keys: DiskKeys,
    certificate_expiry: Gauge,
    required_gauge: Gauge,
    is_secured: AtomicBool,
    is_required: AtomicBool,
    /// Incremented on each change that may require closing connections.
    revision: AtomicU64,
    changed: Notify,
    /// The version of the cluster's secrets, and the keys that sign block tokens, newest last.
    block_keys: RwLock<(u64, Arc<[MasterKey]>)>,
    /// The addresses of the members that have announced that they accept TLS.
    secured_peers: Mutex<BTreeSet<String>>,
    plain_callers: Sightings,
    exposed_keys: Sightings,
}

impl Security {
    /// Loads this namenode's security files, if it has any. Blocks on the disk.
    pub(crate) fn open(
        config: &NamenodeConfig,
        seams: &Seams,
        registry: &mut Registry,
    ) -> Result<Self, SecurityError> {
        let identity = Identity::open(Arc::clone(&seams.disk), std::slice::from_ref(&config.dir))?;
        let is_required = identity.is_required() || config.secure == Some(SecureMode::Required);
        let tokens = TokenSource::new(
            &seams.disk,
            config.join_token.as_ref(),
            config.join_token_file.as_deref(),
        );
        let is_secured =
            identity.cluster().is_some() || config.secure.is_some() || tokens.is_given();
        let security = Self {
            identity: Arc::new(identity),
            keyring: Keyring::open(seams, &config.dir)?,
            kerberos: Arc::new(Kerberos::new(seams)),
            tokens,
            seams: seams.clone(),
            config: config.clone(),
            refusals: Counter::default(),
            share_refusals: Counter::default(),
            expiries: Expiries::default(),
            absences: Absences::default(),
            disk_keys: DiskKeys::default(),
            certificate_expiry: Gauge::default(),
            required_gauge: Gauge::default(),
            is_secured: is_secured.into(),
            is_required: is_required.into(),
            revision: AtomicU64::new(0),
            changed: Notify::new(),
            block_keys: RwLock::default(),
            secured_peers: Mutex::default(),
            plain_callers: Sightings::default(),
            exposed_keys: Sightings::default(),
        };
        let registry = registry.sub_registry_with_prefix("doldam_namenode");
        let help = "Calls and connections refused for missing or invalid credentials";
        registry.register("authentication_failures", help, security.refusals.clone());
        let help = "Calls refused because their user's share of memory or connections was used up";
        registry.register("share_refusals", help, security.share_refusals.clone());
        let help = "When this namenode's certificate expires, in seconds since the Unix epoch; 0 if it has none";
        registry.register(
            "certificate_expiry_timestamp_seconds",
            help,
            security.certificate_expiry.clone(),
        );
        let help = "1 if this namenode refuses plain connections";
        registry.register("security_required", help, security.required_gauge.clone());
        security.expiries.register(registry);
        Ok(security)
    }

    /// Whether the cluster is secured, in either mode.
    pub(crate) fn is_secured(&self) -> bool {
        self.is_secured.load(Ordering::Acquire)
    }

    /// Which requests must authenticate.
    pub(crate) fn mode(&self) -> Mode {
        match (self.is_required(), self.is_secured()) {
            (true, _) => Mode::Required,
            (false, true) => Mode::Permissive,
            (false, false) => Mode::Open,
        }
    }

    /// Whether plain connections are refused.
    pub(crate) fn is_required(&self) -> bool {
        self.is_required.load(Ordering::Acquire)
    }

    /// Waits until `is_due` returns true. Checks now, and after each change of the mode, the trusted CAs, the revoked
    /// servers or a user.
    pub(crate) async fn until(&self, mut is_due: impl FnMut() -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_due() {
                return;
            }
            changed.await;
        }
    }

    /// Updates the in-memory state from a committed security record. A record older than the last one has no effect.
    pub(crate) fn observe(&self, record: &SecurityRecord) {
        self.is_secured.store(true, Ordering::Release);
        self.is_required.fetch_or(record.required, Ordering::AcqRel);
        let Some(secrets) = &record.secrets else { return };
        if secrets.version > self.block_keys.read().0
            && let Ok(keys) = authority::block_keys(&self.keyring, secrets)
        {
            let mut known = self.block_keys.write();
            if secrets.version > known.0 {
                *known = (secrets.version, keys.into());
            }
        }
        let retired = secrets.authorities.iter().any(|it| it.retired);
        let revision = record.revocations
            + u64::from(record.required)
            + if retired { secrets.version } else { 0 };
        if self.revision.swap(revision, Ordering::AcqRel) != revision {
            self.changed.notify_waiters();
        }
    }

    /// Closes the connections of users who were disabled or have no key left.
    pub(crate) fn note_user_change(&self) {
        self.changed.notify_waiters();
    }

    /// Updates the security mode and the metrics after this namenode has stored a new certificate or new keys.
    pub(crate) fn observe_identity(&self) {
        if self.identity.is_required() && !self.is_required.swap(true, Ordering::AcqRel) {
            self.changed.notify_waiters();
        }
        self.required_gauge.set(self.is_required().into());
        self.certificate_expiry.set((self.identity.report().expires_ms / 1000).cast_signed());
    }

    /// The keys that sign and verify block tokens, with the newest last.
    pub(crate) fn block_keys(&self) -> Arc<[MasterKey]> {
        Arc::clone(&self.block_keys.read().1)
    }

    /// Records whether the member at `address` accepts TLS.
    pub(crate) fn note_peer(&self, address: &str, has_certificate: bool) {
        let mut peers = self.secured_peers.lock();
        if !has_certificate {
            peers.remove(address);
        } else if peers.len() < 16 * MEMBERS_MAX {
            peers.insert(address.to_owned());
        }
    }

    pub(crate) fn is_secured_peer(&self, address: &str) -> bool {
        self.secured_peers.lock().contains(address)
    }

    /// Records a call without credentials from `peer`, so that `security status` can list the users who still need a
    /// key.
    pub(crate) fn note_plain_caller(&self, user: &str, peer: &str) {
        let host = peer.rsplit_once(':').map_or(peer, |(host, _port)| host);
        self.plain_callers.note(user, host, self.seams.clock.wall_ms());
    }

    pub(crate) fn plain_callers(&self) -> Vec<PlainCaller> {
        self.plain_callers.list(|user, host, last_seen_ms| PlainCaller { user, host, last_seen_ms })
    }

    /// Records that the permanent access key `id` was sent in a URL, so that `doctor` can report it.
    pub(crate) fn note_exposed_key(&self, user: &str, id: &str) {
        self.exposed_keys.note(user, id, self.seams.clock.wall_ms());
    }

    pub(crate) fn exposed_keys(&self) -> Vec<ExposedKey> {
        self.exposed_keys.list(|user, id, last_seen_ms| ExposedKey { user, id, last_seen_ms })
    }
}
