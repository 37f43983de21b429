//! `admin security allow kerberos` and `admin security map`.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use doldam_client::Client;
use doldam_client::security::{KerberosSettings, KerberosStatus, RpcProtection};
use doldam_proto::security::has_secret;
use doldam_runtime::config::decode_text;
use serde::Serialize;

use super::{changed, explain};
use crate::command::admin::hadoop_token::parse_lifetime;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;

const RULES_FILE_BYTES_MAX: u64 = 64 << 10;

/// The options of `allow kerberos`.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct KerberosArgs {
    /// Accept the principals of these realms; separate several with commas. The rule DEFAULT applies to the first.
    #[arg(long = "realm", value_name = "REALM", value_delimiter = ',')]
    realms: Vec<String>,
    /// Map principals to users with this rule of `hadoop.security.auth_to_local`. Repeat the option for several: the
    /// first that matches applies [default: DEFAULT].
    #[arg(long = "rule", value_name = "RULE")]
    rules: Vec<String>,
    /// Read the rules from this text file.
    #[arg(long, value_name = "FILE", conflicts_with = "rules")]
    rules_file: Option<PathBuf>,
    /// Offer these values of `hadoop.rpc.protection`, also to tokens; separate several with commas [default: privacy].
    #[arg(long = "protection", value_name = "LEVEL", value_delimiter = ',')]
    protections: Vec<ProtectionChoice>,
    /// Let a delegation token expire this long after it was issued or renewed [default: 24h].
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
    token_renew_interval: Option<Duration>,
    /// Let a delegation token last at most this long in all [default: 7d].
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
    token_max_lifetime: Option<Duration>,
}

/// A protection level of Hadoop RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ProtectionChoice {
    /// Protects only the login. Others on the network can read tokens and data keys, and alter calls.
    Authentication,
    /// Signs calls. Others on the network can read tokens and data keys.
    Integrity,
    /// Signs and encrypts calls.
    Privacy,
}

impl ProtectionChoice {
    pub(crate) fn level(self) -> RpcProtection {
        match self {
            Self::Authentication => RpcProtection::Authentication,
            Self::Integrity => RpcProtection::Integrity,
            Self::Privacy => RpcProtection::Privacy,
        }
    }
}

impl KerberosArgs {
    /// Replaces those `settings` for which an option is given.
    fn apply(self, settings: &mut KerberosSettings) -> Result<(), CommandError> {
        if !self.realms.is_empty() {
            settings.realms = self.realms.iter().map(|realm| realm.trim().to_owned()).collect();
        }
        if settings.realms.is_empty() {
            let next_step = "pass the realm of your users, as in --realm EXAMPLE.COM";
            return Err(CommandError::request("no Kerberos realm was given", next_step));
        }
        let typed = (!self.rules.is_empty()).then(|| self.rules.join("\n"));
        if let Some(rules) = self.rules_file.as_deref().map(read_rules).transpose()?.or(typed) {
            // The cluster would replace empty rules with DEFAULT, which admits a whole realm.
            if rules.trim().is_empty() {
                let next_step = "give at least one rule, such as DEFAULT";
                return Err(CommandError::request("the rules are empty", next_step));
            }
            settings.rules = rules;
        }
        if !self.protections.is_empty() {
            settings.protections = self.protections.iter().map(|it| it.level()).collect();
        }
        if let Some(interval) = self.token_renew_interval {
            settings.token_renew_interval_ms = interval.as_millis() as u64;
        }
        if let Some(lifetime) = self.token_max_lifetime {
            settings.token_max_lifetime_ms = lifetime.as_millis() as u64;
        }
        Ok(())
    }
}

fn read_rules(path: &Path) -> Result<String, CommandError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(RULES_FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(CommandError::local("read", path))?;
    let text = decode_text(&bytes).filter(|_| bytes.len() as u64 <= RULES_FILE_BYTES_MAX);
    // The audit log would record the rules, even if they are refused.
    text.filter(|text| !text.trim_start().starts_with('<') && !has_secret(text)).ok_or_else(|| {
        CommandError::request(
            format!("{} is too large, contains a key, or is not a plain text file", path.display()),
            "save the output of `hdfs getconf -confKey hadoop.security.auth_to_local`, and pass that file",
        )
    })
}

pub(super) async fn fetch(client: &Client) -> Result<KerberosStatus, CommandError> {
    client.kerberos_status().await.map_err(explain("query", "the Kerberos settings"))
}

pub(super) async fn allow(
    session: &mut Session,
    client: &Client,
    args: KerberosArgs,
) -> CommandResult {
    let status = fetch(client).await?;
    let mut settings = status.settings.unwrap_or_default();
    args.apply(&mut settings)?;
    let realms = settings.realms.join(", ");
    let has_no_rules = settings.rules.is_empty();
    let levels = &settings.protections;
    let lacks_privacy = !levels.is_empty() && !levels.contains(&RpcProtection::Privacy);
    client.allow_kerberos(settings).await.map_err(explain("allow", "these logins"))?;
    // After `deny kerberos`, the cluster fills in its earlier rules.
    if has_no_rules && fetch(client).await?.settings.is_some_and(|it| it.rules == "DEFAULT") {
        session
            .messages
            .note("the rule DEFAULT admits the whole first realm; restrict that with --rule");
    }
    if lacks_privacy {
        session.messages.warn(
            "clients that need `privacy`, such as those of `hadoop-conf --with-token`, can no longer log in; add it \
             to --protection",
        );
    }
    for namenode in status.namenodes.iter().filter(|it| it.keytab.is_none()) {
        session.messages.warn(&format!(
            "the namenode at {} has no keytab; set `kerberos_keytab`, and send SIGHUP to it",
            namenode.address
        ));
    }
    changed(session, "kerberos", format!("allowed Kerberos logins from {realms}"))
}

/// The user that a Kerberos principal maps to.
#[derive(Debug, Serialize)]
struct MappingRecord {
    /// The principal.
    principal: String,
    /// The user as whom it logs in, or `None` if it is refused.
    user: Option<String>,
    /// Why it is refused.
    refusal: Option<String>,
}

impl fmt::Display for MappingRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let refusal = self.refusal.as_deref().unwrap_or_default();
        match &self.user {
            Some(user) => write!(formatter, "{} logs in as {user}", self.principal),
            None => write!(formatter, "{} is refused: {refusal}", self.principal),
        }
    }
}

pub(super) async fn map(
    session: &mut Session,
    client: &Client,
    principals: Vec<String>,
) -> CommandResult {
    let mut code = ExitCode::Done;
    session.output.ignore_closed_pipe();
    for principal in principals {
        let mapped = client.map_principal(&principal).await.map_err(explain("map", &principal))?;
        if mapped.is_err() {
            code = ExitCode::AnswerIsNo;
        }
        let user = mapped.clone().ok();
        session.output.line(&MappingRecord { principal, user, refusal: mapped.err() })?;
    }
    Ok(code)
}
