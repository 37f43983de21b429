//! Tests the library against a fake namenode and fake datanodes, which speak the real protocols on real sockets and
//! inject faults on request.

#![expect(clippy::unwrap_used, reason = "what cannot even start fails its test")]

mod admin;
mod append;
mod failover;
mod fakes;
mod growing;
mod hedged_reads;
mod listing;
mod metadata;
mod put_get;
mod read;
mod read_failures;
mod resume;
mod write;
mod write_failures;
mod write_flush;
mod write_implicit_flush;
mod write_random;
mod write_recovery;
