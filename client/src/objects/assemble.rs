//! Creates objects from data that is already in the cluster: copies, and the results of multipart uploads.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use doldam_proto::id::InodeId;
use doldam_proto::object::part_offset;
use doldam_proto::wire::{ObjectEnd, PartStatus, UploadStatus};
use tokio::sync::Mutex;

use super::{Call, NewObject, ObjectEnding, ObjectFile, StoredObject};
use crate::client::Client;
use crate::compose::copy::{CopyOptions, copy_blocks};
use crate::compose::{Planner, Source, make_blocks};
use crate::metadata::FirstBlock;
use crate::read::reader::FileReader;
use crate::write::create::WriteOptions;
use crate::write::driver::OpenWrite;
use crate::write::small::{Begun, Content, write_or_open};

/// The number of blocks that the datanodes build concurrently for one object.
const PARALLEL: usize = 4;

impl Client {
    /// Copies the file that `source` has opened, which must be `object.source`.
    pub fn copy_object<'a>(
        &'a self,
        source: &'a FileReader,
        object: &'a NewObject,
        end: ObjectEnd,
    ) -> Call<'a, StoredObject> {
        Box::pin(async move {
            let status = source.status();
            let options =
                WriteOptions { block_bytes: Some(status.block_bytes), ..WriteOptions::default() };
            let (mut new, file) = (ObjectFile::new(self, object, options)?, source.file());
            new.start.end = Some(Box::new(end.clone()));
            let begun =
                write_or_open(self.inner(), new.path.clone(), new.file(), Content::Copied(&file));
            let (mut write, first) = match begun.await? {
                Begun::Open(write, first) => (write, first),
                Begun::Written(report, version_id) => {
                    return Ok(StoredObject { status: report.status, version_id });
                }
            };
            let ending = Arc::clone(write.object_end.insert(ObjectEnding::of(end)));
            let options = CopyOptions { parallel: PARALLEL, ..CopyOptions::default() };
            let copied = copy_blocks(&mut write, first, file, &options).await;
            if copied.is_err() {
                write.give_up().await;
            }
            Ok(ending.stored(copied?.status))
        })
    }

    /// Atomically turns `parts` into the object, and ends the `upload`. If this fails, the upload is unchanged.
    pub fn complete_upload<'a>(
        &'a self,
        object: &'a NewObject,
        listed: (&'a UploadStatus, &'a [PartStatus]),
        mut end: ObjectEnd,
    ) -> Call<'a, StoredObject> {
        let (upload, parts) = listed;
        Box::pin(async move {
            let block_bytes = block_bytes_for(parts, upload.block_bytes);
            let options = WriteOptions {
                replication: Some(upload.replication),
                block_bytes: Some(block_bytes),

                ..WriteOptions::default()
            };
            let mut new = ObjectFile::new(self, object, options)?;
            new.start.upload_id = upload.upload_id.clone();
            let (path, first) = (new.path.clone(), FirstBlock::Later);
            let (mut write, _) =
                OpenWrite::create_with(self.inner(), path, new.file(), first).await?;
            let mut sources = VecDeque::new();
            for (part, adopted) in adoptable(parts, block_bytes) {
                let (start, length) = extent(part);
                let inode = InodeId(part.inode_id);
                let copy = |range| Source::Part { path: write.path.clone(), inode, start, range };
                let Some(adopted) = adopted else {
                    sources.push_back(copy(start..start + length));
                    continue;
                };
                end.adopted_parts.push(part.inode_id);
                if start < adopted.start {
                    sources.push_back(copy(start..adopted.start));
                }
                sources.push_back(Source::Present(adopted.end - adopted.start));
                if adopted.end < start + length {
                    sources.push_back(copy(adopted.end..start + length));
                }
            }
            let ending = Arc::clone(write.object_end.insert(ObjectEnding::of(end)));
            let planner = Arc::new(Mutex::new(Planner::of(self.inner(), sources, block_bytes)));
            let completed = async {
                let commits = make_blocks(&write, &planner, PARALLEL, None).await?.commits;
                write.complete(parts.iter().map(|part| extent(part).1).sum(), commits).await
            };
            let completed = completed.await;
            if completed.is_err() {
                write.give_up().await;
            }
            Ok(ending.stored(completed?.0))
        })
    }
}

/// Returns the offset at which a part was written, and its length.
fn extent(status: &PartStatus) -> (u64, u64) {
    status.part.as_ref().map_or((0, 0), |part| (part_offset(part, status.block_bytes), part.length))
}

/// Pairs each part with the range in which its blocks are those that an object with this block size needs.
fn adoptable(
    parts: &[PartStatus],
    block_bytes: u64,
) -> impl Iterator<Item = (&PartStatus, Option<Range<u64>>)> {
    let mut offset = 0_u64;
    parts.iter().enumerate().map(move |(index, status)| {
        let (start, length) = extent(status);
        let is_in_place = status.block_bytes == block_bytes && start == offset;
        offset += length;
        let from = start.next_multiple_of(block_bytes);
        let to = if index + 1 == parts.len() { offset } else { offset - offset % block_bytes };
        let is_divisible = status.part.as_ref().is_some_and(|it| it.skipped_bytes.is_some());
        let is_adopted = is_in_place && from < to && (is_divisible || to - from == length);
        (status, is_adopted.then_some(from..to))
    })
}

/// Chooses the first part's block size if the adopted parts then have half of the bytes, and otherwise `default`.
fn block_bytes_for(parts: &[PartStatus], default: u64) -> u64 {
    let Some(first) = parts.first().filter(|first| first.block_bytes > 0) else { return default };
    let bytes = |is_adopted: bool| -> u64 {
        let chosen =
            adoptable(parts, first.block_bytes).filter(|(_, range)| range.is_some() == is_adopted);
        chosen.map(|(part, _)| extent(part).1).sum()
    };
    if bytes(true) >= bytes(false) { first.block_bytes } else { default }
}

#[cfg(test)]
mod tests {
    use doldam_proto::wire::Part;

    use super::*;

    fn parts(all: &[(u64, u32, u64)]) -> Vec<PartStatus> {
        let part = |&(block_bytes, first_block, length)| PartStatus {
            part: Some(Part { first_block, length, ..Part::default() }),
            block_bytes,
            ..PartStatus::default()
        };
        all.iter().map(part).collect()
    }

    fn plan(parts: &[PartStatus]) -> (u64, Vec<bool>) {
        let block_bytes = block_bytes_for(parts, 128);
        (block_bytes, adoptable(parts, block_bytes).map(|(_, range)| range.is_some()).collect())
    }

    #[test]
    fn only_the_blocks_that_two_parts_share_are_copied() {
        let adopted = |extents: &[(u64, u64)]| -> Vec<Option<Range<u64>>> {
            let mut all = Vec::new();
            for &(start, length) in extents {
                let first_block = (start / 8) as u32;
                let skipped_bytes = Some(start % 8);
                let part = Some(Part { first_block, length, skipped_bytes, ..Part::default() });
                all.push(PartStatus { part, block_bytes: 8, ..PartStatus::default() });
            }
            adoptable(&all, block_bytes_for(&all, 128)).map(|(_, range)| range).collect()
        };
        assert_eq!(
            adopted(&[(0, 50), (50, 50), (100, 9)]),
            [Some(0..48), Some(56..96), Some(104..109)]
        );
        assert_eq!(adopted(&[(0, 50), (50, 6)]), [Some(0..48), None], "only a head");
        assert_eq!(adopted(&[(0, 50), (49, 49)]), [Some(0..48), None], "the last arrived first");
        assert_eq!(adopted(&[(0, 50), (50, 49), (100, 50)]), [Some(0..48), Some(56..96), None]);
    }

    #[test]
    fn only_parts_with_whole_blocks_at_their_true_offsets_are_adopted() {
        assert_eq!(plan(&parts(&[(8, 0, 16), (8, 2, 16), (8, 4, 3)])), (8, vec![true; 3]));
        assert_eq!(
            plan(&parts(&[(8, 0, 16), (128, 0, 3)])),
            (8, vec![true, false]),
            "the last arrived first"
        );
        assert_eq!(
            plan(&parts(&[(8, 0, 16), (8, 2, 5), (8, 4, 3)])),
            (8, vec![true, false, false])
        );
        assert_eq!(
            plan(&parts(&[(8, 0, 8), (8, 2, 8), (8, 3, 8)])),
            (128, vec![false; 3]),
            "a gap in the numbers"
        );
        assert_eq!(plan(&parts(&[(128, 0, 5), (128, 0, 5)])), (128, vec![false; 2]));
        assert_eq!(plan(&parts(&[(128, 0, 5)])), (128, vec![true]));
    }
}
