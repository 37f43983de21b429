//! The runtime support that all Doldam processes share, including the interfaces that the simulator replaces.
//!
//! # Simulation interfaces
//!
//! - [`clock`], [`random`], [`disk`], [`net`]: traits for time, randomness, files and connections, with their real
//!   implementations. Other code reaches these system facilities only through the traits.
//! - [`seams`]: bundles one implementation of each of the four traits.
//! - [`planted`]: deliberate bugs that test the simulator. They cannot be enabled in a production build.
//!
//! # Networking
//!
//! - [`connection`], [`pool`]: block stream connections with timeouts, and a pool of them. Clients and datanodes use
//!   both.
//! - [`grpc`], [`http`]: the servers' other two protocols, which run over the same [`net`] interface.
//! - [`security`]: credentials, TLS and the identity of a server.
//! - `access`: who may connect to a server of a cluster without credentials.
//! - [`address`]: default ports and cluster URIs.
//! - [`external_address`]: reaching datanodes from outside their network.
//! - `admission`, `shares`: the connection limit of a server, and each user's share of a resource.
//! - [`leader`], [`retry`]: tracking the leading namenode, and retry backoff and budgets. Neither does I/O.
//!
//! # Process support
//!
//! - [`tasks`]: starting, supervising and stopping tasks and threads.
//! - [`config`]: configuration files, and values with units.
//! - `calendar`: dates and times for display.
//! - [`telemetry`]: logs and traces.
//! - [`descriptors`]: the file descriptor budget.
//! - [`user`]: the operating system user that runs the process.
//! - [`recent`]: a moving average of recent durations.
//! - `encryption`: the ciphers and keys of encrypted data directories.
//! - `pacing`: how many writers share one sync.
//! - `printable`: escaping control characters in terminal output and logs.
//! - `downloaded_link`: the mark of local symbolic links that came from the cluster.
//! - `local_acl`: the POSIX ACLs of local files.
//! - `replacement`: giving a new local file the access rights of the file that it replaces.

#[cfg(feature = "server")]
pub mod access;
pub mod address;
#[cfg(feature = "server")]
pub mod admission;
#[cfg(feature = "server")]
pub mod backups;
#[cfg(feature = "server")]
pub mod calendar;
pub mod clock;
#[cfg(feature = "server")]
pub mod config;
pub mod connection;
pub mod descriptors;
pub mod disk;
pub mod downloaded_link;
#[cfg(feature = "server")]
pub mod encryption;
pub mod external_address;
pub mod grpc;
#[cfg(feature = "server")]
pub mod http;
pub mod leader;
#[doc(hidden)]
pub mod limit;
pub mod local_acl;
pub mod net;
#[cfg(feature = "server")]
pub mod pacing;
pub mod planted;
pub mod pool;
pub mod printable;
pub mod random;
pub mod recent;
pub mod replacement;
pub mod retry;
pub mod seams;
pub mod security;
#[cfg(feature = "server")]
pub mod shares;
pub mod tasks;
pub mod telemetry;
pub mod user;

pub use seams::Seams;
