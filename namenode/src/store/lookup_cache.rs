//! The results of recent lookups. Nearly every call reads the same few directories, often several times, and each such
//! read would otherwise search up to three trees.
//!
//! A key has one possible slot, so keys that collide only cause misses.

use std::fmt;

use bytes::Bytes;
use doldam_proto::id::JournalIndex;
use parking_lot::Mutex;

use crate::engine::tables::Table;

const SLOT_BITS: u32 = 12;
/// Longer keys and values are not cached, which limits the cache to 3 MiB.
const KEY_BYTES_MAX: usize = 78;
const VALUE_BYTES_MAX: usize = 512;

/// A key's value, if it has one, and a command from which on that has been so.
pub(super) type Found = (Option<Bytes>, JournalIndex);

struct Slot {
    table: Table,
    key_bytes: u8,
    key: [u8; KEY_BYTES_MAX],
    found: Found,
}

impl Slot {
    fn is_of(&self, table: Table, key: &[u8]) -> bool {
        self.table == table && self.key[..self.key_bytes.into()] == *key
    }
}

pub(super) struct LookupCache(Box<[Mutex<Option<Slot>>]>);

impl Default for LookupCache {
    fn default() -> Self {
        Self((0..1 << SLOT_BITS).map(|_| Mutex::default()).collect())
    }
}

impl fmt::Debug for LookupCache {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("LookupCache").finish_non_exhaustive()
    }
}

impl LookupCache {
    /// Returns the cached result for `key`, or else that of `look_up`.
    pub(super) fn get<E>(
        &self,
        table: Table,
        key: &[u8],
        look_up: impl FnOnce() -> Result<Found, E>,
    ) -> Result<Found, E> {
        let slot = &self.0[position(table, key)];
        if let Some(cached) = slot.lock().as_ref().filter(|it| it.is_of(table, key)) {
            return Ok(cached.found.clone());
        }
        let found = look_up()?;
        if key.len() <= KEY_BYTES_MAX && fits(found.0.as_ref()) {
            let mut new = Slot {
                table,
                key_bytes: key.len() as u8,
                key: [0; KEY_BYTES_MAX],
                found: found.clone(),
            };
            new.key[..key.len()].copy_from_slice(key);
            *slot.lock() = Some(new);
        }
        Ok(found)
    }

    /// Records that the command `index` has changed `key`. The exclusive borrow ensures that no lookup is in progress.
    pub(super) fn update(
        &mut self,
        table: Table,
        key: &[u8],
        value: Option<&Bytes>,
        index: JournalIndex,
    ) {
        let slot = self.0[position(table, key)].get_mut();
        match slot.as_mut().filter(|it| it.is_of(table, key)) {
            Some(cached) if fits(value) => cached.found = (value.cloned(), index),
            Some(_) => *slot = None,
            None => {}
        }
    }
}

fn fits(value: Option<&Bytes>) -> bool {
    value.is_none_or(|value| value.len() <= VALUE_BYTES_MAX)
}

/// Fibonacci hashing, eight bytes at a time.
fn position(table: Table, key: &[u8]) -> usize {
    let mix =
        |hash: u64, word: u64| (hash.rotate_left(26) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let (words, rest) = key.as_chunks();
    let rest = rest.iter().fold(table.index() as u64, |word, byte| word << 8 | u64::from(*byte));
    (words.iter().copied().map(u64::from_be_bytes).fold(mix(0, rest), mix)
        >> (u64::BITS - SLOT_BITS)) as usize
}
