//! For tests: records everything that a thread encrypts, and panics if a part of a keystream is used twice.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

/// The used ranges of each key and nonce.
type Used = BTreeMap<([u8; 32], u64), Vec<Range<u64>>>;

thread_local! {
    static USED: RefCell<Option<Used>> = const { RefCell::new(None) };
}

/// Records what this thread encrypts, until it is dropped.
#[derive(Debug)]
pub struct Ledger(());

impl Ledger {
    /// Starts with no record.
    pub fn start() -> Self {
        USED.set(Some(Used::new()));
        Self(())
    }

    /// Returns the number of bytes that were encrypted.
    pub fn bytes(&self) -> u64 {
        USED.with_borrow(|used| {
            used.iter().flat_map(Used::values).flatten().map(|range| range.end - range.start).sum()
        })
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        USED.set(None);
    }
}

pub(super) fn record(key: [u8; 32], nonce: u64, new: Range<u64>) {
    USED.with_borrow_mut(|used| {
        let Some(used) = used else { return };
        let ranges = used.entry((key, nonce)).or_default();
        let twice = ranges.iter().find(|old| old.start.max(new.start) < old.end.min(new.end));
        assert!(twice.is_none(), "a keystream is used twice: for {twice:?} and {new:?}");
        match ranges.last_mut() {
            Some(last) if last.end == new.start => last.end = new.end,
            _ => ranges.push(new),
        }
    });
}
