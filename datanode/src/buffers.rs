//! Reusable buffers for block streams. On a virtual machine, memory that was returned to the system is expensive to
//! touch again. Allocating and freeing buffers would also make the server's memory use hard to bound.

use std::ops::{Deref, DerefMut, Range};
use std::sync::Arc;

use bytes::BytesMut;
use doldam_proto::limits::FRAME_PAYLOAD_BYTES;
use doldam_runtime::disk::direct::{ALIGNMENT, padding};
use doldam_runtime::disk::huge_buffer::HugeBuffer;
use doldam_runtime::limit::Limit;
use parking_lot::Mutex;

use crate::engine::write_route::LARGE_FRAME_BYTES;

/// Maximum number of idle buffers in the pool. More buffers exist only while more streams are running.
const IDLE_MAX: Limit = Limit::new("datanode.idle_buffers", 16);
/// Maximum size of a pooled buffer: a standard frame with its header and hashes. Buffers for larger frames are freed
/// after use.
const KEPT_BYTES_MAX: usize = FRAME_PAYLOAD_BYTES + (64 << 10);

/// A pool of idle buffers.
#[derive(Debug, Clone, Default)]
pub(crate) struct BufferPool {
    idle: Arc<Mutex<Vec<BytesMut>>>,
}

impl BufferPool {
    /// Takes a buffer with arbitrary length and content, which the caller must resize. It is not cleared, so reusing it
    /// at the same size needs no zeroing.
    pub(crate) fn take(&self) -> PooledBuffer {
        let buffer = self.idle.lock().pop().unwrap_or_default();
        PooledBuffer { buffer, pool: Some(self.clone()) }
    }

    /// A buffer for `count` bytes that may be written with direct I/O.
    pub(crate) fn take_for_write(&self, count: usize) -> FrameBuffer {
        self.take_preferring(HugeBuffer::take, count)
    }

    /// Takes a buffer for a direct I/O read of `count` bytes. It uses only spare huge-page buffers, so that paused
    /// readers leave enough for writers.
    pub(crate) fn take_for_direct_read(&self, count: usize) -> FrameBuffer {
        self.take_preferring(HugeBuffer::take_spare, count)
    }

    fn take_preferring(&self, huge: fn() -> Option<HugeBuffer>, count: usize) -> FrameBuffer {
        let suits = count as u64 >= LARGE_FRAME_BYTES && padded(count) <= HugeBuffer::BYTES;
        let huge = suits.then(huge).flatten();
        huge.map_or_else(|| FrameBuffer::Heap(self.take()), FrameBuffer::Huge)
    }
}

/// A buffer that returns to its pool when dropped. The default one is empty and belongs to no pool.
#[derive(Debug, Default)]
pub(crate) struct PooledBuffer {
    buffer: BytesMut,
    pool: Option<BufferPool>,
}

impl Deref for PooledBuffer {
    type Target = BytesMut;

    fn deref(&self) -> &BytesMut {
        &self.buffer
    }
}

impl DerefMut for PooledBuffer {
    fn deref_mut(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let Some(pool) = &self.pool else { return };
        let buffer = std::mem::take(&mut self.buffer);
        if buffer.capacity() > KEPT_BYTES_MAX {
            return;
        }
        let mut idle = pool.idle.lock();
        if idle.len() < IDLE_MAX.get() {
            // Keep the pool sorted by capacity, so that the largest buffer, which is least likely to grow, is taken
            // first.
            let place = idle.partition_point(|kept| kept.capacity() < buffer.capacity());
            idle.insert(place, buffer);
        }
    }
}

/// A buffer in which a frame can be aligned for direct I/O.
pub(crate) enum FrameBuffer {
    /// A heap buffer, which grows as needed.
    Heap(PooledBuffer),
    /// A huge-page buffer with a fixed length.
    Huge(HugeBuffer),
}

impl FrameBuffer {
    /// Returns a range of `count` bytes in the buffer, with arbitrary content. The range is placed so that the byte at
    /// offset `lead` in it is aligned for direct I/O. The buffer has space to round `count` up to the alignment.
    pub(crate) fn aligned(&mut self, count: usize, lead: usize) -> Range<usize> {
        let needed = padded(count);
        if let Self::Heap(PooledBuffer { buffer, .. }) = self
            && buffer.len() < needed
        {
            // Allocate the exact size. Growing would double the capacity, and the buffer would be too large for the
            // pool.
            if buffer.capacity() < needed {
                *buffer = BytesMut::with_capacity(needed);
            }
            buffer.resize(needed, 0);
        }
        assert!(self.len() >= needed, "a frame is larger than its buffer");
        let start = padding(self, lead);
        start..start + count
    }
}

impl Default for FrameBuffer {
    fn default() -> Self {
        Self::Heap(PooledBuffer::default())
    }
}

impl Deref for FrameBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Heap(buffer) => buffer,
            Self::Huge(buffer) => buffer,
        }
    }
}

impl DerefMut for FrameBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Heap(buffer) => buffer,
            Self::Huge(buffer) => buffer,
        }
    }
}

/// The length of a buffer in which `count` bytes can be aligned.
fn padded(count: usize) -> usize {
    count.next_multiple_of(ALIGNMENT) + ALIGNMENT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_come_back_with_their_memory() {
        let pool = BufferPool::default();
        let mut buffer = pool.take();
        buffer.resize(100_000, 1);
        let memory = buffer.as_ptr();
        drop(buffer);
        let again = pool.take();
        assert!(again.capacity() >= 100_000);
        assert_eq!(again.as_ptr(), memory);
    }

    #[test]
    fn neither_many_nor_huge_buffers_are_kept() {
        let pool = BufferPool::default();
        let all: Vec<_> = (0..2 * IDLE_MAX.get()).map(|_| pool.take()).collect();
        drop(all);
        assert_eq!(pool.idle.lock().len(), IDLE_MAX.get());
        pool.idle.lock().clear();
        let mut huge = pool.take();
        huge.reserve(KEPT_BYTES_MAX + 1);
        drop(huge);
        assert_eq!(pool.idle.lock().len(), 0);
    }
}
