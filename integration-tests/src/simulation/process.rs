//! Tracks one run of a simulated process. When the process dies, its disk and network handles stop working.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// One run of a process, from its start until it is killed.
#[derive(Debug)]
pub struct Incarnation {
    name: String,
    number: u64,
    dead: AtomicBool,
    died: Notify,
}

impl Incarnation {
    /// Creates run `number` of the process on the machine `name`.
    pub fn new(name: &str, number: u64) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            number,
            dead: AtomicBool::new(false),
            died: Notify::new(),
        })
    }

    /// Returns the name of the machine on which the process runs.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the number of this run, counted from 1.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns whether the process is alive, so that its disk and network operations take effect.
    pub fn is_alive(&self) -> bool {
        !self.dead.load(Ordering::Acquire)
    }

    /// Marks the process as dead. Its later disk and network operations have no effect.
    pub fn die(&self) {
        self.dead.store(true, Ordering::Release);
        self.died.notify_one();
    }

    /// Waits until the process has died. Only one task may wait at a time.
    pub async fn died(&self) {
        while self.is_alive() {
            self.died.notified().await;
        }
    }

    /// Checks that the process is alive.
    ///
    /// # Errors
    /// Fails if the process is dead.
    pub fn check(&self) -> io::Result<()> {
        if self.is_alive() { Ok(()) } else { Err(io::Error::other("this process is dead")) }
    }
}
