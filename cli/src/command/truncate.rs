//! `truncate`: truncates files in the cluster.

use std::fmt;
use std::pin::pin;
use std::slice;

use doldam_client::Client;
use futures::StreamExt;
use serde::Serialize;

use crate::args::{parse_bytes, parse_remote};
use crate::error::{CommandError, CommandResult};
use crate::output::size::human_bytes;
use crate::session::Session;
use crate::tree::expansion::expand_files;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::{Outcomes, must_be_file};
use crate::tree::tree_change::change_apart;

/// The number of files that are truncated concurrently. It is small, because each may hold its last block in memory
/// while that block is rewritten.
const TRUNCATIONS_MAX: usize = 4;

/// Truncate files to LENGTH bytes.
///
/// Readers see the old content until the truncation completes. At most part of one block is copied, regardless of the
/// file's size.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam truncate 0 /logs/app.log               empty the file, keeping its settings
  doldam truncate 128MiB /data/table            a length with a unit
  doldam truncate 1000 '/parts/*'               every file that matches")]
pub(crate) struct TruncateArgs {
    /// New length, such as 1000 or 64KiB; it must not exceed the current length of any file.
    #[arg(value_name = "LENGTH", value_parser = parse_bytes)]
    length: u64,

    /// Files or patterns in the cluster.
    #[arg(required = true, value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Accepted for compatibility: the command always waits.
    #[arg(short = 'w', hide = true)]
    _wait: bool,
}

/// A truncated file.
#[derive(Debug, Serialize)]
struct TruncatedRecord {
    /// Path of the file.
    path: String,
    /// Previous length in bytes.
    previous_bytes: u64,
    /// New length in bytes.
    bytes: u64,
    /// New BLAKE3 digest, as `b3sum` prints it.
    digest: Option<String>,
}

impl fmt::Display for TruncatedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (bytes, previous) = (human_bytes(self.bytes), human_bytes(self.previous_bytes));
        write!(formatter, "truncated {}: {bytes} (was {previous})", self.path)?;
        if let Some(digest) = &self.digest {
            write!(formatter, ", blake3 {digest}")?;
        }
        Ok(())
    }
}

/// Runs `truncate`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: TruncateArgs) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let truncate = async |entry: &RemoteEntry| truncate(&client, entry, args.length).await;
    // Arguments are processed in order, because two of them may name the same file.
    for typed in &args.paths {
        let found = expand_files(&client, "truncate", slice::from_ref(typed));
        let mut cuts = pin!(change_apart(found, TRUNCATIONS_MAX, &truncate));
        while let Some(truncated) = cuts.next().await {
            if let Some(record) = outcomes.take(session, truncated)? {
                session.changed(&record)?;
            }
        }
    }
    Ok(outcomes.exit_code())
}

async fn truncate(
    client: &Client,
    entry: &RemoteEntry,
    length: u64,
) -> Result<TruncatedRecord, CommandError> {
    must_be_file("truncate", entry)?;
    let path = &entry.path;
    let report = client.truncate(path, length).await;
    let report = report.map_err(CommandError::cluster("truncate", path))?;
    Ok(TruncatedRecord {
        path: path.to_string(),
        previous_bytes: entry.status.length,
        bytes: report.status.length,
        digest: report.status.digest.map(|digest| digest.to_string()),
    })
}
