//! Compaction with storage classes: how fast steps are released, and what becomes of the new chunks.

use super::*;
use crate::compaction::plan::Step;
use crate::compaction::{Pace, StepRequest};
use crate::context::outbox::Outbox;

const FILE_BYTES: u32 = 100_000;

/// Packs of ten cold files in 2+2 stripes. This many files of each pack are deleted.
fn sparse_stripes(deleted: &[u32]) -> Fixture {
    let mut f = Fixture::new("aaaaa", MasterConfig { chunk_bytes: MIB, ..config() });
    (0..deleted.len()).for_each(|pack| _ = f.packed_files(&format!("/{pack}-"), FILE_BYTES));
    f.rig.set_class("/", Some(StorageClass::Cold), 0);
    f.time_until(|f| f.stripes().len() == deleted.len() / 2).expect("all packs are encoded");
    for (pack, count) in deleted.iter().enumerate() {
        (0..*count).for_each(|n| f.purge(&format!("/{pack}-{n}")));
    }
    f.run(1_000);
    f.orders.clear();
    f
}

/// A pack of standard files, of which the first has become hot.
fn mixed_pack() -> (Fixture, ChunkId) {
    let mut f = Fixture::new("aaa", config());
    let chunk = f.packed_files("/", 100);
    f.rig.set_class("/0", Some(StorageClass::Hot), 0);
    f.time_until(|f| f.rig.status().mixed_chunks == 1).expect("a mixed chunk");
    (f, chunk)
}

impl Fixture {
    /// Moves extents as a compactor does, and returns the new chunks, which stay open.
    fn move_extents(&mut self, parts: &[LivePart]) -> Vec<ChunkId> {
        let packs = parts.chunk_by(|one, next| one.pack_key == next.pack_key);
        packs.map(|pack| self.write_pack(pack.iter().map(move_edit).collect()).1).collect()
    }

    /// Starts a compaction and moves its first step. Returns the new chunks and the cursor.
    fn first_step(&mut self) -> (Vec<ChunkId>, Option<PartPlace>) {
        let ((unpaced, after), _) = self.list_extents(None, 1_000, 20);
        let ((parts, after), time) = self.list_extents(after, 1_000, 20);
        assert_eq!((unpaced.len(), time), (0, 0));
        (self.move_extents(&parts), after)
    }

    /// Seals an open chunk at a chunkserver's request.
    fn retire(&mut self, chunk: ChunkId) {
        let version = self.rig.master.catalog().chunk(chunk).unwrap().version;
        self.rig.message(conn(1), FromServer::Retire { chunk, version });
        self.take(Kind::Fence);
    }

    fn fill_all(&mut self, used_mib: u64) {
        self.servers().into_iter().for_each(|server| self.fill(server, used_mib));
    }

    fn pace(&mut self, bytes: Option<u64>, has_list_request: bool) -> Pace {
        let master = &mut self.rig.master;
        let next = bytes.map(|bytes| Step { end: 0, bytes });
        let request = StepRequest { compactor: ClientId(1), next_step: next, has_list_request };
        master.leader.compaction.pace_compaction(&master.cx, &master.cluster, request, &mut Outbox::default())
    }
}

#[test]
fn step_starts_only_if_its_replicas_and_parity_fit_and_the_plan_is_current() {
    // The MiB in use on each of five disks, the bytes of the step, and whether a new list was requested.
    let quarter_of_free = 5 * 1_000 * MIB / 4;
    let rows = [
        ((0, Some(quarter_of_free), false), Pace::Continue),
        ((0, Some(quarter_of_free + 1), false), Pace::Stop),
        ((0, Some(1), true), Pace::Wait),
        ((0, None, true), Pace::Stop),
        ((890, Some(1), false), Pace::Continue),
        ((891, Some(1), false), Pace::Replan),
    ];
    assert_table(&rows, |(used, bytes, has_list_request)| {
        let mut f = Fixture::new("aaaaa", config());
        f.fill_all(used);
        let pace = f.pace(bytes, has_list_request);
        let is_busy =
            [1, 2].map(|client| f.rig.master.leader.compaction.is_busy_for(f.rig.now, ClientId(client)));
        assert_eq!(is_busy, [false, pace == Pace::Continue]);
        pace
    });
}

/// The number of steps that a compactor gets while no stripe is completed, on disks of this size.
fn steps_without_encoding(packs: usize, total_mib: u64, free_mib: u64) -> usize {
    let mut f = sparse_stripes(&[3].repeat(packs));
    for server in f.servers() {
        f.change_volume(server, |disk| {
            (disk.total_bytes, disk.free_bytes) = (total_mib * MIB, free_mib * MIB)
        });
    }
    f.held.push(Kind::Confirm);
    let (_, mut after) = f.first_step();
    let mut steps = 1;
    loop {
        let ((parts, next), time) = f.list_extents(after, 1_000, 20);
        if parts.is_empty() {
            assert!(f.rig.master.leader.gc.compaction_bytes().0 > 0, "further steps remain");
            assert_eq!((next, time), (after, 1_000), "a waiting compactor gets an empty page");
            return steps;
        }
        assert_eq!((f.move_extents(&parts).len(), time), (2, 0));
        after = next;
        steps += 1;
    }
}

#[test]
fn at_most_four_steps_overlap() {
    assert_eq!(steps_without_encoding(12, 1_000, 900), 4);
}

#[test]
fn steps_overlap_only_within_half_of_the_spare_space_and_not_in_a_nearly_full_cluster() {
    // A step takes 5.3 MiB with replicas and parity, and each of the five disks has a reserve of 10 MiB.
    assert_eq!((steps_without_encoding(6, 40, 16), steps_without_encoding(4, 1_000, 100)), (2, 1));
}

#[test]
fn shards_are_sealed_at_the_end_of_their_step_and_the_list_ends_once_their_replicas_are_dropped() {
    let mut f = sparse_stripes(&[3, 3]);
    let (shards, after) = f.first_step();
    assert!(f.take_after(3 * STEP, Kind::Fence).is_empty());
    assert!(shards.iter().all(|shard| f.rig.master.leader.compaction.is_encoding(*shard)));
    f.held.push(Kind::Try);
    let request = f.rig.send_request(MasterRequest::ListParts { after, limit: 1_000, dead_percent: 20 });
    assert_eq!(f.take(Kind::Fence).len(), 6);
    assert_eq!(f.time_to(Kind::Try), Some(2 * STEP));
    let verification = f.take_after(3 * STEP, Kind::Try).remove(0);
    assert_eq!(f.rig.take_result(request), None);
    f.execute(&verification);
    let end = Ok(MasterReply::Parts { parts: Vec::new(), next: None });
    assert_eq!(f.await_result(request), (end, 2 * STEP));
    assert_eq!((&f.stripes()[0][..2], f.holders(shards[0]).len()), (&shards[..], 1));
    assert!(!shards.iter().any(|shard| f.rig.master.leader.compaction.is_encoding(*shard)));
    assert_eq!(f.table_size("extents and queries of garbage collection"), 0);
}

#[test]
fn other_compactor_waits_until_the_writer_of_a_step_has_been_silent_for_20_seconds() {
    let mut f = sparse_stripes(&[3; 4]);
    let ((_, after), _) = f.list_extents(None, 1, 20);
    let ((_, after), _) = f.list_extents(after, 1, 20);
    f.skip(10_000);
    f.list_extents(after, 1, 20);
    f.skip(20_000 - 5 * STEP);
    let list = MasterRequest::ListParts { after: None, limit: 1, dead_percent: 20 };
    f.rig.send(CLIENT, request_key(2, 900), root(), list);
    assert_eq!(f.await_result(900).1, 5 * STEP);
}

#[test]
fn compactor_is_sent_back_for_a_new_plan_when_the_cluster_has_become_nearly_full() {
    let mut f = sparse_stripes(&[3; 4]);
    let ((_, after), _) = f.list_extents(None, 1_000, 20);
    f.fill_all(900);
    let ((parts, restart), _) = f.list_extents(after, 1_000, 20);
    assert_eq!((parts.len(), restart.is_some(), f.rig.master.leader.gc.compaction_bytes().0), (0, true, 0));
    let ((_, after), _) = f.list_extents(restart, 1_000, 20);
    assert_eq!(f.rig.master.leader.gc.compaction_bytes().0, 2_800_000);
    assert_eq!(f.list_extents(after, 1_000, 20).0.0.len(), 14);
}

#[test]
fn whole_stripe_is_emptied_if_enough_of_it_is_dead_and_sooner_in_a_nearly_full_cluster() {
    // The deleted files of the two shards, and the MiB in use. The result is the number of files to move.
    let rows = [(([7, 1], 0), 12), (([7, 0], 0), 3), (([4, 0], 900), 16), (([3, 3], 900), 0)];
    assert_table(&rows, |(deleted, used)| {
        let mut f = sparse_stripes(&deleted);
        f.fill_all(used);
        let ((parts, _), _) = f.list_extents(None, 1_000, 40);
        f.rig.master.leader.gc.compaction_bytes().0 / u64::from(FILE_BYTES) + parts.len() as u64
    });
}

#[test]
fn nearly_full_cluster_empties_quarantines_each_heartbeat_while_shards_are_in_progress_and_shortly_after() {
    assert_table(&[(900, (true, 2, 3)), (800, (false, 0, 0))], |used| {
        let mut f = sparse_stripes(&[3, 3]);
        f.fill_all(used);
        f.held.extend([Kind::EmptyQuarantine, Kind::Try]);
        f.change_volume(1, |disk| disk.quarantine_bytes = 1);
        let (_, after) = f.first_step();
        assert!(f.take(Kind::EmptyQuarantine).is_empty());
        f.rig.send_request(MasterRequest::ListParts { after, limit: 1_000, dead_percent: 20 });
        let during = f.take_after(2 * HEARTBEAT, Kind::EmptyQuarantine).len();
        let uses_reserve = f.rig.master.cluster.is_space_needed();
        f.take(Kind::Try).iter().for_each(|order| f.execute(order));
        f.take_after(STEP, Kind::EmptyQuarantine);
        let later = f.take_after(10 * HEARTBEAT, Kind::EmptyQuarantine).len();
        assert!(!f.rig.master.cluster.is_space_needed());
        (uses_reserve, during, later)
    });
}

#[test]
fn compaction_of_encoded_data_pauses_for_an_hour_after_a_stripe_was_left_unencoded() {
    let mut f = sparse_stripes(&[3; 4]);
    let (shards, _) = f.first_step();
    f.held.push(Kind::Confirm);
    shards.iter().for_each(|chunk| f.retire(*chunk));
    f.run(5 * STEP);
    f.skip(120_000 - 6 * STEP);
    assert!(f.rig.master.leader.compaction.is_encoding(shards[0]));
    f.run(STEP);
    assert!(!f.rig.master.leader.compaction.is_encoding(shards[0]));
    f.skip(3_600_000 - 120_000 - STEP);
    assert_eq!(f.pace(Some(1), false), Pace::Stop);
    f.run(STEP);
    assert_eq!(f.pace(Some(1), false), Pace::Continue);
}

#[test]
fn new_chunk_is_not_made_cold_if_one_of_its_files_needs_replicas() {
    for is_set_before_the_move in [true, false] {
        let mut f = sparse_stripes(&[3, 3]);
        let ((_, after), _) = f.list_extents(None, 1_000, 20);
        let ((parts, after), _) = f.list_extents(after, 1_000, 20);
        let set_class = |f: &mut Fixture| f.rig.set_class("/0-5", Some(StorageClass::Standard), 4);
        if is_set_before_the_move {
            set_class(&mut f);
        }
        let shards = f.move_extents(&parts);
        if !is_set_before_the_move {
            set_class(&mut f);
            f.run(3 * STEP);
        }
        // The other shard has no partner, so there is nothing to wait for.
        let ((_, next), time) = f.list_extents(after, 1_000, 20);
        assert!(next.is_none() && time < 1_000, "{is_set_before_the_move}: {time}");
        let class = |chunk: &ChunkId| f.rig.master.catalog().chunk(*chunk).unwrap().class;
        assert_eq!(Vec::from_iter(shards.iter().map(class)), [StorageClass::Standard, StorageClass::Cold]);
    }
}

#[test]
fn mixed_chunk_is_no_longer_counted_once_its_classes_are_separated() {
    let (mut f, chunk) = mixed_pack();
    let ((parts, next), _) = f.list_extents(None, 1_000, 50);
    assert_eq!((parts.len(), parts[0].chunk, next), (10, chunk, None));
    assert_eq!((f.move_extents(&parts[..1]).len(), f.rig.status().mixed_chunks), (1, 0));
    assert!(f.rig.status().classes_pending);
    f.run(1_000);
    let status = f.rig.status();
    let class = f.rig.master.catalog().chunk(chunk).unwrap().class;
    assert_eq!((status.mixed_chunks, class), (0, StorageClass::Standard));
}

#[test]
fn chunk_that_stays_mixed_after_three_compactions_is_left_alone_for_ten_minutes_or_until_a_class_is_set() {
    let rows: &[(&str, Event, _)] = &[
        ("almost ten minutes", |f| f.skip(600_000 - STEP), 0),
        ("ten minutes", |f| f.skip(600_000), 1),
        (
            "class set",
            |f| {
                f.rig.set_class("/1", Some(StorageClass::Hot), 0);
                f.run(1_000);
            },
            1,
        ),
    ];
    assert_events(rows, |event| {
        let (mut f, _) = mixed_pack();
        for mixed in [1, 1, 0] {
            f.list_extents(None, 1_000, 50);
            assert_eq!(f.rig.status().mixed_chunks, mixed);
        }
        event(&mut f);
        f.rig.status().mixed_chunks
    });
}

#[test]
fn files_in_the_trash_do_not_keep_their_new_chunk_from_being_encoded() {
    let mut f = sparse_stripes(&[3, 3]);
    ["/0-3", "/1-9"].into_iter().for_each(|path| _ = f.rig.delete(path, false));
    let (shards, after) = f.first_step();
    let ((_, next), _) = f.list_extents(after, 1_000, 20);
    assert_eq!((next, &f.stripes()[0][..2], f.cold_status().coded_bytes), (None, &shards[..], 1_400_000));
}

#[test]
fn cold_data_that_cannot_be_encoded_is_released_at_once_and_stays_cold() {
    let mut f = Fixture::new("aaa", config());
    f.packed_files("/", 100);
    f.rig.set_class("/", Some(StorageClass::Cold), 0);
    f.run(1_000);
    (0..5).for_each(|n| f.purge(&format!("/{n}")));
    f.run(1_000);
    let ((parts, next), _) = f.list_extents(None, 1_000, 20);
    let chunk = f.move_extents(&parts)[0];
    assert_eq!((parts.len(), next, f.rig.master.leader.compaction.is_encoding(chunk)), (5, None, true));
    f.retire(chunk);
    f.run(2 * STEP);
    let class = f.rig.master.catalog().chunk(chunk).unwrap().class;
    assert_eq!((class, f.rig.master.leader.compaction.is_encoding(chunk)), (StorageClass::Cold, false));
}

#[test]
fn moved_cold_files_are_pending_and_no_mixed_chunk_is_offered_while_a_step_is_being_written() {
    let mut f = sparse_stripes(&[3, 3]);
    let (shards, _) = f.first_step();
    shards.iter().for_each(|chunk| f.retire(*chunk));
    let answer = f.rig.call(MasterRequest::CheckClass { path: "/0-9".into(), after: None });
    assert!(matches!(answer, Ok(MasterReply::ClassProgress(ClassProgress { pending: 1, .. }))), "{answer:?}");
    f.packed_files("/mixed", 100);
    f.rig.set_class("/mixed0", Some(StorageClass::Hot), 0);
    f.run(2_000);
    assert_eq!(
        (f.rig.master.leader.class_scan.mixed_class_chunks().count(), f.rig.status().mixed_chunks),
        (1, 0)
    );
    f.skip(18_000);
    assert_eq!(f.rig.status().mixed_chunks, 1);
}
