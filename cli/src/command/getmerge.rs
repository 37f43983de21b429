//! `getmerge`: downloads several files and concatenates them into one local file.

use std::fmt;
use std::fs::Permissions;
use std::future::ready;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use doldam_client::{Client, FileStatus, is_partial};
use doldam_runtime::replacement::ReplacedFile;
use futures::stream::{self, StreamExt, TryStreamExt};
use serde::Serialize;

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::sink::Sink;
use crate::output::size::{counted, human_bytes};
use crate::session::Session;
use crate::transfer::fetching::{self, Fetched};
use crate::transfer::links::refuse_downloaded;
use crate::transfer::preserve::PreservedAttributes;
use crate::tree::expansion::{Found, expand_files};
use crate::tree::remote_tree::{RemoteEntry, joined};
use crate::tree::sources::Outcomes;

/// Download several files and merge them into one.
///
/// For a directory, the files directly in it are merged in name order; subdirectories are skipped. The local file
/// appears atomically, and is no more open than any of its sources.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam getmerge /output/2026-03 march.csv              all files in a directory
  doldam getmerge --nl /a/part-0 /a/part-1 both.txt      add a newline after each file
  doldam getmerge --skip-empty-file '/logs/*' -          to standard output")]
pub(crate) struct GetmergeArgs {
    /// Files, directories or patterns in the cluster.
    #[arg(required = true, num_args = 1.., value_name = "REMOTE", value_parser = parse_remote)]
    pub(crate) sources: Vec<String>,

    /// Local file, or `-` for standard output.
    #[arg(value_name = "LOCAL")]
    target: PathBuf,

    /// Add a newline after each file.
    #[arg(long)]
    nl: bool,

    /// With --nl, add no newline after empty files.
    #[arg(long)]
    skip_empty_file: bool,

    /// Replace an existing local file.
    #[arg(long, short = 'f')]
    overwrite: bool,
}

/// The result of a merge.
#[derive(Debug, Serialize)]
struct MergedRecord {
    /// Local path.
    target: String,
    /// Number of files merged.
    files: u64,
    /// Length in bytes.
    bytes: u64,
}

impl fmt::Display for MergedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = counted(self.files, "file", "files");
        write!(formatter, "merged {files} into {}: {}", self.target, human_bytes(self.bytes))
    }
}

/// Runs `getmerge`.
///
/// # Errors
/// Fails if a source cannot be read or the target cannot be written. The local file is then neither created nor
/// replaced.
pub(crate) async fn run(session: &mut Session, args: GetmergeArgs) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    // Check all sources first, so that nothing is downloaded if one is missing.
    let mut found = expand_files(&client, "get", &args.sources);
    while outcomes.next(session, &mut found).await.is_some() {}
    if outcomes.tally().failed() > 0 {
        return Ok(outcomes.exit_code());
    }
    if args.target.as_os_str() == "-" {
        session.progress.start_beside_content("get");
        let mut sink = Sink::standard()?;
        let mut merge = Merge::new(session, &client, &args, &mut sink);
        merge.all().await?;
        sink.finish().await?;
        return Ok(ExitCode::Done);
    }
    session.progress.start("get");
    let failed = || CommandError::local("write to", &args.target);
    if args.target.symlink_metadata().is_ok() && !args.overwrite {
        return Err(failed()(std::io::ErrorKind::AlreadyExists.into()));
    }
    let target = resolve(&args.target)?;
    let directory = target.parent().filter(|directory| !directory.as_os_str().is_empty());
    let replaced =
        ReplacedFile::read(&target).map_err(CommandError::local("read the ACL of", &target))?;
    let directory = directory.unwrap_or(Path::new("."));
    // The permissions of the sources are known only at the end.
    let part = temporary_file(directory, 0o600).map_err(failed())?;
    let mut sink = Sink::to(part.reopen().map_err(failed())?);
    let mut merge = Merge::new(session, &client, &args, &mut sink);
    merge.all().await?;
    let (files, bytes) = (merge.files, merge.bytes);
    let mode = merge.mode;
    sink.finish().await.map_err(|error| match error {
        CommandError::Output(source) => failed()(source),
        other => other,
    })?;
    let permitted = match replaced {
        Some(replaced) => replaced.for_content_of(mode).apply_to(part.as_file(), 0),
        // An empty file shows what the umask or a default ACL leaves of the mode.
        None => temporary_file(directory, mode | 0o600).and_then(|model| {
            part.as_file().set_permissions(model.as_file().metadata()?.permissions())
        }),
    };
    permitted.map_err(failed())?;
    let named =
        if args.overwrite { part.persist(&target) } else { part.persist_noclobber(&target) };
    named.map_err(|error| failed()(error.error))?;
    session.progress.finish();
    if session.output.is_json() || !session.global.quiet {
        let target = args.target.display().to_string();
        session.output.line(&MergedRecord { target, files, bytes })?;
    }
    Ok(ExitCode::Done)
}

/// Creates a file with `mode` minus the umask. If it is left behind, `put` and `sync` skip it because of its name.
fn temporary_file(directory: &Path, mode: u32) -> std::io::Result<tempfile::NamedTempFile> {
    let permissions = Permissions::from_mode(mode);
    tempfile::Builder::new()
        .prefix(".")
        .suffix(".doldam-part")
        .permissions(permissions)
        .tempfile_in(directory)
}

/// Resolves the path of the file to write. As with `get`, the user's own links are followed, and only a regular file
/// can be replaced.
fn resolve(target: &Path) -> Result<PathBuf, CommandError> {
    refuse_downloaded(target)?;
    match target.metadata() {
        Ok(found) if found.is_file() => {
            target.canonicalize().map_err(CommandError::local("write to", target))
        }
        Ok(_) => Err(CommandError::request(
            format!("cannot write to {}: it is not a regular file", target.display()),
            "specify a regular file, or `-` for standard output",
        )),
        // Any problem with the path is reported when the file is written.
        Err(_) => Ok(target.to_owned()),
    }
}

/// Returns `source`, and if it is a directory then its files, except the temporary ones of unfinished uploads.
fn with_files(client: &Client, source: RemoteEntry) -> Found {
    let (directory, is_dir) = (source.path.clone(), source.status.is_dir());
    let first = stream::iter([Ok(source)]);
    if !is_dir {
        return first.boxed_local();
    }
    let files =
        client.list(&directory).try_filter(|it| ready(!it.is_dir() && !is_partial(&it.path)));
    let entry = move |found: Result<FileStatus, _>| {
        let status = found.map_err(CommandError::cluster("list", &directory))?;
        Ok(RemoteEntry { path: joined(&directory, &status.path)?, status })
    };
    first.chain(files.map(entry)).boxed_local()
}

/// Writes the source files to a sink in sequence, and counts the files and bytes.
struct Merge<'a> {
    session: &'a Session,
    client: &'a Client,
    args: &'a GetmergeArgs,
    sink: &'a mut Sink,
    files: u64,
    bytes: u64,
    /// The bits of 0666 that all sources so far have.
    mode: u32,
}

impl<'a> Merge<'a> {
    fn new(
        session: &'a Session,
        client: &'a Client,
        args: &'a GetmergeArgs,
        sink: &'a mut Sink,
    ) -> Self {
        Self { session, client, args, sink, files: 0, bytes: 0, mode: 0o666 }
    }

    /// Writes all sources. Stops early if the sink stops accepting data; [`Sink::finish`] then reports any error.
    async fn all(&mut self) -> Result<(), CommandError> {
        let client = self.client;
        let sources = expand_files(client, "get", &self.args.sources);
        let entries = sources.map_ok(|source| with_files(client, source)).try_flatten();
        let mut entries = fetching::ahead(client, entries).boxed_local();
        while self.sink.is_open()
            && let Some(fetched) = entries.try_next().await?
        {
            self.limit_mode(&fetched.entry).await?;
            if !fetched.entry.status.is_dir() {
                self.one(fetched).await?;
            }
        }
        Ok(())
    }

    async fn limit_mode(&mut self, source: &RemoteEntry) -> Result<(), CommandError> {
        // Skip the request for an ACL if it cannot matter.
        let matters = self.mode & 0o066 != 0 && self.args.target.as_os_str() != "-";
        if matters && !self.client.config().ignore_source_permissions {
            let kept = PreservedAttributes::for_download(self.client, &source.path, &source.status)
                .await?;
            self.mode &= kept.permissions.bits();
        }
        Ok(())
    }

    async fn one(&mut self, mut file: Fetched) -> Result<(), CommandError> {
        let (opened, entry) = (file.open(self.client).await, file.entry);
        let failed = || CommandError::cluster("read", &entry.path);
        let length = entry.status.length;
        self.session.progress.expect_file(length);
        let progress = self.session.progress.start_file(entry.path.as_str(), Some(length));
        let mut opened = opened.map_err(failed())?;
        let goes_on = opened.stream_out(self.sink, &*progress.advance()).await.map_err(failed())?;
        self.bytes += opened.reader.status().length;
        self.files += 1;
        let ends_line = self.args.nl && !(self.args.skip_empty_file && length == 0);
        if goes_on && ends_line && self.sink.write(Bytes::from_static(b"\n")).await {
            self.bytes += 1;
        }
        progress.done();
        Ok(())
    }
}
