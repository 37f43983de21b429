//! Tests that data written by released versions still opens. See `docs/development/compatibility-testing.md`.

pub(crate) mod data;
mod tables;
