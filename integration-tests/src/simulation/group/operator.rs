//! Simulates an administrator who changes the group's membership while faults are injected and clients work.
//!
//! A group survives the loss of only one member's metadata at a time. Disk wipes and bit rot are therefore injected
//! here, and only while all members are voters and no earlier damage remains.

use std::time::Duration;

use doldam_client::{Client, ClientError, FsError};
use doldam_runtime::random::{Random, SeededRandom};
use doldam_runtime::tasks::with_causes;
use tokio::time::sleep;

use super::patterns::Pattern;
use super::{POLL_INTERVAL, between};
use crate::simulation::convergence::{HEALING_MAX, unhealthy};
use crate::simulation::settings::{GroupSettings, NAMENODES_MAX, namenode_address, pick};
use crate::simulation::trace::Fault;
use crate::simulation::world::World;
use crate::simulation::{Violation, metadata_rot};

/// The machine from which the operator works.
pub const MACHINE: &str = "op";
/// The maximum number of bits flipped in one injection. Many flips are needed because a small metadata store consists
/// largely of free pages, where a flip has no effect.
const ROT_BITS_MAX: u64 = 24;

/// Makes random administrative changes to the group until the faults end, and then finishes the change in progress.
///
/// # Errors
/// Fails if a member cannot be removed even after the faults have ended.
pub async fn run(world: &World) -> Result<(), Violation> {
    let Some(group) = world.settings.group else { return Ok(()) };
    let deadline = world.now() + world.settings.trouble + HEALING_MAX;
    let chance = world.chance("operator");
    let mut operator = Operator { world, group, chance, deadline, client: None, connects: 0 };
    if group.starts_alone {
        for number in 1..group.members {
            operator.pause(0, 4000).await;
            world.enable(world.settings.server_of(number));
        }
    }
    let mut mix = Pattern::mix(world);
    mix.retain(|pattern| pattern.is_run_by_operator());
    while !mix.is_empty() {
        operator.pause(500, 5000).await;
        if !world.is_injecting_faults.get() {
            break;
        }
        operator.perform(pick(&operator.chance, &mix)).await?;
    }
    // The bit rot is never undone. Restart the member so that it detects the damage now, and not during the final
    // verification.
    if let Some(number) = world.group.damaged.get() {
        world.kill(world.settings.server_of(number), false, Duration::ZERO);
    }
    Ok(())
}

struct Operator<'a> {
    world: &'a World,
    group: GroupSettings,
    chance: SeededRandom,
    deadline: Duration,
    client: Option<Client>,
    connects: u64,
}

impl Operator<'_> {
    async fn perform(&mut self, pattern: Pattern) -> Result<(), Violation> {
        let world = self.world;
        if pattern != Pattern::Handover && !self.until_intact().await {
            return Ok(());
        }
        world.summary.borrow_mut().faults += 1;
        world.trace.line(MACHINE, format_args!("{pattern:?}"));
        let number = world.any_namenode(&self.chance);
        match pattern {
            Pattern::Replace => {
                self.remove(number).await?;
                world.enable(world.settings.server_of(number));
            }
            Pattern::Resize => self.resize().await?,
            Pattern::Damage => self.damage(number),
            _ => self.hand_over(number).await,
        }
        Ok(())
    }

    async fn pause(&self, min_ms: u64, max_ms: u64) {
        sleep(between(&self.chance, min_ms, max_ms)).await;
    }

    /// Waits until the group can afford to lose a member. Returns false on timeout, or if the fault phase ends first.
    async fn until_intact(&self) -> bool {
        for _ in 0..20 {
            if !self.world.is_injecting_faults.get() {
                break;
            }
            if self.world.group.damaged.get().is_none() && self.has_settled_members() {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Returns whether all members vote, and a majority knows it. Until a promotion has spread, the group depends on
    /// the earlier voters.
    fn has_settled_members(&self) -> bool {
        let Ok(view) = self.world.complete_view() else { return false };
        let running =
            self.world.enabled_namenodes().into_iter().filter_map(|it| self.world.namenode(it));
        2 * running.filter(|it| it.group().version == view.version).count() > view.members.len()
    }

    async fn client(&mut self) -> Result<Client, ClientError> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        self.connects += 1;
        let addresses = (0..NAMENODES_MAX).map(namenode_address).collect();
        let client = self.world.connect_from(MACHINE, self.connects, addresses).await?;
        Ok(self.client.insert(client).clone())
    }

    async fn hand_over(&mut self, number: usize) {
        let to = (self.chance.below(2) == 0).then(|| namenode_address(number));
        let Ok(client) = self.client().await else { return };
        let done = client.handover(to.as_deref()).await.map_err(|error| with_causes(&error));
        self.world.trace.line(MACHINE, format_args!("handover to {to:?}: {done:?}"));
        if done.is_ok_and(|done| done.from != done.to) {
            self.world.trace.met(Fault::Handover);
        }
    }

    async fn resize(&mut self) -> Result<(), Violation> {
        let world = self.world;
        let enabled = world.enabled_namenodes();
        if enabled.len() < NAMENODES_MAX {
            for number in (0..NAMENODES_MAX).filter(|number| !enabled.contains(number)) {
                world.enable(world.settings.server_of(number));
                self.pause(0, 1000).await;
            }
            return Ok(());
        }
        while world.enabled_namenodes().len() > 3 {
            let number = world.any_namenode(&self.chance);
            if number != self.group.contact && world.enabled_namenodes().contains(&number) {
                self.remove(number).await?;
            }
        }
        Ok(())
    }

    /// Removes a member from the group and wipes its disk. The order is random: either the disk is wiped first, or the
    /// removed namenode keeps running for a while before the wipe.
    async fn remove(&mut self, number: usize) -> Result<(), Violation> {
        let is_lost = self.chance.below(3) == 0;
        if is_lost {
            self.wipe(number);
        }
        let address = namenode_address(number);
        loop {
            let removed = async { self.client().await?.remove_member(&address).await }.await;
            self.world.trace.line(MACHINE, format_args!("removing {address}: {removed:?}"));
            match removed {
                // `InvalidArgument` means that the member is unknown, because an earlier attempt has already removed
                // it.
                Ok(_) | Err(ClientError::Refused(FsError::InvalidArgument { .. })) => break,
                Err(error) if self.world.now() >= self.deadline => {
                    return Err(unhealthy(&format!("removing {address}: {}", with_causes(&error))));
                }
                Err(_) => self.pause(200, 1000).await,
            }
        }
        self.world.trace.met(Fault::Removal);
        if !is_lost {
            self.pause(0, 3000).await;
            self.wipe(number);
        }
        Ok(())
    }

    fn wipe(&self, number: usize) {
        if number == 0 {
            self.world.group.founder_was_wiped.set(true);
        }
        self.world.wipe(self.world.settings.server_of(number));
    }

    /// Flips bits in a member's store or log. The simulator never undoes this damage.
    fn damage(&self, number: usize) {
        let (world, chance) = (self.world, &self.chance);
        let server = world.settings.server_of(number);
        let mut files = metadata_rot::files(world, server);
        files.extend(vec![metadata_rot::store_file("tables.redb"); 2]);
        let path = &files[chance.below(files.len() as u64) as usize];
        world.group.damaged.set(Some(number));
        for _ in 0..=chance.below(ROT_BITS_MAX) {
            world.servers.borrow()[server].machine.rot(path, chance);
        }
        // Usually force a restart, so that the flipped bits are read. A running namenode has this small store entirely
        // in its cache, and only its scrubber reads the disk.
        if chance.below(3) > 0 {
            world.kill(server, false, Duration::ZERO);
        }
    }
}
