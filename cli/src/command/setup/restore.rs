//! `setup restore`: recovers a cluster whose namenodes have all lost their metadata.
//!
//! Nothing changes until no namenode runs and an intact backup is at hand. A run that is interrupted before the
//! namenode starts restores again. From then on clients can write, so [`PROGRESS`] makes the next run continue instead.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use doldam_namenode::backup::verify_with_key;
use doldam_namenode::member::{Presence, presence};
use doldam_proto::id::ClusterId;
use doldam_proto::wire::KeyringRecord;
use doldam_runtime::backups::Shelf;
use doldam_runtime::security::secret_file;
use doldam_runtime::tasks::with_causes;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tempfile::TempPath;
use tokio::time::sleep;

use super::assumption::Assumptions;
use super::installed::Installed;
use super::invitation::BackupId;
use super::machine::{self, Account, ROOT};
use super::plan::{
    CONFIG, NAMENODE_DIR, NAMENODE_PORT, Plan, Server, address, encrypting_settings, host_of,
    parse_host,
};
use super::{Hardware, admin, assumption, namenode, survey};
use crate::command::admin::backup::{backup_error, in_thread};
use crate::command::admin::restore::{CONFIRM_NEXT, create_directory, datanodes};
use crate::error::CommandError;
use crate::output::time::utc;
use crate::session::Session;

/// Holds a [`Progress`] from the moment that the namenode may start until the command has finished.
const PROGRESS: &str = "/etc/doldam/setup.restoring";
const DOWNLOAD: &str = "/var/lib/doldam-namenode.download";
/// Longer than a namenode that cannot start listens, each time that systemd restarts it.
const RECHECK_PAUSE: Duration = Duration::from_millis(700);

/// Restore the metadata after the loss of all namenodes, and start this machine's servers. Requires root.
///
/// Uses the newest backup on the datanodes, and refuses while a namenode with metadata is running or cannot be
/// reached. The namenode's former directory is moved aside; an intact one only with --number or --backup. Like `init`,
/// this writes HOST.join for each other namenode. End the recovery with `doldam admin confirm-restore`.
///
/// If /etc/doldam is lost, give the hosts and disks as for `init`. With --config, the settings of a saved config.toml
/// are kept.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam setup restore --cluster-key cluster.key
  doldam setup restore 10.0.0.1 10.0.0.2 10.0.0.3 --disk /disk1 --cluster-key cluster.key --config config.toml
  doldam setup restore --cluster-key cluster.key --backup metadata.backup")]
pub(crate) struct RestoreArgs {
    /// The IP address or host name of each namenode, including this machine [default: the configured ones].
    #[arg(value_name = "HOST", value_delimiter = ',', value_parser = parse_host)]
    hosts: Vec<String>,

    /// Use this saved copy of the cluster's `security/cluster.key`.
    #[arg(long, value_name = "FILE")]
    cluster_key: PathBuf,

    /// Confirm that no namenode runs or can start on this unreachable machine. Repeat the option for several.
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = parse_host)]
    lost: Vec<String>,

    #[command(flatten)]
    choice: Choice,

    #[command(flatten)]
    hardware: Hardware,
}

/// Which backup to restore.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args, Deserialize, Serialize)]
struct Choice {
    /// Also search this datanode, given as HOST[:PORT] or as a data directory. Repeat the option for several.
    #[arg(long, value_name = "DATANODE", value_delimiter = ',')]
    from: Vec<String>,

    /// Restore the datanodes' backup with this number, as listed by `doldam admin restore --list`.
    #[arg(long, value_name = "NUMBER")]
    number: Option<u64>,

    /// Restore this backup file instead of one from the datanodes.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "number"])]
    backup: Option<PathBuf>,
}

/// A restore whose namenode may have started.
#[derive(Debug, Deserialize, Serialize)]
struct Progress {
    choice: Choice,
    created_ms: u64,
}

/// An intact backup on this machine.
struct Backup {
    file: PathBuf,
    cluster: ClusterId,
    /// The addresses of the datanodes that have it.
    holders: Vec<String>,
    /// Whether it was given as a file, or every known datanode was searched.
    is_certain: bool,
    assumed_newest: Option<BackupId>,
    _download: Option<TempPath>,
}

/// Runs `setup restore`.
pub(super) async fn run(session: &mut Session, args: RestoreArgs) -> Result<(), CommandError> {
    let account = machine::account()?;
    let installed = Installed::read()?;
    let mut plan = plan(session, &args, installed.as_ref())?;
    let found = join_all(plan.namenodes.iter().map(|address| probe(session, address))).await;
    let own = plan.address(NAMENODE_PORT);
    let found: Vec<(String, Presence)> = plan.namenodes.iter().cloned().zip(found).collect();
    let earlier =
        machine::read(PROGRESS)?.and_then(|text| serde_json::from_str::<Progress>(&text).ok());
    let progress = match earlier.filter(|earlier| earlier.choice == args.choice) {
        Some(earlier) if found.contains(&(own, Presence::Running)) => {
            session.messages.note("continuing the interrupted restore");
            earlier
        }
        Some(_) => {
            return Err(CommandError::request(
                "this restore was interrupted, and clients may have used its namenode, which is not running",
                format!(
                    "run `systemctl start doldam-namenode`, and repeat this command; to restore again instead, \
                     delete {PROGRESS}"
                ),
            ));
        }
        None => {
            check_stopped(&found)?;
            check_lost(&found, &args.lost)?;
            let is_all_down =
                found.len() > 1 && found.iter().all(|(_, presence)| *presence == Presence::Absent);
            Box::pin(begin(session, account, args, &mut plan, installed, is_all_down)).await?
        }
    };
    machine::start(session, account, Server::Namenode, None).await?;
    let credentials = admin::log_in(session, &plan.namenodes, true).await?;
    admin::save(session, &credentials)?;
    check_unconfirmed(session).await?;
    // The backup may lack the gateway's key. It would pass for ready until its next renewal, and get no join token.
    machine::stop(Server::S3)?;
    super::start_other_servers(session, account).await?;
    super::report(session, &plan.host, plan.servers(), None)?;
    Box::pin(super::invite_namenodes(session, &plan.namenodes)).await?;
    fs::remove_file(PROGRESS).map_err(CommandError::local("delete", PROGRESS))?;
    let time = utc(progress.created_ms);
    session.messages.note(&format!("restored the metadata as of {time}; join any other namenodes"));
    session.messages.note(CONFIRM_NEXT);
    Ok(())
}

/// Fails if [`PROGRESS`] is left from a restore that the operator has completed by hand.
async fn check_unconfirmed(session: &Session) -> Result<(), CommandError> {
    if assumption::is_unconfirmed(session).await? {
        return Ok(());
    }
    fs::remove_file(PROGRESS).map_err(CommandError::local("delete", PROGRESS))?;
    Err(CommandError::request(
        "nothing was restored, because the namenode is running and its last restore was confirmed",
        "to restore a backup, run `systemctl stop doldam-namenode` on every machine, and repeat this command",
    ))
}

/// Sets up the machine if necessary, and gives it the restored metadata.
async fn begin(
    session: &Session,
    account: Account,
    args: RestoreArgs,
    plan: &mut Plan,
    installed: Option<Installed>,
    is_all_down: bool,
) -> Result<Progress, CommandError> {
    let directories = directories(installed.as_ref(), plan);
    let of_disks = match &installed {
        Some(installed) => installed.cluster(),
        None => survey::cluster_of_disks(&directories)?,
    };
    let backup = obtain(session, &args, plan, &directories, is_all_down).await?;
    check_unnamed_namenodes(session, plan, &backup, &args.lost).await?;
    let all_lost = args.choice.number.is_none() && args.choice.backup.is_none();
    if all_lost {
        let next_step = "start the namenodes, or follow \"Recovery after a lost quorum\" in \
                         docs/high-availability.md; to replace the metadata of every machine anyway, pass \
                         --number with a backup from `doldam admin restore --list`";
        namenode::check_lost(session, next_step.to_owned()).await?;
    }
    plan.joins = survey::planned_cluster(Some(backup.cluster), of_disks, None, &directories)?;
    let keys = secret_file::read_existing(&*session.seams.disk, &args.cluster_key);
    let keys = keys.map_err(|error| backup_error(error.into()))?;
    if installed.is_none() {
        machine::prepare(session, account, plan, args.hardware.allow_root_disk).await?;
    }
    let newest = Assumptions::read()?.newest.or(backup.assumed_newest);
    Assumptions { newest: newest.filter(|_| !backup.is_certain), all_lost }.record(session)?;
    replace_metadata(session, account, &backup, &keys, args.choice).await
}

/// Looks for the other namenodes of a group that still serves, of which the operator has named only some.
async fn check_unnamed_namenodes(
    session: &Session,
    plan: &Plan,
    backup: &Backup,
    lost: &[String],
) -> Result<(), CommandError> {
    let configured =
        if session.global.config.is_some() { &session.settings.namenodes[..] } else { &[] };
    let mut others: BTreeSet<String> =
        backup.holders.iter().map(|holder| address(&host_of(holder), NAMENODE_PORT)).collect();
    others.extend(configured.iter().cloned());
    others.retain(|other| !plan.namenodes.contains(other));
    let found = join_all(others.iter().map(|other| probe(session, other))).await;
    let found: Vec<_> = others.into_iter().zip(found).collect();
    check_stopped(&found)?;
    let (known, possible): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|(address, _)| configured.contains(address));
    check_lost(&known, lost)?;
    let hosts = addresses_with(&possible, Presence::Unreachable).map(host_of);
    for host in hosts.filter(|host| !lost.contains(host)) {
        session.messages.warn(&format!(
            "cannot reach {host}, which had a datanode; if it had a namenode too, make sure that this cannot start"
        ));
    }
    Ok(())
}

pub(super) fn directories(installed: Option<&Installed>, plan: &Plan) -> Vec<String> {
    installed.map_or_else(|| plan.data_directories(), |installed| installed.directories.clone())
}

/// Returns the plan for this machine, without its cluster.
fn plan(
    session: &Session,
    args: &RestoreArgs,
    installed: Option<&Installed>,
) -> Result<Plan, CommandError> {
    let Hardware { disks, rack, allow_root_disk } = &args.hardware;
    let Some(installed) = installed else {
        if args.hosts.is_empty() || disks.is_empty() {
            return Err(CommandError::request(
                "this machine is not set up, so its namenodes and disks are unknown",
                "give the hosts, and each --disk, as for `doldam setup init`",
            ));
        }
        machine::check_disks(disks, *allow_root_disk)?;
        let mut plan = Plan::first(&args.hosts, disks.clone(), rack.clone())?;
        let own = args.hosts.iter().find(|host| TcpListener::bind(address(host, 0)).is_ok());
        plan.host.clone_from(own.ok_or_else(|| not_a_namenode(&plan.namenodes))?);
        let is_configured = session.global.config.is_some();
        plan.shared = if is_configured {
            super::read_shared_settings(session)?
        } else {
            encrypting_settings()
        };
        return Ok(plan);
    };
    let plan = Plan {
        host: installed.host.clone(),
        namenodes: installed.namenodes.clone(),
        joins: None,
        disks: disks.clone(),
        rack: rack.clone(),
        shared: toml::Table::new(),
    };
    let hosts: Vec<String> = plan.namenodes.iter().map(|address| host_of(address)).collect();
    if !args.hosts.is_empty() && args.hosts != hosts {
        let what = format!("this machine is already set up with the namenodes {}", hosts.join(" "));
        return Err(CommandError::request(what, "omit the hosts"));
    }
    if !plan.servers().contains(&Server::Namenode) {
        return Err(not_a_namenode(&plan.namenodes));
    }
    installed.check(&plan)?;
    if let Some(config) = session.global.config.as_ref().filter(|config| *config != CONFIG) {
        session.messages.warn(&format!(
            "this machine keeps {CONFIG}, and ignores the settings in {}",
            config.display()
        ));
    }
    Ok(plan)
}

fn not_a_namenode(namenodes: &[String]) -> CommandError {
    let what = format!("this machine is none of the namenodes {}", namenodes.join(", "));
    CommandError::request(what, "run this command on one of them")
}

async fn probe(session: &Session, address: &str) -> Presence {
    let first = presence(&*session.seams.net, address).await;
    if first != Presence::Running {
        return first;
    }
    sleep(RECHECK_PAUSE).await;
    presence(&*session.seams.net, address).await
}

fn addresses_with(found: &[(String, Presence)], wanted: Presence) -> impl Iterator<Item = &str> {
    let matching = found.iter().filter(move |(_, presence)| *presence == wanted);
    matching.map(|(address, _)| address.as_str())
}

/// Refuses to replace metadata that a namenode still serves.
fn check_stopped(found: &[(String, Presence)]) -> Result<(), CommandError> {
    let running = addresses_with(found, Presence::Running).collect::<Vec<_>>().join(", ");
    if running.is_empty() {
        return Ok(());
    }
    Err(CommandError::request(
        format!("a namenode is running at {running}, and may have newer metadata than any backup"),
        "if its metadata is intact, keep it, and follow \"One lost namenode\" in docs/backup.md, or \"Recovery \
         after a lost quorum\" in docs/high-availability.md; to restore a backup anyway, \
         run `systemctl stop doldam-namenode` on every machine first",
    ))
}

/// Refuses while a namenode could serve beyond a network partition, unless the operator knows that it is `lost`.
fn check_lost(found: &[(String, Presence)], lost: &[String]) -> Result<(), CommandError> {
    let hosts = addresses_with(found, Presence::Unreachable).map(host_of);
    let unknown = hosts.filter(|host| !lost.contains(host)).collect::<Vec<_>>().join(",");
    if unknown.is_empty() {
        return Ok(());
    }
    Err(CommandError::request(
        format!("cannot reach {unknown}, where a namenode may still be running"),
        format!("make sure that none runs or can start there, and pass --lost {unknown}"),
    ))
}

/// Finds and verifies the chosen backup. `is_all_down` means that each machine of a group is up, without a namenode.
async fn obtain(
    session: &Session,
    args: &RestoreArgs,
    plan: &Plan,
    directories: &[String],
    is_all_down: bool,
) -> Result<Backup, CommandError> {
    let Choice { from, number, backup } = &args.choice;
    let keys =
        datanodes::Keys { cluster_key: Some(args.cluster_key.clone()), ..Default::default() };
    if let Some(file) = backup {
        let download = match datanodes::encrypted_directory_of(session, file) {
            Some(from) => {
                Some(datanodes::decrypt(session, &from, file, &keys, Path::new(DOWNLOAD)).await?)
            }
            None => None,
        };
        let file = download.as_deref().unwrap_or(file).to_owned();
        let disk = session.seams.disk.clone();
        let (path, key) = (file.clone(), args.cluster_key.clone());
        let info = in_thread(move || verify_with_key(&*disk, &path, &key)).await;
        let cluster = info.map_err(backup_error)?.cluster;
        return Ok(Backup {
            file,
            cluster,
            holders: Vec::new(),
            is_certain: true,
            assumed_newest: None,
            _download: download,
        });
    }
    let has_records =
        |dir: &&String| shelf(session, dir).list().is_ok_and(|listed| !listed.is_empty());
    let mut sources: Vec<String> = directories.iter().filter(has_records).cloned().collect();
    if sources.is_empty() {
        let hosts = plan.namenodes.iter().map(|address| host_of(address));
        sources.extend(hosts.map(|host| address(&host, datanodes::DATANODE_PORT)));
    }
    sources.extend(from.iter().cloned());
    let catalog = datanodes::search(session, &sources, &keys).await?;
    let newest = catalog.backups().next().map(|newest| newest.descriptor().number);
    let is_assumed = is_all_down && number.is_none() && !catalog.failures().is_empty();
    let chosen = datanodes::choose(&catalog, if is_assumed { newest } else { *number })?;
    let download = datanodes::fetch(session, &catalog, chosen, Path::new(DOWNLOAD)).await?;
    let descriptor = chosen.descriptor();
    let cluster =
        ClusterId::from_slice(&descriptor.cluster_id).expect("the catalog has checked the id");
    let id = BackupId { number: descriptor.number, history: descriptor.history };
    Ok(Backup {
        file: download.to_path_buf(),
        cluster,
        holders: descriptor.holders.iter().map(|holder| holder.address.clone()).collect(),
        is_certain: catalog.failures().is_empty(),
        assumed_newest: is_assumed.then_some(id),
        _download: Some(download),
    })
}

/// Replaces the namenode's directory. The `keys` are in memory, because their file may be in the former directory.
async fn replace_metadata(
    session: &Session,
    account: Account,
    backup: &Backup,
    keys: &KeyringRecord,
    choice: Choice,
) -> Result<Progress, CommandError> {
    namenode::set_aside(session)?;
    // The directory is root's until it is complete.
    machine::create_directory(session, NAMENODE_DIR, ROOT, 0o700)?;
    let key_file = Path::new(NAMENODE_DIR).join(secret_file::DIRECTORY).join("cluster.key");
    let written = secret_file::write(&*session.seams.disk, &key_file, keys);
    written.map_err(|error| CommandError::request(with_causes(&error), "check that disk"))?;
    let restored =
        create_directory(session, backup.file.clone(), NAMENODE_DIR.into(), Some(key_file)).await?;
    let progress = Progress { choice, created_ms: restored.info.created_ms };
    let text = serde_json::to_string(&progress);
    let text = text.map_err(|cause| CommandError::local("write", PROGRESS)(cause.into()))?;
    machine::write(session, PROGRESS, &text, ROOT, 0o600)?;
    machine::claim_directory(session, NAMENODE_DIR, account)?;
    Ok(progress)
}

pub(super) fn shelf(session: &Session, directory: &str) -> Shelf {
    Shelf::new(session.seams.disk.clone(), Path::new(directory))
}
