//! On-disk formats of a data directory: file names, sidecars, `VERSION` and `SCRUB`.

pub(crate) mod directories_file;
pub(crate) mod layout;
pub(crate) mod scrub_file;
pub(crate) mod sidecar;
pub(crate) mod version_file;
