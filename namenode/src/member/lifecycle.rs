//! Takes a member's directory through its states: joining, running, installing a snapshot and rebuilding.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::id::{ClusterId, GroupId};
use doldam_runtime::address::namenode_address;
use doldam_runtime::disk::{create_dir_durably, make_private};
use doldam_runtime::tasks::{BackgroundTasks, with_causes};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{error, info, warn};

use super::directory::{self, Opened, remove_tree};
use super::identity::{self, MemberIdentity, State};
use super::join::{Search, view_of};
use super::log::LOG_DIR;
use super::probe::{self, Event};
use super::runner::{self, Ending, Running};
use super::snapshot::{Fetch, FetchError, blocking};
use super::{Member, salvage};
use crate::config::address;
use crate::directory::identity::{FILE_NAME, require_empty};
use crate::directory::{LOCK_FILE, STORE_DIR, StartError, lock_dir};
use crate::driver::Driver;
use crate::engine::membership::successor;
use crate::engine::records::security;
use crate::engine::tables::RECOVERY;
use crate::error::{GroupError, NamenodeError};
use crate::setup::Setup;

/// The pause after a failed snapshot transfer or rebuild.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The services that a namenode offers to its callers, which depend on the state of its member.
pub(crate) trait Services {
    /// Reports that `leader` has admitted this namenode under `address`, before the snapshot is downloaded.
    async fn admitted(&self, address: &str, leader: &str);

    /// Makes `member` respond to its peers.
    fn enter(&self, member: Arc<Member>);

    /// Forgets the member, the leader and the group.
    fn leave(&self);

    /// Reports that the namenode has started. Returns false if that was already reported.
    fn ready(&self, cluster: ClusterId) -> bool;

    /// Starts the leader's services in `tasks`. They carry over no state from an earlier leadership.
    async fn serve(&self, driver: Driver, tasks: &BackgroundTasks) -> Result<(), NamenodeError>;

    /// Stops the services that [`serve`](Self::serve) started, which closes the datanodes' streams.
    async fn stop_serving(&self, tasks: &BackgroundTasks);
}

/// Runs a member, or a namenode that is to become one, until the server stops.
pub(crate) async fn run(setup: &Setup, server: &impl Services) -> Result<(), NamenodeError> {
    let (disk, dir) = (Arc::clone(&setup.seams.disk), setup.config.dir.clone());
    let (_lock, found, is_lost) = blocking(move || {
        create_dir_durably(disk.as_ref(), &dir).map_err(StartError::io("creating", &dir))?;
        let lock = lock_dir(disk.as_ref(), &dir)?;
        if salvage::has_lost_identity(disk.as_ref(), &dir) {
            return Ok((lock, None, true));
        }
        let found = identity::read(disk.as_ref(), &dir)?;
        if found.is_none() {
            require_empty(disk.as_ref(), &dir, &[LOCK_FILE])
                .map_err(|source| StartError::Identity { dir: dir.clone(), source })?;
        }
        make_private(disk.as_ref(), &dir);
        Ok::<_, StartError>((lock, found, false))
    })
    .await?;
    let mut identity = match found {
        Some(found) => check_address(setup, found)?,
        None if is_lost => replace_lost_identity(setup).await?,
        None => new_identity(setup).await?,
    };
    loop {
        let stepped = match identity.state {
            State::Joining => join(setup, server, &mut identity).await,
            State::Installing => install(setup, &mut identity).await,
            State::Member | State::Recovering => participate(setup, server, &mut identity).await,
        };
        match stepped {
            Err(NamenodeError::Start(damage))
                if damage.is_damage() && identity.state != State::Joining =>
            {
                if let Err(cause) = rebuild(setup, &mut identity, &with_causes(&damage)).await {
                    error!(
                        cause = with_causes(&cause),
                        "cannot rebuild this member; start the others, and restore a backup only if they are lost"
                    );
                    return Err(damage.into());
                }
            }
            stepped => stepped?,
        }
        if setup.tasks.stopping().is_cancelled() {
            return Ok(());
        }
    }
}

fn check_address(setup: &Setup, identity: MemberIdentity) -> Result<MemberIdentity, GroupError> {
    let (config, local) = (&setup.config, &setup.local_addr);
    if address::fits(config, local, &identity.address) {
        return Ok(identity);
    }
    let now = address::configured(config, local).unwrap_or_else(|| local.clone());
    Err(GroupError::AddressChanged { dir: config.dir.clone(), recorded: identity.address, now })
}

/// Awaits the network operation `wait`, unless the server stops first.
async fn unless_stopped<T>(
    setup: &Setup,
    wait: impl Future<Output = Result<T, GroupError>>,
) -> Result<T, GroupError> {
    setup.tasks.stopping().run_until_cancelled(wait).await.unwrap_or(Err(GroupError::Stopped))
}

async fn write(setup: &Setup, identity: &MemberIdentity) -> Result<(), StartError> {
    let disk = Arc::clone(&setup.seams.disk);
    let dir = setup.config.dir.clone();
    let identity = identity.clone();
    blocking(move || identity.write(disk.as_ref(), &dir)).await
}

/// Chooses a new member id, and stores it before any leader learns of it.
async fn new_identity(setup: &Setup) -> Result<MemberIdentity, NamenodeError> {
    let Setup { config, seams, local_addr, .. } = setup;
    let configured = address::configured(config, local_addr);
    let own = configured.as_ref().unwrap_or(local_addr);
    if config.join.iter().map(|it| namenode_address(it)).all(|it| it == *own || it == *local_addr) {
        return Err(GroupError::JoinsItself { address: own.clone() }.into());
    }
    let (cluster, leader) =
        unless_stopped(setup, Box::pin(Search::new(setup).leader(None))).await?;
    let address = match configured {
        Some(address) => address,
        None => address::towards(seams.net.as_ref(), &leader, local_addr)
            .await
            .ok_or_else(|| GroupError::NoAddress { listen: local_addr.clone() })?,
    };
    let (group, id) = (GroupId([0; 16]), seams.random.next_u64().max(1));
    let identity = MemberIdentity { cluster, group, id, address, state: State::Joining };
    write(setup, &identity).await?;
    Ok(identity)
}

/// Starts a rebuild of a member whose `VERSION` file is unusable.
async fn replace_lost_identity(setup: &Setup) -> Result<MemberIdentity, NamenodeError> {
    let lost = || GroupError::IdentityLost { dir: setup.config.dir.clone() };
    let mut identity = salvage::identity_in_store(setup).await.ok_or_else(lost)?;
    match rebuild(setup, &mut identity, "the file VERSION is missing or damaged").await {
        Err(NamenodeError::Group(cause)) if !matches!(cause, GroupError::Stopped) => {
            error!(cause = with_causes(&cause), "cannot rebuild this member");
            Err(lost().into())
        }
        rebuilt => rebuilt.map(|()| identity),
    }
}

/// Joins the group as a learner, and downloads the first snapshot.
async fn join(
    setup: &Setup,
    server: &impl Services,
    identity: &mut MemberIdentity,
) -> Result<(), NamenodeError> {
    let (disk, dir) = (Arc::clone(&setup.seams.disk), setup.config.dir.clone());
    let joined = unless_stopped(setup, Box::pin(Search::new(setup).join(identity, 0))).await;
    if matches!(joined, Err(GroupError::Refused(_))) && identity.group == GroupId([0; 16]) {
        // This namenode was never admitted, so leave its directory empty again.
        let path = dir.join(FILE_NAME);
        let remove = move || {
            disk.remove_file(&path)
                .and_then(|()| disk.sync_dir(&dir))
                .map_err(StartError::io("removing", &path))
        };
        blocking(remove).await?;
        return Ok(joined.map(drop)?);
    }
    let (group, leader) = joined?;
    identity.group = group;
    write(setup, identity).await?;
    info!(%group, address = identity.address, "admitted to the group as a learner");
    let admitted = Box::pin(server.admitted(&identity.address, &leader));
    setup.tasks.stopping().run_until_cancelled(admitted).await;
    blocking(move || {
        [STORE_DIR, LOG_DIR].into_iter().try_for_each(|name| remove_tree(disk.as_ref(), &dir, name))
    })
    .await?;
    let seams = setup.seams.clone();
    let dir = setup.config.dir.clone();
    let stopping = setup.tasks.stopping();
    let overlay_bytes = setup.options.overlay_bytes;
    let fetch = Fetch { seams, dir, identity: identity.clone(), overlay_bytes, stopping };
    match Box::pin(fetch.run(&leader)).await {
        Ok(_) => install(setup, identity).await,
        Err(FetchError::Local(cause)) => Err(cause.into()),
        Err(FetchError::Stopped) => Ok(()),
        Err(cause @ FetchError::Transfer(_)) => {
            warn!(%cause, "retrying the snapshot");
            setup.tasks.stopping().run_until_cancelled(sleep(RETRY_PAUSE)).await;
            Ok(())
        }
    }
}

async fn install(setup: &Setup, identity: &mut MemberIdentity) -> Result<(), NamenodeError> {
    let disk = Arc::clone(&setup.seams.disk);
    let options = setup.options.clone();
    let before = identity.clone();
    let index = blocking(move || directory::install(&disk, &options, &before)).await?;
    identity.state = State::Member;
    setup.group_metrics.snapshots_installed.inc();
    probe::emit(|| Event::Installed { member: identity.id, index });
    info!(index, "installed a snapshot");
    Ok(())
}

/// Rejoins the group under a new member id. A member that lost data must not vote under its old id, because it may have
/// forgotten a vote or an acknowledged entry. Its old files are kept until a quorum of the other members has committed
/// the change of id.
async fn rebuild(
    setup: &Setup,
    identity: &mut MemberIdentity,
    damage: &str,
) -> Result<(), NamenodeError> {
    let damage = damage.replace(RECOVERY, "");
    error!(
        damage = damage.trim_end(),
        "this member's metadata is damaged; it will be rebuilt from the other members"
    );
    let next =
        MemberIdentity { id: successor(identity.id), state: State::Joining, ..identity.clone() };
    unless_stopped(setup, Box::pin(Search::new(setup).join(&next, identity.id))).await?;
    write(setup, &next).await?;
    setup.group_metrics.rebuilds.inc();
    probe::emit(|| Event::Rebuilt { member: identity.id });
    *identity = next;
    Ok(())
}

/// Opens the directory and runs the member until the server stops or the directory's files must be replaced.
async fn participate(
    setup: &Setup,
    server: &impl Services,
    identity: &mut MemberIdentity,
) -> Result<(), NamenodeError> {
    let (disk, options) = (Arc::clone(&setup.seams.disk), setup.options.clone());
    let open = move || directory::open(&disk, &options, &identity::complete(&disk, &options.dir)?);
    let opened = blocking(open).await?;
    let tasks = setup.tasks.isolated();
    let ending = Box::pin(serve(setup, server, identity, opened, &tasks)).await;
    tasks.finish().await;
    server.leave();
    let dir = setup.config.dir.clone();
    match ending? {
        Ending::Stopped => {
            if let Some(failure) = tasks.first_failure() {
                setup.tasks.fail_with(failure);
            }
        }
        Ending::Install => install(setup, identity).await?,
        Ending::Damaged(damage) => match rebuild(setup, identity, &damage).await {
            // The group could not replace this member, so keep running on the damaged files. The group may need this
            // member's vote, and the damaged records may never be read.
            Err(NamenodeError::Group(cause)) => {
                warn!(cause = with_causes(&cause), "cannot rebuild this member now");
                setup.tasks.stopping().run_until_cancelled(sleep(RETRY_PAUSE)).await;
            }
            rebuilt => rebuilt?,
        },
        Ending::Outdated => {
            rebuild(setup, identity, "it is an old copy, from before the group grew").await?;
        }
        Ending::Replaced => rebuild(setup, identity, "the group has already replaced it").await?,
        Ending::Removed => return Err(GroupError::Removed { dir }.into()),
        Ending::Retired => return Err(GroupError::Retired { dir }.into()),
    }
    Ok(())
}

/// Starts the Raft runner thread and waits for it to end. Whenever this member is the leader, also runs the leader's
/// services.
async fn serve(
    setup: &Setup,
    server: &impl Services,
    identity: &MemberIdentity,
    opened: Opened,
    tasks: &BackgroundTasks,
) -> Result<Ending, NamenodeError> {
    let Running { member, mut leading, mut ended } =
        runner::start(setup, identity, opened, tasks).await?;
    server.enter(Arc::clone(&member));
    if let Some(Some(record)) = setup.role.peek(security::get) {
        setup.role.security.observe(&record);
    }
    let mut serves_from = Instant::now();
    if server.ready(identity.cluster) {
        warn_of_foreign_join(setup, identity, tasks);
        // The only voter needs nobody's vote, so it would also lead on an old copy of its directory.
        if member.is_sole_voter() {
            serves_from += setup.probation();
        }
    }
    let (stopping, mut services) = (setup.tasks.stopping(), tasks.child());
    let ending = loop {
        tokio::select! {
            biased;
            ending = &mut ended => break ending,
            () = stopping.cancelled(), if !member.stopping.is_cancelled() => {
                if setup.tasks.first_failure().is_none() {
                    // Try to hand over the leadership before stopping. The result is ignored: on a follower the call
                    // fails immediately, and after any other failure the other members elect a leader.
                    _ = timeout(4 * setup.config.election_timeout(), member.hand_over(None)).await;
                }
                tasks.stop();
            }
            Ok(()) = leading.changed() => {
                server.stop_serving(&services).await;
                services = tasks.child();
                let driver = leading.borrow_and_update().clone();
                if let Some(driver) = driver {
                    if Instant::now() < serves_from {
                        stopping.run_until_cancelled(sleep_until(serves_from)).await;
                    }
                    // Ignore the error. It means that the leadership has ended, or that the store has failed, which
                    // stops the runner anyway.
                    _ = Box::pin(server.serve(driver, &services)).await;
                }
            }
        }
    };
    server.stop_serving(&services).await;
    Ok(ending.unwrap_or(Ok(Ending::Stopped))?)
}

/// Warns if the `join` setting names a namenode of another cluster. An existing member ignores that setting, but it is
/// probably a mistake.
fn warn_of_foreign_join(setup: &Setup, identity: &MemberIdentity, tasks: &BackgroundTasks) {
    let seams = setup.seams.clone();
    let addresses = setup.config.join.clone();
    let cluster = identity.cluster;
    let check = async move {
        for address in addresses {
            let view = view_of(&seams, &namenode_address(&address)).await.unwrap_or_default();
            if !view.cluster_id.is_empty() && view.cluster_id != cluster.0[..] {
                warn!(address, %cluster, "ignoring --join, which names another cluster: this namenode is a member");
            }
        }
    };
    let stopping = tasks.stopping();
    tasks.spawn(
        "join check",
        async move { _ = stopping.run_until_cancelled(Box::pin(check)).await },
    );
}
