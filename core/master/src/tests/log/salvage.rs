//! Tests of a master whose log is lost while it runs.

use super::*;

fn assert_is_saved(mut rig: Rig, paths: &[String]) {
    rig.release_disk();
    let (reason, failed) = rig.halted.clone().expect("the master halts");
    assert!(failed && reason.contains("all acknowledged changes were saved"), "{reason}");
    rig.power_loss(0);
    assert!(rig.master.is_ready(), "{:?}", rig.halted);
    assert!(paths.iter().all(|path| rig.exists(path)));
    assert!(rig.files(".taken").is_empty());
}

#[test]
fn acknowledged_changes_survive_the_removal_of_the_log() {
    let mut rig = Rig::new();
    let paths = ["/a".to_string(), "/b".to_string()];
    paths.iter().for_each(|path| drop(rig.mkdir(path).unwrap()));
    rig.disk.find(".log").iter().for_each(|segment| rig.disk.delete(segment));
    let request = rig.send_request(mkdir("/late"));
    assert_eq!(rig.take_result(request), None);
    assert_is_saved(rig, &paths);
}

#[test]
fn acknowledged_changes_survive_a_truncation_at_any_step_of_a_checkpoint() {
    for steps in 0..8 {
        let mut rig =
            Rig::started(MemoryDisk::new(), MasterConfig { checkpoint_bytes: 1, ..fast_start_config() });
        let paths: Vec<String> = (0..3).map(|number| format!("/{number}")).collect();
        paths.iter().for_each(|path| drop(rig.mkdir(path).unwrap()));
        rig.disk_held = true;
        rig.advance(1_000, &[]);
        (0..steps).for_each(|_| rig.step_disk());
        let active = rig.files(".log").pop().unwrap();
        rig.disk.edit(&active).truncate(HEADER_BYTES as usize);
        rig.report_overwritten(&active);
        assert_is_saved(rig, &paths);
    }
}
