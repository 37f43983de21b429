//! The uncommitted changes of a file, and the route that each write takes.

/// The longest run of zeros that is streamed. The datanodes make a longer one themselves.
pub(crate) const STREAMED_HOLE_MAX: u64 = 1 << 20;
/// A staged file that has grown by this much streams again.
const STAGED_GROWTH_MAX: u64 = 64 << 20;

/// The extent of a file's uncommitted changes. `unchanged <= end <= size` always holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Draft {
    /// The number of leading bytes that equal the committed file.
    pub(crate) unchanged: u64,
    /// The end of the data. The zeros after it are stored nowhere yet, so writing over them is still sequential.
    pub(crate) end: u64,
    /// The size that programs see.
    pub(crate) size: u64,
}

/// Where a write goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// To the datanodes.
    Stream,
    /// To the local patch.
    Stage,
}

impl Draft {
    /// Returns the draft of an unchanged file.
    pub(crate) fn new(size: u64) -> Self {
        Self { unchanged: size, end: size, size }
    }

    /// Chooses the route for a write at `start`. `staged` is the committed size of a file that has a stage.
    ///
    /// A database stays staged when it grows, because reopening its last block for a stream costs more than a patch.
    pub(crate) fn route(self, start: u64, staged: Option<u64>) -> Route {
        let is_sequential =
            start.checked_sub(self.end).is_some_and(|hole| hole <= STREAMED_HOLE_MAX);
        let may_stream =
            staged.is_none_or(|size| self.end.saturating_sub(size) >= STAGED_GROWTH_MAX);
        if is_sequential && may_stream { Route::Stream } else { Route::Stage }
    }

    pub(crate) fn written(self, start: u64, end: u64) -> Self {
        Self {
            unchanged: self.unchanged.min(start),
            end: self.end.max(end),
            size: self.size.max(end),
        }
    }

    pub(crate) fn resized(self, size: u64) -> Self {
        Self { unchanged: self.unchanged.min(size), end: self.end.min(size), size }
    }

    /// Returns what remains after the first `length` bytes were committed.
    pub(crate) fn committed(self, length: u64) -> Option<Self> {
        assert!((self.end..=self.size).contains(&length), "a commit contains all data of {self:?}");
        (length < self.size).then(|| Self::new(length).resized(self.size))
    }
}
