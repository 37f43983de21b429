//! `admin security`: shows and changes the mode, the keys and the servers of a secured cluster.

pub(crate) mod encryption;
pub(super) mod kerberos;
mod status;

use std::fmt;
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use doldam_client::security::{SecurityAction, SecurityStatus};
use doldam_client::{Client, ClientError, FsError, NodeState};
use doldam_proto::error::split_reason;
use serde::Serialize;

use self::kerberos::KerberosArgs;
use self::status::SecurityRecord;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;

/// How long a command waits for the running servers to apply its change.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Inspect a secured cluster, rotate its keys and revoke servers. Requires a superuser.
#[derive(Debug, Subcommand)]
pub(crate) enum SecurityCommand {
    /// Show the mode, the servers' certificates, the Kerberos settings, and who still connects without credentials.
    #[command(after_help = "Examples:\n  doldam admin security status")]
    Status,
    /// End permissive mode permanently: refuse all connections without credentials.
    ///
    /// It is refused while a namenode or a live datanode has no certificate. Clients without credentials stop
    /// working, including Hadoop clients without a token.
    #[command(after_help = "Examples:\n  doldam admin security require")]
    Require,
    /// Permanently keep new replicas off data directories that are not encrypted.
    ///
    /// It is refused while a datanode has no encrypted directory. Once all plain ones are drained, S3 accepts
    /// and reports AES256. See docs/encryption.md.
    #[command(after_help = "Examples:\n  doldam admin security require-encryption")]
    RequireEncryption,
    /// Turn on a feature that is off by default.
    ///
    /// The options are for `kerberos`. Repeat the command to change them. An option that you omit keeps its value.
    /// After `deny kerberos`, only --realm must be given again.
    #[command(after_help = "\
Examples:
  doldam admin security allow hadoop-tokens
  doldam admin security allow kerberos --realm EXAMPLE.COM --rules-file auth_to_local.txt")]
    Allow {
        /// The feature to turn on.
        #[arg(value_name = "FEATURE")]
        feature: Feature,
        #[command(flatten)]
        options: KerberosArgs,
    },
    /// Turn a feature off again, and close the connections that use it.
    #[command(after_help = "Examples:\n  doldam admin security deny hadoop-tokens")]
    Deny {
        /// The feature to turn off.
        #[arg(value_name = "FEATURE")]
        feature: Feature,
    },
    /// Show the user as whom a Kerberos principal logs in, or why it is refused.
    ///
    /// Exits with 1 if a principal is refused. The KDC is not contacted.
    #[command(
        after_help = "Examples:\n  doldam admin security map ann@EXAMPLE.COM hive/node1@EXAMPLE.COM"
    )]
    Map {
        /// The principals, with their realms.
        #[arg(value_name = "PRINCIPAL", required = true)]
        principals: Vec<String>,
    },
    /// Replace a key of the cluster, without interrupting it.
    #[command(after_help = "\
Examples:
  doldam admin security rotate block-key
  doldam admin security rotate ca")]
    Rotate {
        /// The key to replace.
        #[arg(value_name = "KEY")]
        key: KeyChoice,
    },
    /// Stop trusting all but the newest CA, after `rotate ca`.
    ///
    /// Existing credentials files keep working, but still trust the old CA. Replace them if its key has leaked.
    #[command(after_help = "Examples:\n  doldam admin security retire-ca")]
    RetireCa,
    /// Revoke a server's key, and close its connections to the namenodes.
    ///
    /// The blocks of a revoked datanode are re-replicated once it counts as dead, so decommission a healthy one first.
    /// A namenode knows the cluster's keys: also remove it from the group, and rotate them as docs/security.md says.
    #[command(after_help = "\
Examples:
  doldam admin security revoke 10.0.0.7:8030
  doldam admin security revoke 7")]
    Revoke {
        /// The server's address or key id, or a datanode's id or name; see `doldam admin security status`.
        #[arg(value_name = "SERVER")]
        server: String,
    },
    /// Invalidate all join tokens. Servers that have already joined stay.
    #[command(after_help = "Examples:\n  doldam admin security revoke-join-tokens")]
    RevokeJoinTokens,
}

/// A key of the cluster.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum KeyChoice {
    /// Signs block tokens. It is also rotated daily.
    BlockKey,
    /// Seals the secrets in the metadata. Save `security/cluster.key` again afterwards.
    ClusterKey,
    /// Issues the servers' certificates. The old CA stays trusted until `retire-ca`.
    Ca,
    /// Signs the tokens of Hadoop clients and S3 secrets. All existing ones stop working.
    CredentialKey,
    /// Unlocks a machine's encrypted data directories. Each datanode replaces its own.
    DiskKey,
}

impl KeyChoice {
    /// Returns the action that rotates this key, and the key's name.
    fn rotation(self) -> (SecurityAction, &'static str) {
        match self {
            Self::BlockKey => (SecurityAction::RotateBlockKey, "the block key"),
            Self::ClusterKey => (SecurityAction::RotateClusterKey, "the cluster key"),
            Self::Ca => (SecurityAction::RotateCa, "the CA"),
            Self::CredentialKey => (SecurityAction::RotateCredentialKey, "the credential key"),
            Self::DiskKey => (SecurityAction::RotateDiskKey, "the machine keys"),
        }
    }
}

/// An optional feature of a secured cluster.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Feature {
    /// Logins over hdfs:// with a token. Their encryption is weaker than TLS: read SECURITY.md first.
    HadoopTokens,
    /// Kerberos logins, delegation tokens and proxy users. Allow `hadoop-tokens` first.
    Kerberos,
}

/// A completed change to a secured cluster.
#[derive(Debug, Serialize)]
struct SecurityChangeRecord {
    /// The user, server or feature that was changed, or `join tokens`.
    name: String,
    /// A description of the change.
    change: String,
}

impl fmt::Display for SecurityChangeRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.change)
    }
}

/// Prints that `name` was changed.
pub(super) fn changed(session: &mut Session, name: &str, change: String) -> CommandResult {
    session.output.ignore_closed_pipe();
    session.output.record(&SecurityChangeRecord { name: name.to_owned(), change })?;
    Ok(ExitCode::Done)
}

/// Returns a function that converts the namenode's refusal into an error with a next step.
pub(crate) fn explain(
    action: &'static str,
    object: &str,
) -> impl FnOnce(ClientError) -> CommandError {
    move |error| match error.refusal() {
        Some(FsError::NotAllowed { path, why, .. }) => {
            let (cause, next_step) = split_reason(why);
            let next_step = next_step.unwrap_or("see `doldam admin security status`");
            CommandError::request(format!("cannot {action} {object}: {path}: {cause}"), next_step)
        }
        _ => CommandError::cluster(action, object)(error),
    }
}

/// Runs `admin security`.
///
/// # Errors
/// Fails if the cluster is not secured, the user is not a superuser, the change is refused, or a running server does
/// not apply the change in time.
pub(crate) async fn run(session: &mut Session, command: SecurityCommand) -> CommandResult {
    let client = session.connect().await?;
    let (action, verb, object) = match command {
        SecurityCommand::Status => {
            let status = fetch(&client).await?;
            session.output.record(&SecurityRecord::new(status, kerberos::fetch(&client).await?))?;
            return Ok(ExitCode::Done);
        }
        SecurityCommand::Revoke { server } => {
            client.revoke_server(&server).await.map_err(explain("revoke", &server))?;
            return changed(session, &server, format!("revoked the server {server}"));
        }
        SecurityCommand::RevokeJoinTokens => {
            let revoked = client.change_security(SecurityAction::RevokeJoinTokens).await;
            revoked.map_err(explain("revoke", "the join tokens"))?;
            return changed(session, "join tokens", "revoked all join tokens".to_owned());
        }
        SecurityCommand::Allow { feature, options } => {
            return allow(session, &client, feature, options).await;
        }
        SecurityCommand::Deny { feature } => return deny(session, &client, feature).await,
        SecurityCommand::Map { principals } => {
            return kerberos::map(session, &client, principals).await;
        }
        SecurityCommand::RequireEncryption => return encryption::require(session, &client).await,
        SecurityCommand::Require => {
            (SecurityAction::Require, "require", "credentials for all connections")
        }
        SecurityCommand::RetireCa => (SecurityAction::RetireCa, "retire", "the old CA"),
        SecurityCommand::Rotate { key } => (key.rotation().0, "rotate", key.rotation().1),
    };
    client.change_security(action).await.map_err(explain(verb, object))?;
    let status = await_servers(session, &client, action).await?;
    session.output.ignore_closed_pipe();
    if session.output.is_json() {
        session.output.record(&SecurityRecord::new(status, kerberos::fetch(&client).await?))?;
    } else {
        session.output.text(&format!("{verb}d {object}"))?;
    }
    if action == SecurityAction::RotateClusterKey {
        session
            .messages
            .warn("new backups need the new key: save security/cluster.key of a namenode again");
    }
    Ok(ExitCode::Done)
}

async fn allow(
    session: &mut Session,
    client: &Client,
    feature: Feature,
    options: KerberosArgs,
) -> CommandResult {
    match feature {
        Feature::Kerberos => kerberos::allow(session, client, options).await,
        Feature::HadoopTokens if options != KerberosArgs::default() => Err(CommandError::request(
            "`allow hadoop-tokens` takes no options",
            "pass them to `doldam admin security allow kerberos`",
        )),
        Feature::HadoopTokens => {
            let allowed = client.change_security(SecurityAction::AllowHadoopTokens).await;
            allowed.map_err(explain("allow", "Hadoop tokens"))?;
            changed(session, "hadoop-tokens", "allowed Hadoop tokens over hdfs://".to_owned())
        }
    }
}

async fn deny(session: &mut Session, client: &Client, feature: Feature) -> CommandResult {
    let (action, name, object) = match feature {
        Feature::HadoopTokens => {
            (SecurityAction::DenyHadoopTokens, "hadoop-tokens", "Hadoop tokens over hdfs://")
        }
        Feature::Kerberos => (SecurityAction::DenyKerberos, "kerberos", "Kerberos logins"),
    };
    client.change_security(action).await.map_err(explain("deny", object))?;
    let rest = match feature {
        Feature::HadoopTokens => "",
        Feature::Kerberos => {
            "; their tokens are only suspended; `doldam admin key revoke USER --all` deletes a user's tokens and keys"
        }
    };
    changed(session, name, format!("denied {object}{rest}"))
}

async fn fetch(client: &Client) -> Result<SecurityStatus, CommandError> {
    client.security_status().await.map_err(explain("query", "the cluster's security"))
}

/// Waits until all reachable namenodes and live datanodes have applied the latest security change. Offline servers
/// apply it when they return.
async fn await_servers(
    session: &Session,
    client: &Client,
    action: SecurityAction,
) -> Result<SecurityStatus, CommandError> {
    let deadline = session.now() + FOLLOW_TIMEOUT;
    loop {
        let cluster = client.cluster_status().await.map_err(explain("query", "the cluster"))?;
        let members = cluster.group.members.iter().filter(|it| it.reachable).map(|it| &it.address);
        let nodes = cluster.report.datanodes.iter().filter(|it| it.node.state == NodeState::Live);
        let members: Vec<&String> = members.collect();
        let nodes: Vec<u32> = nodes.map(|it| it.node.id.0).collect();
        let status = fetch(client).await?;
        let behind = status.servers.iter().filter(|it| !it.revoked && !it.is_current);
        // The last address of an offline datanode may now be that of a live one.
        let behind = behind.filter(|it| match it.node_id {
            Some(id) => nodes.contains(&id),
            None => members.contains(&&it.address),
        });
        let unrotated = status.unrotated.iter().filter(|_| action == SecurityAction::RotateDiskKey);
        let behind: Vec<&str> =
            behind.map(|server| &server.address).chain(unrotated).map(String::as_str).collect();
        if behind.is_empty() {
            return Ok(status);
        }
        if session.now() >= deadline {
            return Err(CommandError::Unmet {
                what: format!(
                    "the change is committed, but these servers have not followed it: {}",
                    behind.join(", ")
                ),
                next_step: "check their logs, and `doldam admin security status`".to_owned(),
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
