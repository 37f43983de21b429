//! Fetches the state needed to append to a partial block: the hashes of its groups (64 KiB checksum chunks), and the
//! bytes of its last group, which must be hashed again when it grows.
//!
//! Both are verified against the block hash from the namenode.

use bytes::{Bytes, BytesMut};
use doldam_proto::block::LocatedBlock;
use doldam_proto::digest::{BlockTree, ChainingValue};
use doldam_proto::file::FileStatus;
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::node::NodeAddress;

use crate::block_stream::receive::{VerifiedStream, receive_values};
use crate::block_stream::{StreamFailure, Streams};
use crate::engine::read_plan::{ReadPlan, ReadStep, Side};
use crate::engine::write_pipeline::OpenTail;
use crate::error::ClientError;
use crate::metadata::bad_answer;
use crate::write::driver::OpenWrite;
use crate::write::writer::TailEnd;

/// The partial last block that an append continues.
#[derive(Debug)]
pub(crate) struct Tail {
    pub(crate) open: OpenTail,
    /// The hash tree of the block's existing bytes.
    pub(crate) tree: BlockTree,
    pub(crate) end: TailEnd,
}

/// Reads the hashes of all 64 KiB groups of the block `before`, and the bytes of its last group. Fails over between the
/// block's replicas.
pub(super) async fn read_tail(
    write: &OpenWrite,
    status: &FileStatus,
    open: OpenTail,
    mut before: LocatedBlock,
) -> Result<Tail, ClientError> {
    let length = open.resume.length;
    let (streams, metadata) = (&write.inner.streams, &write.inner.metadata);
    let ordered = |block: &LocatedBlock| {
        let mut replicas = block.replicas.clone();
        write.inner.choice.order(&mut replicas, |node| metadata.nearness(node));
        replicas
    };
    let mut plan = ReadPlan::new(ordered(&before));
    loop {
        let node = match plan.next() {
            ReadStep::Read(node) => node,
            ReadStep::Relocate => {
                let (offset, inode) = (before.offset, Some(status.inode));
                let located = metadata.locate(&write.path, offset, 1, inode, &write.trace).await?;
                // This client holds the lease, so only the block's locations can have changed.
                let found = located.blocks.into_iter().find(|found| found.id == before.id);
                let found = found.ok_or_else(|| {
                    bad_answer(format!("{}: block {} no longer exists", write.path, before.id))
                })?;
                before.replicas = found.replicas;
                plan.relocate(ordered(&before));
                continue;
            }
            ReadStep::GiveUp(tried) => {
                return Err(ClientError::BlockUnreadable {
                    path: write.path.to_string(),
                    block: before.id,
                    offset: before.offset + length - 1,
                    tried,
                });
            }
        };
        match read_from(streams, &node, &before, length, write.trace.as_str()).await {
            Ok((values, last_group)) => {
                let mut tree = BlockTree::from_full_groups(before.offset, values, None);
                tree.push_group(&last_group);
                return Ok(Tail { open, tree, end: TailEnd { length, last_group } });
            }
            Err(failure) => {
                report(write, &before, &node, &failure).await;
                plan.failed(Side::Current, failure.fault(), failure.bad_data);
            }
        }
    }
}

/// Reads the first `length` bytes of `block` in the form that an append needs: the bytes of the last 64 KiB group, and
/// only the hashes of the earlier groups.
async fn read_from(
    streams: &Streams,
    node: &NodeAddress,
    block: &LocatedBlock,
    length: u64,
    trace: &str,
) -> Result<(Vec<ChainingValue>, Bytes), StreamFailure> {
    let last = (length - 1) - (length - 1) % GROUP_BYTES;
    let values = match last {
        0 => Vec::new(),
        last => receive_values(streams, node, block, 0..last, trace).await?,
    };
    let mut stream = VerifiedStream::open(streams, node, block, last..length, trace).await?;
    let (mut group, mut buffer) = (BytesMut::new(), BytesMut::new());
    while let Some(bytes) = stream.next(&mut buffer).await? {
        group.extend_from_slice(&bytes);
    }
    stream.finish();
    group.truncate((length - last) as usize);
    Ok((values, group.freeze()))
}

async fn report(
    write: &OpenWrite,
    block: &LocatedBlock,
    node: &NodeAddress,
    failure: &StreamFailure,
) {
    let StreamFailure { cause, bad_data, .. } = failure;
    tracing::debug!(path = %write.path, block = %block.id, %node, %cause, "a replica failed");
    if !bad_data {
        return;
    }
    let metadata = &write.inner.metadata;
    let reported =
        metadata.report_bad_replica(block.id, block.generation, node.id, cause, &write.trace);
    if let Err(error) = reported.await {
        // The write continues. The datanode's scrubber will find the corrupt replica eventually.
        tracing::warn!(block = %block.id, %node, %error, "a bad replica could not be reported");
    }
}
