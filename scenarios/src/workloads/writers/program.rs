//! A program that writes through the mount, as carelessly as real ones do.

use std::sync::Arc;

use cairn_core::error::{ClientError, MasterError, Reason};
use cairn_core::message::{Lock, LockKind, MasterReply, MasterRequest};
use cairn_core::mount::Owner;
use cairn_core::mount::write_path::{FileCall, Reply, Resize, Target, Write, WriteKind};
use cairn_core::rng::Rng;
use cairn_core::time::{Span, UnixNs};

use super::ledger::{Action, Moment, Outcome, RECORD_BYTES, record};
use super::{Host, worker};
use crate::workload::perform::master;

const MAX_DESCRIPTORS: usize = 2;
/// The length of a file with positioned writes, in records.
const MAX_RECORDS: u64 = 16;
/// How long a killed program waits for `close`.
const EXIT_GRACE: Span = Span::from_ms(1_000);

/// An open file description, which child processes share.
struct Description {
    target: Target,
    opened: Moment,
    is_append: bool,
}

pub(super) struct Program {
    host: Arc<Host>,
    rng: Rng,
    process: u64,
    descriptors: Vec<Arc<Description>>,
}

impl Program {
    pub(super) fn new(host: Arc<Host>, rng: Rng) -> Program {
        Program { process: host.next_id(), host, rng, descriptors: Vec::new() }
    }

    pub(super) async fn run(mut self, max_calls: u64) {
        let world = self.host.cluster.world.clone();
        let pause_ms = self.host.until.since(world.now()).as_ms() * 6 / max_calls;
        for _ in 0..max_calls {
            if world.now() >= self.host.until || self.host.writes.has_crashed() {
                break;
            }
            match self.rng.pick(&self.descriptors).cloned() {
                Some(file) if self.descriptors.len() == MAX_DESCRIPTORS || self.rng.chance(5, 6) => {
                    self.act(file).await
                }
                _ => self.open().await,
            }
            if self.rng.chance(1, 3) {
                world.sleep(Span::from_ms(self.rng.below(pause_ms + 1))).await;
            }
        }
        self.exit().await;
    }

    async fn open(&mut self) {
        let index = self.rng.below(self.host.files.len() as u64) as usize;
        let host = &self.host;
        let file = self.host.files[index];
        let stored_growth = host.writes.step(|path| path.stored_growth());
        if let Ok(MasterReply::Status(status)) = master(&host.client, MasterRequest::StatFile { file }).await
            && !status.write_access.is_denied
        {
            let handle = host.next_id();
            let opened = host.ledger(file, |ledger| ledger.now());
            host.writes.step(|path| path.open(handle, &status, stored_growth, worker(), true));
            let target = Target { file, handle, thread: 0 };
            self.descriptors.push(Arc::new(Description {
                target,
                opened,
                is_append: index.is_multiple_of(2),
            }));
        }
    }

    async fn act(&mut self, file: Arc<Description>) {
        match self.host.cluster.shape.mix.roll(&mut self.rng, 40) {
            0..=21 => self.write(&file).await,
            22..=26 => {
                if let Some(started) = self.call_and_record(&file, Action::Sync, |_| FileCall::Sync).await {
                    self.host.verify(file.target.file, started, "after fsync").await;
                }
            }
            27 => {
                let records = if file.is_append { 0 } else { self.rng.below(MAX_RECORDS) };
                let call = FileCall::Resize(Resize::To(records * RECORD_BYTES), UnixNs::EPOCH);
                self.call_and_record(&file, Action::Truncate(records), |_| call).await;
            }
            28..=31 => self.toggle_lock(&file).await,
            32..=34 => {
                let rng = Rng::new(self.rng.u64());
                let mut child =
                    Program { descriptors: self.descriptors.clone(), ..Program::new(self.host.clone(), rng) };
                self.host.cluster.world.spawn(async move {
                    child.write(&file).await;
                    drop(file);
                    child.exit().await;
                });
            }
            35 | 36 => {
                drop(file);
                self.exit().await;
                self.process = self.host.next_id();
            }
            _ => {
                self.descriptors.retain(|other| !Arc::ptr_eq(other, &file));
                let id = file.target.file;
                let started = self.host.ledger(file.target.file, |ledger| ledger.now());
                let closed = self
                    .host
                    .writes
                    .call(self.target(&file), FileCall::Close { process: self.process })
                    .await;
                self.release(file);
                if closed.is_ok() {
                    self.host.verify(id, started, "after close").await;
                }
            }
        }
    }

    fn target(&self, file: &Description) -> Target {
        Target { thread: self.process as u32, ..file.target }
    }

    async fn write(&mut self, file: &Description) {
        let mut index = (!file.is_append).then(|| self.rng.below(MAX_RECORDS));
        let length = self
            .host
            .writes
            .step(|path| path.open_file_view(file.target.file, Default::default()))
            .map_or(0, |open_file_view| open_file_view.stored.1);
        let kind = match self.rng.below(10) {
            0 => WriteKind::Partial,
            1 => WriteKind::Durable,
            // A mapping cannot extend its file, although it can race with a truncation.
            2 if !file.is_append && length >= RECORD_BYTES && self.host.constant_quota.is_none() => {
                index = Some(self.rng.below(length / RECORD_BYTES));
                WriteKind::Mapped
            }
            _ => WriteKind::Whole,
        };
        let write = Write { offset: index.map(|index| index * RECORD_BYTES), modified: UnixNs::EPOCH, kind };
        self.call_and_record(file, Action::Write(index), |number| FileCall::Write(write, record(number)))
            .await;
    }

    /// Makes a call and enters it in the ledger. Returns its start if it succeeds.
    async fn call_and_record(
        &self,
        file: &Description,
        action: Action,
        call: impl FnOnce(Moment) -> FileCall,
    ) -> Option<Moment> {
        let host = &self.host;
        let target = self.target(file);
        let number = host.ledger(target.file, |ledger| ledger.begin(action));
        let result = host.writes.call(target, call(number)).await;
        let outcome = match &result {
            Ok(_) => Outcome::Succeeded,
            Err(ClientError::Master(MasterError::Taken { term: 1.., .. })) => Outcome::Refused,
            Err(error) if error.reason() == Some(Reason::QuotaExceeded) => Outcome::Refused,
            Err(_) => Outcome::Unknown,
        };
        host.cluster
            .world
            .note(format_args!("writer: call {number} on {target:?}: {action:?} -> {result:?}"));
        host.report(target.file, host.ledger(target.file, |ledger| ledger.end(number, outcome, file.opened)));
        result.ok().map(|_| number)
    }

    async fn toggle_lock(&self, file: &Description) {
        let host = &self.host;
        let target = self.target(file);
        let whole = target.handle.is_multiple_of(2);
        let owner = Owner { file: target.file, id: if whole { target.handle } else { self.process }, whole };
        let is_held = || host.writes.step(|path| path.locks().has(owner));
        if !is_held() {
            host.ledger(target.file, |ledger| ledger.was_locked = true);
            let _ = host
                .writes
                .call(target, FileCall::Lock(Lock { kind: LockKind::Exclusive, ..owner.free() }))
                .await;
            return;
        }
        let started = host.ledger(target.file, |ledger| ledger.now());
        if host.writes.call(target, FileCall::Lock(owner.free())).await != Ok(Reply::Done) {
            host.cluster.world.sleep(Span::from_ms(300)).await;
        }
        // Whatever the call returned, the next holder must find the data, unless the lock has expired.
        if !is_held() && !host.writes.step(|path| path.is_stale(target)) {
            host.verify(target.file, started, "after an unlock").await;
        }
    }

    /// The kernel closes the descriptors, and nothing looks at the results.
    async fn exit(&mut self) {
        for file in std::mem::take(&mut self.descriptors) {
            let closing =
                self.host.writes.call(self.target(&file), FileCall::Close { process: self.process });
            self.host.cluster.world.within(EXIT_GRACE, closing).await;
            self.release(file);
        }
    }

    /// Releases a description in the background once no process has it.
    fn release(&self, file: Arc<Description>) {
        let Some(Description { target, .. }) = Arc::into_inner(file) else { return };
        let writes = self.host.writes.clone();
        self.host.cluster.world.spawn(async move {
            for call in [FileCall::Release, FileCall::Drain] {
                let _ = writes.call(target, call).await;
            }
            writes.step(|path| path.remove(target.file, target.handle));
        });
    }
}
