//! `concat`: concatenates files within the cluster.

use std::fmt;
use std::slice;

use doldam_client::ConcatOptions;
use doldam_proto::limits::CONCAT_SOURCES_MAX;
use futures::StreamExt;
use serde::Serialize;

use crate::args::{ParallelArgs, parse_remote};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::{counted, human_bytes};
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::tree::expansion::expand_files;
use crate::tree::sources::must_be_file;

/// Append files to another file and delete them, atomically.
///
/// Readers see all files unchanged until TARGET is extended and the sources are deleted. The datanodes join the files,
/// so no file data passes through this machine. If the operation fails, no content changes.
///
/// The group and others first lose their rights on TARGET if they cannot read every source.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam concat /logs/2026.log /logs/today.log
  doldam touch /all && doldam concat /all '/parts/part-*'     in name order")]
pub(crate) struct ConcatArgs {
    /// File to append to; it must exist.
    #[arg(value_name = "TARGET", value_parser = parse_remote)]
    pub(crate) target: String,

    /// Files or patterns in the cluster, in order; at most 1000 files.
    #[arg(required = true, value_name = "SOURCE", value_parser = parse_remote)]
    pub(crate) sources: Vec<String>,

    #[command(flatten)]
    parallel: ParallelArgs,
}

/// The result of a concatenation.
#[derive(Debug, Serialize)]
struct JoinedRecord {
    /// Path of the target file.
    path: String,
    /// Number of files appended.
    sources: usize,
    /// Previous length in bytes.
    previous_bytes: u64,
    /// New length in bytes.
    bytes: u64,
    /// New BLAKE3 digest, as `b3sum` prints it.
    digest: Option<String>,
}

impl fmt::Display for JoinedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = counted(self.sources as u64, "file", "files");
        let (bytes, previous) = (human_bytes(self.bytes), human_bytes(self.previous_bytes));
        write!(formatter, "appended {files} to {}: {bytes} (was {previous})", self.path)
    }
}

/// Runs `concat`.
///
/// # Errors
/// Fails if any of the files cannot be concatenated.
pub(crate) async fn run(session: &mut Session, args: ConcatArgs) -> CommandResult {
    let target = remote_path(&args.target)?;
    let settings = session.settings.clone().with_parallel(&args.parallel);
    let client = session.connect().await?;
    let mut sources = Vec::new();
    for typed in &args.sources {
        let mut found = expand_files(&client, "join", slice::from_ref(typed));
        while let Some(entry) = found.next().await {
            let entry = entry?;
            must_be_file("join", &entry)?;
            // Skip the target file itself if a source pattern happens to match it.
            if entry.path != target || typed == &args.target {
                sources.push(entry.path);
            }
            if sources.len() > CONCAT_SOURCES_MAX {
                return Err(CommandError::request(
                    format!(
                        "cannot concatenate more than {CONCAT_SOURCES_MAX} files in one operation"
                    ),
                    "concatenate them in several steps, each with a narrower pattern",
                ));
            }
        }
    }
    session.progress.start("concat");
    // The progress has no total, because the number of bytes to copy is not known here. It depends on where the first
    // partial block is: that block and all data after it are rewritten.
    session.progress.expect_file(0);
    let progress = session.progress.start_file(target.as_str(), None);
    let defaults = ConcatOptions::default();
    let options = ConcatOptions {
        parallel: settings.parallel.unwrap_or(defaults.parallel),
        progress: Some(progress.advance()),
    };
    let joined = client.concat(&target, &sources, options).await;
    let report = joined.map_err(CommandError::cluster("append to", &target))?;
    progress.done();
    session.progress.finish();
    session.shortfalls.note(&client, target.as_str(), &report).await;
    session.shortfalls.warn(&session.messages);
    let bytes = report.status.length;
    session.changed(&JoinedRecord {
        path: target.to_string(),
        sources: sources.len(),
        previous_bytes: bytes - report.bytes,
        bytes,
        digest: report.status.digest.map(|digest| digest.to_string()),
    })?;
    Ok(ExitCode::Done)
}
