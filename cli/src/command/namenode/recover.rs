//! `namenode recover`: turns a surviving member into a lone namenode.

use std::fmt;
use std::io;
use std::path::PathBuf;

use doldam_namenode::StartError;
use doldam_namenode::directory::identity::IdentityError;
use doldam_namenode::member::recover;
use doldam_runtime::tasks::with_causes;
use serde::Serialize;

use crate::command::admin::backup::in_thread;
use crate::command::admin::restore::CONFIRM_NEXT;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::server::io_kind;
use crate::session::Session;

/// Turn a stopped member into a lone namenode after its group has permanently lost its quorum.
///
/// Use this only if a majority of the members cannot be started again. Changes that the cluster acknowledged but this
/// member had not received are lost. The recovery cannot be undone, so copy the directory first.
///
/// Stop all surviving members, and recover only the most advanced one: `doldam admin verify DIR` prints the last term
/// and log index of each. Choose the highest term, then the highest index. Run this as the namenode's user, then start
/// the namenode on DIR. Empty the directories of the other members before they rejoin with --join.
///
/// The command also lets a lone namenode start again that has stopped because a group superseded it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam namenode recover --dir /srv/doldam/namenode")]
pub(crate) struct RecoverArgs {
    /// Recover the member that uses this directory.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

/// A member's directory that now belongs to a lone namenode.
#[derive(Debug, Serialize)]
struct RecoveredRecord {
    /// Path of the directory.
    dir: String,
    /// The id of the cluster, which is unchanged.
    cluster_id: String,
    /// The last journal record in the recovered metadata.
    journal_index: u64,
    /// Number of applied log entries that this member did not know to be committed.
    uncommitted: u64,
    /// `HOST:PORT` of the other members of the former group.
    former_members: Vec<String>,
}

impl fmt::Display for RecoveredRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { dir, cluster_id, journal_index, .. } = self;
        write!(
            formatter,
            "recovered cluster {cluster_id} at journal index {journal_index} as a lone namenode; start it on {dir}\n\
             {CONFIRM_NEXT}"
        )
    }
}

/// Runs `namenode recover`.
///
/// # Errors
/// Fails if the directory is in use, is damaged, or does not belong to a member of a group.
pub(crate) async fn run(session: &mut Session, args: RecoverArgs) -> CommandResult {
    let RecoverArgs { dir } = args;
    dir.metadata().map_err(CommandError::local("read", &dir))?;
    let (disk, target) = (session.seams.disk.clone(), dir.clone());
    let recovered = in_thread(move || recover(&disk, &target)).await;
    let recovered = recovered.map_err(|error| {
        let what = format!("cannot recover {}: {}", dir.display(), with_causes(&error));
        CommandError::request(what, next_step(&error))
    })?;
    session.messages.warn(
        "acknowledged changes that this member had not received are missing; check the most recent files",
    );
    if !recovered.former_members.is_empty() {
        session.messages.warn(&format!(
            "do not start the other former members until you have emptied their directories, and then only with \
             --join (other members: {})",
            recovered.former_members.join(", ")
        ));
    }
    session.output.ignore_closed_pipe();
    session.output.record(&RecoveredRecord {
        dir: dir.display().to_string(),
        cluster_id: recovered.cluster.to_string(),
        journal_index: recovered.index.0,
        uncommitted: recovered.uncommitted,
        former_members: recovered.former_members,
    })?;
    Ok(ExitCode::Done)
}

fn next_step(error: &StartError) -> &'static str {
    match error {
        StartError::InUse { .. } => "stop the namenode first",
        StartError::NotAMember { .. } => "check the path, or start the namenode on it as usual",
        StartError::Identity { source: IdentityError::Missing, .. } => {
            "specify the directory of a member"
        }
        StartError::Identity { source: IdentityError::UnknownFormat { .. }, .. } => {
            "use a newer release"
        }
        _ => match io_kind(error) {
            Some(io::ErrorKind::PermissionDenied) => "run this as the namenode's user",
            Some(io::ErrorKind::StorageFull) => "free some space on its disk, and run this again",
            _ => {
                "recover another surviving member, or restore a backup with `doldam admin restore`"
            }
        },
    }
}
