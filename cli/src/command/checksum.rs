//! `checksum`: the digests that the cluster keeps, as `b3sum` prints them.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::pin::pin;

use doldam_client::{Client, ClientError, FsPath};
use doldam_proto::digest::FileDigest;
use doldam_proto::limits::{PATH_BYTES_MAX, STAT_BATCH_MAX};
use futures::StreamExt;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::raw_stdin;
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::tree::expansion::expand_files;
use crate::tree::remote_tree::{RemoteEntry, RemoteWalk, look_at_all};
use crate::tree::sources::{Outcomes, must_be_file};

/// Longest line of a list: a path, of which every byte may be escaped, behind a digest.
const LINE_BYTES_MAX: u64 = 2 * PATH_BYTES_MAX as u64 + 100;
/// How much is shown of a line that cannot be used.
const SHOWN_CHARS_MAX: usize = 100;
/// Questions under way at once, each about as many files as one can take.
const QUESTIONS_MAX: usize = 4;

/// Print the BLAKE3 digests of files, exactly as `b3sum` does.
///
/// The digests are stored in the cluster, so no file data is read. Every read is verified against the same hashes.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam checksum /backups/backup.tar
  doldam checksum -r /archive > archive.b3
  doldam checksum --check archive.b3     check a saved list; exit with 1 on a mismatch")]
pub(crate) struct ChecksumArgs {
    /// Files or patterns in the cluster.
    #[arg(required_unless_present = "check", value_name = "PATH", value_parser = parse_remote)]
    paths: Vec<String>,

    /// Process all files in directories recursively.
    #[arg(long, short = 'r', visible_short_alias = 'R')]
    recursive: bool,

    /// Check files in the cluster against the digests listed in FILE (`-` for standard input).
    #[arg(long, short = 'c', value_name = "FILE", conflicts_with = "paths")]
    check: Option<PathBuf>,
}

/// The digest of a file.
#[derive(Debug, Serialize, PartialEq, Eq)]
struct ChecksumRecord {
    /// BLAKE3 digest, as `b3sum` prints it: 64 hexadecimal digits.
    digest: String,
    /// Path of the file.
    path: String,
}

impl fmt::Display for ChecksumRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // As b3sum: a name with a backslash is escaped, and the line says so with its first byte.
        if self.path.contains('\\') {
            write!(formatter, "\\{}  {}", self.digest, self.path.replace('\\', "\\\\"))
        } else {
            write!(formatter, "{}  {}", self.digest, self.path)
        }
    }
}

/// The result of checking a file against its listed digest.
#[derive(Debug, Serialize)]
struct CheckRecord {
    /// Path of the file.
    path: String,
    /// Whether the digests match.
    ok: bool,
    /// Digest in the list.
    expected: String,
    /// Digest in the cluster; absent if the file does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    found: Option<String>,
}

impl fmt::Display for CheckRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match (self.ok, &self.found) {
            (true, _) => "OK",
            (false, Some(_)) => "FAILED",
            (false, None) => "FAILED (no such file)",
        };
        write!(formatter, "{}: {verdict}", self.path)
    }
}

/// Does it.
///
/// # Errors
/// If the list cannot be opened, the cluster cannot be reached or standard output fails.
pub(crate) async fn run(session: &mut Session, args: ChecksumArgs) -> CommandResult {
    if let Some(list) = &args.check {
        return check(session, list).await;
    }
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let mut found = expand_files(&client, "checksum", &args.paths);
    while let Some(entry) = outcomes.next(session, &mut found).await {
        if args.recursive {
            print_tree(session, &client, entry, &mut outcomes).await?;
        } else {
            let printed = record(&entry).and_then(|record| session.output.record(&record));
            outcomes.take(session, printed)?;
        }
    }
    Ok(outcomes.exit_code())
}

/// Prints the files at and below `root`. What fails is said and counted, and the others go on.
async fn print_tree(
    session: &mut Session,
    client: &Client,
    root: RemoteEntry,
    outcomes: &mut Outcomes,
) -> Result<(), CommandError> {
    let failed_before = outcomes.tally().failed();
    let mut walk = RemoteWalk::new(client, root);
    while let Some(found) = walk.next().await {
        let found = match found {
            Ok((entry, _)) if entry.status.is_dir() => continue,
            Ok((entry, _)) => record(&entry),
            Err(error) => Err(error),
        };
        if let Some(record) = outcomes.take(session, found)? {
            session.output.record(&record)?;
        }
    }
    outcomes.done_unless_failed_since(failed_before);
    Ok(())
}

fn record(entry: &RemoteEntry) -> Result<ChecksumRecord, CommandError> {
    must_be_file("checksum", entry)?;
    let path = entry.path.to_string();
    match entry.status.digest {
        Some(digest) => Ok(ChecksumRecord { digest: digest.to_string(), path }),
        None => Err(CommandError::Unmet {
            what: format!("the cluster sent no digest of {path}"),
            next_step: "use the same release on both sides".to_owned(),
        }),
    }
}

/// Compares the cluster's files with the list at `path`, as it is read, however long it is. What cannot be compared is
/// said and counted, and the others go on.
async fn check(session: &mut Session, path: &Path) -> CommandResult {
    let lines = read_list(path)?;
    let client = session.connect().await?;
    // The exit code is an answer, too.
    session.output.outlive_reader();
    let (mut outcomes, mut compared, mut failed) = (Outcomes::default(), 0_u64, 0_u64);
    let answers = lines.chunks(STAT_BATCH_MAX).map(|listed| compare(&client, listed));
    let mut answers = pin!(answers.buffered(QUESTIONS_MAX));
    while let Some(answer) = answers.next().await {
        let records = match answer {
            Ok(records) => records,
            Err(error) => {
                let error = CommandError::cluster("ask", session.cluster_name())(error);
                outcomes.fail(session, &error);
                break; // It would not answer for the rest either.
            }
        };
        for record in records {
            if let Some(record) = outcomes.take(session, record)? {
                compared += 1;
                failed += u64::from(!record.ok);
                session.output.record(&record)?;
            }
        }
    }
    if compared == 0 && outcomes.tally().failed() == 0 {
        // Who lost the list must not take that for intact files.
        return Err(CommandError::request(
            format!("{} lists no file: nothing was compared", path.display()),
            "make the list with `doldam checksum -r DIR`",
        ));
    }
    if failed > 0 {
        session.messages.warn(&format!("{failed} of {compared} checksums did NOT match"));
    }
    Ok(match outcomes.exit_code() {
        ExitCode::Done if failed > 0 => ExitCode::AnswerIsNo,
        code => code,
    })
}

/// Asks for all files of some lines together.
async fn compare(
    client: &Client,
    listed: Vec<Result<Listed, CommandError>>,
) -> Result<Vec<Result<CheckRecord, CommandError>>, ClientError> {
    let paths: Vec<FsPath> = listed.iter().flatten().map(|listed| listed.path.clone()).collect();
    let mut found = look_at_all(client, &paths).await?.into_iter();
    let records = listed.into_iter().map(|listed| {
        let Listed { path, expected } = listed?;
        let status = found.next().transpose().map_err(CommandError::cluster("checksum", &path))?;
        let digest = status.flatten().and_then(|status| status.digest);
        Ok(CheckRecord {
            path: path.to_string(),
            ok: digest == Some(expected),
            expected: expected.to_string(),
            found: digest.map(|digest| digest.to_string()),
        })
    });
    Ok(records.collect())
}

/// A line of a list.
#[derive(Debug)]
struct Listed {
    path: FsPath,
    expected: FileDigest,
}

impl Listed {
    /// Reads `line`, the `number`th of the list at `list`.
    fn parse(line: &[u8], list: &Path, number: u64) -> Result<Self, CommandError> {
        let Some((expected, name)) = std::str::from_utf8(line).ok().and_then(parse_line) else {
            let line = String::from_utf8_lossy(line);
            let shown: String = line.chars().take(SHOWN_CHARS_MAX).collect();
            return Err(CommandError::request(
                format!("{}:{number}: no line of b3sum: {shown:?}", list.display()),
                "give a file as `doldam checksum` prints it: DIGEST, two spaces, PATH",
            ));
        };
        Ok(Self { path: remote_path(&name)?, expected })
    }
}

/// The lines of the list at `path`, read as they are needed.
fn read_list(path: &Path) -> Result<ReceiverStream<Result<Listed, CommandError>>, CommandError> {
    let opened = if path.as_os_str() == "-" { raw_stdin() } else { File::open(path) };
    let mut list = BufReader::new(opened.map_err(CommandError::local("read", path))?);
    let (lines, receiver) = mpsc::channel(STAT_BATCH_MAX);
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || {
        for number in 1.. {
            let (listed, is_last) = match next_line(&mut list) {
                Ok(None) => return,
                Ok(Some(line)) if line.is_empty() => continue,
                Ok(Some(line)) => (Listed::parse(&line, &path, number), false),
                Err(error) => (Err(CommandError::local("read", &path)(error)), true),
            };
            if lines.blocking_send(listed).is_err() || is_last {
                return;
            }
        }
    });
    Ok(ReceiverStream::new(receiver))
}

/// The next line of `list` without its end; `None` behind the last one.
fn next_line(list: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    if list.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
        return Ok(None);
    }
    if line.pop_if(|last| *last == b'\n').is_none() {
        // It is too long for any path, or the last one. No more of it is held.
        list.skip_until(b'\n')?;
    }
    if line.ends_with(b"\r") {
        line.pop();
    }
    Ok(Some(line))
}

/// Reads what [`ChecksumRecord`] prints.
fn parse_line(line: &str) -> Option<(FileDigest, String)> {
    let (line, escaped) = match line.strip_prefix('\\') {
        Some(rest) => (rest, true),
        None => (line, false),
    };
    let (digest, name) = line.split_once("  ")?;
    let name = if escaped { name.replace("\\\\", "\\") } else { name.to_owned() };
    Some((FileDigest::from_hex(digest)?, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_they_are_printed_and_printed_as_b3sum_does() {
        let digest = FileDigest::empty().to_string();
        for (path, line) in [
            ("/a b", format!("{digest}  /a b")),
            ("/a\\b", format!("\\{digest}  /a\\\\b")),
            ("/two  spaces", format!("{digest}  /two  spaces")),
        ] {
            let record = ChecksumRecord { digest: digest.clone(), path: path.to_owned() };
            assert_eq!(record.to_string(), line);
            assert_eq!(parse_line(&line), Some((FileDigest::empty(), path.to_owned())));
        }
    }

    #[test]
    fn a_line_that_is_too_long_is_one_line_and_not_held() {
        let endless = "x".repeat(3 * LINE_BYTES_MAX as usize);
        let mut list = io::Cursor::new(format!("a\r\n{endless}\n\nb"));
        let lines = std::iter::from_fn(|| next_line(&mut list).unwrap());
        let lengths: Vec<usize> = lines.map(|line| line.len()).collect();
        assert_eq!(lengths, [1, LINE_BYTES_MAX as usize, 0, 1]);
    }

    #[test]
    fn other_lines_are_refused() {
        let digest = FileDigest::empty().to_string();
        for line in ["", "abc  /a", &digest, &format!("{digest} /a"), &format!("x{digest}  /a")] {
            assert_eq!(parse_line(line), None, "{line}");
        }
    }
}
