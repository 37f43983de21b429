//! Runs a *listed* namenode, whose `join` setting contains its own address. It waits for the others without a time
//! limit. [`engine::formation`](crate::engine::formation) decides whether it creates the cluster.

use std::pin::pin;
use std::time::Duration;

use doldam_proto::id::ClusterId;
use doldam_runtime::clock::Uptime;
use doldam_runtime::security::EnrollError;
use doldam_runtime::tasks::with_causes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{info, warn};

use super::Server;
use super::rivals::{self, Rivals};
use crate::directory::{LOCK_FILE, StartError, identity};
use crate::engine::formation::{Founder, Obstacle, Report, Roster, Standing};
use crate::error::{GroupError, NamenodeError};
use crate::member::{self, inquiry, lifecycle};
use crate::role::Role;
use crate::security::SecurityError;
use crate::setup::Setup;

const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// The pause after a failed join. Each attempt writes to the directory.
const JOIN_PAUSE: Duration = Duration::from_secs(2);
/// The least time before a warning with a new cause, and before one that repeats the previous cause.
const WARN_AFTER: Duration = Duration::from_secs(3);
const REPEAT_AFTER: Duration = Duration::from_secs(30);

const NO_TOKEN: &str = "it has no join token; once the cluster exists, create one with `doldam admin join-token \
                        --role namenode`, and pass it with --join-token-file";
const HAS_DATANODES: &str = "datanodes still hold the data of an existing one";
const IF_LOST: &str = "Check that all namenodes run, with their disks mounted. Only if the quorum is permanently \
                       lost, run `doldam namenode recover` on a survivor, or restore a backup; see \
                       docs/high-availability.md";

/// What a listed namenode reports to the others.
pub(crate) struct Listed {
    roster: Roster,
    /// Its standing while it does not run a cluster.
    standing: Mutex<Standing>,
}

impl Listed {
    pub(super) fn new(roster: Roster) -> Self {
        Self { roster, standing: Mutex::new(Standing::Occupied) }
    }

    fn end_emptiness(&self) {
        let mut standing = self.standing.lock();
        if matches!(*standing, Standing::Empty(_)) {
            *standing = Standing::Occupied;
        }
    }

    pub(super) fn report(&self, role: &Role) -> Report {
        let cluster = ClusterId::from_slice(&role.view().cluster_id);
        self.roster.report(cluster.map_or(*self.standing.lock(), Standing::Holds))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    Alone,
    AsMember,
}

/// Runs the namenode until the server stops.
pub(super) async fn run(server: &Server, listed: &Listed) -> Result<(), NamenodeError> {
    let setup = &server.setup;
    let stopping = setup.tasks.stopping();
    let warned_at = setup.seams.clock.now();
    let mut wait = Wait { setup, listed, has_datanodes: false, warned_at, why: String::new() };
    while !stopping.is_cancelled() {
        let start = stopping.run_until_cancelled(Box::pin(wait.until_decided())).await;
        // This must precede every request whose response is stored in the directory.
        listed.end_emptiness();
        if start.ok_or(GroupError::Stopped)?? == Start::Alone {
            if setup.config.secure.is_none() {
                // This refuses a join token that suggests security on an open cluster's directory.
                server.prepare_security().await?;
            }
            tokio::select! {
                biased;
                ended = Box::pin(server.run_alone()) => ended?,
                never = Box::pin(rivals::watch(setup, &listed.roster)) => match never {},
            }
            continue;
        }
        let as_member = async {
            enroll(server).await?;
            lifecycle::run(setup, server).await
        };
        let Err(error) = Box::pin(as_member).await else { break };
        let has_started = server.ready.lock().is_none();
        let Some(why) = reason_to_wait(&error).filter(|_| !has_started) else { return Err(error) };
        wait.explain(why);
        stopping.run_until_cancelled(sleep(JOIN_PAUSE)).await;
    }
    Ok(())
}

/// Gets a certificate if one is needed. That never ends if the token's cluster is lost, so this repeats a warning.
async fn enroll(server: &Server) -> Result<(), NamenodeError> {
    let mut prepared = pin!(server.prepare_security());
    loop {
        if let Ok(result) = timeout(REPEAT_AFTER, &mut prepared).await {
            return result;
        }
        warn!(
            "this namenode has a join token, so it creates no cluster, but no leader has accepted it. {IF_LOST}"
        );
    }
}

/// Describes `error` if the join can succeed later, without a change to this namenode.
fn reason_to_wait(error: &NamenodeError) -> Option<String> {
    match error {
        NamenodeError::Security(SecurityError::Enroll(EnrollError::Unreachable(why)))
        | NamenodeError::Group(GroupError::Unreachable { why }) => {
            Some(format!("cannot join the cluster: {why}. {IF_LOST}"))
        }
        NamenodeError::Group(GroupError::Refused(_) | GroupError::WrongCluster { .. }) => {
            Some(with_causes(error))
        }
        _ => None,
    }
}

struct Wait<'a> {
    setup: &'a Setup,
    listed: &'a Listed,
    /// Whether a datanode has named a group with a listed member.
    has_datanodes: bool,
    warned_at: Uptime,
    /// The cause in the last warning.
    why: String,
}

impl Wait<'_> {
    async fn until_decided(&mut self) -> Result<Start, NamenodeError> {
        let Setup { config, seams, .. } = self.setup;
        if member::has_lost_identity(seams.disk.as_ref(), &config.dir) {
            return Ok(Start::AsMember);
        }
        let found = identity::read(seams.disk.as_ref(), &config.dir)
            .map_err(|source| StartError::Identity { dir: config.dir.clone(), source })?;
        match found {
            None => self.while_empty().await,
            Some(found) if found.format == identity::MEMBER_FORMAT => Ok(Start::AsMember),
            Some(found) => {
                self.while_rival_exists(found.cluster).await;
                Ok(Start::Alone)
            }
        }
    }

    async fn while_rival_exists(&mut self, own: ClusterId) {
        // Each namenode announces its cluster before it asks, so of two that start together, one sees the other.
        *self.listed.standing.lock() = Standing::Holds(own);
        let mut rivals = Rivals::new(self.setup, &self.listed.roster);
        while let Some(why) = rivals.find(own).await {
            self.explain(why);
            sleep(JOIN_PAUSE).await;
        }
    }

    async fn while_empty(&mut self) -> Result<Start, NamenodeError> {
        let setup = self.setup;
        let Listed { roster, standing } = self.listed;
        let is_secured = setup.role.security.is_secured();
        // A namenode that expects a join token must not create an open cluster.
        let may_format = setup.config.auto_format && (setup.config.secure.is_some() || !is_secured);
        let mut founder = Founder::new(roster).filter(|_| may_format);
        let period = setup.seams.random.next_id();
        let creates_from = Instant::now() + setup.probation();
        let mut may_create = false;
        loop {
            check_empty(setup)?;
            if has_credentials(setup).await {
                return Ok(Start::AsMember);
            }
            for history in setup.role.sightings.drain().await {
                self.has_datanodes |= history.addresses.iter().any(|it| roster.contains(it));
            }
            let mut exists = self.has_datanodes;
            if may_create && !exists {
                info!("all listed namenodes are empty; creating the cluster");
                return Ok(Start::Alone);
            }
            *standing.lock() = if exists { Standing::Occupied } else { Standing::Empty(period) };
            let obstacle = if exists {
                HAS_DATANODES.to_owned()
            } else if let Some(founder) = &mut founder {
                let round = inquiry::ask_others(setup, roster).await;
                let Err(obstacle) = founder.judge(&round) else {
                    // Give the datanodes of a lost cluster time to reconnect.
                    sleep_until(creates_from).await;
                    may_create = true;
                    continue;
                };
                exists = matches!(obstacle, Obstacle::NotEmpty(_));
                obstacle.to_string()
            } else if roster.position != 0 {
                "only the first listed namenode does that".to_owned()
            } else if setup.config.auto_format {
                "it has a join token file, but not --secure".to_owned()
            } else {
                "`auto_format` is off; check that the disk is mounted".to_owned()
            };
            let found = if is_secured {
                Err(NO_TOKEN.to_owned())
            } else {
                member::find_leader(setup).await
            };
            let Err(why) = found else { return Ok(Start::AsMember) };
            let why = format!("cannot create a cluster: {obstacle}. Cannot join one: {why}");
            self.explain(if exists { format!("{why}. {IF_LOST}") } else { why });
            sleep(ROUND_PAUSE).await;
        }
    }

    fn explain(&mut self, why: String) {
        let now = self.setup.seams.clock.now();
        let pause = if why == self.why { REPEAT_AFTER } else { WARN_AFTER };
        if now >= self.warned_at + pause {
            warn!(why, "this namenode is waiting for its cluster, and keeps retrying");
            self.warned_at = now;
            self.why = why;
        }
    }
}

/// Fails unless the directory is missing or empty. Metadata that appears later needs a restart, which loads its keys.
fn check_empty(setup: &Setup) -> Result<(), NamenodeError> {
    let disk = setup.seams.disk.as_ref();
    let dir = &setup.config.dir;
    let unusable = |source| StartError::Identity { dir: dir.clone(), source };
    if identity::read(disk, dir).map_err(unusable)?.is_some() {
        return Err(GroupError::DirectoryChanged { dir: dir.clone() }.into());
    }
    if disk.file_bytes(dir).map_err(StartError::io("reading", dir))?.is_some() {
        identity::require_empty(disk, dir, &[LOCK_FILE]).map_err(unusable)?;
    }
    Ok(())
}

/// Whether this namenode has a certificate, a cluster key or a join token. Each proves that a cluster was created.
async fn has_credentials(setup: &Setup) -> bool {
    let security = &setup.role.security;
    security.identity.cluster().is_some()
        || !security.keyring.ids().is_empty()
        || security.tokens.current().await.is_some()
}
