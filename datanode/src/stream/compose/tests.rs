//! Tests composing blocks from source data that is local, remote or missing.

use std::fs;

use doldam_proto::block::{BlockBytes, LocatedBlock};
use doldam_proto::convert::block_stream::BlockOperation;
use doldam_proto::convert::compose::BlockPiece;
use doldam_proto::file::Durability;
use doldam_proto::limits::GROUP_BYTES;
use doldam_proto::node::NodeAddress;

use super::*;
use crate::testing::cluster::{TestNode, key, put, read_request, read_verified, request};
use crate::testing::{bytes, tree_of};

const MIB: u64 = 1 << 20;
const NEW: u64 = 99;

fn located(key: ReplicaKey, content: &[u8], replicas: Vec<NodeAddress>) -> LocatedBlock {
    LocatedBlock {
        id: key.block,
        generation: key.generation,
        index: 0,
        offset: 0,
        length: content.len() as u64,
        chaining_value: tree_of(0, content).1.chaining_value,
        replicas,
    }
}

fn composed(file_offset: u64, pieces: Vec<BlockPiece>) -> ComposeBlock {
    ComposeBlock {
        id: key(NEW).block,
        generation: key(NEW).generation,
        file_offset,
        block_bytes: BlockBytes::new(8 * MIB).unwrap(),
        sync: true,
        pieces: BlockPieces { pieces, more: false },
    }
}

/// Sends a compose request and returns its result. Each element of `later` holds the pieces of one follow-up message.
async fn ask(
    node: &TestNode,
    compose: ComposeBlock,
    later: Vec<Vec<BlockPiece>>,
) -> Result<wire::WriteDone, wire::BlockFailure> {
    let mut connection = node.connect().await;
    let sum = |pieces: &[BlockPiece]| pieces.iter().map(|piece| piece.length).sum::<u64>();
    let mut due = sum(&compose.pieces.pieces);
    connection.send_message(&request(BlockOperation::Compose(compose))).await.unwrap();
    let mut later = later.into_iter().peekable();
    loop {
        let response: wire::BlockResponse = connection.recv_message().await.unwrap();
        match response.kind.unwrap() {
            Kind::Progress(progress) => {
                if progress.received == due
                    && let Some(pieces) = later.next()
                {
                    due += sum(&pieces);
                    let next = BlockPieces { pieces, more: later.peek().is_some() };
                    connection.send_message(&wire::BlockPieces::from(next)).await.unwrap();
                }
            }
            Kind::Done(done) => return Ok(done),
            Kind::Failure(failure) => return Err(failure),
            Kind::Read(_) => panic!("a read was not asked for"),
        }
    }
}

#[tokio::test]
async fn a_local_block_is_copied_and_its_hash_is_returned() {
    let node = TestNode::start(1).await;
    let content = bytes(200_000);
    put(key(1), &content, &[&node], Durability::All).await.unwrap();
    let piece = BlockPiece::whole(located(key(1), &content, Vec::new()));
    let done = ask(&node, composed(0, vec![piece.clone()]), Vec::new()).await.unwrap();
    let (_, digest) = tree_of(0, &content);
    assert_eq!(done.chaining_value, digest.chaining_value.to_bytes());
    assert_eq!(done.root_value, digest.root_value.unwrap().to_bytes());
    assert_eq!(done.replicas, [wire::ReplicaReceipt { node_id: 1, durable: true }]);
    let mut connection = node.connect().await;
    let found = read_verified(&mut connection, key(NEW), &digest, 0, 200_000).await.unwrap();
    assert!(found == content);
    let again = ask(&node, composed(0, vec![piece]), Vec::new()).await.unwrap_err();
    assert_eq!(again.code(), Code::Exists);
}

#[tokio::test]
async fn pieces_from_here_and_elsewhere_are_joined_at_their_new_place() {
    let (here, there) = (TestNode::start(1).await, TestNode::start(2).await);
    let (one, two) = (bytes(3 * MIB as usize + 17), bytes(100_000));
    put(key(1), &one, &[&there], Durability::All).await.unwrap();
    put(key(2), &two, &[&here], Durability::All).await.unwrap();
    let one_located = located(key(1), &one, vec![there.address()]);
    let two_located = located(key(2), &two, vec![here.address()]);
    let (start, length) = (GROUP_BYTES + 5, 2 * MIB);
    let part = BlockPiece { source: one_located.clone(), start, length };
    let last = BlockPiece { source: one_located, start: 3 * MIB, length: 17 };
    let first = composed(8 * MIB, vec![part, BlockPiece::whole(two_located.clone())]);
    let first = ComposeBlock { pieces: BlockPieces { more: true, ..first.pieces }, ..first };
    let later = vec![vec![last], vec![BlockPiece { source: two_located, start: 1, length: 2 }]];
    let done = ask(&here, first, later).await.unwrap();

    let from = start as usize;
    let expected =
        [&one[from..from + length as usize], &two, &one[3 * MIB as usize..], &two[1..3]].concat();
    let (_, digest) = tree_of(8 * MIB, &expected);
    assert_eq!(done.length, expected.len() as u64);
    assert_eq!(done.chaining_value, digest.chaining_value.to_bytes());
    assert!(done.root_value.is_empty());
    here.store.replicas.verify(key(NEW), None).unwrap();
}

#[tokio::test]
async fn compose_fails_over_to_the_next_source() {
    let here = TestNode::start(1).await;
    let rotten = TestNode::start(2).await;
    let good = TestNode::start(3).await;
    let content = bytes(3 * MIB as usize);
    put(key(1), &content, &[&rotten, &good], Durability::All).await.unwrap();
    let path = rotten.files().into_iter().find(|path| path.extension().unwrap() == "data");
    let mut spoiled = content.clone();
    spoiled[2 * MIB as usize + 1] ^= 1;
    fs::write(rotten.dir.path().join(path.unwrap()), spoiled).unwrap();
    let gone = NodeAddress { address: "127.0.0.1:1".to_owned(), ..good.address() };
    let replicas = vec![gone, rotten.address(), good.address()];
    let piece = BlockPiece::whole(located(key(1), &content, replicas));
    let done = ask(&here, composed(0, vec![piece]), Vec::new()).await.unwrap();
    assert_eq!(done.chaining_value, tree_of(0, &content).1.chaining_value.to_bytes());
    here.store.replicas.verify(key(NEW), None).unwrap();
}

#[tokio::test]
async fn a_failed_compose_leaves_no_files() {
    let node = TestNode::start(1).await;
    let content = bytes(100_000);
    let piece = BlockPiece::whole(located(key(1), &content, vec![node.address()]));
    let nowhere = ask(&node, composed(0, vec![piece.clone()]), Vec::new()).await.unwrap_err();
    assert_eq!((nowhere.code(), nowhere.node_id), (Code::NotFound, 1));
    put(key(1), &content, &[&node], Durability::All).await.unwrap();
    let small = ComposeBlock {
        block_bytes: BlockBytes::new(GROUP_BYTES).unwrap(),
        ..composed(GROUP_BYTES, vec![piece])
    };
    let too_long = ask(&node, small, Vec::new()).await.unwrap_err();
    assert_eq!(too_long.code(), Code::BadRequest);
    node.until(|node| node.files().len() == 2).await;
    let mut connection = node.connect().await;
    let read = read_request(key(NEW), 0, 1);
    connection.send_message(&request(BlockOperation::Read(read))).await.unwrap();
    let response: wire::BlockResponse = connection.recv_message().await.unwrap();
    assert!(matches!(response.kind, Some(Kind::Failure(_))), "{response:?}");
}

/// Sends one request that copies each of `sources` to the block `NEW` plus its index, and returns the responses.
async fn copy_together(node: &TestNode, sources: Vec<LocatedBlock>) -> Vec<Kind> {
    let copy = |(number, source)| {
        let compose = composed(0, vec![BlockPiece::whole(source)]);
        request(BlockOperation::Compose(ComposeBlock { id: key(number).block, ..compose }))
    };
    let copies: Vec<_> = (NEW..).zip(sources).map(copy).collect();
    let (mut connection, count) = (node.connect().await, copies.len());
    connection.send_message(&wire::BlockRequest { copies, ..Default::default() }).await.unwrap();
    let mut responses = Vec::new();
    while responses.len() <= count && !matches!(responses[..], [Kind::Failure(_)]) {
        responses.extend(connection.recv_message::<wire::BlockResponse>().await.unwrap().kind);
    }
    responses
}

#[tokio::test]
async fn small_blocks_are_copied_together_and_fail_separately() {
    let (here, there) = (TestNode::start(1).await, TestNode::start(2).await);
    let contents = [bytes(1), bytes(GROUP_BYTES as usize), bytes(70_000), bytes(9), bytes(500)];
    let mut sources = Vec::new();
    for ((number, content), node) in (1..).zip(&contents).zip([&here, &there, &here, &here, &here])
    {
        put(key(number), content, &[node], Durability::All).await.unwrap();
        sources.push(located(key(number), content, vec![node.address()]));
    }
    sources[3].chaining_value = sources[0].chaining_value;
    let responses = copy_together(&here, sources.clone()).await;
    let is_done: Vec<_> = responses.iter().map(|kind| matches!(kind, Kind::Done(_))).collect();
    assert_eq!(is_done, [false, true, true, false, false, true], "{responses:?}");
    let mut connection = here.connect().await;
    for index in [0, 1, 4] {
        let (content, copy) = (&contents[index], key(NEW + index as u64));
        let (digest, length) = (tree_of(0, content).1, content.len() as u64);
        assert!(
            read_verified(&mut connection, copy, &digest, 0, length).await.unwrap() == *content
        );
    }
    for too_much in [vec![sources[0].clone(); 65], vec![sources[1].clone(); 17]] {
        let responses = copy_together(&here, too_much).await;
        assert!(matches!(&responses[..], [Kind::Failure(it)] if it.code() == Code::BadRequest));
    }
}
