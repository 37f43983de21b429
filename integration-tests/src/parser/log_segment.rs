//! Fuzzes the parser of the log segments in which a datanode stores small blocks.

use doldam_datanode::inspect;
use doldam_proto::digest::BlockTree;

const SECTOR_BYTES: usize = 512;
/// The number of bytes in a record before its hash (`CHECKED_BYTES`) and before its body (`HEADER_BYTES`).
const CHECKED_BYTES: usize = 24;
const HEADER_BYTES: usize = 56;
/// The sidecar size of a block that has a single checksum chunk.
const SIDECAR_BYTES: usize = 160;
/// The value of the first input byte that makes the harness fix the checksums. Otherwise random mutations would never
/// pass them.
const FIX_CHECKSUMS: u8 = 1;

/// Parses a log segment. The records found must fit in the segment, and appending a sector of zeros must not change
/// them.
pub fn log_segment(bytes: &[u8]) {
    let Some((fixes, bytes)) = bytes.split_first() else { return };
    let mut segment = bytes.to_vec();
    if *fixes == FIX_CHECKSUMS {
        fix_segment_checksums(&mut segment);
    }
    let found = inspect::log_segment(&segment);
    let longest = found.iter().map(|logged| logged.data.len()).max().unwrap_or(1);
    assert!((1..=65_536).contains(&longest));
    let needed: usize = found.iter().map(|it| HEADER_BYTES + SIDECAR_BYTES + it.data.len()).sum();
    assert!(SECTOR_BYTES + needed <= segment.len() || found.is_empty());
    // Pad the input to whole sectors first, like a real file. Otherwise the zeros appended below could complete a
    // truncated last record. That record would become valid and, if it has a newer epoch, hide the other records.
    segment.resize(segment.len().next_multiple_of(SECTOR_BYTES), 0);
    let found = inspect::log_segment(&segment);
    segment.resize(segment.len() + SECTOR_BYTES, 0);
    assert_eq!(inspect::log_segment(&segment), found, "zeros behind change nothing");
}

/// Fixes the checksums of the segment header and of every record.
fn fix_segment_checksums(segment: &mut [u8]) {
    if segment.len() < SECTOR_BYTES {
        return;
    }
    let hash = blake3::hash(&segment[..16]);
    segment[16..32].copy_from_slice(&hash.as_bytes()[..16]);
    for begin in (SECTOR_BYTES..segment.len()).step_by(SECTOR_BYTES) {
        let record = &mut segment[begin..];
        if record.len() < SECTOR_BYTES || record[..4] != *b"DLDR" {
            continue;
        }
        let mut length = [0; 4];
        length.copy_from_slice(&record[4..8]);
        let body = SIDECAR_BYTES.saturating_add(u32::from_le_bytes(length) as usize);
        // Skip the first byte of every sector after the first, which is not part of the record.
        let content = record.iter().enumerate().filter(|(at, _)| *at == 0 || at % SECTOR_BYTES > 0);
        let content: Vec<u8> = content.map(|(_, byte)| *byte).take(HEADER_BYTES + body).collect();
        let mut hasher = blake3::Hasher::new();
        hasher.update(&content[..CHECKED_BYTES]).update(&content[HEADER_BYTES..]);
        record[CHECKED_BYTES..HEADER_BYTES].copy_from_slice(hasher.finalize().as_bytes());
    }
}

pub(super) fn log_segment_seeds() -> Vec<Vec<u8>> {
    let seed = |lengths: &[usize]| {
        let mut segment = [&b"DLDL\x01\0\0\0"[..], &5_u64.to_le_bytes()].concat();
        segment.resize(SECTOR_BYTES, 0);
        for (number, length) in (1..).zip(lengths) {
            record(&mut segment, number, *length);
        }
        [&[FIX_CHECKSUMS][..], &segment].concat()
    };
    vec![seed(&[]), seed(&[1]), seed(&[296, 297]), seed(&[5000, 1, 807]), seed(&[65_536])]
}

fn record(segment: &mut Vec<u8>, number: u64, length: usize) {
    let data = vec![7; length];
    let mut tree = BlockTree::new(0);
    tree.push_group(&data);
    let Some(digest) = tree.digest() else { return };
    let mut sidecar = b"DLDS\x01\0\0\0".to_vec();
    for field in [number, 1, length as u64, 0] {
        sidecar.extend(u64::to_le_bytes(field));
    }
    let nodes: Vec<u8> = tree.nodes().into_iter().flat_map(|node| node.0).collect();
    sidecar.extend(digest.chaining_value.0);
    sidecar.extend(blake3::hash(&nodes).as_bytes());
    let hash = blake3::hash(&sidecar);
    sidecar.extend(&hash.as_bytes()[..24]);
    let header = [&b"DLDR"[..], &(length as u32).to_le_bytes(), &5_u64.to_le_bytes()];
    let header = [header.concat(), number.to_le_bytes().to_vec(), vec![0; 32]].concat();
    let content = [header, sidecar, nodes, data].concat();
    let (first, rest) = content.split_at(content.len().min(SECTOR_BYTES));
    segment.extend(first);
    for part in rest.chunks(SECTOR_BYTES - 1) {
        segment.push(b'+');
        segment.extend(part);
    }
    segment.resize(segment.len().next_multiple_of(SECTOR_BYTES), 0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_are_valid_segments_once_their_checksums_are_fixed() {
        let found = log_segment_seeds().into_iter().map(|seed| {
            let mut segment = seed[1..].to_vec();
            fix_segment_checksums(&mut segment);
            inspect::log_segment(&segment).iter().map(|it| it.data.len()).collect::<Vec<_>>()
        });
        let expected = [vec![], vec![1], vec![296, 297], vec![5000, 1, 807], vec![65_536]];
        assert!(found.eq(expected));
    }
}
