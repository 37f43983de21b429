//! Tests of whole clusters with real processes, sockets and disks, with one module for each kind of fault.
//!
//! They form one test binary, so shared code is built once, and a test that waits does not delay those of other
//! modules.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

mod backup;
mod bit_rot;
mod clock_jumps;
mod cluster;
mod compatibility;
mod crash;
mod datanode_backups;
mod direct_io;
mod disks;
mod drain;
mod erasure;
mod examples;
mod flushed;
mod full_disk;
mod hadoop;
mod high_availability;
mod history;
mod http;
mod identity;
mod kill_storm;
mod links;
mod lost_folder;
mod metadata_damage;
mod min_replication;
mod mirror;
mod monitoring;
mod mount;
mod open_files;
mod packs;
mod partition;
mod power_loss;
mod random_writes;
mod readme;
mod resources;
mod security;
mod small_series;
mod small_windows;
mod snapshot_diff;
mod snapshots;
mod stalled_node;
mod stopped;
mod tree;
mod webhdfs;
