//! Erasure coding policies: sets and removes them, and decides what they ask of a file.

use std::fmt;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::erasure::Scheme;
use doldam_proto::id::InodeId;
use doldam_proto::wire::{
    EndUnset, ErasurePolicy, FileRecord, InodeRecord, SetErasurePolicy, SetPolicyCommand,
};
use doldam_runtime::config::{ByteSize, HumanDuration};

use super::shape::{Shape, split_bytes_min};
use super::stripe;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::attributes::policy::set_policy;
use crate::engine::namespace::attributes::usage::CycleGuard;
use crate::engine::namespace::resolve::{lookup, parse};
use crate::engine::namespace::transaction::Transaction;
use crate::engine::namespace::view::inherited_policy;
use crate::engine::records::{inodes, stripes, totals};
use crate::engine::tables::{StoreError, Tables};

/// What the policies ask of a file or directory.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Goal {
    /// No policy applies. A file that was moved here keeps its stripes.
    Keep,
    /// A policy was removed, and the files that it covered are converted back.
    Unset,
    /// The policy that was set on this inode applies.
    Policy(InodeId, Scheme, ErasurePolicy),
}

impl Goal {
    /// Returns the goal of the inode `id`: its own policy, or else that of its nearest ancestor with one.
    pub(crate) fn of(
        tables: &dyn Tables,
        id: InodeId,
        record: &InodeRecord,
    ) -> Result<Self, StoreError> {
        let mut at = match &record.file {
            Some(file) if file.keeps_replicas => {
                let scheme = Scheme::Replicated.to_wire();
                let policy = ErasurePolicy { scheme, ..ErasurePolicy::default() };
                return Ok(Self::Policy(id, Scheme::Replicated, policy));
            }
            Some(_) => InodeId(record.parent_id),
            None => id,
        };
        let (mut goal, mut way) = (Self::Keep, CycleGuard::default());
        while at.0 != 0 {
            way.pass(at)?;
            if let Some(policy) = stripes::policy(tables, at)? {
                match Scheme::from_wire(policy.scheme) {
                    Some(scheme) => return Ok(Self::Policy(at, scheme, policy)),
                    None => goal = Self::Unset,
                }
            }
            at = InodeId(totals::require(tables, at)?.parent_id);
        }
        Ok(goal)
    }

    /// Returns the scheme and the policy, if files are to be erasure-coded.
    pub(crate) fn coding(self) -> Option<(Scheme, ErasurePolicy)> {
        match self {
            Self::Keep | Self::Unset | Self::Policy(_, Scheme::Replicated, _) => None,
            Self::Policy(_, scheme, policy) => Some((scheme, policy)),
        }
    }

    /// Whether the file's stripes must be converted back to replicas.
    pub(crate) fn wants_replicas(self) -> bool {
        self != Self::Keep && self.coding().is_none()
    }

    /// Returns how and under which policy a file is due to be converted at `now_ms`.
    pub(crate) fn due(
        self,
        record: &InodeRecord,
        file: &FileRecord,
        now_ms: u64,
    ) -> Result<(Shape, ErasurePolicy), Exemption> {
        let Some((scheme, policy)) = self.coding() else {
            return Err(match self {
                Self::Policy(..) if file.keeps_replicas => Exemption::OwnPolicy,
                Self::Policy(..) => Exemption::DirectoryPolicy,
                Self::Keep | Self::Unset => Exemption::NoPolicy,
            });
        };
        let (blocks, block_bytes) = (scheme.parity_blocks(), file.block_bytes);
        let left_ms = record.modified_ms.saturating_add(policy.after_ms).saturating_sub(now_ms);
        let shape = Shape::new(scheme, file);
        if file.replication < 2 {
            Err(Exemption::OneReplica)
        } else if file.pending.is_some() {
            Err(Exemption::Open)
        } else if file.length < blocks as u64 * block_bytes && !shape.splits() {
            Err(Exemption::TooSmall { blocks, block_bytes })
        } else if policy.after_ms > 0 && left_ms > 0 {
            Err(Exemption::TooNew(Duration::from_secs(left_ms.div_ceil(1000))))
        } else {
            Ok((shape, policy))
        }
    }
}

/// Why a file is not converted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exemption {
    NoPolicy,
    DirectoryPolicy,
    OwnPolicy,
    OneReplica,
    Open,
    TooSmall { blocks: usize, block_bytes: u64 },
    TooNew(Duration),
}

impl fmt::Display for Exemption {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NoPolicy => write!(formatter, "no erasure coding policy applies"),
            Self::DirectoryPolicy => write!(formatter, "the policy is `replicated`"),
            Self::OwnPolicy => write!(
                formatter,
                "`setrep` or `ec set replicated` exempted the file; `doldam ec unset FILE` ends that"
            ),
            Self::OneReplica => {
                write!(formatter, "the replication factor is 1, so parity would save no space")
            }
            Self::Open => write!(formatter, "the file is open for writing"),
            Self::TooSmall { blocks, block_bytes } => write!(
                formatter,
                "a stripe needs {blocks} full blocks of {}, or a file of {}",
                ByteSize(block_bytes),
                ByteSize(split_bytes_min(block_bytes))
            ),
            Self::TooNew(left) => {
                write!(formatter, "modified too recently; due in {}", HumanDuration(left))
            }
        }
    }
}

/// Sets or removes the policy of a directory, or the exemption of a file.
pub(super) fn set(
    txn: &mut Transaction<'_>,
    command: &SetErasurePolicy,
) -> Result<(), NamespaceError> {
    let path = parse(&command.path)?;
    let asked = command.policy.unwrap_or_default();
    let scheme = Scheme::from_wire(asked.scheme);
    if scheme.is_none() && asked.scheme != 0 {
        let why = format!("{} is unknown", asked.scheme);
        return Err(FsError::InvalidArgument { field: "scheme".to_owned(), why }.into());
    }
    let id = lookup(&txn.set, &path)?;
    let mut record = inodes::require(&txn.set, id)?;
    if scheme.is_none() && !txn.counters.erasure_coding {
        return Ok(()); // This must not raise the store's format.
    }
    txn.counters.erasure_coding = true;
    if let Some(file) = &mut record.file {
        if scheme.is_some_and(|scheme| scheme != Scheme::Replicated) {
            let why = "it is a file; set the policy on a directory".to_owned();
            return Err(FsError::NotAllowed { path: path.to_string(), why, cause: None }.into());
        }
        file.keeps_replicas = scheme.is_some();
        inodes::put(&mut txn.set, id, &record);
        if Goal::of(&txn.set, id, &record)?.coding().is_none() {
            stripe::dissolve_later(txn, id)?;
        } else if stripes::is_upgraded(&txn.set)? {
            stripe::keep_sealed(txn, id)?;
            stripe::charge(txn, id, 1)?;
        }
        return Ok(());
    }
    let set_block_bytes = |txn: &mut Transaction<'_>, bytes| {
        let (path, block_bytes) = (command.path.clone(), Some(bytes));
        set_policy(txn, &SetPolicyCommand { path, block_bytes, ..SetPolicyCommand::default() })
    };
    let former = stripes::policy(&txn.set, id)?.map_or(0, |policy| policy.block_bytes);
    if former != 0
        && totals::require(&txn.set, id)?.policy.is_some_and(|it| it.block_bytes == former)
    {
        set_block_bytes(txn, 0)?;
    }
    let mut policy = ErasurePolicy { block_bytes: 0, set_ms: txn.time_ms, ..asked };
    let is_coded = scheme.is_some_and(|scheme| scheme != Scheme::Replicated);
    if is_coded
        && asked.block_bytes != 0
        && inherited_policy(&txn.set, &path)?.block_bytes.is_none()
    {
        policy.block_bytes = asked.block_bytes;
        set_block_bytes(txn, asked.block_bytes)?;
    }
    stripes::put_policy(&mut txn.set, id, Some(&policy));
    if std::mem::take(&mut record.is_implicit) {
        inodes::put(&mut txn.set, id, &record); // S3 must not remove the directory with its last key.
    }
    Ok(())
}

/// Forgets a removed policy whose files are converted back.
pub(super) fn end_unset(txn: &mut Transaction<'_>, end: EndUnset) -> Result<(), NamespaceError> {
    let id = InodeId(end.inode_id);
    if stripes::policy(&txn.set, id)?.is_some_and(|it| (it.scheme, it.set_ms) == (0, end.set_ms)) {
        stripes::put_policy(&mut txn.set, id, None);
    }
    Ok(())
}

/// Removes the policy of a directory that is being garbage collected.
pub(crate) fn collect(txn: &mut Transaction<'_>, directory: InodeId) -> Result<(), StoreError> {
    if txn.counters.erasure_coding && stripes::policy(&txn.set, directory)?.is_some() {
        stripes::put_policy(&mut txn.set, directory, None);
    }
    Ok(())
}

/// Handles `setrep`: whoever asks for another number of replicas gets them. A file that has stripes or a policy is
/// exempted and converted back. It is charged for its replicas at once, so that a quota can refuse them.
///
/// A file with stripes is also exempted if its factor stays the same, when the caller `needs_replicas`. Until the store
/// is upgraded, it always is, and is charged only when they are dissolved.
pub(crate) fn exempt_for_replication(
    txn: &mut Transaction<'_>,
    id: InodeId,
    has_changed: bool,
    needs_replicas: bool,
) -> Result<(), NamespaceError> {
    if !txn.counters.erasure_coding {
        return Ok(());
    }
    let is_upgraded = stripes::is_upgraded(&txn.set)?;
    if is_upgraded && !has_changed && !needs_replicas {
        return Ok(());
    }
    let mut record = inodes::require(&txn.set, id)?;
    let is_covered = has_changed && Goal::of(&txn.set, id, &record)?.coding().is_some();
    if (stripe::dissolve_later(txn, id)? || is_covered)
        && let Some(file) = &mut record.file
    {
        file.keeps_replicas = true;
        if is_upgraded {
            stripe::charge(txn, id, file.replication)?;
        }
        inodes::put(&mut txn.set, id, &record);
    }
    Ok(())
}
