//! `cat`: writes files to standard output, one after another.

use doldam_client::Client;
use futures::StreamExt;

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::output::sink::Sink;
use crate::output::summary::VerificationRecord;
use crate::session::Session;
use crate::transfer::fetching::{self, Fetched};
use crate::tree::expansion::expand_files;
use crate::tree::sources::{Outcomes, must_be_file};

/// Print files, verifying every byte.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam cat /logs/app.log | grep error
  doldam cat '/logs/2026-03-*.gz' | gunzip")]
pub(crate) struct CatArgs {
    /// Files or patterns in the cluster.
    #[arg(required = true, value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,
}

/// Runs `cat`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: CatArgs) -> CommandResult {
    stream_out(session, &args.paths).await
}

/// Writes the content of all files that match the paths or patterns in `typed` to standard output.
///
/// # Errors
/// Fails in the same cases as [`run`].
pub(crate) async fn stream_out(session: &mut Session, typed: &[String]) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    session.progress.start_beside_content("read");
    let mut sink = Sink::standard()?;
    let mut found = fetching::ahead(&client, expand_files(&client, "read", typed)).boxed_local();
    while let Some(file) = outcomes.next(session, &mut found).await {
        session.progress.expect_file(file.entry.status.length);
        let poured = stream_file(session, &client, file, &mut sink).await;
        if outcomes.take(session, poured)? == Some(false) {
            break;
        }
    }
    sink.finish().await?;
    Ok(outcomes.exit_code())
}

/// Writes one file to `sink`. Returns false if the reader of standard output has closed it.
async fn stream_file(
    session: &Session,
    client: &Client,
    mut file: Fetched,
    sink: &mut Sink,
) -> Result<bool, CommandError> {
    must_be_file("read", &file.entry)?;
    let (opened, entry) = (file.open(client).await, file.entry);
    let progress = session.progress.start_file(entry.path.as_str(), Some(entry.status.length));
    let mut opened = opened.map_err(CommandError::cluster("read", &entry.path))?;
    let poured = opened.stream_out(sink, &*progress.advance()).await;
    let verification = VerificationRecord::from(&opened.reader.verification());
    for text in verification.warnings(entry.path.as_str(), poured.is_ok()) {
        session.messages.warn(&text);
    }
    let goes_on = poured.map_err(CommandError::cluster("read", &entry.path))?;
    progress.done();
    Ok(goes_on)
}
