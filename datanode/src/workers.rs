//! The background tasks that look after the data directories and their replicas.

pub(crate) mod compactor;
pub(crate) mod disk_manager;
pub(crate) mod key_keeper;
pub(crate) mod quarantine_checker;
pub(crate) mod scrubber;
pub(crate) mod sync_worker;
pub(crate) mod volume_checker;
