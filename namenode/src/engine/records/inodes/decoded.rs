//! The inode records that this thread has recently decoded. A call reads the same few directories several
//! times, and decoding them would take a fifth of its instructions.
//!
//! A record is found by its encoded value. So it is never outdated, and no result depends on what is remembered.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::id::InodeId;
use doldam_proto::wire::InodeRecord;

const SLOTS: usize = 256;
/// Longer values are not remembered, which limits a thread to about 1 MiB.
const VALUE_BYTES_MAX: usize = 256;

/// The two newest records, because a command reads an inode both before and after its change.
type Slot = [Option<(Bytes, Arc<InodeRecord>)>; 2];

thread_local! {
    static RECENT: RefCell<Vec<Slot>> = RefCell::new(vec![Slot::default(); SLOTS]);
}

/// Returns the decoded `value` of the inode `id`, if it is remembered.
pub(super) fn find(id: InodeId, value: &[u8]) -> Option<Arc<InodeRecord>> {
    RECENT.with_borrow(|slots| {
        let mut known = slots[id.0 as usize % SLOTS].iter().flatten();
        known.find(|(encoded, _)| encoded == value).map(|(_, record)| Arc::clone(record))
    })
}

/// Remembers that `value` encodes `record`.
pub(super) fn remember(id: InodeId, value: &Bytes, record: &Arc<InodeRecord>) {
    if value.len() <= VALUE_BYTES_MAX {
        let newest = (value.clone(), Arc::clone(record));
        RECENT.with_borrow_mut(|slots| {
            let [first, second] = &mut slots[id.0 as usize % SLOTS];
            *second = first.replace(newest);
        });
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn only_the_two_newest_short_values_of_a_slot_are_found() {
        let versions = [1, 2, 3, VALUE_BYTES_MAX].map(|length| {
            let record = InodeRecord { name: "x".repeat(length), ..InodeRecord::default() };
            let value = Bytes::from(record.encode_to_vec());
            remember(InodeId(7), &value, &Arc::new(record));
            value
        });
        let found = versions.map(|value| find(InodeId(7), &value).map(|record| record.name.len()));
        assert_eq!(found, [None, Some(2), Some(3), None]);
    }
}
