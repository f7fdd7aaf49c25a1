//! Several users, each on a host of their own, write to one file at the same time, while root keeps renaming
//! it (invariant 88).
//!
//! The file is an array of numbers: a counter that the users increment under a lock, a slot for each user,
//! and the records that they append.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use cairn_core::client::{ClientRequest, FileEdit};
use cairn_core::id::FileId;
use cairn_core::master::levels;
use cairn_core::message::{Identity, Lock, LockKind, MasterRequest, Message, StorageOptions};
use cairn_core::mount::Owner;
use cairn_core::mount::write_path::{FileCall, Reply, Settings, Target, Write, WriteKind, WritePath};
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time, UnixNs};
use runtime_sim::ClientHandle;

use crate::cluster::write_path::SimWrites;
use crate::cluster::{Cluster, Exemption};
use crate::violation::Violations;
use crate::workload::perform::{RequestResult, has_latest_level, master, read_bytes_by_id, status};

const NAME: &str = "shared-file";
const PATHS: [&str; 2] = ["/contended", "/contended-renamed"];
/// The last user is not in the file's group, and may only read.
const USERS: u64 = 3;
const ROUNDS: u64 = 8;
const NUMBER_BYTES: u64 = 8;
const MAX_OUTAGE: Span = Span::from_ms(10_000);
const READ_TIMEOUT: Span = Span::from_ms(90_000);

/// One user's mount, and the writes that it has confirmed as stored.
struct User {
    /// The index of the user's slot, from 1.
    slot: u64,
    client: ClientHandle,
    /// Has a new client id after each restart.
    newcomer: ClientHandle,
    identity: Identity,
    /// Whether the host is yet to be cut off while it has a lock.
    outlasts_lock: bool,
    counts: Vec<u64>,
    records: Vec<u64>,
}

pub(crate) async fn run(cluster: Cluster, until: Time, violations: Violations) {
    let world = &cluster.world;
    let root = &cluster.clients[0];
    let file = match create(root).await {
        Ok(Some(file)) => file,
        Ok(None) => return,
        Err(_) => return cluster.count_exemption(Exemption::FailedRequest),
    };
    let newcomer = cluster.start_host("newcomer", crate::cluster::root());
    let has_outage = world.rng(NAME).chance(1, 4) && outage(&cluster) < MAX_OUTAGE;
    let until = if has_outage { until.max(world.now() + outage(&cluster)) } else { until };
    let tasks: Vec<_> = (1..=USERS)
        .map(|slot| {
            let group = if slot == USERS { "readers" } else { "writers" };
            let identity = Identity { user: format!("contender{slot}"), groups: vec![group.into()] };
            let client = cluster.start_host(&identity.user, identity.clone());
            let user = User {
                slot,
                client,
                newcomer: newcomer.clone(),
                identity,
                outlasts_lock: has_outage && slot == 1,
                counts: Vec::new(),
                records: Vec::new(),
            };
            world.spawn(user.work(cluster.clone(), file, until))
        })
        .collect();
    for [from, to] in [PATHS, [PATHS[1], PATHS[0]]] {
        world.sleep(Span(until.since(world.now()).0 / 3)).await;
        let _ =
            master(root, MasterRequest::Rename { from: from.into(), to: to.into(), replace: false }).await;
    }
    let mut users = Vec::new();
    for task in tasks {
        users.extend(task.await);
    }
    let deadline = until.max(world.now()) + READ_TIMEOUT;
    loop {
        match read(root, file).await {
            Ok(numbers) => return violations.add_err(NAME, verify(&numbers, &users)),
            Err(error) if world.now() > deadline => {
                return violations.add(NAME, format!("cannot read {}: {error}", PATHS[0]));
            }
            Err(_) => world.sleep(Span::from_ms(200)).await,
        }
    }
}

/// Returns `None` if the masters are still at an older feature level.
async fn create(root: &ClientHandle) -> RequestResult<Option<FileId>> {
    let path = PATHS[0].to_owned();
    let options = StorageOptions::default();
    let file =
        status(root, "CreateFile", MasterRequest::CreateFile { path: path.clone(), mode: 0o664, options })
            .await?;
    master(root, MasterRequest::Chown { path, owner: None, group: Some("writers".into()) }).await?;
    let edits = vec![FileEdit::Grow { from: 0, length: (1 + USERS) * NUMBER_BYTES }];
    root.call(ClientRequest::Edit {
        file: file.node,
        storage: (file.replication, 0),
        pack_key: file.pack_key,
        edits,
    })
    .await?;
    Ok(has_latest_level(root).await?.then_some(file.node))
}

async fn read(client: &ClientHandle, file: FileId) -> RequestResult<Vec<u64>> {
    let content = status(client, "StatFile", MasterRequest::StatFile { file }).await?.id;
    Ok(read_bytes_by_id(client, content)
        .await?
        .as_chunks()
        .0
        .iter()
        .map(|bytes| u64::from_le_bytes(*bytes))
        .collect())
}

impl User {
    async fn work(mut self, cluster: Cluster, file: FileId, until: Time) -> User {
        let world = &cluster.world;
        let mut rng = cluster.world.rng(&self.identity.user);
        let settings = Settings::new(Span::from_ms(cluster.shape.client.operation_deadline_ms), false);
        // Only calls flush, so that a lock can expire over buffered data.
        let settings = Settings { flush_delay: Span(u64::MAX / 4), ..settings };
        let mount = SimWrites::new(world.clone(), self.client.clone(), settings, levels::LATEST);
        // The users start their rounds together, so that they collide.
        let start = world.now();
        let interval = until.since(world.now()).0 / ROUNDS;
        for round in 1..=if self.slot == USERS { 2 } else { ROUNDS } {
            if world.now() >= until || mount.has_crashed() {
                break;
            }
            let target = Target { file, handle: round, thread: 0 };
            // A failed round confirms nothing.
            let _ = self.round(&cluster, &mount, target, &mut rng).await;
            let _ = mount.call(target, FileCall::Release).await;
            mount.step(WritePath::renew_locks);
            world.sleep((start + Span(interval * round)).since(world.now())).await;
        }
        drop(mount);
        if world.is_up(self.client.name()) {
            world.kill_and_restart(self.client.name());
        }
        self
    }

    async fn round(
        &mut self,
        cluster: &Cluster,
        mount: &Arc<SimWrites>,
        target: Target,
        rng: &mut Rng,
    ) -> RequestResult<()> {
        let Target { file, handle, .. } = target;
        let file_status = status(&self.client, "StatFile", MasterRequest::StatFile { file }).await?;
        mount.step(|path| path.open(handle, &file_status, path.stored_growth(), self.identity.clone(), true));
        let write = |index: Option<u64>, number: u64| {
            let write = Write {
                offset: index.map(|index| index * NUMBER_BYTES),
                modified: UnixNs::EPOCH,
                kind: WriteKind::Whole,
            };
            mount.call(target, FileCall::Write(write, Bytes::copy_from_slice(&number.to_le_bytes())))
        };
        let unlock = Owner { file, id: handle, whole: true }.free();
        let lock = FileCall::Lock(Lock { kind: LockKind::Exclusive, ..unlock });
        let record = self.slot * 100 + handle;
        let mut count = None;
        if rng.chance(2, 3) && mount.call(target, lock).await? == Reply::Done {
            let next = read(&self.client, file).await?.first().map_or(0, |count| count + 1);
            write(Some(0), next).await?;
            count = Some(next);
            if std::mem::take(&mut self.outlasts_lock) {
                self.outlast_lock(cluster, mount, rng).await;
            }
            mount.call(target, FileCall::Lock(unlock)).await?;
        }
        write(Some(self.slot), record).await?;
        if rng.chance(1, 20) {
            mount.call(target, FileCall::Sync).await?;
            self.lose_outcome(cluster);
        }
        write(None, record).await?;
        mount
            .call(target, if rng.chance(1, 2) { FileCall::Sync } else { FileCall::Close { process: 1 } })
            .await?;
        self.counts.extend(count);
        self.records.push(record);
        Ok(())
    }

    /// Loses the response to the host's next edit, and cuts the host off until new clients have evicted it
    /// from the masters' deduplication table.
    fn lose_outcome(&self, cluster: &Cluster) {
        let world = cluster.world.clone();
        let host = self.client.name().to_owned();
        let masters = cluster.masters();
        let newcomer = self.newcomer.clone();
        let count = cluster.shape.master.remembered_clients;
        let world_handle = world.clone();
        let mut pending_partition = Some((masters.clone(), host.clone()));
        // The task below heals the partition, so the observer must not act after that task has given up.
        let is_cut_off = Arc::new(AtomicBool::new(false));
        let is_cut_off_handle = is_cut_off.clone();
        world.observe_messages(move |_, from, _, message| {
            let is_edit = matches!(message, Message::MasterRequest { body: MasterRequest::Edit { .. }, .. });
            if let Some((masters, host)) = pending_partition
                .take_if(|(_, host)| is_edit && host == from && Arc::strong_count(&is_cut_off_handle) > 1)
            {
                world_handle.partition(&masters, &[host]);
                is_cut_off_handle.store(true, Relaxed);
            }
        });
        cluster.world.spawn(async move {
            if !world.eventually(Span::from_ms(1_000), || is_cut_off.load(Relaxed)).await {
                return;
            }
            for _ in 0..count {
                world.kill_and_restart(newcomer.name());
                let _ = master(
                    &newcomer,
                    MasterRequest::Mkdir { path: "/newcomers".into(), parents: true, mode: 0o755 },
                )
                .await;
            }
            masters.iter().for_each(|master| world.reset_connections(master, &host));
            world.heal(&[&host], &masters);
        });
    }

    /// Cuts the host off from the masters until its session has expired. The mount may learn of that before
    /// its next flush.
    async fn outlast_lock(&self, cluster: &Cluster, mount: &Arc<SimWrites>, rng: &mut Rng) {
        let world = &cluster.world;
        let host = [self.client.name()];
        let masters = cluster.masters();
        world.partition(&host, &masters);
        world.sleep(outage(cluster)).await;
        masters.iter().for_each(|master| world.reset_connections(master, host[0]));
        world.heal(&host, &masters);
        mount.step(WritePath::renew_locks);
        world.sleep(Span::from_ms(rng.below(2) * 500)).await;
    }
}

/// Long enough for a lock to expire, and for another user to take it.
fn outage(cluster: &Cluster) -> Span {
    Span::from_ms(cluster.shape.master.upload_expiry_ms * 2)
}

fn verify(numbers: &[u64], users: &[User]) -> Result<(), String> {
    let fail = |text: String| Err(format!("{text}; {} holds {numbers:?}", PATHS[0]));
    let Some((slots, appended)) = numbers.split_at_checked(1 + USERS as usize) else {
        return fail("the file has shrunk".into());
    };
    let mut counts: Vec<u64> = users.iter().flat_map(|user| user.counts.iter().copied()).collect();
    counts.sort_unstable();
    if !counts.is_sorted_by(|one, next| one < next) || counts.last() > slots.first() {
        return fail(format!("an update under the lock was lost: the users stored the counts {counts:?}"));
    }
    if appended.iter().any(|record| !(1..USERS).contains(&(record / 100))) || slots[USERS as usize] != 0 {
        return fail("the file has data that no permitted user wrote".into());
    }
    for User { slot, records, .. } in users {
        let stored: Vec<u64> = appended.iter().copied().filter(|record| record / 100 == *slot).collect();
        let is_complete = records.iter().all(|record| stored.contains(record))
            && records.last() <= slots.get(*slot as usize);
        if !is_complete || !stored.is_sorted_by(|one, next| one < next) {
            return fail(format!("user {slot} stored {records:?}, which must appear once each and in order"));
        }
    }
    Ok(())
}
