//! Fault patterns that target the critical moments of a namenode group, which independent random faults rarely hit.
//!
//! One pattern runs at a time, in addition to the general [`schedule`](crate::simulation::schedule), and then reverts
//! its faults.

use std::collections::BTreeSet;
use std::time::Duration;

use doldam_runtime::random::{Random, SeededRandom};
use tokio::time::{sleep, timeout};

use super::{between, single_faults};
use crate::simulation::disk::Faults;
use crate::simulation::settings::{namenode_name, pick};
use crate::simulation::trace::Fault;
use crate::simulation::world::World;
use crate::simulation::{pace, shared_paths};

/// How long a pattern waits for an election to begin.
const ELECTION_WAIT: Duration = Duration::from_secs(4);

/// A kind of fault or membership change for a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pattern {
    /// The leader is killed, loses power, or is stopped cleanly.
    LoseLeader,
    /// All members lose power at once.
    PowerOfMembers,
    /// The leader is killed, and members lose power right after they vote.
    PowerAfterVote,
    /// A member is paused.
    Freeze,
    /// The leader and some clients are cut off from the majority.
    IsolateLeader,
    /// The leader is paused until it is deposed, and resumes in a partition with some clients.
    StaleLeader,
    /// Random links between members fail, each in one direction or in both.
    PartitionMembers,
    /// The leader can only send to the other members, or only receive from them.
    OneWayLeader,
    /// A member's disk stalls or fails.
    FailDisk,
    /// A follower is offline for so long that it may need a Raft snapshot to catch up.
    LagFollower,
    /// The operator moves the leadership.
    Handover,
    /// The operator removes a member, wipes it and lets it join again.
    Replace,
    /// The operator grows the group from three to five members, or shrinks it from five to three.
    Resize,
    /// Bits flip in one member's metadata files.
    Damage,
    /// The leader and a datanode stop together.
    LoseLeaderHost,
    /// The leader is cut off from all datanodes.
    CutOffDatanodes,
    /// The leader is cut off from all clients.
    CutOffClients,
    /// For a moment, datanodes and clients resolve the names of two members to each other.
    SwapNames,
    /// Each member is cut off from one datanode, so that none is better placed.
    CutOffEqually,
    /// The first member restarts on an empty disk.
    EmptyDisk,
    /// The first member restarts on an image from before the group existed.
    OldImage,
    /// A member is down, while the others write more log than their disks hold.
    SmallDisks,
    /// A member's `VERSION` file is damaged.
    DamageIdentity,
    /// A follower's disk hangs.
    HangDisk,
    /// One follower cannot send to another.
    BreakLink,
}

impl Pattern {
    /// All fault patterns.
    pub const ALL: [Self; 25] = [
        Self::LoseLeader,
        Self::PowerOfMembers,
        Self::PowerAfterVote,
        Self::Freeze,
        Self::IsolateLeader,
        Self::StaleLeader,
        Self::PartitionMembers,
        Self::OneWayLeader,
        Self::FailDisk,
        Self::LagFollower,
        Self::Handover,
        Self::Replace,
        Self::Resize,
        Self::Damage,
        Self::LoseLeaderHost,
        Self::CutOffDatanodes,
        Self::CutOffClients,
        Self::SwapNames,
        Self::CutOffEqually,
        Self::EmptyDisk,
        Self::OldImage,
        Self::SmallDisks,
        Self::DamageIdentity,
        Self::HangDisk,
        Self::BreakLink,
    ];

    /// Returns whether [`single_faults`] injects this pattern.
    pub fn is_single_fault(self) -> bool {
        self >= Self::LoseLeaderHost
    }

    /// Returns whether the group can be expected to survive this pattern together with other faults. The others take
    /// away a member's metadata, or test something that other faults would disturb.
    fn is_mixable(self) -> bool {
        self <= Self::SwapNames
    }

    /// Returns whether the simulated administrator ([`operator`](super::operator)) performs this pattern. Such patterns
    /// run concurrently with the other patterns.
    pub(super) fn is_run_by_operator(self) -> bool {
        matches!(self, Self::Handover | Self::Replace | Self::Resize | Self::Damage)
    }

    /// Returns the patterns of a run: the one that the options force, or else a random subset.
    pub(super) fn mix(world: &World) -> Vec<Self> {
        let chance = world.chance("pattern mix");
        match world.settings.group.map(|group| group.pattern) {
            None => Vec::new(),
            Some(Some(pattern)) => vec![pattern],
            Some(None) => {
                Self::ALL.into_iter().filter(|it| it.is_mixable() && chance.below(2) == 0).collect()
            }
        }
    }
}

/// Injects fault patterns until the run's fault phase ends.
pub async fn run(world: &World) {
    let mut mix = Pattern::mix(world);
    mix.retain(|pattern| !pattern.is_run_by_operator());
    let injector = Injector { world, chance: world.chance("patterns") };
    let end = world.now() + world.settings.trouble;
    while !mix.is_empty() {
        sleep(injector.between(1000, 4000)).await;
        if world.now() >= end {
            return;
        }
        let pattern = pick(&injector.chance, &mix);
        world.summary.borrow_mut().faults += 1;
        world.trace.line("world", format_args!("{pattern:?}"));
        injector.inject(pattern).await;
    }
}

/// Directed links between machines.
pub(super) type Links = BTreeSet<(String, String)>;

pub(super) struct Injector<'a> {
    pub(super) world: &'a World,
    pub(super) chance: SeededRandom,
}

impl Injector<'_> {
    async fn inject(&self, pattern: Pattern) {
        let (world, chance) = (self.world, &self.chance);
        let leader = world.group.last_leader();
        let members = world.enabled_namenodes();
        match pattern {
            Pattern::LoseLeader if chance.below(3) == 0 => {
                world.stop(world.settings.server_of(leader));
            }
            Pattern::LoseLeader => self.kill(leader, chance.below(2) == 0, self.between(0, 4000)),
            Pattern::PowerOfMembers => {
                for member in members {
                    self.kill(member, true, self.between(0, 2000));
                }
            }
            Pattern::PowerAfterVote => self.cut_power_after_votes(leader).await,
            Pattern::Freeze => {
                self.freeze(world.any_namenode(chance), self.between(200, 6000)).await;
            }
            Pattern::IsolateLeader => {
                let links = self.around_leader(leader, true);
                self.partition(links, sleep(self.between(1000, 5000))).await;
            }
            Pattern::StaleLeader => {
                let stale = async {
                    self.freeze(leader, self.between(3000, 5000)).await;
                    sleep(self.between(0, 2000)).await;
                };
                // Usually keep writing clients away from the stale leader. Once it has accepted a change that it cannot
                // commit, all of its responses wait for that commit. That would hide a missing quorum check on reads.
                let has_writers = chance.below(4) == 0;
                self.partition(self.around_leader(leader, has_writers), stale).await;
            }
            Pattern::PartitionMembers => {
                let mut links = links(&names(&members), &names(&members));
                links.retain(|(from, to)| from != to && chance.below(3) == 0);
                self.partition(links, sleep(self.between(1000, 6000))).await;
            }
            Pattern::OneWayLeader => {
                let (one, all) = (names(&[leader]), names(&members));
                let links =
                    if chance.below(2) == 0 { links(&one, &all) } else { links(&all, &one) };
                self.partition(links, sleep(self.between(1000, 5000))).await;
            }
            Pattern::FailDisk => self.fail_disk(world.any_namenode(chance)).await,
            Pattern::LagFollower => {
                let followers: Vec<usize> =
                    members.into_iter().filter(|it| *it != leader).collect();
                if !followers.is_empty() {
                    let down = self.between(4000, 12_000);
                    self.kill(pick(chance, &followers), chance.below(2) == 0, down);
                    sleep(down).await;
                }
            }
            Pattern::Handover | Pattern::Replace | Pattern::Resize | Pattern::Damage => {}
            single => single_faults::inject(self, single).await,
        }
    }

    fn between(&self, min_ms: u64, max_ms: u64) -> Duration {
        between(&self.chance, min_ms, max_ms)
    }

    pub(super) fn kill(&self, number: usize, loses_power: bool, down: Duration) {
        self.world.kill(self.world.settings.server_of(number), loses_power, down);
    }

    /// Kills the leader, and then cuts the power of members right after they vote. They restart while the election may
    /// still be undecided.
    async fn cut_power_after_votes(&self, leader: usize) {
        self.kill(leader, false, self.between(500, 2500));
        for _ in 0..=self.chance.below(3) {
            let next = timeout(ELECTION_WAIT, self.world.group.next_voter()).await;
            let Ok(voter) = next else { return };
            if self.chance.below(2) == 0 {
                sleep(self.between(1, 3)).await; // Give the vote time to arrive.
            }
            self.world.trace.met(Fault::PowerLossAfterVote);
            self.kill(voter, true, Duration::ZERO);
        }
    }

    /// Pauses a namenode like `SIGSTOP`: its threads and connections stop, while its clock keeps running.
    async fn freeze(&self, number: usize, time: Duration) {
        let name = namenode_name(number);
        self.world.trace.line(&name, format_args!("is frozen for {time:?}"));
        self.world.trace.met(Fault::Freeze);
        pace::freeze(&name, time);
        self.world.network.freeze(&name);
        sleep(time).await;
        pace::thaw(&name);
        self.world.network.thaw(&name);
    }

    async fn fail_disk(&self, number: usize) {
        let (world, chance) = (self.world, &self.chance);
        let server = world.settings.server_of(number);
        let faults = match chance.below(5) {
            0 => Faults { sync_fails_after: Some(chance.below(10)), ..Faults::default() },
            1 => Faults { room: Some(chance.below(40_000)), ..Faults::default() },
            2 => {
                world.set_power_loss_on_crash(server, true);
                Faults { crash_after: Some(chance.below(60)), ..Faults::default() }
            }
            _ => Faults { slow: self.between(100, 8000), ..Faults::default() },
        };
        world.servers.borrow()[server].machine.set_faults(faults);
        sleep(self.between(2000, 6000)).await;
        world.servers.borrow()[server].machine.set_faults(Faults::default());
    }

    /// Returns the links that must be cut to separate the leader from the majority. One reading client always stays on
    /// the leader's side. With `has_writers`, a writing client stays there too, and other clients and datanodes may
    /// reach either side or both.
    fn around_leader(&self, leader: usize, has_writers: bool) -> Links {
        let mut majority = self.world.enabled_namenodes();
        majority.retain(|number| *number != leader);
        let mut minority = vec![leader];
        if majority.len() == 4 && self.chance.below(2) == 0 {
            minority.push(majority.remove(self.chance.below(4) as usize));
        }
        let (mut minority, mut majority) = (names(&minority), names(&majority));
        let [reader, writer, outsider] = shared_paths::MACHINES.map(str::to_owned);
        minority.push(reader);
        majority.push(outsider);
        let writers_side = if has_writers { &mut minority } else { &mut majority };
        writers_side.push(writer);
        let settings = &self.world.settings;
        let clients = (0..settings.clients).map(|number| format!("c{number}"));
        for machine in clients.chain((0..settings.datanodes).map(|number| format!("dn{number}"))) {
            match (has_writers, self.chance.below(5)) {
                (true, 0) => minority.push(machine),
                (false, _) | (true, 1) => majority.push(machine),
                (true, _) => {}
            }
        }
        &links(&minority, &majority) | &links(&majority, &minority)
    }

    pub(super) async fn partition(&self, links: Links, meanwhile: impl Future<Output = ()>) {
        for (from, to) in &links {
            self.world.network.block(from, to);
        }
        meanwhile.await;
        self.world.trace.line("net", format_args!("the partition ends"));
        self.world.network.unblock(&links);
    }
}

pub(super) fn names(numbers: &[usize]) -> Vec<String> {
    numbers.iter().copied().map(namenode_name).collect()
}

pub(super) fn links(from: &[String], to: &[String]) -> Links {
    from.iter().flat_map(|from| to.iter().map(|to| (from.clone(), to.clone()))).collect()
}
