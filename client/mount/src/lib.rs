//! Lets ordinary programs use a Doldam cluster as a local directory.
//!
//! **A successful `close` or `fsync` means that the data is durable in the cluster.** [`FileSystem`] implements the
//! POSIX operations with the client library and needs no kernel. [`fuse`] connects it to one.

mod budget;
mod engine;
mod file_system;
pub mod fuse;
mod read;
mod stage;

pub use doldam_client::locks::LockRange;
pub use engine::inode::{Attr, Kind, ROOT, TTL};
pub use engine::locks::Lock;
pub use engine::table::handles::{OpenMode, Opened};
pub use file_system::attributes::{SetAttr, Space, Time};
pub use file_system::{FileSystem, Settings, Usage};
pub use rustix::io::Errno;
