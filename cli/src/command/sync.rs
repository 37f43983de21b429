//! `sync`: makes a target directory match a source directory. At least one of them is in the cluster.

mod applier;
mod change;
mod directories;
mod empty_source;
mod endpoints;
pub(super) mod filter;
mod hdfs;
mod list_file;
mod merge;
mod new_directories;
mod plan;
mod rules;
mod selection;
mod source;
mod target;

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use doldam_client::{BandwidthLimit, FsPath};
use futures::TryStreamExt;

use crate::args::{ParallelArgs, WriteArgs, local_path};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::{ExitCode, Tally};
use crate::output::messages::Messages;
use crate::output::size::{counted, grouped, human_bytes};
use crate::output::summary::Summary;
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::transfer::{self, Slots, preserve};
use applier::Applier;
use change::{Action, ChangeRecord};
use directories::Directories;
use endpoints::{Root, TargetSide};
use filter::Filter;
use hdfs::Metadata;
pub(crate) use hdfs::is_hdfs_source;
use merge::{Merge, Side};
use plan::Plan;
use source::SourceTree;

/// Synchronise a directory to or from the cluster, or copy one from HDFS.
///
/// Prefix the cluster path with a colon (`:/archive`), or write it as a URI (`hdfs://HOST:PORT/archive`).
///
/// Files with the same size and modification time are assumed to be identical. If only the times differ, the digests
/// are compared, and the file is copied only if they differ. Copies get the modification time of their source, and
/// interrupted copies are resumed. Symbolic links in the cluster are copied as links. Local links are followed in
/// SOURCE unless you pass --links or a download created them, and never in TARGET. As with `put` and `get`, a copy is
/// no more open than its source.
///
/// If SOURCE is an `hdfs://` URI and TARGET is a cluster path, SOURCE is read through Hadoop's protocols, as
/// `HADOOP_USER_NAME` and with the nameservices in `HADOOP_CONF_DIR`. Owners, groups, permissions and times are then
/// always preserved. Each file, ACL or extended attribute that is not copied is reported, and the command fails.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam sync photos :/archive/photos                  to the cluster
  doldam sync :/archive/photos photos                  from the cluster
  doldam sync --delete --dry-run site :/www            preview copies and deletions
  doldam sync --preserve scripts :/scripts             with permissions
  doldam sync --exclude '*.tmp' --exclude target . :/backup
  doldam sync --exclude '*' --include '*.gz' :/logs .  only *.gz files
  doldam sync --delete --max-delete 100 --bwlimit 20M --exclude-from rules.txt site :/www
  doldam sync hdfs://old-cluster/data :/data           from HDFS")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
pub(crate) struct SyncArgs {
    /// Directory to copy from.
    #[arg(value_name = "SOURCE")]
    pub(crate) source: String,

    /// Directory to update; created if it does not exist.
    #[arg(value_name = "TARGET")]
    pub(crate) target: String,

    /// Compare the content of all files, regardless of their modification times.
    #[arg(long)]
    checksum: bool,

    /// Delete entries that exist only in TARGET, or that have another type (file, directory or link) there. Deletion
    /// stops as soon as any part of SOURCE cannot be read. A SOURCE without files is refused.
    ///
    /// Entries deleted in the cluster move to the trash, as with `doldam rm`.
    #[arg(long)]
    pub(crate) delete: bool,

    /// With --delete, proceed even if SOURCE has no files to copy, which deletes those in TARGET.
    #[arg(long, requires = "delete")]
    allow_empty_source: bool,

    /// With --delete, delete at most this many files and directories. If there are more, keep them and exit with 4.
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    max_delete: Option<i64>,

    /// With --delete, bypass the trash.
    #[arg(long, alias = "skipTrash", requires = "delete")]
    skip_trash: bool,

    /// Preserve the exact permissions of files and directories, and the modification times of directories.
    ///
    /// Permissions are also updated on files whose content is up to date. Owners, groups and access times are
    /// preserved only from HDFS.
    #[arg(long)]
    preserve: bool,

    /// Copy local symbolic links as links, instead of following them.
    #[arg(long, short = 'l')]
    links: bool,

    /// Show what would be done, without changing anything.
    #[arg(long, short = 'n')]
    dry_run: bool,

    /// Skip matching entries and their subtrees, on both sides. PATTERN matches a name or, if it contains a slash, a
    /// path relative to SOURCE.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,

    /// Include matching entries and their subtrees even if --exclude matches them.
    #[arg(long, value_name = "PATTERN")]
    include: Vec<String>,

    /// Skip the entries that the rsync rules in this file exclude; `-` is standard input.
    #[arg(long, value_name = "FILE")]
    exclude_from: Vec<PathBuf>,

    /// Copy only the paths in this file, which are relative to SOURCE; `-` is standard input.
    #[arg(long, value_name = "FILE")]
    files_from: Option<PathBuf>,

    /// With --files-from, also copy everything in the listed directories.
    #[arg(long, short = 'r')]
    recursive: bool,

    /// Accepted for compatibility: NUL always separates the entries of a list.
    #[arg(long = "from0", short = '0', hide = true)]
    _from0: bool,

    /// Transfer at most this much per second, such as 1.5M. A plain number means KiB, and 0 means no limit.
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    bwlimit: Option<u64>,

    /// With an HDFS source, do not preserve or report this metadata. Separate several values with commas.
    #[arg(long, value_name = "METADATA", value_delimiter = ',')]
    ignore: Vec<Metadata>,

    #[command(flatten)]
    write: WriteArgs,

    #[command(flatten)]
    parallel: ParallelArgs,
}

/// Parses a rate as rsync does: `K`, `M` and `G` are binary units, and `KB`, `MB` and `GB` are decimal ones.
pub(super) fn parse_rate(text: &str) -> Result<u64, String> {
    let text = text.trim().trim_end_matches("/s");
    let rate = crate::args::parse_bytes(&if text.ends_with(char::is_alphabetic) {
        text.to_owned()
    } else {
        format!("{text}KiB")
    })?;
    if (1..BandwidthLimit::BYTES_PER_SEC_MIN).contains(&rate) {
        return Err(format!(
            "the lowest limit is {} per second",
            human_bytes(BandwidthLimit::BYTES_PER_SEC_MIN)
        ));
    }
    Ok(rate)
}

impl SyncArgs {
    fn bandwidth(&self) -> Option<BandwidthLimit> {
        BandwidthLimit::new(self.bwlimit?)
    }

    /// Whether the source is in HDFS. Call this only after the cluster paths are resolved: until then, an `hdfs://` URI
    /// may also name this Doldam cluster.
    fn has_hdfs_source(&self) -> bool {
        is_hdfs_source(&self.source)
    }
}

/// Counters that are shared between the planner and the final summary.
#[derive(Debug, Default)]
struct Counts {
    up_to_date: AtomicU64,
    /// Entries that `--delete` kept because a part of the source was unreadable.
    deletions_skipped: AtomicU64,
    /// Entries that were kept because of `--max-delete`.
    over_limit: AtomicU64,
}

impl Counts {
    /// Reports the deletions that were not made, and returns those that are failures.
    fn report(&self, messages: &Messages) -> Tally {
        let mut tally = Tally::default();
        let kept = self.over_limit.load(Ordering::Relaxed);
        if kept > 0 {
            tally.add_failure(ExitCode::Partial);
            messages.error(&CommandError::request(
                format!(
                    "--max-delete was reached, and kept {} that only the target has",
                    counted(kept, "entry", "entries")
                ),
                "check that the source is complete; then raise the limit",
            ));
        }
        let skipped = self.deletions_skipped.load(Ordering::Relaxed);
        if skipped > 0 {
            messages.warn(&format!(
            "--delete stopped because a part of the source could not be read, and kept {} that may exist only in \
             the target; fix or --exclude the unreadable paths, and run it again",
            counted(skipped, "entry", "entries")
        ));
        }
        tally
    }
}

/// Runs `sync`.
///
/// # Errors
/// Fails if the sync cannot start. Failures of individual files are reported and affect only the exit code.
pub(crate) async fn run(session: &mut Session, mut args: SyncArgs) -> CommandResult {
    let start = session.now();
    let filter = Rc::new(Filter::of(&args, &session.messages)?);
    args.preserve |= args.has_hdfs_source();
    let mut settings =
        session.settings.clone().with_write(&args.write).with_parallel(&args.parallel);
    settings.trash &= !args.skip_trash;
    let (source, target) = source::connect(session, &settings, &args, &filter).await?;
    let entries = source.side().await?;
    let existing = target.side().await?;
    if existing.is_some() && args.delete && !args.allow_empty_source {
        Box::pin(empty_source::refuse(&source, &target, &filter, &args)).await?;
    }
    let applier = Rc::new(Applier::new(session, &settings, source, target, &args));
    if existing.is_none() && !args.dry_run {
        let permissions = applier.source.new_directory_permissions("", None).await?;
        applier.target.create_directory("", permissions).await?;
    }
    let merge = Merge::new(entries, existing.unwrap_or(Side::Nothing), Rc::clone(&filter));
    let counts = Arc::new(Counts::default());
    session.progress.start("sync");
    if !args.dry_run {
        session.output.ignore_closed_pipe();
    }
    let (stack, filling) = preserve::way();
    let mut open =
        (args.preserve && !args.dry_run).then_some(Directories::new(Rc::clone(&applier), stack));
    if let Some(open) = &mut open {
        open.enter("").await?;
    }
    let plan = Plan::new(Rc::clone(&applier), merge, open, &args, &counts);
    let progress = session.progress.clone();
    let jobs = new_directories::create(Rc::clone(&applier), plan.into_stream(), &args)
        .inspect_ok(|step| step.announce(&progress, args.dry_run));
    let slots = slots(&applier, &args, settings.parallel);
    let messages = session.messages.clone();
    let tells = session.output.is_json() || args.dry_run || session.global.verbose > 0;
    let mut totals = Totals::default();
    let output = &mut session.output;
    let transferred = Box::pin(transfer::run_all(
        &messages,
        slots,
        jobs,
        |step| applier.apply(step),
        |record: ChangeRecord| {
            totals.add(&record);
            if tells && record.action != Action::None { output.line(&record) } else { Ok(()) }
        },
    ));
    let finish = async |directory| applier.finish_directory(directory).await;
    let mut tally = preserve::finish_beside(transferred, filling, &messages, &finish).await?;
    let up_to_date = counts.up_to_date.load(Ordering::Relaxed);
    if up_to_date > 0 {
        // Up-to-date files count as successes, so that failures of other files give the exit code for partial success.
        tally.add_done();
    }
    session.progress.finish();
    session.shortfalls.warn(&messages);
    let omitted = counts.report(&messages).plus(applier.source.report_omissions());
    tally = tally.plus(filter.report_missing(&messages));
    if !session.output.is_json() && !session.global.quiet {
        let up_to_date = totals.up_to_date + up_to_date;
        let failed = tally.failed();
        let seconds = session.seconds_since(start);
        session.output.text(&totals.tell(args.dry_run, up_to_date, seconds, failed))?;
    }
    Ok(tally.plus(omitted).exit_code())
}

fn slots(applier: &Applier, args: &SyncArgs, parallel: Option<usize>) -> Slots {
    match (args.bandwidth(), &applier.source, &applier.target.root) {
        (Some(limit), ..) => Slots::new(Some(Slots::new(parallel).count.min(limit.streams_max()))),
        (None, SourceTree::Native { .. }, Root::Cluster(..)) => Slots::for_storing(parallel),
        (None, ..) => Slots::new(parallel),
    }
}

/// Returns the local directory, the cluster directory, and which of the two is the target.
fn find_ends(source: &str, target: &str) -> Result<(PathBuf, FsPath, TargetSide), CommandError> {
    let local = |typed: &str| {
        local_path::file(typed.into()).map_err(|why| {
            CommandError::request(format!("{typed}: {why}"), "write a cluster path as :/PATH")
        })
    };
    let from = local(source)?;
    let to = local(target)?;
    match (source.strip_prefix(':'), target.strip_prefix(':')) {
        (None, Some(remote)) => Ok((from, remote_path(remote)?, TargetSide::Cluster)),
        (Some(remote), None) => Ok((to, remote_path(remote)?, TargetSide::ThisMachine)),
        (None, None) => Err(CommandError::request(
            format!("neither {source} nor {target} is in the cluster"),
            "prefix the cluster path with a colon, such as :/archive/photos",
        )),
        (Some(_), Some(_)) => Err(CommandError::request(
            format!("{source} and {target} are both in the cluster"),
            "copy within the cluster with `doldam cp -r`",
        )),
    }
}

/// The totals over all changes, for the summary.
#[derive(Default)]
struct Totals {
    copied: u64,
    copied_bytes: u64,
    deleted: u64,
    modes: u64,
    owners: u64,
    up_to_date: u64,
}

impl Totals {
    fn add(&mut self, record: &ChangeRecord) {
        match record.action {
            Action::Copy => {
                self.copied += 1;
                self.copied_bytes += record.bytes - record.saved_bytes;
            }
            Action::Delete => self.deleted += 1,
            Action::Mode => self.modes += 1,
            Action::Owner => self.owners += 1,
            Action::Time | Action::None => self.up_to_date += 1,
        }
    }

    fn tell(&self, dry_run: bool, up_to_date: u64, seconds: f64, failed: u64) -> String {
        let files = self.copied;
        let bytes = self.copied_bytes;
        let done = if dry_run {
            format!("would copy {}, {}", counted(files, "file", "files"), human_bytes(bytes))
        } else {
            Summary { verb: "copied", files, bytes, seconds, failed }.to_string()
        };
        let also = |count, what: &str| match count {
            0 => String::new(),
            _ => format!(", {} {}{what}", grouped(count), if dry_run { "would be " } else { "" }),
        };
        let modes = also(self.modes, "given new permissions");
        let deleted = also(self.deleted, "deleted");
        let owners = also(self.owners, "given a new owner or group");
        format!("{done}; {} up to date{modes}{owners}{deleted}", grouped(up_to_date))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_end_is_in_the_cluster() {
        let (local, remote, towards) = find_ends("photos", ":/a").unwrap();
        assert_eq!((local.as_path(), remote.as_str()), ("photos".as_ref(), "/a"));
        assert_eq!(towards, TargetSide::Cluster);
        assert_eq!(find_ends(":/a", "/photos").unwrap().2, TargetSide::ThisMachine);
        assert!(find_ends("/a", "/b").unwrap_err().next_step().contains("colon"));
        assert!(find_ends(":/a", ":/b").unwrap_err().next_step().contains("doldam cp"));
        assert!(find_ends("a", ":b").is_err(), "a relative path in the cluster");
    }

    #[test]
    fn the_summary_counts_copied_failed_unchanged_and_deleted_files() {
        let mut totals = Totals::default();
        let record =
            |action, bytes| ChangeRecord { action, path: "a".to_owned(), bytes, saved_bytes: 0 };
        totals.add(&record(Action::Copy, 2_000_000));
        totals.add(&record(Action::Time, 5));
        assert_eq!(
            totals.tell(false, 1001, 0.5, 1),
            "copied 1 file, 1.9 MiB in 0.5 s (4.0 MB/s), 1 file failed; 1,001 up to date"
        );
        totals.add(&record(Action::Delete, 0));
        let told = "would copy 1 file, 1.9 MiB; 1 up to date, 1 would be deleted";
        assert_eq!(totals.tell(true, 1, 0.5, 0), told);
    }
}
