//! `admin restore`: creates a namenode directory from a backup.

pub(crate) mod datanodes;

use std::fmt;
use std::path::PathBuf;

use doldam_namenode::backup::{DOWNLOAD_NAME, KeyState, Restored, prepare_target, restore};
use serde::Serialize;

use self::datanodes::{DatanodeArgs, Keys};
use super::backup::{backup_error, in_thread, stream};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::time::utc;
use crate::session::Session;

/// Create a namenode directory from a backup: a file, or the one that the datanodes keep.
///
/// Needs no namenode. Run it as the user that runs the namenode, then start the namenode on DIR. Changes made after the
/// backup are lost. You can restore another backup instead until you run `doldam admin confirm-restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin restore --from 10.0.0.2 --dir /srv/doldam/namenode
  doldam admin restore --from 10.0.0.2 --cluster-key cluster.key --dir /srv/doldam/namenode
  doldam admin restore --from doldam-data --dir doldam-data/namenode     for `doldam local`
  doldam admin restore --from 10.0.0.2 --list
  doldam admin restore metadata.backup --dir /srv/doldam/namenode")]
pub(crate) struct RestoreArgs {
    /// The backup file to restore, or `-` for standard input.
    #[arg(value_name = "FILE", required_unless_present = "from")]
    #[arg(conflicts_with_all = ["from", "list", "number"])]
    file: Option<PathBuf>,

    /// The directory to create. If it exists, it must be empty.
    #[arg(long, value_name = "DIR", required_unless_present = "list")]
    dir: Option<PathBuf>,

    #[command(flatten)]
    keys: Keys,

    #[command(flatten)]
    datanodes: DatanodeArgs,
}

/// What to do once the namenode runs on restored metadata.
pub(crate) const CONFIRM_NEXT: &str = "then check the files, and run `doldam admin confirm-restore`; until then, \
                                       nothing expires or is converted";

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
            "restored cluster {cluster_id} as of {time} to {dir}; start the namenode on it\n{CONFIRM_NEXT}"
        )
    }
}

/// Runs `admin restore`.
///
/// # Errors
/// Fails if no intact backup is found, or if the directory is not empty or cannot be written.
pub(crate) async fn run(session: &mut Session, args: RestoreArgs) -> CommandResult {
    let RestoreArgs { file, dir, keys, datanodes } = args;
    let Some(dir) = dir.filter(|_| !datanodes.list) else {
        return datanodes::list(session, &datanodes, &keys).await;
    };
    let download;
    let file = match file {
        Some(file) if stream::is_standard(&file) => {
            download = stream::receive_in(session.seams.disk.as_ref(), &dir).await?;
            download.to_path_buf()
        }
        Some(file) if let Some(from) = datanodes::encrypted_directory_of(session, &file) => {
            prepare_target(session.seams.disk.as_ref(), &dir).map_err(backup_error)?;
            download =
                datanodes::decrypt(session, &from, &file, &keys, &dir.join(DOWNLOAD_NAME)).await?;
            download.to_path_buf()
        }
        Some(file) => file,
        None => {
            download = datanodes::download(session, &datanodes, &keys, &dir).await?;
            download.to_path_buf()
        }
    };
    let Restored { info, key } =
        create_directory(session, file, dir.clone(), keys.cluster_key).await?;
    if key == KeyState::Missing {
        session.messages.warn(&format!(
            "the cluster is secured: copy its cluster.key to {}, or start the namenode once with --reset-security, \
             which revokes all credentials",
            dir.join("security").display()
        ));
    }
    session.output.record(&RestoredDirectoryRecord {
        dir: dir.display().to_string(),
        cluster_id: info.cluster.to_string(),
        journal_index: info.index.0,
        created_ms: info.created_ms,
    })?;
    Ok(ExitCode::Done)
}

/// Creates the namenode directory `dir` from the backup `file`, and shows the progress.
pub(crate) async fn create_directory(
    session: &Session,
    file: PathBuf,
    dir: PathBuf,
    cluster_key: Option<PathBuf>,
) -> Result<Restored, CommandError> {
    let bytes = file.metadata().map_err(CommandError::local("read", &file))?.len();
    session.progress.start("restore");
    session.progress.expect_file(bytes);
    let progress = session.progress.start_file(&file.display().to_string(), Some(bytes));
    let seams = session.seams.clone();
    let advance = progress.advance();
    let restored =
        in_thread(move || restore(&seams, &file, &dir, cluster_key.as_deref(), &*advance));
    let restored = restored.await.map_err(backup_error)?;
    progress.done();
    session.progress.finish();
    Ok(restored)
}
