//! Carries out a [`Plan`] on this machine.
//!
//! The order makes every step safe to repeat: check that nothing is in use, write the configuration, format the
//! directories, write [`RECORD`], and only then start servers. Once the record exists, nothing is formatted again.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use doldam_client::security::JoinToken;
use doldam_namenode::directory::identity;
use doldam_runtime::disk::{create_dir_durably, write_private_file};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::plan::{
    BACKUP_DIR, CONFIG, DATANODE_DIR, NAMENODE_DIR, Plan, RECORD, S3_DIR, Server, Stage,
};
use super::survey;
use crate::config::ConfigFile;
use crate::error::CommandError;
use crate::session::Session;

const DROP_IN_DIR: &str = "/etc/systemd/system/doldam-datanode.service.d";
const START_TIMEOUT: Duration = Duration::from_secs(90);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const INSTALL: &str = "install Doldam on a machine with systemd, as docs/installation.md describes";
pub(super) const ROOT: Account = Account { uid: 0, gid: 0 };

/// A user and group of this machine.
#[derive(Debug, Clone, Copy)]
pub(super) struct Account {
    uid: u32,
    gid: u32,
}

/// Returns the servers' account. Fails unless root runs this command.
pub(super) fn account() -> Result<Account, CommandError> {
    if !rustix::process::geteuid().is_root() {
        return Err(CommandError::request("only root can set up this machine", "use sudo"));
    }
    Ok(Account { uid: account_id("-u")?, gid: account_id("-g")? })
}

/// Writes the configuration and formats the empty directories, unless an earlier run did.
pub(super) async fn prepare(
    session: &Session,
    account: Account,
    plan: &Plan,
    allow_root_disk: bool,
) -> Result<(), CommandError> {
    let stage = plan.stage(read(RECORD)?.as_deref(), read(CONFIG)?.as_deref())?;
    if stage == Stage::Prepared {
        return Ok(());
    }
    check_disks(&plan.disks, allow_root_disk)?;
    let is_returning = survey::check(session, plan, stage)?;
    check_ports(plan, is_returning).await?;
    create_directory(session, DROP_IN_DIR, ROOT, 0o755)?;
    write(session, &format!("{DROP_IN_DIR}/disks.conf"), &plan.drop_in(), ROOT, 0o644)?;
    execute(Command::new("systemctl").arg("daemon-reload"), INSTALL)?;
    create_directory(session, "/etc/doldam", ROOT, 0o755)?;
    write(session, CONFIG, &plan.configuration(), ROOT, 0o644)?;
    claim_directory(session, DATANODE_DIR, account)?;
    for directory in plan.data_directories() {
        claim_directory(session, &directory, account)?;
        run_as(account, &["datanode", "--prepare-dir", &directory])?;
    }
    if plan.servers().contains(&Server::Namenode) {
        if !Path::new("/var/backups").exists() {
            create_directory(session, "/var/backups", ROOT, 0o755)?;
        }
        create_directory(session, BACKUP_DIR, account, 0o700)?;
        claim_directory(session, NAMENODE_DIR, account)?;
    }
    if Path::new(S3_DIR).exists() {
        claim_directory(session, S3_DIR, account)?;
    }
    if plan.joins.is_none() && !Path::new(NAMENODE_DIR).join(identity::FILE_NAME).exists() {
        run_as(account, &["namenode", "--dir", NAMENODE_DIR, "--format"])?;
    }
    write(session, RECORD, &plan.record(), ROOT, 0o444)?;
    Ok(())
}

pub(super) fn check_disks(disks: &[String], allow_root_disk: bool) -> Result<(), CommandError> {
    let root = fs::metadata("/").map_err(CommandError::local("read", "/"))?;
    for disk in disks {
        let found = fs::metadata(disk).ok().filter(fs::Metadata::is_dir).ok_or_else(|| {
            let what = format!("{disk} is not a directory");
            CommandError::request(what, "mount the disk there, or correct --disk")
        })?;
        if found.dev() == root.dev() && !allow_root_disk {
            return Err(CommandError::request(
                format!("{disk} is on the root file system"),
                "mount the disk there, or pass --allow-root-disk",
            ));
        }
    }
    Ok(())
}

/// The servers of a machine that `is_returning` to its cluster may have outlived their configuration.
async fn check_ports(plan: &Plan, is_returning: bool) -> Result<(), CommandError> {
    for (_, port) in plan.servers().iter().copied().flat_map(Server::ports) {
        let address = plan.address(port);
        let bound = TcpListener::bind(&address).await.and_then(|listener| listener.local_addr());
        if is_returning && bound.as_ref().is_err_and(|cause| cause.kind() == ErrorKind::AddrInUse) {
            continue;
        }
        let bound = bound.map_err(|cause| {
            let next_step = if cause.kind() == ErrorKind::AddrInUse {
                "stop the process that uses this port".to_owned()
            } else {
                format!("run this command on {}, or correct that address", plan.host)
            };
            CommandError::request(format!("cannot listen on {address}: {cause}"), next_step)
        })?;
        if bound.ip().is_loopback() {
            return Err(CommandError::request(
                format!("{} resolves to the loopback address {}", plan.host, bound.ip()),
                "correct /etc/hosts, or use this machine's IP address",
            ));
        }
    }
    Ok(())
}

fn unit(server: Server) -> String {
    format!("doldam-{}", server.name())
}

/// Stops the unit of `server`, if it is running.
pub(super) fn stop(server: Server) -> Result<(), CommandError> {
    execute(Command::new("systemctl").args(["stop", &unit(server)]), INSTALL).map(drop)
}

/// Enables and starts the unit of `server`, and waits until it is ready. A server that is ready is not restarted.
pub(super) async fn start(
    session: &Session,
    account: Account,
    server: Server,
    token: Option<&JoinToken>,
) -> Result<(), CommandError> {
    let unit = unit(server);
    let address = metrics_address(server)?;
    let token_file = server.token_file();
    if let Some(token) = token {
        write(session, &token_file, &token.expose(), account, 0o600)?;
        // Only a namenode watches its token file. The others need theirs if a restored cluster does not know them.
        if server != Server::Namenode && !is_ready(&address).await {
            stop(server)?;
        }
    }
    session.messages.note(&format!("starting {unit}"));
    execute(Command::new("systemctl").args(["enable", "--now", &unit]), INSTALL)?;
    let ready = async {
        while !is_ready(&address).await {
            sleep(POLL_INTERVAL).await;
        }
    };
    let limit = session.settings.timeout.unwrap_or(START_TIMEOUT);
    timeout(limit, ready).await.map_err(|_| CommandError::Unmet {
        what: format!("{unit} is not ready after {} s", limit.as_secs()),
        next_step: format!(
            "read `journalctl -u {unit}`, and repeat this command; if the join token has expired, first get \
             a new file from `doldam setup invite`"
        ),
    })?;
    if token.is_some() {
        fs::remove_file(&token_file).map_err(CommandError::local("delete", &token_file))?;
    }
    Ok(())
}

/// Returns the address of the health check of `server`, which the operator may have edited.
pub(super) fn metrics_address(server: Server) -> Result<String, CommandError> {
    let file = ConfigFile::load(Some(Path::new(CONFIG)))?;
    let address = match server {
        Server::Namenode => file.namenode.metrics_listen,
        Server::Datanode => file.datanode.metrics_listen,
        Server::S3 => file.s3.metrics_listen,
    };
    address.ok_or_else(|| {
        CommandError::request(
            format!("[{}] in {CONFIG} has no `metrics_listen` for the health check", server.name()),
            format!("restore that setting from {RECORD}"),
        )
    })
}

/// Returns whether the server with this [`metrics_address`] has joined the cluster and is serving.
pub(super) async fn is_ready(address: &str) -> bool {
    let probe = async {
        let mut stream = TcpStream::connect(address).await?;
        let request =
            format!("GET /health HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut status = [0_u8; 12];
        stream.read_exact(&mut status).await?;
        io::Result::Ok(status.ends_with(b" 200"))
    };
    matches!(timeout(PROBE_TIMEOUT, probe).await, Ok(Ok(true)))
}

fn account_id(option: &str) -> Result<u32, CommandError> {
    let printed = execute(Command::new("id").args([option, "doldam"]), INSTALL)?;
    printed.trim().parse().map_err(|_| CommandError::request("the user doldam has no id", INSTALL))
}

/// Runs this binary as its unit would: as `account`, and without the caller's settings.
fn run_as(account: Account, arguments: &[&str]) -> Result<(), CommandError> {
    let binary = std::env::current_exe().map_err(CommandError::local("find", "doldam"))?;
    let mut command = Command::new(binary);
    command.args(arguments).env_clear().current_dir("/").uid(account.uid).gid(account.gid);
    execute(&mut command, "check that the user doldam has access, and repeat this command")
        .map(drop)
}

/// Runs `command`, and returns its standard output.
fn execute(command: &mut Command, next_step: &str) -> Result<String, CommandError> {
    let cause = match command.output() {
        Ok(output) if output.status.success() => {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Ok(output) => io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(cause) => cause,
    };
    let arguments: String = command.get_args().map(|it| format!(" {}", it.display())).collect();
    Err(CommandError::Server {
        what: format!("`{}{arguments}` failed", command.get_program().display()),
        next_step: next_step.to_owned(),
        source: Some(Box::new(cause)),
    })
}

pub(super) fn read(path: &str) -> Result<Option<String>, CommandError> {
    match fs::read_to_string(path) {
        Err(cause) if cause.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(CommandError::local("read", path)),
    }
}

pub(super) fn write(
    session: &Session,
    path: &str,
    text: &str,
    owner: Account,
    mode: u32,
) -> Result<(), CommandError> {
    write_private_file(&*session.seams.disk, Path::new(path), text.as_bytes())
        .and_then(|()| set_access(path, owner, mode))
        .map_err(CommandError::local("write", path))
}

/// Creates the private directory `path` for `owner`, or gives it an existing one. A reinstalled system may have chosen
/// another user id.
pub(super) fn claim_directory(
    session: &Session,
    path: &str,
    owner: Account,
) -> Result<(), CommandError> {
    if fs::metadata(path).is_ok_and(|found| (found.uid(), found.gid()) != (owner.uid, owner.gid)) {
        // The directory itself comes last, so that an interrupted run is continued.
        let mut find = Command::new("find");
        find.args(["-H", path, "-mindepth", "1", "-maxdepth", "1", "-exec", "chown", "-hR"]);
        find.arg(format!("+{}:+{}", owner.uid, owner.gid)).args(["{}", "+"]);
        execute(&mut find, "check the disk, and repeat this command")?;
    }
    create_directory(session, path, owner, 0o700)
}

pub(super) fn create_directory(
    session: &Session,
    path: &str,
    owner: Account,
    mode: u32,
) -> Result<(), CommandError> {
    create_dir_durably(&*session.seams.disk, Path::new(path))
        .and_then(|()| set_access(path, owner, mode))
        .map_err(CommandError::local("create", path))
}

fn set_access(path: &str, owner: Account, mode: u32) -> io::Result<()> {
    chown(path, Some(owner.uid), Some(owner.gid))?;
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    fs::File::open(path)?.sync_all()
}
