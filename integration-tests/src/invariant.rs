//! The invariants of a simulation. They are checked with direct access to all simulated servers and disks.
//!
//! | Invariant | Module |
//! |---|---|
//! | Every block of an acknowledged file has an intact copy, or can be decoded | [`acknowledged_bytes_exist`] |
//! | Removals leave enough intact replicas, and forged ones never count; a probe | [`good_replicas_remain`] |
//! | Sealed parity equals its definition; a probe | [`stripes_protect_data`] |
//! | Each namenode's tables agree with each other | [`namenode_state_is_sound`] |
//! | Members agree on votes, leaders, committed entries and tables; checked at each event | [`members_agree`] |
//! | A deposed leader registers no datanode; checked by a probe | [`deposed_leaders_are_fenced`] |
//! | No server accumulates tasks without bound | [`work_is_bounded`] |
//! | After recovery, the disks hold exactly the replicas that the namenode lists | [`replicas_converge`] |
//! | In a settled cluster, no report claims more than the [`survival`] oracle finds | [`reports_are_true`] |
//! | A settled cluster has made every repair that is possible | [`blocks_are_repaired`] |

pub mod acknowledged_bytes_exist;
pub mod blocks_are_repaired;
mod contents;
pub mod deposed_leaders_are_fenced;
pub mod good_replicas_remain;
pub mod members_agree;
pub mod namenode_state_is_sound;
pub mod replicas_converge;
pub mod reports_are_true;
mod stored_replicas;
pub mod stripes_protect_data;
pub mod survival;
pub mod work_is_bounded;

pub use self::stored_replicas::{Copy, KnownPack, replica_copies, replica_hashes};
use crate::simulation::Violation;
use crate::simulation::world::World;

/// Checks the invariants that must hold after every step.
///
/// # Errors
/// Returns the first violated invariant.
pub fn check(world: &World) -> Result<(), Violation> {
    namenode_state_is_sound::check(world)?;
    work_is_bounded::check(world)?;
    acknowledged_bytes_exist::check(world)
}
