//! Tracks the members of a namenode group, and detects when the group has converged.
//!
//! [`patterns`] injects the faults that matter for consensus, and [`single_faults`] those that must not interrupt the
//! service. [`operator`] changes the membership. Namenodes are identified by their number, which stays the same when a
//! machine rejoins under a new member id.

pub mod operator;
pub mod patterns;
pub mod single_faults;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use doldam_namenode::NamenodeHandle;
use doldam_namenode::member::probe::Event;
use doldam_proto::wire::{GroupView, Member, MemberRole};
use doldam_runtime::random::{Random, SeededRandom};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::disk::Machine;
use super::log::current_process;
use super::settings::{NAMENODES_MAX, namenode_address, namenode_name, pick};
use super::trace::Fault;
use super::world::World;
use crate::invariant::members_agree::Observed;

/// How often the simulator checks whether the group has reached an awaited state.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The simulator's record of the namenode group. It stays empty if the cluster has a single namenode.
#[derive(Debug, Default)]
pub struct Group {
    /// The votes, leaders and commits that the members have reported.
    pub observed: RefCell<Observed>,
    /// The number of the namenode whose metadata is damaged, until it has rebuilt its metadata from the group.
    pub damaged: Cell<Option<usize>>,
    /// The disk of namenode 0 from before the group existed, if the run needs it.
    pub(super) old_image: OnceCell<Arc<Machine>>,
    /// The namenode number for each member id.
    numbers: RefCell<BTreeMap<u64, usize>>,
    /// The member id with which each namenode last opened its log.
    ids: RefCell<BTreeMap<usize, u64>>,
    /// The last term in which each namenode served as leader.
    served: RefCell<BTreeMap<usize, u64>>,
    /// Whether namenode 0, which formatted the cluster, has been wiped and must therefore join like the others.
    founder_was_wiped: Cell<bool>,
    last_voter: Cell<usize>,
    voted: Notify,
    checks: Cell<usize>,
}

/// Returns a callback that records and checks each event that a group member reports.
pub(super) fn observer(world: &Rc<World>) -> Rc<dyn Fn(Event)> {
    let world = Rc::clone(world);
    Rc::new(move |event| {
        let group = &world.group;
        group.track(&world, &event);
        if let Err(violation) = group.observed.borrow_mut().add(&event) {
            world.probes.report(violation);
        }
    })
}

impl Group {
    /// Returns the last term in which namenode `number` served as leader, or 0 if it never did.
    pub fn last_term_served(&self, number: usize) -> u64 {
        self.served.borrow().get(&number).copied().unwrap_or(0)
    }

    /// Returns the namenode that served as leader in the highest term. It may have been deposed or killed since.
    pub fn last_leader(&self) -> usize {
        self.served.borrow().iter().max_by_key(|(_, term)| **term).map_or(0, |(number, _)| *number)
    }

    /// Waits until a namenode sends a vote or asks for votes, and returns its number.
    async fn next_voter(&self) -> usize {
        self.voted.notified().await;
        self.last_voter.get()
    }

    fn track(&self, world: &World, event: &Event) {
        let process = current_process().unwrap_or_default();
        world.trace.line(&process, format_args!("{event:?}"));
        let number_of = |member| self.numbers.borrow()[&member];
        match *event {
            Event::Opened { member, .. } => {
                let number = (0..NAMENODES_MAX).find(|it| namenode_name(*it) == process).unwrap();
                self.numbers.borrow_mut().insert(member, number);
                let previous = self.ids.borrow_mut().insert(number, member);
                if previous != Some(member) && self.damaged.get() == Some(number) {
                    self.damaged.set(None);
                }
            }
            Event::Serves { member, term } => {
                self.served.borrow_mut().insert(number_of(member), term);
            }
            Event::Voted { member, .. } => {
                self.last_voter.set(number_of(member));
                self.voted.notify_waiters();
            }
            Event::Installed { member, .. } if self.observed.borrow().has_committed(member) => {
                world.trace.met(Fault::SnapshotCatchUp);
            }
            Event::RolledBack { .. } => world.trace.met(Fault::Rollback),
            Event::Rebuilt { .. } => world.trace.met(Fault::Rebuild),
            _ => {}
        }
    }
}

impl World {
    /// Returns the handle of namenode `number`, if it is running.
    pub fn namenode(&self, number: usize) -> Option<NamenodeHandle> {
        let server = &self.servers.borrow()[self.settings.server_of(number)];
        server.namenode.clone().filter(|_| server.incarnation.is_alive())
    }

    /// Returns the numbers of the namenodes that should be running, which excludes spares.
    pub fn enabled_namenodes(&self) -> Vec<usize> {
        let servers = self.servers.borrow();
        let is_enabled = |number: &usize| servers[self.settings.server_of(*number)].is_enabled;
        (0..self.settings.namenode_machines()).filter(is_enabled).collect()
    }

    /// Picks a random namenode, with a preference for the leader.
    pub fn any_namenode(&self, chance: &SeededRandom) -> usize {
        if self.settings.group.is_none() || chance.below(3) == 0 {
            return self.group.last_leader();
        }
        pick(chance, &self.enabled_namenodes())
    }

    /// Returns the next enabled namenode, in round-robin order.
    pub fn next_namenode_to_check(&self) -> usize {
        let enabled = self.enabled_namenodes();
        enabled[self.group.checks.replace(self.group.checks.get() + 1) % enabled.len()]
    }

    /// Returns whether namenode `number` is running and considers itself the leader.
    pub fn claims_to_lead(&self, number: usize) -> bool {
        let view = self.namenode(number).map(|namenode| namenode.group());
        view.as_ref().and_then(own_entry).is_some_and(|own| own.role() == MemberRole::Leader)
    }

    /// Returns the addresses that namenode `number` contacts to join the group. Odd-numbered namenodes get a single
    /// address, and must discover the other members.
    pub(super) fn join_addresses(&self, number: usize) -> Vec<String> {
        let Some(group) = self.settings.group else { return Vec::new() };
        if number == 0 && !self.group.founder_was_wiped.get() {
            return Vec::new();
        }
        if number % 2 == 1 && number != group.contact {
            return vec![namenode_address(group.contact)];
        }
        let others = self.enabled_namenodes().into_iter().filter(|other| *other != number);
        others.map(namenode_address).collect()
    }

    /// Returns the group membership as the leader sees it. Fails unless the members are exactly the enabled namenodes
    /// and all of them are voters.
    fn complete_view(&self) -> Result<GroupView, String> {
        let leader = self.group.last_leader();
        let namenode = self.namenode(leader).filter(|_| self.claims_to_lead(leader));
        let view = namenode.ok_or("no namenode leads")?.group();
        let ids = self.group.ids.borrow();
        let enabled = self.enabled_namenodes().into_iter();
        let expected: BTreeSet<_> = enabled.map(|number| ids.get(&number).copied()).collect();
        let found: BTreeSet<_> = view.members.iter().map(|member| Some(member.id)).collect();
        if found != expected || view.members.iter().any(|it| it.role() == MemberRole::Learner) {
            return Err(format!("the voters are not {expected:?}: {view:?}"));
        }
        Ok(view)
    }

    /// Checks that all enabled namenodes are voters, follow the same leader, are reachable from it, and have applied
    /// log entry `index`.
    fn check_group_converged(&self, index: u64) -> Result<(), String> {
        let leaders = self.complete_view()?;
        if leaders.members.iter().any(|member| !member.reachable) {
            return Err(format!("a member is unreachable: {leaders:?}"));
        }
        for number in self.enabled_namenodes() {
            let name = namenode_name(number);
            let view = self.namenode(number).ok_or_else(|| format!("{name} is down"))?.group();
            let is_caught_up = own_entry(&view).is_some_and(|own| own.applied_index >= index);
            if !is_caught_up || (view.term, view.version) != (leaders.term, leaders.version) {
                return Err(format!("{name} lacks entry {index} or has an old view: {view:?}"));
            }
        }
        Ok(())
    }

    /// Waits until the group has a leader, and all enabled namenodes are voters and have applied every entry that was
    /// committed before this call. Background work may commit more meanwhile.
    ///
    /// # Errors
    /// Returns the reason if the group has not converged by `deadline`.
    pub async fn until_group_converges(&self, deadline: Instant) -> Result<(), String> {
        if self.settings.group.is_none() {
            return Ok(());
        }
        let index = self.group.observed.borrow().committed().index;
        loop {
            match self.check_group_converged(index) {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                checked => return checked,
            }
        }
    }
}

/// Returns the member list entry of the namenode that reported `view`.
fn own_entry(view: &GroupView) -> Option<&Member> {
    view.members.iter().find(|member| member.id == view.responder_id)
}

/// Returns a random duration from `min_ms` to `max_ms`, inclusive.
fn between(chance: &SeededRandom, min_ms: u64, max_ms: u64) -> Duration {
    Duration::from_millis(min_ms + chance.below(max_ms - min_ms + 1))
}
