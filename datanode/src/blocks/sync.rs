//! Makes replicas durable after their acknowledgement: deferred syncs and the write-ahead log.

pub(crate) mod deferred;
pub(crate) mod rewrite;
pub(crate) mod wal;
