//! Reads a range of an existing block (a piece) for a block that is being composed, from the local replica or from
//! other datanodes.
//!
//! Every checksum group is verified against the block's hash, which the requester got from the namenode, before any of
//! its bytes are passed on. If a replica fails, reading resumes at the same offset from another replica.

use doldam_proto::block::LocatedBlock;
use doldam_proto::convert::compose::BlockPiece;
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES};
use doldam_proto::node::NodeAddress;
use doldam_proto::security::block_token::TokenError;
use doldam_proto::wire::read_block::Purpose;
use tracing::debug;

use crate::blocks::StoreError;
use crate::blocks::format::sidecar::groups_of;
use crate::blocks::write::open::groups_match_hash;
use crate::engine::replica::ReplicaKey;
use crate::failure::Failure;
use crate::node::Node;
use crate::node::security::access::PieceAccess;
use crate::relay::Relay;
use crate::remote::{RemoteRead, match_hashes};

/// The reason why reading a source range ended early.
enum PieceError {
    /// The data could not be stored, so trying another replica would not help.
    Storing(StoreError),
    /// This source replica failed. Another may work.
    Source(Failure),
}

impl<F: Into<Failure>> From<F> for PieceError {
    fn from(failure: F) -> Self {
        Self::Source(failure.into())
    }
}

/// The part of a source block's range that remains to be read.
struct Wanted<'a> {
    source: &'a LocatedBlock,
    at: u64,
    end: u64,
}

/// Passes the verified bytes of `piece` to `take`, in order. Not cancel-safe: bytes already passed to `take` stay
/// consumed.
///
/// # Errors
/// Fails if `take` fails, or if no replica can supply the bytes.
pub(crate) async fn read_piece(
    node: &Node,
    piece: &BlockPiece,
    access: &PieceAccess,
    mut take: impl FnMut(&[u8]) -> Result<(), StoreError>,
) -> Result<(), Failure> {
    let end = piece.start + piece.length;
    let mut wanted = Wanted { source: &piece.source, at: piece.start, end };
    let local = if access.is_local {
        read_local(node, &mut wanted, &mut take).await
    } else {
        Err(TokenError::OtherNode.into())
    };
    let mut refusal = match local {
        Ok(()) => return Ok(()),
        Err(PieceError::Storing(failure)) => return Err(failure.into()),
        Err(PieceError::Source(failure)) => failure,
    };
    let here = node.membership.node_id();
    for replica in piece.source.replicas.iter().filter(|replica| Some(replica.id) != here) {
        match read_remote(node, replica, &mut wanted, &access.relay, &mut take).await {
            Ok(()) => return Ok(()),
            Err(PieceError::Storing(failure)) => return Err(failure.into()),
            Err(PieceError::Source(failure)) => {
                debug!(block = %piece.source.id, %replica, %failure, "a source of a new block failed");
                refusal = failure;
            }
        }
    }
    Err(refusal)
}

/// Reads the wanted range from the local replica.
async fn read_local(
    node: &Node,
    wanted: &mut Wanted<'_>,
    take: &mut impl FnMut(&[u8]) -> Result<(), StoreError>,
) -> Result<(), PieceError> {
    let source = wanted.source;
    let key = ReplicaKey { block: source.id, generation: source.generation };
    let readable = node.store.replicas.open_to_read(key, source.length)?;
    if !readable.is_known() {
        // Treat the block as missing. An abandoned block found at startup has no hashes yet, computing them is slow,
        // and other datanodes have the block too.
        return Err(StoreError::NotFound { key }.into());
    }
    let groups = readable.groups(source.length);
    let groups = groups.map_err(|failure| node.store.replicas.judge(&readable, failure))?;
    if readable.file_offset() != source.offset
        || !groups_match_hash(&groups, &source.chaining_value)
    {
        return Err(StoreError::OtherBytes { key, length: source.length }.into());
    }
    let mut buffer = node.buffers.take();
    while wanted.at < wanted.end {
        let (start, end) = wanted.in_groups();
        let end = end.min(start + FRAME_PAYLOAD_BYTES as u64);
        buffer.resize((end - start) as usize, 0);
        let read = readable.data().read_exact_at(&mut buffer, start);
        read.map_err(|cause| readable.failed("reading a block", cause))
            .map_err(|failure| node.store.replicas.judge(&readable, failure))?;
        let values = &groups[(start / GROUP_BYTES) as usize..groups_of(end)];
        if !match_hashes(source.offset + start, &buffer, values) {
            let what = format!("checksum mismatch from offset {start}");
            let damage = StoreError::Damaged { key, what };
            return Err(node.store.replicas.judge(&readable, damage).into());
        }
        take(wanted.take(start, &buffer)).map_err(PieceError::Storing)?;
        // Let the other streams on this thread run.
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Reads the wanted range from another datanode.
async fn read_remote(
    node: &Node,
    replica: &NodeAddress,
    wanted: &mut Wanted<'_>,
    relay: &Relay,
    take: &mut impl FnMut(&[u8]) -> Result<(), StoreError>,
) -> Result<(), PieceError> {
    let read = RemoteRead { block: wanted.source, replica, relay, purpose: Purpose::Unspecified };
    let mut range = read.open(node, wanted.at..wanted.end).await?;
    let mut buffer = node.buffers.take();
    while wanted.at < wanted.end {
        let start = range.unread().start;
        range.read(&mut buffer, FRAME_PAYLOAD_BYTES as u64).await?;
        range.verify(&buffer)?;
        take(wanted.take(start, &buffer)).map_err(PieceError::Storing)?;
    }
    Ok(())
}

impl Wanted<'_> {
    /// Returns the remaining range, extended to checksum group boundaries.
    fn in_groups(&self) -> (u64, u64) {
        let end = self.end.next_multiple_of(GROUP_BYTES).min(self.source.length);
        (self.at / GROUP_BYTES * GROUP_BYTES, end)
    }

    /// Returns the wanted part of `bytes`, which are whole checksum groups at offset `start`, and advances past it.
    fn take<'b>(&mut self, start: u64, bytes: &'b [u8]) -> &'b [u8] {
        let from = (self.at - start) as usize;
        let to = (self.end - start).min(bytes.len() as u64) as usize;
        self.at = start + to as u64;
        &bytes[from..to]
    }
}
