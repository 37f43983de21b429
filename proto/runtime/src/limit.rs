//! Sizes of queues, pages, batches and caches that the simulator can shrink.
//!
//! A simulated cluster is far too small to fill a queue of 100,000 entries. So each seed shrinks some of the [`Limit`]s
//! to single digits. Without the `simulation` feature, a limit is a constant.

/// The size of a queue, page, batch or cache. The code must be correct with any smaller size.
///
/// Do not use it for a size that affects the result of a journaled command differently on two namenodes, or for a limit
/// that the manual promises to users.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(not(feature = "simulation"), expect(dead_code, reason = "only the simulator shrinks"))]
pub struct Limit {
    name: &'static str,
    size: usize,
    smallest: usize,
}

impl Limit {
    /// Defines a limit. The `name` must be unique, and appears in the simulator's output.
    pub const fn new(name: &'static str, size: usize) -> Self {
        Self { name, size, smallest: 1 }
    }

    /// Sets the smallest size with which the code can make progress. The default is 1.
    #[must_use]
    pub const fn at_least(self, smallest: usize) -> Self {
        Self { smallest, ..self }
    }

    /// Returns the size.
    #[inline]
    pub fn get(self) -> usize {
        #[cfg(feature = "simulation")]
        if let Some(shrink) = switch::SHRINK.with_borrow(Clone::clone)
            && let Some(size) = shrink(self.name)
        {
            return size.max(self.smallest).min(self.size);
        }
        self.size
    }
}

#[cfg(feature = "simulation")]
pub use switch::{Shrink, shrink};

#[cfg(feature = "simulation")]
mod switch {
    use std::cell::RefCell;
    use std::rc::Rc;

    /// Returns the size of the limit with this name, or `None` to leave it as it is.
    pub type Shrink = Rc<dyn Fn(&'static str) -> Option<usize>>;

    thread_local! {
        pub(super) static SHRINK: RefCell<Option<Shrink>> = const { RefCell::new(None) };
    }

    /// Shrinks limits on this thread. `None` restores them.
    pub fn shrink(sizes: Option<Shrink>) {
        SHRINK.set(sizes);
    }
}
