//! Tests that datanode descriptions and block tokens survive a round trip through Hadoop's messages.

use super::*;

#[test]
fn a_token_is_valid_only_for_its_block_and_with_its_kind() {
    let identifier = BlockToken { block_id: 7, length: 5, ..BlockToken::default() };
    let check = |id, token| {
        token_of(&wire::BlockHeader { block: wire::Block { id, ..wire::Block::default() }, token })
    };
    let issued = token(&identifier);
    assert_eq!(check(7, Some(issued.clone())), Ok(identifier));
    assert!(check(8, Some(issued.clone())).is_err() && check(7, None).is_err());
    assert!(
        check(7, Some(wire::Token { kind: "HDFS_BLOCK_TOKEN".into(), ..issued.clone() })).is_err()
    );
    assert!(check(7, Some(wire::Token { identifier: "\x08".into(), ..issued })).is_err());
}

#[test]
fn a_datanode_keeps_its_id_host_and_port() {
    let node = datanode(NodeId(3), "dn3.example:8030", "/r1");
    assert_eq!((node.id.ip.as_str(), node.id.transfer_port), ("dn3.example", 8030));
    assert_eq!(node_id(&node), Ok(NodeId(3)));
    assert!(node_id(&wire::Datanode::default()).is_err());
}
