//! The namenodes of a local cluster: a lone one, or the members of a group.
//!
//! Each member has its own tasks, so that removing one with `admin remove-member` does not stop the others.

use std::time::Duration;

use doldam_client::security::{JoinToken, ServerRole};
use doldam_namenode::{NamenodeConfig, NamenodeError, NamenodeHandle};
use doldam_proto::wire::{GroupView, MemberRole};
use doldam_runtime::security::Identity;
use doldam_runtime::tasks::{BackgroundTasks, with_causes};
use doldam_web::Web;
use futures::future::{join_all, try_join_all};

use super::directory::{Addresses, LocalDirectory};
use crate::error::CommandError;
use crate::server::security::operator_client;
use crate::server::{self, STOP_GRACE};
use crate::session::Session;

/// The distance between the ports of consecutive namenodes: 8020, 8120, 8220. A member of a group cannot change its
/// address. So it avoids ephemeral ports, which the system may give to an outgoing connection while the member is
/// stopped.
const PORT_STEP: usize = 100;
/// How long the members may take to elect a leader and to become voters.
const FORMED_WITHIN: Duration = Duration::from_mins(1);
/// How often the members are polled while waiting for the group to form.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running namenode.
pub(super) struct Namenode {
    pub(super) handle: NamenodeHandle,
    tasks: BackgroundTasks,
    /// Whether this namenode has its own `tasks`, instead of sharing the cluster's.
    is_supervised: bool,
}

/// Starts the namenodes of a local cluster.
pub(super) struct Launcher<'a> {
    pub(super) session: &'a Session,
    pub(super) directory: &'a LocalDirectory,
    /// The settings of the first namenode. Only that one serves HTTP.
    pub(super) first: NamenodeConfig,
    pub(super) web: &'a Web,
    /// The tasks of the whole cluster.
    pub(super) tasks: &'a BackgroundTasks,
}

impl Launcher<'_> {
    /// Starts `count` namenodes, records their addresses in `known`, and waits until they have formed their group.
    ///
    /// # Errors
    /// Fails if a namenode does not start, or no leader is elected.
    pub(super) async fn start(
        &self,
        count: usize,
        known: &mut Addresses,
    ) -> Result<Vec<Namenode>, CommandError> {
        known.other_namenodes.truncate(count - 1);
        let (mut existing, mut new): (Vec<usize>, Vec<usize>) =
            (0..count).partition(|index| self.directory.has_namenode(*index));
        if existing.is_empty() {
            existing.push(new.remove(0));
        }
        // Start the existing members concurrently, because a damaged member needs the others to rebuild itself.
        let starts = existing.iter().map(|index| {
            let is_other = |other: &&usize| *other != index;
            let others = existing.iter().filter(is_other);
            // The other members' addresses are needed only to resume an interrupted join. A lone namenode would refuse
            // to start if it were given any.
            let others = others
                .filter(|_| self.directory.has_member(*index))
                .filter_map(|other| self.address(known, *other));
            let listen = self.address(known, *index).unwrap_or_else(|| self.with_port(0));
            self.start_one(*index, count, listen, others.collect(), None)
        });
        let mut started: Vec<(usize, Namenode)> =
            existing.iter().copied().zip(try_join_all(starts).await?).collect();
        for (index, namenode) in &started {
            known.set_namenode(*index, namenode.handle.local_addr());
        }
        for index in new {
            let seeds = started.iter().map(|(_, namenode)| namenode.handle.local_addr().to_owned());
            let seeds: Vec<String> = seeds.collect();
            let listen = match self.address(known, index) {
                Some(listen) if index == 0 => listen,
                _ => self.choose_address(known, index).await?,
            };
            let former = known.namenode(index).unwrap_or(&listen);
            self.remove_former(&started, former, &seeds).await?;
            known.set_namenode(index, &listen);
            self.directory.keep(known)?;
            let token = invite(
                self.session,
                started[0].1.handle.identity(),
                &seeds,
                ServerRole::Namenode,
                1,
            )
            .await?;
            let namenode = self.start_one(index, count, listen, seeds, token).await?;
            known.set_namenode(index, namenode.handle.local_addr());
            started.push((index, namenode));
        }
        started.sort_by_key(|(index, _)| *index);
        let mut namenodes: Vec<Namenode> = started.into_iter().map(|(_, node)| node).collect();
        if count > 1 {
            self.wait_until_formed(&mut namenodes).await?;
        }
        Ok(namenodes)
    }

    /// The address on which namenode `index` listens, if it is configured or known.
    fn address(&self, known: &Addresses, index: usize) -> Option<String> {
        let address = if index == 0 { Some(&*self.first.listen) } else { known.namenode(index) };
        address.map(ToOwned::to_owned)
    }

    /// Returns the address with this port on the first namenode's host.
    fn with_port(&self, port: usize) -> String {
        let host = self.first.listen.rsplit_once(':').map_or("127.0.0.1", |(host, _)| host);
        format!("{host}:{port}")
    }

    /// Chooses a free address for the new member `index`, preferring the first namenode's port plus a multiple of
    /// `PORT_STEP`.
    async fn choose_address(
        &self,
        known: &Addresses,
        index: usize,
    ) -> Result<String, CommandError> {
        let first = known.namenode(0).and_then(|first| first.rsplit_once(':')?.1.parse().ok());
        let usual = first.map(|first: usize| self.with_port(first + index * PORT_STEP));
        let net = &self.session.seams.net;
        if let Some(usual) = usual
            && !known.datanodes.contains(&usual)
            && net.bind(&usual).await.is_ok()
        {
            return Ok(usual);
        }
        let bound = net.bind(&self.with_port(0)).await.and_then(|free| free.local_addr());
        bound.map_err(|error| server::not_started(&name(index), error))
    }

    /// Removes the member at `address` from the namenode group if it is still listed, because its directory was
    /// deleted.
    async fn remove_former(
        &self,
        started: &[(usize, Namenode)],
        address: &str,
        seeds: &[String],
    ) -> Result<(), CommandError> {
        let mut members = started.iter().flat_map(|(_, namenode)| namenode.handle.group().members);
        if !members.any(|member| member.address == address) {
            return Ok(());
        }
        let removal = async {
            let client =
                operator_client(started[0].1.handle.identity(), &self.session.seams, seeds).await?;
            // Check the membership again through the leader, because the lists that were checked above may be out of
            // date.
            if client.members().await?.members.iter().any(|member| member.address == address) {
                client.remove_member(address).await?;
            }
            Ok::<_, doldam_client::ClientError>(())
        };
        removal.await.map_err(|error| CommandError::Server {
            what: format!("cannot replace the namenode at {address}, whose directory is missing"),
            next_step: NO_QUORUM.to_owned(),
            source: Some(Box::new(error)),
        })
    }

    async fn start_one(
        &self,
        index: usize,
        count: usize,
        listen: String,
        join: Vec<String>,
        join_token: Option<JoinToken>,
    ) -> Result<Namenode, CommandError> {
        let mut config = NamenodeConfig {
            dir: self.directory.namenode(index),
            listen,
            join,
            join_token,
            ..self.first.clone()
        };
        if index > 0 {
            (config.http, config.metrics_listen) = (None, None);
            (config.advertise, config.advertise_external) = (None, None);
            // Give each member its own audit log, because each rotates its file independently.
            if let Some(path) = &mut config.audit_log {
                path.as_mut_os_string().push(format!("-{}", index + 1));
            }
        }
        let tasks = if count == 1 { self.tasks.clone() } else { self.supervised(index) };
        let routes = (index == 0).then(|| server::http_routes(self.web, config.http_read_only));
        let seams = self.session.seams.clone();
        match doldam_namenode::run(config, seams, &tasks, routes).await {
            Ok(handle) => {
                server::data_mover::attach(&handle, self.session.client_config());
                Ok(Namenode { handle, tasks, is_supervised: count > 1 })
            }
            Err(error) if count == 1 => Err(server::namenode_not_started("the namenode", error)),
            Err(NamenodeError::Listen { address, source }) if index > 0 => {
                Err(CommandError::Server {
                    what: format!("cannot start {}: cannot listen at {address}", name(index)),
                    next_step:
                        "stop the process that uses this port; a member cannot change its address"
                            .to_owned(),
                    source: Some(Box::new(source)),
                })
            }
            Err(error) => Err(server::namenode_not_started(&name(index), error)),
        }
    }

    /// Creates the task set for member `index`, which stops when the cluster stops. If the member fails, the whole
    /// cluster stops, unless the member was removed from the group.
    fn supervised(&self, index: usize) -> BackgroundTasks {
        let tasks = self.tasks.isolated();
        let (member, cluster) = (tasks.clone(), self.tasks.clone());
        let (messages, dir) = (self.session.messages.clone(), self.directory.namenode(index));
        self.tasks.spawn(name(index), async move {
            let (cluster_stops, member_stops) = (cluster.stopping(), member.stopping());
            tokio::select! {
                biased;
                () = cluster_stops.cancelled() => {}
                () = member_stops.cancelled() => {}
            }
            let stopped = member.shutdown(STOP_GRACE).await;
            match (member.first_failure(), stopped) {
                (Some(failure), _) if server::is_removal(&failure) => messages.warn(&format!(
                    "{} was removed from the group and has stopped{}; delete {} to let it rejoin at the next start",
                    name(index),
                    if index == 0 { ", and the web UI with it" } else { "" },
                    dir.display()
                )),
                (Some(failure), _) => {
                    cluster.fail(&format!("{} of {}", failure.name, name(index)), &failure.cause);
                }
                (None, Err(late)) => cluster.fail(&format!("stop of {}", name(index)), &with_causes(&late)),
                (None, Ok(())) => {}
            }
        });
        tasks
    }

    /// Waits until one of `namenodes` is the leader and the others are voters. Drops any that were removed from the
    /// group.
    async fn wait_until_formed(&self, namenodes: &mut Vec<Namenode>) -> Result<(), CommandError> {
        let deadline = self.session.now() + FORMED_WITHIN;
        loop {
            namenodes.retain(|namenode| !namenode.tasks.stopping().is_cancelled());
            let views: Vec<GroupView> = namenodes.iter().map(|node| node.handle.group()).collect();
            let leader = views.iter().find(|view| view.epoch != 0 || view.group_id.is_empty());
            let is_formed = |leader: &GroupView| {
                views.iter().all(|view| has_final_role(leader, view.responder_id))
            };
            if leader.is_some_and(is_formed) {
                return Ok(());
            }
            if namenodes.is_empty() || self.session.now() >= deadline {
                let (what, next_step) = match leader {
                    Some(_) => ("not all namenodes became voters", "run with -v and check the log"),
                    None => ("the namenodes elected no leader", NO_QUORUM),
                };
                let (what, next_step) = (what.to_owned(), next_step.to_owned());
                return Err(CommandError::Unmet { what, next_step });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Creates a join token for `uses` servers, or returns `None` if `identity` shows that the cluster is not secured.
pub(super) async fn invite(
    session: &Session,
    identity: &Identity,
    namenodes: &[String],
    role: ServerRole,
    uses: usize,
) -> Result<Option<JoinToken>, CommandError> {
    if identity.cluster().is_none() {
        return Ok(None);
    }
    let token = async {
        let client = operator_client(identity, &session.seams, namenodes).await?;
        client.create_join_token(role, FORMED_WITHIN, uses as u32).await
    };
    token.await.map(Some).map_err(CommandError::cluster("create", "a join token"))
}

/// Returns a task set for the datanodes. It stops when `cluster` stops, but only after `namenodes` have stopped. A
/// leader takes a moment to stop, and would otherwise report the loss of all datanodes meanwhile.
pub(super) fn tasks_that_outlive(
    namenodes: &[Namenode],
    cluster: &BackgroundTasks,
) -> BackgroundTasks {
    let members = namenodes.iter().filter(|namenode| namenode.is_supervised);
    let members: Vec<BackgroundTasks> = members.map(|member| member.tasks.clone()).collect();
    if members.is_empty() {
        return cluster.clone();
    }
    let (tasks, stopping) = (cluster.child(), cluster.stopping());
    let last = tasks.clone();
    cluster.spawn("datanodes", async move {
        stopping.cancelled().await;
        join_all(members.iter().map(BackgroundTasks::finish)).await;
        last.finish().await;
    });
    tasks
}

/// The advice that is printed if too few members remain for a quorum.
const NO_QUORUM: &str = "start the missing members; if a majority is permanently lost, see `doldam namenode recover \
                         --help`";

/// Whether member `id` has reached its final role, according to the leader. That role is voter, except in a group of
/// two, whose second member stays a learner.
fn has_final_role(leader: &GroupView, id: u64) -> bool {
    let member = leader.members.iter().find(|member| member.id == id);
    member.is_some_and(|member| member.role() != MemberRole::Learner || leader.members.len() == 2)
}

/// Names namenode `index` in messages, counting from 1 as the directories do.
fn name(index: usize) -> String {
    format!("namenode {}", index + 1)
}
