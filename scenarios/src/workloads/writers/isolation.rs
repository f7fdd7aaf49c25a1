//! Checks that a file whose data cannot be stored does not delay the other files of its mount (invariant 77).
//!
//! It runs after healing, with an obstacle that affects only one file. That file takes all the memory it can
//! get, and a program keeps syncing it. A mount of another client does the same work as the healthy file, and
//! shows how fast the cluster is.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::client::{AppendMode, ClientRequest, ClientResponse};
use cairn_core::id::HandleId;
use cairn_core::master::levels;
use cairn_core::message::{Identity, MasterReply, MasterRequest, QuotaLimits, StorageOptions};
use cairn_core::mount::write_path::{FileCall, Settings, Target, Write, WriteKind};
use cairn_core::rng::Rng;
use cairn_core::time::{Span, UnixNs};
use runtime_sim::ClientHandle;

use super::{DRAIN_TIMEOUT, Host, NAME, worker};
use crate::cluster::root;
use crate::cluster::write_path::SimWrites;
use crate::workload::perform::master;

const OBSTRUCTED_DIRECTORY: &str = "/written-obstructed";
const OBSTRUCTED: &str = "/written-obstructed/file";
const MAX_BUFFERED_BYTES: usize = 512;
const MAX_WRITE_BYTES: u64 = 160;
const ROUNDS: usize = 9;
/// A call that takes this long counts as blocked.
const CALL_TIMEOUT: Span = Span::from_ms(5_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    UnsealableTail,
    ExclusiveAppender,
    Quota,
}

/// A file that is open on a mount.
#[derive(Clone)]
struct OpenFile {
    mount: Arc<SimWrites>,
    target: Target,
}

fn write(offset: usize, kind: WriteKind) -> Write {
    Write { offset: Some(offset as u64), modified: UnixNs::EPOCH, kind }
}

fn median(mut spans: Vec<Span>) -> Span {
    spans.sort();
    spans[spans.len() / 2]
}

impl Host {
    /// Returns `None` if the cluster fails one of the preparations.
    pub(super) async fn check_isolation(&self, mut rng: Rng) -> Option<()> {
        let world = &self.cluster.world;
        let obstacle =
            *rng.pick(&[Obstacle::UnsealableTail, Obstacle::ExclusiveAppender, Obstacle::Quota])?;
        // The latest masters admit far more than these buffers above a quota.
        let level = if obstacle == Obstacle::Quota { levels::QUOTAS } else { levels::LATEST };
        let mount = self.new_mount(&self.client, level.min(self.level));
        let mkdir = MasterRequest::Mkdir { path: OBSTRUCTED_DIRECTORY.into(), parents: true, mode: 0o755 };
        master(&self.operator, mkdir).await.ok()?;
        let obstructed = self.create(&mount, OBSTRUCTED, worker()).await?;
        let healthy = self.create(&mount, "/written-healthy", worker()).await?;
        let control =
            self.create(&self.new_mount(&self.operator, self.level), "/written-control", root()).await?;
        let mut contents = vec![1; 8];
        let first = FileCall::Write(write(0, WriteKind::Whole), contents.clone().into());
        mount.call(obstructed.target, first).await.ok()?;
        let appender = self.obstruct(obstacle, &obstructed).await?;

        while mount
            .step(|path| path.try_write(obstructed.target, write(contents.len(), WriteKind::Whole), &[1; 8]))
        {
            contents.extend([1; 8]);
        }
        let syncing = obstructed.clone();
        let syncing_world = world.clone();
        let syncing = world.spawn(async move {
            loop {
                let _ = syncing.mount.call(syncing.target, FileCall::Sync).await;
                syncing_world.sleep(Span::from_ms(50)).await;
            }
        });
        let mut result = self.compare_speed(&healthy, &control, &mut rng).await;
        if result.is_ok() {
            result = self.write_mapped_pages(&obstructed, &mut contents, &mut rng).await;
        }
        syncing.abort();

        world.withhold_fences(None);
        if let Some(handle) = appender {
            let _ = self.operator.call(ClientRequest::Close { handle }).await;
        }
        if obstacle == Obstacle::Quota {
            let _ = self.limit_obstructed_directory(None).await;
        }
        world.within(DRAIN_TIMEOUT, mount.call(obstructed.target, FileCall::Sync)).await?.ok()?;
        if let Err(text) = result {
            // A mount that stays slow has another problem, such as a full cluster that still takes data for
            // the control's pack.
            self.compare_speed(&healthy, &control, &mut rng).await.ok()?;
            self.violations.add(NAME, format!("with {obstacle:?} on one file, {text}"));
            return None;
        }
        let stored = self.read(OBSTRUCTED.into()).await.ok()?;
        if stored != contents {
            self.violations
                .add(NAME, format!("after {obstacle:?}, the file has {stored:?} instead of {contents:?}"));
        }
        Some(())
    }

    fn new_mount(&self, client: &ClientHandle, level: u32) -> Arc<SimWrites> {
        let timeout = Span::from_ms(self.cluster.shape.client.operation_deadline_ms);
        let settings = Settings { max_buffered_bytes: MAX_BUFFERED_BYTES, ..Settings::new(timeout, false) };
        SimWrites::new(self.cluster.world.clone(), client.clone(), settings, level)
    }

    async fn create(&self, mount: &Arc<SimWrites>, path: &str, identity: Identity) -> Option<OpenFile> {
        let request =
            MasterRequest::CreateFile { path: path.into(), mode: 0o666, options: StorageOptions::default() };
        let Ok(MasterReply::Status(status)) = master(&self.operator, request).await else { return None };
        let target = Target { file: status.node, handle: self.next_id(), thread: 0 };
        mount.step(|path| path.open(target.handle, &status, path.stored_growth(), identity, true));
        Some(OpenFile { mount: mount.clone(), target })
    }

    async fn limit_obstructed_directory(&self, bytes: Option<u64>) -> Option<MasterReply> {
        let limits = QuotaLimits { bytes, ..QuotaLimits::default() };
        let request = MasterRequest::SetQuota { path: OBSTRUCTED_DIRECTORY.into(), limits, merge: false };
        master(&self.operator, request).await.ok()
    }

    /// Returns the operator's appender, if the obstacle has one.
    async fn obstruct(&self, obstacle: Obstacle, file: &OpenFile) -> Option<Option<HandleId>> {
        if obstacle == Obstacle::Quota {
            return self.limit_obstructed_directory(Some(1)).await.map(|_| None);
        }
        let mode = AppendMode { create: None, exclusive: obstacle == Obstacle::ExclusiveAppender };
        let opened = self.operator.call(ClientRequest::OpenAppend { path: OBSTRUCTED.into(), mode }).await;
        let Ok(ClientResponse::Appending { handle, .. }) = opened else { return None };
        if obstacle == Obstacle::UnsealableTail {
            // The mount overwrites this record.
            let append = ClientRequest::Append { handle, record: Bytes::from_static(&[0]), expected: None };
            self.operator.call(append).await.ok()?;
            let tail =
                self.cluster.catalog(|catalog| catalog.tail(file.target.file).map(|(chunk, ..)| chunk));
            self.cluster.world.withhold_fences(tail.flatten());
        }
        Some(Some(handle))
    }

    /// Compares the median times of a write with `fsync`, which a single slow server or election does not
    /// change.
    async fn compare_speed(
        &self,
        healthy: &OpenFile,
        control: &OpenFile,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let mut times = Vec::new();
        let mut control_times = Vec::new();
        let kind = if rng.chance(1, 2) { WriteKind::Mapped } else { WriteKind::Whole };
        for _ in 0..ROUNDS {
            let data = Bytes::from(vec![2; rng.between(MAX_WRITE_BYTES / 4, MAX_WRITE_BYTES) as usize]);
            let call = FileCall::Write(write(0, kind), data);
            times.push(self.time_to_sync(healthy, call.clone()).await);
            control_times.push(self.time_to_sync(control, call).await);
        }
        let time = median(times);
        let control_time = median(control_times);
        let ms = time.as_ms();
        let control_ms = control_time.as_ms();
        self.cluster.world.note(format_args!("isolation: {ms} ms, and {control_ms} ms on another mount"));
        if ms <= 4 * control_ms + self.cluster.shape.master.seal_timeout_ms / 4 {
            Ok(())
        } else {
            Err(format!("syncing a {kind:?} write to another takes {ms} ms instead of {control_ms} ms"))
        }
    }

    async fn time_to_sync(&self, file: &OpenFile, write: FileCall) -> Span {
        let world = &self.cluster.world;
        let began = world.now();
        let syncing = async {
            file.mount.call(file.target, write).await?;
            file.mount.call(file.target, FileCall::Sync).await
        };
        match world.within(CALL_TIMEOUT, syncing).await {
            Some(Ok(_)) => world.now().since(began),
            _ => CALL_TIMEOUT,
        }
    }

    /// Pages that wait count against the kernel's limit for the whole mount, so the mount must take any
    /// number of them.
    async fn write_mapped_pages(
        &self,
        file: &OpenFile,
        contents: &mut [u8],
        rng: &mut Rng,
    ) -> Result<(), String> {
        for mark in 3..40 {
            let offset = rng.below(contents.len() as u64) as usize;
            let end = contents.len().min(offset + rng.between(1, MAX_WRITE_BYTES) as usize);
            contents[offset..end].fill(mark);
            let call = FileCall::Write(
                write(offset, WriteKind::Mapped),
                Bytes::copy_from_slice(&contents[offset..end]),
            );
            let result = self.cluster.world.within(DRAIN_TIMEOUT, file.mount.call(file.target, call)).await;
            let buffered = file.mount.step(|path| path.buffered_bytes());
            if !matches!(result, Some(Ok(_))) || buffered > MAX_BUFFERED_BYTES {
                return Err(format!(
                    "writing back its mapped pages gives {result:?}, with {buffered} bytes in memory"
                ));
            }
        }
        Ok(())
    }
}
