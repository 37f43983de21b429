//! The uncommitted changes of a file, and the route that each write takes.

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
    /// To the local copy.
    Stage,
}

impl Draft {
    /// Returns the draft of an unchanged file.
    pub(crate) fn new(size: u64) -> Self {
        Self { unchanged: size, end: size, size }
    }

    /// Chooses the route for the bytes `start..end`. A random write has none if the data exceeds the staging `limit`.
    pub(crate) fn route(self, start: u64, end: u64, is_staged: bool, limit: u64) -> Option<Route> {
        let is_sequential = start >= self.end;
        if self.end.max(end) <= limit && (is_staged || !is_sequential) {
            Some(Route::Stage)
        } else {
            is_sequential.then_some(Route::Stream)
        }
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
