//! `test`: tests one condition on a path, and reports the result as the exit code.

use std::fmt;
use std::slice;

use doldam_client::{Client, FileStatus, FsPath};
use futures::StreamExt;
use serde::Serialize;

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::tree::expansion::expand;
use crate::tree::glob::is_pattern;

/// Test a path, and exit with 0 if the condition is true or 1 if it is false.
///
/// For a pattern, the result is true if there is at least one match and the condition is true for every match.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam test -e /jobs/done && echo done
  doldam test -s /logs/app.log || echo 'no log yet'
  doldam test -e '/in/*.csv' && echo 'there is work'")]
pub(crate) struct TestArgs {
    #[command(flatten)]
    question: Question,

    /// Path or pattern in the cluster.
    #[arg(value_name = "PATH", value_parser = parse_remote)]
    pub(crate) path: String,
}

/// The condition to test.
#[derive(Debug, Clone, clap::Args)]
#[group(required = true, multiple = false)]
#[expect(clippy::struct_excessive_bools, reason = "flags of which exactly one is given")]
struct Question {
    /// Test whether the path exists.
    #[arg(long, short = 'e')]
    exists: bool,

    /// Test whether the path is a file.
    #[arg(long, short = 'f')]
    file: bool,

    /// Test whether the path is a directory.
    #[arg(long, short = 'd')]
    directory: bool,

    /// Test whether the path is a symbolic link.
    #[arg(long, short = 'L')]
    link: bool,

    /// Test whether the path is a non-empty file.
    #[arg(long, short = 's')]
    size: bool,

    /// Test whether the path is an empty file.
    #[arg(long, short = 'z')]
    zero: bool,

    /// Test whether you can read the file or list the directory.
    #[arg(long, short = 'r')]
    readable: bool,

    /// Test whether you have write permission.
    #[arg(long, short = 'w')]
    writable: bool,
}

/// The result of a test.
#[derive(Debug, Serialize)]
struct AnswerRecord {
    /// Path that was tested.
    path: String,
    /// Whether the condition is true.
    answer: bool,
}

impl fmt::Display for AnswerRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.path, if self.answer { "yes" } else { "no" })
    }
}

/// Runs `test`.
///
/// # Errors
/// Fails if the path is invalid or the cluster does not respond.
pub(crate) async fn run(session: &mut Session, args: TestArgs) -> CommandResult {
    let path = remote_path(&args.path)?;
    let client = session.connect().await?;
    let answer = if is_pattern(&args.path) {
        ask_all(&client, &args).await
    } else {
        ask(&client, &path, &args.question).await
    };
    let answer = match answer {
        Err(error) if error.is_not_found() => false,
        answer => answer?,
    };
    session.changed(&AnswerRecord { path: path.to_string(), answer })?;
    Ok(if answer { ExitCode::Done } else { ExitCode::AnswerIsNo })
}

/// Returns whether the condition is true for every match of the pattern.
async fn ask_all(client: &Client, args: &TestArgs) -> Result<bool, CommandError> {
    let mut found = expand(client, "test", slice::from_ref(&args.path));
    while let Some(entry) = found.next().await {
        if !ask(client, &entry?.path, &args.question).await? {
            return Ok(false);
        }
        if args.question.exists {
            break; // One match is enough for `-e`.
        }
    }
    Ok(true)
}

async fn ask(client: &Client, path: &FsPath, question: &Question) -> Result<bool, CommandError> {
    let answer = if question.readable {
        client.may_read(path).await
    } else if question.writable {
        client.may_write(path).await
    } else {
        client.stat(path).await.map(|found| question.answer(&found))
    };
    answer.map_err(CommandError::cluster("test", path))
}

impl Question {
    fn answer(&self, status: &FileStatus) -> bool {
        let is_file = !status.is_dir() && !status.is_link();
        self.exists
            || (self.file && is_file)
            || (self.directory && status.is_dir())
            || (self.link && status.is_link())
            || (self.size && is_file && status.length > 0)
            || (self.zero && is_file && status.length == 0)
    }
}
