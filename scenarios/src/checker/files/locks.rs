//! Checks file locks with programs on several machines that compete for the same files (invariant 59). Two
//! programs never hold conflicting locks. A program whose locks ended with its pack cannot write under them.
//! Once all programs have unlocked or exited, all locks are free.

mod ledger;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use cairn_core::client::{ClientRequest, ClientResponse, FileEdit};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::message::{Lock, LockKind, LockPlace, MasterReply, MasterRequest, StorageOptions};
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time};
use runtime_sim::{ClientHandle, World};

use self::ledger::{BYTES, Ledger, LockRequest, excludes};
use crate::cluster::{Cluster, Exemption, lock};
use crate::plan::{Fault, Plan};
use crate::violation::Violations;
use crate::workload::perform::master;

const NAME: &str = "locks";
const ROOT: &str = "/locked";
const FILES: u64 = 2;

/// The master ends a pack after this much silence, or after the upload expiry if that is shorter.
const PACK_SILENCE_MS: u64 = 30_000;
/// Clocks run fast by less than one part in this number.
const DRIFT: u64 = 20;
/// Extra time beyond a pack's lifetime, for retried requests to the master.
const SLACK: Span = Span::from_ms(5_000);
const STEP: Span = Span::from_ms(200);

const ALL_BYTES: LockPlace = LockPlace { whole: false, from: 0, to: u64::MAX };
const WHOLE_FILE: LockPlace = LockPlace { whole: true, from: 0, to: u64::MAX };

/// The running programs of a run.
pub type Programs = Vec<Box<dyn Future<Output = ()> + Send + Unpin>>;

/// Returns how long a pack lives while the master hears nothing from its client.
fn pack_lifetime_ms(cluster: &Cluster) -> u64 {
    cluster.shape.master.upload_expiry_ms.min(PACK_SILENCE_MS)
}

/// Starts the programs of a plan, each at its scheduled time.
pub fn start_programs(cluster: &Cluster, plan: &Plan, violations: &Violations) -> Programs {
    let pack_lifetime_ms = pack_lifetime_ms(cluster);
    let ledger =
        Arc::new(Mutex::new(Ledger::new(Span::from_ms(pack_lifetime_ms - pack_lifetime_ms / DRIFT))));
    let injections = plan.injections.iter().filter(|injection| injection.fault == Fault::Locks);
    let programs = injections.enumerate().map(|(number, injection)| {
        let client = cluster.clients[number % cluster.clients.len()].clone();
        let mut program = Program {
            host: format!("program {number} on {}", client.name()),
            number: number as u32,
            client,
            cluster: cluster.clone(),
            rng: Rng::stream(plan.seed, &format!("locks{number}")),
            ledger: ledger.clone(),
            violations: violations.clone(),
            files: BTreeMap::new(),
            holder: None,
        };
        let at = Span::from_ms(injection.at_ms);
        let duration = Span::from_ms(injection.for_ms);
        let task = cluster.world.spawn(async move {
            program.world().sleep(at).await;
            program.run(program.world().now() + duration).await;
        });
        // The task has already reported its findings as violations.
        Box::new(Box::pin(async move { drop(task.await) })) as Box<dyn Future<Output = ()> + Send + Unpin>
    });
    programs.collect()
}

/// A program that locks files and occasionally writes to them.
struct Program {
    host: String,
    number: u32,
    client: ClientHandle,
    cluster: Cluster,
    rng: Rng,
    ledger: Arc<Mutex<Ledger>>,
    violations: Violations,
    files: BTreeMap<u64, (FileId, u8)>,
    /// The pack that holds its locks.
    holder: Option<FileId>,
}

impl Program {
    fn world(&self) -> World {
        self.cluster.world.clone()
    }

    fn now(&self) -> Time {
        self.cluster.world.now()
    }

    async fn run(&mut self, until: Time) {
        let mut was_silent = false;
        while (self.now() < until || was_silent) && !self.violations.any() {
            // After a long pause the program writes first, unaware that others may hold its locks by now.
            let turn = self.take_turn(was_silent).await;
            self.violations.add_err(NAME, turn);
            was_silent = self.now() < until && self.rng.chance(1, 12);
            let pause_ms =
                if was_silent { pack_lifetime_ms(&self.cluster) * 2 } else { 20 + self.rng.below(400) };
            self.world().sleep(Span::from_ms(pause_ms)).await;
        }
        // Half of the programs just exit, and their locks expire with their packs.
        if let Some(pack) = self.holder.take()
            && self.rng.chance(1, 2)
        {
            lock(&self.ledger).forget(pack);
            let _ = master(&self.client, MasterRequest::EndPack { pack }).await;
        }
    }

    /// Acquires, converts or releases a lock, or writes.
    async fn take_turn(&mut self, must_write: bool) -> Result<(), String> {
        let number = self.rng.below(FILES);
        let Some((file, replicas)) = self.open_file(number).await else { return Ok(()) };
        let Some(holder) = self.ensure_pack().await else { return Ok(()) };
        let owner = 1 + self.rng.below(2);
        let process = self.number;
        let lock = |kind, range| Lock { owner, process, kind, place: range };
        match self.cluster.shape.mix.roll(&mut self.rng, 8) {
            _ if must_write => self.write(holder, file, replicas).await,
            0 => self.write(holder, file, replicas).await,
            1 | 2 => {
                self.set_lock(holder, file, lock(LockKind::Free, WHOLE_FILE)).await?;
                self.set_lock(holder, file, lock(LockKind::Free, ALL_BYTES)).await
            }
            _ => {
                let kinds = [LockKind::Exclusive, LockKind::Exclusive, LockKind::Shared, LockKind::Free];
                let kind = kinds[self.rng.below(4) as usize];
                let range = self.random_range();
                self.set_lock(holder, file, lock(kind, range)).await
            }
        }
    }

    /// Returns a random lock range: one byte, several, all from an offset on, or the whole file.
    fn random_range(&mut self) -> LockPlace {
        let last = BYTES as u64 - 1;
        let from = self.rng.below(BYTES as u64);
        let to = if self.rng.chance(1, 3) { from } else { from + self.rng.below(last - from + 1) };
        match self.rng.below(5) {
            0 => WHOLE_FILE,
            _ => LockPlace { whole: false, from, to: if to == last { u64::MAX } else { to } },
        }
    }

    /// Returns a file that all programs lock, and its replication target.
    async fn open_file(&mut self, number: u64) -> Option<(FileId, u8)> {
        if let Some(known) = self.files.get(&number) {
            return Some(*known);
        }
        let opened = open_or_create(&self.client, number).await?;
        self.files.insert(number, opened);
        Some(opened)
    }

    async fn ensure_pack(&mut self) -> Option<FileId> {
        if self.holder.is_none() {
            let requested_at = self.now();
            self.holder = begin_pack(&self.client).await;
            lock(&self.ledger).on_holder_started(self.holder?, &self.host, requested_at);
        }
        self.holder
    }

    /// Locks the ledger, and updates it with the masters' last clock jump.
    fn ledger(&self) -> std::sync::MutexGuard<'_, Ledger> {
        let mut ledger = lock(&self.ledger);
        let jumped_at = self.cluster.masters_jumped_at();
        if self.cluster.exempts(Exemption::ClockJump, jumped_at != ledger.last_clock_jump) {
            ledger.last_clock_jump = jumped_at;
        }
        ledger
    }

    async fn set_lock(&mut self, holder: FileId, file: FileId, requested: Lock) -> Result<(), String> {
        let lock_request = LockRequest { at: self.now(), holder, file, lock: &requested };
        self.ledger().on_request(lock_request);
        let result =
            master(&self.client, MasterRequest::SetLock { holder, file, lock: requested.clone() }).await;
        match result {
            Ok(_) => self.ledger().on_granted(lock_request, self.now()),
            Err(ClientError::Master(MasterError::Taken { .. })) => {
                self.test_lock(holder, file, &requested).await
            }
            Err(error) => self.forget_holder(holder, &error),
        }
    }

    /// Checks which conflicting lock the master reports.
    async fn test_lock(&mut self, holder: FileId, file: FileId, requested: &Lock) -> Result<(), String> {
        let lock_request = LockRequest { at: self.now(), holder, file, lock: requested };
        let conflicts_before = self.ledger().certain_conflicts(lock_request, self.now());
        let request = MasterRequest::TestLock { holder, file, lock: requested.clone() };
        let conflicting = match master(&self.client, request).await {
            Ok(MasterReply::Lock(conflicting)) => conflicting,
            Ok(other) => return Err(format!("TestLock returned {other:?}")),
            Err(error) => return self.forget_holder(holder, &error),
        };
        let ledger = self.ledger();
        let mut conflicts_now = ledger.certain_conflicts(lock_request, self.now());
        conflicts_now.retain(|conflict| conflicts_before.contains(conflict));
        match conflicts_now.first() {
            Some((other, ..)) if conflicting.kind == LockKind::Free => {
                let host = &self.host;
                let other = ledger.host(*other);
                Err(format!(
                    "{host} was told that nothing conflicts with {requested:?}, but a lock of {other} does"
                ))
            }
            _ if conflicting.kind != LockKind::Free && !conflicts(&conflicting, requested) => {
                Err(format!("{} was told that {conflicting:?} conflicts with {requested:?}", self.host))
            }
            _ => Ok(()),
        }
    }

    /// Writes to a file, guarded by the program's locks.
    async fn write(&mut self, holder: FileId, file: FileId, replicas: u8) -> Result<(), String> {
        let requested_at = self.now();
        let data = Bytes::from(vec![self.number as u8; 1 + self.rng.below(300) as usize]);
        let edits = vec![FileEdit::Guard { holder }, FileEdit::Write { offset: 0, data }];
        match self
            .client
            .call(ClientRequest::Edit { file, storage: (replicas, 0), pack_key: Default::default(), edits })
            .await
        {
            Ok(ClientResponse::Edited { .. }) => {
                self.ledger().check_alive(holder, requested_at, "wrote into a file")
            }
            Ok(other) => Err(format!("Edit returned {other:?}")),
            // Only `Taken` means that the locks have ended. Other write failures say nothing about them.
            Err(ClientError::Master(MasterError::Taken { .. })) => {
                self.forget_holder(holder, &pack_gone_error())
            }
            Err(_) => Ok(()),
        }
    }

    /// Forgets a holder whose locks are unknown or have ended.
    fn forget_holder(&mut self, holder: FileId, error: &ClientError) -> Result<(), String> {
        let is_gone = matches!(error, ClientError::Master(MasterError::UploadGone(_)));
        let mut ledger = self.ledger();
        let result = if is_gone { ledger.check_expired(holder, self.now()) } else { Ok(()) };
        ledger.forget(holder);
        drop(ledger);
        self.holder = None;
        result
    }
}

fn pack_gone_error() -> ClientError {
    ClientError::Master(MasterError::UploadGone(Default::default()))
}

fn conflicts(conflicting: &Lock, requested: &Lock) -> bool {
    let one = &conflicting.place;
    let other = &requested.place;
    excludes(conflicting.kind, requested.kind)
        && one.whole == other.whole
        && one.from <= other.to
        && other.from <= one.to
}

async fn begin_pack(client: &ClientHandle) -> Option<FileId> {
    match master(client, MasterRequest::BeginPack { options: StorageOptions::default() }).await {
        Ok(MasterReply::Pack(pack)) => Some(pack.file),
        _ => None,
    }
}

async fn open_or_create(client: &ClientHandle, number: u64) -> Option<(FileId, u8)> {
    let path = format!("{ROOT}/{number}");
    let stat = || master(client, MasterRequest::Stat { path: path.clone() });
    if let Ok(MasterReply::Status(status)) = stat().await {
        return Some((status.node, status.replication));
    }
    let mkdir = MasterRequest::Mkdir { path: ROOT.to_owned(), parents: true, mode: 0o755 };
    master(client, mkdir).await.ok()?;
    let options = StorageOptions::default();
    // Another program may have been faster.
    let _ = master(client, MasterRequest::CreateFile { path: path.clone(), mode: 0o644, options }).await;
    match stat().await {
        Ok(MasterReply::Status(status)) => Some((status.node, status.replication)),
        _ => None,
    }
}

/// Checks that everything can be locked once all programs have ended.
pub async fn check(cluster: &Cluster, programs: Programs, violations: &Violations) {
    if programs.is_empty() {
        return;
    }
    for program in programs {
        program.await;
    }
    let client = &cluster.clients[0];
    let until = cluster.world.now() + Span::from_ms(pack_lifetime_ms(cluster) * (DRIFT + 1) / DRIFT) + SLACK;
    let mut last_error = "nothing can be locked".to_owned();
    while cluster.world.now() < until {
        match lock_all(client).await {
            Ok(()) => return,
            Err(text) => last_error = text,
        }
        cluster.world.sleep(STEP).await;
    }
    violations.add(NAME, format!("all programs have ended, and {last_error}"));
}

async fn lock_all(client: &ClientHandle) -> Result<(), String> {
    let holder = begin_pack(client).await.ok_or("cannot start a pack")?;
    let mut result = Ok(());
    for number in 0..FILES {
        let Some((file, _)) = open_or_create(client, number).await else { continue };
        for range in [ALL_BYTES, WHOLE_FILE] {
            let lock = Lock { owner: 1, process: u32::MAX, kind: LockKind::Exclusive, place: range };
            let response = master(client, MasterRequest::SetLock { holder, file, lock }).await;
            result = result.and(response.map(drop).map_err(|error| format!("{ROOT}/{number}: {error}")));
        }
    }
    // Release the locks, so that they do not block a later attempt.
    let _ = master(client, MasterRequest::EndPack { pack: holder }).await;
    result
}
