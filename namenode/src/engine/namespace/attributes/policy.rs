//! Directory policies: quotas, and the default replication factor and block size of new files.

use doldam_proto::FsError;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{DirectoryPolicy, Done, SetPolicyCommand, TotalsRecord};

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::resolve::{lookup, parse};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::write::create::{check_block_bytes, check_replication};
use crate::engine::records::{inodes, totals};

/// Updates a directory's policy. Absent fields stay unchanged, and 0 clears a field. A quota below the current usage is
/// allowed: it blocks further growth until the usage falls.
pub(crate) fn set_policy(
    txn: &mut Transaction<'_>,
    command: &SetPolicyCommand,
) -> Result<Kind, NamespaceError> {
    let path = parse(&command.path)?;
    if let Some(replication) = command.replication.filter(|asked| *asked != 0) {
        check_replication(replication)?;
    }
    if let Some(block_bytes) = command.block_bytes.filter(|asked| *asked != 0) {
        check_block_bytes(block_bytes)?;
    }
    let inode = lookup(&txn.set, &path)?;
    if inodes::require(&txn.set, inode)?.file.is_some() {
        return Err(FsError::NotADirectory { path: path.as_str().to_owned() }.into());
    }
    let before = totals::require(&txn.set, inode)?;
    let was = before.policy.unwrap_or_default();
    let policy = DirectoryPolicy {
        names_quota: command.names_quota.unwrap_or(was.names_quota),
        counts_itself: command
            .names_quota
            .map_or(was.counts_itself, |quota| quota != 0 && command.counts_itself),
        space_quota: command.space_quota.unwrap_or(was.space_quota),
        replication: command.replication.unwrap_or(was.replication),
        block_bytes: command.block_bytes.unwrap_or(was.block_bytes),
    };
    let policy = (policy != DirectoryPolicy::default()).then_some(policy);
    let after = TotalsRecord { policy, ..before };
    if before != after {
        totals::put(&mut txn.set, inode, &after);
    }
    Ok(Kind::Done(Done {}))
}
