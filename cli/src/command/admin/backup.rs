//! `admin backup`: saves the metadata of a running namenode to a local file.

pub(super) mod stream;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;

use doldam_namenode::backup::{BackupError, BackupInfo, verify_file};
use futures::TryStreamExt;
use serde::Serialize;
use tempfile::NamedTempFile;
use tokio::io::AsyncWriteExt;

use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::failover::Failovers;
use crate::output::size::human_bytes;
use crate::output::time::utc;
use crate::session::Session;

/// Save a consistent copy of the metadata from the running namenode.
///
/// The backup contains the namespace and the block locations, but no file data. It includes every change that was
/// acknowledged before the command started, and clients can keep writing meanwhile. FILE appears only after it has been
/// synced and verified, and only its owner can read it. Requires a superuser.
///
/// With `-`, the backup is verified in `TMPDIR`, and then written to standard output. Run `doldam admin verify` on the
/// file that you receive, because a connection can cut it off.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin backup metadata.backup
  doldam admin backup --overwrite /mnt/backups/latest.backup
  doldam admin backup - > metadata.backup")]
pub(crate) struct BackupArgs {
    /// The local file to create, or `-` for standard output.
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Replace FILE if it exists.
    #[arg(long, short = 'f')]
    overwrite: bool,
}

/// A backup that was saved.
#[derive(Debug, Serialize)]
struct BackupRecord {
    /// Path of the local backup file.
    path: String,
    /// Size of the backup in bytes.
    bytes: u64,
    /// The id of the cluster.
    cluster_id: String,
    /// The last journal record that it contains.
    journal_index: u64,
    /// When it was taken, in milliseconds since the Unix epoch.
    created_ms: u64,
}

impl fmt::Display for BackupRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, cluster_id, journal_index, .. } = self;
        let (size, time) = (human_bytes(self.bytes), utc(self.created_ms));
        write!(
            formatter,
            "saved {path}: {size}, cluster {cluster_id} as of {time} (journal index {journal_index})"
        )
    }
}

/// Runs `admin backup`.
///
/// # Errors
/// Fails if the namenode refuses the request or stops, or if the file cannot be written. An existing file is then
/// unchanged.
pub(crate) async fn run(session: &mut Session, args: BackupArgs) -> CommandResult {
    let BackupArgs { file: path, overwrite } = args;
    let is_streamed = stream::is_standard(&path);
    let dir = if is_streamed {
        stream::check_output()?;
        std::env::temp_dir()
    } else {
        check_target(&path, overwrite)?;
        path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")).to_owned()
    };
    let create = || {
        let partial = tempfile::Builder::new().prefix(".doldam-backup-").tempfile_in(&dir);
        partial.map_err(CommandError::local("create a file in", &dir))
    };
    let mut partial = create()?;
    let mut failovers = Failovers::detect(&session.connect().await?).await;
    session.progress.start("backup");
    session.progress.expect_file(0);
    let (bytes, BackupInfo { cluster, index, created_ms, .. }) = loop {
        let named = if is_streamed { partial.path() } else { &path };
        match download_and_verify(session, &partial, named).await {
            Err(error) if failovers.should_restart(&error) => {
                session.messages.warn(&format!("{}; starting again", error.one_line()));
                partial = create()?;
            }
            result => break result?,
        }
    };
    if is_streamed {
        session.progress.finish();
        return stream::send(partial).await.map(|()| ExitCode::Done);
    }
    let saved = if overwrite { partial.persist(&path) } else { partial.persist_noclobber(&path) };
    saved.map_err(|failure| CommandError::local("create", &path)(failure.error))?;
    session.seams.disk.sync_dir(&dir).map_err(CommandError::local("sync", &dir))?;
    session.progress.finish();
    let (path, cluster_id) = (path.display().to_string(), cluster.to_string());
    session.output.record(&BackupRecord {
        path,
        bytes,
        cluster_id,
        journal_index: index.0,
        created_ms,
    })?;
    Ok(ExitCode::Done)
}

/// Refuses a target that a rename must not replace: a directory, a device, a pipe or a link.
fn check_target(path: &Path, overwrite: bool) -> Result<(), CommandError> {
    let refuse = |what: &str, next_step| {
        Err(CommandError::request(format!("{}: {what}", path.display()), next_step))
    };
    match path.symlink_metadata() {
        Ok(found) if !found.is_file() => {
            refuse("not a regular file", "specify the backup file itself")
        }
        Ok(_) if !overwrite => refuse("already exists", "choose another name, or add --overwrite"),
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
            Err(CommandError::local("create", path)(cause))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Downloads the backup into the temporary file `partial` and verifies it. Returns the backup's size and description.
async fn download_and_verify(
    session: &Session,
    partial: &NamedTempFile,
    path: &Path,
) -> Result<(u64, BackupInfo), CommandError> {
    let bytes = download(session, partial, path).await?;
    let (disk, written) = (session.seams.disk.clone(), partial.path().to_owned());
    let verified = in_thread(move || verify_file(disk.as_ref(), &written, &|_bytes| ())).await;
    let info = verified.map_err(|cause| CommandError::Server {
        what: format!(
            "the backup is incomplete or damaged, and {} was not written",
            path.display()
        ),
        next_step: "check that the namenode is running, and try again".to_owned(),
        source: Some(Box::new(cause)),
    })?;
    Ok((bytes, info))
}

/// Downloads the backup into the temporary file `partial` and syncs it. Returns the backup's size.
async fn download(
    session: &Session,
    partial: &NamedTempFile,
    path: &Path,
) -> Result<u64, CommandError> {
    let remote = || CommandError::cluster("back up", session.cluster_name());
    let local = || CommandError::local("write", path);
    let mut file = tokio::fs::File::from_std(partial.as_file().try_clone().map_err(local())?);
    let client = session.connect().await?;
    let mut parts = pin!(client.backup().await.map_err(remote())?);
    let progress = session.progress.start_file(&path.display().to_string(), Some(0));
    let (advance, mut bytes) = (progress.advance(), 0);
    while let Some(part) = parts.try_next().await.map_err(remote())? {
        file.write_all(&part.data).await.map_err(local())?;
        bytes += part.data.len() as u64;
        session.progress.estimate_bytes(part.estimated_bytes);
        advance(part.data.len() as u64);
    }
    // Tokio reports the error of the last write only on a flush.
    file.flush().await.map_err(local())?;
    file.sync_all().await.map_err(local())?;
    Ok(bytes)
}

/// Runs blocking disk I/O on a separate thread, so that signals are still handled meanwhile.
pub(crate) async fn in_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let ended = tokio::task::spawn_blocking(work).await;
    ended.unwrap_or_else(|failure| std::panic::resume_unwind(failure.into_panic()))
}

/// Converts an error from reading a backup into a command error with a suitable next step.
pub(crate) fn backup_error(error: BackupError) -> CommandError {
    let next_step = match error {
        BackupError::Io { action, path, source } => {
            return CommandError::Local { action, path, source };
        }
        BackupError::NotABackup { .. } => {
            "specify a file written by `doldam admin backup` or by the namenode; one from an encrypted disk can only \
             be restored, and needs its directory `backups` and the file KEY beside that"
        }
        BackupError::UnknownVersion { .. } => {
            "use the release of Doldam that wrote it, or a newer one"
        }
        BackupError::Damaged { .. } => "use another copy, or an older backup",
        BackupError::KeyFile(_) | BackupError::WrongKey { .. } => {
            "pass the newest copy of this cluster's security/cluster.key; an open cluster has none"
        }
        BackupError::NotEmpty { .. } => {
            "specify an empty or new directory; move a damaged one aside and keep it"
        }
        _ => "check the directory's disk, its free space, and that no namenode uses it",
    };
    CommandError::request(doldam_runtime::tasks::with_causes(&error), next_step)
}
