//! Reads from other chunkservers: concurrency, failover, timeouts, and the inputs of computed shards.

use super::*;
use cairn_core_types::access::{Right, Secret, Token};
use cairn_core_types::disk::DiskOk;

const WRITE_FAILED: &str = "copy failed: its data can't be written: I/O error: for a while";
const NO_SOURCE: &str = "copy failed: no source could be read";

fn unknown() -> Result<Payload, ChunkError> {
    Err(ChunkError::UnknownChunk(ChunkId(5)))
}

fn busy() -> Result<Payload, ChunkError> {
    Err(ChunkError::Busy(String::new()))
}

/// Starts a copy of `length` bytes with at most `reads` reads in flight.
fn copying(length: usize, reads: u32, sources: &[&str]) -> (Server, Vec<u8>) {
    let mut s = Server::with(|config| config.copy_reads = reads);
    let bytes = pattern(length);
    s.copy(sealed(5, &bytes), sources);
    s.clear();
    (s, bytes)
}

#[test]
fn pending_writes_count_against_the_concurrency_limit() {
    let (mut s, bytes) = copying(3 * BLOCK, 2, &["a"]);
    assert_eq!(s.fetches.len(), 2);
    s.hold("write");
    s.serve_all(&bytes);
    s.expect(&["write staging/data5 0..65536; write staging/data5 65536..131072"]);
    s.complete_held(Ok(DiskOk::Done));
    s.expect(&["fetch a 131072..196608"]);
    s.serve(&bytes);
    s.complete_held(Ok(DiskOk::Done));
    s.expect(&["write staging/data5 131072..196608"]);
    s.complete_held(Ok(DiskOk::Done));
    s.expect_only(&["sync"], &["sync staging/data5"]);
}

#[test]
fn failed_copy_ends_only_after_its_last_write() {
    let (mut s, bytes) = copying(4 * BLOCK, 3, &["a"]);
    s.hold("write");
    s.serve(&bytes);
    s.serve(&bytes);
    s.clear();
    s.complete_held(Err(io_error()));
    s.expect(&["Warn: chunk-5: can't be copied: I/O error: for a while"]);
    s.serve(&bytes);
    s.expect(&[]);
    s.release();
    s.expect_only(&["copy", "fetch"], &[WRITE_FAILED]);
    s.run_until(1_000);
    assert_eq!(s.table_size("reads of other servers"), 0);
}

#[test]
fn copy_whose_last_write_fails_reports_the_disk_error() {
    let (mut s, bytes) = copying(BLOCK, 3, &["a"]);
    s.hold("write");
    s.serve(&bytes);
    s.clear();
    s.complete_held(Err(io_error()));
    s.expect_only(&["copy", "sync"], &[WRITE_FAILED]);
}

#[test]
fn failures_of_one_source_advance_to_the_next_source_only_once() {
    let (mut s, _) = copying(2 * BLOCK, 2, &["a", "b", "c"]);
    for expected in ["b 0..65536", "b 65536..131072", "c 0..65536", "c 65536..131072", "a 0..65536"] {
        s.reply(unknown());
        s.expect(&[&format!("fetch {expected}")]);
    }
}

#[test]
fn copy_tolerates_four_failures_per_source() {
    for (sources, attempts) in [(&["a"][..], 5), (&["a", "b"], 9)] {
        let (mut s, _) = copying(10, 4, sources);
        (1..attempts).for_each(|_| s.reply(unknown()));
        s.expect_only(&["copy"], &[]);
        s.reply(unknown());
        s.expect_only(&["copy", "fetch"], &[NO_SOURCE]);
    }
}

#[test]
fn response_that_does_not_match_its_request_is_fetched_again() {
    let payload = |offset, length| Payload::new(offset, pattern(length).into());
    for wrong in [payload(1, 10), payload(0, 9), Payload { crcs: Vec::new(), ..payload(0, 10) }] {
        let (mut s, _) = copying(10, 4, &["a", "b"]);
        s.reply(Ok(wrong));
        s.expect(&["fetch b 0..10"]);
    }
}

#[test]
fn response_from_another_peer_is_ignored() {
    let (mut s, bytes) = copying(10, 4, &["a", "b"]);
    s.receive(peer("b"), ReadMessage::Reply { read: s.fetches[0].read, result: unknown() });
    s.expect(&[]);
    s.serve(&bytes);
    s.expect_only(&["copy"], &["copy done"]);
}

#[test]
fn read_fails_over_at_its_deadline_or_when_its_connection_is_lost() {
    let (mut s, bytes) = copying(10, 4, &["a", "b", "c"]);
    s.run_until(10_500);
    s.lose(peer("a"));
    s.lose(peer("c"));
    s.run_until(10_600);
    s.lose(peer("b"));
    s.expect_timed(&["fetch"], &["10000 fetch b 0..10; 10600 fetch c 0..10"]);
    assert_eq!(s.table_size("reads of other servers"), 1);
    s.serve(&bytes);
    s.serve(&bytes);
    s.expect(&[]);
    s.serve(&bytes);
    s.expect_only(&["copy"], &["copy done"]);
}

#[test]
fn each_source_gets_its_own_token() {
    let mut s = Server::new();
    let right = Right::read(ChunkId(5), V2);
    let tokens = [1, 2].map(|server| Some(Token::sign(&Secret([5; 32]), 1, ServerId(server), false, &right)));
    s.order(ToServer::Copy {
        sealed: sealed(5, b"bytes"),
        sources: addresses(&["a", "b"]),
        tokens: tokens.into_iter().collect(),
        volume: s.volume_id(0),
        moves: false,
    });
    for token in tokens {
        assert_eq!(s.fetches[0].token, token);
        s.reply(unknown());
    }
}

#[test]
fn busy_source_narrows_the_copy_and_pauses_it_once_nothing_is_admitted() {
    let (mut s, bytes) = copying(6 * BLOCK, 3, &["a"]);
    s.hold("write");
    s.serve(&bytes);
    s.reply(busy());
    s.expect_only(&["fetch"], &[]);
    s.release();
    s.expect(&["fetch a 65536..131072"]);
    s.reply(busy());
    s.reply(busy());
    s.run_until(1_000);
    s.expect_timed(&["fetch"], &["1000 fetch a 65536..131072"]);
    s.serve_all(&bytes);
    s.expect_only(&["copy"], &["copy done"]);
}

#[test]
fn only_a_new_copy_order_aborts_a_paused_copy_and_only_before_any_data() {
    for (has_data, is_paused, is_copy, is_aborted) in [
        (false, true, true, true),
        (true, true, true, false),
        (false, false, true, false),
        (false, true, false, false),
    ] {
        let (mut s, bytes) = copying(2 * BLOCK, 1, &["a"]);
        if has_data {
            s.serve(&bytes);
        }
        if is_paused {
            s.reply(busy());
        }
        s.clear();
        if is_copy {
            s.copy(sealed(5, &bytes), &["b"])
        } else {
            s.seal(5, &bytes)
        }
        s.expect_only(&["copy", "fetch"], if is_aborted { &[NO_SOURCE, "fetch b 0..65536"] } else { &[] });
    }
}

fn input(chunk: u64, bytes: &[u8], source: &str) -> Term {
    Term { factor: 1, chunk: sealed(chunk, bytes), sources: addresses(&[source]), tokens: <_>::default() }
}

fn reconstruct(s: &mut Server, sealed: SealedChunk, terms: Vec<Term>, trailer: &[u8]) {
    s.order(ToServer::Derive {
        sealed,
        is_new: false,
        terms,
        trailer: trailer.into(),
        volume: s.volume_id(0),
    });
}

#[test]
fn computation_holds_one_piece_per_input_and_at_most_two_pending_writes() {
    let mut s = Server::new();
    let bytes = pattern(4 * BLOCK);
    s.hold("write");
    reconstruct(&mut s, sealed(5, &bytes), vec![input(6, &bytes, "a"), input(7, &[0; 10], "b")], b"");
    s.expect_only(&["fetch"], &["fetch a 0..65536; fetch b 0..10"]);
    s.serve(&bytes);
    s.expect(&[]);
    s.serve(&[0; 10]);
    s.serve_all(&bytes);
    s.expect(&["write staging/data5 0..65536; fetch a 65536..131072; write staging/data5 65536..131072; fetch a 131072..196608"]);
    s.release();
    s.expect(&["write staging/data5 131072..196608; fetch a 196608..262144"]);
    s.serve(&bytes);
    s.expect_only(&["copy"], &["copy done"]);
}

#[test]
fn computation_stops_fetching_at_its_first_error_and_reports_that_one() {
    let mut s = Server::new();
    let bytes = pattern(4 * BLOCK);
    s.hold("write");
    reconstruct(&mut s, sealed(5, &bytes), vec![input(6, &bytes, "a")], b"");
    s.serve(&bytes);
    s.serve(&bytes);
    s.clear();
    s.complete_held(Err(DiskError::NoSpace));
    s.reply(unknown());
    s.expect(&[]);
    s.complete_held(Err(io_error()));
    s.expect_only(&["copy", "fetch"], &["copy failed: no space left on device"]);
    reconstruct(&mut s, sealed(5, b"by"), vec![input(6, &bytes, "a")], b"trailer");
    s.expect_only(&["copy", "fetch"], &["copy failed: invalid chunk length"]);
}

#[test]
fn parity_verification_reads_only_what_it_needs_and_never_touches_the_disk() {
    let differs = "check failed: the data decoded from the parity does not match the sealed checksum";
    for (stored, served, expected) in [
        (&b"bytes"[..], b"bytes", "check done"),
        (b"bytes and more", b"bytes", "check done"),
        (b"other", b"other", differs),
        (b"bytes", b"other", "check failed: the data of chunk-6 does not match the sealed checksum"),
    ] {
        let mut s = Server::new();
        let terms = vec![input(6, stored, "a")];
        s.order(ToServer::Try { group: ChunkId(9), sealed: sealed(5, b"bytes"), terms });
        s.serve(served);
        s.expect(&["fetch a 0..5", expected]);
        assert!(matches!(s.to_master.last(), Some(FromServer::Checked { group: ChunkId(9), .. })));
        assert_eq!(s.table_size("orders"), 0);
    }
}

#[test]
fn lost_connection_fails_over_every_input_that_uses_it() {
    let mut s = Server::new();
    let term = |chunk| Term { sources: addresses(&["a", "b"]), ..input(chunk, b"bytes", "a") };
    s.order(ToServer::Try { group: ChunkId(9), sealed: sealed(5, &[0; 5]), terms: vec![term(6), term(7)] });
    s.clear();
    s.lose(peer("a"));
    s.expect(&["fetch b 0..5; fetch b 0..5"]);
    ["b", "a"].into_iter().cycle().take(8).for_each(|source| s.lose(peer(source)));
    s.expect_only(&["check"], &["check failed: no source of chunk-6 could be read"]);
}
