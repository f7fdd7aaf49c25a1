//! Missing keys, and the step from a cluster with plain disks to one that requires encryption.

use std::collections::BTreeSet;

use cairn_core::chunkserver::ChunkserverCall;
use cairn_core::health::{directories, disks_out};
use cairn_core::message::{Encryption, VolumeCondition};

use super::*;

fn set_locked(fixture: &Fixture, node: &str, volume: u16, locked: bool) {
    fixture.world.set_disk_faults(
        node,
        volume,
        DiskFaults { locked, ..fixture.world.disk_faults(node, volume) },
    );
}

fn locked_volumes(status: &ClusterStatus) -> usize {
    disks_out(status).filter(|(.., condition)| *condition == VolumeCondition::Locked).count()
}

#[test]
fn cluster_whose_volumes_are_all_locked_keeps_its_data() {
    run_scenario_on(1, Shape { encrypted: true, ..three_servers() }, true, async |fixture| {
        fixture.put_and_converge("/f", content(1, 4 * CHUNK)).await;
        let servers = fixture.cluster.server_names();
        servers.iter().for_each(|server| set_locked(&fixture, server, 0, true));
        fixture.until_status("all volumes are locked", |status| locked_volumes(status) == 3).await;
        fixture.until_status("no replica counts", |status| status.missing == status.chunks).await;
        assert_eq!(fixture.status().await.corrupt, 0);
        fixture.world.kill_and_restart(&servers[0]);
        fixture.sleep_ms(40_000).await;
        assert!(fixture.world.is_up(&servers[0]), "a chunkserver waits for the key of its only volume");
        servers.iter().for_each(|server| set_locked(&fixture, server, 0, false));
        fixture
            .until_status("all replicas are back", |status| status.missing + status.under_replicated == 0)
            .await;
        fixture.expect("/f", content(1, 4 * CHUNK)).await;
        for server in &servers {
            assert_eq!(fixture.world.inspect(server, Chunkserver::damage_found), Some(0));
        }
    });
}

#[test]
fn volume_that_is_locked_at_startup_is_absent_and_returns_with_its_key() {
    let mut shape = Shape { encrypted: true, ..three_servers() };
    shape.servers[0].volumes = 2;
    run_scenario_on(2, shape, true, async |fixture| {
        fixture.put_and_converge("/f", content(1, 8 * CHUNK)).await;
        let volume_ids = |status: &ClusterStatus| -> BTreeSet<VolumeId> {
            status.servers.iter().flat_map(|server| &server.volumes).map(|volume| volume.volume).collect()
        };
        let before = volume_ids(&fixture.status().await);
        set_locked(&fixture, "cs0", 1, true);
        let files = fixture.world.files("cs0", 1);
        fixture.world.kill_and_restart("cs0");
        fixture.until_status("the other volume serves", |status| locked_volumes(status) == 1).await;
        assert_eq!(fixture.world.files("cs0", 1), files);
        set_locked(&fixture, "cs0", 1, false);
        let is_back = |status: &ClusterStatus| locked_volumes(status) == 0 && volume_ids(status) == before;
        fixture.until_status("the same volume is back", is_back).await;
    });
}

#[test]
fn requirement_ends_the_writes_to_a_plain_disk_within_a_lease() {
    let members = Some(MembersShape { private: false, requires_encryption: false });
    let mut shape = Shape { encrypted: true, members, masters: 3, ..shape() };
    // Only the requirement can end the appends in time.
    shape.master.dead_after_ms = 30_000;
    shape.master.startup_grace_ms = 30_000;
    shape.master.lease_ms = 2_000;
    run_scenario_on(3, shape, false, async |fixture| {
        let world = &fixture.world;
        let log = fixture.open_log().await;
        let append = async |count: u32| {
            for _ in 0..count {
                fixture
                    .call(ClientRequest::Append {
                        handle: log,
                        record: Bytes::from_static(b"secret"),
                        expected: None,
                    })
                    .await;
                fixture.sleep_ms(100).await;
            }
        };
        append(3).await;
        let holders = fixture.cluster.server_names().into_iter();
        let mut holders = holders.filter(|server| !fixture.cluster.chunk_files(server).is_empty());
        let primary = fixture.cluster.resolve(&Target::Primary);
        let plain = holders.find(|server| *server != primary).unwrap();
        // Its process keeps running, and reports the change when it registers with the next leader.
        let state = Encryption::default();
        world.call_without_reply(&plain, ChunkserverCall::Encryption { volume: 0, state });
        world.require_encryption();
        fixture.cluster.masters().iter().for_each(|master| world.kill_and_restart(master));
        fixture.until_status("the masters require it", |status| status.requires_encryption).await;
        append(20).await;
        let stored = || world.files_where(&plain, 0, |path| chunk_of(path).is_some());
        let before = stored();
        append(20).await;
        assert_eq!(stored(), before);
        let status = fixture.status().await;
        assert_eq!(
            directories(&status)
                .filter(|directory| directory.encryption.is_some_and(Encryption::is_encrypted))
                .count(),
            6
        );
    });
}

#[test]
fn master_that_requires_encryption_writes_nothing_to_its_plain_directory() {
    let members = Some(MembersShape { private: false, requires_encryption: true });
    run_scenario_on(4, Shape { encrypted: true, members, ..three_servers() }, true, async |fixture| {
        fixture.world.set_encryption("plain", Some(Encryption::default()));
        fixture.world.start_master("plain", MasterConfig::default());
        fixture.sleep_ms(1_000).await;
        assert!(matches!(fixture.world.state("plain"), NodeState::Halted { failed: true, .. }));
        assert_eq!(fixture.world.files("plain", 0), []);
    });
}
