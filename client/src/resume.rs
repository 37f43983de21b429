//! Resumable transfers: the names of partial files, and which blocks a partial file has in common with its source.
//!
//! A partial file is never trusted. A block is reused only if the local bytes match the namenode's hash, so it does not
//! matter who wrote the file, what changed since, or whether a power failure damaged it.

use std::path::Path;
use std::sync::Arc;

use doldam_proto::digest::file::FileTree;
use doldam_proto::digest::group::group_value;
use doldam_proto::digest::{BlockDigest, BlockTree, FileDigest};
use doldam_proto::limits::{FRAME_PAYLOAD_BYTES, GROUP_BYTES, NAME_BYTES_MAX};
use doldam_proto::path::PARTIAL_SUFFIX;
use doldam_runtime::tasks::run_blocking;
use futures::stream::{self, Stream, StreamExt};

use crate::error::ClientError;
use crate::read::open_file::OpenFile;
use crate::write::source::LocalFile;
pub use doldam_proto::path::is_partial;

/// The number of bytes of a local file that one thread hashes at a time. The hash tree requires a power of two.
const PIECE_BYTES: usize = 16 << 20;

/// Whether an interrupted transfer leaves a partial file, and whether a transfer resumes from one.
///
/// The partial file is next to the target, and is named `.NAME.doldam-part`. It holds whole blocks only, so a file of
/// one block is never resumed. It is renamed to the target at the end, or replaced by the next transfer to that target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Resume {
    /// Neither leaves nor uses a partial file.
    #[default]
    Never,
    /// Leaves the finished blocks for a later transfer with [`Now`](Self::Now).
    Later,
    /// Like [`Later`](Self::Later), but also skips blocks that were already transferred. A target that already has the
    /// same content is left unchanged. The exception is an overwriting upload that requests a different block size,
    /// replication factor or durability.
    Now,
}

/// Returns the name of the partial file for a target called `name`. A name that is too long or not UTF-8 is replaced by
/// its hash.
pub(crate) fn partial_name(name: &[u8]) -> String {
    let longest = NAME_BYTES_MAX - PARTIAL_SUFFIX.len() - 1;
    match std::str::from_utf8(name) {
        Ok(name) if name.len() <= longest => format!(".{name}{PARTIAL_SUFFIX}"),
        Ok(_) | Err(_) => {
            let digest = group_value(0, name).root_value.unwrap_or_else(FileDigest::empty);
            format!(".{digest}{PARTIAL_SUFFIX}")
        }
    }
}

/// Compares each block of `file` with the same range of `local`, in order. Yields the block's digest if the bytes
/// match, and `None` otherwise.
///
/// Blocks are hashed in parallel on all processors.
pub(crate) fn common_blocks(
    file: &Arc<OpenFile>,
    local: &Arc<LocalFile>,
) -> impl Stream<Item = Result<Option<BlockDigest>, ClientError>> + use<> {
    let (file, local) = (Arc::clone(file), Arc::clone(local));
    stream::iter(0..file.block_count())
        .map(move |index| common_block(Arc::clone(&file), Arc::clone(&local), index))
        .buffered(processors())
}

async fn common_block(
    file: Arc<OpenFile>,
    local: Arc<LocalFile>,
    index: u32,
) -> Result<Option<BlockDigest>, ClientError> {
    let (offset, length) = (u64::from(index) * file.status.block_bytes, file.block_length(index));
    if offset + length > local.bytes() {
        return Ok(None);
    }
    let block = file.block(index).await?;
    if block.length != length {
        // The block has grown since the file was opened, so its hash covers more bytes.
        return Ok(None);
    }
    let hashed = run_blocking(move || block_digest(&local, offset, length)).await;
    let digest = hashed.map_err(|_| ClientError::Stopped { operation: "compare" })??;
    Ok(digest.filter(|digest| digest.chaining_value == block.chaining_value))
}

/// Hashes a range of a local file at its position in the file's hash tree. Returns `None` for an empty range.
fn block_digest(
    local: &LocalFile,
    offset: u64,
    length: u64,
) -> Result<Option<BlockDigest>, ClientError> {
    let mut tree = BlockTree::new(offset);
    let mut buffer = vec![0; length.min(FRAME_PAYLOAD_BYTES as u64) as usize];
    while tree.length() < length {
        let bytes = (length - tree.length()).min(buffer.len() as u64) as usize;
        local.read(offset + tree.length(), &mut buffer[..bytes])?;
        for group in buffer[..bytes].chunks(GROUP_BYTES as usize) {
            tree.push_group(group);
        }
    }
    Ok(tree.digest())
}

/// Returns whether `local` has exactly the same content as `file`.
pub(crate) async fn has_same_content(
    file: &Arc<OpenFile>,
    local: &Arc<LocalFile>,
) -> Result<bool, ClientError> {
    if file.status.length != local.bytes() {
        return Ok(false);
    }
    let mut blocks = std::pin::pin!(common_blocks(file, local));
    while let Some(block) = blocks.next().await {
        if block?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Computes the BLAKE3 digest of a local file, as `b3sum` prints it, using all processors. Cancel-safe.
///
/// # Errors
/// Fails if the file cannot be read, or shrinks while it is being hashed.
pub async fn local_digest(path: &Path) -> Result<FileDigest, ClientError> {
    digest_of(&Arc::new(LocalFile::open(path.to_owned())?)).await
}

/// Computes the digest of `local`, up to the length that it had when it was opened.
pub(crate) async fn digest_of(local: &Arc<LocalFile>) -> Result<FileDigest, ClientError> {
    let pieces = (0..local.bytes()).step_by(PIECE_BYTES);
    let digest = |offset: u64| {
        let local = Arc::clone(local);
        let length = (local.bytes() - offset).min(PIECE_BYTES as u64);
        run_blocking(move || block_digest(&local, offset, length))
    };
    let stopped = || ClientError::Stopped { operation: "compare" };
    let mut pieces = std::pin::pin!(stream::iter(pieces).map(digest).buffered(processors()));
    let mut tree = FileTree::new();
    while let Some(piece) = pieces.next().await {
        tree.push(&piece.map_err(|_| stopped())??.ok_or_else(stopped)?);
    }
    tree.finish().ok_or_else(stopped)
}

fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_file_names_are_recognizable_and_never_too_long() {
        assert_eq!(partial_name(b"a.tar"), ".a.tar.doldam-part");
        let longest = NAME_BYTES_MAX - PARTIAL_SUFFIX.len() - 1;
        for length in [1, longest, longest + 1, NAME_BYTES_MAX] {
            let name = partial_name("x".repeat(length).as_bytes());
            assert!(name.len() <= NAME_BYTES_MAX, "{length}");
            assert!(is_partial(&name), "{name}");
            assert_eq!(name.contains("xx"), (2..=longest).contains(&length), "{name}");
        }
        let not_text = (partial_name(b"\xff\xfe"), partial_name(b"\xff\xfd"));
        assert_ne!(not_text.0, not_text.1);
        assert!(!is_partial("a.tar") && !is_partial("a.doldam-part") && !is_partial(".a"));
    }

    #[tokio::test]
    async fn the_digest_of_a_local_file_is_what_b3sum_prints() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [0, 1, 70_000, PIECE_BYTES, 2 * PIECE_BYTES + 1] {
            let content: Vec<u8> = (0..=250).cycle().take(bytes).collect();
            std::fs::write(file.path(), &content).unwrap();
            let digest = local_digest(file.path()).await.unwrap().to_string();
            assert_eq!(digest, blake3::hash(&content).to_string(), "{bytes}");
        }
    }
}
