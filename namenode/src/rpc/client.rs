//! The handlers of the calls that clients and gateways make.

pub(super) mod attributes;
pub(super) mod batch;
pub(super) mod catch_up;
pub(super) mod client_service;
pub(super) mod entries;
pub(super) mod erasure;
pub(super) mod files;
pub(super) mod history;
pub(super) mod lifecycles;
pub(super) mod locate;
pub(super) mod locks;
pub(super) mod objects;
pub(super) mod policy;
pub(super) mod rebuilders;
pub(super) mod schedules;
pub(super) mod snapshot;
pub(super) mod subtree;
pub(super) mod tokens;
pub(super) mod trash;
pub(super) mod user_quotas;
pub(super) mod write;

use doldam_proto::FsError;

/// Refuses a call whose client lacks a capability, and would misread the response.
fn require_capability(is_capable: bool) -> Result<(), FsError> {
    if is_capable { Ok(()) } else { Err(FsError::needs_upgrade("this client")) }
}
