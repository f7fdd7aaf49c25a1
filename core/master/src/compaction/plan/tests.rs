use alloc::collections::BTreeSet;

use super::*;
use cairn_core_types::id::FileId;
use cairn_core_types::message::PartPlace;

const CHUNK: u64 = 1_000_000;
const COLD: ClassSetting = ClassSetting { class: StorageClass::Cold, replicas: 3 };
const STANDARD: ClassSetting = ClassSetting { class: StorageClass::Standard, replicas: 3 };
const HOT: ClassSetting = ClassSetting { class: StorageClass::Hot, replicas: 3 };
const LIMITS: Limits = Limits {
    code: Some(Code { data: 4, parity: 2 }),
    cold_least_bytes: 64_000,
    chunk_bytes: CHUNK,
    free_bytes: 1 << 40,
    is_nearly_full: false,
    first_stripe: 0,
};

/// A chunk with files at these offsets, of these lengths and classes.
fn source(chunk: u64, is_sparse: bool, files: &[(u32, u32, ClassSetting)]) -> Source {
    let extent = |(n, &(at, length, keeping)): (u64, &(u32, u32, ClassSetting))| {
        let file = FileId(chunk * 1_000 + n);
        let place = PartPlace { file, offset: 0 };
        let pack_key = PackKey::default();
        let chunk = ChunkId(chunk);
        let is_continued = false;
        let part =
            LivePart { place, content: file, chunk, at, length, replication: 3, pack_key, is_continued };
        (part, Some(Requirement { keeping, key: PackKey::of_class(keeping, 0) }))
    };
    let extents = (0..).zip(files).map(extent).collect();
    Source { length: CHUNK, keeping: STANDARD, is_sparse, stripe: None, extents }
}

/// A data shard of one of the 4+2 stripes, with `files` cold files of this length.
fn shard(chunk: u64, stripe: u64, files: u32, length: u32) -> Source {
    let files: Vec<_> = (0..files).map(|n| (n * length, length, COLD)).collect();
    let stripe = Some(Stripe { stripe_id: ChunkId(stripe), live_shards: 4, other_bytes: 2 * CHUNK });
    Source { keeping: COLD, stripe, ..source(chunk, true, &files) }
}

fn bytes_by_pack(parts: &[LivePart]) -> BTreeMap<PackKey, u64> {
    let mut packs = BTreeMap::new();
    parts.iter().for_each(|part| *packs.entry(part.pack_key).or_default() += u64::from(part.length));
    packs
}

fn steps(plan: &Plan) -> impl Iterator<Item = &[LivePart]> {
    let starts = [plan.unpaced].into_iter().chain(plan.steps.iter().map(|step| step.end));
    starts.zip(&plan.steps).map(|(start, step)| &plan.parts[start..step.end])
}

#[test]
fn each_step_fills_one_stripe_with_shards_that_can_be_encoded() {
    for (chunks, files, length) in [(1, 5, 60_000), (12, 8, 60_000), (9, 1, 700_001), (40, 300, 1_111)] {
        let sources: Vec<Source> = (1..=chunks).map(|n| shard(n, 100 + n / 4, files, length)).collect();
        let plan = plan(&sources, &LIMITS);
        assert_eq!((plan.unpaced, plan.steps.last().map(|step| step.end)), (0, Some(plan.parts.len())));
        for parts in steps(&plan) {
            let shards: Vec<u64> = bytes_by_pack(parts).into_values().collect();
            let shortest = *shards.iter().min().unwrap();
            let longest = *shards.iter().max().unwrap();
            assert_eq!(shards.len(), 4);
            assert!(shortest >= 64_000 && shortest * 4 >= longest * 3 && longest <= CHUNK, "{shards:?}");
            let stops: Vec<bool> = parts.iter().map(|part| !part.is_continued).collect();
            assert_eq!(stops.iter().position(|stops| *stops), Some(parts.len() - 1));
        }
        // The pieces of cut extents still cover their files and refer to the same bytes.
        let mut ends: BTreeMap<FileId, u64> = BTreeMap::new();
        for part in &plan.parts {
            let end = ends.entry(part.place.file).or_default();
            let start = part.place.file.0 % 1_000 * u64::from(length);
            assert_eq!((part.place.offset, u64::from(part.at)), (*end, start + *end));
            *end += u64::from(part.length);
        }
        assert_eq!(
            Vec::from_iter(ends.into_values()),
            [u64::from(length)].repeat(chunks as usize * files as usize)
        );
    }
}

#[test]
fn steps_shrink_with_the_free_space() {
    let sources: Vec<Source> = (1..=12).map(|n| shard(n, 100 + n / 4, 8, 60_000)).collect();
    let plan = plan(&sources, &Limits { free_bytes: 12 * CHUNK, ..LIMITS });
    assert!(plan.steps.len() == 6 && plan.steps.iter().all(|step| step.bytes <= CHUNK), "{:?}", plan.steps);
}

#[test]
fn shards_of_one_stripe_are_emptied_one_after_the_other() {
    let sources: Vec<Source> = (1..=8).map(|n| shard(n, 100 + n % 2, 8, 60_000)).collect();
    let mut order: Vec<u64> = plan(&sources, &LIMITS).parts.iter().map(|part| part.chunk.0).collect();
    order.dedup();
    assert_eq!(order, [1, 3, 5, 7, 2, 4, 6, 8]);
}

#[test]
fn encoded_data_that_cannot_be_encoded_again_moves_only_if_its_replicas_take_less_space() {
    let sources = [shard(1, 100, 8, 60_000), shard(2, 100, 2, 60_000)];
    for limits in [Limits { code: None, ..LIMITS }, Limits { cold_least_bytes: 200_000, ..LIMITS }] {
        let plan = plan(&sources, &limits);
        assert_eq!(BTreeSet::from_iter(plan.parts.iter().map(|part| part.chunk.0)), [2].into());
        assert!(plan.steps.is_empty());
    }
}

#[test]
fn a_nearly_full_cluster_compacts_only_stripes_that_free_space() {
    let whole = (1..=4).map(|n| shard(n, 100, 13, 60_000));
    let sources: Vec<Source> = whole.chain([shard(5, 101, 13, 60_000)]).collect();
    let moved = |is_nearly_full| {
        let plan = plan(&sources, &Limits { is_nearly_full, ..LIMITS });
        BTreeSet::from_iter(plan.parts.iter().map(|part| part.chunk.0)).len()
    };
    assert_eq!([moved(false), moved(true)], [5, 4]);
}

#[test]
fn only_a_small_minority_leaves_a_mixed_chunk() {
    let plan = plan(&[source(1, false, &[(0, 900_000, COLD), (900_000, 120, STANDARD)])], &LIMITS);
    assert_eq!(bytes_by_pack(&plan.parts), [(PackKey::of_class(STANDARD, 0), 120)].into());
}

#[test]
fn an_evenly_mixed_chunk_is_emptied_into_a_pack_for_each_class() {
    let files = [(0, 300_000, STANDARD), (300_000, 400_000, COLD), (700_000, 200_000, HOT)];
    let plan = plan(&[source(1, false, &files)], &LIMITS);
    let classes = [(PackKey::of_class(STANDARD, 0), 300_000), (PackKey::of_class(HOT, 0), 200_000)];
    let shards = (0..4).map(|shard| (PackKey::of_shard(0, shard), 100_000));
    assert_eq!(bytes_by_pack(&plan.parts), shards.chain(classes).collect());
    assert_eq!(plan.steps, [Step { end: plan.parts.len(), bytes: 900_000 }]);
}

#[test]
fn bytes_that_files_of_two_classes_share_stay_together() {
    let copied = [(0, 50_000, COLD), (0, 50_000, STANDARD)];
    assert!(plan(&[source(1, false, &copied)], &LIMITS).parts.is_empty(), "nothing can be separated");
    let plan = plan(&[source(1, false, &[&copied[..], &[(50_000, 900_000, COLD)]].concat())], &LIMITS);
    assert_eq!(bytes_by_pack(&plan.parts), [(PackKey::of_class(STANDARD, 0), 2 * 50_000)].into());
}
