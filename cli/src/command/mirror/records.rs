//! What `mirror` prints.

use std::fmt;

use serde::Serialize;

use super::engine::snapshots::MIRRORED;
use super::pass::Report;
use super::plan::Step;
use crate::output::size::{counted, human_bytes};
use crate::output::time::utc;

/// A finished pass or roll-back. The counts exclude the work of interrupted runs.
#[derive(Debug, Serialize)]
pub(super) struct PassRecord {
    /// Name of the target's newest verified snapshot.
    snapshot: String,
    /// When the data in that snapshot was last known to be current, in milliseconds since the Unix epoch.
    as_of_ms: u64,
    /// Whether there was anything to do.
    changed: bool,
    /// Files and links that were created, replaced, appended to or truncated.
    files: u64,
    /// Bytes copied.
    bytes: u64,
    /// Entries renamed. A directory counts once.
    renamed: u64,
    /// Entries removed. A directory counts once.
    removed: u64,
    /// Files that were copied again, because the target had lost them.
    repaired: u64,
}

impl From<Report> for PassRecord {
    fn from(report: Report) -> Self {
        let changed = report.counts.is_some();
        let counts = report.counts.unwrap_or_default();
        Self {
            snapshot: report.id.name(MIRRORED),
            as_of_ms: report.as_of_ms,
            changed,
            files: counts.files.get(),
            bytes: counts.bytes.get(),
            renamed: counts.renamed.get(),
            removed: counts.removed.get(),
            repaired: counts.repaired.get(),
        }
    }
}

impl fmt::Display for PassRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { snapshot, renamed, removed, .. } = self;
        if self.changed {
            let files = counted(self.files, "file", "files");
            write!(
                formatter,
                "copied {files} ({}), renamed {renamed}, removed {removed}",
                human_bytes(self.bytes)
            )?;
            if self.repaired > 0 {
                write!(
                    formatter,
                    ", repaired {}",
                    counted(self.repaired, "lost file", "lost files")
                )?;
            }
        } else {
            formatter.write_str("nothing to do")?;
        }
        write!(formatter, "; the snapshot {snapshot} has the source as of {}", utc(self.as_of_ms))
    }
}

/// What a pass would do to one entry.
#[derive(Debug, Serialize)]
pub(super) struct PlannedStepRecord {
    /// One of `copy`, `rename`, `change` (of attributes), `remove` and `repair`.
    action: &'static str,
    /// Path in the mirrored directory, which starts with a dot. For a rename, the new one.
    path: String,
    /// Bytes that would be copied or removed, including those of a directory's entries that are not listed.
    bytes: u64,
}

impl PlannedStepRecord {
    pub(super) fn new(step: Step, path: &str, bytes: u64) -> Self {
        let action = match step {
            Step::Copy => "copy",
            Step::Rename => "rename",
            Step::Change => "change",
            Step::Remove => "remove",
            Step::Repair => "repair",
        };
        Self { action, path: format!(".{path}"), bytes }
    }
}

impl fmt::Display for PlannedStepRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:6} {}", self.action, doldam_runtime::printable::escape(&self.path))?;
        if self.bytes > 0 {
            write!(formatter, " ({})", human_bytes(self.bytes))?;
        }
        Ok(())
    }
}
