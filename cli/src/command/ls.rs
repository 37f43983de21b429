//! `ls`: lists directories, fetching their entries a page at a time.

use std::future::ready;

use doldam_client::{Client, FileStatus};
use futures::stream::{self, Stream, StreamExt};

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::output::entry::{EntryRecord, EntryStyle};
use crate::session::Session;
use crate::tree::expansion::{expand, skip_reported_errors};
use crate::tree::remote_tree::{
    Order, RemoteEntry, RemoteWalk, SortKey, entries_of, is_trash, joined,
};
use crate::tree::sources::Outcomes;

/// The number of files whose live replica counts are requested concurrently for `--live`.
const REQUESTS_MAX: usize = 16;

/// List directory contents.
///
/// Names are sorted in byte order, and directories end with `/`. With -l, the columns are type and permissions
/// (with `+` for an ACL), replication, owner, group, size in bytes, modification time (UTC) and name. Other sort orders
/// apply within each directory; large directories are sorted through a temporary file in TMPDIR.
#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
#[command(
    disable_help_flag = true,
    after_help = "\
Examples:
  doldam ls /logs
  doldam ls -lh '/logs/2026-*'
  doldam ls -ltr /logs                  newest last
  doldam ls --live /logs                2/3 means that one replica is missing
  doldam ls -R / --json | jq -r .path"
)]
pub(crate) struct LsArgs {
    /// Directories, files or patterns in the cluster.
    #[arg(default_value = "/", value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Use the long listing format.
    #[arg(long, short = 'l')]
    long: bool,

    /// List directories recursively, with full paths.
    #[arg(long, short = 'R')]
    recursive: bool,

    /// Also list the trash in the root directory.
    #[arg(long, short = 'a')]
    all: bool,

    /// List directories themselves, not their contents.
    #[arg(long, short = 'd', conflicts_with = "recursive")]
    directory: bool,

    /// Print sizes in human-readable units.
    #[arg(long = "human-readable", short = 'h')]
    human: bool,

    /// Sort by modification time, newest first.
    #[arg(long, short = 't', conflicts_with = "by_size")]
    by_time: bool,

    /// Sort by size, largest first.
    #[arg(long, short = 'S')]
    by_size: bool,

    /// Reverse the sort order.
    #[arg(long, short = 'r')]
    reverse: bool,

    /// Use the long format, and show live replicas next to the target replication; makes a request for each file.
    #[arg(long)]
    live: bool,

    /// Print help.
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

impl LsArgs {
    fn order(&self) -> Order {
        let key = if self.by_time {
            SortKey::Time
        } else if self.by_size {
            SortKey::Size
        } else {
            SortKey::Name
        };
        Order { key, reverse: self.reverse }
    }
}

/// Runs `ls`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: LsArgs) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let mut found = expand(&client, "list", &args.paths);
    let first = outcomes.look_ahead(session, &mut found).await;
    let is_titled = first.len() > 1 && !session.output.is_json() && !args.recursive;
    let style = EntryStyle {
        name: None,
        long: args.long || args.live,
        human: args.human,
        color: session.colors_output(),
    };
    let is_opened = |entry: &RemoteEntry| entry.status.is_dir() && !args.directory;
    let mut has_directories = false;
    let files = found.filter_map(|found| {
        ready(match found {
            Ok(entry) if is_opened(&entry) => {
                has_directories = true;
                None
            }
            Ok(RemoteEntry { path, status }) => {
                Some(Ok(FileStatus { path: path.to_string(), ..status }))
            }
            Err(error) => Some(Err(error)),
        })
    });
    let files = args.order().sorted(files).map(|found| {
        found.map(|status| EntryRecord::new(&status.path, &status).styled(style.clone()))
    });
    let mut needs_gap = print(session, &client, &args, &mut outcomes, files).await?;
    if !has_directories {
        return Ok(outcomes.exit_code());
    }
    // Directories are listed after the files. There may be too many to keep in memory, so the arguments are expanded
    // again.
    let mut found = if first.len() > 1 {
        skip_reported_errors(expand(&client, "list", &args.paths)).boxed_local()
    } else {
        stream::iter(first).map(Ok).boxed_local()
    };
    while let Some(entry) = outcomes.next(session, &mut found).await {
        if !is_opened(&entry) {
            continue;
        }
        if is_titled {
            let gap = if needs_gap { "\n" } else { "" };
            session.output.text(&format!("{gap}{}:", entry.path))?;
            needs_gap = true;
        }
        let failed_before = outcomes.tally().failed();
        if args.recursive {
            let entries = all_below(&client, entry, &style, &args);
            print(session, &client, &args, &mut outcomes, entries).await?;
        } else {
            let entries = all_in(&client, &entry, &style, &args);
            print(session, &client, &args, &mut outcomes, entries).await?;
        }
        outcomes.done_unless_failed_since(failed_before);
    }
    Ok(outcomes.exit_code())
}

/// Streams the entries of `directory`.
fn all_in(
    client: &Client,
    directory: &RemoteEntry,
    style: &EntryStyle,
    args: &LsArgs,
) -> impl Stream<Item = Result<EntryRecord, CommandError>> {
    let is_shown = move |status: &Result<FileStatus, CommandError>| {
        let is_trash = status.as_ref().is_ok_and(|status| is_trash(&directory.path, status));
        ready(args.all || !is_trash)
    };
    entries_of(client, &directory.path, args.order()).filter(is_shown).map(move |status| {
        let status = status?;
        let path = joined(&directory.path, &status.path)?;
        let style = EntryStyle { name: Some(status.path.clone()), ..style.clone() };
        Ok(EntryRecord::new(path, &status).styled(style))
    })
}

/// Streams all descendants of `directory`, with full paths.
fn all_below(
    client: &Client,
    directory: RemoteEntry,
    style: &EntryStyle,
    args: &LsArgs,
) -> impl Stream<Item = Result<EntryRecord, CommandError>> {
    let walk = RemoteWalk::new(client, directory).with_trash(args.all).sorted(args.order());
    stream::unfold(walk, async move |mut walk| {
        loop {
            match walk.next().await? {
                Ok((_, 0)) => {}
                found => {
                    let record =
                        found.map(|(entry, _)| EntryRecord::from(&entry).styled(style.clone()));
                    return Some((record, walk));
                }
            }
        }
    })
}

/// Prints entries as they arrive, and returns whether there were any. A failed entry is reported, and the listing
/// continues.
async fn print(
    session: &mut Session,
    client: &Client,
    args: &LsArgs,
    outcomes: &mut Outcomes,
    entries: impl Stream<Item = Result<EntryRecord, CommandError>>,
) -> Result<bool, CommandError> {
    let entries = entries.map(async |record| {
        let mut record = record?;
        if args.live && !record.is_dir() && !record.is_link {
            record.live_replicas = Some(live_replicas(client, &record).await?);
        }
        Ok::<_, CommandError>(record)
    });
    let mut entries = std::pin::pin!(entries.buffered(REQUESTS_MAX));
    let mut is_any = false;
    while let Some(record) = entries.next().await {
        if let Some(record) = outcomes.take(session, record)? {
            session.output.record(&record)?;
            is_any = true;
        }
    }
    Ok(is_any)
}

/// Returns the smallest number of live replicas among the file's blocks.
async fn live_replicas(client: &Client, record: &EntryRecord) -> Result<u32, CommandError> {
    let mut files = client.fsck(&record.path, false);
    let mut live = record.replication;
    while let Some(file) = files.next().await {
        let file = file.map_err(CommandError::cluster("list", &record.path))?;
        live = file.blocks.iter().map(|block| block.live).min().unwrap_or(live);
    }
    Ok(live)
}
