//! Bundles the four interfaces that the simulator replaces: clock, randomness, disk and network.

use std::fmt;
use std::sync::Arc;

use crate::clock::{Clock, SystemClock};
use crate::disk::{Disk, RealDisk};
use crate::net::{Net, RealNet};
use crate::random::{Random, SystemRandom};

/// The clock, randomness, disk and network that one process uses.
#[derive(Clone)]
pub struct Seams {
    /// The source of monotonic and wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// The source of random numbers and ids.
    pub random: Arc<dyn Random>,
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// The network, for outgoing connections and listeners.
    pub net: Arc<dyn Net>,
}

impl Seams {
    /// Returns the real implementations, which use the operating system.
    pub fn system() -> Self {
        Self {
            clock: Arc::new(SystemClock::default()),
            random: Arc::new(SystemRandom),
            disk: Arc::new(RealDisk),
            net: Arc::new(RealNet),
        }
    }
}

impl fmt::Debug for Seams {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Seams").finish_non_exhaustive()
    }
}
