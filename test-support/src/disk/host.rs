//! The interfaces through which a simulator controls and observes a [`Machine`](super::Machine).

use std::fmt::{Arguments, Debug};
use std::io;
use std::time::Duration;

/// One run of a process that uses the disk.
pub trait Process: Debug + Send + Sync + 'static {
    /// Whether its disk operations still have an effect.
    fn is_alive(&self) -> bool;

    /// Kills it.
    fn die(&self);
}

impl dyn Process {
    pub(super) fn check(&self) -> io::Result<()> {
        if self.is_alive() { Ok(()) } else { Err(io::Error::other("this process is dead")) }
    }
}

/// Receives a record of everything that a disk does. The default methods discard it.
pub trait Observer: Debug + Send + Sync + 'static {
    /// Logs a change or a fault of the disk of `machine`.
    fn line(&self, _machine: &str, _text: Arguments<'_>) {}

    /// Notes that a fault took effect.
    fn met(&self, _event: Event) {}

    /// Adds simulated time to the duration of the current operation.
    fn delay(&self, _time: Duration) {}
}

/// A fault that took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// A read failed.
    ReadError,
    /// A sync failed and discarded its data.
    SyncError,
    /// A sync was delayed.
    SlowSync,
    /// The disk reported little or no free space.
    FullDisk,
    /// A process died between two changes of the disk.
    DeathAtDisk,
    /// The power failed while a file had unsynced changes.
    PowerLoss,
    /// A bit was flipped permanently.
    Flip,
    /// A read returned a bit flipped by [`Machine::rot`](super::Machine::rot).
    MetadataRot,
}
