//! `stat`: shows the metadata of files and directories, and with `--blocks` the replica locations.

mod format;

use std::fmt;

use doldam_client::{Client, FileKind, FsckBlock};
use doldam_runtime::printable::escape;
use futures::StreamExt;
use serde::Serialize;

use crate::args::parse_remote;
use crate::command::ec::savings;
use crate::command::ec::stripes::location;
use crate::error::{CommandError, CommandResult};
use crate::output::entry::{EntryRecord, or_dash};
use crate::output::size::{grouped, human_bytes};
use crate::output::time::utc;
use crate::session::Session;
use crate::tree::expansion::expand;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::Outcomes;
use crate::tree::usage::erasure_usage;

/// Show the metadata of files and directories.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam stat /backups/backup.tar
  doldam stat --blocks /backups/backup.tar      include blocks and their replicas
  doldam stat --format '%b %y %n' '/logs/*'     size, modification time and name
  doldam stat --json / | jq .modified_ms")]
pub(crate) struct StatArgs {
    /// Files, directories or patterns in the cluster.
    #[arg(required = true, value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Also show each block and its replicas.
    #[arg(long, short = 'b')]
    blocks: bool,

    /// Print one line per entry in this format: %n name, %b size in bytes, %F type, %o block size, %r replication, %u
    /// owner, %g group, %a and %A permissions (octal and symbolic), %y and %Y modification time (UTC and milliseconds
    /// since the Unix epoch), %x and %X access time (likewise).
    #[arg(long, short = 'c', value_name = "FORMAT", conflicts_with = "blocks")]
    format: Option<String>,
}

/// A file or directory.
#[derive(Debug, Serialize)]
struct StatRecord {
    #[serde(flatten)]
    entry: EntryRecord,
    /// With `stat`: the bytes of the file that are erasure-coded; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    coded_bytes: Option<u64>,
    /// With `coded_bytes`: how much less disk space they take than their replicas would.
    #[serde(skip_serializing_if = "Option::is_none")]
    saved_bytes: Option<u64>,
    /// With `stat --blocks`: the file's blocks and their replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    blocks: Option<Vec<FsckBlock>>,
}

/// Runs `stat`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: StatArgs) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let mut needs_gap = false;
    let mut found = expand(&client, "stat", &args.paths);
    while let Some(entry) = outcomes.next(session, &mut found).await {
        if let Some(format) = &args.format {
            let line = format::fill(format, &EntryRecord::from(&entry));
            let printed = session.output.text(&line);
            outcomes.take(session, printed)?;
            continue;
        }
        let looked_at = look_at(&client, &entry, args.blocks).await;
        if let Some(record) = outcomes.take(session, looked_at)? {
            if needs_gap && !session.output.is_json() {
                session.output.text("")?;
            }
            session.output.record(&record)?;
            needs_gap = true;
        }
    }
    Ok(outcomes.exit_code())
}

async fn look_at(
    client: &Client,
    entry: &RemoteEntry,
    with_blocks: bool,
) -> Result<StatRecord, CommandError> {
    let mut blocks = None;
    let has_data = !entry.status.is_dir() && !entry.status.is_link();
    if with_blocks && has_data {
        let mut found = Vec::new();
        let mut files = client.fsck(&entry.path, false);
        while let Some(file) = files.next().await {
            found.extend(file.map_err(CommandError::cluster("stat", &entry.path))?.blocks);
        }
        blocks = Some(found);
    }
    let usage = if has_data { erasure_usage(client, "stat", entry).await? } else { None };
    let usage = usage.filter(|usage| usage.coded_bytes > 0);
    let (coded_bytes, saved_bytes) = usage.map(|it| (it.coded_bytes, it.saved_bytes)).unzip();
    let entry = EntryRecord::from(entry);
    Ok(StatRecord { entry, coded_bytes, saved_bytes, blocks })
}

impl fmt::Display for StatRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry = &self.entry;
        let kind = match entry.kind {
            FileKind::Directory => "directory",
            FileKind::File if entry.is_link => "symbolic link",
            FileKind::File => "file",
        };
        write!(formatter, "{}\n  kind         {kind}", entry.path)?;
        if let Some(target) = &entry.link_target {
            write!(formatter, "\n  target       {}", escape(target))?;
        } else if entry.kind == FileKind::File {
            let human = human_bytes(entry.bytes);
            write!(formatter, "\n  size         {} bytes ({human})", grouped(entry.bytes))?;
            if entry.being_written {
                formatter
                    .write_str("\n  state        being written, length and digest may change")?;
            }
            write!(formatter, "\n  replication  {}", entry.replication)?;
            if let Some((coded, saved)) = self.coded_bytes.zip(self.saved_bytes) {
                write!(formatter, "\n  converted    {}", savings(coded, saved))?;
            }
            write!(formatter, "\n  block size   {}", human_bytes(entry.block_bytes))?;
        }
        if let Some(durability) = entry.durability {
            write!(formatter, "\n  durability   {durability}")?;
        }
        if let Some(digest) = &entry.digest {
            write!(formatter, "\n  blake3       {digest}")?;
        }
        write!(formatter, "\n  owner        {}", or_dash(&entry.owner))?;
        write!(formatter, "\n  group        {}", or_dash(&entry.group))?;
        let acl = if entry.has_acl { "+" } else { "" };
        write!(formatter, "\n  permissions  {}{acl} ({})", entry.letters(), entry.permissions)?;
        write!(formatter, "\n  modified     {}", utc(entry.modified_ms))?;
        write!(formatter, "\n  created      {}", utc(entry.created_ms))?;
        if entry.accessed_ms != 0 {
            write!(formatter, "\n  accessed     {}", utc(entry.accessed_ms))?;
        }
        write!(formatter, "\n  inode        {}", entry.inode)?;
        for block in self.blocks.iter().flatten() {
            write!(formatter, "\n  {}", BlockLine(block))?;
        }
        Ok(())
    }
}

/// Displays a block and its replica locations on one line.
pub(crate) struct BlockLine<'a>(pub(crate) &'a FsckBlock);

impl fmt::Display for BlockLine<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FsckBlock { id, generation, index, replicas, bad_replicas, .. } = self.0;
        write!(formatter, "block {index} (id {id}, generation {generation}): ")?;
        if replicas.is_empty() && bad_replicas.is_empty() {
            let is_lost = self.0.health == doldam_client::BlockHealth::Missing;
            return formatter.write_str(if is_lost { "no replica" } else { "in pieces" });
        }
        let good = replicas.iter().map(location);
        let lost = if replicas.is_empty() { " or lost" } else { "" };
        let bad = bad_replicas.iter().map(|node| format!("{} (bad{lost})", node.address));
        formatter.write_str(&good.chain(bad).collect::<Vec<_>>().join(", "))
    }
}
