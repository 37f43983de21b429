//! Doldam's datanode. It stores blocks as immutable files with a checksum tree, serves and forwards block streams,
//! verifies its replicas, and executes the namenode's commands.
//!
//! [`run`] starts a datanode on its data directories, as part of the given background tasks:
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use doldam_datanode::{DatanodeConfig, run};
//! use doldam_runtime::Seams;
//! use doldam_runtime::tasks::BackgroundTasks;
//!
//! let tasks = BackgroundTasks::default();
//! let config = DatanodeConfig { dirs: vec!["/var/lib/doldam".into()], ..Default::default() };
//! let datanode = run(config, Seams::system(), &tasks).await?;
//! println!("listening at {}", datanode.local_addr());
//! tasks.stopping().cancelled().await;
//! # Ok(())
//! # }
//! ```
//!
//! - `engine`: the decision logic, without I/O.
//! - `blocks`: replica storage, including all file names and formats.
//! - `stream`: the block stream server, and the streams that it opens to other datanodes.
//! - `erasure`: encodes, checks and rebuilds the blocks of stripes.
//! - `namenode_link`, `driver`: registration, heartbeats and datanode commands.
//! - `compactor`, `disk_manager`, `scrubber`, `sync_worker`, `volume_checker`: background tasks.

mod blocks;
mod compactor;
mod config;
mod descriptor_limits;
mod disk_manager;
mod driver;
mod engine;
mod erasure;
mod hadoop;
mod identify;
mod incremental_block_report;
pub mod inspect;
mod metrics;
mod namenode_calls;
mod namenode_link;
mod node;
mod pages;
mod quarantine_checker;
mod scrubber;
mod security;
mod start;
mod stream;
mod sync_worker;
mod volume_checker;

#[cfg(test)]
mod testing;

pub use blocks::directories::prepare_directory;
pub use blocks::format::version_file::VersionFileError;
pub use blocks::volume::FolderError;
pub use config::{BadSetting, DatanodeConfig, LISTEN_DEFAULT};
pub use namenode_link::LinkError;
pub use start::{DatanodeError, DatanodeHandle, run};
