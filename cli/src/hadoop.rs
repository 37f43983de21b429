//! Hadoop's side of the command line: its configuration files, and read access to a cluster through its protocols.

pub(crate) mod configuration;
pub(crate) mod rpc;
