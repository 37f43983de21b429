//! `touch`: creates empty files, or sets modification and access times.

use std::pin::pin;
use std::slice;

use doldam_client::{Client, FsPath};
use futures::StreamExt;

use crate::args::{WriteArgs, parse_remote};
use crate::command::put::write_options;
use crate::error::{CommandError, CommandResult};
use crate::output::entry::{EntryRecord, EntryStyle};
use crate::output::time::parse_utc;
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::tree::expansion::expand;
use crate::tree::glob::unescape;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::Outcomes;
use crate::tree::tree_change::change_all;

/// Create empty files, or update the modification time of existing ones.
///
/// A pattern matches only existing entries. To create a file with `*`, `?` or `{a,b}` in its name, use --literal or
/// escape these characters with a backslash.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam touch /jobs/done
  doldam touch '/logs/*.log'            all existing matches
  doldam touch --literal '/done?'       a name that looks like a pattern
  doldam touch -c /logs/app.log         do not create it if it is missing
  doldam touch -t '2026-03-01 12:00:00' /reports/march")]
pub(crate) struct TouchArgs {
    /// Files, directories or patterns in the cluster.
    #[arg(required = true, value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Set the access time instead of the modification time.
    #[arg(long, short = 'a')]
    access: bool,

    /// Set the modification time (the default); with -a, set both times.
    #[arg(long, short = 'm')]
    modification: bool,

    /// Do not create missing files.
    #[arg(long, short = 'c')]
    no_create: bool,

    /// Use this UTC time, such as '2026-03-01 12:00:00' or 20260301:120000, instead of the current time.
    #[arg(long, short = 't', value_name = "TIME", value_parser = parse_utc)]
    time: Option<u64>,

    #[command(flatten)]
    write: WriteArgs,
}

/// Creates the paths or updates their times.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: TouchArgs) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let at_ms = args.time.unwrap_or_else(|| session.seams.clock.wall_ms());
    let renew = async |entry: &RemoteEntry| renew(&client, &entry.path, &args, Some(at_ms)).await;
    for typed in &args.paths {
        let found = expand(&client, "touch", slice::from_ref(typed));
        let mut renewed = pin!(change_all(found, &renew));
        while let Some(touched) = renewed.next().await {
            let is_missing = touched.as_ref().is_err_and(CommandError::is_not_found);
            let touched = match touched {
                Err(_) if is_missing && args.no_create => continue,
                Err(_) if is_missing => create(session, &client, typed, &args).await,
                touched => touched,
            };
            if let Some(record) = outcomes.take(session, touched)? {
                session.changed(&record)?;
            }
        }
    }
    Ok(outcomes.exit_code())
}

async fn create(
    session: &Session,
    client: &Client,
    typed: &str,
    args: &TouchArgs,
) -> Result<EntryRecord, CommandError> {
    let name = unescape(typed).ok_or_else(|| {
        CommandError::request(
            format!("{typed}: nothing in the cluster matches"),
            "a pattern never creates a file; add --literal to create a file with exactly this name",
        )
    })?;
    let path = remote_path(&name)?;
    let settings = session.settings.clone().with_write(&args.write);
    let created = client.create_empty(&path, write_options(&settings)).await;
    created.map_err(CommandError::cluster("touch", &path))?;
    renew(client, &path, args, args.time).await
}

/// Sets the requested times to `at_ms`, if given, and returns the updated entry.
async fn renew(
    client: &Client,
    path: &FsPath,
    args: &TouchArgs,
    at_ms: Option<u64>,
) -> Result<EntryRecord, CommandError> {
    let error = || CommandError::cluster("touch", path);
    if let Some(at_ms) = at_ms {
        if args.access {
            client.set_accessed(path, at_ms).await.map_err(error())?;
        }
        if args.modification || !args.access {
            client.set_modified(path, at_ms).await.map_err(error())?;
        }
    }
    let status = client.stat(path).await.map_err(error())?;
    let style = EntryStyle { long: true, ..EntryStyle::default() };
    Ok(EntryRecord::new(path, &status).styled(style))
}
