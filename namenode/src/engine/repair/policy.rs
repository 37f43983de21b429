//! Policies that modify repair: rack placement, and the pause after a mass outage.

pub mod pause;
pub mod rack_repair;
