//! Hadoop support for the CLI: Hadoop's configuration files, and read access to a cluster through Hadoop's protocols.

pub(crate) mod configuration;
pub(crate) mod rpc;
pub(crate) mod site;
