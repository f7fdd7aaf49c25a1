//! The fault tolerance of stripes while a cluster changes: what the master reports, and how it restores it.

use alloc::collections::BTreeMap;

use super::*;
use cairn_core_types::erasure::Code;

/// A master with chunkservers that carry out every order.
struct Fleet {
    rig: Rig,
    /// What each running server holds.
    disks: BTreeMap<u64, BTreeMap<ChunkId, SealedChunk>>,
    full: Vec<u64>,
    /// The free space of the servers that are nearly full, in percent.
    free: BTreeMap<u64, u64>,
    ssds: Vec<u64>,
    /// The number of copies and reconstructions so far.
    copied: usize,
    files: Vec<SealedChunk>,
    sequence: u64,
    /// The most copies of chunks that were stored at one time.
    peak: usize,
}

fn config() -> MasterConfig {
    MasterConfig {
        cold_least_bytes: 1,
        cold_repair_delay_ms: 2_000,
        dead_after_ms: 5_000,
        ..fast_start_config()
    }
}

impl Fleet {
    /// One server per letter of `racks`, numbered from 1, and erasure-coded files of one chunk each.
    fn new(racks: &'static str, files: usize, config: MasterConfig) -> Fleet {
        let mut rig = Rig::started(MemoryDisk::new(), config);
        rig.knows = RECONSTRUCTS;
        (1..=3).for_each(|n| rig.register(n, n));
        let files: Vec<SealedChunk> = (0..files).map(|n| file(&mut rig, &format!("/{n}"))).collect();
        let held: BTreeMap<_, _> = files.iter().map(|sealed| (sealed.chunk, *sealed)).collect();
        let disks = (1..=3).map(|n| (n, held.clone())).collect();
        let mut fleet = Fleet {
            rig,
            disks,
            full: Vec::new(),
            free: BTreeMap::new(),
            ssds: Vec::new(),
            copied: 0,
            files,
            sequence: 1_000,
            peak: 0,
        };
        fleet.set_racks(racks);
        fleet.run(10);
        fleet.rig.set_class("/", Some(StorageClass::Cold), 0);
        fleet.run(30);
        fleet.peak = 0;
        fleet
    }

    fn set_racks(&mut self, racks: &'static str) {
        for (index, n) in (0..racks.len()).zip(1..) {
            self.rig.admit(Server { rack: &racks[index..=index], ..Server::new(n, n) });
            let held: Vec<SealedChunk> = self.disks.entry(n).or_default().values().copied().collect();
            self.rig.block_report(n, 1, &held);
        }
    }

    fn disconnect(&mut self, servers: &[u64]) {
        for server in servers {
            self.disks.remove(server);
            self.rig.disconnect(*server);
        }
    }

    fn run(&mut self, seconds: u64) {
        let servers: Vec<u64> = self.disks.keys().copied().collect();
        for _ in 0..2 * seconds {
            self.sequence += 1;
            for &server in &servers {
                let mut volumes = volumes(server);
                if let Some(percent) = self.free.get(&server) {
                    volumes[0].free_bytes = volumes[0].total_bytes / 100 * percent;
                }
                if self.full.contains(&server) {
                    volumes[0].free_bytes = 0;
                    volumes[0].writable = false;
                }
                if self.ssds.contains(&server) {
                    volumes[0].medium = Some(Medium::Ssd);
                }
                self.rig.message(conn(server), heartbeat(self.sequence, self.sequence - 1, volumes));
            }
            self.rig.advance(500, &[]);
            for &server in &servers {
                self.rig.orders(server).into_iter().for_each(|order| self.execute(server, order));
            }
            self.peak = self.peak.max(self.stored());
        }
    }

    fn execute(&mut self, server: u64, order: ToServer) {
        let disk = self.disks.get_mut(&server).expect("a running server");
        match order {
            ToServer::Confirm { group, sealed } | ToServer::Try { group, sealed, .. } => {
                self.rig
                    .message(conn(server), FromServer::Checked { group, chunk: sealed.chunk, error: None });
            }
            ToServer::Derive { sealed, .. } | ToServer::Copy { sealed, .. } => {
                disk.insert(sealed.chunk, sealed);
                self.copied += 1;
                self.rig.report_copy(server, sealed);
            }
            ToServer::Drop { chunk, version, .. } => {
                disk.remove(&chunk);
                self.rig.message(conn(server), FromServer::DropDone { chunk, version, dropped: true });
            }
            _ => {}
        }
    }

    fn stored(&self) -> usize {
        self.disks.values().map(BTreeMap::len).sum()
    }

    fn holders(&self, chunk: ChunkId) -> Vec<u64> {
        self.disks.iter().filter(|(_, disk)| disk.contains_key(&chunk)).map(|(server, _)| *server).collect()
    }

    fn cold(&mut self) -> ColdStatus {
        *self.rig.status().cold.expect("the status of cold data")
    }

    fn tolerance(&mut self) -> Option<(u8, u8)> {
        self.cold().tolerance.map(|tolerance| (tolerance.servers, tolerance.racks))
    }

    fn codes(&mut self) -> String {
        self.cold().codes.iter().map(Code::to_string).collect::<Vec<_>>().join(" ")
    }

    /// Whether the disks have enough to read every file without these servers.
    fn survives(&self, failed: &[u64]) -> bool {
        let catalog = self.rig.master.catalog();
        let is_available =
            |chunk: &ChunkId| self.holders(*chunk).iter().any(|server| !failed.contains(server));
        self.files.iter().all(|file| {
            let stripe = catalog.chunk(file.chunk).and_then(|chunk| chunk.group);
            let stripe = stripe.and_then(|(stripe_id, _)| Some((stripe_id, catalog.group(stripe_id)?)));
            is_available(&file.chunk)
                || stripe.is_some_and(|(stripe_id, stripe)| {
                    stripe.members(stripe_id).filter(is_available).count() >= stripe.data.len()
                })
        })
    }

    /// Asserts that the files survive the loss of any two servers, and of any rack if there are several.
    #[track_caller]
    fn assert_guarantee(&self, racks: &str) {
        let servers: Vec<u64> = self.disks.keys().copied().collect();
        for (a, b) in servers.iter().flat_map(|a| servers.iter().map(move |b| (*a, *b))) {
            let rack_of = |server: u64| racks.as_bytes()[server as usize - 1];
            let rack: Vec<u64> =
                servers.iter().copied().filter(|other| rack_of(*other) == rack_of(a)).collect();
            assert!(self.survives(&[a, b]), "{racks}: without {a} and {b}");
            assert!(rack.len() == servers.len() || self.survives(&rack), "{racks}: without {rack:?}");
        }
    }

    #[track_caller]
    fn assert_copying_ends(&mut self) {
        self.run(30);
        let copied = self.copied;
        self.run(40);
        assert_eq!(self.copied, copied);
    }

    #[track_caller]
    fn assert_restored(&mut self, racks: &str, codes: &str) {
        self.assert_guarantee(racks);
        let status = self.rig.status();
        let cold = self.cold();
        assert_eq!((status.under_replicated, cold.too_wide, cold.risk), (0, 0, None), "{racks}");
        assert_eq!((self.codes(), self.rig.fsck(None, 500).0), (codes.into(), Vec::new()), "{racks}");
    }
}

#[test]
fn stripes_are_encoded_narrower_or_replicated_after_servers_are_lost() {
    #[allow(clippy::type_complexity, reason = "a table of cases")]
    let table: [(&str, &[(&[u64], &str)]); 4] = [
        ("aaaaaaa", &[(&[1], "4+2"), (&[2], "2+2"), (&[3], "2+2"), (&[4], "")]),
        ("aaaaaaaaaa", &[(&[1, 5], "4+2"), (&[2, 9], "4+2"), (&[3, 7], "")]),
        ("abcabca", &[(&[3], "3+2"), (&[6], "2+2"), (&[2], "")]),
        ("abcabcabca", &[(&[2], "4+2"), (&[3, 6], "3+2")]),
    ];
    for (racks, steps) in table {
        let mut fleet = Fleet::new(racks, 12, config());
        for (lost, codes) in steps {
            fleet.disconnect(lost);
            fleet.run(60);
            fleet.assert_restored(racks, codes);
        }
    }
}

#[test]
fn stripes_survive_a_rack_after_racks_are_named() {
    for (racks, codes) in [("abcabca", "4+2"), ("abababa", "2+2"), ("aaabbbc", "3+2"), ("aaaaaab", "")] {
        let mut fleet = Fleet::new("aaaaaaa", 12, config());
        assert_eq!(fleet.tolerance(), Some((2, 0)));
        fleet.set_racks(racks);
        if codes != "4+2" {
            assert_eq!(
                fleet.cold().risk.map(|risk| (risk.by_rack, risk.by_servers, risk.bytes)),
                Some((3, 0, 60))
            );
            assert!(
                fleet
                    .rig
                    .fsck(None, 500)
                    .0
                    .iter()
                    .any(|finding| finding.lacks_racks > 0 && finding.path.is_some())
            );
        }
        fleet.run(60);
        fleet.assert_restored(racks, codes);
    }
}

#[test]
fn a_drained_server_is_needed_until_stripes_survive_a_rack_without_it() {
    for rate in [0, 1 << 20] {
        let mut fleet = Fleet::new("abcabca", 12, config());
        fleet.rig.master.cx.config.background_bytes_per_second = rate;
        fleet.rig.call(MasterRequest::Drain { server: ServerId(3), draining: true }).unwrap();
        let is_released = (0..60).any(|_| {
            fleet.run(1);
            fleet.rig.status().servers[2].needed_for == Some(0)
        });
        assert!(is_released, "at {rate} bytes per second");
        fleet.disconnect(&[3]);
        fleet.assert_guarantee("abcabca");
    }
}

#[test]
fn only_a_few_stripes_have_replicas_at_a_time_while_they_are_encoded_again() {
    let mut fleet = Fleet::new("aaaaaaa", 96, MasterConfig { repair_streams: 2, ..config() });
    fleet.run(60);
    assert_eq!(fleet.cold().groups, 24);
    fleet.peak = 0;
    fleet.disconnect(&[1, 2]);
    fleet.run(300);
    fleet.assert_restored("aaaaaaa", "2+2");
    assert_eq!(fleet.stored(), 192);
    assert!(fleet.peak <= 192 + 32, "{} chunks were stored at once; replicas of all take 288", fleet.peak);
}

#[test]
fn the_status_says_when_a_delayed_repair_starts_and_counts_a_disconnected_server_as_lost() {
    let mut fleet = Fleet::new("aaaaaaaaaa", 6, MasterConfig { cold_repair_delay_ms: 60_000, ..config() });
    assert_eq!((fleet.tolerance(), fleet.rig.status().next_repair_ms), (Some((3, 0)), None));
    fleet.disconnect(&fleet.holders(fleet.files[0].chunk));
    assert_eq!(fleet.tolerance(), Some((2, 0)));
    fleet.run(20);
    let status = fleet.rig.status();
    assert!(status.repairs == 0 && matches!(status.next_repair_ms, Some(44_000..=46_000)), "{status:?}");
    assert_eq!(fleet.cold().risk.map(|risk| risk.fatal_servers.len()), Some(3));
    fleet.run(43);
    assert_eq!(fleet.cold().derived, 0);
    fleet.run(5);
    assert_eq!((fleet.tolerance(), fleet.cold().risk), (Some((3, 0)), None));
}

#[test]
fn without_room_for_replicas_shards_are_spread_evenly_and_the_status_says_why() {
    let mut fleet = Fleet::new("aaaaaaa", 4, config());
    let holders: Vec<u64> = fleet.files.iter().flat_map(|file| fleet.holders(file.chunk)).collect();
    let others: Vec<u64> = (1..=7).filter(|server| !holders.contains(server)).collect();
    fleet.full = holders[1..].to_vec();
    fleet.disconnect(&others);
    fleet.run(30);
    assert_eq!((fleet.disks[&holders[0]].len(), fleet.tolerance()), (3, Some((0, 0))));

    fleet.full.remove(0);
    fleet.run(30);
    assert!(holders.iter().all(|server| fleet.survives(&[*server])));
    assert_eq!(
        (fleet.tolerance(), fleet.stored(), fleet.rig.status().next_repair_ms),
        (Some((1, 0)), 7, None)
    );
    assert!(fleet.cold().risk.is_some_and(|risk| risk.obstacle.is_some()));

    fleet.full.clear();
    fleet.run(30);
    fleet.assert_restored("aaaaaaa", "");
}

#[test]
fn stripes_that_lost_data_shards_are_merged_into_full_width_ones() {
    for (racks, data, deleted, stripes, after) in [
        ("aaaaaaa", 4, 1, 4, 3),
        ("aaaaaaa", 4, 1, 8, 6),
        ("aaaaaaaaaa", 6, 2, 3, 2),
        ("aaaaaaaaaa", 6, 1, 6, 5),
    ] {
        let mut fleet = Fleet::new(
            racks,
            data * stripes,
            MasterConfig { cold_dead_ms: 3_000, undelete_ms: 1_000, ..config() },
        );
        let catalog = fleet.rig.master.catalog();
        let codes = fleet.rig.master.catalog().stripe_codes().clone();
        let all = catalog.stripes_after(ChunkId(0)).filter_map(|stripe_id| catalog.group(stripe_id));
        let paths: Vec<String> = all
            .flat_map(|stripe| stripe.data.into_iter().take(deleted))
            .filter_map(|chunk| catalog.chunk_path(chunk))
            .collect();
        assert_eq!(paths.len(), deleted * stripes);
        for path in paths {
            fleet.rig.delete(&path, false);
            // One after the other, so that some stripes are rewritten as narrow ones before they have
            // partners.
            fleet.run(2);
        }
        fleet.run(60);
        let code = *codes.keys().next().expect("a code");
        assert_eq!(*fleet.rig.master.catalog().stripe_codes(), BTreeMap::from([(code, after)]));
        assert_eq!(fleet.stored(), after as usize * code.width());
    }
}

#[test]
fn corrupt_shards_are_reported_as_corrupt_once_they_cannot_be_reconstructed() {
    let mut fleet = Fleet::new("aaaaaaa", 4, config());
    for (count, file) in fleet.files.clone().into_iter().take(3).enumerate() {
        assert_eq!(fleet.rig.status().corrupt, 0, "with {count} corrupt shards");
        let holder = fleet.holders(file.chunk)[0];
        fleet.rig.report_state(holder, file, ReplicaState::Damaged);
    }
    let status = fleet.rig.status();
    assert_eq!((status.missing, status.corrupt), (3, 3));
    assert!(fleet.rig.fsck(None, 500).0.iter().all(|finding| finding.corrupt));
    for (path, is_corrupt) in [("/0", true), ("/3", false)] {
        let located = fleet.rig.call(MasterRequest::Locate { path: path.into(), offset: 0, length: 5 });
        let Ok(MasterReply::Located(plan)) = located else { panic!("{located:?}") };
        assert_eq!(plan.extents[0].corruption().is_some(), is_corrupt);
    }
}

#[test]
fn a_replica_that_its_stripe_needs_is_not_moved_to_the_server_of_another_shard() {
    let mut fleet = Fleet::new("aaaaaaa", 4, MasterConfig { repair_timeout_ms: 5_000, ..config() });
    let chunk = fleet.files[0].chunk;
    let [home] = fleet.holders(chunk)[..] else { panic!("the chunk is encoded") };
    fleet.ssds = (1..=7).filter(|server| *server != home && !fleet.disks[server].is_empty()).collect();
    fleet.rig.set_class("/0", Some(StorageClass::Hot), 0);
    fleet.assert_copying_ends();
    let holders = fleet.holders(chunk);
    assert!(holders.len() == 3 && holders.contains(&home), "{holders:?}");
    fleet.assert_guarantee("aaaaaaa");
}

#[test]
fn shards_are_not_copied_to_another_rack_while_the_stripe_cannot_be_spread() {
    let mut fleet = Fleet::new("aaaaaaa", 4, config());
    fleet.free = (1..=7).map(|server| (server, 8)).chain([(8, 6)]).collect();
    fleet.full = Vec::from([9]);
    fleet.set_racks("aaaabbbcc");
    fleet.assert_copying_ends();
    assert_eq!(fleet.codes(), "4+2");
    assert_eq!(fleet.tolerance(), Some((2, 0)));
}

#[test]
fn surplus_copies_stay_while_only_they_survive_the_loss_of_a_rack() {
    let mut fleet = Fleet::new("aaaaaaa", 4, config());
    fleet.free = (1..=8).map(|server| (server, 8)).collect();
    fleet.run(2);
    fleet.disks.insert(8, fleet.files.iter().map(|sealed| (sealed.chunk, *sealed)).collect());
    fleet.set_racks("aaaaaaab");
    fleet.assert_copying_ends();
    assert_eq!((fleet.codes().as_str(), fleet.tolerance()), ("4+2", Some((2, 1))));
    let progress = fleet.rig.call(MasterRequest::CheckClass { path: "/".into(), after: None });
    assert!(
        matches!(&progress, Ok(MasterReply::ClassProgress(progress)) if progress.pending == 0),
        "{progress:?}"
    );
}
