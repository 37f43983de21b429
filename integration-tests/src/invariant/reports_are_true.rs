//! Invariant: in a settled cluster, no report claims that data survives more than the [survival
//! oracle](super::survival) finds on the disks. A report may claim less.

mod claims;
mod stripe_placement;

use doldam_client::{BlockHealth, FsckBlock, FsckFile, NodeState};

pub use self::claims::Claims;
pub use self::stripe_placement::check_converted;
use super::survival::{Stored, StoredBlock, StoredFile, Survey};
use crate::simulation::Violation;
use crate::simulation::topology::{Datanodes, Domain, Topology};
use crate::simulation::world::World;

/// The invariant that counts of blocks at risk are not too low.
pub const COUNTS: &str = "reports count every block at risk";
/// The invariant that `fsck` claims no more than the disks have.
pub const FSCK: &str = "fsck claims no more than the disks have";
/// The invariant that stripes obey the rules for hosts and racks, or are reported.
pub const MISPLACED: &str = "a stripe that survives less than promised is reported";
/// The invariant that a datanode that "may be stopped" is not needed.
pub const SAFE_TO_STOP: &str = "a datanode that may be stopped is not needed";

/// What the simulator has done to the datanodes.
#[derive(Debug, Clone, Default)]
pub struct Conditions {
    /// The datanodes that are running.
    pub online: Datanodes,
    /// The datanodes that are decommissioning or decommissioned.
    pub draining: Datanodes,
    /// The datanodes that are in maintenance.
    pub maintained: Datanodes,
    /// The datanodes whose disks are full.
    pub full: Datanodes,
}

impl Conditions {
    /// Returns the conditions of a cluster without faults.
    pub fn healthy(topology: &Topology) -> Self {
        Self { online: topology.all(), ..Self::default() }
    }

    /// Returns the running datanodes that are not leaving.
    pub fn in_service(&self) -> Datanodes {
        &(&self.online - &self.draining) - &self.maintained
    }
}

/// Compares all `claims` with the `survey`.
///
/// # Errors
/// Describes the first claim that is too good.
pub fn check(
    world: &World,
    claims: &Claims,
    survey: &Survey,
    conditions: &Conditions,
) -> Result<(), Violation> {
    for file in &survey.files {
        check_file(&world.settings.topology, claims, file, conditions).map_err(|what| {
            let claimed = claims.files.get(&file.path);
            Violation::new(FSCK, format!("{what}: {file:?}, {conditions:?}, {claimed:?}"))
        })?;
    }
    check_counts(claims, survey, &conditions.online)
        .map_err(|what| Violation::new(COUNTS, format!("{what}: {conditions:?}")))?;
    stripe_placement::check(&world.settings.topology, claims, survey, conditions)
        .map_err(|what| Violation::new(MISPLACED, format!("{what}: {conditions:?}")))
}

/// Checks that no data needs the datanodes that are leaving, after the namenode said that they may be stopped.
///
/// # Errors
/// Describes a block that becomes unreadable, or that loses a replica to decommissioning.
pub fn check_safe_to_stop(survey: &Survey, conditions: &Conditions) -> Result<(), Violation> {
    let staying = conditions.in_service();
    let is_needed = |block: &StoredBlock| {
        let is_short = match &block.stripe {
            Some(stripe) => stripe.lost_members(&staying) > 0,
            None => block.copies(&staying) < block.factor.min(staying.len()),
        };
        let is_lost = block.is_readable(&conditions.online) && !block.is_readable(&staying);
        let has_piece = block.pieces.iter().any(|it| !it.is_disjoint(&conditions.draining));
        is_lost || (is_short && (has_piece || block.copies(&conditions.draining) > 0))
    };
    if let Some((file, block)) = survey.blocks().find(|(_, block)| is_needed(block)) {
        let what = format!("{}: {block:?}, {conditions:?}", file.path);
        return Err(Violation::new(SAFE_TO_STOP, what));
    }
    Ok(())
}

fn check_counts(claims: &Claims, survey: &Survey, online: &Datanodes) -> Result<(), String> {
    let is_short = |block: &StoredBlock| block.stripe.is_none() && block.is_degraded(online);
    let degraded = survey.stripes().filter(|it| it.lost_members(online) > 0).count() as u64;
    let short = survey.count_blocks(is_short) + degraded;
    let status = &claims.status;
    // The reports list open files separately: as stuck in lease recovery, or else as under-replicated.
    let stuck = &status.open_files.stuck_recoveries;
    let stuck_blocks =
        survey.blocks().filter(|(file, _)| stuck.iter().any(|it| it.path == file.path));
    let stuck_blocks: Vec<_> = stuck_blocks.map(|(_, block)| block.id).collect();
    let open =
        survey.count_blocks(|it| it.is_open && is_short(it) && !stuck_blocks.contains(&it.id));
    let missing = survey.count_blocks(|block| !block.is_open && !block.is_readable(online));
    let stripes = status.erasure.as_ref().map_or(0, |it| it.degraded_stripes);
    for (name, claimed, found) in [
        ("under-replicated in the report", status.report.under_replicated, short),
        ("under-replicated in the metrics", claims.metric("under_replicated_blocks"), short),
        ("under-replicated in /health", claims.health("under_replicated_blocks"), short),
        ("under-replicated open files", status.open_files.under_replicated, open),
        ("missing in the report", status.report.missing, missing),
        ("missing in the metrics", claims.metric("missing_blocks"), missing),
        ("missing in /health", claims.health("missing_blocks"), missing),
        ("degraded stripes in the report", stripes, degraded),
        ("degraded stripes in the metrics", claims.metric("degraded_stripes"), degraded),
    ] {
        if claimed < found {
            return Err(format!("{name}: {claimed}, but the disks show {found}"));
        }
    }
    for most in 0..online.len() {
        let at_risk = claims.repair.at_risk.iter().filter(|it| it.live as usize <= most);
        let claimed: u64 = at_risk.map(|it| it.blocks).sum();
        let found =
            survey.count_blocks(|it| !it.is_open && is_short(it) && it.copies(online) <= most);
        if claimed < found {
            return Err(format!(
                "blocks with at most {most} replicas in the repair report: {claimed}, but the disks show {found}"
            ));
        }
    }
    Ok(())
}

fn check_file(
    topology: &Topology,
    claims: &Claims,
    file: &StoredFile,
    conditions: &Conditions,
) -> Result<(), String> {
    let online = &conditions.online;
    let checked = claims.files.get(&file.path).ok_or("fsck omits the file")?;
    if !file.is_readable(online) && checked.health != BlockHealth::Missing {
        return Err("the file is unreadable".to_owned());
    }
    let is_clean = checked.health == BlockHealth::Healthy && checked.misreplicated == 0;
    if is_clean || !claims.findings.contains(&file.path) {
        file.blocks.iter().try_for_each(|block| check_clean(topology, block, conditions))?;
    }
    for (index, block) in file.blocks.iter().enumerate() {
        let claimed = checked.blocks.get(index).filter(|it| it.id == block.id);
        check_replicas(topology, claimed.ok_or("fsck omits a block")?, block, online)?;
        check_margin(topology, checked, block, online)?;
    }
    Ok(())
}

/// Checks a block of a file for which `fsck` has no finding.
fn check_clean(
    topology: &Topology,
    block: &StoredBlock,
    conditions: &Conditions,
) -> Result<(), String> {
    let online = &conditions.online;
    if block.is_degraded(online) {
        let survives = block.survives(topology, Domain::Datanode, online);
        return Err(format!("no finding, but block {} survives {survives:?} failures", block.id));
    }
    if block.stripe.is_some() || block.factor == 1 {
        return Ok(());
    }
    for domain in [Domain::Host, Domain::Rack] {
        let possible = &(&block.holders & online) | &conditions.in_service();
        if topology.split(domain, &possible).len() > 1
            && block.survives(topology, domain, online) == Some(0)
        {
            return Err(format!("no finding, but block {} is lost with one {domain:?}", block.id));
        }
    }
    Ok(())
}

fn check_replicas(
    topology: &Topology,
    claimed: &FsckBlock,
    block: &StoredBlock,
    online: &Datanodes,
) -> Result<(), String> {
    if claimed.live as usize > block.copies(online) {
        return Err(format!("block {} has fewer than {} live replicas", block.id, claimed.live));
    }
    for replica in claimed.replicas.iter().filter(|it| it.state == NodeState::Live) {
        if !topology.datanode_at(&replica.address).is_some_and(|it| block.holders.contains(&it)) {
            return Err(format!("{} lacks block {}", replica.address, block.id));
        }
    }
    Ok(())
}

fn check_margin(
    topology: &Topology,
    checked: &FsckFile,
    block: &StoredBlock,
    online: &Datanodes,
) -> Result<(), String> {
    let Some(stripe) = &block.stripe else { return Ok(()) };
    let claimed = checked.erasure.iter().flat_map(|it| &it.stripes).find(|it| it.id == stripe.id);
    let margin = claimed.ok_or("fsck omits a stripe")?.margin.map(|it| it as usize);
    let survives = stripe.survives(topology, Domain::Datanode, online);
    if margin > survives {
        return Err(format!("stripe {} survives {survives:?} failures, not {margin:?}", stripe.id));
    }
    Ok(())
}
