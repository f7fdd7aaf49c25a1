//! Rule 14: a drop order names the exact version to drop.

use super::*;

/// The order is for a short, fenced replica, which is sealed before the order arrives.
#[test]
fn rule_14_late_drop_order_spares_a_replica_with_a_newer_version() {
    run_scenario(None, Some(ReplicaState::Sealed));
    if HAS_MUTANTS {
        run_scenario(Defect::by_name("drop-any-version"), None);
    }
}

fn run_scenario(defect: Option<Defect>, expected_state: Option<ReplicaState>) {
    world(async move |world| {
        switch(defect);
        let isolated = IsolatedServers::start(world).await;
        let grant = isolated.write("cs0", 5, b"abc").await;
        isolated.seal("cs0", &grant, 3, crc32fast::hash(b"abc")).await;
        assert_eq!(isolated.state("cs0", grant.chunk), Some(ReplicaState::Sealed));
        let (version, volume) = (grant.version, grant.members[0].volume);
        let order = ToServer::Drop { chunk: grant.chunk, version, volume, reason: DropReason::Stale };
        isolated.order("cs0", order).await;
        assert_eq!(isolated.state("cs0", grant.chunk), expected_state);
    });
}
