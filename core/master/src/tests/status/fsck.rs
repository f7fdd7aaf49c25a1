//! What `fsck` finds, and how its findings are paged.

use super::*;

#[test]
fn fsck_finds_missing_chunks_after_the_servers_died() {
    let (mut rig, sealed) = file_on_three(3);
    rig.advance(20_000, &[]);
    let (findings, None) = rig.fsck(None, 100) else { panic!("one page") };
    assert_eq!(findings.len(), 1);
    assert_eq!((findings[0].chunk, findings[0].problem), (sealed.chunk, Problem::Missing));
    assert_eq!(findings[0].path.as_deref(), Some("/f"));
    assert_eq!(rig.status().missing, 1);
}

#[test]
fn fsck_does_not_report_a_readable_chunk_as_missing() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    let request = rig.send_request(seal(upload, &grant));
    rig.vote_on_three_servers(&grant, prefix(9));
    assert!(matches!(rig.take_result(request), Some(Ok(MasterReply::Sealed(_)))));
    // The replicas that voted serve the sealed chunk before they have reported the seal.
    let (findings, _) = rig.fsck(None, 100);
    let problems: Vec<_> = findings.iter().map(|f| (f.problem, f.good)).collect();
    assert_eq!(problems, [(Problem::UnderReplicated, 0)]);
}

#[test]
fn fsck_pages_cover_every_chunk_once() {
    let mut rig = Rig::with_servers(3);
    let chunks: Vec<ChunkId> = (0..5).map(|n| rig.open_log(&format!("/log{n}"), 2).1.chunk).collect();
    rig.advance(60_000, &[1, 2]);
    for limit in 1..=6 {
        let found = fsck(&mut rig, limit).into_iter().map(|(chunk, ..)| chunk);
        assert_eq!(Vec::from_iter(found), chunks, "{limit} per page");
    }
}

#[test]
fn fsck_names_each_file_beyond_the_sealed_length_of_its_chunk() {
    let mut rig = Rig::with_servers(3);
    let (pack, grant) = begin_pack(&mut rig);
    make(&mut rig, pack, &["/a", "/b", "/c", "/d"]);
    assert_eq!(fsck(&mut rig, 500), []);
    rig.send_request(seal_tail(pack, &grant));
    // The disks that held the rest of the chunk are lost.
    rig.vote_on_three_servers(&grant, prefix(25));
    let sealed = rig.master.catalog().sealed(grant.chunk).expect("a sealed chunk");
    assert_eq!(sealed.length, 25);
    rig.block_report_on_three(&[sealed]);
    let lacking = ["/c", "/d"].map(|path| (grant.chunk, path.into(), Problem::Missing));
    for limit in [500, 2, 1] {
        assert_eq!(fsck(&mut rig, limit), lacking, "{limit} per page");
    }
    rig.advance(1_000, &[1, 2, 3]);
    assert_eq!(rig.status().missing, 1);
    let mut next_leader = rig.fork(rig.now);
    next_leader.restart_with(&[1, 2, 3]);
    next_leader.block_report_on_three(&[sealed]);
    next_leader.advance(1_000, &[1, 2, 3]);
    assert_eq!(next_leader.status().missing, 1);
    for path in ["/c", "/d"] {
        let entry = rig.delete(path, false);
        assert_eq!(fsck(&mut rig, 500).len(), if path == "/c" { 2 } else { 1 }, "{path} can be restored");
        rig.call(MasterRequest::PurgeTrash { entries: [entry].to_vec() }).unwrap();
        rig.advance(10_000, &[1, 2, 3]);
    }
    assert_eq!((fsck(&mut rig, 500), rig.status().missing), (Vec::new(), 0));
}

#[test]
fn fsck_names_each_file_of_a_missing_shared_chunk() {
    let mut rig = Rig::with_servers(3);
    let (pack, grant) = begin_pack(&mut rig);
    make(&mut rig, pack, &["/a", "/b"]);
    rig.send_request(seal_tail(pack, &grant));
    rig.vote_on_three_servers(&grant, prefix(20));
    rig.call(MasterRequest::EndPack { pack }).unwrap();
    rig.advance(20_000, &[]);
    let found = fsck(&mut rig, 500);
    assert!(found.iter().all(|(found, _, problem)| (*found, *problem) == (grant.chunk, Problem::Missing)));
    let paths: Vec<_> = found.iter().map(|(_, path, _)| path.as_str()).collect();
    assert_eq!(paths, ["shared by files", "/a", "/b"]);
}

#[test]
fn fsck_lists_a_tail_that_damaged_replicas_keep_from_being_sealed() {
    let (mut rig, file, grant) = Rig::with_log(3);
    rig.send_request(seal_tail(file, &grant));
    for (member, vote) in grant.members.iter().zip([prefix(9), Vote::Damaged, Vote::Damaged]) {
        rig.vote(&grant, member.server.0, vote);
    }
    rig.advance(120_000, &[1, 2, 3]);
    let found: Vec<_> =
        rig.fsck(None, 10).0.iter().map(|finding| (finding.chunk, finding.problem, finding.good)).collect();
    assert_eq!(found, [(grant.chunk, Problem::Missing, 0)]);
}

#[test]
fn fsck_reports_an_upload_that_has_been_silent_for_half_of_its_lifetime() {
    let mut f = Fixture::new("aaa", MasterConfig { upload_expiry_ms: 1_000, ..config() });
    f.rig.open_chunk("/f", 2);
    let problems = [499, 1].map(|ms| {
        f.rig.advance(ms, &[]);
        f.rig.fsck(None, 10).0.pop().map(|finding| finding.problem)
    });
    assert_eq!(problems, [None, Some(Problem::Unsettled)]);
}

/// The numbers of under-replicated and missing chunks, and the problems that `fsck` lists.
fn problems(f: &mut Fixture) -> (u64, u64, Vec<Problem>) {
    let status = f.rig.status();
    let findings = f.rig.fsck(None, 10).0.into_iter().map(|finding| finding.problem);
    (status.under_replicated, status.missing, findings.collect())
}

#[test]
fn open_chunk_of_an_idle_upload_is_repaired_or_counts_as_under_replicated() {
    let rows = [(1, (0, 0, Vec::new())), (2, (1, 0, Vec::from([Problem::UnderReplicated])))];
    assert_table(&rows, |dead| {
        let mut f = Fixture::new("aaa", config());
        let (_, grant) = f.rig.open_chunk("/f", 2);
        f.add_servers("aa");
        (1..=dead).for_each(|server| f.stop(server));
        f.run(3 * DEAD_AFTER);
        assert_eq!(f.holders(grant.chunk).len() == 3, dead == 1);
        problems(&mut f)
    });
}

#[test]
fn upload_that_has_lost_its_replicas_for_good_does_not_count_as_under_replicated() {
    let mut f = Fixture::new("aaa", config());
    f.held.push(Kind::Fence);
    f.rig.open_chunk("/f", 2);
    for server in 1..=3 {
        f.change_volume(server, |disk| disk.volume = VolumeId(90 + server));
    }
    f.run(STEP);
    assert_eq!(problems(&mut f), (0, 0, Vec::from([Problem::Unsettled])));
}

#[test]
fn open_pack_with_one_survivor_is_missing_only_if_that_lacks_referenced_bytes() {
    let rows = [(20, (1, 0, Problem::UnderReplicated)), (19, (0, 1, Problem::Missing))];
    assert_table(&rows, |length| {
        let mut f = Fixture::new("aaa", config());
        let (pack, grant) = begin_pack(&mut f.rig);
        make(&mut f.rig, pack, &["/a", "/b"]);
        f.lengths.insert(grant.chunk, length);
        (1..=2).for_each(|server| f.stop(server));
        f.run(DEAD_AFTER + STEP);
        let (under_replicated, missing, findings) = problems(&mut f);
        (under_replicated, missing, findings[0])
    });
}
