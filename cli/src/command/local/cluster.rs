//! The parts of a local cluster, started one after another under one set of tasks.

use std::io;
use std::sync::Arc;

use doldam_client::security::ServerRole;
use doldam_datanode::{DatanodeConfig, DatanodeHandle};
use doldam_namenode::NamenodeConfig;
use doldam_runtime::descriptors;
use doldam_runtime::security::Identity;
use doldam_runtime::tasks::BackgroundTasks;
use doldam_web::Web;

use super::folder::{Addresses, Folder};
use super::namenodes::{Launcher, Namenode, invite, tasks_that_outlive};
use crate::config::NAMENODE_DEFAULT;
use crate::error::CommandError;
use crate::server::{self, io_kind};
use crate::session::Session;

/// Any free port of this machine; the choice is kept for next time.
const ANY_PORT: &str = "127.0.0.1:0";
/// The page of a namenode at its usual port.
const HTTP_DEFAULT: &str = "127.0.0.1:8021";

/// How many servers to start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Counts {
    pub(crate) namenodes: usize,
    pub(crate) datanodes: usize,
}

/// All parts, serving.
pub(crate) struct Cluster {
    /// `HOST:PORT` of each namenode; never empty.
    pub(crate) namenodes: Vec<String>,
    /// `HOST:PORT` of the page.
    pub(crate) http: Option<String>,
    /// `HOST:PORT` of each datanode.
    pub(crate) datanodes: Vec<String>,
    _namenodes: Vec<Namenode>,
    _datanodes: Vec<DatanodeHandle>,
    pub(crate) folder: Folder,
    /// That of the first namenode.
    pub(crate) identity: Arc<Identity>,
}

impl Cluster {
    /// Starts the namenodes with the settings `namenode`, and the datanodes, at their previous addresses.
    ///
    /// # Errors
    /// If any part does not start; `tasks` then still runs what did.
    pub(crate) async fn start(
        session: &Session,
        folder: Folder,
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
        // With fewer datanodes than replicas every file would be in debt for ever.
        namenode.default_replication = namenode.default_replication.min(count as u32);
        let launcher = Launcher { session, folder: &folder, first: namenode, web, tasks };
        let namenodes = launcher.start(counts.namenodes, &mut known).await?;
        let addresses: Vec<String> =
            namenodes.iter().map(|node| node.handle.local_addr().to_owned()).collect();
        web.serve(addresses.clone());
        let tasks = &tasks_that_outlive(&namenodes, tasks);
        let identity = Arc::clone(namenodes[0].handle.identity());
        // A datanode uses it only if it has no valid identity.
        let join_token =
            invite(session, &identity, &addresses, ServerRole::Datanode, count).await?;
        let mut handles = Vec::with_capacity(count);
        for index in 0..count {
            let config = DatanodeConfig {
                dirs: vec![folder.datanode(index)],
                namenodes: addresses.clone(),
                data_threads: data_threads(session.file.datanode.data_threads, count),
                auto_format: true,
                join_token: join_token.clone(),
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
        // Those that are not started this time keep their places.
        known.datanodes.splice(..count.min(known.datanodes.len()), datanodes.iter().cloned());
        folder.keep(&known)?;
        Ok(Self {
            http,
            namenodes: addresses,
            datanodes,
            _namenodes: namenodes,
            _datanodes: handles,
            folder,
            identity,
        })
    }
}

/// Where the page is if nobody says: where it was last time, or beside the namenode's usual port, or anywhere.
async fn free_http_address(session: &Session, known: &Addresses, listen: &str) -> String {
    let usual = if listen == NAMENODE_DEFAULT { HTTP_DEFAULT } else { ANY_PORT };
    let wanted = known.http.clone().unwrap_or_else(|| usual.to_owned());
    match session.seams.net.bind(&wanted).await {
        Ok(_free) => wanted,
        Err(_taken) => ANY_PORT.to_owned(),
    }
}

/// Starts a datanode at its `last` address, or at any if someone else has taken that meanwhile.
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

/// All datanodes share the processors of this machine.
fn data_threads(configured: usize, datanodes: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if configured > 0 { configured } else { (cores / datanodes).max(1) }
}
