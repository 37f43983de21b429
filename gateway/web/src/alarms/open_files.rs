//! Alarms about the files that are being written.

use doldam_client::{ClusterReport, ClusterStatus, OpenFiles};

use super::{Alarm, RESTORE_STORAGE, Severity, be, counted, has_offline_storage, listed};

/// Reserved space raises an alarm when it exceeds `1 / RESERVED_DIVISOR` of the free space.
const RESERVED_DIVISOR: u64 = 4;

pub(super) fn under_replicated(files: &OpenFiles) -> Option<Alarm> {
    if files.under_replicated == 0 {
        return None;
    }
    let paths = listed(files.under_replicated_paths.iter().cloned());
    let what = format!(
        "{} written to fewer datanodes than the replication factor{}",
        be(files.under_replicated, "open file"),
        paths.map_or_else(String::new, |paths| format!(": {paths}"))
    );
    let next_step = "check that enough datanodes are live; a block is re-replicated only after its writer finishes it";
    Some(Alarm { severity: Severity::Warning, what, next_step: next_step.to_owned() })
}

/// Explains the first of the `count` files that lease recovery cannot close, if the namenode gives a cause.
pub(super) fn stuck(files: &OpenFiles, count: u64) -> Option<Alarm> {
    let first = files.stuck_recoveries.first()?;
    let count = counted(count.max(files.stuck_recoveries.len() as u64), "abandoned file");
    Some(Alarm {
        severity: Severity::Warning,
        what: format!("lease recovery cannot close {count}; {}: {}", first.path, first.why),
        next_step: "fix that cause; `doldam admin repair` lists the files and the cause for each"
            .to_owned(),
    })
}

pub(super) fn blocking(status: &ClusterStatus) -> Option<Alarm> {
    let open = status.blocking_files.iter().filter(|file| file.writer.is_some());
    let paths = listed(open.map(|file| format!("{} (datanode {})", file.path, file.node)))?;
    Some(Alarm {
        severity: Severity::Notice,
        what: format!("open files keep datanodes or disks from leaving service: {paths}"),
        next_step: "wait for their writers, or close each with `doldam admin recover-lease PATH`"
            .to_owned(),
    })
}

pub(super) fn reserved_space(files: &OpenFiles, report: &ClusterReport) -> Option<Alarm> {
    let available = report.available;
    if report.capacity == 0 || files.reserved <= available / RESERVED_DIVISOR {
        return None;
    }
    let percent = (u128::from(files.reserved) * 100 / u128::from(available).max(1)).min(100);
    let holders = listed(files.holders.iter().map(|holder| {
        format!(
            "{} ({}, such as {})",
            holder.user,
            counted(holder.files, "file"),
            holder.largest_path
        )
    }));
    let holders = holders.map_or_else(String::new, |holders| format!(": {holders}"));
    let what = format!("open files reserve {percent}% of the free space{holders}");
    let next_step = if has_offline_storage(report) {
        RESTORE_STORAGE
    } else {
        "if their writers are stuck, stop them or delete the files; smaller blocks reserve less"
    };
    Some(Alarm { severity: Severity::Warning, what, next_step: next_step.to_owned() })
}
