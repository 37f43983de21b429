//! Policies that modify repair: decommissioning, maintenance, rack placement and the pause after a mass outage.

pub mod decommission;
pub mod maintenance;
pub mod pause;
pub mod rack_repair;
