//! The scenarios of the profile `space`: one user fills small disks, while two other teams have a deleted
//! file and a scheduled snapshot each (invariants 78 and 79). Deleting those of `/large` would make room, and
//! deleting those of `/small` would not.

mod overwrites;

use bytes::Bytes;
use cairn_core::client::{AppendMode, ClientRequest, ClientResponse, FileEdit};
use cairn_core::id::FileId;
use cairn_core::message::{MasterReply, MasterRequest, PackKey, Schedule};
use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::{ClientHandle, DiskFaults};

use crate::cluster::{Cluster, server_name};
use crate::nemesis::compactor;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{master, perform, trash};

/// The room for writers on each disk, in chunks.
const ROOM_CHUNKS: u64 = 24;
const TEAMS: [&str; 2] = ["/small", "/large"];
const TIMEOUT: Span = Span::from_ms(60_000);

type CheckResult<T = ()> = Result<T, String>;

struct Scenario<'a> {
    cluster: &'a Cluster,
    client: &'a ClientHandle,
    chunk_bytes: u64,
    rng: Rng,
}

/// Runs the scenario that the seed selects.
pub(crate) async fn run(cluster: &Cluster, seed: u64) -> CheckResult {
    let client = &cluster.clients[0];
    let chunk_bytes = cluster.shape.master.chunk_bytes;
    let mut scenario = Scenario { cluster, client, chunk_bytes, rng: Rng::stream(seed, "scenario") };
    cluster.world.spawn(compactor::run_in_background(cluster, Span::from_ms(3_600_000)));
    let kind = seed % 7;
    scenario.prepare_teams([7, if kind == 0 { 7 } else { 4 * chunk_bytes }]).await?;
    cluster.record_injection();
    scenario.limit_room(&cluster.server_names(), ROOM_CHUNKS).await;
    match kind {
        0 => scenario.upload_too_much().await?,
        1 => scenario.append_to_many_logs().await?,
        2 => scenario.write_during_an_outage().await?,
        3 => scenario.delete_most_small_files().await?,
        4 => return scenario.fill_with_live_data().await,
        _ => scenario.overwrite_an_image().await?,
    }
    scenario.expect_intact(&TEAMS).await
}

impl Scenario<'_> {
    async fn request(&self, request: MasterRequest) -> CheckResult<MasterReply> {
        let text = request.to_string();
        master(self.client, request).await.map_err(|error| format!("{text} fails: {error}"))
    }

    async fn call(&self, action: &str, request: ClientRequest) -> CheckResult<ClientResponse> {
        self.client.call(request).await.map_err(|error| format!("{action} fails: {error}"))
    }

    async fn put(&self, path: &str, length: u64) -> CheckResult {
        // This number selects a plain upload.
        let content = Content { number: u32::MAX - 1023, length: length as u32 };
        match perform(
            self.client,
            &Operation::put(path, content, false, 65_536, self.cluster.shape.storage()),
        )
        .await
        {
            Outcome::Stored { .. } => Ok(()),
            other => Err(format!("storing {path} fails: {}", other.brief())),
        }
    }

    /// Deletes a file as a mount does, bypassing the trash.
    async fn unlink(&self, path: String) -> CheckResult {
        self.request(MasterRequest::Unlink { path, directory: false, keep_ms: Some(60_000) }).await.map(drop)
    }

    /// Returns the bytes that writers can store before the disks are full.
    fn capacity(&self) -> u64 {
        ROOM_CHUNKS * self.chunk_bytes * self.cluster.server_count() as u64 / 3
    }

    /// Gives each team one deleted file that its snapshot shares, and a later one that only the trash has.
    async fn prepare_teams(&self, lengths: [u64; 2]) -> CheckResult {
        for (count, (team, length)) in (1..).zip(TEAMS.into_iter().zip(lengths)) {
            let [shared, later] = ["shared", "later"].map(|name| format!("{team}/{name}"));
            self.request(MasterRequest::Mkdir { path: team.into(), parents: false, mode: 0o755 }).await?;
            self.put(&shared, length).await?;
            let schedule = Schedule { weekly: 2, ..Schedule::default() };
            self.request(MasterRequest::KeepSnapshots { path: team.into(), schedule }).await?;
            let is_taken = || self.cluster.catalog(|catalog| catalog.snapshot_count()) >= Some(count);
            if !self.cluster.world.eventually(TIMEOUT, is_taken).await {
                return Err(format!("{team} gets no scheduled snapshot"));
            }
            self.put(&later, length).await?;
            for path in [shared, later] {
                self.request(MasterRequest::Delete { path, recursive: false }).await?;
            }
        }
        Ok(())
    }

    /// Shrinks the disks of `servers`, and waits until the leader knows.
    async fn limit_room(&self, servers: &[String], chunks: u64) {
        let world = &self.cluster.world;
        let shape = &self.cluster.shape;
        for server in servers {
            let used: u64 = world.files(server, 0).into_iter().map(|(_, length)| length).sum();
            let reserved = shape.chunkserver.reserve_bytes + shape.master.min_free_bytes;
            let capacity_bytes = used + reserved + chunks * self.chunk_bytes;
            world.set_disk_faults(server, 0, DiskFaults { capacity_bytes, ..world.disk_faults(server, 0) });
        }
        world.sleep(Span::from_ms(3 * shape.master.heartbeat_ms)).await;
    }

    /// Returns the number of a team's trash entries, and whether it has a snapshot.
    async fn restorable(&self, team: &str) -> CheckResult<(usize, bool)> {
        let entries =
            trash(self.client).await.map_err(|error| format!("listing the trash fails: {error}"))?;
        let listed = self.request(MasterRequest::ListSnapshots { path: Some(team.into()) }).await?;
        let has_snapshot =
            matches!(listed, MasterReply::Snapshots { snapshots, .. } if !snapshots.is_empty());
        Ok((entries.iter().filter(|entry| entry.path.starts_with(team)).count(), has_snapshot))
    }

    async fn expect_intact(&self, teams: &[&str]) -> CheckResult {
        for team in teams {
            let (entries, has_snapshot) = self.restorable(team).await?;
            if entries != 2 || !has_snapshot {
                return Err(format!(
                    "{team} has {entries} of 2 trash entries; its snapshot exists: {has_snapshot}"
                ));
            }
        }
        Ok(())
    }

    /// The second upload needs the space of the first, which is in the quarantines by then.
    async fn upload_too_much(&self) -> CheckResult {
        if self.put("/huge", 4 * self.capacity()).await.is_ok() {
            return Err("a file that is larger than the cluster was stored".into());
        }
        self.put("/half", self.capacity() / 2).await
    }

    async fn append_to_many_logs(&self) -> CheckResult {
        for number in 0..2 * self.capacity() / self.chunk_bytes {
            let mode = AppendMode {
                create: Some((0o644, self.cluster.shape.storage().options())),
                exclusive: false,
            };
            let open = ClientRequest::OpenAppend { path: format!("/log{number}"), mode };
            let ClientResponse::Appending { handle, .. } = self.call("opening a log", open).await? else {
                return Err("opening a log returns no handle".into());
            };
            let record = Bytes::from_static(b"line\n");
            self.call("an append", ClientRequest::Append { handle, record, expected: None }).await?;
            self.call("closing a log", ClientRequest::Close { handle }).await?;
        }
        Ok(())
    }

    /// Only two chunkservers have room, and one of those restarts slowly.
    async fn write_during_an_outage(&self) -> CheckResult {
        self.limit_room(&self.cluster.server_names()[2..], 0).await;
        let world = self.cluster.world.clone();
        let outage = Span::from_ms(self.cluster.shape.master.dead_after_ms / 2);
        world.kill(&server_name(0));
        self.cluster.world.spawn(async move {
            world.sleep(outage).await;
            world.restart(&server_name(0));
        });
        self.put("/new", self.chunk_bytes).await
    }

    /// The upload has to wait until the unlinked files expire, and then for compaction.
    async fn delete_most_small_files(&self) -> CheckResult {
        let data = Bytes::from(vec![1; self.chunk_bytes as usize / 4]);
        let count = self.capacity() * 2 / 3 / data.len() as u64;
        for number in 0..count {
            let make = FileEdit::Make {
                path: format!("/{number}"),
                replace: false,
                mode: 0o644,
                data: data.clone(),
            };
            self.edit(FileId(0), vec![make]).await?;
        }
        for number in (0..count).filter(|number| number % 4 > 0) {
            self.unlink(format!("/{number}")).await?;
        }
        self.put("/new", self.capacity() * 2 / 3).await
    }

    async fn edit(&self, file: FileId, edits: Vec<FileEdit>) -> CheckResult {
        let request = ClientRequest::Edit { file, storage: (0, 0), pack_key: PackKey::default(), edits };
        self.call("a write", request).await.map(drop)
    }

    /// Here early deletion is necessary. The trash goes before the snapshot, and both are counted.
    async fn fill_with_live_data(&self) -> CheckResult {
        let mut files = 0;
        while self.put(&format!("/{files}"), self.chunk_bytes).await.is_ok() {
            files += 1;
            if let (1.., false) = self.restorable("/large").await? {
                return Err("a snapshot was deleted before the trash".into());
            }
            // A writer that outruns the heartbeats can take more of the reserve than the teams could give
            // back.
            self.cluster.world.sleep(Span::from_ms(self.cluster.shape.master.heartbeat_ms)).await;
        }
        if !self.cluster.shape.master.trash_yields {
            return self.expect_intact(&TEAMS).await;
        }
        let small = self.restorable("/small").await?;
        let large = self.restorable("/large").await?;
        let counted = self.cluster.catalog(|catalog| catalog.early_deletions()).unwrap_or_default();
        match (small, large, counted.trash_entries, counted.snapshots) {
            ((2, true), (0, false), 2, 1) => Ok(()),
            _ => Err(format!(
                "the cluster is full, with {small:?} of /small, {large:?} of /large, and {counted:?}"
            )),
        }
    }
}
