//! Reusable buffers for sequential reads.

use std::collections::VecDeque;

use bytes::BytesMut;

/// The maximum number of pooled buffers. It is more than a consumer needs to write one piece of data while the next
/// ones arrive.
const BUFFERS_MAX: usize = 6;

/// Buffers whose contents were returned to the caller. A buffer is reused once the caller has dropped its bytes, which
/// avoids freeing the memory and faulting it in again page by page.
#[derive(Debug, Default)]
pub(crate) struct BufferPool(VecDeque<BytesMut>);

impl BufferPool {
    /// Returns a buffer that is no longer in use, or a new one.
    pub(crate) fn take(&mut self) -> BytesMut {
        let free = self.0.iter_mut().position(|room| room.try_reclaim(1));
        free.and_then(|index| self.0.remove(index)).unwrap_or_default()
    }

    /// Returns a buffer to the pool. Bytes that were split off from it may still be in use.
    pub(crate) fn put_back(&mut self, room: BytesMut) {
        if self.0.len() == BUFFERS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(room);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// Simulates how a stream reads one piece into a pooled buffer.
    fn read(buffer_pool: &mut BufferPool) -> Bytes {
        let mut room = buffer_pool.take();
        room.clear();
        room.reserve(1024);
        let length = room.capacity();
        room.resize(length, 7);
        let piece = room.split().freeze();
        buffer_pool.put_back(room);
        piece
    }

    #[test]
    fn a_released_buffer_is_reused_while_others_are_still_held() {
        let mut buffer_pool = BufferPool::default();
        let (first, second) = (read(&mut buffer_pool), read(&mut buffer_pool));
        let place = first.as_ptr();
        assert_ne!(second.as_ptr(), place, "both are held");
        drop(first);
        let third = read(&mut buffer_pool);
        assert_eq!((third.as_ptr(), buffer_pool.0.len()), (place, 2));
        assert_eq!(second, vec![7; second.len()]);
    }

    #[test]
    fn the_pool_stays_bounded_if_the_consumer_keeps_every_buffer() {
        let mut buffer_pool = BufferPool::default();
        let kept: Vec<Bytes> = (0..100).map(|_| read(&mut buffer_pool)).collect();
        assert_eq!((kept.len(), buffer_pool.0.len()), (100, BUFFERS_MAX));
    }
}
