//! Tests of encoding, reconstruction and parity verification.

use super::*;
use cairn_core_types::erasure::times;

const TRAILER: &[u8] = b"what it was made of";
/// A length at which the trailer spans two pieces.
const LONGER: usize = 2 * 65_536 - 5;

fn term(factor: u8, chunk: SealedChunk, source: &str) -> Term {
    Term { factor, chunk, sources: [Address::new(source)].into(), tokens: <_>::default() }
}

/// Stores chunk 5 on server 1 and the shorter chunk 6 on server 2. Also returns their parity for the
/// coefficients 1 and 2.
fn two_chunks() -> (World, [SealedChunk; 2], Vec<u8>) {
    let mut world = World::with(|config| config.copy_read_bytes = 65_536);
    let long = pattern(LONGER);
    let short = pattern(100_000).split_off(7);
    let chunks =
        [(5, 1, &long), (6, 2, &short)].map(|(chunk, node, bytes)| world.store(&[node], chunk, bytes));
    let parity = long.iter().enumerate().map(|(i, byte)| byte ^ times(short.get(i).copied().unwrap_or(0), 2));
    (world, chunks, parity.chain(TRAILER.iter().copied()).collect())
}

fn outcome_of(world: &mut World, node: usize, order: ToServer) -> (u32, Option<String>) {
    world.deliver_order(node, order);
    let outcome = world.to_master.iter().rev().find_map(|(_, message)| match message {
        FromServer::CopyDone { target, error } => Some((target.crc, error.clone())),
        FromServer::Checked { error, .. } => Some((0, error.clone())),
        _ => None,
    });
    outcome.expect("a response")
}

fn reconstruct(
    world: &mut World,
    sealed: SealedChunk,
    is_new: bool,
    terms: [Term; 2],
) -> (u32, Option<String>) {
    let terms = terms.into();
    let trailer = TRAILER.into();
    let volume = world.nodes[0].volumes[0];
    outcome_of(world, 0, ToServer::Derive { sealed, is_new, terms, trailer, volume })
}

#[test]
fn parity_is_encoded_with_its_trailer_and_verification_detects_a_mismatch() {
    let (mut world, [long, short], bytes) = two_chunks();
    let parity = sealed(7, &bytes);
    let outcome = reconstruct(
        &mut world,
        SealedChunk { crc: 0, ..parity },
        true,
        [term(1, long, "cs1"), term(2, short, "cs2")],
    );
    assert_eq!(outcome, (parity.crc, None));
    world.restart(0, true);
    assert_eq!(world.read(0, 7, V2, 0..bytes.len() as u64).unwrap().bytes, bytes);
    for (factor, is_valid) in [(2, true), (3, false)] {
        let terms = [term(1, parity, "cs0"), term(factor, short, "cs2")].into();
        let (_, error) =
            outcome_of(&mut world, 1, ToServer::Try { group: parity.chunk, sealed: long, terms });
        assert_eq!(error.is_none(), is_valid, "{error:?}");
    }
}

#[test]
fn encoding_fails_and_leaves_no_files_on_bad_input_or_checksum_mismatch() {
    let (mut world, [long, short], bytes) = two_chunks();
    let parity = sealed(7, &bytes);
    let other = SealedChunk { crc: 1, ..short };
    for (sealed, is_new, second, reason) in [
        (parity, true, term(2, other, "cs2"), "not match the sealed checksum"),
        (parity, false, term(3, short, "cs2"), "not match the sealed checksum"),
        (parity, true, term(2, SealedChunk { chunk: ChunkId(9), ..short }, "cs2"), "no source of"),
        (SealedChunk { length: 3, ..parity }, true, term(2, short, "cs2"), "invalid chunk length"),
    ] {
        let (_, error) = reconstruct(&mut world, sealed, is_new, [term(1, long, "cs1"), second]);
        assert!(error.as_ref().is_some_and(|error| error.contains(reason)), "{error:?}");
        assert_eq!((world.state(0, 7), world.nodes[0].disk.find("staging/").len()), (None, 0));
    }
}

#[test]
fn a_replica_in_the_page_cache_is_not_confirmed() {
    let mut world = World::new();
    let grant = world.open_chunk(5, Durability::Async);
    world.append(5, 1, 0, b"bytes");
    world.fence(0, &grant);
    let sealed = sealed(5, b"bytes");
    world.deliver_order(0, ToServer::Seal { base: V1, sealed });
    let confirm = ToServer::Confirm { group: ChunkId(9), sealed };
    assert_eq!(
        outcome_of(&mut world, 0, confirm.clone()).1.as_deref(),
        Some("the replica is still being synced")
    );
    assert_eq!(outcome_of(&mut world, 1, confirm.clone()).1.as_deref(), Some("there is no such replica"));
    world.pass(10_000);
    assert_eq!(outcome_of(&mut world, 0, confirm).1, None);
}
