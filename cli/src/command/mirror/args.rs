//! The options of `mirror`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;

use super::location::Location;
use crate::args::{parse_address, parse_duration};
use crate::command::sync::parse_rate;

/// Keep a directory on another cluster up to date from snapshots.
///
/// Each pass copies what has changed since the previous one, and ends with a verified snapshot of the target. Renamed
/// and appended files are not copied again. Owners, permissions, ACLs, extended attributes, modification times and
/// links are kept, so the command needs a superuser on both clusters.
///
/// An interrupted pass resumes. A pass fails if another client has changed the target. To reverse the direction, swap
/// the two sides.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam mirror /data doldam://site-b/data
  doldam mirror /data /data --source-credentials a.credentials --target-credentials b.credentials
  doldam mirror /data doldam://b1,b2,b3/data --interval 1m --bwlimit 50M
  doldam mirror --roll-back doldam://site-b/data    before applications switch to the target")]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct MirrorArgs {
    /// The directory to copy: `/PATH`, or `doldam://HOST[:PORT]/PATH` with one or more comma-separated namenodes.
    #[arg(value_name = "SOURCE", value_parser = Location::parse, required_unless_present = "roll_back")]
    pub(super) source: Option<Location>,

    /// The directory of the copy, in the same form. It is created if it is missing.
    #[arg(value_name = "TARGET", value_parser = Location::parse, required_unless_present = "roll_back")]
    pub(super) target: Option<Location>,

    /// Authenticate to the source with this credentials file. It also supplies the default namenodes.
    #[arg(long, value_name = "FILE")]
    pub(super) source_credentials: Option<PathBuf>,

    /// Authenticate to the target with this credentials file. It also supplies the default namenodes.
    #[arg(long, value_name = "FILE")]
    pub(super) target_credentials: Option<PathBuf>,

    /// Keep running, and start a pass this often, such as 1m. Failed passes are reported and retried.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(super) interval: Option<Duration>,

    /// Copy at most this much per second, such as 1.5M. A plain number means KiB, and 0 means no limit.
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub(super) bwlimit: Option<u64>,

    /// Copy this many files concurrently [default: 8, or 64 of up to 64 KiB].
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(super) parallel: Option<u16>,

    /// Keep this many of the newest verified snapshots on the target.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=900))]
    pub(super) keep: u16,

    /// Also keep the first snapshot of this many earlier days, and of 24 earlier hours. 0 keeps neither.
    #[arg(long, value_name = "DAYS", default_value_t = 7, value_parser = clap::value_parser!(u16).range(0..=60))]
    pub(super) keep_days: u16,

    /// Refuse a pass that removes more than this share of the target's files or bytes. Fewer than 20 files with less
    /// than 1 GiB may always be removed.
    #[arg(long, value_name = "PERCENT", default_value = "50%", value_parser = parse_percent)]
    pub(super) max_delete: u8,

    /// Ignore matching entries and their subtrees, on both sides. PATTERN matches a name or, if it contains a slash, a
    /// path in the mirrored directory. Other patterns start a new mirror, whose first run needs --overwrite.
    #[arg(long, value_name = "PATTERN")]
    pub(super) exclude: Vec<String>,

    /// List what a pass would do, and change nothing.
    #[arg(short = 'n', long, conflicts_with_all = ["interval", "roll_back"])]
    pub(super) dry_run: bool,

    /// Mirror even if the target's parent directories admit users that the source's keep out.
    #[arg(long)]
    pub(super) ignore_parents: bool,

    /// Serve /metrics on this address [default: disabled].
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub(super) metrics_listen: Option<String>,

    /// Serve --metrics-listen on any address and to every account, although the cluster is not secured.
    #[arg(long, env = "DOLDAM_INSECURE", value_parser = BoolishValueParser::new())]
    pub(super) insecure: bool,

    /// Replace the target's own changes, after saving them in a snapshot. Also abandons an unfinished pass.
    #[arg(long, conflicts_with = "interval")]
    pub(super) overwrite: bool,

    /// Undo an unfinished pass on this target, without contacting its source.
    #[arg(long, value_name = "TARGET", value_parser = Location::parse)]
    #[arg(conflicts_with_all = ["source", "target", "source_credentials", "interval", "overwrite", "exclude"])]
    pub(super) roll_back: Option<Location>,
}

/// The sign is required, because the same option of `sync` takes a number of files.
fn parse_percent(text: &str) -> Result<u8, String> {
    let percent = text.strip_suffix('%').and_then(|number| number.parse().ok());
    percent.filter(|percent| *percent <= 100).ok_or_else(|| "expected 0% to 100%".to_owned())
}
