//! Checks that a mount never drops a write that it has accepted (invariant 77).
//!
//! Several programs on one host write to the same files at the same time. They inherit descriptors, exit
//! without closing, and ignore errors. Another client reads a file after each successful `fsync`, `close` and
//! unlock, and after healing.

mod faults;
mod isolation;
mod ledger;
mod program;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use cairn_core::client::{ClientRequest, ClientResponse};
use cairn_core::error::{ClientError, MasterError, Reason};
use cairn_core::id::FileId;
use cairn_core::master::levels;
use cairn_core::message::{Identity, MasterReply, MasterRequest, QuotaLimits, StorageOptions};
use cairn_core::mount::write_path::{FileCall, Settings, WritePath};
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time};
use runtime_sim::ClientHandle;

use self::ledger::{Ledger, Moment, RECORD_BYTES};
use self::program::Program;
use crate::cluster::write_path::SimWrites;
use crate::cluster::{Cluster, lock, root};
use crate::plan::{Fault, Plan};
use crate::violation::Violations;
use crate::workload::perform::{RequestResult, master, status};

const NAME: &str = "writers";
const DIRECTORY: &str = "/written";
const FILES: usize = 3;
const PROGRAMS: usize = 4;
/// Simulated masters expire a session after as little as 4 seconds.
const KEEPALIVE_INTERVAL: Span = Span::from_ms(1_500);
/// After healing, the mount must store its buffers within this time.
const DRAIN_TIMEOUT: Span = Span::from_ms(90_000);

/// A host with a default mount, and the record of its programs' calls.
pub(crate) struct Host {
    cluster: Cluster,
    client: ClientHandle,
    operator: ClientHandle,
    writes: Arc<SimWrites>,
    max_buffered_bytes: usize,
    /// The masters' feature level.
    level: u32,
    /// The byte limit of the directory, in runs that never change it.
    constant_quota: Option<u64>,
    files: Vec<FileId>,
    ledgers: Mutex<BTreeMap<FileId, Ledger>>,
    last_id: AtomicU64,
    /// The time at which the programs and the faults stop.
    until: Time,
    violations: Violations,
}

fn worker() -> Identity {
    Identity { user: "worker".into(), groups: vec!["worker".into()] }
}

fn path_of(index: usize) -> String {
    format!("{DIRECTORY}/{index}")
}

async fn set_quota(operator: &ClientHandle, bytes: Option<u64>) -> RequestResult<MasterReply> {
    let limits = QuotaLimits { bytes, ..QuotaLimits::default() };
    master(operator, MasterRequest::SetQuota { path: DIRECTORY.into(), limits, merge: false }).await
}

/// Creates the files, and returns them with the masters' feature level.
async fn prepare(operator: &ClientHandle, quota: Option<u64>) -> Option<(Vec<FileId>, u32)> {
    master(operator, MasterRequest::Mkdir { path: DIRECTORY.into(), parents: true, mode: 0o755 })
        .await
        .ok()?;
    let mut files = Vec::new();
    for path in (0..FILES).map(path_of) {
        let request = MasterRequest::CreateFile { path, mode: 0o666, options: StorageOptions::default() };
        let Ok(MasterReply::Status(status)) = master(operator, request).await else { return None };
        files.push(status.node);
    }
    if quota.is_some() {
        set_quota(operator, quota).await.ok()?;
    }
    let Ok(MasterReply::FeatureLevel { level }) = master(operator, MasterRequest::FeatureLevel).await else {
        return None;
    };
    Some((files, level))
}

/// Starts the writers of a plan. The future completes when their faults have ended.
pub(crate) fn start_workload(
    cluster: &Cluster,
    plan: &Plan,
    violations: &Violations,
) -> impl Future<Output = Option<Arc<Host>>> + use<> {
    let max_calls = if plan.small { 20 } else { 80 };
    let task = plan.injections.iter().find(|injection| injection.fault == Fault::Writers).map(|injection| {
        let cluster = cluster.clone();
        let violations = violations.clone();
        let mut rng = Rng::stream(plan.seed, NAME);
        let client = cluster.start_host("writer", worker());
        let operator = cluster.start_host("writer-operator", root());
        let world = cluster.world.clone();
        let delay = Span::from_ms(injection.at_ms);
        let duration = Span::from_ms(injection.for_ms);
        world.clone().spawn(async move {
            world.sleep(delay).await;
            let until = world.now() + duration;
            let constant_quota = rng.chance(1, 3).then(|| rng.between(10, 50) * RECORD_BYTES);
            let (files, level) = prepare(&operator, constant_quota).await?;
            // A mount that has not noticed an upgrade sends what older masters understand.
            let known_level = if rng.chance(1, 4) { level.min(levels::QUOTAS) } else { level };
            let max_buffered_bytes = (rng.between(4, 40) * RECORD_BYTES) as usize;
            let timeout = Span::from_ms(cluster.shape.client.operation_deadline_ms);
            let settings = Settings { max_buffered_bytes, ..Settings::new(timeout, false) };
            let writes = SimWrites::new(world.clone(), client.clone(), settings, known_level);
            let (ledgers, last_id) = Default::default();
            let host = Arc::new(Host {
                cluster,
                client,
                operator,
                writes,
                max_buffered_bytes,
                level,
                constant_quota,
                files,
                ledgers,
                last_id,
                until,
                violations,
            });
            let weak_host = Arc::downgrade(&host);
            for _ in 0..PROGRAMS {
                world.spawn(Program::new(host.clone(), Rng::new(rng.u64())).run(max_calls));
            }
            world.clone().spawn(async move {
                while weak_host.upgrade().map(|host| host.writes.step(WritePath::renew_locks)).is_some() {
                    world.sleep(KEEPALIVE_INTERVAL).await;
                }
            });
            host.disturb(rng).await;
            Some(host)
        })
    });
    async move { task?.await.ok()? }
}

/// Checks, after healing, that the mount stores all that it has kept, without any further call.
pub(crate) async fn check(host: Option<Arc<Host>>) {
    let Some(host) = host else { return };
    let world = &host.cluster.world;
    let writes = &host.writes;
    let deadline = world.now() + DRAIN_TIMEOUT;
    let is_drained = || {
        writes.has_crashed()
            || Arc::strong_count(&host) == 1 && writes.step(|path| path.dirty_files().is_empty())
    };
    host.check_quota().await;
    while !world.eventually(Span::from_ms(2_000), is_drained).await && world.now() < deadline {
        // The operator's own requests may have failed.
        let _ = set_quota(&host.operator, None).await;
        for (index, file) in host.files.iter().copied().enumerate() {
            let file_status = status(&host.operator, "StatFile", MasterRequest::StatFile { file }).await;
            if file_status.is_ok_and(|file_status| file_status.write_access.is_blocked) {
                host.append_exclusively(index, Span(0)).await;
            }
        }
    }
    for file in host.files.iter().copied() {
        if !writes.has_crashed() && writes.step(|path| path.is_dirty(file)) {
            match writes.call(file.into(), FileCall::Flush).await {
                // Some plans leave the cluster full. The data must then be rescued when the mount stops.
                Err(error) if error.reason() == Some(Reason::NotEnoughServers) => {
                    host.ledger(file, |ledger| ledger.was_stopped = true)
                }
                result => host.report(
                    file,
                    Err(format!("the buffer was not stored after healing; a flush returns {result:?}")),
                ),
            }
            writes.step(|path| path.stop_file(file));
        }
        let until =
            host.ledger(file, |ledger| if writes.has_crashed() { ledger.confirmed } else { ledger.now() });
        let deadline = world.now() + DRAIN_TIMEOUT;
        while !host.verify(file, until, "after healing").await {
            if world.now() > deadline {
                return host.report(file, Err("it cannot be read after healing".to_owned()));
            }
            world.sleep(Span::from_ms(200)).await;
        }
    }
    host.check_isolation(world.rng("isolation")).await;
    [&host.client, &host.operator].into_iter().for_each(|client| world.kill_and_restart(client.name()));
}

impl Host {
    fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn report(&self, file: FileId, result: Result<(), String>) {
        self.violations.add_err(NAME, result.map_err(|text| format!("{file}: {text}")));
    }

    /// Gives access to a file's ledger, after entering the mount's latest losses.
    fn ledger<T>(&self, file: FileId, access: impl FnOnce(&mut Ledger) -> T) -> T {
        let (losses, buffered) = self.writes.step(|path| (path.take_lost(), path.buffered_bytes()));
        if buffered > self.max_buffered_bytes {
            self.report(
                file,
                Err(format!(
                    "the mount buffers {buffered} bytes, but its limit is {}",
                    self.max_buffered_bytes
                )),
            );
        }
        let mut ledgers = lock(&self.ledgers);
        for lost in losses {
            self.cluster
                .world
                .note(format_args!("writer rescues the buffer of {}: {}", lost.file, lost.cause));
            self.report(lost.file, ledgers.entry(lost.file).or_default().rescue(&lost));
        }
        access(ledgers.entry(file).or_default())
    }

    /// Checks that the writes before `until` are in the cluster. Returns false if the file cannot be read
    /// now.
    async fn verify(&self, file: FileId, until: Moment, occasion: &str) -> bool {
        self.ledger(file, |ledger| ledger.confirmed = ledger.confirmed.max(until));
        let path = path_of(self.files.iter().position(|other| *other == file).unwrap_or_default());
        let Ok(stored) = self.read(path).await else { return false };
        self.report(
            file,
            self.ledger(file, |ledger| ledger.verify(&stored, until))
                .map_err(|text| format!("{occasion}, {text}")),
        );
        true
    }

    async fn read(&self, path: String) -> RequestResult<Vec<u8>> {
        let unexpected = || ClientError::Master(MasterError::Protocol("unexpected response".into()));
        let ClientResponse::Opened { handle, length, .. } =
            self.operator.call(ClientRequest::Open { path }).await?
        else {
            return Err(unexpected());
        };
        let read = self.operator.call(ClientRequest::Read { handle, offset: 0, length: length as u32 }).await;
        self.operator.call(ClientRequest::Release { handle }).await?;
        let ClientResponse::Data(parts) = read? else { return Err(unexpected()) };
        Ok(parts.concat())
    }

    /// The only mount that writes under a constant quota never exceeds it.
    async fn check_quota(&self) {
        if let Some(limit) = self.constant_quota
            && let Ok(MasterReply::Usage(usage)) =
                master(&self.operator, MasterRequest::Usage { path: DIRECTORY.into() }).await
            && usage.bytes > limit
        {
            self.violations.add(
                NAME,
                format!("the only writer has stored {} bytes under a quota of {limit}", usage.bytes),
            );
        }
    }
}
