//! Decides which faults are injected when. Each seed selects its own mix of fault kinds.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use doldam_runtime::random::{Random, SeededRandom};
use tokio::time::sleep;

use super::disk::Faults;
use super::net::LinkFaults;
use super::settings::pick;
use super::world::World;
use super::{Violation, group, hadoop, held_files, metadata_rot, mixed, shared_paths};
use crate::invariant::{Copy, replica_copies};

/// The maximum jump of a wall clock, in milliseconds.
const HOUR_MS: i64 = 3_600_000;

/// The kinds of faults that the schedule can inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "`make` shows what each does")]
pub enum FaultKind {
    KillDatanode,
    KillNamenode,
    KillClient,
    DieAtDisk,
    PowerOfOne,
    PowerOfAll,
    StopServer,
    Partition,
    OneWay,
    SlowLinks,
    SlowMachine,
    Resets,
    Watermarks,
    Flip,
    ReadErrors,
    SyncError,
    FullDisk,
    SlowDisk,
    ClockJump,
    Calm,
}

/// All kinds of faults.
pub const FAULT_KINDS: [FaultKind; 20] = [
    FaultKind::KillDatanode,
    FaultKind::KillNamenode,
    FaultKind::KillClient,
    FaultKind::DieAtDisk,
    FaultKind::PowerOfOne,
    FaultKind::PowerOfAll,
    FaultKind::StopServer,
    FaultKind::Partition,
    FaultKind::OneWay,
    FaultKind::SlowLinks,
    FaultKind::SlowMachine,
    FaultKind::Resets,
    FaultKind::Watermarks,
    FaultKind::Flip,
    FaultKind::ReadErrors,
    FaultKind::SyncError,
    FaultKind::FullDisk,
    FaultKind::SlowDisk,
    FaultKind::ClockJump,
    FaultKind::Calm,
];

/// Injects random faults for the duration `settings.trouble`, and checks the invariants after each.
///
/// # Errors
/// Returns the first violated invariant.
pub async fn run(world: &Rc<World>) -> Result<(), Violation> {
    let chance = world.chance("schedule");
    // Use a random subset of the fault kinds, because one kind can mask a bug that shows without it.
    let mut mix: Vec<FaultKind> = FAULT_KINDS.into_iter().filter(|_| chance.below(3) > 0).collect();
    if let Some(only) = world.settings.fault {
        mix = vec![only];
    }
    match world.settings.group {
        None => {}
        Some(group) if group.pattern.is_some() => mix.clear(),
        // Add extra `Calm` steps, which clear the accumulated faults. A namenode group also gets its own fault
        // patterns, and would otherwise rarely have a quorum.
        Some(_) => mix.extend(vec![FaultKind::Calm; mix.len() / 3]),
    }
    world.trace.line("world", format_args!("mix: {mix:?}"));
    let rot = world.chance("metadata rot");
    let has_rot = rot.below(3) == 0 && world.settings.group.is_none();
    let end = world.now() + world.settings.trouble;
    while world.now() < end {
        sleep(Duration::from_millis(100 + chance.below(4000))).await;
        if let Some(trouble) = mix.get(chance.below(mix.len().max(1) as u64) as usize) {
            world.summary.borrow_mut().faults += 1;
            world.trace.line("world", format_args!("{trouble:?}"));
            make(world, *trouble, &chance);
        }
        if has_rot {
            world.metadata_rot.step(world, &rot);
        }
        metadata_rot::check_invariants(world)?;
    }
    Ok(())
}

/// Ends all faults.
pub fn heal(world: &World) {
    world.trace.line("world", format_args!("heals"));
    calm(world);
    world.metadata_rot.repair(world);
    world.allow_all();
    world.is_injecting_faults.set(false);
}

/// Clears all injected network and disk faults. Damage that they have already caused remains.
fn calm(world: &World) {
    world.network.heal();
    for server in world.servers.borrow().iter() {
        server.machine.set_faults(Faults::default());
    }
}

fn make(world: &World, trouble: FaultKind, chance: &SeededRandom) {
    let datanodes = world.settings.datanodes;
    let servers = world.servers.borrow().len();
    let enabled = (0..servers).filter(|index| world.servers.borrow()[*index].is_enabled);
    let server = pick(chance, &enabled.collect::<Vec<usize>>());
    let datanode = 1 + chance.below(datanodes as u64) as usize;
    let down = Duration::from_millis(chance.below(15_000));
    match trouble {
        FaultKind::KillDatanode => world.kill(datanode, false, down),
        FaultKind::KillNamenode => {
            world.kill(world.settings.server_of(world.any_namenode(chance)), false, down / 4);
        }
        FaultKind::KillClient => {
            let clients = world.clients.borrow();
            let client = &clients[chance.below(clients.len() as u64) as usize];
            world.trace.line(client.name(), format_args!("is killed"));
            client.die();
            world.network.drop_process(client, true);
        }
        FaultKind::PowerOfOne => world.kill(server, true, down),
        FaultKind::PowerOfAll => {
            for index in 0..servers {
                world.kill(index, true, down / 4);
            }
        }
        FaultKind::StopServer => world.stop(server),
        FaultKind::Partition
        | FaultKind::OneWay
        | FaultKind::SlowLinks
        | FaultKind::SlowMachine
        | FaultKind::Resets
        | FaultKind::Watermarks => trouble_network(world, trouble, chance),
        FaultKind::Flip => flip(world, chance, ""),
        FaultKind::ClockJump => {
            let mut by_ms = HOUR_MS - i64::from(chance.below(7_200_000) as u32);
            if world.settings.is_secured && !world.servers.borrow()[server].is_datanode() {
                by_ms = world.mixed.tokens.shorten_jump(by_ms);
            }
            world.jump(server, by_ms);
        }
        FaultKind::DieAtDisk
        | FaultKind::ReadErrors
        | FaultKind::SyncError
        | FaultKind::FullDisk
        | FaultKind::SlowDisk => trouble_disk(world, trouble, chance, server),
        FaultKind::Calm => calm(world),
    }
}

fn trouble_network(world: &World, trouble: FaultKind, chance: &SeededRandom) {
    let servers = world.servers.borrow();
    let enabled = servers.iter().filter(|server| server.is_enabled);
    let mut machines: Vec<&str> = enabled.map(|server| server.name.as_str()).collect();
    let clients = world.clients.borrow();
    machines.extend(clients.iter().map(|client| client.name()));
    machines.extend(shared_paths::MACHINES);
    machines.extend(hadoop::MACHINES.into_iter().filter(|_| world.settings.has_hadoop));
    machines.extend(world.settings.is_mixed.then_some(mixed::MACHINE));
    machines.extend(world.settings.group.map(|_| group::operator::MACHINE));
    machines.extend(world.settings.has_outages().then_some(held_files::MACHINE));
    let any = || machines[chance.below(machines.len() as u64) as usize];
    match trouble {
        FaultKind::Partition => {
            let cut: Vec<bool> = machines.iter().map(|_| chance.below(3) == 0).collect();
            for (from, from_is_cut) in machines.iter().zip(&cut) {
                for (to, to_is_cut) in machines.iter().zip(&cut) {
                    if from_is_cut != to_is_cut {
                        world.network.block(from, to);
                    }
                }
            }
        }
        FaultKind::OneWay => world.network.block(any(), any()),
        FaultKind::SlowMachine => {
            world.network.set_slow(any(), Duration::from_millis(50 + chance.below(3000)));
        }
        FaultKind::SlowLinks => {
            let latency_max_ms = 10 + chance.below(500);
            world.network.set_faults(LinkFaults { latency_max_ms, ..LinkFaults::default() });
        }
        FaultKind::Watermarks => {
            let refused = 100 + chance.below(800);
            world.network.set_faults(LinkFaults { refused, ..LinkFaults::default() });
        }
        _ => {
            world.network.reset_some(1 + chance.below(4));
            let resets = chance.below(20);
            world.network.set_faults(LinkFaults { resets, ..LinkFaults::default() });
        }
    }
}

fn trouble_disk(world: &World, trouble: FaultKind, chance: &SeededRandom, server: usize) {
    let faults = match trouble {
        FaultKind::DieAtDisk => {
            world.set_power_loss_on_crash(server, chance.below(2) == 0);
            Faults { crash_after: Some(chance.below(60)), ..Faults::default() }
        }
        FaultKind::ReadErrors => Faults { read_errors: 1 + chance.below(100), ..Faults::default() },
        FaultKind::SyncError => {
            world.may_have_failed_sync.set(true);
            let evicts_after_failed_sync = world.settings.is_mixed && chance.below(2) == 0;
            let sync_fails_after = Some(chance.below(10));
            Faults { sync_fails_after, evicts_after_failed_sync, ..Faults::default() }
        }
        FaultKind::FullDisk => Faults { room: Some(chance.below(400_000)), ..Faults::default() },
        _ => Faults { slow: Duration::from_millis(20 + chance.below(4000)), ..Faults::default() },
    };
    world.servers.borrow()[server].machine.set_faults(faults);
}

/// Flips a bit in a random replica whose name starts with `prefix`. Only blocks with at least three intact, durable
/// replicas or with a whole stripe qualify, because the cluster guarantees nothing with less. If several blocks share a
/// replica file through hard links, all of them must qualify.
pub(super) fn flip(world: &World, chance: &SeededRandom, prefix: &str) {
    let copies = replica_copies(world);
    let mut flipped = world.flipped.borrow_mut();
    let is_safe = |name: &String, all: &[Copy]| {
        let durable = all.iter().filter(|copy| copy.is_good && copy.is_durable).count();
        (durable >= 3 && !flipped.contains(name))
            || world.mixed.stripes.is_whole(name, &copies, &flipped)
    };
    let (safe, unsafe_ones): (Vec<_>, Vec<_>) =
        copies.iter().partition(|(name, all)| is_safe(name, all));
    let file = |copy: &Copy| (copy.server, copy.file, copy.record.as_ref().map(|it| it.start));
    let spared: BTreeSet<_> =
        unsafe_ones.into_iter().flat_map(|(_, all)| all.iter().map(file)).collect();
    let candidates: Vec<&Copy> = safe
        .into_iter()
        .filter(|(name, _)| name.starts_with(prefix))
        .flat_map(|(_, all)| all.iter())
        .filter(|copy| copy.is_good && !spared.contains(&file(copy)))
        .collect();
    if candidates.is_empty() {
        return;
    }
    let chosen = candidates[chance.below(candidates.len() as u64) as usize];
    let data = &chosen.path;
    let is_sidecar = chance.below(4) == 0 && chosen.record.is_none();
    let path = if is_sidecar { data.with_extension("side") } else { data.clone() };
    let range = chosen.record.clone().unwrap_or(0..u64::MAX);
    world.servers.borrow()[chosen.server].machine.flip_within(&path, range);
    world.servers.borrow_mut()[chosen.server].flipped_at = Some(world.now());
    let is_hit = |all: &[Copy]| all.iter().any(|copy| file(copy) == file(chosen));
    let hit = copies.iter().filter(|(_, all)| is_hit(all)).map(|(name, _)| name.clone());
    flipped.extend(hit);
}
