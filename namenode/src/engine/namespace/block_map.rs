//! The block map: which datanodes exist, and which replicas each of them holds.

pub(crate) mod node;
pub(crate) mod replica;
pub(crate) mod replica_index;
pub(crate) mod restore_guard;
