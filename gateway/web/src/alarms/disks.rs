//! Alarms about data directories that were added, drained or removed, lack protection, or have inaccessible replicas.

use doldam_client::{ClusterStatus, DiskEncryption, DiskReport, DiskState};

use super::{Alarm, Severity, listed};

pub(super) fn all(status: &ClusterStatus) -> impl Iterator<Item = Alarm> {
    let alarm = |severity, lead: &str, next_step: &str, applies: &dyn Fn(&DiskReport) -> bool| {
        let names = listed(status.disks.iter().filter(|disk| applies(disk)).map(|disk| {
            let problem = disk.problem.as_ref().map_or_default(|why| format!(" ({why})"));
            let node = status.name_of(disk.node).unwrap_or(&disk.address);
            format!("{} on {node}{problem}", disk.path)
        }))?;
        Some(Alarm { severity, what: format!("{lead}: {names}"), next_step: next_step.to_owned() })
    };
    let alarms = [
        alarm(
            Severity::Danger,
            "datanodes were started without data directories, which may have the missing blocks",
            "restart the datanodes with these directories; then empty each with `doldam admin disk drain`",
            &|disk| disk.state == DiskState::Removed && status.report.missing > 0,
        ),
        alarm(
            if status.report.missing > 0 { Severity::Danger } else { Severity::Warning },
            "datanodes cannot open replicas, which may be intact",
            "restore the access on the datanode's machine; the replicas then count again",
            &|disk| disk.state == DiskState::InService && disk.problem.is_some(),
        ),
        alarm(
            Severity::Warning,
            "plain data directories take no new replicas, because the cluster requires encryption",
            "replace them with encrypted ones, as docs/encryption.md describes",
            &|disk| {
                disk.state == DiskState::InService && disk.encryption == DiskEncryption::Excluded
            },
        ),
        alarm(
            Severity::Warning,
            "encrypted data directories share a disk with the machine key that unlocks them",
            "move `disk_key_file` to another disk, and run `doldam admin security rotate disk-key`",
            &|disk| disk.state == DiskState::InService && disk.has_key_on_disk,
        ),
        alarm(
            Severity::Notice,
            "draining data directories are waiting",
            "`doldam admin disk ls` shows their progress",
            &|disk| disk.state == DiskState::Draining && disk.problem.is_some(),
        ),
        alarm(
            Severity::Notice,
            "added data directories are not in their datanodes' settings",
            "add them to `dirs` or --dir, so that a disk that fails to mount is reported",
            &|disk| disk.state == DiskState::InService && disk.unlisted,
        ),
    ];
    alarms.into_iter().flatten()
}
