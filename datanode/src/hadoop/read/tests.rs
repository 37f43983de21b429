//! Tests of the ranges, verification and packets of a read.

use bytes::Buf;

use super::*;

#[test]
fn a_read_covers_whole_chunks_up_to_the_end_of_the_block() {
    assert_eq!(Checksums::PerChunk.chunk_range(512, 512, 2000), Ok(512..1024));
    assert_eq!(Checksums::PerChunk.chunk_range(511, 2, 2000), Ok(0..1024));
    assert_eq!(Checksums::PerChunk.chunk_range(1999, 1, 2000), Ok(1536..2000));
    assert_eq!(Checksums::PerChunk.chunk_range(700, 0, 2000), Ok(512..512));
}

#[test]
fn a_read_beyond_the_end_of_the_block_is_refused() {
    for (offset, length) in [(0, 2001), (2000, 1), (2001, 0), (1, u64::MAX), (u64::MAX, 1)] {
        assert!(
            Checksums::PerChunk.chunk_range(offset, length, 2000).is_err(),
            "{length} bytes at {offset}"
        );
    }
}

#[test]
fn a_group_is_valid_only_with_its_own_bytes_at_its_own_file_offset() {
    let data = vec![7; GROUP_BYTES as usize + 10];
    let (full, short) = data.split_at(GROUP_BYTES as usize);
    let hashes = vec![
        group_chaining_value(5 * GROUP_BYTES, full),
        group_chaining_value(6 * GROUP_BYTES, short),
    ];
    let verify = |file_offset, bytes: &[u8]| {
        let hashes = Some(hashes.clone().into_iter());
        let mut verifier =
            Verifier { file_offset, offset: GROUP_BYTES, hashes, mismatch: Code::StaleGeneration };
        verifier.verify(bytes).map_err(|failure| failure.code)
    };
    assert_eq!(verify(4 * GROUP_BYTES, &data), Ok(GROUP_BYTES..2 * GROUP_BYTES + 10));
    assert_eq!(verify(0, &data), Err(Code::StaleGeneration));
    assert_eq!(verify(4 * GROUP_BYTES, &data[1..]), Err(Code::StaleGeneration));
    assert_eq!(verify(4 * GROUP_BYTES, &[full, &[8; 10]].concat()), Err(Code::StaleGeneration));
}

#[test]
fn a_read_sends_one_response_then_numbered_packets_and_an_empty_last_one() {
    let crc_of_digits: &[u8] = &[0xe3, 0x06, 0x92, 0x83];
    for (kind, crc) in [(ChecksumType::Crc32c, crc_of_digits), (ChecksumType::None, &[][..])] {
        let mut reading = Reading {
            block: Expected {
                key: ReplicaKey::new(1, 1),
                length: 521,
                value: ChainingValue([0; 32]),
            },
            relay: Relay::default(),
            range: 512..521,
            checksums: if crc.is_empty() { Checksums::Off } else { Checksums::PerChunk },
            sequence: 0,
            has_ended: false,
        };
        let mut output = Socket::new(Box::new(tokio::io::duplex(1).0), Duration::ZERO).output;
        reading.put_head(b"123456789", &mut output);
        reading.put_head(&[], &mut output);

        let mut sent = &output.bytes[..];
        let (response, used) =
            transfer::decode_message::<OperationResponse>(sent).unwrap().unwrap();
        let checksum = wire::Checksum { kind: kind.into(), chunk_bytes: 512 };
        assert_eq!(response.read, Some(operation_response::ReadStart { checksum, offset: 512 }));
        sent.advance(used);
        let (head, used) = PacketHead::decode(sent).unwrap().unwrap();
        let empty = PacketHead::default();
        assert_eq!(
            head,
            PacketHead { offset: 512, checksum_bytes: crc.len(), data_bytes: 9, ..empty }
        );
        // The caller sends the data, so the next packet follows the checksums here.
        let rest = sent[used..].strip_prefix(crc).unwrap();
        let last = PacketHead { offset: 521, sequence: 1, last: true, ..empty };
        assert_eq!(PacketHead::decode(rest), Ok(Some((last, rest.len()))));
    }
}

#[test]
fn only_a_long_read_of_a_verifying_java_client_gets_one_crc_per_group() {
    const JAVA: &str = "DFSClient_NONMAPREDUCE_-1234_1";
    let choice = |client: &str, length, with_checksums| {
        let header = wire::ClientHeader { client: client.to_owned(), ..Default::default() };
        Checksums::of(&wire::ReadBlock { header, offset: 0, length, with_checksums })
    };
    for client in [JAVA, "DFSClient_attempt_17_0001_m_000002_0_99_1"] {
        assert_eq!(choice(client, LONG_READ_BYTES, Some(true)), Checksums::PerGroup);
    }
    for client in ["", "go-hdfs-a", "DFSClient_12_34_56", "DFSClient_NONMAPREDUCE_12"] {
        assert_eq!(choice(client, LONG_READ_BYTES, Some(true)), Checksums::PerChunk, "{client}");
    }
    assert_eq!(choice(JAVA, LONG_READ_BYTES - 1, Some(true)), Checksums::PerChunk);
    assert_eq!(choice(JAVA, LONG_READ_BYTES, None), Checksums::PerChunk);
    assert_eq!(choice(JAVA, LONG_READ_BYTES, Some(false)), Checksums::Off);
}
