//! Single faults that must neither split the cluster nor pause it for long, and that its reports must show.
//!
//! In a run that is restricted to one of these patterns, a prober writes files during the fault, and checks the pause
//! and the reports. In other runs, the faults are only injected.

use std::time::Duration;

use doldam_client::{Client, XattrMode};
use doldam_proto::wire::{GroupView, MemberHealth};
use doldam_runtime::random::Random;
use futures::future::join;
use tokio::time::{Instant, sleep, timeout};

use super::patterns::{Injector, Links, Pattern, links, names};
use crate::simulation::Violation;
use crate::simulation::disk::{Faults, Machine};
use crate::simulation::settings::{NAMENODE_DIR, namenode_address, namenode_name, pick};
use crate::simulation::world::World;

/// The promise that a single fault pauses writes for at most three seconds.
pub const SHORT_PAUSE: &str = "no single fault stalls the cluster";
/// The promise that a namenode that a group has superseded serves nobody.
pub const ONE_CLUSTER: &str = "a group is one cluster";
/// The promise that the leadership stays where it is if no member is better placed.
pub const NO_FLAPPING: &str = "handovers do not flap";
/// The promise that reports show faulty members, and do not overstate the tolerance.
pub const TRUE_HEALTH: &str = "health reports are true";
/// The promise that a member returns by itself when its fault has ended.
pub const RETURNS: &str = "a member returns by itself";

const PAUSE_MAX: Duration = Duration::from_secs(3);
/// How long a fault lasts. It is longer than the pause that a safeguard prevents.
const FAULT: Duration = Duration::from_secs(7);
/// How long it may take until a fault is reported, or until the group has recovered from one.
const SETTLING: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PROBER: &str = "probe";
const PROBE_FILE: &str = "/probe";
const LOAD: &str = "user.load";
/// The free space of a small disk, and the log that each probe adds. The store grows by up to 1 MiB during the fault,
/// and the log by about three.
const SMALL_DISK_BYTES: u64 = 1536 << 10;
const PROBE_LOG_BYTES: usize = 8 << 10;

struct Trial<'a> {
    injector: &'a Injector<'a>,
    world: &'a World,
    leader: usize,
    members: Vec<usize>,
    /// The prober's client, if the run has no other faults.
    client: Option<Client>,
}

pub(super) async fn inject(injector: &Injector<'_>, pattern: Pattern) {
    let (world, members) = (injector.world, injector.world.enabled_namenodes());
    if members.len() < 3 {
        return;
    }
    let mut client = None;
    if world.settings.group.is_some_and(|group| group.pattern.is_some()) {
        let addresses = members.iter().copied().map(namenode_address).collect();
        let connected = world.connect_from(PROBER, injector.chance.next_u64(), addresses).await;
        client = Some(connected.expect("the group has no fault yet"));
    }
    let trial = Trial { injector, world, leader: world.group.last_leader(), members, client };
    match pattern {
        Pattern::LoseLeaderHost => trial.lose_leader_host().await,
        Pattern::CutOffDatanodes => trial.cut_off_leader(|name| name.starts_with("dn")).await,
        Pattern::CutOffClients => trial.cut_off_leader(|it| !it.starts_with(['d', 'n'])).await,
        Pattern::SwapNames => trial.swap_names().await,
        Pattern::CutOffEqually => trial.cut_off_equally().await,
        Pattern::EmptyDisk => {
            trial.replace_founder(Machine::new(&namenode_name(0), 1, world.trace.clone())).await;
        }
        Pattern::OldImage => {
            trial.replace_founder(world.group.old_image.get().unwrap().image()).await;
        }
        Pattern::SmallDisks => trial.fill_small_disks().await,
        Pattern::DamageIdentity => trial.damage_identity().await,
        Pattern::HangDisk => trial.hang_disk().await,
        Pattern::BreakLink => trial.break_link().await,
        other => unreachable!("{other:?} is not a single fault"),
    }
    if let Some(client) = &trial.client {
        let converged = world.until_group_converges(Instant::now() + 6 * SETTLING).await;
        trial.expect(RETURNS, converged.is_ok(), || format!("{converged:?}"));
        _ = client.delete(PROBE_FILE, false).await; // The pattern may not have written it.
        sleep(SETTLING).await;
    }
}

fn both_ways(one: &[String], other: &[String]) -> Links {
    &links(one, other) | &links(other, one)
}

impl Trial<'_> {
    fn expect(&self, promise: &'static str, holds: bool, what: impl FnOnce() -> String) {
        if self.client.is_some() && !holds {
            self.world.probes.report(Violation::new(promise, what()));
        }
    }

    fn followers(&self) -> Vec<usize> {
        self.members.iter().copied().filter(|member| *member != self.leader).collect()
    }

    fn any_follower(&self) -> usize {
        pick(&self.injector.chance, &self.followers())
    }

    /// The number of failures that the group tolerates without a fault.
    fn tolerance(&self) -> u32 {
        self.members.len() as u32 / 2
    }

    fn leaders_view(&self) -> GroupView {
        let leader = self.world.namenode(self.world.group.last_leader());
        leader.map_or_default(|leader| leader.group())
    }

    /// Writes files for `time`, each with `log_bytes` more in the log, and checks that no write takes long.
    async fn probe(&self, time: Duration, log_bytes: usize) {
        let Some(client) = &self.client else { return sleep(time / 2).await };
        let end = Instant::now() + time;
        while Instant::now() < end {
            let write = async {
                client.write(PROBE_FILE, "probe").await?;
                client.set_xattr(PROBE_FILE, LOAD, vec![1; log_bytes], XattrMode::Any).await?;
                // History would keep the attribute, so the store would grow as fast as the log.
                client.remove_xattr(PROBE_FILE, LOAD).await
            };
            let written = timeout(PAUSE_MAX, write).await;
            self.expect(SHORT_PAUSE, matches!(written, Ok(Ok(()))), || format!("{written:?}"));
            sleep(if log_bytes == 0 { 4 * POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    /// Checks `holds` repeatedly for `time`.
    async fn watch(&self, promise: &'static str, time: Duration, holds: impl Fn() -> bool) {
        let end = Instant::now() + time;
        while self.client.is_some() && Instant::now() < end {
            self.expect(promise, holds(), || {
                format!("the leader's view: {:?}", self.leaders_view())
            });
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn lose_leader_host(&self) {
        let (world, chance) = (self.world, &self.injector.chance);
        let datanode = 1 + chance.below(world.settings.datanodes as u64) as usize;
        world.kill(datanode, false, FAULT);
        self.injector.kill(self.leader, false, FAULT);
        let is_honest = || self.leaders_view().failures_tolerated() < self.tolerance();
        join(self.probe(FAULT, 0), self.watch(TRUE_HEALTH, FAULT / 2, is_honest)).await;
    }

    async fn cut_off_leader(&self, is_cut_off: impl Fn(&str) -> bool) {
        let mut machines = self.world.network.machines();
        machines.retain(|name| is_cut_off(name));
        let cut = both_ways(&names(&[self.leader]), &machines);
        self.injector.partition(cut, self.probe(FAULT, 0)).await;
    }

    async fn swap_names(&self) {
        let (network, followers) = (&self.world.network, self.followers());
        let [one, other] = [followers[0], followers[1]].map(namenode_address);
        let mut machines = network.machines();
        machines.retain(|name| name.starts_with(['d', 'c']) || name == PROBER);
        network.swap_names(&machines, [&one, &other]);
        network.reset_some(1);
        self.probe(FAULT / 2, 0).await;
        network.correct_names();
        if let Some(client) = &self.client {
            client.handover(Some(&one)).await.expect("the members have the right names");
            self.probe(FAULT, 0).await;
        }
    }

    async fn cut_off_equally(&self) {
        let datanode = |member: usize| format!("dn{}", member % self.world.settings.datanodes);
        let cuts = self.members.iter().map(|it| both_ways(&names(&[*it]), &[datanode(*it)]));
        let term = self.leaders_view().term;
        let stays = self.watch(NO_FLAPPING, 2 * FAULT, || self.leaders_view().term == term);
        self.injector.partition(cuts.flatten().collect(), stays).await;
    }

    /// Restarts namenode 0, which has no `join` setting, on `machine`. Sometimes only the datanodes can reach it.
    async fn replace_founder(&self, machine: std::sync::Arc<Machine>) {
        let mut cut = Links::new();
        if self.injector.chance.below(2) == 0 {
            cut = both_ways(&names(&[0]), &names(&self.members[1..]));
        }
        let original = self.world.swap_disk(0, machine);
        let is_silent = self.watch(ONE_CLUSTER, FAULT, || self.world.namenode(0).is_none());
        let meanwhile = async { _ = join(self.probe(FAULT, 0), is_silent).await };
        self.injector.partition(cut, meanwhile).await;
        self.world.swap_disk(0, original);
    }

    async fn fill_small_disks(&self) {
        let down = self.any_follower();
        let set_faults = |faults: Faults| {
            for member in self.members.iter().filter(|member| **member != down) {
                let server = self.world.settings.server_of(*member);
                self.world.servers.borrow()[server].machine.set_faults(faults.clone());
            }
        };
        self.injector.kill(down, false, 2 * FAULT);
        set_faults(Faults {
            room: Some(SMALL_DISK_BYTES),
            regains_room: true,
            ..Faults::default()
        });
        self.probe(2 * FAULT, PROBE_LOG_BYTES).await;
        set_faults(Faults::default());
    }

    /// Flips one bit, which the member corrects, or several, after which it rebuilds itself.
    async fn damage_identity(&self) {
        let (chance, member) = (&self.injector.chance, pick(&self.injector.chance, &self.members));
        let path = std::path::Path::new(NAMENODE_DIR).join("VERSION");
        for _ in 0..pick(chance, &[1, 4]) {
            self.world.servers.borrow()[self.world.settings.server_of(member)].machine.flip(&path);
        }
        self.injector.kill(member, false, Duration::ZERO);
        self.probe(FAULT / 2, 0).await;
    }

    /// Checks that the leader soon reports `member` with `health`, and the group with `tolerance`.
    async fn expect_report(&self, member: usize, health: MemberHealth, tolerance: u32) {
        self.probe(SETTLING, 0).await;
        let (view, address) = (self.leaders_view(), namenode_address(member));
        let is_named = view.members.iter().any(|it| it.address == address && it.health() == health);
        let is_true = is_named && view.failures_tolerated() == tolerance;
        self.expect(TRUE_HEALTH, is_true, || format!("{address} has {health:?}: {view:?}"));
    }

    async fn hang_disk(&self) {
        let member = self.any_follower();
        let server = self.world.settings.server_of(member);
        let machine = self.world.servers.borrow()[server].machine.clone();
        machine.set_faults(Faults { slow: 2 * FAULT, ..Faults::default() });
        self.expect_report(member, MemberHealth::DiskStalled, self.tolerance() - 1).await;
        machine.set_faults(Faults::default());
    }

    async fn break_link(&self) {
        let mut followers = self.followers();
        let to = followers.remove(self.injector.chance.below(followers.len() as u64) as usize);
        // Of five members, any three still include one that can lead both ends of the link.
        let tolerance = if self.members.len() == 3 { 0 } else { 2 };
        let reported = self.expect_report(to, MemberHealth::LinkBroken, tolerance);
        self.injector.partition(links(&names(&followers[..1]), &names(&[to])), reported).await;
    }
}
