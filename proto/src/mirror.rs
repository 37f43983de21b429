//! The names of a mirror's snapshots. Only a superuser may use them, and they count towards no user's quota.

/// On the source, what a pass copies. On the target, its verified result.
pub const MIRRORED: &str = "mirror";
/// The target before a pass that has not finished.
pub const STARTED: &str = "unfinished-mirror";
/// The target's result while it is verified.
pub const UNVERIFIED: &str = "unverified-mirror";
/// Marks a target. Its name has the newest finished pass, and the latest time at which that pass's data was current.
pub const CHECKED: &str = "last-check";
/// The target before it lost data that the source lacks. The mirror never deletes it.
pub const SAVED: &str = "before-mirror";
/// The starts of all these names.
pub const KINDS: [&str; 5] = [MIRRORED, STARTED, UNVERIFIED, CHECKED, SAVED];

/// Identifies a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PassId {
    /// Identifies the two directories, whichever is the source.
    pub pair: u32,
    /// Counts the passes of the pair.
    pub number: u64,
    /// The time of the data. It also tells passes apart if a cluster is restored from a backup.
    pub time_ms: u64,
}

impl PassId {
    /// Returns the name of this pass's snapshot of a `kind`.
    pub fn name(self, kind: &str) -> String {
        format!("{kind}-{:08x}-{:08}-{}", self.pair, self.number, self.time_ms)
    }

    /// Returns the pass whose snapshot of a `kind` has this `name`.
    pub fn parse(kind: &str, name: &str) -> Option<Self> {
        let mut parts = name.strip_prefix(kind)?.split('-').skip(1);
        let id = Self {
            pair: u32::from_str_radix(parts.next()?, 16).ok()?,
            number: parts.next()?.parse().ok()?,
            time_ms: parts.next()?.parse().ok()?,
        };
        (id.name(kind) == name).then_some(id)
    }
}

/// Whether a snapshot with this name belongs to a mirror.
pub fn is_snapshot_name(name: &str) -> bool {
    KINDS.iter().any(|kind| PassId::parse(kind, name).is_some())
}
