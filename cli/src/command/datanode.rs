//! `datanode`: runs a server that stores blocks.

use std::path::{Path, PathBuf};

use doldam_datanode::{DatanodeConfig, prepare_directory};
use doldam_runtime::tasks::BackgroundTasks;

use crate::args::parse_address;
use crate::command::admin::restore::datanodes::read_recovery_keys;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::server::ready::ReadyRecord;
use crate::server::security::JoinTokenArgs;
use crate::server::{self, AccessArgs, ServerArgs, settings};
use crate::session::Session;
use crate::signals::Signals;

const CORRECT_SETTING: &str =
    "correct the option, or the [datanode] section of the configuration file";

/// Run a datanode in the foreground.
///
/// Prints one line when it is ready. Ctrl-C or SIGTERM stops it cleanly. Further settings are in the `[datanode]`
/// section of the configuration file. SIGHUP reopens the log, and adds and drains directories to match `dirs`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam datanode --dir /disk1 --dir /disk2 --listen 10.0.0.7:8030 --namenode 10.0.0.1:8020 --join-token-file token
  doldam datanode --dir dn1 --listen 127.0.0.1:0 --namenode 127.0.0.1:8020 --rack /r1
  doldam datanode --dir /data --listen 10.0.0.7:8030 --advertise-external nat.example:9007 --insecure
  doldam datanode --prepare-dir /disk2")]
pub(crate) struct DatanodeArgs {
    /// Store replicas in this data directory. Repeat the option for each disk.
    #[arg(long = "dir", env = "DOLDAM_DATANODE_DIRS", value_name = "DIR", value_delimiter = ',')]
    dirs: Vec<PathBuf>,

    /// Mark an empty directory as a new or replacement disk, then exit. The datanode formats it at
    /// its next start, or on `admin disk add`. Run this as the datanode's user, with the disk mounted.
    #[arg(long, value_name = "DIR")]
    prepare_dir: Option<PathBuf>,

    /// Listen for block transfers on this address; port 0 picks a free port [default: 127.0.0.1:8030].
    #[arg(long, env = "DOLDAM_DATANODE_LISTEN", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    listen: Option<String>,

    /// Tell clients and other datanodes to connect to this address [default: the --listen address].
    #[arg(long, env = "DOLDAM_DATANODE_ADVERTISE", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    advertise: Option<String>,

    /// Also offer this address to clients that cannot reach the advertised one, such as a published container port or
    /// a port forwarded through NAT. Clients choose automatically.
    #[arg(long, env = "DOLDAM_DATANODE_ADVERTISE_EXTERNAL", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    advertise_external: Option<String>,

    /// Set this datanode's rack, such as /r1. Replicas are spread across racks [default: /default].
    #[arg(long, env = "DOLDAM_RACK", value_name = "RACK")]
    rack: Option<String>,

    /// Name this datanode in reports and `admin` commands, for example after its pod.
    #[arg(long, env = "DOLDAM_DATANODE_NAME", value_name = "NAME")]
    name: Option<String>,

    /// Name the machine that this datanode runs on. Replicas are spread across hosts [default: the advertised host].
    #[arg(long, env = "DOLDAM_DATANODE_HOST", value_name = "HOST")]
    host: Option<String>,

    /// Serve a status page, metrics and health checks on this address [default: disabled].
    #[arg(long, env = "DOLDAM_DATANODE_HTTP", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    http: Option<String>,

    /// Serve only /metrics and the health checks on this address [default: disabled].
    #[arg(long, env = "DOLDAM_DATANODE_METRICS_LISTEN", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    metrics_listen: Option<String>,

    /// Encrypt new data directories, with the machine key in this file. It is created if it is missing. Keep it off the
    /// data disks.
    #[arg(long, env = "DOLDAM_DISK_KEY_FILE", value_name = "FILE")]
    disk_key_file: Option<PathBuf>,

    /// If the machine key is lost, unlock the data directories with this saved `cluster.key` or metadata backup.
    #[arg(long, env = "DOLDAM_RECOVERY_KEY", value_name = "FILE", hide_env_values = true)]
    recovery_key: Option<PathBuf>,

    #[command(flatten)]
    access: AccessArgs,

    #[command(flatten)]
    join_token: JoinTokenArgs,

    #[command(flatten)]
    pub(crate) server: ServerArgs,
}

/// Runs the datanode until a signal stops it.
///
/// # Errors
/// Fails if the datanode cannot start, or stops because of an error.
pub(crate) async fn run(session: &mut Session, args: DatanodeArgs) -> CommandResult {
    if let Some(dir) = &args.prepare_dir {
        return prepare(session, dir);
    }
    let mut signals = Signals::for_server()?;
    let config = configured(session, &args)?;
    server::memory::check(session, server::memory::of_datanode(&config), Some("`streams_max`"));
    let dirs = args.dirs.is_empty().then(|| config.dirs.clone());
    let tasks = BackgroundTasks::default();
    // The start lasts as long as a key is missing.
    let started = tokio::select! {
        biased;
        started = Box::pin(doldam_datanode::run(config, session.seams.clone(), &tasks)) => started,
        _ = signals.next() => return server::stop_after_signal(session, "datanode", &tasks, &mut signals, None).await,
    };
    let datanode = match started {
        Ok(datanode) => datanode,
        Err(error) => {
            server::stop(&tasks, &mut signals).await?;
            return Err(server::not_started("the datanode", error));
        }
    };
    session.output.record(&ReadyRecord {
        https: false,
        ready: "datanode",
        address: datanode.local_addr().to_owned(),
        http: datanode.http_addr().map(ToOwned::to_owned),
        metrics: datanode.metrics_addr().map(ToOwned::to_owned),
    })?;
    session.output.flush()?;
    server::serve(
        session,
        "datanode",
        &tasks,
        &mut signals,
        server::reload::Servers::Datanode(datanode, dirs),
        None,
    )
    .await
}

fn prepare(session: &Session, dir: &Path) -> CommandResult {
    let is_prepared =
        prepare_directory(&*session.seams.disk, dir).map_err(|cause| CommandError::Server {
            what: format!("cannot prepare {}", dir.display()),
            next_step: "check that the right disk is mounted and that this user can write to it"
                .to_owned(),
            source: Some(Box::new(cause)),
        })?;
    session.messages.note(&if is_prepared {
        format!(
            "{} will be formatted when its datanode starts, or by `doldam admin disk add`",
            dir.display()
        )
    } else {
        format!("{} is already a data directory; nothing was changed", dir.display())
    });
    Ok(ExitCode::Done)
}

fn configured(session: &Session, args: &DatanodeArgs) -> Result<DatanodeConfig, CommandError> {
    let mut config = session.file.datanode.clone();
    // `--namenode` and `DOLDAM_NAMENODE` override the `[datanode]` section of the configuration file.
    let typed_or_set = !session.global.namenode.is_empty();
    if typed_or_set || config.namenodes == DatanodeConfig::default().namenodes {
        config.namenodes.clone_from(&session.settings.namenodes);
    }
    if args.dirs.is_empty() {
        settings::expand("dirs", &mut config.dirs)?;
    } else {
        config.dirs.clone_from(&args.dirs);
    }
    for dir in &config.dirs {
        settings::warn_if_relative(&session.messages, dir, args.dirs.is_empty());
    }
    settings::expand("join_token_file", &mut config.join_token_file)?;
    settings::expand("disk_key_file", &mut config.disk_key_file)?;
    settings::expand("disk_key_command", &mut config.disk_key_command)?;
    config.disk_key_file = args.disk_key_file.clone().or(config.disk_key_file);
    if let Some(file) = &args.recovery_key {
        config.recovery_keys = read_recovery_keys(session, file)?;
    }
    if let Some(listen) = &args.listen {
        config.listen.clone_from(listen);
    }
    if let Some(rack) = &args.rack {
        config.rack.clone_from(rack);
    }
    config.advertise = args.advertise.clone().or(config.advertise);
    config.advertise_external = args.advertise_external.clone().or(config.advertise_external);
    config.name = args.name.clone().or(config.name);
    config.host = args.host.clone().or(config.host);
    config.http = args.http.clone().or(config.http);
    config.metrics_listen = args.metrics_listen.clone().or(config.metrics_listen);
    config.insecure |= args.access.insecure;
    config.join_token =
        args.join_token.resolve(&mut config.join_token_file, &config.dirs, false)?;
    match config.check() {
        Ok(()) => Ok(config),
        Err(bad) if bad.setting == "dirs" => Err(CommandError::request(
            format!("invalid data directories: {}", bad.why),
            "give each data directory once, with --dir or `dirs` in the [datanode] section",
        )),
        Err(bad) => Err(CommandError::request(bad.to_string(), CORRECT_SETTING)),
    }
}
