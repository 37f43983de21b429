//! Datanodes that are being decommissioned or are in maintenance.

pub mod decommission;
pub mod maintenance;
