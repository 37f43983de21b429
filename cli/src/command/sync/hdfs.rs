//! An HDFS directory as the source of a sync.
//!
//! A [`Source`] reads the HDFS cluster, an [`HdfsSide`] walks it for the planner, and an [`HdfsTree`] serves the
//! applier. An *obstacle* is a reason why an entry cannot be copied. An *omission* is metadata that is missing from an
//! entry's copy. Both make the command fail.

mod content;
mod inode;
mod omissions;
mod source;
mod tree;
mod walk;

pub(super) use omissions::Metadata;
pub(super) use source::Source;
pub(crate) use source::is_source as is_hdfs_source;
pub(super) use tree::HdfsTree;
pub(super) use walk::{HdfsSide, Origin};
