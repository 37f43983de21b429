//! `test`: one question, answered by the exit code.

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

/// Ask whether something is there; the answer is the exit code: 0 yes, 1 no.
///
/// Of a pattern the answer is yes if it matches something, and it is so for all that it matches.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam test -e /jobs/done && echo done
  doldam test -s /logs/app.log || echo 'no log yet'
  doldam test -e '/in/*.csv' && echo 'there is work'")]
pub(crate) struct TestArgs {
    #[command(flatten)]
    question: Question,

    /// A path or pattern in the cluster.
    #[arg(value_name = "PATH", value_parser = parse_remote)]
    path: String,
}

/// What to ask.
#[derive(Debug, Clone, clap::Args)]
#[group(required = true, multiple = false)]
#[expect(clippy::struct_excessive_bools, reason = "flags of which exactly one is given")]
struct Question {
    /// Is anything there?
    #[arg(long, short = 'e')]
    exists: bool,

    /// Is it a file?
    #[arg(long, short = 'f')]
    file: bool,

    /// Is it a directory?
    #[arg(long, short = 'd')]
    directory: bool,

    /// Is it a file that is not empty?
    #[arg(long, short = 's')]
    size: bool,

    /// Is it an empty file?
    #[arg(long, short = 'z')]
    zero: bool,

    /// May I read it: the bytes of a file, the names in a directory?
    #[arg(long, short = 'r')]
    readable: bool,

    /// May I change it?
    #[arg(long, short = 'w')]
    writable: bool,
}

/// The answer.
#[derive(Debug, Serialize)]
struct AnswerRecord {
    /// What was asked about.
    path: String,
    /// Whether it is so.
    answer: bool,
}

impl fmt::Display for AnswerRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.path, if self.answer { "yes" } else { "no" })
    }
}

/// Does it.
///
/// # Errors
/// If the path is wrong or the cluster does not answer.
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

/// The answer for all that a pattern matches.
async fn ask_all(client: &Client, args: &TestArgs) -> Result<bool, CommandError> {
    let mut found = expand(client, "test", slice::from_ref(&args.path));
    while let Some(entry) = found.next().await {
        if !ask(client, &entry?.path, &args.question).await? {
            return Ok(false);
        }
        if args.question.exists {
            break; // Whatever else is found is there, too.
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
        let is_file = !status.is_dir();
        self.exists
            || (self.file && is_file)
            || (self.directory && status.is_dir())
            || (self.size && is_file && status.length > 0)
            || (self.zero && is_file && status.length == 0)
    }
}
