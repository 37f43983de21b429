//! Makes replicas durable after their acknowledgement.

pub(crate) mod deferred;
pub(crate) mod rewrite;
