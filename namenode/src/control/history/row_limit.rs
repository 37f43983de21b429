//! Limits the rows of history while the namenode's own disk is nearly full.
//!
//! The store reuses the pages of removed rows, but does not shrink. So removing rows frees no space on the disk, and
//! only stops the store's growth. The limit therefore begins at the present number, and falls in steps. A disk that
//! another program fills at once costs only one.

use doldam_runtime::disk::Space;

/// With this much free space, or a quarter, the disk does not limit history. By default, a checkpoint and the next
/// segments of the log need up to 704 MiB.
const BYTES_ENOUGH: u64 = 1 << 30;
/// History may always have one row for this much free space, so that it also begins on a disk that is short already.
const FREE_BYTES_PER_ROW: u64 = 128 << 10;

#[derive(Debug, Clone, Copy)]
struct Step {
    rows_max: u64,
    /// The free space below which the next step follows. New rows may be much larger than those that they displace.
    next_below: u64,
}

#[derive(Debug, Default)]
pub(super) struct RowLimit(Option<Step>);

impl RowLimit {
    /// Returns the most rows that history may keep, if it has `rows` on `disk`.
    pub(super) fn update(&mut self, disk: Space, rows: u64) -> Option<u64> {
        let less_a_tenth = |amount: u64| amount - amount / 10;
        if disk.available >= BYTES_ENOUGH.min(disk.total / 4) {
            self.0 = None;
        } else if self.0.is_none_or(|step| disk.available < step.next_below) {
            let rows_max = self.0.map_or(rows, |step| less_a_tenth(step.rows_max.min(rows)));
            let rows_max = rows_max.max(disk.available / FREE_BYTES_PER_ROW);
            self.0 = Some(Step { rows_max, next_below: less_a_tenth(disk.available) });
        }
        self.0.map(|step| step.rows_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn disk(total_mib: u64, available_mib: u64) -> Space {
        Space { total: total_mib << 20, available: available_mib << 20 }
    }

    #[test]
    fn history_leaves_room_for_a_checkpoint_on_disks_of_any_size() {
        let limit = |disk| RowLimit::default().update(disk, 10_000);
        assert_eq!([disk(1 << 20, 1024), disk(4096, 1024), disk(512, 128)].map(limit), [None; 3]);
        let short = [disk(1 << 20, 1023), disk(4096, 1023), disk(512, 127)];
        assert_eq!(short.map(limit), [Some(10_000); 3]);
        assert_eq!(limit(disk(0, 0)), None, "the disk has not been checked yet");
    }

    #[test]
    fn the_limit_falls_only_while_the_disk_keeps_filling() {
        let mut limit = RowLimit::default();
        let limits =
            [1000, 950, 890, 0, 0, 2000].map(|free| limit.update(disk(10_000, free), 10_000));
        assert_eq!(limits, [Some(10_000), Some(10_000), Some(9000), Some(8100), Some(8100), None]);
    }

    #[test]
    fn a_new_cluster_on_a_short_disk_has_some_history() {
        assert_eq!(RowLimit::default().update(disk(10_000, 500), 0), Some(4000));
    }
}
