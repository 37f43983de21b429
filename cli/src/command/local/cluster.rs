//! Starts the servers of a local cluster in sequence, as background tasks that stop together.

use std::io;
use std::sync::Arc;

use doldam_client::security::ServerRole;
use doldam_datanode::{DatanodeConfig, DatanodeHandle};
use doldam_namenode::NamenodeConfig;
use doldam_runtime::descriptors;
use doldam_runtime::security::Identity;
use doldam_runtime::tasks::BackgroundTasks;
use doldam_web::Web;

use super::directory::{Addresses, LocalDirectory};
use super::namenodes::{Launcher, Namenode, invite, tasks_that_outlive};
use crate::config::NAMENODE_DEFAULT;
use crate::error::CommandError;
use crate::server::{self, io_kind};
use crate::session::Session;

/// The address that binds any free local port. The chosen port is saved for the next start.
pub(super) const ANY_PORT: &str = "127.0.0.1:0";
/// The web UI's address if the namenode listens on its default address.
const HTTP_DEFAULT: &str = "127.0.0.1:8021";

/// How many servers to start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Counts {
    pub(crate) namenodes: usize,
    pub(crate) datanodes: usize,
}

/// The running servers of a local cluster.
pub(crate) struct Cluster {
    /// `HOST:PORT` of each namenode; never empty.
    pub(crate) namenodes: Vec<String>,
    /// `HOST:PORT` of the web UI.
    pub(crate) http: Option<String>,
    /// `HOST:PORT` of each datanode.
    pub(crate) datanodes: Vec<String>,
    pub(super) members: Vec<Namenode>,
    _datanodes: Vec<DatanodeHandle>,
    pub(crate) directory: LocalDirectory,
    pub(super) web: Web,
    /// The security identity of the first namenode.
    pub(crate) identity: Arc<Identity>,
}

impl Cluster {
    /// Starts the namenodes with the settings in `namenode`, and then the datanodes, at their previous addresses.
    ///
    /// # Errors
    /// Fails if a server does not start. The servers that did start keep running in `tasks`.
    pub(crate) async fn start(
        session: &Session,
        directory: LocalDirectory,
        mut known: Addresses,
        mut namenode: NamenodeConfig,
        counts: Counts,
        web: &Web,
        tasks: &BackgroundTasks,
    ) -> Result<Self, CommandError> {
        let count = counts.datanodes;
        descriptors::share_between(count + counts.namenodes);
        if namenode.http.is_none() {
            namenode.http = Some(free_http_address(session, &known, &namenode.listen).await);
        }
        // With fewer datanodes than replicas, every file would stay under-replicated forever.
        namenode.default_replication = namenode.default_replication.min(count as u32);
        let insecure = namenode.insecure;
        let launcher = Launcher { session, directory: &directory, first: namenode, web, tasks };
        let namenodes = launcher.start(counts.namenodes, &mut known).await?;
        let addresses: Vec<String> =
            namenodes.iter().map(|node| node.handle.local_addr().to_owned()).collect();
        web.serve(addresses.clone());
        let tasks = &tasks_that_outlive(&namenodes, tasks);
        let identity = Arc::clone(namenodes[0].handle.identity());
        // A datanode uses the join token only if it has no valid certificate.
        let join_token =
            invite(session, &identity, &addresses, ServerRole::Datanode, count).await?;
        let mut handles = Vec::with_capacity(count);
        for index in 0..count {
            let config = DatanodeConfig {
                dirs: vec![directory.datanode(index)],
                namenodes: addresses.clone(),
                data_threads: data_threads(session.file.datanode.data_threads, count),
                auto_format: true,
                insecure,
                join_token: join_token.clone(),
                join_token_file: None,
                name: None,
                host: None,
                advertise: None,
                advertise_external: None,
                http: None,
                metrics_listen: None,
                ..session.file.datanode.clone()
            };
            let last = known.datanodes.get(index).cloned();
            handles.push(start_datanode(session, config, last, tasks).await?);
        }
        let datanodes: Vec<String> =
            handles.iter().map(|node| node.local_addr().to_owned()).collect();
        let http = namenodes.iter().find_map(|node| node.handle.http_addr()).map(ToOwned::to_owned);
        known.http = http.clone().or(known.http);
        // Keep the saved addresses of datanodes that are not started this time.
        known.datanodes.splice(..count.min(known.datanodes.len()), datanodes.iter().cloned());
        directory.keep(&known)?;
        Ok(Self {
            http,
            namenodes: addresses,
            datanodes,
            members: namenodes,
            _datanodes: handles,
            directory,
            web: web.clone(),
            identity,
        })
    }
}

/// Chooses the web UI's default address: the previous one, or else `HTTP_DEFAULT` if the namenode uses its default
/// address. Falls back to any free port.
async fn free_http_address(session: &Session, known: &Addresses, listen: &str) -> String {
    let usual = if listen == NAMENODE_DEFAULT { HTTP_DEFAULT } else { ANY_PORT };
    let wanted = known.http.clone().unwrap_or_else(|| usual.to_owned());
    match session.seams.net.bind(&wanted).await {
        Ok(_free) => wanted,
        Err(_taken) => ANY_PORT.to_owned(),
    }
}

/// Starts a datanode at its previous address `last`, or on any free port if that address is in use.
async fn start_datanode(
    session: &Session,
    mut config: DatanodeConfig,
    last: Option<String>,
    tasks: &BackgroundTasks,
) -> Result<DatanodeHandle, CommandError> {
    let error = |error| server::not_started("a datanode", error);
    if let Some(last) = last {
        config.listen.clone_from(&last);
        match doldam_datanode::run(config.clone(), session.seams.clone(), tasks).await {
            Err(cause) if io_kind(&cause) == Some(io::ErrorKind::AddrInUse) => {
                session
                    .messages
                    .note(&format!("{last} is in use; moving its datanode to another port"));
            }
            started => return started.map_err(error),
        }
    }
    ANY_PORT.clone_into(&mut config.listen);
    doldam_datanode::run(config, session.seams.clone(), tasks).await.map_err(error)
}

/// Returns the number of data threads per datanode. By default, the datanodes divide this machine's processors among
/// themselves.
fn data_threads(configured: usize, datanodes: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if configured > 0 { configured } else { (cores / datanodes).max(1) }
}
