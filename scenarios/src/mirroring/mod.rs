//! Mirrors one directory of the cluster to another while both the source and the mirror's processes are disturbed,
//! and then swaps their roles (invariants 90 and 91). A consumer follows a change feed throughout.

mod changes;
mod consumer;
mod process;
mod tree;

use std::fmt::Display;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use cairn_core::client::mirror::{CycleReport, MirrorError, MirrorOptions};
use cairn_core::client::{ClientRequest, FileEdit};
use cairn_core::error::{ClientError, MasterError, Reason};
use cairn_core::id::FileId;
use cairn_core::message::{MIRROR_SNAPSHOT_PREFIX, MasterReply, MasterRequest, PackKey, StandbyAction};
use cairn_core::time::{Span, Time};
use runtime_sim::{ClientHandle, World};

use self::changes::Writer;
use self::consumer::Consumer;
use self::process::{Direction, Process};
use self::tree::{Detail, Tree};
use crate::cluster::{Cluster, lock, root};
use crate::violation::Violations;
use crate::workload::perform::{has_latest_level, master};

const NAME: &str = "mirror";
const ROLES_NAME: &str = "mirror-roles";
const FEED_NAME: &str = "feed";

const TOP: &str = "/sites";
/// Entries move between the source and this directory.
const OUTSIDE: &str = "/sites/outside";
const FORWARD: Direction = Direction { source: "/sites/east", target: "/sites/west" };
const BACKWARD: Direction = Direction { source: FORWARD.target, target: FORWARD.source };

/// Each step must succeed within this time once the faults have ended.
const STEP_TIMEOUT: Span = Span::from_ms(120_000);
const MAX_BACKOFF_MS: u64 = 8_000;

type CheckResult<T = ()> = Result<T, String>;

/// What the scenario, the mirror's processes and the consumer share.
#[derive(Clone)]
struct Context {
    world: World,
    reader: ClientHandle,
    faults_end: Time,
    /// The source snapshots with which a cycle may have begun, oldest first.
    snapshots: Arc<Mutex<Vec<(String, Tree)>>>,
}

impl Context {
    async fn retry<T, E: Display, F: Future<Output = Result<T, E>>>(
        &self,
        action: &str,
        mut attempt: impl FnMut() -> F,
    ) -> CheckResult<T> {
        let (deadline, mut backoff_ms) = (self.faults_end.max(self.world.now()) + STEP_TIMEOUT, 20);
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) if self.world.now() > deadline => {
                    return Err(format!("{action} keeps failing: {error}"));
                }
                Err(_) => backoff_ms = MAX_BACKOFF_MS.min(2 * backoff_ms),
            }
            self.world.sleep(Span::from_ms(backoff_ms)).await;
        }
    }

    async fn request(&self, request: MasterRequest) -> CheckResult<MasterReply> {
        self.retry(&request.to_string(), || master(&self.reader, request.clone())).await
    }

    /// Makes a change that the master rejects if an earlier attempt has succeeded.
    async fn request_once(&self, request: MasterRequest) -> CheckResult {
        let (request, mut attempts) = (&request, 0);
        let attempt = || {
            attempts += 1;
            let is_repeated = attempts > 1;
            async move {
                match master(&self.reader, request.clone()).await {
                    Err(ClientError::Master(
                        error @ (MasterError::InvalidArgument(_) | MasterError::NotFound(_)),
                    )) => Ok(if is_repeated { Ok(()) } else { Err(format!("{request} fails: {error}")) }),
                    other => other.map(|_| Ok(())),
                }
            }
        };
        self.retry(&request.to_string(), attempt).await?
    }

    async fn read(&self, top: &str, detail: Detail) -> CheckResult<Tree> {
        self.retry(&format!("reading {top}"), || tree::read(&self.reader, top, detail)).await
    }

    async fn act(&self, path: &str, action: StandbyAction) -> CheckResult {
        self.request_once(MasterRequest::Standby { path: path.into(), action }).await
    }

    /// Returns the name of the snapshot that the only standby publishes.
    async fn published(&self) -> CheckResult<Option<String>> {
        match self.request(MasterRequest::ListStandbys).await? {
            MasterReply::Standbys { mut standbys, .. } => Ok(standbys.pop().map(|standby| standby.published)),
            other => Err(format!("ListStandbys returns {other}")),
        }
    }

    async fn snapshot_names(&self, path: &str) -> CheckResult<Vec<String>> {
        match self.request(MasterRequest::ListSnapshots { path: Some(path.into()) }).await? {
            MasterReply::Snapshots { snapshots, .. } => {
                Ok(snapshots.into_iter().map(|snapshot| snapshot.name).collect())
            }
            other => Err(format!("ListSnapshots returns {other}")),
        }
    }
}

struct Scenario {
    context: Context,
    writer: Writer,
    consumer: Consumer,
    /// The clients of a mirror that is left alone, and of one that is interrupted.
    hosts: [ClientHandle; 2],
    options: MirrorOptions,
    /// The position among the source's snapshots of the newest that the standby has shown.
    newest_seen: usize,
    violations: Violations,
}

pub(crate) async fn run(cluster: Cluster, faults_end: Time, violations: Violations) {
    let world = &cluster.world;
    let clients = ["auditor", "author", "mirror0", "mirror1"].map(|name| cluster.start_host(name, root()));
    let context =
        Context { world: world.clone(), reader: clients[0].clone(), faults_end, snapshots: Arc::default() };
    while !matches!(has_latest_level(&context.reader).await, Ok(true)) {
        if world.now() > faults_end {
            return;
        }
        world.sleep(Span::from_ms(200)).await;
    }
    let mut rng = world.rng(NAME);
    let (keep, batch_entries) = (rng.between(1, 2) as u8, rng.between(1, 4) as usize);
    let feed_top = if rng.chance(2, 3) { TOP } else { FORWARD.source };
    let feed_bytes = if rng.chance(1, 3) { 400 } else { 1 << 20 };
    let result: CheckResult = async {
        for path in [FORWARD.source, OUTSIDE] {
            context.request(MasterRequest::Mkdir { path: path.into(), parents: true, mode: 0o755 }).await?;
        }
        let scenario = Scenario {
            consumer: Consumer::start(context.clone(), feed_top, feed_bytes).await?,
            context: context.clone(),
            writer: Writer::new(clients[1].clone(), rng, &cluster.shape),
            hosts: [clients[2].clone(), clients[3].clone()],
            options: MirrorOptions { keep, rewind: false, allow_empty: true, restart: false, batch_entries },
            newest_seen: 0,
            violations: violations.clone(),
        };
        Box::pin(scenario.run()).await
    }
    .await;
    violations.add_err(NAME, result);
    // This ends their uploads and packs.
    clients.iter().for_each(|client| world.kill_and_restart(client.name()));
}

impl Scenario {
    async fn run(mut self) -> CheckResult {
        for count in [12, 8] {
            self.change(FORWARD.source, count).await;
            self.disturbed_cycle().await?;
        }
        self.check_read_only().await?;
        self.check_nothing_is_resent().await?;
        self.change(FORWARD.source, 8).await;
        let swapped = match self.writer.rng.chance(1, 2) {
            true => self.switch_over().await,
            false => self.fail_over_and_back().await,
        };
        self.violations.add_err(ROLES_NAME, swapped);
        self.context.act(BACKWARD.target, StandbyAction::Promote).await?;
        self.check_index().await;
        self.violations.add_err(FEED_NAME, self.consumer.check_markers(&self.writer.markers));
        let disabled = self.consumer.disable().await;
        self.violations.add_err(FEED_NAME, disabled);
        let request =
            MasterRequest::DeleteWithSnapshots { path: TOP.into(), recursive: true, dry_run: false };
        self.context.request_once(request).await
    }

    async fn change(&mut self, top: &str, count: u64) {
        let markers = self.writer.markers.len();
        self.writer.change(top, count).await;
        if !self.consumer.follows(top) {
            self.writer.markers.truncate(markers);
        }
        self.check_index().await;
    }

    async fn check_index(&mut self) {
        let checked = self.consumer.check_index().await;
        self.violations.add_err(FEED_NAME, checked);
    }

    /// Starts a mirror, and waits until it has paused at a random point.
    async fn start_paused(&mut self, direction: Direction) -> (Process, impl Future<Output = ()> + use<>) {
        let allowed_calls = self.writer.rng.between(8, 90);
        let process = Process::new(&self.context, &self.hosts[1], direction, allowed_calls);
        let task = self.context.world.spawn(process.clone().run(self.options));
        process.until_paused().await;
        // It may fail in any way.
        (process, async { drop(task.await) })
    }

    async fn attempt_cycle(&self, direction: Direction) -> Result<CycleReport, MirrorError> {
        Box::pin(Process::new(&self.context, &self.hosts[0], direction, u64::MAX).run(self.options)).await
    }

    /// Runs cycles until the standby shows a snapshot that was taken after this call.
    async fn finish_cycle(&mut self, direction: Direction) -> CheckResult<CycleReport> {
        loop {
            let report = self.context.retry("a cycle", || self.attempt_cycle(direction)).await?;
            self.check_standby(direction.target).await?;
            if !report.was_resumed {
                return Ok(report);
            }
        }
    }

    /// Interrupts one mirror, and lets another finish. The first may continue at any point of the second.
    async fn disturbed_cycle(&mut self) -> CheckResult {
        let (process, ended) = self.start_paused(FORWARD).await;
        let is_killed = self.writer.rng.chance(1, 2);
        if is_killed {
            process.kill();
        }
        self.check_standby(FORWARD.target).await?;
        self.change(FORWARD.source, 2).await;
        let (world, pause) = (self.context.world.clone(), Span::from_ms(1 << self.writer.rng.below(11)));
        self.context.world.spawn(async move {
            world.sleep(pause).await;
            process.resume();
        });
        self.options.restart = self.writer.rng.chance(1, 4);
        self.finish_cycle(FORWARD).await?;
        self.options.restart = false;
        ended.await;
        Ok(())
    }

    /// Compares a standby with the source's snapshot that it publishes, and returns its contents.
    async fn check_standby(&mut self, path: &str) -> CheckResult<Tree> {
        loop {
            let Some(name) = self.context.published().await? else { return Ok(Tree::new()) };
            let actual = self.context.read(path, Detail::Everything).await?;
            if self.context.published().await?.as_ref() != Some(&name) {
                continue;
            }
            let snapshots = lock(&self.context.snapshots);
            match snapshots.iter().position(|(other, _)| *other == name) {
                Some(position) if position >= self.newest_seen => {
                    self.newest_seen = position;
                    tree::compare(&format!("the standby at {name}"), &actual, &snapshots[position].1)?;
                }
                None if self.newest_seen == 0 && actual.len() == 1 => {}
                _ => {
                    return Err(format!("the standby shows {name}, which is outdated or was never complete"));
                }
            }
            return Ok(actual);
        }
    }

    async fn check_read_only(&self) -> CheckResult {
        let (context, top) = (&self.context, FORWARD.target);
        let (path, name) = (format!("{top}/new"), context.published().await?.unwrap_or_default());
        let requests = [
            MasterRequest::Mkdir { path: path.clone(), parents: false, mode: 0o755 },
            MasterRequest::Chmod { path: top.into(), mode: 0 },
            MasterRequest::Rename { from: OUTSIDE.into(), to: path.clone(), replace: false },
            MasterRequest::DeleteWithSnapshots { path: top.into(), recursive: true, dry_run: false },
            MasterRequest::DeleteSnapshot { path: top.into(), name },
        ];
        let edits = vec![FileEdit::Make { path, replace: false, mode: 0o644, data: Bytes::new() }];
        let make =
            ClientRequest::Edit { file: FileId(0), storage: (0, 0), pack_key: PackKey::default(), edits };
        for request in requests.map(ClientRequest::Master).into_iter().chain([make]).collect::<Vec<_>>() {
            if context.reader.call(request.clone()).await.is_ok() {
                return Err(format!("the standby accepts {request:?}"));
            }
        }
        Ok(())
    }

    async fn check_nothing_is_resent(&mut self) -> CheckResult {
        self.writer.exchange_entries(FORWARD.source).await;
        let report = self.finish_cycle(FORWARD).await?;
        if report.bytes > 0 && !self.writer.is_uncertain && !report.was_repaired {
            return Err(format!("a cycle has sent {} bytes, although no data has changed", report.bytes));
        }
        // A mirror leaves expired snapshots to its next cycle if a request fails.
        if self.context.world.now() > self.context.faults_end {
            let is_within = |names: Vec<String>, limit: u8| {
                names.iter().filter(|name| name.starts_with(MIRROR_SNAPSHOT_PREFIX)).count() <= limit.into()
            };
            let attempt = || async {
                let source = self.context.snapshot_names(FORWARD.source).await?;
                let target = self.context.snapshot_names(FORWARD.target).await?;
                if is_within(source, 1) && is_within(target, self.options.keep) {
                    return Ok(());
                }
                Err(format!("too many are left before the cycle {:?}", self.attempt_cycle(FORWARD).await))
            };
            self.context.retry("deleting expired snapshots", attempt).await?;
        }
        Ok(())
    }

    /// Demotes the source, and returns its contents, which must include all acknowledged data.
    async fn demote_source(&mut self) -> CheckResult<Tree> {
        let path = FORWARD.source;
        self.writer.is_uncertain |= self.writer.append(format!("{path}/log")).await.is_err();
        let before = self.context.read(path, Detail::Everything).await?;
        self.context.act(path, StandbyAction::Demote).await?;
        let after = self.context.read(path, Detail::Everything).await?;
        // Sealing a tail changes the attributes of its file.
        let is_lost = |path: &&String| after.get(*path).map(|node| node.data) != Some(before[*path].data);
        match before.keys().find(is_lost) {
            Some(path) if !self.writer.is_uncertain => Err(format!("the demotion has changed {path}")),
            _ => Ok(after),
        }
    }

    async fn switch_over(&mut self) -> CheckResult {
        let (process, ended) = self.start_paused(FORWARD).await;
        process.kill();
        ended.await;
        let expected = self.demote_source().await?;
        while self.context.retry("a cycle", || self.attempt_cycle(FORWARD)).await?.was_resumed {}
        self.context.act(FORWARD.target, StandbyAction::Promote).await?;
        tree::compare(
            "the new source",
            &self.context.read(FORWARD.target, Detail::Everything).await?,
            &expected,
        )?;
        self.change(BACKWARD.source, 6).await;
        self.finish_cycle(BACKWARD).await.map(drop)
    }

    async fn fail_over_and_back(&mut self) -> CheckResult {
        let (process, ended) = self.start_paused(FORWARD).await;
        let before = self.check_standby(FORWARD.target).await?;
        self.context.act(FORWARD.target, StandbyAction::Promote).await?;
        let promoted = self.context.read(FORWARD.target, Detail::Everything).await?;
        // The mirror's last call may have been its commit.
        if lock(&self.context.snapshots).last().is_none_or(|(_, newest)| *newest != promoted) {
            tree::compare("the promoted standby", &promoted, &before)?;
        }
        process.resume();
        ended.await;
        let later = self.context.read(FORWARD.target, Detail::Everything).await?;
        tree::compare("after its mirror has continued, the promoted standby", &later, &promoted)?;

        self.change(BACKWARD.source, 6).await;
        let diverged = self.demote_source().await?;
        if diverged != promoted {
            let attempt = || async {
                match self.attempt_cycle(BACKWARD).await {
                    Err(error)
                        if error.client_error().and_then(ClientError::reason)
                            == Some(Reason::StandbyDiverged) =>
                    {
                        Ok(false)
                    }
                    other => other.map(|_| true),
                }
            };
            if self.context.retry("a cycle without rewinding", attempt).await? {
                return Err("a cycle has discarded diverged changes without `rewind`".into());
            }
        }
        self.options.rewind = true;
        let (process, ended) = self.start_paused(BACKWARD).await;
        process.kill();
        ended.await;
        self.finish_cycle(BACKWARD).await?;
        let names = self.context.snapshot_names(BACKWARD.target).await?;
        let kept = match names.iter().find(|name| name.starts_with("diverged-")) {
            Some(name) => {
                self.context
                    .read(&format!("{}/.snapshot/{name}", BACKWARD.target), Detail::Everything)
                    .await?
            }
            None => promoted,
        };
        tree::compare("the snapshot of the diverged changes", &kept, &diverged)
    }
}
