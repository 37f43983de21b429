//! Bounds the memory that decoding a request needs. An empty entry of a list takes two bytes on the wire, but dozens in
//! memory, and the list's own limit is checked only after decoding.

use doldam_proto::FsError;
use doldam_proto::limits::{
    CONCAT_SOURCES_MAX, LOCATE_BLOCKS_MAX, STAT_BATCH_MAX, XATTR_VALUE_BYTES_MAX,
};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;

/// The maximum number of fields at the top level of a request. Each entry of a list counts as one.
const FIELDS_MAX: usize = 4096;
const _: () = assert!(STAT_BATCH_MAX < FIELDS_MAX);
const _: () = assert!(CONCAT_SOURCES_MAX + (LOCATE_BLOCKS_MAX as usize) < FIELDS_MAX);
/// The maximum number of strings and messages at all levels. Without the schema, bytes that look like a message count
/// as one, so the limit is above anything that a user's value can resemble.
const NESTED_MAX: usize = 1 << 18;
const _: () = assert!(4 * XATTR_VALUE_BYTES_MAX <= NESTED_MAX);
/// No request has messages at a greater depth.
const DEPTH_MAX: usize = 8;

/// Refuses an encoded `message` with too many fields. A malformed one is left to its decoder.
pub(in crate::rpc) fn check(message: &[u8]) -> Result<(), Status> {
    let why = if message.len() > 2 * FIELDS_MAX && fields(message).nth(FIELDS_MAX).is_some() {
        format!("it has more than {FIELDS_MAX} fields and list entries")
    } else if message.len() > 2 * NESTED_MAX && count(message, DEPTH_MAX, NESTED_MAX).is_none() {
        format!("it has more than {NESTED_MAX} nested fields and list entries")
    } else {
        return Ok(());
    };
    Err(FsError::InvalidArgument { field: "message".to_owned(), why }.into())
}

/// Yields the contents of each string or message, and `None` for each other field. Ends before a malformed field.
fn fields(mut message: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    std::iter::from_fn(move || match decode_key(&mut message).ok()? {
        (_, WireType::LengthDelimited) => {
            let length = decode_varint(&mut message).ok()?;
            message.split_off(..usize::try_from(length).ok()?).map(Some)
        }
        (tag, other) => {
            skip_field(other, tag, &mut message, DecodeContext::default()).ok().map(|()| None)
        }
    })
}

/// Subtracts the strings and messages in `message` from `left`. Returns `None` if there are more.
fn count(message: &[u8], depth: usize, left: usize) -> Option<usize> {
    let Some(depth) = depth.checked_sub(1) else { return Some(left) };
    fields(message)
        .flatten()
        .try_fold(left, |left, inner| count(inner, depth, left.checked_sub(1)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrapped(contents: &[u8]) -> Vec<u8> {
        let mut message = Vec::new();
        prost::encoding::bytes::encode(1, &contents.to_vec(), &mut message);
        message
    }

    #[test]
    fn long_lists_are_refused_at_every_level() {
        let list = |entries| wrapped(&[]).repeat(entries);
        assert!(check(&list(FIELDS_MAX)).is_ok());
        assert!(check(&list(FIELDS_MAX + 1)).is_err());
        assert!(check(&wrapped(&list(NESTED_MAX - 1))).is_ok());
        assert!(check(&wrapped(&wrapped(&list(NESTED_MAX - 1)))).is_err());
        assert!(check(&wrapped(&list(1000)).repeat(1000)).is_err());
        assert!(check(&wrapped(&vec![b'('; 4 << 20])).is_ok());
    }
}
