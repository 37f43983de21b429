//! `uploads`: lists and aborts the unfinished multipart uploads of S3 clients.

use std::fmt;
use std::time::Duration;

use clap::Subcommand;
use data_encoding::HEXLOWER;
use doldam_client::{Client, ClientError};
use doldam_proto::object::no_such_upload;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::{AbortUpload, ListUploadsRequest, ObjectName, UploadStatus};
use serde::Serialize;

use crate::args::{parse_duration, parse_remote};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::{counted, human_bytes};
use crate::output::time::utc;
use crate::session::Session;
use crate::tree::sources::Outcomes;

/// The next step for a user who learns of uploads from another command.
pub(crate) const NEXT_STEP: &str =
    "list them with `doldam uploads ls`, and end abandoned ones with `doldam uploads abort`";
/// The most pages that another command reads for its [`summary`].
const SUMMARY_PAGES_MAX: usize = 100;

/// List or abort the unfinished multipart uploads of S3 clients.
///
/// Their parts take space and count towards quotas, but no listing of files shows them. You see your own uploads and
/// those in your buckets. A superuser sees all.
#[derive(Debug, Subcommand)]
pub(crate) enum UploadsCommand {
    /// List uploads, oldest first, with their start, size, owner, ID and path.
    #[command(
        visible_alias = "list",
        after_help = "\
Examples:
  doldam uploads ls
  doldam uploads ls /reports --older-than 1d"
    )]
    Ls {
        /// List only the uploads to this path, or below it.
        #[arg(default_value = "/", value_name = "PATH", value_parser = parse_remote)]
        path: String,
        #[command(flatten)]
        selection: Selection,
    },
    /// Abort uploads, and permanently delete their parts. Clients that are still uploading fail.
    #[command(after_help = "\
Examples:
  doldam uploads abort /reports/2026/video.mp4
  doldam uploads abort /reports --older-than 1d")]
    Abort {
        /// Abort the uploads to this path, or below it.
        #[arg(value_name = "PATH", value_parser = parse_remote)]
        path: String,
        #[command(flatten)]
        selection: Selection,
    },
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Selection {
    /// Select only the uploads that began at least this long ago, such as 1d.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    older_than: Option<Duration>,
    /// Select only the upload with this ID.
    #[arg(long, value_name = "ID")]
    id: Option<String>,
}

impl UploadsCommand {
    pub(crate) fn path(&mut self) -> &mut String {
        let (Self::Ls { path, .. } | Self::Abort { path, .. }) = self;
        path
    }
}

/// An unfinished multipart upload.
#[derive(Debug, Serialize)]
struct UploadRecord {
    /// Path that its object will have.
    path: String,
    /// The upload ID of S3.
    id: String,
    /// The user who began it.
    owner: String,
    /// When it began, in milliseconds since the Unix epoch.
    created_ms: u64,
    /// Total size of its finished parts in bytes, without replicas.
    bytes: u64,
}

impl UploadRecord {
    fn of(upload: &UploadStatus) -> Self {
        Self {
            path: format!("{}/{}", upload.bucket, upload.key),
            id: HEXLOWER.encode(&upload.upload_id),
            owner: upload.owner.clone(),
            created_ms: upload.created_ms,
            bytes: upload.stored_bytes,
        }
    }
}

impl fmt::Display for UploadRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, id, owner, created_ms, bytes } = self;
        write!(
            formatter,
            "{}  {:>10}  {owner}  {id}  {path}",
            utc(*created_ms),
            human_bytes(*bytes)
        )
    }
}

/// Returns the page at `from`, and advances that cursor. It is empty again after the last page.
async fn page(
    client: &Client,
    path: &str,
    from: &mut String,
) -> Result<Vec<UploadStatus>, ClientError> {
    let request =
        ListUploadsRequest { below: path.to_owned(), from: from.clone(), ..Default::default() };
    let page = client.list_uploads(request).await?;
    *from = page.next;
    Ok(page.uploads)
}

/// Describes the uploads below `path` in a few words. Returns `None` if there are none, or they cannot be listed.
pub(crate) async fn summary(client: &Client, path: &str) -> Option<String> {
    let mut from = String::new();
    let mut count = 0;
    let mut space = 0_u64;
    for _ in 0..SUMMARY_PAGES_MAX {
        for upload in page(client, path, &mut from).await.ok()? {
            count += 1;
            space =
                space.saturating_add(upload.stored_bytes.saturating_mul(upload.replication.into()));
        }
        if from.is_empty() {
            break;
        }
    }
    let bound = if from.is_empty() { "" } else { "at least " };
    let uploads = counted(count, "unfinished multipart upload", "unfinished multipart uploads");
    (count > 0).then(|| format!("{bound}{uploads} ({} with replicas)", human_bytes(space)))
}

/// Runs `uploads`.
///
/// # Errors
/// Fails if the uploads cannot be listed, or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, command: UploadsCommand) -> CommandResult {
    let aborts = matches!(command, UploadsCommand::Abort { .. });
    let (UploadsCommand::Ls { path, selection } | UploadsCommand::Abort { path, selection }) =
        command;
    let client = session.connect().await?;
    let now_ms = session.seams.clock.wall_ms();
    let mut outcomes = Outcomes::default();
    let mut from = String::new();
    let mut count = 0;
    loop {
        let uploads = page(&client, &path, &mut from).await;
        for upload in uploads.map_err(CommandError::cluster("list the uploads in", &path))? {
            let record = UploadRecord::of(&upload);
            let age = Duration::from_millis(now_ms.saturating_sub(upload.created_ms));
            if selection.older_than.is_some_and(|least| age < least)
                || selection.id.as_ref().is_some_and(|id| *id != record.id)
            {
                continue;
            }
            if !aborts {
                session.output.record(&record)?;
            } else if outcomes.take(session, abort(&client, upload, &record.path).await)?
                == Some(true)
            {
                count += 1;
                session.changed(&record)?;
            }
        }
        if from.is_empty() {
            break;
        }
    }
    // A regular clean-up by age may find nothing.
    if aborts
        && count == 0
        && selection.older_than.is_none()
        && outcomes.exit_code() == ExitCode::Done
    {
        return Err(CommandError::request(
            format!("{path} has no such upload that you may abort"),
            "list the uploads with `doldam uploads ls`",
        ));
    }
    if aborts {
        session.messages.note(&format!("aborted {}", counted(count, "upload", "uploads")));
    }
    Ok(outcomes.exit_code())
}

/// Returns `false` if the upload has ended since it was listed.
async fn abort(client: &Client, upload: UploadStatus, path: &str) -> Result<bool, CommandError> {
    let UploadStatus { bucket, key, upload_id, .. } = upload;
    match client
        .change_object(ObjectName { bucket, key }, Change::AbortUpload(AbortUpload { upload_id }))
        .await
    {
        Err(error) if error.refusal() == Some(&no_such_upload()) => Ok(false),
        aborted => {
            aborted.map(|_| true).map_err(CommandError::cluster("abort the upload of", path))
        }
    }
}
