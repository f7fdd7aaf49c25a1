//! Disks that stop completing operations, and respond again later.

use cairn_core::message::VolumeCondition;

use super::*;

const DISK_TIMEOUT_MS: u64 = 2_000;

fn set_hung(fixture: &Fixture, node: &str, hung: bool) {
    fixture.world.set_disk_faults(node, 0, DiskFaults { hung, ..fixture.world.disk_faults(node, 0) });
}

fn hung_volumes(status: &ClusterStatus) -> usize {
    let volumes = status.servers.iter().flat_map(|server| &server.volumes);
    volumes.filter(|volume| volume.condition == Some(VolumeCondition::Hung)).count()
}

fn hang_during_uploads(seed: u64, mut shape: Shape) {
    shape.chunkserver.disk_timeout_ms = DISK_TIMEOUT_MS;
    // As in a real cluster, a stuck copy would occupy its stream for much longer than the test waits.
    shape.master.repair_timeout_ms = 120_000;
    run_scenario_on(seed, shape, true, async |fixture| {
        let path = |number: u32| format!("/f{number}");
        fixture.put_and_converge(&path(1), content(1, 4 * CHUNK)).await;
        let victim = fixture.cluster.server_names().remove(0);
        set_hung(&fixture, &victim, true);
        for number in 2..=4 {
            fixture.put(&path(number), content(number, 2 * CHUNK)).await;
        }
        // Only the disks show whether the master still counts replicas on the hung volume.
        let is_repaired = |status: &ClusterStatus| {
            let usable = fixture.cluster.server_names().into_iter().map(|server| {
                let files = fixture.cluster.chunk_files(&server);
                files.iter().filter(|(volume, ..)| (&server, *volume) != (&victim, 0)).count() as u64
            });
            hung_volumes(status) == 1
                && status.under_replicated == 0
                && usable.sum::<u64>() >= 3 * status.chunks
        };
        fixture.until_status("three replicas without the hung volume", is_repaired).await;
        set_hung(&fixture, &victim, false);
        fixture.until_status("the volume is back", |status| hung_volumes(status) == 0).await;
        fixture.expect(&path(1), content(1, 4 * CHUNK)).await;
        for number in 2..=4 {
            fixture.expect(&path(number), content(number, 2 * CHUNK)).await;
        }
    });
}

#[test]
fn replicas_on_a_hung_volume_are_repaired_on_other_servers() {
    hang_during_uploads(1, shape());
}

#[test]
fn replicas_on_a_hung_volume_are_repaired_on_the_same_server_if_there_is_no_other() {
    let mut shape = three_servers();
    shape.servers[0].volumes = 2;
    hang_during_uploads(2, shape);
}

#[test]
fn status_names_the_master_whose_disk_hangs() {
    for masters in [1, 3] {
        let mut shape = Shape { masters, ..three_servers() };
        shape.master.disk_timeout_ms = DISK_TIMEOUT_MS;
        run_scenario_on(3, shape, true, async |fixture| {
            // One of several masters hands over, and reports as a follower.
            let victim = fixture.cluster.leader();
            let hung = |status: &ClusterStatus| -> Vec<String> {
                status
                    .masters
                    .iter()
                    .filter(|master| master.hung)
                    .map(|master| master.address.to_string())
                    .collect()
            };
            set_hung(&fixture, &victim, true);
            let client = fixture.cluster.clients[1].clone();
            fixture.world.spawn(async move {
                let _ =
                    master(&client, MasterRequest::Mkdir { path: "/new".into(), parents: true, mode: 0o755 })
                        .await;
            });
            fixture.until_status("the master is reported", |status| hung(status) == [victim.clone()]).await;
            set_hung(&fixture, &victim, false);
            fixture.until_status("the disk is back", |status| hung(status).is_empty()).await;
        });
    }
}
