//! Tests of retries from clients that the master has evicted from its deduplication table.

use super::*;
use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::{Change, Command};

fn remembering_one_client(max_level: u32) -> Rig {
    Rig::started(MemoryDisk::new(), MasterConfig { remembered_clients: 1, max_level, ..fast_start_config() })
}

/// Sends a change that succeeds however often it is executed.
fn attempt(rig: &mut Rig, client: u64, request: u64, age_ms: u64) -> Result<(), MasterError> {
    let client = ClientId(client);
    let request = RequestId(request);
    let identity = root();
    let body = MasterRequest::Chmod { path: "/".into(), mode: 0o700 };
    let message = Message::MasterRequest {
        client,
        request,
        identity,
        stale_ms: 0,
        time: None,
        age_ms,
        writer_hosts: Vec::new(),
        body,
    };
    rig.message(conn(CLIENT), message);
    rig.last_result(CLIENT).map(drop)
}

fn reload_catalog(rig: &mut Rig) {
    let catalog = &mut rig.master.cx.catalog;
    *catalog = Catalog::from_image(catalog.image(), catalog.image_version()).unwrap();
}

#[test]
fn retry_of_an_evicted_client_is_not_executed_again() {
    let unknown = Err(MasterError::outcome_unknown());
    // Earlier records must keep their effect.
    for (level, expected) in [(levels::QUOTAS, Ok(())), (levels::DURABILITY, unknown)] {
        let mut rig = remembering_one_client(level);
        attempt(&mut rig, 1, 5, 0).unwrap();
        attempt(&mut rig, 2, 1, 0).unwrap();
        rig.restart();
        reload_catalog(&mut rig);
        assert_eq!(attempt(&mut rig, 1, 5, 0), expected);
        assert_eq!(attempt(&mut rig, 1, 6, u64::MAX), Ok(()), "a later request cannot have been executed");
        assert_eq!(attempt(&mut rig, 1, 5, 0), expected, "a client that returns keeps its floor");
    }
}

#[test]
fn retry_that_outlasts_its_floor_is_rejected_by_its_age() {
    let mut rig = remembering_one_client(levels::LATEST);
    attempt(&mut rig, 1, 1, 0).unwrap();
    for generation in 1..=2 {
        rig.advance(10_000, &[]);
        let at = rig.master.cx.wall.at(rig.now);
        for client in generation << 16..(generation + 1) << 16 {
            let origin = Some((ClientId(client), RequestId(1)));
            rig.master.cx.catalog.apply(&Command {
                origin,
                at,
                change: Change::RecordTime {},
                client_time: None,
            });
        }
        assert_eq!(rig.master.catalog().outcome_of(ClientId(1), RequestId(1)).is_some(), generation == 1);
    }
    reload_catalog(&mut rig);
    for client in [2, 3] {
        assert_eq!(attempt(&mut rig, 1, 1, 20_000), Err(MasterError::outcome_unknown()));
        assert_eq!(attempt(&mut rig, client, 1, 5_001), Err(MasterError::outcome_unknown()));
        assert_eq!(attempt(&mut rig, client, 1, 5_000), Ok(()));
        rig.clock(WallClock { at_zero: UnixMs(500_000) });
    }
}
