//! Finds where two files differ, from their hashes alone.

use std::ops::Range;

use doldam_proto::block::LocatedBlock;
use doldam_proto::digest::ChainingValue;
use doldam_proto::limits::GROUP_BYTES;

use super::open_file::OpenFile;
use super::reader::FileReader;
use crate::block_stream::receive::receive_values;
use crate::error::ClientError;

/// The most ranges that are returned.
const RANGES_MAX: usize = 1 << 16;

impl FileReader {
    /// For `doldam mirror`: returns ranges outside of which this file equals `other`, which may be in another cluster.
    /// Returns `None` if their lengths or block sizes differ, or more than half of their bytes.
    #[doc(hidden)]
    pub async fn differences(&self, other: &Self) -> Result<Option<Vec<Range<u64>>>, ClientError> {
        let (one, other) = (self.file(), other.file());
        let shape = |file: &OpenFile| (file.status.length, file.status.block_bytes);
        if shape(&one) != shape(&other) {
            return Ok(None);
        }
        let (mut ranges, mut total) = (Vec::<Range<u64>>::new(), 0);
        for index in 0..one.block_count() {
            let (left, right) = futures::try_join!(one.block(index), other.block(index))?;
            if left.chaining_value == right.chaining_value {
                continue;
            }
            let (ours, theirs) = futures::join!(groups(&one, &left), groups(&other, &right));
            let end = left.offset + one.block_length(index);
            for (group, start) in (left.offset..end).step_by(GROUP_BYTES as usize).enumerate() {
                if ours.get(group).is_some_and(|hash| theirs.get(group) == Some(hash)) {
                    continue;
                }
                let end = end.min(start + GROUP_BYTES);
                total += end - start;
                match ranges.last_mut().filter(|last| last.end == start) {
                    Some(last) => last.end = end,
                    None => ranges.push(start..end),
                }
            }
            if total > one.status.length / 2 || ranges.len() > RANGES_MAX {
                return Ok(None);
            }
        }
        Ok(Some(ranges))
    }
}

/// Returns the hashes of a block's groups, or none if no replica has them.
async fn groups(file: &OpenFile, block: &LocatedBlock) -> Vec<ChainingValue> {
    for node in file.ordered(block) {
        let (streams, trace) = (&file.inner.streams, file.trace.as_str());
        if let Ok(values) = receive_values(streams, &node, block, 0..block.length, trace).await {
            return values;
        }
    }
    Vec::new()
}
