//! The sort order of directory entries.

use std::io;
use std::pin::pin;

use bytes::BytesMut;
use doldam_client::FileStatus;
use doldam_proto::frame::codec::{PREFIX_BYTES, decode_message, encode_message};
use doldam_proto::wire;
use futures::stream::{self, Stream, StreamExt};

use super::external_sort::Sorter;
use crate::error::CommandError;

/// The memory for sorting, enough for about 50,000 entries. More are sorted through a temporary file.
const SORTED_BYTES_MAX: usize = 8 << 20;

/// The sort key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SortKey {
    /// By name in byte order, as the cluster lists entries.
    #[default]
    Name,
    /// By modification time, newest first.
    Time,
    /// By size, largest first.
    Size,
}

/// A sort key and a direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Order {
    /// The sort key.
    pub(crate) key: SortKey,
    /// Whether to reverse the order.
    pub(crate) reverse: bool,
}

impl Order {
    /// Sorts `entries`, which arrive in name order. For any other sort order, all entries are read first, and errors
    /// are yielded last.
    pub(crate) fn sorted(
        self,
        entries: impl Stream<Item = Result<FileStatus, CommandError>>,
    ) -> impl Stream<Item = Result<FileStatus, CommandError>> {
        if self == Self::default() {
            return entries.left_stream();
        }
        let sorted = async move {
            let mut entries = pin!(entries.enumerate());
            let (mut sorter, mut failures) = (Sorter::new(SORTED_BYTES_MAX), Vec::new());
            let merge = loop {
                match entries.next().await {
                    None => break Some(sorter.finish()),
                    Some((_, Err(error))) => failures.push(error),
                    Some((place, Ok(entry))) => {
                        let rank = self.rank(&entry, place);
                        if let Err(error) = encode(entry).and_then(|bytes| sorter.push(rank, bytes))
                        {
                            // Return no entries: a partial result would be mistaken for the start of the full sorted
                            // listing.
                            failures.push(cannot_sort(error));
                            break None;
                        }
                    }
                }
            };
            let found = merge.into_iter().flatten();
            let found = found.map(|bytes| bytes.and_then(decode).map_err(cannot_sort));
            stream::iter(found.chain(failures.into_iter().map(Err)))
        };
        stream::once(sorted).flatten().right_stream()
    }

    /// The ascending sort key. Ties are broken by `place`, the position in name order.
    fn rank(self, entry: &FileStatus, place: usize) -> u128 {
        let largest_first = match self.key {
            SortKey::Name => 0,
            SortKey::Time => entry.modified_ms,
            SortKey::Size => entry.length,
        };
        let rank = u128::from(!largest_first) << u64::BITS | place as u128;
        if self.reverse { !rank } else { rank }
    }
}

fn encode(entry: FileStatus) -> io::Result<Vec<u8>> {
    let mut message = BytesMut::new();
    encode_message(&wire::FileStatus::from(entry), &mut message).map_err(io::Error::other)?;
    Ok(message[PREFIX_BYTES..].to_vec())
}

fn decode(bytes: Vec<u8>) -> io::Result<FileStatus> {
    let entry: wire::FileStatus = decode_message(&bytes).map_err(io::Error::other)?;
    entry.try_into().map_err(io::Error::other)
}

fn cannot_sort(error: io::Error) -> CommandError {
    CommandError::local("sort a long listing in TMPDIR,", std::env::temp_dir())(error)
}
