//! What happens to a call before its handler runs: routing, authentication, limits and redirects.

pub(super) mod fairness;
pub(super) mod field_limit;
pub(super) mod gate;
pub(super) mod guard;
pub(super) mod services;
