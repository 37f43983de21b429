//! Formats the text output of `admin security status`.

use std::fmt;

use doldam_client::security::{SecurityStatus, Server};
use serde::Serialize;

use crate::output::table::table;
use crate::output::time::utc;

#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(super) struct StatusRecord(pub(super) SecurityStatus);

impl fmt::Display for StatusRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = &self.0;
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
        Ok(())
    }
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
