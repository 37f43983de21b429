//! The handlers of the calls that administrators make.

pub(super) mod admin_service;
pub(super) mod backup_service;
mod controls;
mod datanode_reports;
pub(super) mod disks;
pub(super) mod explain;
mod file_survey;
pub(super) mod fsck;
pub(super) mod managed;
pub(super) mod member_service;
pub(super) mod node_mode;
pub(super) mod open_files;
pub(super) mod repair;
pub(super) mod report;
pub(super) mod retirement;
pub(super) mod safe_mode;
mod scaling;
pub(super) mod security_service;
