//! Resolves path arguments: URIs, relative paths, glob patterns, and walks of local and cluster directory trees.

pub(crate) mod expansion;
pub(crate) mod glob;
pub(crate) mod local_tree;
pub(crate) mod remote_tree;
pub(crate) mod resolution;
pub(crate) mod sources;
pub(crate) mod tree_change;
pub(crate) mod usage;
