//! Test support for the namespace: an in-memory harness and a reference model.

pub(crate) mod model;
mod model_test;
pub(crate) mod world;
