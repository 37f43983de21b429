//! Advisory locks on files.

pub use crate::wire::LockRange;

impl LockRange {
    /// The position that `flock` locks. It lies beyond all bytes, so that kind never conflicts with byte ranges.
    pub const FLOCK: u64 = u64::MAX;

    /// Returns whether both lock a common position.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// Returns whether two owners cannot hold both.
    pub fn conflicts(&self, other: &Self) -> bool {
        self.overlaps(other) && (self.exclusive || other.exclusive)
    }

    /// Returns whether this lock excludes everything that `other` does.
    pub fn covers(&self, other: &Self) -> bool {
        self.first <= other.first && other.last <= self.last && (self.exclusive || !other.exclusive)
    }
}
