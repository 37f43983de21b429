//! Tests the checksums against published check values and the values that HDFS 2.7.3 reports.

use data_encoding::HEXLOWER;

use super::*;

fn checksum(kind: ChecksumType, chunk_bytes: u32) -> PacketChecksum {
    wire::Checksum { kind: kind.into(), chunk_bytes }.try_into().unwrap()
}

fn sample(length: usize) -> Vec<u8> {
    (0..251).cycle().take(length).collect()
}

#[test]
fn each_type_accepts_only_its_own_check_value() {
    let (crc32, crc32c) = (0xcbf4_3926_u32.to_be_bytes(), 0xe306_9283_u32.to_be_bytes());
    let accepted = |kind| {
        [&[][..], &crc32, &crc32c].map(|crcs| checksum(kind, 512).matches(crcs, b"123456789"))
    };
    assert_eq!(accepted(ChecksumType::None), [true, false, false]);
    assert_eq!(accepted(ChecksumType::Crc32), [false, true, false]);
    assert_eq!(accepted(ChecksumType::Crc32c), [false, false, true]);
}

#[test]
fn every_chunk_needs_exactly_one_correct_crc() {
    let (data, mut crcs) = (sample(1300), BytesMut::new());
    put_crcs(&data, &mut crcs);
    assert_eq!(HEXLOWER.encode(&crcs), "309c86813388a598da0dcdd9");
    let crc32c = checksum(ChecksumType::Crc32c, 512);
    assert!(crc32c.matches(&crcs, &data) && crc32c.matches(&[], &[]));
    assert!(!crc32c.matches(&crcs[..8], &data) && !crc32c.matches(&crcs[..11], &data));
    assert!(!crc32c.matches(&crcs, &data[..1024]));
    assert!(!checksum(ChecksumType::Crc32c, 500).matches(&crcs, &data));
    for position in [0, 512, 1299] {
        let mut flipped = data.clone();
        flipped[position] ^= 1;
        assert!(!crc32c.matches(&crcs, &flipped), "{position}");
    }
}

#[test]
fn unknown_types_and_empty_chunks_are_refused() {
    for (kind, chunk_bytes) in [(3, 512), (-1, 512), (2, 0)] {
        assert!(PacketChecksum::try_from(wire::Checksum { kind, chunk_bytes }).is_err());
    }
}

#[test]
fn block_checksums_do_not_depend_on_how_the_bytes_arrive() {
    for (length, md5, composite) in [
        (1024, "529e60e905390061f06c1400b04ed9c0", "2af62c0c"),
        (1300, "09e5d56eaf4ce9f49b8f74d6b4a21ee0", "32be59a7"),
    ] {
        for piece in [1, 7, 511, 512, 513, 2000] {
            let finish = |mut checksum: BlockChecksum| {
                sample(length).chunks(piece).for_each(|bytes| checksum.update(bytes));
                HEXLOWER.encode(&checksum.finish())
            };
            assert_eq!(finish(BlockChecksum::md5_of_crcs()), md5, "{length} by {piece}");
            assert_eq!(finish(BlockChecksum::composite()), composite, "{length} by {piece}");
        }
    }
}
