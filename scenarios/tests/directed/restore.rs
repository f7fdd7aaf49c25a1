//! Restores of a metadata backup after the set of chunkservers has changed.

use scenarios::checker::older_log::DiskImage;

use super::*;

async fn read_log(fixture: &Fixture) -> Option<Vec<u8>> {
    match fixture.perform(&Operation::ReadLog { path: "/log".into() }).await {
        Outcome::Log { bytes, .. } => Some(bytes),
        _ => None,
    }
}

#[test]
fn restored_log_waits_for_a_chunkserver_that_joined_after_the_backup() {
    let mut shape = three_servers();
    shape.chunkserver.tail_idle_ms = 300;
    run_scenario_on(61, shape, false, async move |fixture| {
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        let handle = fixture.open_log().await;
        let record = content(1, 256).bytes(0, 256);
        fixture.call(ClientRequest::Append { handle, record, expected: None }).await;
        let backup = DiskImage::of(cluster);
        let records = read_log(&fixture).await.expect("the log is readable");
        fixture.close(handle).await;

        // The tail is sealed and repaired onto three new servers. The old ones then lose their replicas.
        let old = cluster.server_names();
        fixture.sleep_ms(2_000).await;
        (0..3).for_each(|rack| cluster.add_server(&format!("new{rack}")));
        let new: Vec<String> = cluster.server_names().split_off(old.len());
        for server in
            fixture.status().await.servers.iter().filter(|entry| old.contains(&entry.address.to_string()))
        {
            fixture.request(MasterRequest::Drain { server: server.server, draining: true }).await;
        }
        fixture
            .until("the tail moves", || new.iter().all(|name| !cluster.chunk_files(name).is_empty()))
            .await;
        fixture.sleep_ms(15_000).await;
        new.iter().chain(&old).for_each(|name| world.kill(name));
        for name in &old {
            for (volume, path, ..) in cluster.chunk_files(name) {
                for (file, _) in world.files_where(name, volume, |file| file.starts_with(&path)) {
                    world.remove_file(name, volume, &file);
                }
            }
        }

        world.kill(MASTER);
        backup.restore(cluster);
        world.accept_backup(MASTER);
        fixture.until("the backup is accepted", || !world.is_up(MASTER)).await;
        world.restart(MASTER);
        old.iter().for_each(|name| world.restart(name));
        fixture.sleep_ms(20_000).await;
        assert_eq!(read_log(&fixture).await, None, "the log must not appear empty");
        assert!(fixture.status().await.awaits_finish_restore);

        new.iter().for_each(|name| world.restart(name));
        fixture.sleep_ms(3_000).await;
        assert_eq!(read_log(&fixture).await, Some(records));
        assert_eq!(fixture.status().await.missing, 0);
    });
}
