//! Bounds the memory that decoding a request needs. An empty entry of a list takes two bytes on the wire, but dozens in
//! memory, and the list's own limit is checked only after decoding.

use doldam_proto::FsError;
use doldam_proto::limits::{CONCAT_SOURCES_MAX, LOCATE_BLOCKS_MAX, STAT_BATCH_MAX};
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tonic::Status;

/// The maximum number of fields at the top level of a request. Each entry of a list counts as one.
const FIELDS_MAX: usize = 4096;
const _: () = assert!(STAT_BATCH_MAX < FIELDS_MAX);
const _: () = assert!(CONCAT_SOURCES_MAX + (LOCATE_BLOCKS_MAX as usize) < FIELDS_MAX);

/// Refuses an encoded `message` with too many fields. A malformed one is left to its decoder.
pub(super) fn check(mut message: &[u8]) -> Result<(), Status> {
    if message.len() <= 2 * FIELDS_MAX {
        return Ok(());
    }
    for _ in 0..=FIELDS_MAX {
        let skipped = decode_key(&mut message).and_then(|(tag, wire_type)| {
            skip_field(wire_type, tag, &mut message, DecodeContext::default())
        });
        if skipped.is_err() {
            return Ok(());
        }
    }
    let why = format!("it has more than {FIELDS_MAX} fields and list entries");
    Err(FsError::InvalidArgument { field: "message".to_owned(), why }.into())
}
