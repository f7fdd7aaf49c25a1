//! Degraded reads that a chunkserver decodes for a client.

use alloc::boxed::Box;

use super::*;
use crate::decode::MAX_ACTIVE;
use cairn_core_types::access::{
    Right, Secret, ShardSource, Ticket, TicketShard, Token, TokenKey, derive_server_key,
};
use cairn_core_types::erasure::{Code, GfKernel};

const SECRET: Secret = Secret([5; 32]);
const CODE: Code = Code { data: 2, parity: 2 };
const LENGTH: usize = 150_000;
/// The bytes of the lost shard that belong to the reader's file. The other data shard ends inside this range.
const FILE: Range<u32> = 70_000..140_000;

/// A 2+2 stripe in a secure cluster. Shard 0 is lost, and server `i` holds shard `i + 1`.
struct Stripe {
    world: World,
    lost: Vec<u8>,
    /// The ticket before encryption.
    ticket: Ticket,
}

impl Stripe {
    fn new() -> Stripe {
        let mut world = World::new();
        let data = [pattern(LENGTH), pattern(100_007).split_off(7)];
        let parity = |index| {
            let factors = CODE.factors(index, &[0, 1]).unwrap();
            GfKernel::PLAIN.sum(&[(factors[0], &data[0]), (factors[1], &data[1])], LENGTH)
        };
        let mut shards = Vec::from([TicketShard {
            chunk: ChunkId(4),
            version: V2,
            length: LENGTH as u64,
            sources: Vec::new(),
        }]);
        for (node, bytes) in [data[1].clone(), parity(2), parity(3)].iter().enumerate() {
            let SealedChunk { chunk, version, length, .. } = world.store(&[node], 5 + node as u64, bytes);
            let token = Some(sign(&world, node, &Right::read_within(chunk, version, FILE)));
            let sources = Vec::from([ShardSource { server: node as u16, token }]);
            shards.push(TicketShard { chunk, version, length, sources });
        }
        for node in 0..3 {
            let key = TokenKey { number: 1, secret: key_of(&world, node), left_ms: 100_000 };
            world.deliver_order(node, ToServer::Keys { keys: Vec::from([key]), closed: true });
        }
        let servers = (0..3).map(|node| (world.nodes[node].server, name(node))).collect();
        let [lost, _] = data;
        Stripe { world, lost, ticket: Ticket { code: CODE, wanted: 0, shards, servers, is_located: true } }
    }

    /// Requests to this server are never answered.
    fn hang(&mut self, node: usize) {
        self.ticket.servers[node].1 = Address::new("hung");
    }

    /// A genuine request to server 0.
    fn request(&self, offset: u32, length: u32) -> ReadMessage {
        let mut ticket = Box::new(self.ticket.clone());
        let key = ticket.encrypt(&SECRET);
        let digest = ticket.digest();
        let key = digest.wrap_key(&key, &key_of(&self.world, 0));
        let token = Some(sign(&self.world, 0, &digest.right(&key, FILE)));
        ReadMessage::Decode { read: 1, offset: offset.into(), length, token, key, ticket }
    }

    fn replies(&mut self) -> Vec<Result<usize, ChunkError>> {
        let result = |message| match message {
            Message::Read(ReadMessage::Reply { result, .. }) => {
                Some(result.map(|payload| payload.bytes.len()))
            }
            _ => None,
        };
        self.world.to_client.drain(..).filter_map(result).collect()
    }

    fn table_size(&self, name: &str) -> usize {
        self.world.nodes[0].machine.table_sizes().into_iter().find(|(table, _)| *table == name).unwrap().1
    }
}

fn key_of(world: &World, node: usize) -> Secret {
    derive_server_key(&SECRET, 1, world.nodes[node].server)
}

fn sign(world: &World, node: usize, right: &Right) -> Token {
    Token::sign(&key_of(world, node), 1, world.nodes[node].server, false, right)
}

#[test]
fn decoder_returns_exactly_the_requested_range_and_stores_nothing() {
    let mut stripe = Stripe::new();
    let files = stripe.world.nodes[0].disk.find("");
    for (offset, length) in [(70_000, 70_000), (99_999, 2), (100_000, 1), (139_999, 1), (80_000, 0)] {
        let payload = stripe.world.request_read(0, stripe.request(offset, length)).unwrap();
        assert_eq!(payload.offset, u64::from(offset));
        assert!(payload.bytes == stripe.lost[offset as usize..][..length as usize] && payload.is_intact());
    }
    assert_eq!(stripe.world.nodes[0].disk.find(""), files);
    assert_eq!((stripe.table_size("degraded reads"), stripe.table_size("shard reads")), (0, 0));
}

#[test]
fn request_outside_the_files_range_is_rejected() {
    let mut stripe = Stripe::new();
    for (offset, length) in [(69_999, 2), (139_999, 2), (140_000, 1), (0, 1)] {
        let result = stripe.world.request_read(0, stripe.request(offset, length));
        assert!(matches!(result, Err(ChunkError::Busy(_))), "{offset}: {result:?}");
    }
}

#[test]
fn changed_ticket_is_rejected() {
    let forgeries: [fn(&mut Ticket); 7] = [
        |ticket| ticket.wanted = 1,
        |ticket| ticket.shards.swap(2, 3),
        |ticket| ticket.shards[1].length = 0,
        |ticket| ticket.shards[2].chunk = ticket.shards[1].chunk,
        |ticket| ticket.shards[2].sources.clear(),
        |ticket| ticket.servers[1].1 = Address::new("the reader"),
        |ticket| ticket.is_located = false,
    ];
    let mut stripe = Stripe::new();
    for (number, forge) in forgeries.into_iter().enumerate() {
        let mut request = stripe.request(FILE.start, 10);
        let ReadMessage::Decode { ticket, .. } = &mut request else { unreachable!() };
        forge(ticket);
        let result = stripe.world.request_read(0, request);
        assert!(matches!(result, Err(ChunkError::Busy(_))), "change {number}: {result:?}");
    }
}

#[test]
fn tokens_in_a_decode_request_open_no_shard_to_the_client() {
    let mut stripe = Stripe::new();
    let ReadMessage::Decode { token, ticket, .. } = stripe.request(FILE.start, 10) else { unreachable!() };
    for (node, shard) in ticket.shards[1..].iter().enumerate() {
        let chunk = shard.chunk;
        let version = shard.version;
        let offset = FILE.start.into();
        let read = |token| ReadMessage::Request { read: 1, chunk, version, offset, length: 1, token };
        assert!(stripe.world.request_read(node, read(token)).is_err());
        assert!(stripe.world.request_read(node, read(shard.sources[0].token)).is_err());
        let decrypted = stripe.ticket.shards[node + 1].sources[0].token;
        assert!(stripe.world.request_read(node, read(decrypted)).is_ok());
    }
}

#[test]
fn hung_source_delays_only_the_first_read_that_uses_it() {
    let mut stripe = Stripe::new();
    stripe.hang(1);
    stripe.replies();
    let mut delayed = 0;
    for _ in 0..20 {
        stripe.world.send_as_client(0, stripe.request(FILE.start, 10));
        if stripe.world.to_client.is_empty() {
            delayed += 1;
            stripe.world.pass(50);
        }
        assert_eq!(stripe.replies(), [Ok(10)]);
    }
    assert_eq!(delayed, 1);
}

#[test]
fn undecodable_requests_are_bounded_and_all_fail_in_time() {
    let mut stripe = Stripe::new();
    (1..3).for_each(|node| stripe.hang(node));
    stripe.replies();
    (0..100).for_each(|_| stripe.world.send_as_client(0, stripe.request(FILE.start, 10)));
    stripe.world.pass(100);
    let admitted = ChunkserverConfig::default().reads_per_connection as usize;
    assert_eq!((stripe.table_size("degraded reads"), stripe.replies().len()), (admitted, 100 - admitted));
    assert_eq!(stripe.table_size("shard reads"), 2 * MAX_ACTIVE.get());
    stripe.world.pass(25_000);
    let replies = stripe.replies();
    assert!(replies.len() == admitted && replies.iter().all(Result::is_err), "{replies:?}");
    stripe.world.pass(12_000);
    for table in ["degraded reads", "shard reads", "shard sources"] {
        assert_eq!(stripe.table_size(table), 0, "{table}");
    }
}

#[test]
fn requests_that_wait_for_hung_sources_make_room_for_others() {
    let mut stripe = Stripe::new();
    let healthy = stripe.request(FILE.start, 10);
    (1..3).for_each(|node| stripe.hang(node));
    (0..MAX_ACTIVE.get()).for_each(|_| stripe.world.send_as_client(0, stripe.request(FILE.start, 5)));
    stripe.world.send_as_client(0, healthy);
    stripe.world.pass(3_100);
    assert!(stripe.replies().contains(&Ok(10)));
}

#[test]
fn requests_of_a_disconnected_client_are_dropped() {
    let mut stripe = Stripe::new();
    (1..3).for_each(|node| stripe.hang(node));
    (0..20).for_each(|_| stripe.world.send_as_client(0, stripe.request(FILE.start, 10)));
    assert_eq!(stripe.table_size("degraded reads"), 20);
    stripe.world.lose(0, Peer::Conn(ConnId(1)));
    stripe.world.run();
    assert_eq!((stripe.table_size("degraded reads"), stripe.table_size("shard reads")), (0, 0));
}
