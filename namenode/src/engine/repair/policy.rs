//! Rules that change what repair does: decommissioning, maintenance, racks and the safety pause.

pub mod decommission;
pub mod maintenance;
pub mod pause;
pub mod rack_repair;
