//! What replicas are on, how many a class wants, and disks of which some are full.

mod groups;

use alloc::string::String;
use alloc::vec::Vec;

use super::rig::{Rig, conn, heartbeat, volumes};
use super::space::file;
use crate::id::{ExclusiveWriter, ServerId, VolumeId};
use crate::message::{
    DropReason, FromServer, Keeping, MasterReply, MasterRequest, Medium, SealedChunk, StorageClass,
    StorageOptions, ToServer, VolumeStatus,
};

/// A second volume of each server has ten times its number, and one.
fn on(server: u64, second: bool, medium: Medium, used_percent: u64) -> VolumeStatus {
    let total_bytes = 1 << 40;
    VolumeStatus {
        volume: VolumeId(server * 10 + u64::from(second)),
        total_bytes,
        free_bytes: total_bytes / 100 * (100 - used_percent),
        medium: Some(medium),
        ..volumes(server)[0]
    }
}

/// Time passes while servers tell of these volumes.
fn pass(rig: &mut Rig, seconds: u64, servers: &[(u64, &[VolumeStatus])]) {
    for second in 0..seconds {
        for (server, volumes) in servers {
            rig.message(conn(*server), heartbeat(1_000 + second, 0, volumes.to_vec()));
        }
        rig.pass(1_000, &[]);
    }
}

/// Who was told to make a copy of a chunk: on which volume, and whether it has one on another.
fn copies(rig: &mut Rig, server: u64, sealed: SealedChunk) -> Vec<(VolumeId, bool)> {
    let copy = |order| match order {
        ToServer::Copy { sealed: of, volume, moves, .. } if of == sealed => Some((volume, moves)),
        _ => None,
    };
    rig.orders(server).into_iter().filter_map(copy).collect()
}

fn made(rig: &mut Rig, server: u64, sealed: SealedChunk) {
    rig.sealed_on(server, sealed);
    rig.message(conn(server), FromServer::CopyDone { target: sealed, error: None });
}

fn set_class(rig: &mut Rig, path: &str, class: Option<StorageClass>, replicas: u8) {
    rig.call(MasterRequest::SetClass { path: path.into(), class, replicas }).unwrap();
}

#[test]
fn what_is_in_memory_counts_as_long_as_there_is_nothing_else() {
    let mut rig = Rig::with_servers(3);
    let sealed = file(&mut rig, "/f");
    let ram = [1, 2, 3].map(|n| [on(n, false, Medium::Ram, 1)]);
    let mut servers: Vec<(u64, &[VolumeStatus])> = (1..).zip(ram.iter().map(|ram| &ram[..])).collect();
    pass(&mut rig, 2, &servers);
    assert_eq!(rig.master.good_replicas(sealed.chunk), 3);
    rig.open_chunk("/in-memory", 2);

    rig.register(4, 4);
    let disk = [on(4, false, Medium::Hdd, 1)];
    servers.push((4, &disk));
    pass(&mut rig, 6, &servers);
    assert_eq!(rig.master.good_replicas(sealed.chunk), 0);
    assert_eq!(copies(&mut rig, 4, sealed), [(VolumeId(40), false)]);
    made(&mut rig, 4, sealed);
    assert_eq!(rig.master.good_replicas(sealed.chunk), 1);

    // A server with a disk beside its memory takes what it has there.
    let both = [on(1, false, Medium::Ram, 1), on(1, true, Medium::Hdd, 1)];
    servers[0].1 = &both;
    rig.orders(1);
    pass(&mut rig, 3, &servers);
    assert_eq!(copies(&mut rig, 1, sealed), [(VolumeId(11), true)]);
    let (_, grant) = rig.open_chunk("/on-disks", 2);
    let on: Vec<VolumeId> = grant.members.iter().map(|member| member.volume).collect();
    assert!(on.len() == 2 && on.contains(&VolumeId(11)) && on.contains(&VolumeId(40)), "{on:?}");
}

#[test]
fn a_class_says_how_many_replicas_there_are() {
    let mut rig = Rig::with_servers(3);
    rig.mkdir("/d").unwrap();
    let sealed = file(&mut rig, "/d/f");
    rig.register(4, 4);
    let all = [1, 2, 3, 4];
    rig.pass(3_000, &all);
    let replication = |rig: &mut Rig| match rig.call(MasterRequest::Stat { path: "/d/f".into() }) {
        Ok(MasterReply::Status(status)) => status.replication,
        other => panic!("{other:?}"),
    };
    set_class(&mut rig, "/d", Some(StorageClass::Standard), 4);
    rig.pass(2_000, &all);
    assert_eq!(replication(&mut rig), 4);
    assert_eq!(copies(&mut rig, 4, sealed), [(VolumeId(40), false)]);
    made(&mut rig, 4, sealed);
    all.iter().for_each(|n| drop(rig.orders(*n)));

    set_class(&mut rig, "/d", Some(StorageClass::Standard), 2);
    rig.pass(40_000, &all);
    assert_eq!((replication(&mut rig), rig.master.good_replicas(sealed.chunk)), (2, 2));
    let excess = |order: &ToServer| matches!(order, ToServer::Drop { reason: DropReason::Excess, .. });
    let drops: usize = all.iter().map(|n| rig.orders(*n).iter().filter(|order| excess(order)).count()).sum();
    assert_eq!(drops, 2);

    let shown =
        |rig: &mut Rig, path: &str| match rig.call(MasterRequest::ListClasses { path: Some(path.into()) }) {
            Ok(MasterReply::Classes { classes }) => (classes[0].from.clone(), classes[0].keeping),
            other => panic!("{other:?}"),
        };
    let two = Keeping { class: StorageClass::Standard, replicas: 2 };
    assert_eq!(shown(&mut rig, "/d/f"), ("/d".into(), two));
    let (_, grant) = rig.open_chunk("/d/new", 2);
    assert_eq!((grant.replication, grant.members.len()), (2, 2));
    rig.restart();
    rig.register(1, 1);
    assert_eq!(shown(&mut rig, "/d/f"), ("/d".into(), two));
    set_class(&mut rig, "/d", None, 0);
    assert_eq!(shown(&mut rig, "/d/f"), (String::new(), Keeping { replicas: 3, ..two }));
    rig.pass(4_000, &[1]);
    assert_eq!((replication(&mut rig), rig.master.catalog().chunk(sealed.chunk).unwrap().goal), (3, 3));
}

#[test]
fn a_class_with_more_replicas_than_servers_is_refused() {
    let mut rig = Rig::with_servers(4);
    let set = |rig: &mut Rig, replicas| {
        rig.call(MasterRequest::SetClass { path: "/".into(), class: Some(StorageClass::Hot), replicas })
    };
    assert!(alloc::format!("{:?}", set(&mut rig, 5)).contains("at most 4 are possible"));
    set(&mut rig, 4).unwrap();
    rig.call(MasterRequest::Drain { server: ServerId(4), draining: true }).unwrap();
    assert!(alloc::format!("{:?}", set(&mut rig, 4)).contains("at most 3 are possible"));
}

#[test]
fn a_cluster_of_memory_goes_on_without_a_server_that_the_next_master_never_meets() {
    let mut rig = Rig::with_servers(3);
    let ram = [1, 2, 3].map(|n| [on(n, false, Medium::Ram, 1)]);
    let servers: Vec<(u64, &[VolumeStatus])> = (1..).zip(ram.iter().map(|ram| &ram[..])).collect();
    pass(&mut rig, 4, &servers);
    rig.restart();
    (1..=2).for_each(|n| rig.register(n, n));
    pass(&mut rig, 4, &servers[..2]);
    assert_eq!(rig.open_chunk("/f", 2).1.members.len(), 2);
    pass(&mut rig, 2, &[servers[0], (2, &[on(2, false, Medium::Hdd, 1)])]);
    assert!(!rig.master.catalog().is_memory_only());
}

#[test]
fn chunks_go_to_racks_that_were_added() {
    let mut rig = Rig::with_servers(3);
    let sealed = file(&mut rig, "/f");
    let lacks = |rig: &mut Rig| match rig.call(MasterRequest::Fsck { after: None, limit: 10 }) {
        Ok(MasterReply::Findings { findings, .. }) => {
            findings.iter().map(|f| f.lacks_racks).collect::<Vec<_>>()
        }
        other => panic!("{other:?}"),
    };
    let told = |rig: &mut Rig| match rig.call(MasterRequest::ClusterStatus) {
        Ok(MasterReply::Cluster(status)) => status.few_racks,
        other => panic!("{other:?}"),
    };
    assert_eq!(lacks(&mut rig), []);
    rig.register_in("b", 4, 4, 4, None);
    rig.register_in("c", 5, 5, 5, None);
    let all = [1, 2, 3, 4, 5];
    for left in [2, 1] {
        rig.pass(3_000, &all);
        assert_eq!((lacks(&mut rig), told(&mut rig)), (Vec::from([left]), 1));
        let asked: Vec<u64> = all.into_iter().filter(|n| !copies(&mut rig, *n, sealed).is_empty()).collect();
        assert!(matches!(asked[..], [4 | 5]), "{asked:?}");
        made(&mut rig, asked[0], sealed);
    }
    rig.pass(3_000, &all);
    let racks: Vec<&str> = rig.master.good_places(sealed.chunk).into_iter().map(|(_, rack)| rack).collect();
    assert_eq!(racks, ["r", "b", "c"]);
    assert_eq!((lacks(&mut rig), told(&mut rig)), (Vec::new(), 0));
}

#[test]
fn a_copy_that_can_get_on_an_ssd_waits_for_none_that_cannot() {
    let mut rig = Rig::with_servers(3);
    let sealed = file(&mut rig, "/f");
    let slow = [1, 2].map(|n| [on(n, false, Medium::Hdd, 1)]);
    let both = [on(3, false, Medium::Hdd, 1), on(3, true, Medium::Ssd, 1)];
    let servers: [(u64, &[VolumeStatus]); 3] = [(1, &slow[0]), (2, &slow[1]), (3, &both)];
    pass(&mut rig, 2, &servers);
    set_class(&mut rig, "/f", Some(StorageClass::Hot), 0);
    pass(&mut rig, 3, &servers);
    assert_eq!(copies(&mut rig, 3, sealed), [(VolumeId(31), true)]);
}

#[test]
fn chunks_leave_a_full_disk_for_an_empty_one() {
    let mut rig = Rig::with_servers(3);
    let sealed = file(&mut rig, "/f");
    rig.register(4, 4);
    let disks = [[80], [40], [40], [10]].map(|[used]| used);
    let disks: Vec<[VolumeStatus; 1]> =
        (1..).zip(disks).map(|(n, used)| [on(n, false, Medium::Hdd, used)]).collect();
    let servers: Vec<(u64, &[VolumeStatus])> = (1..).zip(disks.iter().map(|disk| &disk[..])).collect();
    pass(&mut rig, 3, &servers);
    assert_eq!(copies(&mut rig, 4, sealed), [(VolumeId(40), false)]);
    let Ok(MasterReply::Cluster(status)) = rig.call(MasterRequest::ClusterStatus) else { panic!("a status") };
    assert!(status.moves == 1 && status.bytes_to_move > 100 << 30, "{status:?}");
    rig.orders(1);
    made(&mut rig, 4, sealed);
    pass(&mut rig, 3, &servers);
    let drops: Vec<ToServer> = rig.orders(1);
    assert!(matches!(drops[..], [ToServer::Drop { reason: DropReason::Excess, .. }]), "{drops:?}");
    assert_eq!(rig.master.good_replicas(sealed.chunk), 3);
    assert!(rig.master.good_places(sealed.chunk).iter().all(|(id, _)| *id != ServerId(1)));
}

#[test]
fn nothing_moves_while_a_chunk_could_be_repaired() {
    let mut rig = Rig::with_servers(3);
    let (first, second) = (file(&mut rig, "/first"), file(&mut rig, "/second"));
    rig.lose(3);
    let disks: Vec<[VolumeStatus; 1]> =
        (1..).zip([80, 40, 40, 10]).map(|(n, used)| [on(n, false, Medium::Hdd, used)]).collect();
    let all: Vec<(u64, &[VolumeStatus])> = (1..).zip(disks.iter().map(|disk| &disk[..])).collect();
    pass(&mut rig, 17, &all[..2]);
    rig.register(4, 4);
    pass(&mut rig, 2, &[all[0], all[1], all[3]]);
    let repaired = copies(&mut rig, 4, first).len() + copies(&mut rig, 4, second).len();
    let Ok(MasterReply::Cluster(status)) = rig.call(MasterRequest::ClusterStatus) else { panic!("a status") };
    assert!(repaired > 0 && status.moves == 0, "{repaired} {status:?}");
}

/// Four servers, each with a disk and memory.
fn disks_and_memory() -> Vec<[VolumeStatus; 2]> {
    (1..=4).map(|n| [on(n, false, Medium::Hdd, 1), on(n, true, Medium::Ram, 1)]).collect()
}

/// A file in memory alone, and who has it.
fn scratch_file(rig: &mut Rig, servers: &[(u64, &[VolumeStatus])]) -> (SealedChunk, Vec<u64>) {
    rig.mkdir("/scratch").unwrap();
    set_class(rig, "/scratch", Some(StorageClass::Scratch), 0);
    pass(rig, 1, servers);
    let (upload, grant) = rig.open_chunk("/scratch/f", 2);
    assert!(grant.members.len() == 2 && grant.members.iter().all(|m| m.volume.0 % 10 == 1), "{grant:?}");
    let (chunk, version) = (grant.chunk, grant.version);
    let seal = rig.ask(MasterRequest::SealChunk { upload, chunk, version, length: None });
    for member in &grant.members {
        rig.vote(&grant, member.server.0, super::rig::prefix(5));
    }
    pass(rig, 2, servers);
    let Some(Ok(MasterReply::Sealed(sealed))) = rig.answer(seal) else { panic!("sealed") };
    rig.call(MasterRequest::CompleteUpload { upload, length: 5 }).unwrap();
    let holders: Vec<u64> = grant.members.iter().map(|member| member.server.0).collect();
    for n in &holders {
        let report = super::rig::replica(*n, sealed, crate::message::ReplicaState::Sealed);
        let report = crate::message::ReplicaReport { volume: VolumeId(n * 10 + 1), ..report };
        rig.message(conn(*n), FromServer::ReplicaChanged(report));
    }
    (sealed, holders)
}

#[test]
fn files_in_memory_alone_are_nobodys_loss() {
    let mut rig = Rig::with_servers(4);
    let both = disks_and_memory();
    let servers: Vec<(u64, &[VolumeStatus])> = (1..).zip(both.iter().map(|both| &both[..])).collect();
    let (sealed, holders) = scratch_file(&mut rig, &servers);
    let status = |rig: &mut Rig| match rig.call(MasterRequest::ClusterStatus) {
        Ok(MasterReply::Cluster(status)) => (status.missing, status.under_replicated, status.lost_scratch),
        other => panic!("{other:?}"),
    };
    pass(&mut rig, 2, &servers);
    assert_eq!((rig.master.good_replicas(sealed.chunk), status(&mut rig)), (2, (0, 0, 0)));

    // Both machines lose their power.
    for n in &holders {
        let gone = crate::message::ReplicaState::Gone;
        rig.message(conn(*n), FromServer::ReplicaChanged(super::rig::replica(*n, sealed, gone)));
    }
    assert_eq!(status(&mut rig), (0, 0, 1));
    set_class(&mut rig, "/scratch", Some(StorageClass::Standard), 0);
    pass(&mut rig, 2, &servers);
    assert_eq!(status(&mut rig), (1, 1, 0), "what was to last by then is missing");
}

#[test]
fn what_was_lost_with_its_memory_goes_after_a_day() {
    let mut rig = Rig::with_servers(4);
    let both = disks_and_memory();
    let servers: Vec<(u64, &[VolumeStatus])> = (1..).zip(both.iter().map(|both| &both[..])).collect();
    let (sealed, holders) = scratch_file(&mut rig, &servers);
    for (n, _) in &servers {
        rig.message(conn(*n), FromServer::BlockReport { report: 1, replicas: Vec::new(), last: true });
    }
    for n in &holders {
        let gone = super::rig::replica(*n, sealed, crate::message::ReplicaState::Gone);
        rig.message(conn(*n), FromServer::ReplicaChanged(gone));
    }
    pass(&mut rig, 23 * 60 * 60, &servers);
    assert!(rig.exists("/scratch/f"));
    pass(&mut rig, 60 * 60 + 10, &servers);
    assert!(!rig.exists("/scratch/f"));
}

#[test]
fn what_has_left_scratch_is_safe_once_most_replicas_are_on_disks() {
    let mut rig = Rig::with_servers(4);
    let both = disks_and_memory();
    let servers: Vec<(u64, &[VolumeStatus])> = (1..).zip(both.iter().map(|both| &both[..])).collect();
    let (sealed, holders) = scratch_file(&mut rig, &servers);
    for (n, _) in &servers {
        rig.message(conn(*n), FromServer::BlockReport { report: 1, replicas: Vec::new(), last: true });
    }
    let progress = |rig: &mut Rig| match rig.call(MasterRequest::CheckClass { path: "/".into(), after: None })
    {
        Ok(MasterReply::ClassProgress(progress)) => (progress.in_memory, progress.pending),
        other => panic!("{other:?}"),
    };
    assert_eq!(progress(&mut rig), (0, 0));
    rig.call(MasterRequest::Rename { from: "/scratch/f".into(), to: "/f".into(), replace: false }).unwrap();
    for server in (1..=4).filter(|server| !holders.contains(server)) {
        assert_eq!(progress(&mut rig), (1, 1));
        pass(&mut rig, 1, &servers);
        made(&mut rig, server, sealed);
    }
    assert_eq!(progress(&mut rig), (0, 1));
}

#[test]
fn what_leaves_memory_is_to_last_at_once() {
    let mut rig = Rig::with_servers(4);
    let both = disks_and_memory();
    let servers: Vec<(u64, &[VolumeStatus])> = (1..).zip(both.iter().map(|both| &both[..])).collect();
    let (sealed, _) = scratch_file(&mut rig, &servers);
    let keeping = |rig: &Rig| rig.master.catalog().chunk(sealed.chunk).map(|chunk| chunk.keeping());
    assert_eq!(keeping(&rig), Some(Keeping { class: StorageClass::Scratch, replicas: 2 }));
    let sources = Vec::from([String::from("/scratch/f")]);
    rig.call(MasterRequest::Concat { sources, to: "/copy".into(), replace: false, mode: 0o644 }).unwrap();
    assert_eq!(keeping(&rig), Some(Keeping { class: StorageClass::Standard, replicas: 3 }));

    // So is what was appended to a log, wherever it goes.
    let options = StorageOptions::default();
    let created = rig.call(MasterRequest::CreateFile { path: "/scratch/log".into(), mode: 0o644, options });
    let Ok(MasterReply::Status(log)) = created else { panic!("{created:?}") };
    let tail = MasterRequest::OpenTail { file: log.id, term: ExclusiveWriter::NONE, avoid: Vec::new() };
    rig.call(tail).unwrap();
    let seals = |rig: &Rig| rig.master.table_sizes().into_iter().find(|(name, _)| *name == "seals");
    pass(&mut rig, 2, &servers);
    assert_eq!(seals(&rig), Some(("seals", 0)));
    let (from, to) = ("/scratch/log".into(), "/log".into());
    rig.call(MasterRequest::Rename { from, to, replace: false }).unwrap();
    pass(&mut rig, 2, &servers);
    assert_eq!(seals(&rig), Some(("seals", 1)));
}
