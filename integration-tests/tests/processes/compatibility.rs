//! Released data still opens, and released interfaces still exist. See `docs/compatibility.md`.

mod command_line;
pub(crate) mod data;
mod frozen_list;
mod library;
mod references;
mod servers;
