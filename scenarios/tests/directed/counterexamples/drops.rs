//! Rule 14: a drop order names the exact version to drop.

use super::*;

/// The order is for a short, fenced replica, which is sealed before the order arrives.
#[test]
fn rule_14_late_drop_order_spares_a_replica_with_a_newer_version() {
    run_scenario(None);
    if HAS_MUTANTS {
        let result = std::panic::catch_unwind(|| run_scenario(Defect::by_name("drop-any-version")));
        assert!(result.is_err(), "the mutant must make this scenario fail");
    }
}

fn run_scenario(defect: Option<Defect>) {
    world(async move |world| {
        switch(defect);
        let isolated = IsolatedServers::start(world).await;
        let grant = isolated.write("cs0", 5, b"abc").await;
        isolated.seal("cs0", &grant, 3, crc32fast::hash(b"abc")).await;
        assert_eq!(isolated.state("cs0", grant.chunk), Some(ReplicaState::Sealed));
        let version = grant.version;
        let volume = grant.members[0].volume;
        let order = ToServer::Drop { chunk: grant.chunk, version, volume, reason: DropReason::Stale };
        isolated.order("cs0", order).await;
        assert_eq!(isolated.state("cs0", grant.chunk), Some(ReplicaState::Sealed));
    });
}
