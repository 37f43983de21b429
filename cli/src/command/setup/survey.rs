//! Finds out whose data a machine has, and refuses any that is not of the planned cluster. Nothing here writes.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use doldam_datanode::inspect::version_file;
use doldam_namenode::directory::identity;
use doldam_proto::id::{ClusterId, NodeUuid};
use doldam_runtime::disk::{RealDisk, read_file_bounded};
use doldam_runtime::security::Identity;

use super::plan::{
    BACKUP_DIR, CREDENTIALS, DATANODE_DIR, DISK_KEY_NAME, NAMENODE_DIR, Plan, S3_DIR, Stage,
};
use crate::error::CommandError;
use crate::session::Session;

const VERSION_BYTES_MAX: u64 = 4096;
const MOVE_AWAY: &str =
    "if that cluster is no longer needed, stop its servers and move this path away";

/// The datanode that has formatted a data directory, and its cluster if it has joined one.
type Owner = (NodeUuid, Option<ClusterId>);

/// Refuses a machine that has data, keys or settings of another cluster than the planned one. Returns whether it has
/// data of the planned one.
pub(super) fn check(session: &Session, plan: &Plan, stage: Stage) -> Result<bool, CommandError> {
    if let Some(disk) = plan.disks.iter().find(|disk| matches!(owner(disk), Ok(Some(_)))) {
        return Err(CommandError::request(
            format!("{disk} is itself a data directory, but `setup` uses {disk}/doldam"),
            "stop its datanode, and move the contents there",
        ));
    }
    let of_disks = cluster_of_disks(&plan.data_directories())?;
    let of_namenode = cluster_of_namenode();
    let own = planned_cluster(plan.joins, of_disks, of_namenode, &plan.disks)?;
    let is_own = |found: Option<ClusterId>| found.is_some() && found == own;
    let gateway = Identity::open(session.seams.disk.clone(), &[S3_DIR.into()]);

    let mut unused = Vec::new();
    // A machine key only ever gains keys, so any cluster can use it.
    if has_more_than(DATANODE_DIR, &[DISK_KEY_NAME, "LOCK"])? {
        unused.push(DATANODE_DIR);
    }
    if !is_own(gateway.ok().and_then(|gateway| gateway.cluster())) {
        unused.push(S3_DIR);
    }
    if !is_own(of_disks) {
        unused.push("/etc/doldam/s3.env");
    }
    if own.is_none() {
        // The backups of a new cluster would displace those of an earlier one.
        unused.extend([CREDENTIALS, BACKUP_DIR]);
    }
    // A damaged directory may not name its cluster.
    if stage == Stage::New && !is_own(of_namenode.or(of_disks)) {
        unused.push(NAMENODE_DIR);
    }
    for path in unused {
        if has_content(path)? {
            let what = format!("{path} is not empty, and may belong to another cluster");
            return Err(CommandError::request(what, MOVE_AWAY));
        }
    }
    Ok(is_own(of_disks))
}

/// Returns the existing cluster that a machine will belong to: the one that it `joins`, or the one of which it has both
/// replicas and metadata. A new cluster never gets disks with replicas.
pub(super) fn planned_cluster(
    joins: Option<ClusterId>,
    of_disks: Option<ClusterId>,
    of_namenode: Option<ClusterId>,
    disks: &[String],
) -> Result<Option<ClusterId>, CommandError> {
    let Some(found) = of_disks else { return Ok(joins) };
    let what = format!("the data on {} belongs to the cluster {found}", disks.join(", "));
    match joins {
        Some(wanted) if wanted != found => Err(CommandError::request(
            format!("{what}, not to the cluster {wanted}"),
            "check that the right disks are mounted; if that cluster is no longer needed, move their data \
             directories away",
        )),
        None if of_namenode != of_disks => Err(CommandError::request(
            format!("{what}, whose metadata is not in {NAMENODE_DIR}"),
            "if a namenode of that cluster survives, use `doldam setup join`, and otherwise `doldam setup restore`; \
             see docs/backup.md. If the cluster is no longer needed, move its data directories away",
        )),
        _ => Ok(Some(found)),
    }
}

/// Returns the cluster whose replicas the data `directories` have. Refuses unknown files, and a mix of datanodes.
pub(super) fn cluster_of_disks(directories: &[String]) -> Result<Option<ClusterId>, CommandError> {
    let mut first: Option<(&str, NodeUuid)> = None;
    let mut cluster = None;
    for directory in directories {
        let Some((node, joined)) = owner(directory)? else { continue };
        let (other, other_node) = *first.get_or_insert((directory, node));
        if other_node != node {
            let owners = if joined == cluster { "datanodes" } else { "clusters" };
            return Err(CommandError::request(
                format!("{other} and {directory} belong to different {owners}"),
                "mount only the disks that were used together, and empty ones",
            ));
        }
        cluster = cluster.or(joined);
    }
    Ok(cluster)
}

/// Returns the cluster that the namenode's directory names, if that is readable.
pub(super) fn cluster_of_namenode() -> Option<ClusterId> {
    Some(identity::read(&RealDisk, Path::new(NAMENODE_DIR)).ok()??.cluster)
}

/// Returns `None` for an empty or missing directory.
fn owner(directory: &str) -> Result<Option<Owner>, CommandError> {
    if !has_content(directory)? {
        return Ok(None);
    }
    let why = match read_file_bounded(
        &RealDisk,
        &Path::new(directory).join("VERSION"),
        VERSION_BYTES_MAX,
    ) {
        Ok(bytes) => match version_file(&bytes) {
            Ok(owner) => return Ok(Some(owner)),
            Err(cause) => cause.to_string(),
        },
        Err(cause) => format!("cannot read its file VERSION: {cause}"),
    };
    Err(CommandError::request(
        format!("{directory} is not empty, and is not a usable data directory: {why}"),
        "check that the right disk is mounted; if it is, move this directory away and keep it",
    ))
}

/// Returns whether `path` is a file, or a directory with more than an empty disk has.
pub(super) fn has_content(path: &str) -> Result<bool, CommandError> {
    has_more_than(path, &[])
}

fn has_more_than(path: &str, names: &[&str]) -> Result<bool, CommandError> {
    let is_ignored = |entry: fs::DirEntry| {
        ["lost+found", "FORMAT", "FORMAT.new"]
            .iter()
            .chain(names)
            .any(|name| entry.file_name() == *name)
    };
    match fs::read_dir(path) {
        Ok(mut entries) => Ok(!entries.all(|entry| entry.is_ok_and(is_ignored))),
        Err(cause) if cause.kind() == ErrorKind::NotFound => Ok(false),
        Err(cause) if cause.kind() == ErrorKind::NotADirectory => Ok(true),
        Err(cause) => Err(CommandError::local("read", path)(cause)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_with_replicas_are_accepted_only_by_their_own_cluster() {
        let [ours, theirs] = [1, 2].map(|id| Some(ClusterId([id; 16])));
        let planned = |joins, of_disks, of_namenode| {
            planned_cluster(joins, of_disks, of_namenode, &[]).map_err(|error| error.to_string())
        };
        assert_eq!(planned(None, None, ours), Ok(None));
        assert_eq!(planned(ours, None, None), Ok(ours));
        assert_eq!(planned(ours, ours, None), Ok(ours));
        assert_eq!(planned(None, ours, ours), Ok(ours));
        assert!(planned(ours, theirs, theirs).unwrap_err().contains("not to the cluster"));
        for of_namenode in [None, theirs] {
            assert!(planned(None, ours, of_namenode).unwrap_err().contains("metadata is not in"));
        }
    }
}
