//! A master's readiness from its start to its shutdown, and its handling of misdirected messages.

use super::*;
use crate::{MasterCall, MasterCallReply};
use cairn_core_testkit::effects_of;
use cairn_core_types::machine::{Effect, Input, Machine};

/// Why the health check fails, if it does.
fn unready(rig: &Rig) -> Option<String> {
    let call = Input::Call { call: CallId(9), request: MasterCall::Metrics };
    let ready =
        effects_of(&mut rig.master.clone(), rig.now, call).into_iter().find_map(|effect| match effect {
            Effect::Reply { response: MasterCallReply::Metrics { ready, .. }, .. } => Some(ready),
            _ => None,
        });
    ready.expect("a response").err()
}

#[test]
fn health_check_names_each_phase_in_which_the_master_does_not_serve() {
    let mut rig = Rig::on(MemoryDisk::new(), config());
    rig.awaits_first = true;
    assert_eq!(unready(&rig).unwrap(), unavailable("starting: reading the operation log"));
    rig.settle();
    assert_eq!(unready(&rig).unwrap(), unavailable("waiting for its first chunkserver"));
    rig.register(1, 1);
    assert_eq!(unready(&rig), None);

    rig.restart();
    rig.advance(DEAD_AFTER - 1, &[]);
    assert_eq!(unready(&rig).unwrap(), unavailable("starting: waiting for the first chunkserver"));
    rig.advance(1, &[]);
    assert_eq!(unready(&rig), None);

    rig.disk_held = true;
    let request = rig.send_request(mkdir("/d"));
    rig.shutdown();
    assert_eq!((unready(&rig).unwrap(), &rig.halted), (unavailable("shutting down"), &None));
    rig.release_disk();
    assert!(matches!(rig.take_result(request), Some(Ok(_))));
    assert_eq!(rig.halted, Some(("stopped; the operation log is complete on disk".into(), false)));
}

fn unavailable(reason: &str) -> String {
    MasterError::Unavailable(reason.into()).to_string()
}

#[test]
fn shutdown_during_recovery_halts_at_once_and_later_inputs_are_ignored() {
    let mut rig = Rig::new().fork(Time::ZERO);
    rig.disk_held = true;
    rig.settle();
    rig.shutdown();
    assert_eq!(rig.halted, Some(("stopped while starting".into(), false)));
    rig.release_disk();
    let request = rig.send_request(stat("/"));
    assert_eq!(
        (rig.take_result(request), rig.master.next_wake(), rig.master.applied_index()),
        (None, None, 0)
    );
}

#[test]
fn message_for_a_chunkserver_closes_the_connection_and_is_audited_in_a_secure_cluster() {
    assert_table(&[(false, (1, 0)), (true, (0, 1))], |is_secure| {
        let mut rig = Rig::with_authority(MemoryDisk::new(), is_secure, config());
        rig.audit.clear();
        rig.message(conn(5), ToServer::RequestReport);
        assert_eq!(rig.closed, [conn(5)]);
        (logged(&rig, "not for a master").len(), rig.audit.len())
    });
}

#[test]
fn background_steps_run_four_times_per_heartbeat_within_limits() {
    assert_table(&[(40, 20), (400, 100), (8_000, 1_000)], |heartbeat_ms| {
        let mut rig = Rig::started(MemoryDisk::new(), MasterConfig { heartbeat_ms, ..config() });
        rig.settle();
        Background(&rig.master).next_step().since(rig.now).as_ms()
    });
}

#[test]
fn start_and_end_of_a_drain_are_logged() {
    let mut f = Fixture::new("aaaa", config());
    let notes = [true, false].map(|draining| {
        f.rig.call(MasterRequest::Drain { server: ServerId(1), draining }).unwrap();
        ["server-1 is being drained", "server-1 is no longer being drained"]
            .map(|text| logged(&f.rig, text).len())
    });
    assert_eq!(notes, [[1, 0], [1, 1]]);
}
