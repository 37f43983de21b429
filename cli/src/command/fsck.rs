//! `fsck`: reports the health of files, based on the replicas that the namenode knows about.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::pin;
use std::slice;

use doldam_client::{BlockHealth, Client, FsPath, FsckBlock, FsckFile};
use futures::{Stream, StreamExt, TryStreamExt, future, stream};
use serde::Serialize;

use crate::args::parse_remote;
use crate::command::ec::stripes::StripeLines;
use crate::command::stat::BlockLine;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::failover::Failovers;
use crate::output::size::counted;
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::tree::expansion::expand;
use crate::tree::sources::Outcomes;

const MISREPLICATED: &str = "mis-replicated";
const DEGRADED: &str = "degraded";

/// Check files for missing, corrupt, under-replicated and mis-replicated blocks.
///
/// Reports the namenode's view and reads no file data. Lists each file that has a problem, and exits with 1 if there is
/// one.
///
/// A block is missing if no live datanode has a good replica, and corrupt if a replica is bad but good ones remain. It
/// is under-replicated if it has too few confirmed replicas on live datanodes. It is mis-replicated if all replicas are
/// on one host or in one rack although another is available. An erasure-coded file is degraded if a block of one of its
/// stripes must be rebuilt; it is still readable. It is mis-replicated if a stripe has too many blocks on one datanode,
/// host or rack.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam fsck
  doldam fsck /projects --all
  doldam fsck '/logs/2026-*'
  doldam fsck --json | jq -r 'select(.health == \"missing\").path'")]
pub(crate) struct FsckArgs {
    /// File, directory or pattern in the cluster.
    #[arg(default_value = "/", value_name = "PATH", value_parser = parse_remote)]
    pub(crate) path: String,

    /// Also list healthy files, with all their blocks.
    #[arg(long, short = 'a', aliases = ["files", "blocks", "locations", "racks", "replicaDetails"])]
    #[arg(overrides_with = "all")]
    all: bool,

    /// Also check the files in the snapshots of PATH and its subdirectories.
    #[arg(long, alias = "includeSnapshots")]
    include_snapshots: bool,

    /// Accepted for compatibility: open files are always checked, and damaged files are always listed.
    #[arg(long = "openforwrite", aliases = ["list-corruptfileblocks", "showprogress", "maintenance"])]
    #[arg(hide = true, action = clap::ArgAction::Count)]
    _implied: u8,
}

/// The result of checking one file. `--json` prints the fields of [`FsckFile`].
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct FileRecord(FsckFile);

impl fmt::Display for FileRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FsckFile { path, replication, health, block_count, blocks, .. } = &self.0;
        let blocks_word = counted(u64::from(*block_count), "block", "blocks");
        let is_only_misplaced = *health == BlockHealth::Healthy && self.0.misreplicated > 0;
        let verdict = match *health {
            _ if is_only_misplaced => MISREPLICATED,
            _ if is_degraded(&self.0) => DEGRADED,
            health => word(health),
        };
        let erasure = self.0.erasure.as_ref();
        let coded = erasure
            .filter(|it| it.stripe_count > 0)
            .map(|it| format!(", {}", counted(it.stripe_count.into(), "stripe", "stripes")));
        let coded = coded.unwrap_or_default();
        write!(formatter, "{path}: {verdict} ({blocks_word}{coded}, replication {replication})")?;
        let mut protected = BTreeSet::new();
        for stripe in erasure.into_iter().flat_map(|it| &it.stripes) {
            write!(formatter, "\n  {}", StripeLines(stripe))?;
            let ids =
                stripe.members.iter().map(|member| member.id).chain(stripe.split_blocks.clone());
            protected.extend(ids.filter(|id| stripe.protects(*id)));
        }
        let misplaced = self.0.misreplicated_blocks.iter();
        let domains: BTreeMap<_, _> = misplaced.map(|it| (it.id, &it.shared_domain)).collect();
        for block in blocks {
            let finding = match block.health {
                // The lines of its stripe show it.
                BlockHealth::Healthy | BlockHealth::UnderReplicated
                    if protected.contains(&block.id) =>
                {
                    continue;
                }
                BlockHealth::Healthy => String::new(),
                health if protected.contains(&block.id) => format!("{}; ", word(health)),
                health => {
                    let live = format!("{} of {replication} live", block.live);
                    format!("{}, {live}{}; ", word(health), unconfirmed(block))
                }
            };
            let placement = domains.get(&block.id);
            let placement =
                placement.map_or_else(String::new, |at| format!("all replicas on {at}; "));
            write!(formatter, "\n  {finding}{placement}{}", BlockLine(block))?;
        }
        for denial in &self.0.denials {
            write!(formatter, "\n  replicas may be intact but inaccessible on {denial}")?;
        }
        Ok(())
    }
}

/// Whether the file's worst problem is a stripe that must be rebuilt.
fn is_degraded(file: &FsckFile) -> bool {
    file.health == BlockHealth::UnderReplicated
        && file.erasure.as_ref().is_some_and(|erasure| erasure.degraded_stripes > 0)
}

/// Formats the number of live replicas that are not confirmed yet, or returns an empty string if there are none.
fn unconfirmed(block: &FsckBlock) -> String {
    match block.unconfirmed {
        0 => String::new(),
        count => format!(", {count} not confirmed yet"),
    }
}

/// The number of files in each state of health.
#[derive(Debug, Default, PartialEq, Eq)]
struct Findings {
    healthy: u64,
    under_replicated: u64,
    degraded: u64,
    corrupt: u64,
    missing: u64,
    /// Files whose only problem is the placement of their replicas.
    misreplicated: u64,
}

impl Findings {
    fn add(&mut self, health: BlockHealth, is_misreplicated: bool) {
        match health {
            BlockHealth::Healthy if is_misreplicated => self.misreplicated += 1,
            BlockHealth::Healthy => self.healthy += 1,
            BlockHealth::UnderReplicated => self.under_replicated += 1,
            BlockHealth::Corrupt => self.corrupt += 1,
            BlockHealth::Missing => self.missing += 1,
        }
    }

    fn count(&self) -> u64 {
        self.under_replicated + self.degraded + self.corrupt + self.missing + self.misreplicated
    }

    fn any(&self) -> bool {
        self.count() > 0
    }

    fn in_words(&self, path: &str) -> String {
        if !self.any() {
            return format!("{path} is healthy: every block is fully replicated");
        }
        let kinds = [
            (self.missing, "missing"),
            (self.corrupt, "corrupt"),
            (self.degraded, DEGRADED),
            (self.under_replicated, "under-replicated"),
            (self.misreplicated, MISREPLICATED),
        ];
        let found = kinds.iter().filter(|(count, _)| *count > 0);
        let found: Vec<String> = found.map(|(count, word)| format!("{count} {word}")).collect();
        let files = counted(self.count(), "file", "files");
        format!("{path}: problems in {files}: {}", found.join(", "))
    }
}

/// Runs `fsck`.
///
/// # Errors
/// Fails if the path does not exist, the cluster does not respond, or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: FsckArgs) -> CommandResult {
    let path = remote_path(&args.path)?;
    let client = session.connect().await?;
    let (mut outcomes, mut findings) = (Outcomes::default(), Findings::default());
    let mut failovers = Failovers::detect(&client).await;
    failovers.wait_for_datanodes(session, &client).await;
    let found = expand(&client, "check", slice::from_ref(&args.path)).map_ok(|entry| {
        let snapshots =
            args.include_snapshots.then(|| snapshots_below(&client, entry.path.clone()));
        stream::iter([Ok(entry.path)]).chain(stream::iter(snapshots).flatten())
    });
    let mut found = Box::pin(found.try_flatten());
    while let Some(root) = outcomes.next(session, &mut found).await {
        let mut last = None;
        let checked = loop {
            match check(session, &client, &root, args.all, &mut findings, &mut last).await {
                Err(error) if failovers.should_restart(&error) => {
                    failovers.wait_for_datanodes(session, &client).await;
                }
                checked => break checked,
            }
        };
        if checked.as_ref().is_err_and(CommandError::is_closed_pipe) {
            return Ok(ExitCode::AnswerIsNo);
        }
        outcomes.take(session, checked)?;
    }
    if outcomes.tally().failed() > 0 {
        // Print no verdict, because some files could not be checked.
        return Ok(outcomes.exit_code());
    }
    if !session.output.is_json() && !session.global.quiet {
        session.output.ignore_closed_pipe();
        session.output.text(&findings.in_words(path.as_str()))?;
        // The note is optional, so errors are ignored.
        if !args.include_snapshots
            && matches!(pin!(snapshots_below(&client, path)).next().await, Some(Ok(_)))
        {
            session.messages.note("snapshots were not checked; add --include-snapshots");
        }
    }
    Ok(if findings.any() { ExitCode::AnswerIsNo } else { ExitCode::Done })
}

/// Returns the path of each snapshot of `root` and of the directories below it.
fn snapshots_below(
    client: &Client,
    root: FsPath,
) -> impl Stream<Item = Result<FsPath, CommandError>> {
    let directories = client.managed_directories().try_filter(move |it| {
        future::ready(
            it.snapshots > 0 && FsPath::parse(&it.path).is_ok_and(|path| path.starts_with(&root)),
        )
    });
    let snapshots = directories.map_ok(move |directory| {
        let list = format!("{}/.snapshot", directory.path.trim_end_matches('/'));
        client.list(&list).map_ok(move |snapshot| format!("{list}/{}", snapshot.path))
    });
    snapshots
        .try_flatten()
        .map(|path| remote_path(&path.map_err(CommandError::cluster("list", "the snapshots"))?))
}

/// Checks the files under `path`, skipping those up to `last`, which an interrupted attempt has already reported.
/// Updates `last` after each file. If standard output is closed, checking continues until the first problem is found.
async fn check(
    session: &mut Session,
    client: &Client,
    path: &FsPath,
    all: bool,
    findings: &mut Findings,
    last: &mut Option<String>,
) -> Result<(), CommandError> {
    let reported = last.clone();
    let mut files = client.fsck_with_placement(path, !all);
    while let Some(file) = files.next().await {
        let file = file.map_err(CommandError::cluster("check", path))?;
        if reported.as_ref().is_some_and(|reported| !comes_after(&file.path, reported)) {
            continue;
        }
        *last = Some(file.path.clone());
        let (health, is_misreplicated) = (file.health, file.misreplicated > 0);
        if is_degraded(&file) {
            findings.degraded += 1;
        } else {
            findings.add(health, is_misreplicated);
        }
        if all || health != BlockHealth::Healthy || is_misreplicated {
            match session.output.record(&FileRecord(file)) {
                // Standard output is closed, but the exit code still matters. It is not known until the first problem
                // is found, so keep checking.
                Err(error) if error.is_closed_pipe() && !findings.any() => {}
                told => told?,
            }
        }
    }
    Ok(())
}

/// Whether the namenode, which walks depth first in name order, visits `path` after `other`.
fn comes_after(path: &str, other: &str) -> bool {
    path.split('/').gt(other.split('/'))
}

/// Returns the label for a block's health.
pub(crate) fn word(health: BlockHealth) -> &'static str {
    match health {
        BlockHealth::Healthy => "healthy",
        BlockHealth::UnderReplicated => "under-replicated",
        BlockHealth::Corrupt => "corrupt",
        BlockHealth::Missing => "missing",
    }
}

#[cfg(test)]
mod tests {
    use doldam_proto::wire;

    use super::*;

    /// Returns the printed text for a file with a replication factor of 3 and this one block.
    fn printed(block: wire::FsckBlock) -> String {
        let file = wire::FsckFile {
            path: "/a".to_owned(),
            replication: 3,
            health: block.health,
            block_count: 1,
            misreplicated: u32::from(!block.shared_domain.is_empty()),
            blocks: vec![block],
            ..Default::default()
        };
        FileRecord(file.try_into().unwrap()).to_string()
    }

    #[test]
    fn a_restarted_check_resumes_in_the_order_of_the_walk() {
        let walk = ["/a/b", "/a/c/d", "/a.txt", "/b"];
        for (index, path) in walk.iter().enumerate() {
            for (other_index, other) in walk.iter().enumerate() {
                assert_eq!(comes_after(path, other), index > other_index, "{path} {other}");
            }
        }
    }

    #[test]
    fn unconfirmed_replicas_are_reported() {
        let health = wire::BlockHealth::UnderReplicated as i32;
        let told =
            printed(wire::FsckBlock { health, live: 3, unconfirmed: 1, ..Default::default() });
        assert!(told.contains("under-replicated, 3 of 3 live, 1 not confirmed yet; "), "{told}");
    }

    #[test]
    fn a_misreplicated_block_is_printed_with_its_host() {
        let (health, shared_domain) = (wire::BlockHealth::Healthy as i32, "host h1".to_owned());
        let told = printed(wire::FsckBlock { health, shared_domain, ..Default::default() });
        assert!(told.starts_with("/a: mis-replicated (1 block"), "{told}");
        assert!(told.contains("\n  all replicas on host h1; block 0"), "{told}");
    }

    #[test]
    fn only_what_is_not_healthy_is_a_finding() {
        let mut findings = Findings::default();
        findings.add(BlockHealth::Healthy, false);
        assert!(!findings.any());
        assert_eq!(findings.in_words("/"), "/ is healthy: every block is fully replicated");
        findings.add(BlockHealth::UnderReplicated, true);
        findings.add(BlockHealth::Missing, false);
        findings.add(BlockHealth::Healthy, true);
        assert_eq!(
            findings.in_words("/a"),
            "/a: problems in 3 files: 1 missing, 1 under-replicated, 1 mis-replicated"
        );
    }
}
