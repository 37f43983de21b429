//! The namenode's decision logic, without side effects: no I/O, clock, async code, randomness or locks.
//!
//! There are two kinds of engine. [`namespace`] is the journaled state machine: a command and the previous state
//! determine an outcome and a set of changes. The planners ([`cluster`], [`repair`], [`lease_recovery`]) take
//! timestamped events and return actions.

// Tests may use wildcard match arms, because the variants that they omit are not under test.
#![cfg_attr(not(test), deny(clippy::wildcard_enum_match_arm))]

pub(crate) mod activity;
pub(crate) mod age_clock;
pub(crate) mod backup_plan;
pub mod cluster;
pub mod deferred_flush;
pub(crate) mod departures;
pub(crate) mod fan_out;
pub(crate) mod features;
pub(crate) mod formation;
pub(crate) mod holds;
pub mod invariant;
pub(crate) mod leader_choice;
pub mod lease_recovery;
pub(crate) mod member_health;
pub(crate) mod membership;
pub mod namespace;
pub mod placement;
pub mod records;
pub mod repair;
pub(crate) mod succession;
pub mod tables;
