//! Connects the simulated disk of [`doldam_test_support::disk`] to the simulator's processes, trace and time.

use std::fmt::Arguments;
use std::time::Duration;

use doldam_test_support::disk::{Event, Observer, Process};
pub use doldam_test_support::disk::{Faults, Journal, Machine, Seen, SimDisk};

use super::pace;
use super::process::Incarnation;
use super::trace::{Fault, Trace};

impl Process for Incarnation {
    fn is_alive(&self) -> bool {
        Incarnation::is_alive(self)
    }

    fn die(&self) {
        Incarnation::die(self);
    }
}

impl Observer for Trace {
    fn line(&self, machine: &str, text: Arguments<'_>) {
        Trace::line(self, machine, text);
    }

    fn met(&self, event: Event) {
        let fault = match event {
            Event::ReadError => Fault::ReadError,
            Event::SyncError => Fault::SyncError,
            Event::SlowSync => Fault::SlowSync,
            Event::FullDisk => Fault::FullDisk,
            Event::DeathAtDisk => Fault::DeathAtDisk,
            Event::PowerLoss => Fault::PowerLoss,
            Event::Flip => Fault::Flip,
            Event::MetadataRot => Fault::MetadataRot,
        };
        Trace::met(self, fault);
    }

    fn delay(&self, time: Duration) {
        pace::owe(time);
    }
}

#[cfg(test)]
mod faults_test;
