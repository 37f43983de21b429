//! `admin restore`: creates a namenode directory from a backup.

use std::fmt;
use std::path::PathBuf;

use doldam_namenode::backup::restore;
use serde::Serialize;

use super::backup::{backup_error, in_thread};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::time::utc;
use crate::session::Session;

/// Create a namenode directory from a backup.
///
/// Needs no running cluster. Run it as the user that runs the namenode, then start the namenode on DIR. Changes made
/// after the backup are lost. Datanodes keep the replicas of newer files until `doldam admin discard-unknown`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin restore metadata.backup --dir /srv/doldam/namenode")]
pub(crate) struct RestoreArgs {
    /// The backup file to restore.
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// The directory to create. If it exists, it must be empty.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

/// A namenode directory that was restored.
#[derive(Debug, Serialize)]
struct RestoredDirectoryRecord {
    /// Path of the directory.
    dir: String,
    /// The id of the cluster.
    cluster_id: String,
    /// The last journal record that the backup contains.
    journal_index: u64,
    /// When the backup was taken, in milliseconds since the Unix epoch.
    created_ms: u64,
}

impl fmt::Display for RestoredDirectoryRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { dir, cluster_id, .. }, time) = (self, utc(self.created_ms));
        write!(
            formatter,
            "restored cluster {cluster_id} as of {time} to {dir}; start the namenode on it"
        )
    }
}

/// Runs `admin restore`.
///
/// # Errors
/// Fails if the backup is damaged, or if the directory is not empty or cannot be written.
pub(crate) async fn run(session: &mut Session, args: RestoreArgs) -> CommandResult {
    let RestoreArgs { file, dir } = args;
    let bytes = file.metadata().map_err(CommandError::local("read", &file))?.len();
    session.progress.start("restore");
    session.progress.expect_file(bytes);
    let progress = session.progress.start_file(&file.display().to_string(), Some(bytes));
    let disk = session.seams.disk.clone();
    let advance = progress.advance();
    let target = dir.clone();
    let info =
        in_thread(move || restore(&disk, &file, &target, &*advance)).await.map_err(backup_error)?;
    progress.done();
    session.progress.finish();
    session.output.record(&RestoredDirectoryRecord {
        dir: dir.display().to_string(),
        cluster_id: info.cluster.to_string(),
        journal_index: info.index.0,
        created_ms: info.created_ms,
    })?;
    Ok(ExitCode::Done)
}
