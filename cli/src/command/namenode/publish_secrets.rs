//! `namenode publish-secrets`: keeps a cluster's credentials and join tokens in Kubernetes Secrets.
//!
//! Each round reads the Secrets first and the cluster's state second, so that whatever another publisher has stored
//! is known to that state. [`plan`] decides what the Secrets should contain, and [`secret`] stores it unless they have
//! changed meanwhile. See `docs/development/decisions/0061-published-secrets.md`.

mod plan;
mod secret;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use doldam_client::security::{Encryption, JoinToken, ServerRole, User};
use doldam_client::{Client, ClientError};
use doldam_proto::security::AccessKey;
use doldam_proto::wire::KeyringRecord;
use doldam_runtime::address::namenode_address;
use doldam_runtime::encryption::MachineKey;
use doldam_runtime::security::{Identity, pin_of, secret_file};
use doldam_runtime::tasks::with_causes;
use serde::Serialize;
use tokio::time::sleep;
use tracing::{info, warn};

use self::plan::{CLUSTER_KEY, CREDENTIALS, ClusterState, Data, TOKEN_LIFETIME, TOKEN_USES};
use self::secret::Secret;
use crate::command::admin::security::encryption::require_if_complete;
use crate::error::CommandResult;
use crate::exit_code::ExitCode;
use crate::kubernetes::{Api, ApiArgs, parse_name};
use crate::server::ServerArgs;
use crate::server::security::operator_client;
use crate::session::Session;
use crate::signals::Signals;

const ADMIN: &str = "admin";
const ROLES: [ServerRole; 3] = [ServerRole::Namenode, ServerRole::Datanode, ServerRole::Gateway];
const INTERVAL: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Keep the administrator's credentials, the cluster key and join tokens in Kubernetes Secrets.
///
/// Run this beside each namenode, as its user. It waits for the cluster, and then checks the Secrets every 15 seconds.
/// It replaces revoked credentials, and renews the one-day tokens after 12 hours. If a Secret belongs to another
/// cluster, it changes none.
///
/// The Secrets must exist, and the service account must be allowed to get and patch them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam namenode publish-secrets --dir /data/namenode --namenode a,b,c --secret-prefix doldam")]
pub(crate) struct PublishSecretsArgs {
    /// Use the certificate and the cluster key of the namenode with this directory.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,

    /// Fill the Secrets NAME-admin, NAME-namenode-token, NAME-datanode-token and NAME-gateway-token.
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    secret_prefix: String,

    /// Also give the Secret NAME-disk-key a machine key if it has none. Encryption is then required as soon as no data
    /// directory is plain.
    #[arg(long)]
    disk_key: bool,

    /// Exit as soon as the Secrets are up to date.
    #[arg(long)]
    once: bool,

    #[command(flatten)]
    api: ApiArgs,

    #[command(flatten)]
    pub(super) server: ServerArgs,
}

/// A Kubernetes Secret that was updated.
#[derive(Debug, Serialize)]
struct PublishedSecretRecord {
    /// The name of the Secret.
    name: String,
    /// The names of the entries that changed.
    keys: Vec<String>,
}

impl fmt::Display for PublishedSecretRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "updated {} in the Secret {}", self.keys.join(", "), self.name)
    }
}

/// Runs `namenode publish-secrets` until a signal arrives.
///
/// # Errors
/// Fails if the API server's address or the namespace is unknown. All later failures are retried.
pub(crate) async fn run(session: &mut Session, args: PublishSecretsArgs) -> CommandResult {
    let mut signals = Signals::for_server()?;
    let api = Api::new(session, args.api)?;
    let mut publisher = Publisher {
        session,
        api,
        dir: args.dir,
        prefix: args.secret_prefix,
        has_disk_key: args.disk_key,
        own_key: None,
        own_tokens: BTreeMap::new(),
    };
    Ok(tokio::select! {
        () = Box::pin(publisher.run(args.once)) => ExitCode::Done,
        _ = signals.next() => if args.once { ExitCode::Interrupted } else { ExitCode::Done },
    })
}

struct Publisher<'a> {
    session: &'a mut Session,
    api: Api,
    dir: PathBuf,
    prefix: String,
    has_disk_key: bool,
    /// The key that this process created last. Retries reuse it, because the cluster limits the number of keys.
    own_key: Option<AccessKey>,
    /// The same for the tokens.
    own_tokens: BTreeMap<ServerRole, JoinToken>,
}

impl Publisher<'_> {
    async fn run(&mut self, once: bool) {
        let mut logged = None;
        loop {
            let result = Box::pin(self.round()).await;
            match &result {
                _ if logged.as_ref() == Some(&result) => {}
                Ok(()) => info!("the Secrets are up to date"),
                Err(cause) => warn!(%cause, "cannot publish the Secrets yet; retrying"),
            }
            if once && result.is_ok() {
                return;
            }
            sleep(if result.is_ok() { INTERVAL } else { RETRY_INTERVAL }).await;
            logged = Some(result);
        }
    }

    async fn round(&mut self) -> Result<(), String> {
        // The namenode renews its certificate, so each round loads it again.
        let disk = Arc::clone(&self.session.seams.disk);
        let identity = Identity::open(disk, std::slice::from_ref(&self.dir)).map_err(describe)?;
        let Some(cluster) = identity.certificate().and(identity.cluster()) else {
            return Err(format!(
                "{} has no certificate that this user can read",
                self.dir.display()
            ));
        };
        let admin = Secret::get(&self.api, format!("{}-admin", self.prefix), cluster).await?;
        let mut tokens = Vec::new();
        for role in ROLES {
            let name = format!("{}-{}-token", self.prefix, role.name());
            tokens.push((role, Secret::get(&self.api, name, cluster).await?));
        }
        let client =
            operator_client(&identity, &self.session.seams, &self.session.settings.namenodes);
        let client = client.await.map_err(describe)?;
        let state = self.observe(&client, &identity).await?;

        // Of two clusters that find empty Secrets, only one gets past this first update. A failure to create the
        // administrator's key must not hold back the cluster key or the tokens.
        let key = self.admin_key(&client, &state, &admin).await;
        let usable = key.as_ref().ok().and_then(Option::as_ref);
        self.update(&admin, state.admin_changes(&admin.data, usable)).await?;
        let encrypted =
            if self.has_disk_key { self.publish_disk_key(&client, &state).await } else { Ok(()) };
        for (role, secret) in tokens {
            let token = match state.usable_token(role, &secret.data, self.own_tokens.get(&role)) {
                Some(token) => token,
                None => self.create_token(&client, role).await.map_err(describe)?,
            };
            self.update(&secret, state.token_changes(&secret.data, &token)).await?;
        }
        key.and(encrypted)
    }

    async fn publish_disk_key(
        &mut self,
        client: &Client,
        state: &ClusterState,
    ) -> Result<(), String> {
        let secret =
            Secret::get(&self.api, format!("{}-disk-key", self.prefix), state.cluster).await?;
        let new = MachineKey::generate(&*self.session.seams.random);
        self.update(&secret, state.disk_key_changes(&secret.data, new)).await?;
        if state.encryption == Encryption::Optional {
            require_if_complete(client).await.map_err(describe)?;
        }
        Ok(())
    }

    async fn observe(&self, client: &Client, identity: &Identity) -> Result<ClusterState, String> {
        let status = client.security_status().await.map_err(describe)?;
        let roots = identity.roots();
        // A publisher whose namenode has missed a rotation would undo the work of the others.
        let is_current =
            identity.report().authority == status.ca_id && roots.len() == status.trusted_cas;
        let Some(pin) = roots.last().filter(|_| is_current).and_then(|root| pin_of(root)) else {
            return Err("this namenode does not have the current CA yet".to_owned());
        };
        let path = self.dir.join(secret_file::DIRECTORY).join(CLUSTER_KEY);
        let keyring = secret_file::read::<KeyringRecord>(self.session.seams.disk.as_ref(), &path);
        let keyring =
            keyring.map_err(describe)?.ok_or_else(|| format!("{} is missing", path.display()))?;
        let admin = find_admin(client).await.map_err(describe)?;
        let is_admin_disabled = admin.as_ref().is_none_or(|user| user.disabled);
        let keys = admin.into_iter().flat_map(|user| user.keys);
        let keys = keys.filter(|key| key.expires_ms.is_none_or(|at| at > status.time_ms));
        Ok(ClusterState {
            cluster: client.cluster_id(),
            now_ms: status.time_ms,
            namenodes: self
                .session
                .settings
                .namenodes
                .iter()
                .map(|it| namenode_address(it))
                .collect(),
            roots,
            pin,
            keyring,
            admin_keys: keys.map(|key| key.id).collect(),
            is_admin_disabled,
            tokens: status.valid_join_tokens,
            encryption: status.encryption,
        })
    }

    /// Returns the key to publish, and revokes this process's own if another publisher was faster.
    async fn admin_key(
        &mut self,
        client: &Client,
        state: &ClusterState,
        secret: &Secret,
    ) -> Result<Option<AccessKey>, String> {
        self.own_key = self.own_key.take().filter(|key| state.accepts(key));
        if let Some(published) = state.published_key(&secret.data) {
            if let Some(own) = self.own_key.as_ref().filter(|own| **own != published) {
                client.revoke_access_key(ADMIN, Some(&own.id())).await.map_err(describe)?;
            }
            self.own_key = None;
            return Ok(Some(published));
        }
        if self.own_key.is_none() && !state.is_admin_disabled {
            // Each restart would otherwise leave a key behind, until even `recover-admin` could not create one.
            secret.check_writable(&self.api, CREDENTIALS).await?;
            self.own_key = Some(client.create_access_key(ADMIN, None).await.map_err(describe)?.key);
        }
        Ok(self.own_key.clone())
    }

    async fn create_token(
        &mut self,
        client: &Client,
        role: ServerRole,
    ) -> Result<JoinToken, ClientError> {
        let token = client.create_join_token(role, TOKEN_LIFETIME, TOKEN_USES).await?;
        self.own_tokens.insert(role, token.clone());
        Ok(token)
    }

    async fn update(&mut self, secret: &Secret, changes: Data) -> Result<(), String> {
        if changes.is_empty() {
            return Ok(());
        }
        secret.patch(&self.api, &changes).await?;
        let record = PublishedSecretRecord {
            name: secret.name.clone(),
            keys: changes.into_keys().collect(),
        };
        self.session.output.record(&record).map_err(describe)?;
        self.session.output.flush().map_err(describe)
    }
}

async fn find_admin(client: &Client) -> Result<Option<User>, ClientError> {
    let mut after = ADMIN[..ADMIN.len() - 1].to_owned();
    loop {
        let users = client.list_users(&after).await?;
        match users.last() {
            Some(last) if last.name.as_str() < ADMIN => after.clone_from(&last.name),
            _ => return Ok(users.into_iter().find(|user| user.name == ADMIN)),
        }
    }
}

fn describe(error: impl std::error::Error + 'static) -> String {
    with_causes(&error)
}
