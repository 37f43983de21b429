//! The definitions that all Doldam processes must agree on: wire types, identifiers, paths, the hash tree, block stream
//! frames, protocol limits and typed errors.
//!
//! This crate has no I/O, clock or async code. The receiver validates each message from a peer once, when it converts
//! the [`wire`] type to a domain type ([`convert`]).

pub mod account;
pub mod acl;
pub mod block;
pub mod convert;
pub mod digest;
pub mod erasure;
pub mod error;
pub mod fault;
pub mod file;
pub mod fingerprint;
pub mod frame;
pub mod group;
pub mod id;
pub mod limits;
pub mod lock;
pub mod migrate;
pub mod mirror;
pub mod node;
pub mod object;
pub mod path;
pub mod permissions;
pub mod security;
pub mod trash;
pub mod wire;

pub use error::FsError;
