use super::*;

fn reboot(world: &World) {
    world.power_cut("a");
    world.restart("a");
}

async fn execute_ok(world: &World, request: DiskRequest) {
    assert_eq!(disk(world, "a", request).await, Ok(DiskOk::Done));
}

async fn write_durably(world: &World, name: &str, bytes: &[u8]) {
    execute_ok(world, write(name, 0, bytes)).await;
    execute_ok(world, DiskRequest::Sync(path(name))).await;
    execute_ok(world, DiskRequest::SyncDir(path(""))).await;
}

#[test]
fn power_cut_loses_only_unsynced_data() {
    let mut whole = 0;
    let mut lost = 0;
    let mut torn = 0;
    for seed in 0..60 {
        let (after, _) = with_one_toy(seed, async move |world| {
            write_durably(&world, "safe", &[1; 5_000]).await;
            write_durably(&world, "grown", &[2; 4_096]).await;
            execute_ok(&world, write("grown", 4_096, &[3; 4_096])).await;
            reboot(&world);
            assert_eq!(read(&world, "a", "safe").await.unwrap(), [1; 5_000]);
            let grown = read(&world, "a", "grown").await.unwrap();
            assert_eq!(grown[..4_096], [2; 4_096]);
            grown[4_096..].to_vec()
        });
        for sector in after.chunks(512) {
            assert!(sector.iter().all(|byte| *byte == sector[0]), "a sector is written wholly or not at all");
        }
        match after.iter().filter(|byte| **byte == 3).count() {
            0 => lost += 1,
            4_096 => whole += 1,
            _ => torn += 1,
        }
    }
    assert!(whole > 5 && lost > 5 && torn > 5, "{whole} whole, {lost} gone, {torn} torn");
}

#[test]
fn kill_preserves_completed_writes() {
    for seed in 0..10 {
        with_one_toy(seed, async move |world| {
            execute_ok(&world, write("file", 0, &[7; 9_000])).await;
            world.kill_and_restart("a");
            assert_eq!(read(&world, "a", "file").await.unwrap(), [7; 9_000]);
        });
    }
}

#[test]
fn write_in_flight_at_a_kill_is_complete_partial_or_lost() {
    let mut lengths = BTreeSet::new();
    for seed in 0..40 {
        let (length, _) = with_one_toy(seed, async move |world| {
            execute(&world, "a", Command::StartDisk(write("file", 0, &[7; 4_096]))).await;
            world.kill_and_restart("a");
            read(&world, "a", "file").await.map_or(0, |bytes| bytes.len())
        });
        lengths.insert(length);
    }
    assert!(lengths.contains(&0) && lengths.contains(&4_096) && lengths.len() > 2, "{lengths:?}");
}

#[test]
fn a_synced_file_whose_name_was_not_synced_may_vanish() {
    let mut found = 0;
    for seed in 0..40 {
        let (result, faults) = with_one_toy(seed, async move |world| {
            execute_ok(&world, write("file", 0, &[7; 100])).await;
            execute_ok(&world, DiskRequest::Sync(path("file"))).await;
            assert_eq!(world.durable_file("a", 0, "file"), None);
            reboot(&world);
            read(&world, "a", "file").await
        });
        match result {
            Ok(bytes) => {
                assert_eq!(bytes, [7; 100]);
                found += 1;
            }
            Err(error) => {
                assert_eq!((error, faults.names_lost), (DiskError::NotFound, 1));
            }
        }
    }
    assert!((5..35).contains(&found), "{found} of 40 survived");
}

#[test]
fn a_rename_is_atomic_under_power_cuts() {
    let mut new = 0;
    for seed in 0..40 {
        let (bytes, _) = with_one_toy(seed, async move |world| {
            write_durably(&world, "file", &[1; 1_000]).await;
            write_durably(&world, "next", &[2; 2_000]).await;
            execute_ok(&world, DiskRequest::Rename { from: path("next"), to: path("file") }).await;
            assert_eq!(read(&world, "a", "next").await, Err(DiskError::NotFound));
            reboot(&world);
            read(&world, "a", "file").await.unwrap()
        });
        assert!(bytes == [1; 1_000] || bytes == [2; 2_000]);
        new += usize::from(bytes.len() == 2_000);
    }
    assert!((5..35).contains(&new), "{new} of 40 were renamed");
}

#[test]
fn losing_a_directory_loses_its_files() {
    let mut lost = 0;
    for seed in 0..40 {
        let (exists, _) = with_one_toy(seed, async move |world| {
            execute_ok(&world, DiskRequest::MakeDir(path("x/y"))).await;
            execute_ok(&world, write("x/y/file", 0, &[1; 10])).await;
            execute_ok(&world, DiskRequest::Sync(path("x/y/file"))).await;
            execute_ok(&world, DiskRequest::SyncDir(path("x/y"))).await;
            execute_ok(&world, DiskRequest::SyncDir(path("x"))).await;
            assert_eq!(world.durable_file("a", 0, "x/y/file"), None, "the root was not synced");
            reboot(&world);
            read(&world, "a", "x/y/file").await.is_ok()
        });
        lost += usize::from(!exists);
    }
    assert!((5..35).contains(&lost), "{lost} of 40 were lost");
}

#[test]
fn sync_covers_only_writes_completed_before_it_was_issued() {
    for seed in 0..40 {
        let (durable_length, _) = with_one_toy(seed, async move |world| {
            write_durably(&world, "file", &[1; 512]).await;
            execute(&world, "a", Command::StartDisk(DiskRequest::Sync(path("file")))).await;
            execute(&world, "a", Command::StartDisk(write("file", 512, &[2; 512]))).await;
            world.sleep(Span::from_ms(100)).await;
            world.durable_file("a", 0, "file").unwrap().len()
        });
        assert_eq!(durable_length, 512);
    }
}

#[test]
fn a_flipped_bit_is_read_until_it_is_overwritten() {
    with_one_toy(1, async move |world| {
        write_durably(&world, "file", &[0; 1_000]).await;
        assert!(world.flip_bit("a", 0, "file", 8 * 600 + 3));
        assert_eq!(read(&world, "a", "file").await.unwrap()[600], 8);
        assert_eq!(world.durable_file("a", 0, "file").unwrap()[600], 8);
        let damage = world.remaining_damage();
        assert_eq!((damage.len(), damage[0].offset, damage[0].kind), (1, 600, DamageKind::BitFlip));
        execute_ok(&world, write("file", 512, &[5; 200])).await;
        assert!(world.remaining_damage().is_empty());
        assert_eq!(world.damage_injected().len(), 1);
        assert!(!world.flip_bit("a", 0, "file", 8 * 600), "not durable, so not at rest");
        assert!(!world.flip_bit("a", 0, "file", 8 * 1_000), "beyond the end");
        let mut rng = world.rng("flips");
        let flip = world.flip_random_bit("a", &mut rng, |path| path == "file").unwrap();
        assert_eq!((flip.node.as_str(), flip.path.as_str()), ("a", "file"));
        assert!(world.flip_random_bit("a", &mut rng, |path| path == "other").is_none());
    });
}

#[test]
fn a_bad_sector_fails_reads_until_it_is_written() {
    with_one_toy(2, async move |world| {
        write_durably(&world, "file", &[0; 2_000]).await;
        assert!(world.bad_sector("a", 0, "file", 700));
        assert!(matches!(read(&world, "a", "file").await, Err(DiskError::Io(_))));
        let before = DiskRequest::Read { path: path("file"), offset: 0, length: 512 };
        assert!(disk(&world, "a", before).await.is_ok());
        execute_ok(&world, write("file", 512, &[1; 512])).await;
        assert_eq!(read(&world, "a", "file").await.unwrap().len(), 2_000);
    });
}

#[test]
fn full_disk_rejects_growth_until_a_file_is_removed() {
    with_one_toy(3, async move |world| {
        world.set_disk_faults("a", 0, DiskFaults { capacity_bytes: 10_000, ..DiskFaults::default() });
        execute_ok(&world, write("one", 0, &[1; 6_000])).await;
        assert_eq!(disk(&world, "a", write("two", 0, &[1; 6_000])).await, Err(DiskError::NoSpace));
        assert_eq!(read(&world, "a", "two").await, Err(DiskError::NotFound));
        execute_ok(&world, write("one", 0, &[2; 6_000])).await;
        let space = disk(&world, "a", DiskRequest::Space { volume: 0 }).await;
        assert_eq!(space, Ok(DiskOk::Space { total: 10_000, free: 4_000, files: u64::MAX }));
        execute_ok(&world, DiskRequest::Remove(path("one"))).await;
        execute_ok(&world, write("two", 0, &[1; 6_000])).await;
    });
}

#[test]
fn failed_sync_may_lose_writes_permanently() {
    let mut lost = 0;
    for seed in 0..30 {
        let (after, faults) = with_one_toy(seed, async move |world| {
            write_durably(&world, "file", &[1; 512]).await;
            execute_ok(&world, write("file", 0, &[2; 512])).await;
            let failing = DiskFaults { sync_errors_per_million: 1_000_000, ..DiskFaults::default() };
            world.set_disk_faults("a", 0, failing);
            let failed = disk(&world, "a", DiskRequest::Sync(path("file"))).await;
            assert!(matches!(failed, Err(DiskError::Io(_) | DiskError::NoSpace)));
            world.clear_disk_faults();
            execute_ok(&world, DiskRequest::Sync(path("file"))).await;
            assert_eq!(read(&world, "a", "file").await.unwrap(), [2; 512]);
            world.durable_file("a", 0, "file").unwrap()[0]
        });
        assert_eq!(faults.io_errors, 1);
        lost += usize::from(after == 1);
    }
    assert!((5..25).contains(&lost), "{lost} of 30 were lost");
}

#[test]
fn errors_below_a_directory_spare_the_rest_of_the_disk() {
    let ((), faults) = with_one_toy(5, async move |world| {
        execute_ok(&world, DiskRequest::MakeDir(path("d"))).await;
        for name in ["d/one", "dune"] {
            write_durably(&world, name, &[1; 512]).await;
        }
        let per_million = 1_000_000;
        let faults = DiskFaults {
            read_errors_per_million: per_million,
            write_errors_per_million: per_million,
            sync_errors_per_million: per_million,
            errors_below: Some("d"),
            ..DiskFaults::default()
        };
        world.set_disk_faults("a", 0, faults);
        for request in
            [write("dune", 0, &[2; 512]), DiskRequest::Sync(path("dune")), DiskRequest::SyncDir(path("d"))]
        {
            execute_ok(&world, request).await;
        }
        for request in [write("d/one", 0, &[2; 512]), DiskRequest::Sync(path("d/one"))] {
            assert!(disk(&world, "a", request).await.is_err());
        }
        assert!(matches!(read(&world, "a", "d/one").await, Err(DiskError::Io(_))));
        world.clear_disk_faults();
        assert_eq!(read(&world, "a", "d/one").await.unwrap(), [1; 512]);
    });
    assert_eq!(faults.io_errors, 3);
}

#[test]
fn directories_list_their_own_entries() {
    with_one_toy(4, async move |world| {
        execute_ok(&world, DiskRequest::MakeDir(path("d/sub"))).await;
        execute_ok(&world, write("d/one", 0, &[1; 3])).await;
        execute_ok(&world, write("d/sub/two", 0, &[1; 3])).await;
        let Ok(DiskOk::Entries(mut entries)) = disk(&world, "a", DiskRequest::List(path("d"))).await else {
            panic!("the directory must exist")
        };
        entries.sort();
        let found: Vec<_> = entries.iter().map(|e| (e.name.as_str(), e.length, e.directory)).collect();
        assert_eq!(found, [("one", 3, false), ("sub", 0, true)]);
        let missing = disk(&world, "a", DiskRequest::List(path("nowhere"))).await;
        assert_eq!(missing, Err(DiskError::NotFound));
        assert_eq!(disk(&world, "a", write("nowhere/file", 0, &[1])).await, Err(DiskError::NotFound));
        world.kill_and_wipe("a", 0);
        world.restart("a");
        assert_eq!(disk(&world, "a", DiskRequest::List(path(""))).await, Ok(DiskOk::Entries(vec![])));
    });
}

#[test]
fn stuck_sync_persists_nothing_until_the_fault_ends() {
    let ((), faults) = with_one_toy(21, async move |world| {
        write_durably(&world, "f", &[1; 512]).await;
        execute_ok(&world, write("f", 0, &[2; 512])).await;
        world.set_disk_faults("a", 0, DiskFaults { stuck_syncs: true, ..DiskFaults::default() });
        let results = Arc::new(Mutex::new(None));
        let world_handle = world.clone();
        let task_results = results.clone();
        world.spawn(async move {
            let result = disk(&world_handle, "a", DiskRequest::Sync(path("f"))).await;
            *task_results.lock().unwrap() = Some(result);
        });
        world.sleep(Span::from_ms(60_000)).await;
        assert_eq!(*results.lock().unwrap(), None);
        assert_eq!(world.durable_file("a", 0, "f").unwrap(), [1; 512]);
        assert_eq!(read(&world, "a", "f").await.unwrap(), [2; 512], "reads and writes still work");
        world.clear_disk_faults();
        world.sleep(Span::from_ms(10)).await;
        assert_eq!(*results.lock().unwrap(), Some(Ok(DiskOk::Done)));
        assert_eq!(world.durable_file("a", 0, "f").unwrap(), [2; 512]);
    });
    assert_eq!(faults.stuck_syncs, 1);
}

#[test]
fn stuck_listing_returns_stale_entries_late() {
    const LISTS: usize = 20;
    let ((), faults) = with_one_toy(23, async move |world| {
        world.set_disk_faults("a", 0, DiskFaults { stuck_lists: true, ..DiskFaults::default() });
        let results = Arc::new(Mutex::new(Vec::new()));
        for _ in 0..LISTS {
            let task_results = results.clone();
            let world_handle = world.clone();
            world.spawn(async move {
                let result = disk(&world_handle, "a", DiskRequest::List(path(""))).await;
                task_results.lock().unwrap().push(result);
            });
        }
        world.sleep(Span::from_ms(60_000)).await;
        write_durably(&world, "f", &[1; 512]).await;
        assert!((1..LISTS).contains(&results.lock().unwrap().len()), "some listings return immediately");
        world.clear_disk_faults();
        world.sleep(Span::from_ms(10)).await;
        assert_eq!(
            *results.lock().unwrap(),
            vec![Ok(DiskOk::Entries(vec![])); LISTS],
            "f was created after the listings"
        );
    });
    assert!(faults.stuck_lists > 0);
}

#[test]
fn misdirected_write_corrupts_two_sectors_until_repaired() {
    let ((), faults) = with_one_toy(22, async move |world| {
        write_durably(&world, "x", &[1; 1_024]).await;
        write_durably(&world, "y", &[2; 1_024]).await;
        let mut rng = world.rng("test");
        let damage = world.misdirect_write("a", &mut rng, |_| true).expect("both are at rest");
        assert_eq!(damage.kind, DamageKind::Misdirected);
        let both = [read(&world, "a", "x").await.unwrap(), read(&world, "a", "y").await.unwrap()].concat();
        assert_eq!(both.iter().filter(|byte| **byte == 0).count(), 512, "a sector was never written");
        assert_eq!(both.len(), 2_048);
        assert!(!world.remaining_damage().is_empty());
        reboot(&world);
        let after = [read(&world, "a", "x").await.unwrap(), read(&world, "a", "y").await.unwrap()].concat();
        assert_eq!(after, both, "the damage survives a reboot");
        world.repair_files("a");
        assert_eq!(read(&world, "a", "x").await.unwrap(), [1; 1_024]);
        assert_eq!(read(&world, "a", "y").await.unwrap(), [2; 1_024]);
        assert!(world.remaining_damage().is_empty());
    });
    assert_eq!(faults.misdirected_writes, 1);
}
