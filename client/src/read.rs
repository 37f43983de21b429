//! Reading files: streams, positioned reads and get, with replica selection and verification.

pub(crate) mod block_reader;
pub(crate) mod buffer_pool;
pub(crate) mod byte_stream;
mod differences;
pub(crate) mod get;
pub(crate) mod hold;
pub(crate) mod open_file;
pub(crate) mod prefetch;
pub(crate) mod reader;
pub(crate) mod replica_choice;
pub(crate) mod tracked;
