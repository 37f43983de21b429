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
//! - `node`: the state that all later modules share.
//! - `erasure`: encodes, checks and rebuilds the blocks of stripes.
//! - `stream`, `hadoop`: Doldam's and Hadoop's protocols for transferring blocks.
//! - `backups`: keeps the namenode's metadata backups.
//! - `workers`: background tasks.
//! - `driver`, `namenode_link`: datanode commands, registration and heartbeats.
//! - `server`: starts all of them, and dispatches connections.

mod backups;
mod blocks;
mod buffers;
mod config;
mod degraded_reads;
mod descriptor_limits;
mod driver;
mod engine;
mod erasure;
mod failure;
mod hadoop;
mod incremental_block_report;
pub mod inspect;
mod membership;
mod metrics;
mod namenode_calls;
mod namenode_link;
mod node;
mod relay;
mod remote;
mod server;
mod slots;
mod stream;
mod stripe;
mod workers;

#[cfg(test)]
mod testing;

pub use blocks::directories::prepare_directory;
pub use blocks::format::version_file::VersionFileError;
pub use blocks::volume::DirectoryError;
pub use config::{BadSetting, DatanodeConfig, LISTEN_DEFAULT};
pub use namenode_link::LinkError;
pub use server::{DatanodeError, DatanodeHandle, run};
