//! The lifetime of token keys, the closing of rejected connections, and the reports of rejections.

use super::*;
use cairn_core_types::access::{Proof, Right, Role, Secret, Token, TokenKey};

const SECRET: Secret = Secret([5; 32]);
const SERVED: &str = "c2 reply 1 0..5";
const REJECTED: &str = "c2 reply 1: Busy";

fn send_key(s: &mut Server, left_ms: u64, closed: bool) {
    s.order(ToServer::Keys { keys: vec![TokenKey { number: 1, secret: SECRET, left_ms }], closed });
}

/// Returns a server that holds chunk 5 and requires tokens.
fn requiring_tokens(left_ms: u64) -> Server {
    let mut s = Server::new();
    s.store(5, b"bytes");
    send_key(&mut s, left_ms, true);
    s
}

fn token(s: &Server, is_private: bool) -> Option<Token> {
    Some(Token::sign(&SECRET, 1, s.machine.server(), is_private, &Right::read(ChunkId(5), V2)))
}

fn read(s: &mut Server, chunk: u64, token: Option<Token>) {
    let request =
        ReadMessage::Request { read: 1, chunk: ChunkId(chunk), version: V2, offset: 0, length: 5, token };
    s.receive(conn(2), request);
}

#[test]
fn rejected_connection_is_closed_unless_it_has_authenticated_or_shown_a_valid_token() {
    let mut s = requiring_tokens(60_000);
    let public = token(&s, false);
    let private = token(&s, true);
    let closed = "c2 reply 1: Busy; close c2";
    let expect = |s: &mut Server, token, expected| {
        read(s, 5, token);
        s.expect_only(&["c2 reply", "close"], &[expected]);
    };
    for (token, expected) in
        [(None, closed), (public, SERVED), (None, REJECTED), (private, closed), (public, SERVED)]
    {
        expect(&mut s, token, expected);
    }
    let peer = conn(2);
    s.input(Input::PeerLost { peer: peer.clone() });
    expect(&mut s, None, closed);
    s.input(Input::PeerAuthenticated {
        peer: peer.clone(),
        by: Proof { role: Role::User, name: "ann".into(), joined: 1 },
    });
    expect(&mut s, None, REJECTED);
    expect(&mut s, private, SERVED);
    s.input(Input::PeerLost { peer });
    expect(&mut s, private, closed);
}

#[test]
fn key_lives_from_the_last_acknowledged_heartbeat_and_is_never_shortened() {
    let mut s = requiring_tokens(1);
    s.run_until(1_000);
    assert_eq!(s.table_size("keys"), 0);
    // The last heartbeat was sent at 860 ms.
    send_key(&mut s, 1_500, true);
    send_key(&mut s, 500, true);
    let token = token(&s, false);
    for (ms, expected) in [(2_359, SERVED), (2_360, "c2 reply 1: NotReady")] {
        s.run_until(ms);
        read(&mut s, 5, token);
        s.expect_only(&["c2 reply", "close"], &[expected]);
    }
}

#[test]
fn certificate_requires_tokens_until_the_master_decides_and_the_setting_always_does() {
    let not_ready = "c2 reply 1: NotReady; close c2";
    for (certified, closed, before, after) in [
        (None, false, SERVED, SERVED),
        (Some(ServerId(7)), false, not_ready, SERVED),
        (None, true, not_ready, "c2 reply 1: Busy; close c2"),
    ] {
        let mut s = Server::with_setup(|setup| (setup.certified, setup.closed) = (certified, closed));
        s.copy(sealed(5, b"bytes"), &["a"]);
        s.serve(b"bytes");
        read(&mut s, 5, None);
        send_key(&mut s, 60_000, false);
        read(&mut s, 5, None);
        s.expect_only(&["c2 reply", "close"], &[before, after]);
    }
}

#[test]
fn rejections_beyond_five_a_minute_are_summarized_when_the_minute_ends() {
    let mut s = requiring_tokens(600_000);
    (1..=8).for_each(|chunk| read(&mut s, chunk, None));
    assert_eq!(s.take(&["rejected"]).len(), 5);
    s.run_until(60_000);
    s.expect_timed(&["rejected"], &["60000 rejected 8 and 2 more"]);
    (1..=5).for_each(|chunk| read(&mut s, chunk, None));
    assert_eq!(s.take(&["rejected"]).len(), 4);
    s.run_until(200_000);
    s.expect_timed(&["rejected"], &["120000 rejected 5 and 0 more"]);
}

#[test]
fn rejections_are_not_reported_to_a_new_master_before_it_has_sent_keys() {
    let mut s = requiring_tokens(600_000);
    s.lose(peer("m1"));
    read(&mut s, 1, None);
    s.run_until(2_000);
    read(&mut s, 2, None);
    s.run_until(3_000);
    send_key(&mut s, 600_000, true);
    s.run_until(5_000);
    s.expect_timed(&["rejected"], &["4000 rejected 2 and 1 more"]);
}
