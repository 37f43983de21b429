//! `local`: a whole cluster in one process, in a directory that survives restarts.

pub(crate) mod cluster;
pub(crate) mod directory;
mod namenodes;
mod s3;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use doldam_client::NodeState;
use doldam_namenode::{ADMIN_CREDENTIALS, SecureMode};
use doldam_proto::group::MEMBERS_MAX;
use doldam_runtime::access::Access;
use doldam_runtime::tasks::BackgroundTasks;
use serde::Serialize;

use crate::args::{parse_address, parse_duration};
use crate::config::NAMENODE_DEFAULT;
use crate::error::{CommandError, CommandResult};
use crate::server::keytab::KeytabArgs;
use crate::server::security::{has_identity, operator_client};
use crate::server::{self, AccessArgs, HttpArgs, ServerArgs, memory, settings};
use crate::session::Session;
use crate::signals::Signals;
use cluster::{Cluster, Counts};
use directory::{Addresses, LocalDirectory};

/// The default number of datanodes for a new cluster.
const DATANODES_DEFAULT: usize = 3;
/// The timeout for all datanodes to become live.
const LIVE_WITHIN: Duration = Duration::from_secs(30);
/// How often the datanodes are polled while waiting for them to become live.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Run a whole cluster, with its namenodes and datanodes, in one process on this machine.
///
/// Prints the cluster's addresses and runs until Ctrl-C or SIGTERM. Files are stored in --dir. The next start with the
/// same directory serves the same files at the same addresses. Without --secure or --insecure, only your account and
/// root can connect.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam local --dir ~/doldam-data
  doldam local --dir data --datanodes 5 --listen 127.0.0.1:0
  doldam local --dir data --namenodes 3           a group of namenodes, to try `admin handover`
  doldam local --dir data --secure                with TLS and access keys
  doldam local --quiet --dir data > address &     print only the namenode's address, when it is ready")]
pub(crate) struct LocalArgs {
    /// Store all data in this directory, and create it if it is missing.
    #[arg(long, env = "DOLDAM_LOCAL_DIR", value_name = "DIR")]
    dir: PathBuf,

    /// Start this many namenodes as a group. Use an odd number: three tolerate one failure, and five tolerate two
    /// [default: as in the previous run, or 1].
    ///
    /// A higher number adds namenodes to an existing cluster. Their ports are those of --listen plus 100, 200 and so
    /// on, if these are free.
    #[arg(long, env = "DOLDAM_LOCAL_NAMENODES", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=MEMBERS_MAX as i64))]
    namenodes: Option<u8>,

    /// Start this many datanodes [default: as in the previous run, or 3].
    #[arg(long, env = "DOLDAM_LOCAL_DATANODES", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=64))]
    datanodes: Option<u16>,

    /// Listen for clients on this address; port 0 picks a free port [default: as in the previous run, or
    /// 127.0.0.1:8020].
    #[arg(long, env = "DOLDAM_LOCAL_LISTEN", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    listen: Option<String>,

    /// Serve the web UI, HTTP file access, metrics and health checks on this address [default: as in the previous
    /// run, or 127.0.0.1:8021, or a free port].
    #[arg(long, env = "DOLDAM_LOCAL_HTTP", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    http: Option<String>,

    /// Serve S3 on this address [default: as in the previous run, or 127.0.0.1:8022, or a free port].
    #[arg(long, env = "DOLDAM_LOCAL_S3", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    s3: Option<String>,

    /// Reject every change through the web UI, the HTTP file API and S3.
    #[arg(long, env = "DOLDAM_LOCAL_HTTP_READ_ONLY", value_parser = FalseyValueParser::new())]
    http_read_only: bool,

    /// Secure the cluster with TLS and access keys, permanently. The administrator's credentials are written to
    /// DIR/namenode/admin.credentials.
    #[arg(long, env = "DOLDAM_LOCAL_SECURE", value_parser = FalseyValueParser::new())]
    secure: bool,

    /// Replace the CA and revoke all credentials if the namenode has lost its cluster key. Files and users stay.
    #[arg(long)]
    reset_security: bool,

    #[command(flatten)]
    access: AccessArgs,

    #[command(flatten)]
    names: HttpArgs,

    #[command(flatten)]
    keytab: KeytabArgs,

    /// Declare a datanode dead and re-replicate its blocks after this long without a heartbeat.
    #[arg(long, env = "DOLDAM_DEAD_AFTER", value_name = "DURATION")]
    #[arg(value_parser = parse_duration)]
    dead_after: Option<Duration>,

    #[command(flatten)]
    pub(crate) server: ServerArgs,
}

/// A local cluster that is ready.
#[derive(Debug, Serialize)]
struct ClusterRecord {
    /// `HOST:PORT` of the first namenode. Clients find the leader from it.
    namenode: String,
    /// `HOST:PORT` of each namenode.
    namenodes: Vec<String>,
    /// `HOST:PORT` of each datanode.
    datanodes: Vec<String>,
    /// `HOST:PORT` of the web UI.
    #[serde(skip_serializing_if = "Option::is_none")]
    http: Option<String>,
    /// `HOST:PORT` of the S3 gateway.
    s3: String,
    /// The directory that stores all data.
    dir: String,
    /// The administrator's credentials file, if the cluster is secured.
    #[serde(skip_serializing_if = "Option::is_none")]
    credentials: Option<String>,
    #[serde(skip)]
    address_only: bool,
}

impl fmt::Display for ClusterRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.address_only {
            return formatter.write_str(&self.namenode);
        }
        let option = if self.namenode == NAMENODE_DEFAULT {
            String::new()
        } else {
            format!("--namenode {} ", self.namenode)
        };
        writeln!(formatter, "Doldam is running.")?;
        writeln!(formatter, "  namenode   {}", self.namenode)?;
        if self.namenodes.len() > 1 {
            writeln!(formatter, "  members    {}", self.namenodes.join(" "))?;
        }
        writeln!(formatter, "  datanodes  {}", self.datanodes.join(" "))?;
        let scheme = if self.credentials.is_some() { "https" } else { "http" };
        if let Some(http) = &self.http {
            writeln!(formatter, "  web UI     {scheme}://{http}/")?;
        }
        writeln!(formatter, "  S3         {scheme}://{}", self.s3)?;
        writeln!(formatter, "  directory  {}", self.dir)?;
        writeln!(formatter, "Try in another terminal:")?;
        if let Some(credentials) = &self.credentials {
            writeln!(
                formatter,
                "  export DOLDAM_CREDENTIALS='{}'",
                credentials.replace('\'', r"'\''")
            )?;
        }
        writeln!(formatter, "  doldam {option}put FILE /")?;
        writeln!(formatter, "  doldam {option}ls -l /")?;
        writeln!(formatter, "  doldam {option}get /FILE copy")?;
        if self.namenodes.len() > 1 {
            writeln!(formatter, "  doldam {option}admin members")?;
        }
        write!(formatter, "Press Ctrl-C to stop. The files are kept.")
    }
}

/// Runs the cluster until a signal arrives.
///
/// # Errors
/// Fails if a server cannot start, or stops because of an error.
pub(crate) async fn run(session: &mut Session, args: LocalArgs) -> CommandResult {
    args.keytab.apply(&mut session.file.namenode)?;
    let mut signals = Signals::for_server()?;
    let tasks = BackgroundTasks::default();
    let stopping = tasks.stopping();
    let started = tokio::select! {
        biased;
        started = Box::pin(start(session, &args, &tasks)) => started,
        () = stopping.cancelled() => return server::stop_after_failure("local", &tasks, &mut signals).await,
        _ = signals.next() => {
            server::stop(&tasks, &mut signals).await?;
            return Ok(crate::exit_code::ExitCode::Interrupted);
        }
    };
    let (cluster, s3) = match started {
        Ok(cluster) => cluster,
        Err(error) => {
            server::stop(&tasks, &mut signals).await?;
            return Err(error);
        }
    };
    let credentials =
        cluster.identity.cluster().map(|_| cluster.directory.namenode(0).join(ADMIN_CREDENTIALS));
    let credentials =
        credentials.map(|path| std::path::absolute(&path).unwrap_or(path).display().to_string());
    session.output.record(&ClusterRecord {
        credentials,
        namenode: cluster.namenodes[0].clone(),
        namenodes: cluster.namenodes.clone(),
        datanodes: cluster.datanodes.clone(),
        http: cluster.http.clone(),
        s3,
        dir: args.dir.display().to_string(),
        address_only: session.global.quiet,
    })?;
    session.output.flush()?;
    let servers = server::reload::Servers::Local(
        cluster.members.iter().map(|it| it.handle.clone()).collect(),
        args.keytab,
    );
    server::serve(session, "local", &tasks, &mut signals, servers, Some(&cluster.web)).await
}

/// Names the settings in the configuration file that a local cluster chooses itself.
fn warn_of_overrides(session: &Session, datanodes: usize) {
    let file = &session.file;
    let mut ignored =
        settings::differences(&file.namenode, &doldam_namenode::NamenodeConfig::default());
    let is_capped = file.namenode.default_replication as usize > datanodes;
    ignored.retain(|name| {
        ["dir", "listen", "join"].contains(&name.as_str())
            || (name == "default_replication" && is_capped)
    });
    let own = [
        "dirs",
        "listen",
        "namenodes",
        "advertise",
        "advertise_external",
        "http",
        "metrics_listen",
        "auto_format",
    ];
    let of_datanode =
        settings::differences(&file.datanode, &doldam_datanode::DatanodeConfig::default());
    let of_datanode = of_datanode
        .iter()
        .filter(|name| own.contains(&name.as_str()))
        .map(|name| format!("datanode.{name}"));
    let ignored: Vec<_> =
        ignored.iter().map(|name| format!("namenode.{name}")).chain(of_datanode).collect();
    if !ignored.is_empty() {
        session
            .messages
            .warn(&format!("a local cluster overrides these settings: {}", ignored.join(", ")));
    }
}

/// Starts all servers, and waits until every datanode is live. Also returns the address of the S3 gateway.
async fn start(
    session: &Session,
    args: &LocalArgs,
    tasks: &BackgroundTasks,
) -> Result<(Cluster, String), CommandError> {
    let directory = LocalDirectory::open(&args.dir, &session.seams)?;
    directory.check_metadata()?;
    let mut known = directory.addresses()?;
    let listen = match (&args.listen, &known.namenode) {
        (Some(typed), _) => typed.clone(),
        (None, Some(last)) => last.clone(),
        (None, None) => NAMENODE_DEFAULT.to_owned(),
    };
    let datanodes = args.datanodes.map_or(known.datanodes.len(), usize::from);
    let datanodes = if datanodes == 0 { DATANODES_DEFAULT } else { datanodes };
    if datanodes < known.datanodes.len() {
        session.messages.warn(&format!(
            "starting only {datanodes} of the {} datanodes in this directory; files whose replicas are \
             all on the other datanodes will be unreadable",
            known.datanodes.len()
        ));
    }
    let counts =
        Counts { namenodes: namenode_count(session, args, &directory, &known)?, datanodes };
    let mut namenode = session.file.namenode.clone();
    settings::warn_if_relative(&session.messages, &args.dir, false);
    settings::expand_namenode(&mut namenode)?;
    warn_of_overrides(session, datanodes);
    memory::check(session, memory::of_local(session, counts.namenodes, datanodes), None);
    namenode.listen = listen;
    namenode.reset_security = args.reset_security;
    namenode.join_token_file = None;
    namenode.http = args.http.clone().or(namenode.http);
    if args.secure {
        if directory.has_member(0) && !has_identity(&directory.namenode(0)) {
            return Err(CommandError::request(
                format!(
                    "{} has an open group of namenodes, which --secure cannot convert",
                    args.dir.display()
                ),
                "choose another --dir, or run the servers one by one and follow docs/security.md",
            ));
        }
        namenode.secure = Some(SecureMode::Required);
    }
    namenode.insecure |= args.access.insecure;
    namenode.http_read_only |= args.http_read_only;
    if let Some(dead_after) = args.dead_after {
        namenode.dead_after = Some(doldam_runtime::config::HumanDuration(dead_after));
    }
    let web = args.names.web_of(&mut namenode, session);
    // An earlier cluster may have the default address for its web UI.
    let is_free =
        |address: &&str| namenode.http.as_deref().or(known.http.as_deref()) != Some(*address);
    let usual = (namenode.listen == NAMENODE_DEFAULT).then_some(server::S3_DEFAULT);
    let usual = known.s3.as_deref().or(usual).filter(is_free);
    let is_secured = namenode.secure.is_some() || has_identity(&directory.namenode(0));
    let access = Access::fixed(namenode.insecure, is_secured);
    let (listener, s3) = s3::listen(session, args.s3.as_deref(), usual, &access).await?;
    known.s3 = Some(s3.clone());
    let cluster =
        Cluster::start(session, directory, known, namenode.clone(), counts, &web, tasks).await?;
    s3::serve(
        session,
        listener,
        is_secured,
        &namenode,
        Arc::clone(&cluster.identity),
        cluster.namenodes.clone(),
        tasks,
    )?;
    wait_until_live(session, &cluster).await?;
    Ok((cluster, s3))
}

/// Returns the number of namenodes to start. The number must cover every namenode that already has a directory, because
/// their group needs a quorum.
fn namenode_count(
    session: &Session,
    args: &LocalArgs,
    directory: &LocalDirectory,
    known: &Addresses,
) -> Result<usize, CommandError> {
    let last = (0..MEMBERS_MAX).rfind(|index| directory.has_namenode(*index)).unwrap_or(0);
    let Some(count) = args.namenodes.map(usize::from) else {
        return Ok((last.max(known.other_namenodes.len()) + 1).min(MEMBERS_MAX));
    };
    if count <= last {
        return Err(CommandError::request(
            format!(
                "{} has {} namenodes, but --namenodes is {count}",
                args.dir.display(),
                last + 1
            ),
            format!(
                "omit --namenodes; to run fewer, first remove the last ones with `doldam admin remove-member`, and \
                 delete their directories, such as {}",
                directory.namenode(last).display()
            ),
        ));
    }
    if count.is_multiple_of(2) {
        session.messages.warn(
            "the last of an even number of namenodes adds no fault tolerance; use an odd number",
        );
    }
    Ok(count)
}

async fn wait_until_live(session: &Session, cluster: &Cluster) -> Result<(), CommandError> {
    let addresses = cluster.namenodes.join(",");
    let error = || CommandError::cluster("reach", format!("the namenode at {addresses}"));
    let client = operator_client(&cluster.identity, &session.seams, &cluster.namenodes)
        .await
        .map_err(error())?;
    let deadline = session.now() + LIVE_WITHIN;
    loop {
        let report = client.report().await.map_err(error())?;
        let live = report.datanodes.iter().filter(|node| {
            node.node.state == NodeState::Live && cluster.datanodes.contains(&node.node.address)
        });
        let live = live.count();
        if live == cluster.datanodes.len() {
            return Ok(());
        }
        if session.now() >= deadline {
            return Err(CommandError::Unmet {
                what: format!("only {live} of {} datanodes are live", cluster.datanodes.len()),
                next_step: "run with -v and check the log".to_owned(),
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
