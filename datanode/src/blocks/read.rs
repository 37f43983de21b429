//! Reading and verifying replicas.

pub(crate) mod handle_cache;
pub(crate) mod layered_file;
pub(crate) mod memory_file;
pub(crate) mod open_replica;
pub(crate) mod readable;
pub(crate) mod verify;
