//! Tests of the encodings and size limits of operations, packets and acknowledgements.

use super::*;

/// The encoded header of packet 3, which has 5 data bytes at offset 512 and one CRC.
const HEAD: &[u8] =
    b"\0\0\0\x0d\0\x19\x09\0\x02\0\0\0\0\0\0\x11\x03\0\0\0\0\0\0\0\x18\0\x25\x05\0\0\0";

#[test]
fn a_packet_head_has_the_fixed_length_that_java_expects() {
    let head = PacketHead {
        offset: 512,
        sequence: 3,
        checksum_bytes: 4,
        data_bytes: 5,
        ..PacketHead::default()
    };
    let mut out = BytesMut::new();
    head.put(&mut out);
    assert_eq!(out, HEAD);
    assert_eq!(PacketHead::decode(&[HEAD, b"more"].concat()), Ok(Some((head, 31))));
    for length in 0..HEAD.len() {
        assert_eq!(PacketHead::decode(&HEAD[..length]), Ok(None));
    }
}

#[test]
fn packets_with_impossible_numbers_are_refused() {
    for (what, position, byte) in [
        ("a long packet", 0, 1),
        ("less payload than data", 3, 8),
        ("a long header", 4, 1),
        ("a negative offset", 14, 0x80),
        ("a negative length", 30, 0x80),
    ] {
        let mut head = HEAD.to_vec();
        head[position] = byte;
        assert!(PacketHead::decode(&head).is_err(), "{what}");
    }
    let announce = |bytes: usize| PacketHead::decode(&(bytes as u32).to_be_bytes());
    assert_eq!(announce(PACKET_BYTES_MAX), Ok(None));
    assert!(announce(PACKET_BYTES_MAX + 1).is_err());
}

#[test]
fn an_operation_is_decoded_with_its_last_byte() {
    let mut read = wire::ReadBlock { offset: 1, length: 2, ..wire::ReadBlock::default() };
    // Make the message long enough to need a two-byte length prefix.
    read.header.client = "c".repeat(200);
    let bytes = [&[0, 28, 81][..], &read.encode_length_delimited_to_vec()].concat();
    assert_eq!(decode_operation(&bytes), Ok(Some((Operation::Read(read), bytes.len()))));
    for length in 0..bytes.len() {
        assert_eq!(decode_operation(&bytes[..length]), Ok(None));
    }
    assert_eq!(decode_operation(&[0, 28, 87, 1]), Ok(Some((Operation::Unsupported(87), 3))));
}

#[test]
fn other_versions_sasl_and_long_messages_are_refused() {
    let version = ProtocolError::Version { expected: 28, found: 27 };
    assert_eq!(decode_operation(&[0, 27, 81]), Err(version));
    assert!(decode_operation(&[0xde, 0xad, 0xbe]).unwrap_err().to_string().contains("SASL"));
    assert_eq!(decode_operation(&[0, 28, 81, 0x80, 0x80, 4]), Ok(None));
    assert!(decode_operation(&[0, 28, 81, 0x81, 0x80, 4]).is_err());
    assert!(decode_message::<wire::ReadStatus>(&[0xff; 10]).is_err());
}

#[test]
fn an_acknowledgement_has_a_status_for_each_datanode_up_to_the_failed_one() {
    let mut out = BytesMut::new();
    put_ack(HEARTBEAT, 2, &mut out);
    assert_eq!(out, &b"\x0c\x08\x01\x10\0\x10\0\x18\0\x22\x02\0\0"[..]);
    out.clear();
    put_failure(1, wire::Status::ErrorChecksum, &mut out);
    assert_eq!(out, &b"\x0c\x08\x03\x10\0\x10\x02\x18\0\x22\x02\0\x02"[..]);
}
