//! Streams a byte range of a file.

use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};

use crate::engine::ranges::segments;
use crate::error::ClientError;
use crate::read::block_reader::BlockReader;
use crate::read::buffer_pool::BufferPool;
use crate::read::open_file::OpenFile;
use crate::read::prefetch::Prefetcher;

/// A stream of the verified bytes of a file range, in pieces as they arrive. See
/// [`FileReader::stream`](crate::FileReader::stream).
///
/// It buffers only the current piece and the data in the connection, and the same for up to two further blocks of the
/// range if blocks are small. An error ends the stream. Waiting for the next item is cancel-safe.
pub struct ByteStream(BoxStream<'static, Result<Bytes, ClientError>>);

impl ByteStream {
    /// Streams `range`, which must not extend beyond the end of the file.
    pub(crate) fn new(file: Arc<OpenFile>, range: Range<u64>) -> Self {
        let parts = segments(range.clone(), file.status.block_bytes);
        let start =
            (Prefetcher::new(file, range), parts, None::<BlockReader>, BufferPool::default());
        let pieces = stream::try_unfold(
            start,
            async |(mut prefetcher, mut parts, mut block, mut buffer_pool)| {
                loop {
                    if let Some(reader) = &mut block
                        && let Some(bytes) = reader.next_in(&mut buffer_pool).await?
                    {
                        return Ok(Some((bytes, (prefetcher, parts, block, buffer_pool))));
                    }
                    let Some(part) = parts.next() else { return Ok(None) };
                    let (reader, first) = prefetcher.open(part, &mut buffer_pool).await?;
                    block = Some(reader);
                    if let Some(bytes) = first {
                        return Ok(Some((bytes, (prefetcher, parts, block, buffer_pool))));
                    }
                }
            },
        );
        Self(pieces.boxed())
    }
}

impl fmt::Debug for ByteStream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ByteStream").finish_non_exhaustive()
    }
}

impl Stream for ByteStream {
    type Item = Result<Bytes, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}
