//! The output of `admin security status`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use doldam_client::security::{
    KerberosNamenode, KerberosSettings, KerberosStatus, SecurityStatus, Server,
};
use doldam_runtime::config::HumanDuration;
use serde::Serialize;

use super::encryption;
use crate::output::table::table;
use crate::output::time::utc;

/// The state of a secured cluster.
#[derive(Debug, Serialize)]
pub(super) struct SecurityRecord {
    #[serde(flatten)]
    status: SecurityStatus,
    /// The state of Kerberos, or `None` unless it is allowed.
    kerberos: Option<KerberosRecord>,
}

#[derive(Debug, Serialize)]
struct KerberosRecord {
    #[serde(flatten)]
    settings: KerberosSettings,
    /// The number of stored delegation tokens and HTTP logins.
    tokens: u64,
    /// The namenodes that have recently reported to the leader.
    namenodes: Vec<KerberosNamenode>,
}

impl SecurityRecord {
    pub(super) fn new(status: SecurityStatus, kerberos: KerberosStatus) -> Self {
        let KerberosStatus { settings, tokens, namenodes, .. } = kerberos;
        let kerberos = settings.map(|settings| KerberosRecord { settings, tokens, namenodes });
        Self { status, kerberos }
    }
}

impl fmt::Display for SecurityRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = &self.status;
        let mode = if status.required {
            "required"
        } else {
            "permissive: nothing is protected until `doldam admin security require`"
        };
        writeln!(formatter, "mode         {mode}")?;
        writeln!(
            formatter,
            "trusted CAs  {}, the newest until {}",
            status.trusted_cas,
            utc(status.ca_expires_ms)
        )?;
        writeln!(formatter, "block key    from {}", utc(status.block_key_created_ms))?;
        let hadoop = if status.allows_hadoop_tokens { "tokens allowed" } else { "tokens denied" };
        writeln!(formatter, "hdfs://      {hadoop}")?;
        writeln!(formatter, "encryption   {}", encryption::describe(status.encryption))?;
        writeln!(formatter, "join tokens  {} valid\n", status.join_tokens)?;
        let rows = status.servers.iter().map(|server| row(server, status.time_ms)).collect();
        formatter.write_str(&table(
            ["role", "id", "address", "key", "certificate until", "state"],
            rows,
            &[1],
        ))?;
        if !status.unenrolled.is_empty() {
            write!(
                formatter,
                "\n\nServers without a certificate:\n  {}",
                status.unenrolled.join("\n  ")
            )?;
        }
        if !status.plain_callers.is_empty() {
            let callers = status.plain_callers.iter();
            let rows = callers
                .map(|it| [it.user.clone(), it.host.clone(), utc(it.last_seen_ms)])
                .collect();
            write!(
                formatter,
                "\n\nUsers without credentials:\n{}",
                table(["user", "host", "last call"], rows, &[])
            )?;
        }
        if !status.exposed_keys.is_empty() {
            let keys = status.exposed_keys.iter();
            let rows =
                keys.map(|it| [it.user.clone(), it.id.clone(), utc(it.last_seen_ms)]).collect();
            write!(
                formatter,
                "\n\nAccess keys in old token files:\n{}",
                table(["user", "key", "last call"], rows, &[])
            )?;
        }
        self.kerberos.iter().try_for_each(|it| write!(formatter, "\n\nKerberos:\n{it}"))
    }
}

impl fmt::Display for KerberosRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { settings, tokens, namenodes } = self;
        let rules = settings.rules.trim().lines().map(str::trim).collect::<Vec<_>>();
        let duration = |ms| HumanDuration(Duration::from_millis(ms));
        writeln!(formatter, "realms       {}", joined(&settings.realms))?;
        writeln!(formatter, "rules        {}", rules.join("\n             "))?;
        writeln!(formatter, "protection   {}", joined(&settings.protections))?;
        writeln!(
            formatter,
            "tokens       {tokens} stored; valid for {}, renewable up to {}\n",
            duration(settings.token_renew_interval_ms),
            duration(settings.token_max_lifetime_ms)
        )?;
        let rows = namenodes.iter().flat_map(keytab_rows).collect();
        formatter.write_str(&table(["namenode", "principal", "key versions"], rows, &[]))
    }
}

fn joined(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Returns a row for each principal for which `namenode` accepts tickets.
fn keytab_rows(namenode: &KerberosNamenode) -> Vec<[String; 3]> {
    let mut principals = BTreeMap::<&str, BTreeSet<u32>>::new();
    for key in &namenode.keys {
        if key.principal.starts_with("HTTP/") || namenode.principal.as_ref() == Some(&key.principal)
        {
            principals.entry(&key.principal).or_default().insert(key.version);
        }
    }
    if principals.is_empty() {
        principals.insert("-", BTreeSet::new());
    }
    let rows = principals.into_iter();
    rows.map(|(name, versions)| [namenode.address.clone(), name.to_owned(), joined(versions)])
        .collect()
}

fn row(server: &Server, now_ms: u64) -> [String; 6] {
    let state = match server {
        Server { revoked: true, .. } => "revoked",
        Server { expires_ms: Some(expires_ms), .. } if *expires_ms <= now_ms => "expired",
        Server { is_current: true, .. } => "current",
        Server { .. } => "behind",
    };
    [
        server.role.clone(),
        server.node_id.map_or_else(|| "-".to_owned(), |id| id.to_string()),
        server.address.clone(),
        server.key_id.clone(),
        server.expires_ms.map_or_else(|| "-".to_owned(), utc),
        state.to_owned(),
    ]
}
