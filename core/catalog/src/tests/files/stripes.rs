//! Tests of the events and byte counters of erasure-coded stripes.

use super::*;
use cairn_core_types::erasure::Code;

const CODE: Code = Code { data: 2, parity: 2 };

/// Returns a catalog with the cold files `/c/a`, `/c/b` and `/c/c` of 100, 200 and 400 bytes, and their
/// chunks.
fn cold_files() -> (Fixture, [ChunkId; 3]) {
    let mut fixture = Fixture::with_directories(&["/c"]);
    let chunks = [("/c/a", 100), ("/c/b", 200), ("/c/c", 400)].map(|(path, n)| fixture.one_chunk(path, n));
    fixture.ok(set_cold("/c", 0, false));
    assert_eq!(fixture.scan(&["/c/a", "/c/b", "/c/c"]), [retargeted(&chunks)]);
    (fixture, chunks)
}

/// Begins a stripe, and returns its parity chunks.
fn begin_stripe(fixture: &mut Fixture, data: [ChunkId; 2]) -> [ChunkId; 2] {
    let stripe_id = fixture.catalog.next_chunk();
    assert_eq!(fixture.events(Change::BeginStripe { data: data.to_vec(), parity: 2 }), []);
    [stripe_id, ChunkId(stripe_id.0 + 1)]
}

fn seal_stripe(group: ChunkId) -> Change {
    Change::SealStripe { group, crcs: vec![11, 12] }
}

fn stripe(fixture: &mut Fixture, data: [ChunkId; 2]) -> [ChunkId; 2] {
    let parity = begin_stripe(fixture, data);
    fixture.ok(seal_stripe(parity[0]));
    parity
}

#[track_caller]
fn assert_changed(fixture: &mut Fixture, change: Change, chunk: ChunkId) {
    assert_eq!(fixture.apply(change).reply, Err(MasterError::Changed(chunk.to_string())));
}

#[track_caller]
fn assert_no_stripes(catalog: &Catalog) {
    assert_eq!(catalog.stripe_bytes(), StripeBytes::default());
    assert!(catalog.stripe_codes().is_empty() && catalog.pending_stripes().is_empty());
    assert_eq!(catalog.stripes_after(ChunkId(0)).next(), None);
    assert!(catalog.chunks_after(None).all(|(_, chunk)| chunk.group.is_none()));
}

#[test]
fn sealing_a_stripe_adds_its_parity_and_counts_the_saved_space() {
    let (mut fixture, [a, b, c]) = cold_files();
    let [p, q] = begin_stripe(&mut fixture, [a, b]);
    let next = fixture.catalog.next_chunk();
    assert_eq!([c, p, q, next].map(|id| fixture.catalog.is_pending_parity(id)), [false, true, true, false]);
    assert_changed(&mut fixture, Change::SealStripe { group: p, crcs: vec![11] }, p);
    assert_eq!(fixture.events(seal_stripe(p)), [retargeted(&[a, b, p, q])]);
    assert_changed(&mut fixture, seal_stripe(p), p);
    fixture.ok(concat("ann", &["/c/a", "/c/c"], "/c/both", true));

    let catalog = fixture.checkpointed();
    let parity = [p, q].map(|id| catalog.sealed(id).unwrap());
    assert_eq!(parity.map(|sealed| sealed.crc), [11, 12]);
    assert!(parity[0].length > 200, "the longest data chunk and a trailer");
    let bytes = StripeBytes { encoded: 300, saved: 600, parity: 2 * parity[0].length, dead: 0 };
    assert_eq!(catalog.stripe_bytes(), bytes);
    assert_eq!(catalog.stripe_codes().get(&CODE), Some(&1));
    assert_eq!([c, p].map(|after| catalog.stripes_after(after).next()), [Some(p), None]);
    assert_eq!([a, c, p].map(|id| catalog.chunk(id).unwrap().replicas()), [1, 3, 1]);
    assert_eq!(catalog.encoded_share(fixture.id_of("/c/both")), (500, 100));
    assert_eq!(catalog.chunk_path(q).unwrap(), "parity of cold data");
    assert!(!catalog.is_pending_parity(p));
}

#[test]
fn a_stripe_needs_distinct_sealed_data_chunks_on_disk() {
    let (mut fixture, [a, b, c]) = cold_files();
    let begin = |data: [ChunkId; 2], parity| Change::BeginStripe { data: data.to_vec(), parity };
    fixture.refused_for("cannot form", begin([a, a], 2));
    fixture.refused_for("cannot form", begin([a, b], 0));
    let (_, open) = fixture.open_pack("ann");
    let [p, _] = stripe(&mut fixture, [a, b]);
    for other in [open, p, ChunkId(999)] {
        assert_changed(&mut fixture, begin([c, other], 2), other);
    }
    let d = fixture.one_chunk("/d", 10);
    let [stripe_id, _] = begin_stripe(&mut fixture, [c, d]);
    fixture.ok(set_class("ann", "/d", Some(SCRATCH)));
    fixture.scan(&["/d"]);
    assert_changed(&mut fixture, seal_stripe(stripe_id), d);
    fixture.erase("/c/c");
    assert_changed(&mut fixture, seal_stripe(stripe_id), c);
}

#[test]
fn parity_of_an_unsealed_stripe_is_removed_when_it_ends_or_a_master_starts() {
    for is_restart in [false, true] {
        let (mut fixture, [a, b, _]) = cold_files();
        let parity = begin_stripe(&mut fixture, [a, b]);
        let change = if is_restart { Change::Start {} } else { Change::EndStripe { group: parity[0] } };
        assert_eq!(fixture.events(change), [removed(&parity)]);
        assert_no_stripes(&fixture.catalog);
    }
}

#[test]
fn unsealed_parity_from_before_an_accepted_backup_is_not_deleted() {
    let (mut fixture, [a, b, _]) = cold_files();
    let parity = begin_stripe(&mut fixture, [a, b]);
    fixture.ok(Change::Accept { drawn: 5 });
    assert_eq!(fixture.events(Change::Start {}), [removed(&[])]);
    assert_eq!([a, parity[0], parity[1]].map(|id| fixture.catalog.has_allocated(id)), [true, false, false]);
}

#[test]
fn a_deleted_shard_stays_until_the_last_data_chunk_of_its_stripe_is_deleted() {
    let (mut fixture, [a, b, _]) = cold_files();
    let [p, q] = stripe(&mut fixture, [a, b]);
    let before = fixture.catalog.stripe_bytes();
    assert_eq!(fixture.catalog.group(p).unwrap().dead_since, None);
    assert_eq!(fixture.erase("/c/a"), [retargeted(&[a])]);
    assert_eq!(fixture.catalog.stripe_bytes(), StripeBytes { encoded: 200, saved: 400, dead: 100, ..before });
    assert_eq!(fixture.catalog.group(p).unwrap().dead_since, Some(UnixMs(fixture.now)));
    assert_eq!(fixture.catalog.chunk_path(a).unwrap(), "deleted; only its stripe needs it");

    let entry = fixture.discard("/c/b");
    fixture.ok(purge(entry));
    let all = Event::ChunksRemoved { chunks: vec![a, b, p, q], at_once: true };
    assert_eq!(
        fixture.events(reclaim(entry)),
        [retargeted(&[b]), retargeted(&[]), all, Event::StripeEnded(p)]
    );
    assert_no_stripes(&fixture.catalog);
    assert_eq!(fixture.catalog.counts().chunks, 1);
}

#[test]
fn a_stripe_remembers_when_its_first_shard_died() {
    let (mut fixture, data) = cold_files();
    let stripe_id = fixture.catalog.next_chunk();
    fixture.ok(Change::BeginStripe { data: data.to_vec(), parity: 2 });
    fixture.ok(seal_stripe(stripe_id));
    fixture.erase("/c/a");
    let first = UnixMs(fixture.now);
    fixture.erase("/c/b");
    assert_eq!(fixture.catalog.group(stripe_id).unwrap().dead_since, Some(first));
}

#[test]
fn a_stripe_ends_only_after_its_live_shards_have_left() {
    let (mut fixture, [a, b, _]) = cold_files();
    let [p, q] = stripe(&mut fixture, [a, b]);
    fixture.erase("/c/a");
    assert_changed(&mut fixture, Change::EndStripe { group: p }, b);
    let before = fixture.catalog.stripe_bytes();
    assert_eq!(fixture.events(Change::DissolveStripe { group: p }), [retargeted(&[b])]);
    assert_eq!(fixture.catalog.stripe_bytes(), StripeBytes { encoded: 0, saved: 0, ..before });
    assert_eq!(fixture.catalog.chunk(b).unwrap().replicas(), 3);
    assert_eq!(
        fixture.events(Change::EndStripe { group: p }),
        [retargeted(&[b]), removed(&[a, p, q]), Event::StripeEnded(p)]
    );
    assert_no_stripes(&fixture.catalog);
    assert_changed(&mut fixture, Change::EndStripe { group: p }, p);
    assert_eq!(fixture.events(Change::DissolveStripe { group: p }), []);
}

#[test]
fn a_new_stripe_replaces_an_old_one_only_if_it_takes_all_its_encoded_shards() {
    let (mut fixture, [a, b, c]) = cold_files();
    let [p, q] = stripe(&mut fixture, [a, b]);
    let [r, s] = begin_stripe(&mut fixture, [b, c]);
    assert_changed(&mut fixture, seal_stripe(r), a);
    fixture.erase("/c/a");
    assert_eq!(
        fixture.events(seal_stripe(r)),
        [retargeted(&[b]), removed(&[a, p, q]), Event::StripeEnded(p), retargeted(&[b, c, r, s])]
    );
    let parity = 2 * fixture.catalog.sealed(r).unwrap().length;
    assert_eq!(fixture.catalog.stripe_bytes(), StripeBytes { encoded: 600, saved: 1_200, parity, dead: 0 });
    assert_eq!(fixture.catalog.stripe_codes().get(&CODE), Some(&1));
}

#[test]
fn a_shard_whose_file_becomes_scratch_stays_on_disk() {
    let (mut fixture, [a, b, _]) = cold_files();
    stripe(&mut fixture, [a, b]);
    fixture.ok(set_class("ann", "/c/a", Some(SCRATCH)));
    assert_eq!(fixture.scan(&["/c/a"]), [retargeted(&[a])]);
    assert_eq!(fixture.target_of(a), standard(1));
    assert_eq!((fixture.catalog.stripe_bytes().encoded, fixture.catalog.counts().scratch_chunks), (200, 0));
}
