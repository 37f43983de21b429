//! The format command, which creates an empty namespace.

use doldam_proto::FsError;
use doldam_proto::id::{ClusterId, ROOT_INODE};
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    Command, CountersRecord, Done, FormatCommand, InodeRecord, Outcome, TotalsRecord,
};

use super::NamespaceError;
use crate::engine::records::{inodes, meta, totals};
use crate::engine::tables::{Changes, Tables, WriteSet};

/// Creates the root directory, writable by all users, and records the cluster id. Fails if a namespace already exists.
pub(super) fn format(
    tables: &dyn Tables,
    command: &Command,
    format: &FormatCommand,
) -> Result<(Outcome, Changes), NamespaceError> {
    let cluster = ClusterId::from_slice(&format.cluster_id).ok_or_else(|| {
        let why = format!("{} bytes, expected 16", format.cluster_id.len());
        FsError::InvalidArgument { field: "cluster_id".to_owned(), why }
    })?;
    if let Some(existing) = meta::cluster_id(tables)? {
        let why = format!("already contains the namespace of cluster {existing}");
        return Err(FsError::NotAllowed { path: "/".to_owned(), why, cause: None }.into());
    }
    let mut set = WriteSet::new(tables);
    meta::put_cluster_id(&mut set, cluster);
    if format.is_automatic {
        meta::put_self_formatted(&mut set)?;
    }
    let counters = CountersRecord {
        next_inode: ROOT_INODE.0 + 1,
        next_block: 1,
        next_node: 1,
        directories: 1,
        totals_kept: true,
        ..CountersRecord::default()
    };
    meta::put_counters(&mut set, &counters);
    let mut root = InodeRecord {
        modified_ms: command.time_ms,
        created_ms: command.time_ms,
        ..InodeRecord::default()
    };
    if let Some(founder) = &command.caller {
        root.owner.clone_from(&founder.user);
        root.group = founder.groups.first().cloned().unwrap_or_default();
        root.permissions = Some(Permissions::ROOT.bits());
    }
    inodes::put(&mut set, ROOT_INODE, &root);
    totals::put(&mut set, ROOT_INODE, &TotalsRecord::default());
    let outcome = Outcome { kind: Some(Kind::Done(Done {})), ..Outcome::default() };
    Ok((outcome, set.into_changes()))
}
