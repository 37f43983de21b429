//! `admin disk`: lists, adds and drains the data directories of running datanodes.

use std::fmt;

use doldam_client::{Client, ClusterStatus, DiskEncryption, DiskReport, DiskState};
use serde::Serialize;

use super::blockers;
use super::leaving::{POLL_INTERVAL, PROGRESS_INTERVAL, WaitArgs, status};
use crate::args::local_path;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::{counted, grouped, human_bytes};
use crate::output::table::table;
use crate::session::Session;

/// List, add and drain the data directories of running datanodes.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum DiskCommand {
    /// List the data directories of all datanodes.
    #[command(visible_alias = "list", after_help = "Examples:\n  doldam admin disk ls")]
    Ls,
    /// Add a data directory to a datanode, or return a draining one to service.
    ///
    /// First run `doldam datanode --prepare-dir DIR` on the datanode's machine. The directory stays in use after a
    /// restart, but add it to the datanode's settings too. Requires a superuser.
    #[command(after_help = "Examples:\n  doldam admin disk add 10.0.0.11:8030 /disk3")]
    Add(DiskArgs),
    /// Move all replicas from a data directory to the datanode's other ones.
    ///
    /// Every file stays readable, even with one replica. Draining continues after a restart. Remove the disk only when
    /// it is reported as drained. Requires a superuser.
    #[command(after_help = "Examples:\n  doldam admin disk drain --wait 10.0.0.11:8030 /disk2")]
    #[command(mut_arg("wait", |wait| wait.help("Wait until the disk can be removed")))]
    Drain {
        #[command(flatten)]
        disk: DiskArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
}

/// One data directory.
#[derive(Debug, clap::Args)]
pub(crate) struct DiskArgs {
    /// Datanode by ID, name or HOST:PORT, or by host if it runs only one.
    #[arg(value_name = "NODE")]
    node: String,

    /// Path of the data directory on the datanode's machine.
    #[arg(value_name = "DIRECTORY")]
    path: String,
}

/// A data directory. `--json` prints the fields of [`DiskReport`].
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct DiskRecord(DiskReport);

impl fmt::Display for DiskRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} on {}: {}", self.0.path, self.0.address, state(&self.0))
    }
}

fn state(disk: &DiskReport) -> String {
    let state = match disk.state {
        DiskState::Draining => format!(
            "draining, {} ({}) left",
            counted(disk.replicas, "replica", "replicas"),
            human_bytes(disk.used)
        ),
        DiskState::Drained => "drained, may be removed".to_owned(),
        DiskState::Failed => "FAILED".to_owned(),
        DiskState::Removed => "no longer in the datanode's settings".to_owned(),
        _ if disk.encryption == DiskEncryption::Excluded => "takes no new replicas".to_owned(),
        _ => "in service".to_owned(),
    };
    disk.problem.iter().fold(state, |state, why| format!("{state}: {why}"))
}

/// Runs `admin disk`.
///
/// # Errors
/// Fails if the cluster is unreachable, the datanode refuses the change, or the wait ends early.
pub(crate) async fn run(session: &mut Session, command: DiskCommand) -> CommandResult {
    let client = session.connect().await?;
    let disk = match command {
        DiskCommand::Ls => {
            let status = status(session, &client).await?;
            return list(session, status);
        }
        DiskCommand::Add(DiskArgs { path, .. }) if local_path::is_ambiguous(path.as_ref()) => {
            return Err(CommandError::request(
                format!("cannot expand {path} for another machine"),
                "give the plain, absolute path",
            ));
        }
        DiskCommand::Add(DiskArgs { node, path }) => client
            .add_disk(&node, &path)
            .await
            .map_err(CommandError::cluster("add the data directory", path))?,
        DiskCommand::Drain { disk: DiskArgs { node, path }, wait } => {
            let disk = client
                .drain_disk(&node, &path)
                .await
                .map_err(CommandError::cluster("drain", path))?;
            if wait.wait {
                wait_for(session, &client, DiskRecord(disk), &wait).await?
            } else {
                disk
            }
        }
    };
    session.output.record(&DiskRecord(disk))?;
    Ok(ExitCode::Done)
}

fn list(session: &mut Session, status: ClusterStatus) -> CommandResult {
    if session.output.is_json() {
        status.disks.into_iter().try_for_each(|disk| session.output.record(&DiskRecord(disk)))?;
        return Ok(ExitCode::Done);
    }
    let rows = status.disks.iter().map(|disk| {
        let [capacity, used, available] =
            [disk.capacity, disk.used, disk.available].map(human_bytes);
        [
            disk.node.to_string(),
            status.name_of(disk.node).unwrap_or(&disk.address).to_owned(),
            disk.path.clone(),
            capacity,
            used,
            available,
            grouped(disk.replicas),
            match disk.encryption {
                DiskEncryption::Encrypted => "encrypted",
                DiskEncryption::Locked => "locked",
                DiskEncryption::Unknown => "-",
                _ => "plain",
            }
            .to_owned(),
            state(disk),
        ]
    });
    let header = [
        "id",
        "datanode",
        "directory",
        "capacity",
        "used",
        "available",
        "replicas",
        "encryption",
        "state",
    ];
    session.output.text(&table(header, rows.collect(), &[0, 3, 4, 5, 6]))?;
    for file in status.blocking_files.iter().filter(|file| file.directory.is_some()) {
        session.output.text(&format!(
            "datanode {} waits for {}",
            file.node,
            blockers::describe(file)
        ))?;
    }
    Ok(ExitCode::Done)
}

async fn wait_for(
    session: &Session,
    client: &Client,
    mut disk: DiskRecord,
    wait: &WaitArgs,
) -> Result<DiskReport, CommandError> {
    let (deadline, mut told_at) = (wait.wait_max.map(|max| session.now() + max), session.now());
    while disk.0.state == DiskState::Draining {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = status(session, client).await?;
        // A new leader knows no directories until the datanode has connected to it.
        if let Some(found) =
            status.disks.iter().find(|it| (it.node, &it.path) == (disk.0.node, &disk.0.path))
        {
            disk.0 = found.clone();
        }
        let what = format!("{disk}{}", blockers::suffix(&status, disk.0.node, Some(&disk.0.path)));
        if disk.0.state == DiskState::Draining
            && deadline.is_some_and(|deadline| session.now() >= deadline)
        {
            let next_step =
                "draining continues in the background; `doldam admin disk ls` shows it".to_owned();
            return Err(CommandError::Unmet { what, next_step });
        }
        if session.now().saturating_sub(told_at) >= PROGRESS_INTERVAL {
            told_at = session.now();
            session.messages.note(&what);
        }
    }
    if disk.0.state != DiskState::Drained {
        let next_step =
            "keep the disk until `doldam fsck` reports no missing blocks without it".to_owned();
        return Err(CommandError::Unmet {
            what: format!("draining ended early: {disk}"),
            next_step,
        });
    }
    Ok(disk.0)
}
