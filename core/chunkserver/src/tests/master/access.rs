//! Tests of chunkservers that require access tokens.

use bytes::Bytes;

use super::*;
use cairn_core_types::access::{Right, Secret, Token, TokenKey, derive_server_key};

const SECRET: Secret = Secret([5; 32]);
/// The lifetime of key 1. Key 2 lasts ten times as long.
const LIFE_MS: u64 = 10_000;

/// Returns a world in which all three servers have keys and require tokens.
fn world_requiring_tokens() -> World {
    let mut world = World::new();
    for node in 0..3 {
        let key = |number: u64, left_ms| TokenKey {
            number,
            secret: derive_server_key(&SECRET, number, world.nodes[node].server),
            left_ms,
        };
        let keys = vec![key(1, LIFE_MS), key(2, LIFE_MS * 10)];
        world.order(node, ToServer::Keys { keys, closed: true });
    }
    world.run();
    world
}

fn sign(world: &World, node: usize, number: u64, is_private: bool, right: &Right) -> Token {
    let server = world.nodes[node].server;
    Token::sign(&derive_server_key(&SECRET, number, server), number, server, is_private, right)
}

fn signed(world: &World, grant: Grant) -> Grant {
    let right = Right::write(&grant);
    let tokens = (0..3).map(|node| Some(sign(world, node, 1, false, &right))).collect();
    Grant { tokens, ..grant }
}

/// Reads the first bytes of chunk 5 from server 0.
fn read(world: &mut World, token: Option<Token>) -> Result<(), ChunkError> {
    let chunk = ChunkId(5);
    let version = V1;
    world
        .request_read(0, ReadMessage::Request { read: 1, chunk, version, offset: 0, length: 3, token })
        .map(drop)
}

/// Reads chunk 5 with a token signed for the given server, key number and chunk.
fn read_with(world: &mut World, node: usize, number: u64, chunk: u64) -> Result<(), ChunkError> {
    let token = sign(world, node, number, false, &Right::read(ChunkId(chunk), V1));
    read(world, Some(token))
}

fn world_with_data() -> World {
    let mut world = world_requiring_tokens();
    let grant = signed(&world, world.grant(5, Durability::Sync));
    world.open(&grant);
    world.append(5, 1, 0, b"bytes");
    assert_eq!(world.committed(), 5, "the tokens went down the pipeline");
    world
}

fn assert_rejected(result: Result<(), ChunkError>, reason: &str) {
    assert!(matches!(&result, Err(ChunkError::Busy(text)) if text.contains(reason)), "{result:?}");
}

#[test]
fn a_chunk_is_read_only_with_its_own_token() {
    let mut world = world_with_data();
    assert_eq!(read_with(&mut world, 0, 1, 5), Ok(()));
    assert_rejected(read(&mut world, None), "no token");
    assert_rejected(read_with(&mut world, 0, 1, 6), "something else");
    assert_rejected(read_with(&mut world, 1, 1, 5), "another chunkserver");
    assert_rejected(read_with(&mut world, 0, 3, 5), "expired");
    world.pass(LIFE_MS);
    assert_rejected(read_with(&mut world, 0, 1, 5), "expired");
    assert_eq!(read_with(&mut world, 0, 2, 5), Ok(()));
    world.pass(LIFE_MS * 9);
    let result = read_with(&mut world, 0, 2, 5);
    assert!(matches!(result, Err(ChunkError::NotReady(_))), "{result:?}");
}

#[test]
fn a_chunk_is_opened_only_as_granted() {
    let mut world = world_requiring_tokens();
    let grant = world.open_chunk(5, Durability::Sync);
    assert!(matches!(world.failure(), Some(ChunkError::Busy(_))));
    let changed = Grant { quorum: 1, ..signed(&world, grant.clone()) };
    world.open(&changed);
    assert!(matches!(world.failure(), Some(ChunkError::Busy(_))));
    assert_eq!(world.state(0, 5), None);
    let join = |grant| AppendMessage::Join { grant, writer: WriterId(7) };
    world.send_as_client(0, join(signed(&world, grant.clone())));
    assert_eq!(world.state(0, 5), Some(ReplicaState::Open));
    world.to_client.clear();
    world.send_as_client(0, join(grant));
    assert!(matches!(world.failure(), Some(ChunkError::Busy(_))), "every writer that joins needs a token");
}

#[test]
fn private_token_is_rejected_on_an_unauthenticated_connection() {
    let mut world = world_with_data();
    let right = Right::read(ChunkId(5), V1);
    let token = Some(sign(&world, 0, 1, true, &right));
    assert_rejected(read(&mut world, token), "in the clear");
    world.authenticate_client(0);
    assert_eq!(read(&mut world, token), Ok(()));
}

#[test]
fn first_rejections_are_reported_individually_and_the_rest_are_counted() {
    let mut world = world_with_data();
    for _ in 0..9 {
        assert_rejected(read(&mut world, None), "no token");
    }
    let reported = |world: &World| -> Vec<u64> {
        let others = |(_, message): &(usize, FromServer)| match message {
            FromServer::TurnedAway { chunk: ChunkId(5), others, .. } => Some(*others),
            _ => None,
        };
        world.to_master.iter().filter_map(others).collect()
    };
    assert_eq!(reported(&world), [0; 5]);
    world.pass(61_000);
    assert_eq!(reported(&world), [0, 0, 0, 0, 0, 3]);
}

#[test]
fn batches_are_accepted_only_from_writers_that_joined() {
    let mut world = world_requiring_tokens();
    let grant = signed(&world, world.grant(5, Durability::Sync));
    world.queue_from_client(0, AppendMessage::Join { grant, writer: WriterId(7) });
    let batch = |writer| AppendMessage::Batch {
        chunk: ChunkId(5),
        version: V1,
        writer: WriterId(writer),
        number: 1,
        length: 5,
        expected: None,
        payload: Payload::new(0, Bytes::from_static(b"bytes")),
    };
    world.send_as_client(0, batch(8));
    assert!(matches!(world.failure(), Some(ChunkError::Fenced { .. })));
    world.send_as_client(0, batch(7));
    let is_placed = |message: &Message| matches!(message, Message::Append(AppendMessage::Placed { .. }));
    assert!(world.to_client.iter().any(is_placed));
}

#[test]
fn blank_server_adopts_its_certificate_id_and_a_mismatch_halts() {
    let mut world = World::new();
    world.certified = Some(ServerId(9));
    world.restart(0, false);
    let halted = world.nodes[0].halted.take().expect("the volumes belong to another server");
    assert!(halted.contains("certificate is for"), "{halted}");
    world.nodes[0].disk = MemoryDisk::new();
    world.restart(0, false);
    assert_eq!((world.nodes[0].halted.take(), world.nodes[0].server), (None, ServerId(9)));
}

#[test]
fn empty_read_at_the_end_of_a_token_range_is_rejected() {
    let mut world = world_with_data();
    let token = Some(sign(&world, 0, 1, false, &Right::read_within(ChunkId(5), V1, 0..2)));
    let next = ReadMessage::Next { read: 1, chunk: ChunkId(5), version: V1, offset: 2, length: 0, token };
    let error = world.request_read(0, next).expect_err("a rejection");
    assert!(format!("{error}").contains("token"), "{error}");
}

proptest::proptest! {
    #[test]
    fn no_byte_outside_a_token_range_is_served(first in 0_u32..5, end in 0_u32..6, offset in 0_u32..6, length in 1_u32..6, key in 1_u64..4) {
        let mut world = world_with_data();
        let token = Some(sign(&world, 0, key, false, &Right::read_within(ChunkId(5), V1, first..end)));
        let result = world.request_read(0, ReadMessage::Request { read: 1, chunk: ChunkId(5), version: V1, offset: offset.into(), length, token });
        let is_allowed = first <= offset && offset + length <= end && key < 3;
        let bytes = b"bytes".get(offset as usize..(offset + length) as usize).filter(|_| is_allowed);
        let served = result.ok().map(|payload| (payload.bytes.to_vec(), payload.crcs));
        proptest::prop_assert_eq!(served, bytes.map(|bytes| (bytes.to_vec(), vec![crc32fast::hash(bytes)])));
    }
}

#[test]
fn range_token_expires_with_its_key_even_after_use() {
    let mut world = world_with_data();
    let right = Right::read_within(ChunkId(5), V1, 0..3);
    let [old, new] = [1, 2].map(|key| Some(sign(&world, 0, key, false, &right)));
    assert_eq!(read(&mut world, old), Ok(()));
    world.pass(LIFE_MS);
    assert_rejected(read(&mut world, old), "expired");
    assert_eq!(read(&mut world, new), Ok(()));
}
