//! Tests of checkpoints, which startup loads instead of replaying the whole log.

use super::*;

/// Returns a master that has written several checkpoints, and the directories that it created.
fn checkpointed() -> (Rig, Vec<String>) {
    let config = MasterConfig { log_segment_bytes: 500, checkpoint_bytes: 1_500, ..MasterConfig::default() };
    let mut rig = Rig::started(MemoryDisk::new(), config);
    let mut names = Vec::new();
    for n in 0..60 {
        names.push(format!("/directory-{n}"));
        assert_eq!(rig.mkdir(&names[n]), Ok(MasterReply::Done));
        rig.advance(300, &[]);
    }
    (rig, names)
}

fn flip(rig: &mut Rig, name: &str, at: usize) {
    let file = rig.disk.edit(name);
    let last = file.len() - 1;
    file[at.min(last)] ^= 1;
}

#[test]
fn a_start_reads_the_checkpoint_and_the_end_of_the_log() {
    let (mut rig, names) = checkpointed();
    assert_eq!(rig.files("checkpoint-").len(), 2, "the newest and the one before");
    assert!(rig.files("master-00000000000000000001.log").is_empty(), "{:?}", rig.files("master-"));
    let applied = rig.master.applied_index();
    let last = rig.requests;
    rig.restart();
    assert_eq!(
        rig.master.applied_index(),
        applied + 2,
        "one record for the start and one for the clock step"
    );
    for (request, path) in (last + 1 - names.len() as u64..).zip(&names) {
        assert!(rig.exists(path));
        // A retried request gets its original response.
        rig.send_numbered(request, mkdir(path));
        assert_eq!(rig.take_result(request), Some(Ok(MasterReply::Done)));
    }
}

#[test]
fn a_damaged_checkpoint_is_replaced_by_the_one_before_and_the_log() {
    for at in [3, 20, 60, 400] {
        let (mut rig, names) = checkpointed();
        let found = rig.files("checkpoint-");
        flip(&mut rig, &found[1], at);
        let mut both = rig.fork(rig.now);
        rig.restart();
        assert!(rig.master.is_ready(), "{:?}", rig.halted);
        assert!(names.iter().all(|name| rig.exists(name)), "byte {at}");
        flip(&mut both, &found[0], at);
        let mut rig = both;
        rig.restart();
        let (reason, failed) = rig.halted.clone().expect("a halt, because no checkpoint is usable");
        assert!(failed && found.iter().all(|name| reason.contains(&**name)), "{reason}");
    }
}

#[test]
fn checkpoint_that_finds_no_space_is_retried_and_blocks_nothing() {
    let (mut rig, _) = checkpointed();
    rig.disk_held = true;
    while !rig.held.iter().any(|(_, request)| format!("{request:?}").contains("checkpoint.new")) {
        rig.send_request(mkdir(&format!("/more-{}", rig.requests)));
        (0..4).for_each(|_| rig.step_disk());
        rig.advance(300, &[]);
    }
    rig.fail_disk(DiskError::NoSpace);
    rig.release_disk();
    assert_eq!(rig.mkdir("/last"), Ok(MasterReply::Done));
    assert!(rig.files("checkpoint.new").is_empty());
    let before = rig.files("checkpoint-");
    rig.advance(61_000, &[]);
    assert_ne!(rig.files("checkpoint-"), before, "the checkpoint is retried, even without new changes");
    rig.restart();
    assert!(rig.exists("/last"));
}
