//! Tests the validation of stripes and the order of their sources.

use super::*;

const MIB: u64 = 1 << 20;

pub(crate) fn replica(node_id: u32, state: wire::NodeState) -> wire::NodeAddress {
    wire::NodeAddress {
        node_id,
        address: format!("datanode{node_id}:9866"),
        rack: "/r1".to_owned(),
        state: state.into(),
        ..wire::NodeAddress::default()
    }
}

/// Describes a stripe whose member at position `n` has one live replica, on datanode `n + 1`.
pub(crate) fn located(
    data_blocks: u32,
    parity_blocks: u32,
    block_bytes: u64,
) -> wire::LocatedStripe {
    // A parity block ends with a 32-byte hash for each 64 KiB of each data block.
    let parity_bytes = block_bytes + u64::from(data_blocks) * (block_bytes >> 16) * 32;
    let member = |position: u32| wire::LocatedBlock {
        block_id: u64::from(position) + 1,
        offset: if position < data_blocks { u64::from(position) * block_bytes } else { 0 },
        length: if position < data_blocks { block_bytes } else { parity_bytes },
        chaining_value: vec![0_u8; 32].into(),
        replicas: vec![replica(position + 1, wire::NodeState::Live)],
        token: format!("token {position}").into(),
        ..wire::LocatedBlock::default()
    };
    let members = (0..data_blocks + parity_blocks).map(member).collect();
    wire::LocatedStripe { data_blocks, members, ..wire::LocatedStripe::default() }
}

pub(crate) fn validated(located: wire::LocatedStripe) -> Stripe {
    Stripe::new(located, &TraceId::default()).unwrap()
}

fn is_valid(located: wire::LocatedStripe) -> bool {
    Stripe::new(located, &TraceId::default()).is_ok()
}

#[test]
fn full_and_short_stripes_of_every_scheme_are_accepted() {
    for (data, parity) in [(6, 3), (5, 3), (4, 3), (3, 3), (4, 2), (3, 2), (2, 2)] {
        let stripe = validated(located(data, parity, MIB));
        assert_eq!(stripe.parity(), data as usize..(data + parity) as usize);
        assert_eq!(stripe.layout.member_bytes, MIB);
    }
}

#[test]
fn numbers_of_blocks_outside_the_schemes_are_refused() {
    for (data, parity) in [(0, 0), (0, 2), (6, 0), (6, 1), (1, 1), (7, 3), (6, 4), (2, 3)] {
        assert!(!is_valid(located(data, parity, MIB)), "{data} + {parity}");
    }
    assert!(!is_valid(wire::LocatedStripe { data_blocks: u32::MAX, ..located(3, 2, MIB) }));
}

#[test]
fn the_block_size_is_a_power_of_two_from_64_kib_to_512_mib() {
    for bytes in [64 << 10, 512 * MIB] {
        assert!(is_valid(located(6, 3, bytes)), "{bytes}");
    }
    for bytes in [0, 32 << 10, 3 * MIB, 1024 * MIB] {
        assert!(!is_valid(located(6, 3, bytes)), "{bytes}");
    }
}

#[test]
fn one_member_with_a_wrong_length_offset_or_hash_invalidates_the_stripe() {
    let is_valid_after = |position: usize, change: fn(&mut wire::LocatedBlock)| {
        let mut stripe = located(3, 2, MIB);
        change(&mut stripe.members[position]);
        is_valid(stripe)
    };
    for position in 0..5 {
        assert!(!is_valid_after(position, |it| it.length -= 1), "{position}");
        assert!(!is_valid_after(position, |it| it.length += 1), "{position}");
        assert!(!is_valid_after(position, |it| it.offset += 64 << 10), "{position}");
        assert!(!is_valid_after(position, |it| it.chaining_value.truncate(31)), "{position}");
        assert!(!is_valid_after(position, |it| it.offset += 8 * MIB), "{position}");
    }
}

#[test]
fn preferred_members_are_read_first_and_second_replicas_last() {
    let mut stripe = located(2, 2, MIB);
    stripe.preferred = vec![3, 99, 1];
    stripe.members[3].replicas.push(replica(9, wire::NodeState::Live));
    let stripe = validated(stripe);
    assert_eq!(stripe.sources, [(3, 0), (1, 0), (0, 0), (2, 0), (3, 1)]);
    assert_eq!(stripe.replica((3, 1)).id.0, 9);
}

#[test]
fn live_replicas_are_read_before_stale_and_dead_ones_even_if_those_are_preferred() {
    let mut stripe = located(2, 2, MIB);
    stripe.preferred = vec![0, 1];
    stripe.members[0].replicas = vec![replica(1, wire::NodeState::Dead)];
    stripe.members[1].replicas = vec![replica(2, wire::NodeState::Suspect)];
    stripe.members[2].replicas.push(replica(9, wire::NodeState::Live));
    stripe.members[3].replicas.clear();
    assert_eq!(validated(stripe).sources, [(2, 0), (2, 1), (1, 0), (0, 0)]);
}

#[test]
fn each_member_is_read_with_its_own_token() {
    let stripe = validated(located(2, 2, MIB));
    let tokens: Vec<&[u8]> = stripe.relays.iter().map(|relay| &relay.token[..]).collect();
    assert_eq!(tokens, ["token 0", "token 1", "token 2", "token 3"].map(str::as_bytes));
}

#[test]
fn a_split_block_must_lie_within_the_pieces() {
    let with_block = |offset, length| {
        let mut stripe = located(2, 2, MIB);
        stripe.members[1].length -= 7;
        stripe.members[2..].iter_mut().for_each(|parity| parity.length += 1024);
        stripe.layout = Layout::of_pieces(0, 2 * MIB - 7, Scheme::Rs22).to_wire();
        stripe.scheme = Scheme::Rs22.to_wire();
        let block = wire::LocatedBlock { block_id: 9, offset, length, ..stripe.members[0].clone() };
        wire::LocatedStripe { split_blocks: vec![block], ..stripe }
    };
    let whole = validated(with_block(0, 2 * MIB - 7));
    assert_eq!((whole.position(BlockId(9)), whole.position(BlockId(3))), (Some(4), None));
    assert_eq!(Manifest::decode(&whole.manifest().unwrap()).unwrap().layout, whole.layout);
    assert!(validated(with_block(MIB, MIB - 7)).manifest().is_err(), "the first block is unknown");
    for (offset, length) in [(0, 2 * MIB), (0, MIB + 1), (1, 2 * MIB - 8)] {
        assert!(!is_valid(with_block(offset, length)), "{length} bytes at {offset}");
    }
}
