//! Degraded reads: the choice of sources, replacing late and failed ones, and the queue.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;

use super::*;
use cairn_core_types::access::{Secret, ShardSource, Ticket, TicketShard};
use cairn_core_types::erasure::Code;

/// A stripe with two data shards whose shard 0 is wanted. Shard `i` is chunk `10 + i` on `cs{i}`.
fn ticket(parity: u8) -> Ticket {
    let shard = |i: u16| TicketShard {
        chunk: ChunkId(10 + u64::from(i)),
        version: V2,
        length: 100,
        sources: vec![ShardSource { server: i, token: None }],
    };
    let shards = (0..2 + u16::from(parity)).map(shard).collect();
    let servers = (0..8).map(|i| (ServerId(100 + i as u64), name(i))).collect();
    Ticket { code: Code { data: 2, parity }, wanted: 0, shards, servers, is_located: true }
}

/// A 2+1 stripe whose shards may be on any of these servers.
fn unlocated(servers: Range<u16>) -> Ticket {
    let mut ticket = Ticket { is_located: false, ..ticket(1) };
    let sources: Vec<_> = servers.map(|server| ShardSource { server, token: None }).collect();
    ticket.shards.iter_mut().for_each(|shard| shard.sources = sources.clone());
    ticket
}

impl Server {
    fn decode_range(&mut self, from: u64, ticket: &Ticket, offset: u64, length: u32) {
        let key = Secret([0; 32]);
        let ticket = Box::new(ticket.clone());
        self.receive(conn(from), ReadMessage::Decode { read: 1, offset, length, token: None, key, ticket });
    }

    fn decode(&mut self, ticket: &Ticket) -> Vec<Fetch> {
        self.decode_range(1, ticket, 0, 10);
        self.take_fetches()
    }

    fn respond(&mut self, fetch: &Fetch, result: Result<Payload, ChunkError>) {
        self.receive(fetch.source.clone(), ReadMessage::Reply { read: fetch.read, result });
    }

    fn serve_shards(&mut self, fetches: &[Fetch]) {
        fetches.iter().for_each(|fetch| self.respond(fetch, Ok(payload(0..10))));
    }

    /// Returns the reason in the only message, a failed reply.
    fn cause(&mut self) -> String {
        match &self.take_messages()[..] {
            [(_, Message::Read(ReadMessage::Reply { result: Err(ChunkError::NotReady(text)), .. }))] => {
                text.split_once('(').unwrap().1.trim_end_matches(')').into()
            }
            other => panic!("{other:?}"),
        }
    }
}

const DECODED: [&str; 1] = ["c1 reply 1 0..10"];

#[test]
fn exactly_k_shards_are_read_and_the_load_is_spread_over_all() {
    let mut s = Server::new();
    let mut used = BTreeSet::new();
    for _ in 0..20 {
        let fetches = s.decode(&ticket(3));
        assert!(fetches.len() == 2 && fetches[0].chunk != fetches[1].chunk, "{fetches:?}");
        used.extend(fetches.iter().map(|fetch| fetch.chunk));
        s.serve_shards(&fetches[..1]);
        assert_eq!(
            (s.sent().len(), s.table_size("shard reads"), s.metric("chunkserver_degraded_reads")),
            (0, 1, 1)
        );
        s.serve_shards(&fetches[1..]);
        assert_eq!(s.sent(), DECODED);
    }
    assert_eq!(used, (11..15).collect());
    let names =
        ["degraded_reads", "degraded_read_bytes_total", "read_bytes_total", "degraded_read_failures_total"];
    assert_eq!(names.map(|name| s.metric(&format!("chunkserver_{name}"))), [0, 200, 200, 0]);
    assert_eq!([s.table_size("shard reads"), s.table_size("shard locations")], [0, 0]);
}

#[test]
fn range_is_checked_and_cut_to_the_length_of_each_shard() {
    let mut ticket = ticket(1);
    for (shard, length) in ticket.shards.iter_mut().zip([2 * MIB, 100, 2 * MIB]) {
        shard.length = length;
    }
    let beyond = &["c1 reply 1: BeyondEnd of 2097152"][..];
    for (offset, length, expected) in [
        (90, 20, &["fetch cs1 90..100", "fetch cs2 90..110"][..]),
        (99, 1, &["fetch cs1 99..100", "fetch cs2 99..100"]),
        (100, 20, &["fetch cs2 100..120"]),
        (7, 0, &["c1 reply 1 7..7"]),
        (MIB, MAX_PAYLOAD, &["fetch cs2 1048576..2097152"]),
        (MIB + 1, MAX_PAYLOAD, beyond),
        (0, MAX_PAYLOAD + 1, beyond),
        (u64::MAX, 1, beyond),
    ] {
        let mut s = Server::new();
        s.decode_range(1, &ticket, offset, length);
        let mut sent = s.sent();
        sent.sort();
        assert_eq!(sent, expected);
    }
}

#[test]
fn failed_shard_is_replaced_at_once_and_the_last_failure_is_the_cause() {
    type Failure = fn(&mut Server, &Fetch);
    let unknown = format!("{}", ChunkError::UnknownChunk(CHUNK));
    let wrong = "a chunkserver sent the wrong range";
    let rows: [(Failure, &str); 4] = [
        (|s, fetch| s.respond(fetch, Err(ChunkError::UnknownChunk(CHUNK))), &unknown),
        (|s, fetch| s.respond(fetch, Ok(payload(1..11))), wrong),
        (|s, fetch| s.respond(fetch, Ok(payload(0..9))), wrong),
        (|s, fetch| s.lose(fetch.source.clone()), "a connection was lost"),
    ];
    for (fail, cause) in rows {
        let mut s = Server::new();
        let first = s.decode(&ticket(2));
        fail(&mut s, &first[0]);
        let next = s.take_fetches();
        assert!(next.len() == 1 && first.iter().all(|fetch| fetch.chunk != next[0].chunk), "{next:?}");
        assert_eq!(s.table_size("shard reads"), 2);
        fail(&mut s, &next[0]);
        assert_eq!(s.cause(), cause);
        assert_eq!([s.table_size("degraded reads"), s.table_size("shard reads")], [0, 0]);
        assert_eq!(s.metric("chunkserver_degraded_read_failures_total"), 1);
    }
}

#[test]
fn nothing_is_read_if_too_few_shards_have_a_source() {
    let mut s = Server::new();
    let mut ticket = ticket(1);
    ticket.shards[1].sources.clear();
    assert!(s.decode(&ticket).is_empty());
    assert_eq!(s.cause(), "their chunkservers are down");
}

#[test]
fn reply_from_another_peer_is_ignored() {
    let mut s = Server::new();
    let fetches = s.decode(&ticket(1));
    s.serve_shards(&fetches[..1]);
    s.serve_shards(&[Fetch { source: fetches[0].source.clone(), ..fetches[1] }]);
    s.lose(conn(2));
    assert_eq!(s.sent(), NONE);
    s.serve_shards(&fetches[1..]);
    assert_eq!(s.sent(), DECODED);
}

#[test]
fn shard_is_late_after_four_times_the_usual_duration() {
    // The durations of earlier shard reads in milliseconds, in ascending order.
    for (durations, late_after_ms) in
        [(None, 50), (Some([16, 16]), 64), (Some([8, 16]), 36), (Some([0, 0]), 5), (Some([99, 99]), 250)]
    {
        let mut s = Server::new();
        if let Some([first, second]) = durations {
            let fetches = s.decode(&ticket(1));
            s.pass(first);
            s.serve_shards(&fetches[..1]);
            s.pass(second - first);
            s.serve_shards(&fetches[1..]);
            assert_eq!(s.sent(), DECODED);
        }
        s.decode(&ticket(2));
        assert_eq!(s.time_to_message(), Some(late_after_ms));
    }
}

#[test]
fn each_late_shard_is_replaced_once_and_still_counts_if_it_arrives() {
    let mut s = Server::new();
    let first = s.decode(&ticket(5));
    s.pass(20);
    s.lose(first[0].source.clone());
    assert_eq!(s.take_fetches().len(), 1);
    assert_eq!((s.time_to_message(), s.take_fetches().len()), (Some(30), 1));
    assert_eq!(s.time_to_message(), Some(20));
    let last = s.take_fetches();
    s.serve_shards(&first[1..]);
    s.serve_shards(&last);
    assert_eq!(s.sent(), DECODED);
    assert_eq!((s.table_size("shard reads"), s.time_to_message()), (0, None));
}

#[test]
fn late_or_unreachable_source_is_avoided_until_it_replies_or_is_forgotten() {
    let is_used = |s: &mut Server, peer: &Peer| {
        (0..12).any(|_| {
            let fetches = s.decode(&ticket(2));
            s.serve_shards(&fetches);
            s.clear();
            fetches.iter().any(|fetch| fetch.source == *peer)
        })
    };
    for is_late in [true, false] {
        let mut s = Server::new();
        s.pass(if is_late { 950 } else { 1_000 });
        let first = s.decode(&ticket(2));
        if is_late {
            s.pass(50);
        } else {
            s.lose(first[0].source.clone());
        }
        let next = s.take_fetches();
        s.serve_shards(&first[1..]);
        s.serve_shards(&next);
        s.pass(9_999);
        assert!(!is_used(&mut s, &first[0].source));
        let mut branch = Server::new();
        branch.machine = s.machine.clone();
        branch.now = s.now;
        s.pass(1);
        assert!(is_used(&mut s, &first[0].source));

        let mut restricted_ticket = ticket(2);
        restricted_ticket.shards[next[0].chunk as usize - 10].sources.clear();
        let fetches = branch.decode(&restricted_ticket);
        branch.serve_shards(&fetches);
        assert!(is_used(&mut branch, &first[0].source));
    }
}

#[test]
fn source_that_was_not_late_when_the_read_ended_is_not_avoided() {
    let mut s = Server::new();
    let first = s.decode(&ticket(2));
    s.pass(50);
    let spare = s.take_fetches();
    s.serve_shards(&first);
    let mut used = Vec::new();
    for _ in 0..12 {
        let fetches = s.decode(&ticket(2));
        s.serve_shards(&fetches);
        used.extend(fetches.iter().map(|fetch| fetch.chunk));
    }
    assert!(used.contains(&spare[0].chunk));
}

#[test]
fn located_shard_is_read_from_one_source_at_a_time() {
    let mut s = Server::new();
    let ticket = Ticket { is_located: true, ..unlocated(1..3) };
    let first = s.decode(&ticket);
    assert_eq!(first.len(), 2);
    s.respond(&first[0], Err(ChunkError::NoSpace));
    let next = s.take_fetches();
    assert!(matches!(&next[..], [fetch] if fetch.source == peer("cs2") && fetch.chunk == first[0].chunk));
}

#[test]
fn shard_is_searched_on_all_sources_and_its_location_is_remembered_for_a_while() {
    let mut s = Server::new();
    let holds = |fetch: &Fetch| fetch.source == World::dial(fetch.chunk as usize - 9);
    for (wait, requests) in [(0, 6), (0, 2), (9_999, 2), (9_001, 6)] {
        s.pass(wait);
        let fetches = s.decode(&unlocated(1..4));
        assert_eq!(fetches.len(), requests);
        for fetch in &fetches {
            s.respond(
                fetch,
                if holds(fetch) { Ok(payload(0..10)) } else { Err(ChunkError::UnknownChunk(CHUNK)) },
            );
        }
        assert_eq!(s.sent(), DECODED);
        assert_eq!([s.table_size("shard locations"), s.table_size("shard reads")], [2, 0]);
        if wait == 9_999 {
            s.pass(1_000);
        }
    }
}

#[test]
fn absence_from_a_searched_source_does_not_hide_the_real_error() {
    let mut s = Server::new();
    let fetches = s.decode(&unlocated(1..3));
    s.respond(&fetches[0], Err(ChunkError::NoSpace));
    s.respond(&fetches[1], Err(ChunkError::UnknownChunk(CHUNK)));
    assert_eq!(s.cause(), format!("{}", ChunkError::NoSpace));
}

#[test]
fn local_shard_is_preferred_and_is_replaced_if_it_cannot_be_read() {
    for is_located in [true, false] {
        let mut s = Server::new();
        let mut ticket = Ticket { is_located, ..ticket(3) };
        ticket.servers[1].0 = s.machine.server();
        s.store_replicated(11, 100, Durability::Sync);
        for _ in 0..8 {
            let fetches = s.decode(&ticket);
            assert_eq!(s.take_disk_ops(), ["read data11 0..100"]);
            s.serve_shards(&fetches);
            assert_eq!(fetches.len(), 1);
            assert_eq!(s.sent(), DECODED);
        }
        assert_eq!(s.metric("chunkserver_read_bytes_total"), 80, "the shard itself was not sent");
        s.disk.edit("chunks/0b/")[0] ^= 1;
        assert_eq!(s.decode(&ticket).len(), 2);
        assert_eq!(s.sent(), ["replica 11 Damaged v2"]);
        assert_eq!(s.decode(&ticket).len(), 2);
        assert_eq!(s.table_size("shard reads"), 4);
    }
}

#[test]
fn queued_request_starts_as_soon_as_an_active_one_ends() {
    let mut s = Server::with(|config| config.reads_per_connection = 10);
    s.decode_range(2, &ticket(1), 0, 10);
    s.clear();
    let active: Vec<Fetch> = (0..11).flat_map(|_| s.decode(&ticket(1))).collect();
    assert_eq!(s.sent(), ["c1 reply 1: Busy"]);
    assert_eq!((active.len(), s.table_size("degraded reads")), (14, 11));
    s.serve_shards(&active[..2]);
    assert_eq!((s.take_fetches().len(), s.sent()), (2, DECODED.map(String::from).into()));
    s.lose(conn(2));
    assert_eq!(
        (s.take_fetches().len(), s.table_size("degraded reads"), s.table_size("shard reads")),
        (2, 9, 16)
    );
}

#[test]
fn queue_is_bounded_and_its_requests_fail_after_the_timeout() {
    let mut s = Server::with(|config| config.reads_per_connection = 1_000);
    (0..8 + 256).for_each(|_| drop(s.decode(&ticket(1))));
    assert_eq!(s.sent(), NONE);
    s.decode(&ticket(1));
    assert_eq!(s.sent(), ["c1 reply 1: Busy"]);
    // While requests wait, those whose sources are silent for a second make room.
    for _ in 0..9 {
        assert_eq!((s.time_to_message(), s.take_fetches().len()), (Some(1_000), 16));
        assert_eq!(s.sent(), ["c1 reply 1: NotReady"; 8]);
    }
    assert_eq!(s.time_to_message(), Some(1_000));
    assert_eq!(s.sent(), ["c1 reply 1: Busy"; 256 - 72]);
    assert_eq!((s.time_to_message(), s.sent().len()), (Some(9_000), 8));
    assert_eq!(s.metric("chunkserver_degraded_read_failures_total"), 264);
}

#[test]
fn source_that_replies_to_other_reads_is_not_silent_but_its_reads_still_time_out() {
    let mut s = Server::new();
    let fetches: Vec<Fetch> = (0..10).flat_map(|_| s.decode(&ticket(1))).collect();
    s.pass(500);
    s.serve_shards(&fetches[..2]);
    s.clear();
    assert_eq!(s.time_to_message(), Some(1_500));

    let mut s = Server::new();
    s.decode(&ticket(1));
    s.pass(5_000);
    let fetches = s.decode(&ticket(1));
    s.serve_shards(&fetches);
    s.clear();
    assert_eq!(s.time_to_message(), Some(5_000));
    assert_eq!(s.cause(), "a chunkserver did not reply");
    s.pass(9_999);
    assert_eq!(s.table_size("shard sources"), 2);
    s.pass(1);
    assert_eq!(s.table_size("shard sources"), 0);
}
