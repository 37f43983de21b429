//! What every process of Doldam needs to run, and the seams that a simulator replaces.
//!
//! * [`clock`], [`random`], [`disk`], [`net`]: traits, the real ones behind them, and the only callers
//!   of the system's own; [`seams`] carries all four.
//! * [`connection`], [`pool`]: one block stream with its deadlines; used by client and datanode.
//! * [`external_address`]: reaching datanodes from outside their network.
//! * [`grpc`], [`http`]: the servers' other two protocols over the same [`net`].
//! * [`descriptors`], `admission`: the file descriptor budget, and the connection limit of a server.
//! * [`leader`], [`retry`]: which namenode leads; budget and backoff. Pure.
//! * [`tasks`], [`config`], [`telemetry`]: life cycle, settings, logs and traces; [`user`]: who runs this.
//! * [`security`]: credentials, TLS and the identity of a server.
//! * [`address`]: default ports and cluster URIs.
//! * [`recent`]: how long something took of late.
//! * [`planted`]: bugs by which a simulator is tested; not in a production build.

pub mod address;
#[cfg(feature = "server")]
pub mod admission;
pub mod clock;
#[cfg(feature = "server")]
pub mod config;
pub mod connection;
pub mod descriptors;
pub mod disk;
pub mod external_address;
pub mod grpc;
#[cfg(feature = "server")]
pub mod http;
pub mod leader;
pub mod net;
pub mod planted;
pub mod pool;
pub mod printable;
pub mod random;
pub mod recent;
pub mod replacement;
pub mod retry;
pub mod seams;
pub mod security;
pub mod tasks;
pub mod telemetry;
pub mod user;

pub use seams::Seams;
