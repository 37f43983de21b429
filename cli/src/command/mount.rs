//! `mount`: makes a directory of the cluster available to local programs.

mod daemon;
pub(crate) mod helper;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::builder::{BoolishValueParser, FalseyValueParser};
use doldam_client::Client;
use doldam_mount::fuse::{Mount, MountError, MountOptions, MountPoint, check_requirements};
use doldam_mount::{FileSystem, Settings};
use doldam_proto::limits::REPLICATION_MAX;
use doldam_runtime::access::Access;
use doldam_runtime::http::{Endpoints, Listeners, Pages};
use doldam_runtime::tasks::{BackgroundTasks, run_blocking};

use crate::args::{parse_address, parse_block_bytes, parse_bytes, parse_remote};
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::time::utc;
use crate::server::ready::ReadyRecord;
use crate::server::{ServerArgs, gateway, memory, reload};
use crate::session::Session;
use crate::signals::Signals;
use crate::transfer::destination::remote_path;

const MEMORY_MIN: u64 = 32 * 1024 * 1024;

/// Mount a directory of the cluster, so that local programs can use its files.
///
/// When a program's close or fsync succeeds, its data is durable in the cluster. All programs act as the cluster user
/// of this command. Deleted files bypass the trash.
///
/// The command runs in the foreground. Ctrl-C or SIGTERM saves all open files and unmounts. It needs /dev/fuse, and
/// users other than root also need fusermount3.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam mount /data /mnt/data
  doldam mount --read-only hdfs://10.0.0.1:8020/models /mnt/models
  doldam mount --background --log-file mount.log /data /mnt/data
  fusermount3 -u /mnt/data      unmount it")]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct MountArgs {
    /// The directory in the cluster.
    #[arg(value_name = "REMOTE", value_parser = parse_remote)]
    remote: String,

    /// `remote` as it was typed, which is how `mount -a` recognizes the mount.
    #[arg(skip)]
    source: String,

    /// The existing local directory in which it appears.
    #[arg(value_name = "MOUNTPOINT")]
    mount_point: PathBuf,

    /// Reject every change.
    #[arg(long, env = "DOLDAM_MOUNT_READ_ONLY", value_parser = FalseyValueParser::new())]
    read_only: bool,

    /// Let all local users use the mount, with the permissions of this command's cluster user.
    #[arg(long, env = "DOLDAM_MOUNT_ALLOW_OTHER", value_parser = FalseyValueParser::new())]
    allow_other: bool,

    /// Refuse to run programs from the mount.
    #[arg(long, env = "DOLDAM_MOUNT_NO_EXEC", value_parser = FalseyValueParser::new())]
    no_exec: bool,

    /// Let locks exclude only the programs of this mount. They are faster, but protect nothing from other machines.
    #[arg(long, env = "DOLDAM_MOUNT_LOCAL_LOCKS", value_parser = FalseyValueParser::new())]
    local_locks: bool,

    /// Refuse to create a hard link, instead of making an independent copy.
    #[arg(long, env = "DOLDAM_MOUNT_NO_LINK", value_parser = FalseyValueParser::new())]
    no_link: bool,

    /// Store this many replicas of each block of a new file [default: the directory's or the cluster's setting].
    #[arg(long, env = "DOLDAM_REPLICATION", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(REPLICATION_MAX)))]
    replication: Option<u32>,

    /// Use this block size for new files [default: the directory's or the cluster's setting].
    #[arg(long, env = "DOLDAM_BLOCK_SIZE", value_name = "SIZE", value_parser = parse_block_bytes)]
    block_size: Option<u64>,

    /// Limit the buffers of all open files to this size, at least 32MiB.
    #[arg(long, env = "DOLDAM_MOUNT_MEMORY", value_name = "SIZE", default_value = "512MiB")]
    #[arg(value_parser = parse_memory)]
    memory: u64,

    /// Keep random writes in this local directory until they are committed.
    #[arg(long, env = "DOLDAM_MOUNT_STAGING_DIR", value_name = "DIR", default_value = "/var/tmp")]
    staging_dir: PathBuf,

    /// Commit random writes early when those of all files exceed this size.
    #[arg(long, env = "DOLDAM_MOUNT_STAGING_LIMIT", value_name = "SIZE", default_value = "1GiB")]
    #[arg(value_parser = parse_bytes)]
    staging_limit: u64,

    /// Serve /metrics and the health checks on this address [default: disabled].
    #[arg(long, env = "DOLDAM_MOUNT_METRICS_LISTEN", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    metrics_listen: Option<String>,

    /// Serve --metrics-listen on any address and to every account, although the cluster is not secured.
    #[arg(long, env = "DOLDAM_INSECURE", value_parser = BoolishValueParser::new())]
    insecure: bool,

    /// Return once the directory is mounted, and serve it in the background. Unless it goes to a file or to systemd's
    /// journal, the log continues in ~/.local/state/doldam/mount.log, or for root in /var/log/doldam-mount.log.
    #[arg(long)]
    background: bool,

    /// Append the log to this file once the directory is mounted. SIGHUP reopens it.
    #[arg(long, env = "DOLDAM_MOUNT_LOG_FILE", value_name = "FILE")]
    log_file: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) server: ServerArgs,
}

fn parse_memory(text: &str) -> Result<u64, String> {
    let bytes = parse_bytes(text)?;
    if bytes < MEMORY_MIN { Err("must be at least 32MiB".to_owned()) } else { Ok(bytes) }
}

impl MountArgs {
    /// Returns the cluster path to resolve, and remembers how it was typed.
    pub(super) fn path(&mut self) -> &mut String {
        self.source.clone_from(&self.remote);
        &mut self.remote
    }

    /// Checks the mount point, and clears a dead mount there.
    ///
    /// # Errors
    /// Fails if the directory is unsuitable or already mounted.
    pub(crate) fn prepare(&self) -> Result<MountPoint, CommandError> {
        MountPoint::prepare(&self.mount_point).map_err(refused)
    }

    fn settings(&self, point: &MountPoint) -> Result<Settings, CommandError> {
        let next_step = "pass --staging-dir a writable directory outside the mount point";
        let shown = self.staging_dir.display();
        let staging_dir = match self.staging_dir.canonicalize() {
            _ if self.read_only => self.staging_dir.clone(),
            Ok(dir) if point.covers(&dir) => {
                let what = format!("the staging directory {shown} is inside the mount point");
                return Err(CommandError::request(what, next_step));
            }
            Ok(dir) => dir,
            Err(cause) => {
                let what = format!("cannot use the staging directory {shown}: {cause}");
                return Err(CommandError::request(what, next_step));
            }
        };
        Ok(Settings {
            root: remote_path(&self.remote)?.to_string(),
            read_only: self.read_only,
            memory_bytes: self.memory,
            staging_dir,
            staging_limit: self.staging_limit,
            link_copies: !self.no_link,
            ..Settings::default()
        })
    }
}

/// Serves the mount until a signal arrives or it is unmounted.
///
/// # Errors
/// Fails if the directory cannot be mounted, or written data could not be saved at the end.
pub(crate) async fn run(session: &mut Session, args: MountArgs) -> CommandResult {
    if args.background && !daemon::is_child() {
        return daemon::start(session);
    }
    let point = args.prepare()?;
    let settings = Settings {
        replication: args.replication.or(session.settings.replication),
        block_bytes: args.block_size.or(session.settings.block_bytes),
        ..args.settings(&point)?
    };
    check_requirements().map_err(refused)?;
    memory::check(session, args.memory, Some("--memory"));
    let log_file = match &args.log_file {
        None if args.background => daemon::default_log(session),
        given => given.clone(),
    };
    let log = log_file.as_deref().map(daemon::open_log).transpose()?;
    let access = Access::fixed(args.insecure, session.credentials.is_some());
    let (listener, metrics) =
        gateway::bind_metrics(session, args.metrics_listen.as_deref(), &access).await?;
    let client = session.connect().await?;
    let files = Box::pin(FileSystem::new(client.clone(), settings)).await;
    let files = files.map_err(CommandError::cluster("mount", &args.remote))?;
    warn_about_identity(session, &client, args.allow_other).await;

    if args.background {
        daemon::leave_session();
    }
    let mut signals = Signals::for_server()?;
    let log_path = match &log_file {
        Some(path) => path.canonicalize().ok(),
        None => reload::log_file(),
    };
    // A working directory would keep its own file system busy.
    std::env::set_current_dir("/").map_err(CommandError::local("enter", "/"))?;
    let notifier = daemon::Notifier::connect();
    let MountArgs { source, read_only, allow_other, no_exec, local_locks, .. } = args;
    let options = MountOptions { source, read_only, allow_other, no_exec, local_locks };
    let mount = Mount::start(Arc::clone(&files), &point, &options).map_err(refused)?;

    let tasks = BackgroundTasks::default();
    let pages = Pages { registry: mount.registry(), ..gateway::pages() };
    let listeners = Listeners { metrics: listener, ..Listeners::default() };
    Endpoints::new(pages, None, None, &tasks).serve(listeners, None);
    let address = point.path().display().to_string();
    let ready = ReadyRecord { ready: "mount", address, http: None, https: false, metrics };
    let serving = async {
        log.map(daemon::redirect_log).transpose()?;
        session.output.record(&ready)?;
        session.output.flush()?;
        notifier.send("READY=1");
        let log_path = log_path.as_deref().filter(|path| !point.covers(path));
        serve(session, &mount, &mut signals, log_path).await
    };
    let served = serving.await;
    notifier.send("STOPPING=1");
    session.messages.note("mount: stopping");
    let stopped = tokio::select! {
        stopped = stop(session, mount, &files) => stopped,
        _ = signals.next() => Err(unsaved("a signal stopped the mount while it was saving files")),
    };
    stopped.and(served).map(|()| ExitCode::Done)
}

async fn warn_about_identity(session: &Session, client: &Client, allows_other: bool) {
    if allows_other {
        session
            .messages
            .warn("--allow-other gives all local users your permissions in the cluster");
    }
    if session.credentials.is_some()
        && let Ok(identity) = client.who_am_i().await
        && let Some(expires_ms) = identity.key_expires_ms
    {
        session.messages.warn(&format!(
            "the access key expires at {}; mount again with a new key before then",
            utc(expires_ms)
        ));
    }
}

/// Waits for a signal or an unmount. SIGHUP only reopens the `log`, because the mount may hide the configuration.
async fn serve(
    session: &Session,
    mount: &Mount,
    signals: &mut Signals,
    log: Option<&Path>,
) -> Result<(), CommandError> {
    let mut hang_ups = signals.reload.take();
    let reopening = async {
        while let Some((hang_ups, _)) = &mut hang_ups
            && hang_ups.recv().await.is_some()
        {
            reload::reopen_log(session, log);
        }
        std::future::pending().await
    };
    tokio::select! {
        never = reopening => never,
        _ = signals.next() => Ok(()),
        ended = mount.ended() => ended.map_err(failed),
    }
}

/// Unmounts first, because the kernel may still send data while it does.
async fn stop(session: &Session, mount: Mount, files: &FileSystem) -> Result<(), CommandError> {
    let unmounted = run_blocking(move || mount.unmount()).await;
    let saved = Box::pin(files.shutdown()).await;
    session.wait_for_cleanup().await;
    saved.map_err(|cause| unsaved(&format!("some written data could not be saved: {cause}")))?;
    unmounted.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())).map_err(failed)
}

fn refused(error: MountError) -> CommandError {
    CommandError::request(error.what, error.next_step)
}

fn failed(error: MountError) -> CommandError {
    CommandError::Server { what: error.what, next_step: error.next_step.to_owned(), source: None }
}

fn unsaved(what: &str) -> CommandError {
    let next_step = "check the files that were still open, and those that the log names";
    failed(MountError { what: what.to_owned(), next_step })
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::Parser;

    use super::*;
    use crate::command::Command;
    use crate::parser::Cli;

    fn from_fstab(point: &Path, options: &str) -> Result<MountArgs, clap::Error> {
        let given = [":/data".into(), point.into(), "-o".into(), OsString::from(options)];
        let mut arguments = helper::translate(given.into_iter(), true).unwrap().unwrap();
        arguments.insert(0, "doldam".into());
        let Command::Mount(args) = Cli::try_parse_from(arguments)?.command else { unreachable!() };
        Ok(args)
    }

    #[test]
    fn the_options_of_fstab_reach_the_command() {
        let point = Path::new("/mnt");
        let args = from_fstab(point, "ro,noexec,namenode=a,namenode=b,staging_limit=2KiB").unwrap();
        assert!(args.background && args.read_only && args.no_exec && !args.allow_other);
        assert_eq!(args.staging_limit, 2048);
        for refused in ["sync", "remount", "uid=5", "memory=1MiB"] {
            assert!(from_fstab(point, refused).is_err(), "{refused}");
        }
    }

    #[test]
    fn a_staging_directory_that_the_mount_would_hide_is_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let point = scratch.path().join("point");
        let link = scratch.path().join("link");
        std::fs::create_dir_all(point.join("staging")).unwrap();
        std::os::unix::fs::symlink("point/staging", &link).unwrap();
        let args = from_fstab(&point, &format!("staging_dir={}", link.display())).unwrap();
        let error = args.settings(&args.prepare().unwrap()).unwrap_err();
        assert!(error.one_line().ends_with("is inside the mount point"), "{error}");
    }
}
