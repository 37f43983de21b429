//! Takes small objects from mimalloc, which is faster for them, and buffers from the system's allocator, which keeps
//! less of their memory. See decision 73.

#![expect(unsafe_code, reason = "no safe crate combines allocators by size, or wraps `mallopt`")]

#[cfg(target_env = "gnu")]
pub(crate) mod glibc;

use std::alloc::{GlobalAlloc, Layout, System};

use mimalloc::MiMalloc;

const SMALL_BYTES_MAX: usize = 8 << 10;

/// The global allocator of the binary.
#[derive(Debug)]
pub struct Allocator;

/// Rust's runtime allocates before `main`, so this runs as a constructor, after mimalloc's own.
#[cfg(target_os = "linux")]
#[used]
#[unsafe(link_section = ".init_array")]
static PREPARE: extern "C" fn() = prepare;

/// Keeps mimalloc from affecting the rest of the process.
#[cfg(target_os = "linux")]
extern "C" fn prepare() {
    use mimalloc::sys;
    // By default it maps 1 GiB, which counts towards `ulimit -d` and `ulimit -v`.
    mimalloc::option_set(sys::mi_option_arena_eager_commit, 0);
    mimalloc::option_set(sys::mi_option_arena_reserve, 32 << 10); // KiB
    // It is built to ask for no huge pages, and so turns them off for direct I/O too. They affect only speed.
    _ = rustix::thread::disable_transparent_huge_pages(false);
}

/// Calls the allocator for `$bytes`, without dynamic dispatch.
macro_rules! by_size {
    ($bytes:expr, $($call:tt)+) => {
        if $bytes <= SMALL_BYTES_MAX { MiMalloc.$($call)+ } else { System.$($call)+ }
    };
}

// SAFETY: Callers pass a block's current layout, so each block goes back to the allocator that it came from. Their
// other guarantees are those that both allocators need.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { by_size!(layout.size(), alloc(layout)) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { by_size!(layout.size(), alloc_zeroed(layout)) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { by_size!(layout.size(), dealloc(block, layout)) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        if (layout.size() <= SMALL_BYTES_MAX) == (bytes <= SMALL_BYTES_MAX) {
            return unsafe { by_size!(bytes, realloc(block, layout, bytes)) };
        }
        // SAFETY: The caller guarantees that `bytes` is valid for this alignment. Both blocks have the copied length.
        unsafe {
            let moved = self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, bytes.min(layout.size()));
                self.dealloc(block, layout);
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_bytes_and_alignment_when_it_changes_allocators() {
        let layout = |bytes| Layout::from_size_align(bytes, 256).unwrap();
        let sizes = [100, SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 1 << 20, SMALL_BYTES_MAX, 7];
        // SAFETY: Each call has the block's current layout, and only initialised bytes are read.
        unsafe {
            let mut block = Allocator.alloc(layout(sizes[0]));
            for (fill, &[from, to]) in (1..).zip(sizes.array_windows()) {
                block.write_bytes(fill, from);
                block = Allocator.realloc(block, layout(from), to);
                assert_eq!(block.addr() % 256, 0);
                let kept = std::slice::from_raw_parts(block, from.min(to));
                assert!(kept.iter().all(|byte| *byte == fill), "from {from} to {to} bytes");
            }
            Allocator.dealloc(block, layout(7));
        }
    }
}
