//! Validated forms of datanode commands (orders), which the namenode sends to datanodes.

use std::time::Duration;

use super::BadMessage;
use super::types::{nodes, value32};
use crate::block::BlockBytes;
use crate::digest::ChainingValue;
use crate::id::{BlockId, Generation};
use crate::limits::{BLOCK_BYTES_MAX, GROUP_BYTES, REPLICATION_MAX};
use crate::node::NodeAddress;
use crate::wire;

/// A command from the namenode to a datanode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// The command's id. It is unique within one epoch: a run of a lone namenode, or a period of leadership.
    pub id: u64,
    /// The timeout, counted from receipt. A command that is not done by then is abandoned.
    pub deadline: Duration,
    /// The action to perform.
    pub kind: OrderKind,
}

/// The action of a datanode command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OrderKind {
    /// Copy a replica to other datanodes.
    Copy(CopyOrder),
    /// Delete a replica.
    Drop {
        /// Whether to delete the replica only if the datanode still considers it corrupt.
        only_bad: bool,
        /// The block's id.
        block: BlockId,
        /// The generation stamp to delete. A replica with another stamp is kept.
        generation: Generation,
    },
    /// Read a replica and its checksum file (sidecar), and verify them against the namenode's hash.
    Verify(VerifyOrder),
    /// Send a hash of the replicas in each block report bucket, so that the namenode can find the buckets that differ.
    ReportBuckets,
    /// List the replicas in these block report buckets.
    ListBuckets(Vec<u32>),
    /// Start block recovery: fence the block's writers and report the local replica.
    Recover(RecoverOrder),
    /// Finish block recovery: finalize a prefix of the local replica.
    Finish(FinishOrder),
    /// Cancel the copy command with this id, unless it has already finished.
    Cancel(u64),
}

/// A command to recover a block whose writer is gone. It fences writers with older generation stamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoverOrder {
    /// The block's id.
    pub block: BlockId,
    /// The recovery's new generation stamp. Writers with an older one are fenced.
    pub generation: Generation,
    /// The block's byte offset in its file.
    pub file_offset: u64,
    /// The file's block size.
    pub block_bytes: BlockBytes,
    /// The prefix of the block that is visible to readers. A datanode that has several copies of the block reports a
    /// copy that contains this prefix.
    pub shown: Option<BlockStart>,
    /// The prefix of the block that is known to be synced. If none of its copies contains the visible prefix (`shown`),
    /// the datanode reports a copy that contains this one.
    pub floor: Option<BlockStart>,
}

/// A prefix of a block, identified by its length and hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockStart {
    /// The length of the prefix in bytes, never 0.
    pub length: u64,
    /// The hash of the prefix.
    pub chaining_value: ChainingValue,
}

/// A command that ends block recovery by finalizing a prefix of the datanode's copy as a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FinishOrder {
    /// The block's id.
    pub block: BlockId,
    /// The generation stamp of the finalized replica.
    pub generation: Generation,
    /// The block's byte offset in its file, a multiple of the checksum chunk size (64 KiB).
    pub file_offset: u64,
    /// The number of bytes to keep, never 0.
    pub length: u64,
    /// The hash that the kept bytes must have.
    pub chaining_value: ChainingValue,
    /// Whether to copy the bytes from a replica with a newer generation stamp, which restored metadata does not know.
    pub from_newer: bool,
}

/// A command to copy a replica to other datanodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyOrder {
    /// The block's id.
    pub block: BlockId,
    /// The block's generation stamp.
    pub generation: Generation,
    /// The block's length in bytes, never 0.
    pub length: u64,
    /// The block's hash, which both the source and the targets verify.
    pub chaining_value: ChainingValue,
    /// The block's byte offset in its file.
    pub file_offset: u64,
    /// The file's block size.
    pub block_bytes: BlockBytes,
    /// The target datanodes, in pipeline order. Never empty.
    pub targets: Vec<NodeAddress>,
}

/// A command to verify a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerifyOrder {
    /// The block's id.
    pub block: BlockId,
    /// The block's generation stamp.
    pub generation: Generation,
    /// The block's length in bytes.
    pub length: u64,
    /// The hash that the replica must have.
    pub chaining_value: ChainingValue,
}

impl TryFrom<wire::Order> for Order {
    type Error = BadMessage;

    fn try_from(order: wire::Order) -> Result<Self, BadMessage> {
        use wire::order::Kind;
        let kind = match order.kind {
            Some(Kind::Copy(copy)) => OrderKind::Copy(copy.try_into()?),
            Some(Kind::Drop(drop)) => OrderKind::Drop {
                block: BlockId(drop.block_id),
                generation: Generation(drop.generation),
                only_bad: drop.only_bad,
            },
            Some(Kind::Verify(verify)) => OrderKind::Verify(VerifyOrder {
                block: BlockId(verify.block_id),
                generation: Generation(verify.generation),
                length: verify.length,
                chaining_value: ChainingValue(value32("chaining_value", &verify.chaining_value)?),
            }),
            Some(Kind::ReportBuckets(wire::ReportBuckets {})) => OrderKind::ReportBuckets,
            Some(Kind::ListBuckets(list)) => OrderKind::ListBuckets(list.buckets),
            Some(Kind::Recover(recover)) => OrderKind::Recover(recover.try_into()?),
            Some(Kind::Finish(finish)) => OrderKind::Finish(finish.try_into()?),
            Some(Kind::Cancel(cancel)) => OrderKind::Cancel(cancel.copy_order_id),
            Some(Kind::Measure(_) | Kind::Disk(_) | Kind::Derive(_) | Kind::ListShared(_)) => {
                return Err(BadMessage::new("kind", "not a queued command"));
            }
            None => return Err(BadMessage::new("kind", "a command unknown to this version")),
        };
        let deadline = Duration::from_millis(u64::from(order.deadline_ms));
        Ok(Self { id: order.order_id, deadline, kind })
    }
}

impl TryFrom<wire::RecoverOrder> for RecoverOrder {
    type Error = BadMessage;

    fn try_from(recover: wire::RecoverOrder) -> Result<Self, BadMessage> {
        let Some(block_bytes) = BlockBytes::new(recover.block_bytes) else {
            return Err(BadMessage::new("block_bytes", format!("{}", recover.block_bytes)));
        };
        check_file_offset(recover.file_offset, block_bytes.get(), block_bytes)?;
        Ok(Self {
            block: BlockId(recover.block_id),
            generation: Generation(recover.generation),
            file_offset: recover.file_offset,
            block_bytes,
            shown: recover.shown.map(TryInto::try_into).transpose()?,
            floor: recover.floor.map(TryInto::try_into).transpose()?,
        })
    }
}

impl TryFrom<wire::BlockStart> for BlockStart {
    type Error = BadMessage;

    fn try_from(start: wire::BlockStart) -> Result<Self, BadMessage> {
        if !(1..=BLOCK_BYTES_MAX).contains(&start.length) {
            return Err(BadMessage::new(
                "length",
                format!("{} is not valid for a block", start.length),
            ));
        }
        let chaining_value = ChainingValue(value32("chaining_value", &start.chaining_value)?);
        Ok(Self { length: start.length, chaining_value })
    }
}

impl TryFrom<wire::FinishOrder> for FinishOrder {
    type Error = BadMessage;

    fn try_from(finish: wire::FinishOrder) -> Result<Self, BadMessage> {
        if !(1..=BLOCK_BYTES_MAX).contains(&finish.length) {
            return Err(BadMessage::new(
                "length",
                format!("{} is not valid for a block", finish.length),
            ));
        }
        let end = finish.file_offset.checked_add(BLOCK_BYTES_MAX);
        if !finish.file_offset.is_multiple_of(GROUP_BYTES) || end.is_none() {
            return Err(BadMessage::new("file_offset", "no block starts at this offset"));
        }
        Ok(Self {
            block: BlockId(finish.block_id),
            generation: Generation(finish.generation),
            file_offset: finish.file_offset,
            length: finish.length,
            chaining_value: ChainingValue(value32("chaining_value", &finish.chaining_value)?),
            from_newer: finish.from_newer,
        })
    }
}

pub(super) fn check_file_offset(
    file_offset: u64,
    unit: u64,
    block_bytes: BlockBytes,
) -> Result<(), BadMessage> {
    let end = file_offset.checked_add(block_bytes.get());
    if !file_offset.is_multiple_of(unit) || end.is_none() {
        return Err(BadMessage::new("file_offset", "no block starts there"));
    }
    Ok(())
}

impl TryFrom<wire::CopyOrder> for CopyOrder {
    type Error = BadMessage;

    fn try_from(copy: wire::CopyOrder) -> Result<Self, BadMessage> {
        let Some(block_bytes) = BlockBytes::new(copy.block_bytes) else {
            return Err(BadMessage::new("block_bytes", format!("{}", copy.block_bytes)));
        };
        if !(1..=block_bytes.get()).contains(&copy.length) {
            return Err(BadMessage::new("length", format!("{} of {block_bytes:?}", copy.length)));
        }
        // A piece of a split stripe may start at any checksum group.
        check_file_offset(copy.file_offset, GROUP_BYTES, block_bytes)?;
        if copy.targets.is_empty() || copy.targets.len() > REPLICATION_MAX as usize {
            return Err(BadMessage::new("targets", format!("{} targets", copy.targets.len())));
        }
        Ok(Self {
            block: BlockId(copy.block_id),
            generation: Generation(copy.generation),
            length: copy.length,
            chaining_value: ChainingValue(value32("chaining_value", &copy.chaining_value)?),
            file_offset: copy.file_offset,
            block_bytes,
            targets: nodes(copy.targets)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy() -> wire::CopyOrder {
        wire::CopyOrder {
            token: bytes::Bytes::new(),
            block_id: 1,
            generation: 1,
            length: 10,
            chaining_value: bytes::Bytes::from(vec![1; 32]),
            file_offset: 0,
            block_bytes: 1 << 20,
            targets: vec![wire::NodeAddress { node_id: 3, ..Default::default() }],
        }
    }

    #[test]
    fn each_broken_rule_of_a_copy_names_its_field() {
        assert!(CopyOrder::try_from(copy()).is_ok());
        let field = |copy: wire::CopyOrder| CopyOrder::try_from(copy).unwrap_err().field;
        assert_eq!(field(wire::CopyOrder { length: 0, ..copy() }), "length");
        assert_eq!(field(wire::CopyOrder { length: (1 << 20) + 1, ..copy() }), "length");
        assert_eq!(field(wire::CopyOrder { block_bytes: 5, ..copy() }), "block_bytes");
        assert_eq!(field(wire::CopyOrder { file_offset: 5, ..copy() }), "file_offset");
        assert_eq!(field(wire::CopyOrder { targets: vec![], ..copy() }), "targets");
        let value = bytes::Bytes::new();
        assert_eq!(field(wire::CopyOrder { chaining_value: value, ..copy() }), "chaining_value");
    }

    #[test]
    fn each_broken_rule_of_a_recovery_names_its_field() {
        let recover =
            wire::RecoverOrder { block_id: 1, block_bytes: 1 << 20, ..Default::default() };
        let field =
            |recover: wire::RecoverOrder| RecoverOrder::try_from(recover).unwrap_err().field;
        let known = RecoverOrder::try_from(recover.clone()).unwrap();
        assert_eq!((known.shown, known.floor), (None, None));
        assert_eq!(field(wire::RecoverOrder { block_bytes: 5, ..recover.clone() }), "block_bytes");
        assert_eq!(field(wire::RecoverOrder { file_offset: 5, ..recover.clone() }), "file_offset");
        let start = wire::BlockStart { length: 7, chaining_value: vec![1; 32].into() };
        for (length, bytes, name) in [(0, 32, "length"), (7, 31, "chaining_value")] {
            let wrong = wire::BlockStart { length, chaining_value: vec![1; bytes].into() };
            let (shown, floor) = (Some(wrong.clone()), Some(start.clone()));
            assert_eq!(field(wire::RecoverOrder { shown, floor, ..recover.clone() }), name);
            let (shown, floor) = (Some(start.clone()), Some(wrong));
            assert_eq!(field(wire::RecoverOrder { shown, floor, ..recover.clone() }), name);
        }

        let chaining_value = bytes::Bytes::from(vec![1; 32]);
        let finish = || wire::FinishOrder {
            length: 1,
            chaining_value: chaining_value.clone(),
            ..Default::default()
        };
        assert!(FinishOrder::try_from(finish()).is_ok());
        let field = |finish: wire::FinishOrder| FinishOrder::try_from(finish).unwrap_err().field;
        assert_eq!(field(wire::FinishOrder { length: 0, ..finish() }), "length");
        assert_eq!(field(wire::FinishOrder { file_offset: 5, ..finish() }), "file_offset");
        let chaining_value = bytes::Bytes::new();
        assert_eq!(field(wire::FinishOrder { chaining_value, ..finish() }), "chaining_value");
    }

    #[test]
    fn a_command_of_an_unknown_kind_is_rejected_with_the_field_name() {
        let order = wire::Order { order_id: 1, deadline_ms: 5, kind: None };
        assert_eq!(Order::try_from(order).unwrap_err().field, "kind");
    }
}
