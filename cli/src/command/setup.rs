//! `setup`: configures and starts the servers of a secured cluster under systemd, one machine at a time.
//!
//! A [`Plan`] describes a machine and decides whether it may be changed. [`machine`] carries it out. An [`Invitation`]
//! brings the cluster's addresses and join tokens to a further machine. A machine may also return to its cluster:
//! [`survey`] finds out whose data it has, and [`restore`] replaces the metadata that all namenodes have lost.

mod admin;
pub(crate) mod assumption;
mod installed;
mod invitation;
mod machine;
mod namenode;
mod plan;
mod restore;
mod survey;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use doldam_client::security::JoinToken;
use doldam_proto::permissions::Permissions;
use doldam_runtime::config::{find_config, load_toml};
use doldam_runtime::disk::write_private_file;
use doldam_runtime::tasks::with_causes;
use serde::Serialize;

use self::assumption::Assumptions;
use self::installed::Installed;
use self::invitation::Invitation;
use self::machine::Account;
pub(crate) use self::plan::NAMENODE_DIR;
use self::plan::{
    CONFIG, CREDENTIALS, Plan, Server, encrypting_settings, host_of, parse_disk, parse_host,
    shared_settings,
};
use super::admin::security::{encryption, explain};
use crate::config::NAMENODE_DEFAULT;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;

const TOKEN_LIFETIME: Duration = Duration::from_hours(1);

/// Set up a secured cluster under systemd.
///
/// Run `init` on the first machine, and `join` on each other one. `invite` admits further machines, and `restore`
/// recovers from the loss of all namenodes. All are safe to repeat, and delete no data or settings. See
/// docs/production.md and docs/backup.md.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum SetupCommand {
    /// Create a secured cluster, and start its first namenode, datanode and S3 gateway here. Requires root.
    ///
    /// Also writes the secret file HOST.join, as `invite` does, for each namenode that has yet to join.
    #[command(mut_arg("disks", |disks| disks.required(true)))]
    #[command(after_help = "\
Examples:
  doldam setup init 10.0.0.1 10.0.0.2 10.0.0.3 --disk /disk1 --disk /disk2")]
    Init {
        /// The IP address or host name of each namenode, starting with this machine: one, three or five.
        #[arg(value_name = "HOST", required = true, value_delimiter = ',', value_parser = parse_host)]
        hosts: Vec<String>,
        /// Do not encrypt the data directories of any machine.
        #[arg(long)]
        no_encryption: bool,
        #[command(flatten)]
        hardware: Hardware,
    },
    /// Write the secret file HOST.join, which admits one machine within an hour. Requires a superuser.
    ///
    /// The machine gets a datanode and an S3 gateway. It also gets a namenode if it is among the configured namenodes.
    #[command(after_help = "Examples:\n  doldam setup invite 10.0.0.4 10.0.0.5")]
    Invite {
        /// The IP address or host name of each new machine.
        #[arg(value_name = "HOST", required = true, value_delimiter = ',', value_parser = parse_host)]
        hosts: Vec<String>,
    },
    /// Start this machine's servers in an existing cluster. Requires root.
    ///
    /// Disks that have this cluster's replicas are used as they are. A machine that is already set up needs no options.
    /// If its namenode is no longer a member, that namenode's directory is moved aside, and it joins again.
    #[command(after_help = "\
Examples:
  doldam setup join 10.0.0.2.join --disk /disk1 --disk /disk2 --rack /r2
  ssh 10.0.0.2 doldam setup join - < 10.0.0.2.join     rejoin a machine that is set up")]
    Join {
        /// The file that `doldam setup init`, `invite` or `restore` wrote for this machine, or `-` for standard input.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        hardware: Hardware,
    },
    Restore(restore::RestoreArgs),
}

/// The disks and the place of this machine.
#[derive(Debug, clap::Args)]
pub(crate) struct Hardware {
    /// Store replicas in the directory `doldam` of this mounted disk. Repeat the option for each disk.
    #[arg(long = "disk", value_name = "MOUNT", value_delimiter = ',')]
    #[arg(value_parser = parse_disk)]
    disks: Vec<String>,

    /// Accept a --disk on the root file system, which usually means that it is not mounted.
    #[arg(long)]
    allow_root_disk: bool,

    /// Set this machine's rack, such as /r1.
    #[arg(long, value_name = "RACK", value_parser = doldam_proto::node::normal_rack)]
    rack: Option<String>,
}

/// A machine that was set up or invited.
#[derive(Debug, Serialize)]
struct MachineRecord {
    /// Its IP address or host name.
    host: String,
    /// Its servers: `namenode`, `datanode` and `s3`.
    servers: Vec<String>,
    /// The file for `setup join`; present only for an invited machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<String>,
}

impl fmt::Display for MachineRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, servers, file } = self;
        let servers = servers.join(", ");
        match file {
            Some(file) => write!(formatter, "wrote {file}, which admits: {servers}"),
            None => write!(formatter, "running on {host}: {servers}"),
        }
    }
}

/// Runs `setup`.
///
/// # Errors
/// Fails if the machine is already in use, or a server does not start.
pub(crate) async fn run(session: &mut Session, command: SetupCommand) -> CommandResult {
    session.output.ignore_closed_pipe();
    match command {
        SetupCommand::Init { hosts, no_encryption, hardware } => {
            let mut plan = Plan::first(&hosts, hardware.disks, hardware.rack)?;
            if !no_encryption {
                plan.shared = encrypting_settings();
            }
            Box::pin(init(session, &plan, hardware.allow_root_disk)).await?;
            Box::pin(invite_namenodes(session, &plan.namenodes)).await?;
        }
        SetupCommand::Invite { hosts } => {
            session.authenticate()?;
            let settings = read_shared_settings(session)?;
            for host in hosts {
                let namenodes = session.file.client.namenodes.clone();
                Box::pin(invite(session, host, namenodes, settings.clone())).await?;
            }
        }
        SetupCommand::Join { file, hardware } => join(session, &file, hardware).await?,
        SetupCommand::Restore(args) => Box::pin(restore::run(session, args)).await?,
    }
    Ok(ExitCode::Done)
}

async fn init(
    session: &mut Session,
    plan: &Plan,
    allow_root_disk: bool,
) -> Result<(), CommandError> {
    let account = machine::account()?;
    machine::prepare(session, account, plan, allow_root_disk).await?;
    machine::start(session, account, Server::Namenode, None).await?;
    let is_new = !Path::new(CREDENTIALS).exists();
    let credentials = admin::log_in(session, &plan.namenodes, false).await?;
    if is_new {
        let client = session.connect().await?;
        let root = client.stat("/").await.map_err(CommandError::cluster("inspect", "/"))?;
        // Only superusers create buckets, unless the operator has chosen another mode.
        if root.permissions == Permissions::ROOT {
            let changed = client.set_permissions("/", Permissions::DIRECTORY).await;
            changed.map_err(CommandError::cluster("change the permissions of", "/"))?;
        }
    }
    admin::save(session, &credentials)?;
    start_other_servers(session, account).await?;
    Box::pin(encryption::require_in_new_cluster(session)).await?;
    // Scripts must see it too.
    session.messages.warn(&format!(
        "copy {CREDENTIALS} and {NAMENODE_DIR}/security/cluster.key to a safe place now; without that key, the data \
         on encrypted disks is lost together with the system disks"
    ));
    report(session, &plan.host, plan.servers(), None)
}

/// Starts the datanode and the gateway beside the namenode that `session` has [logged in](admin::log_in) to.
async fn start_other_servers(session: &Session, account: Account) -> Result<(), CommandError> {
    for server in [Server::Datanode, Server::S3] {
        let is_ready = machine::is_ready(&machine::metrics_address(server)?).await;
        let token = if is_ready { None } else { Some(create_token(session, server).await?) };
        machine::start(session, account, server, token.as_ref()).await?;
    }
    session
        .messages
        .note(&format!("to administer the cluster, run: export DOLDAM_CREDENTIALS={CREDENTIALS}"));
    Ok(())
}

/// Invites those of the `namenodes` that are not members.
async fn invite_namenodes(session: &mut Session, namenodes: &[String]) -> Result<(), CommandError> {
    let settings = load_toml(Path::new(CONFIG), |_| Ok(()))
        .map(shared_settings)
        .map_err(|error| CommandError::request(with_causes(&error), "correct that file"))?;
    for address in missing_members(session, namenodes).await? {
        let host = host_of(&address);
        Box::pin(invite(session, host, namenodes.to_vec(), settings.clone())).await?;
    }
    Ok(())
}

async fn invite(
    session: &mut Session,
    host: String,
    namenodes: Vec<String>,
    settings: toml::Table,
) -> Result<(), CommandError> {
    let servers = Server::all_on(&host, &namenodes);
    let has_namenode = servers.contains(&Server::Namenode);
    let missing = missing_members(session, &namenodes).await?;
    if !has_namenode && !missing.is_empty() {
        session.messages.warn(&format!(
            "{host} gets no namenode, and these namenodes have not joined: {}; if it is one of them, invite it \
             under that name",
            missing.join(", ")
        ));
    }
    let is_member = has_namenode && missing.iter().all(|address| host_of(address) != host);
    let expires_ms = session.seams.clock.wall_ms() + TOKEN_LIFETIME.as_millis() as u64;
    let mut tokens = Vec::new();
    for server in servers {
        tokens.push(create_token(session, *server).await?.expose());
    }
    let Assumptions { newest: assumed_newest, all_lost: assumes_all_lost } =
        Assumptions::current(session).await?;
    let file = format!("{}.join", host.replace(':', "-"));
    let invitation = Invitation {
        host,
        namenodes,
        tokens,
        settings,
        is_member,
        expires_ms,
        assumed_newest,
        assumes_all_lost,
    };
    write_private_file(&*session.seams.disk, Path::new(&file), invitation.expose().as_bytes())
        .map_err(CommandError::local("write", &file))?;
    report(session, &invitation.host, servers, Some(file))
}

fn read_shared_settings(session: &Session) -> Result<toml::Table, CommandError> {
    let next_step = "run this on a machine of the cluster, with --config /etc/doldam/config.toml";
    let has_cluster = session.file.client.namenodes.iter().any(|it| it != NAMENODE_DEFAULT);
    let path = session.global.config.clone().or_else(|| find_config(|name| std::env::var_os(name)));
    let path = path.filter(|_| has_cluster).ok_or_else(|| {
        CommandError::request("no configuration file lists the cluster's namenodes", next_step)
    })?;
    load_toml(&path, |_| Ok(()))
        .map(shared_settings)
        .map_err(|error| CommandError::request(with_causes(&error), next_step))
}

async fn missing_members(
    session: &Session,
    namenodes: &[String],
) -> Result<Vec<String>, CommandError> {
    let group = session.connect().await?.members().await;
    let group = group.map_err(CommandError::cluster("list", "the namenodes"))?;
    let mut missing = namenodes.to_vec();
    missing.retain(|address| group.members.iter().all(|member| member.address != *address));
    Ok(missing)
}

async fn join(session: &mut Session, file: &Path, hardware: Hardware) -> Result<(), CommandError> {
    let (invitation, tokens) = Invitation::read(file)?;
    let account = machine::account()?;
    let plan = Plan {
        host: invitation.host.clone(),
        namenodes: invitation.namenodes.clone(),
        joins: tokens.first().map(|token| token.cluster),
        disks: hardware.disks,
        rack: hardware.rack,
        shared: shared_settings(invitation.settings.clone()),
    };
    // Until its datanode has joined, a machine must repeat its original arguments.
    let installed = Installed::read()?.filter(|installed| installed.cluster().is_some());
    if let Some(installed) = &installed {
        survey::planned_cluster(plan.joins, installed.cluster(), None, &installed.directories)?;
    }
    if let Some(restored) = invitation.assumed_newest {
        assumption::check(session, restored, installed.as_ref(), &plan)?;
    }
    let has_namenode = plan.servers().contains(&Server::Namenode);
    if has_namenode {
        namenode::check_membership(&invitation)?;
    }
    match installed {
        Some(installed) => installed.check(&plan)?,
        None => machine::prepare(session, account, &plan, hardware.allow_root_disk).await?,
    }
    if has_namenode {
        namenode::make_way(session, account, &invitation, &tokens[0]).await?;
    }
    for (server, token) in plan.servers().iter().zip(&tokens) {
        machine::start(session, account, *server, Some(token)).await?;
    }
    report(session, &plan.host, plan.servers(), None)
}

async fn create_token(session: &Session, server: Server) -> Result<JoinToken, CommandError> {
    let client = session.connect().await?;
    let created = client.create_join_token(server.role(), TOKEN_LIFETIME, 1).await;
    created.map_err(explain("create", "a join token"))
}

fn report(
    session: &mut Session,
    host: &str,
    servers: &[Server],
    file: Option<String>,
) -> Result<(), CommandError> {
    let servers = servers.iter().map(|server| server.name().to_owned()).collect();
    session.output.record(&MachineRecord { host: host.to_owned(), servers, file })
}
