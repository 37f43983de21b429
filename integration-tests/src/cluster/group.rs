//! Several namenodes in one [`Cluster`]. A namenode is identified by its index; the first has index 0.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use doldam_client::{Group, MemberRole};
use doldam_proto::wire::MembersRequest;
use doldam_proto::wire::member_service_client::MemberServiceClient;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use super::network::{Host, Network};
use super::port::ReservedPort;
use super::process::Server;
use super::{Cluster, place, server_command};

/// The timeout for requesting the group membership from a namenode. It is needed because a paused namenode never
/// responds.
pub(super) const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// A namenode's data directory and addresses. The namenode may be running or stopped.
#[derive(Debug)]
pub struct Namenode {
    /// The namenode's data directory.
    pub dir: PathBuf,
    /// `HOST:PORT` for clients, datanodes and other namenodes.
    pub address: String,
    /// `HOST:PORT` of the namenode's web UI. `None` for the first namenode if the layout specifies no group.
    pub http: Option<String>,
    host: Host,
    _ports: [Option<ReservedPort>; 2],
}

impl Namenode {
    pub(super) fn new(network: Option<&Network>, index: usize, dir: PathBuf, http: bool) -> Self {
        let host = Host::namenode(index);
        let (address, port) = place(network, host);
        let (http, http_port) = match network {
            _ if !http => (None, None),
            Some(network) => (Some(network.http_address(host)), None),
            None => {
                let (address, port) = place(None, host);
                (Some(address), port)
            }
        };
        Self { dir, address, http, host, _ports: [port, http_port] }
    }

    pub(super) fn command(&self, network: Option<&Network>, settings: &Path) -> Command {
        let mut command = server_command(network, self.host, "namenode", settings);
        command.arg("--dir").arg(&self.dir).args(["--listen", &self.address]);
        command.args(self.http.iter().flat_map(|http| ["--http", http]));
        command
    }

    /// Opens a gRPC channel to this namenode only. The channel neither retries nor follows the leader.
    pub async fn channel(&self) -> Option<Channel> {
        Endpoint::from_shared(format!("http://{}", self.address)).unwrap().connect().await.ok()
    }

    /// Returns the group's members and leader as this namenode sees them, or `None` if it does not respond.
    pub async fn view(&self) -> Option<Group> {
        let request = async {
            let mut service = MemberServiceClient::new(self.channel().await?);
            service.members(MembersRequest::default()).await.ok()
        };
        Some(timeout(VIEW_TIMEOUT, request).await.ok()??.into_inner().into())
    }
}

impl Cluster {
    /// Starts one more namenode with `--join`, without waiting for it. Returns its index.
    ///
    /// Its directory is `namenode-INDEX`, next to that of the first namenode.
    pub fn add_namenode(&mut self) -> usize {
        let index = self.namenodes.len();
        let name = format!("namenode-{index}");
        let dir = self.namenodes[0].dir.with_file_name(&name);
        self.namenodes.push(Namenode::new(self.network.as_ref(), index, dir, true));
        self.address = format!("{},{}", self.address, self.namenodes[index].address);
        let log = self.folder().join(format!("{name}.log"));
        let mut command = self.join_command(index);
        self.invite(&mut command, "namenode");
        self.added.push(Server::start(&name, command, &log));
        index
    }

    /// Returns the process of the namenode with `index`.
    pub fn server(&mut self, index: usize) -> &mut Server {
        match index.checked_sub(1) {
            None => &mut self.namenode,
            Some(added) => &mut self.added[added],
        }
    }

    /// Builds the command that starts a namenode without `--join`.
    pub fn namenode_command(&self, index: usize) -> Command {
        self.namenodes[index].command(self.network.as_ref(), &self.settings)
    }

    /// Builds the command that starts a namenode with a `--join` argument for every other namenode.
    pub fn join_command(&self, index: usize) -> Command {
        let mut command = self.namenode_command(index);
        for (_, other) in self.namenodes.iter().enumerate().filter(|(other, _)| *other != index) {
            command.args(["--join", &other.address]);
        }
        command
    }

    /// Starts a stopped namenode with `--join`.
    pub fn restart_joining(&mut self, index: usize) {
        let command = self.join_command(index);
        self.server(index).restart_as(command);
    }

    /// Starts a stopped namenode without `--join`.
    pub fn restart_alone(&mut self, index: usize) {
        let command = self.namenode_command(index);
        self.server(index).restart_as(command);
    }

    /// Waits until exactly `members` form the group, all as voters that have caught up. Returns the leader.
    pub async fn wait_for_group(&self, members: &[usize]) -> usize {
        let is_complete =
            |view: &Group| view.members.len() == members.len() && view.voters() == members.len();
        self.wait_for_agreement(members, is_complete).await
    }

    /// Waits until one of `members` leads and the others have caught up with it. Returns the leader.
    pub async fn wait_for_leader(&self, members: &[usize]) -> usize {
        self.wait_for_agreement(members, |_| true).await
    }

    async fn wait_for_agreement(&self, members: &[usize], holds: impl Fn(&Group) -> bool) -> usize {
        // The current term, and the log index that all members must reach. That index is fixed when the term is first
        // seen, because under load the followers might never be seen to reach the leader's latest index.
        let goal = Mutex::new(None);
        self.until(&format!("the namenodes {members:?} agree and have caught up"), || async {
            let views = join_all(members.iter().map(|index| self.view_of(*index))).await;
            let views: Vec<Group> = views.into_iter().collect::<Option<_>>()?;
            let (term, address) = (views[0].term, &views[0].leader()?.address);
            let leader = members.iter().position(|it| self.namenodes[*it].address == *address)?;
            let mut applied = Vec::new();
            for (index, view) in members.iter().zip(&views) {
                let own = &self.namenodes[*index].address;
                let own = view.members.iter().find(|member| member.address == *own)?;
                let agrees = view.term == term && view.leader()?.address == *address;
                if !agrees || own.role == MemberRole::Learner || !holds(view) {
                    return None;
                }
                applied.push(own.applied_index);
            }
            let mut goal = goal.lock();
            goal.take_if(|(of, _)| *of != term);
            let (_, goal) = *goal.get_or_insert((term, applied[leader]));
            applied.iter().all(|index| *index >= goal).then_some(members[leader])
        })
        .await
    }

    /// Describes the group's members and leader as each namenode sees them, for a failure message.
    pub(super) async fn describe_views(&self) -> String {
        if self.added.is_empty() {
            return String::new();
        }
        let views =
            join_all((0..self.namenodes.len()).map(|index| self.view_of(index))).await.into_iter();
        views.enumerate().map(|(index, view)| format!("\nnamenode {index}: {view:?}")).collect()
    }
}
