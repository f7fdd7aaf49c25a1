//! `cairn chaos`: runs the simulator's workloads, model and checkers against real daemons that are killed,
//! paused, partitioned and deprived of their disks. The simulator tests the state machines; this tests the
//! runtime around them.
//!
//! A run is a series of rounds. In each, the workloads run while faults are injected. All faults are then
//! healed, and the cluster must converge.

mod args;
mod check;
mod cluster;
mod copies;
mod damage;
mod deadline;
mod directories;
mod histories;
mod injection;
mod log;
mod namespaces;
mod network;
mod participant;
mod plan;
mod programs;
mod recordings;
mod report;
mod run_dir;
mod sockets;
mod stripes;
mod switch;
mod transport;
mod volume;
mod workloads;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_common::exit::{Exit, usage};
use cairn_common::output::Output;
use cairn_core::rng::Rng;
use tokio::signal::unix::{SignalKind, signal};
use workload::generate::WorkloadParams;
use workload::violation::Violations;

use self::cluster::{ChaosCluster, StorageSetup};
use self::copies::Copies;
use self::injection::Injector;
use self::log::Log;
use self::namespaces::Isolation;
use self::participant::Participant;
use self::plan::{Kind, RoundConfig};
use self::report::Report;
use self::run_dir::RunDir;
use self::switch::Switch;
use self::transport::Transport;
use self::workloads::cold_files::ColdWorkload;
use self::workloads::editors::{EDITORS, EditedFiles, Editors};
use self::workloads::file_system::{self, FileSystemWorkload};
use self::workloads::fill_up::FillWorkload;
use self::workloads::mounts::{MountHistory, MountWorkload};
use self::workloads::shared_dir::{SharedDirHistory, SharedDirWorkload};
use self::workloads::team::Round;
use self::workloads::users::{self, FileWorkload, USERS, User};
use self::workloads::writers::{Logs, WRITERS, Writers};

pub use self::args::ChaosArgs;

/// Duration of fault injection in one round.
const ROUND: Duration = Duration::from_secs(25);
/// The files of a round are checked again for this many rounds, and then deleted.
const RETAINED_ROUNDS: usize = 2;
/// A master writes a checkpoint after this many log bytes. The `slow-copy` fault uses the lower value, so
/// that even a briefly absent master needs a checkpoint transfer.
const LOG_BYTES: u64 = 256 * 1024;
const SMALL_LOG_BYTES: u64 = 16 * 1024;
/// Trash retention: either short enough that deleted files are freed during the faults, or longer than a
/// round if users restore files.
const UNDELETE: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(60)];

pub(crate) async fn run(out: Output, args: ChaosArgs) -> Result<()> {
    if args.reentry.system_call {
        return file_system::system_call::serve();
    }
    if !(args.minutes > 0.0 && args.minutes <= 24.0 * 60.0) {
        return Err(usage("--minutes must be greater than 0 and at most 1440"));
    }
    let Some(isolation) = namespaces::enter(args.network, &args.reentry).await? else { return Ok(()) };
    if args.mount && !isolation.mounts {
        return Err(usage("--mount needs a mount namespace: run this as root"));
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut run_dir = RunDir::new(args.dir.as_deref(), isolation.mounts)?;
    let mut log = Log::new(out, run_dir.dir())?;
    let mut cluster = None;
    let outcome = tokio::select! {
        biased;
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        outcome = run_cluster(&args, &isolation, &mut run_dir, &mut log, &mut cluster) => Some(outcome),
    };
    // Stop all writers before the directories are removed.
    if let Some(cluster) = &mut cluster {
        cluster.kill_all();
    }
    let Some(outcome) = outcome else {
        return Err(Exit::Failed.because("interrupted"));
    };
    if args.keep || !outcome.as_ref().is_ok_and(Report::is_clean) {
        run_dir.keep();
    }
    let kept_notice = format!("directories and logs are kept in {}", run_dir.dir().display());
    let report = outcome.map_err(|error| error.context(kept_notice.clone()))?;
    out.print_result(&report.text(&log), &report.json(args.seed, &log))?;
    if report.is_clean() {
        return Ok(());
    }
    let message = format!("{kept_notice}; to repeat the run: {}", command_line(&args, report.network));
    Err(Exit::Failed.because(message))
}

/// Returns the command line that selects the same faults. Their timing still depends on the machine.
fn command_line(args: &ChaosArgs, network: &str) -> String {
    let mut text = format!(
        "cairn chaos --minutes {} --seed {} --chunkservers {} --network {network}",
        args.minutes, args.seed, args.chunkservers
    );
    if args.masters > 1 {
        text.push_str(&format!(" --masters {}", args.masters));
    }
    for (is_given, flag) in [
        (args.secure, " --secure"),
        (args.fill_up, " --fill-up"),
        (args.mount, " --mount"),
        (args.record, " --record"),
    ] {
        text.extend(is_given.then_some(flag));
    }
    if !args.faults.is_empty() {
        let names: Vec<String> = args.faults.iter().map(Kind::to_string).collect();
        text.push_str(&format!(" --faults {}", names.join(",")));
    }
    text
}

async fn run_cluster(
    args: &ChaosArgs,
    isolation: &Isolation,
    run_dir: &mut RunDir,
    log: &mut Log,
    cluster: &mut Option<ChaosCluster>,
) -> Result<Report> {
    let (mut kinds, skipped_notices) = plan::kinds(&args.faults, args.masters, args.fill_up);
    if args.fill_up {
        run_dir
            .mount_small_disks(args.chunkservers)
            .map_err(|error| usage(format!("--fill-up needs small disks: {error}")))?;
    }
    if args.mount {
        file_system::add_accounts(run_dir.dir())?;
    }
    let transport = build_transport(isolation, args, run_dir).await?;
    let network = transport.name();
    log.announce(&format!("{} in {}", command_line(args, network), run_dir.dir().display()))?;
    if let Some(reason) = &isolation.denied {
        log.announce(&format!("proxies on loopback: network namespaces are not permitted ({reason})"))?;
    }
    skipped_notices.iter().try_for_each(|line| log.announce(line))?;
    let small_disk = mount_small_disk(&kinds, run_dir, log)?;
    let disks = mount_master_disks(&mut kinds, args.masters, run_dir, log)?;
    let log_bytes = if kinds.contains(&Kind::SlowCopy) { SMALL_LOG_BYTES } else { LOG_BYTES };
    let copies = kinds.contains(&Kind::OldDisk).then(|| Copies::new(run_dir.dir().join("copies")));
    let restores = Rng::stream(args.seed, "trash").chance(1, 2);
    let undelete = UNDELETE[usize::from(restores)];
    let undelete_ms = undelete.as_millis() as u64;
    let storage =
        StorageSetup { small_disk: small_disk.as_deref(), master_disks: &disks, undelete_ms, log_bytes };
    let cluster = cluster.insert(ChaosCluster::start(run_dir, transport, args, storage).await?);
    let servers = usize::from(args.chunkservers);
    let length = ROUND.min(Duration::from_secs_f64(args.minutes * 60.0));
    let users = USERS + WRITERS + EDITORS;
    let small_disk_server = small_disk.as_ref().map(|_| servers - 1);
    let masters = usize::from(args.masters);
    let round_config = RoundConfig { kinds, masters, servers, users, small_disk_server, length };
    let mut chaos = ChaosRun {
        args,
        round_config,
        workload_params: workloads::users::workload_params(args.seed, args.chunkservers, restores),
        injector: Injector::new(args.seed, small_disk.as_deref(), &disks, copies),
        fill_workload: if args.fill_up {
            Some(FillWorkload::new(cluster.access(), args.seed).await?)
        } else {
            None
        },
        cold_workload: None,
        users: Vec::new(),
        logs: Vec::new(),
        edited_files: Vec::new(),
        shared_history: None,
        run_dir: run_dir.dir(),
        model_workload: None,
        mount_history: None,
        violations: Violations::default(),
        report: Report { network, ..Report::default() },
        log,
    };
    if let Err(error) = chaos.run_rounds(cluster).await {
        chaos.violations.add("daemons", format!("{error:#}"));
    }
    chaos.end(cluster, undelete).await?;
    Ok(chaos.report)
}

/// Builds the transport under the proxies: a virtual switch if there are network namespaces, or else
/// loopback.
async fn build_transport(isolation: &Isolation, args: &ChaosArgs, run_dir: &mut RunDir) -> Result<Transport> {
    if !isolation.network {
        return Ok(Transport::Loopback);
    }
    let mut participants = vec![Participant::Users];
    // Add a spare machine for the clone of a master.
    participants
        .extend((0..usize::from(args.masters + u16::from(args.masters > 1))).map(Participant::Master));
    participants.extend((0..usize::from(args.chunkservers)).map(Participant::Server));
    Ok(Transport::Switch(Switch::build(&run_dir.mount_namespaces_dir()?, participants).await?))
}

/// Mounts the small file system if a fault needs it.
fn mount_small_disk(kinds: &[Kind], run_dir: &mut RunDir, log: &mut Log) -> Result<Option<PathBuf>> {
    if !kinds.contains(&Kind::FullDisk) {
        return Ok(None);
    }
    match run_dir.mount_small() {
        Ok(mount_point) => Ok(Some(mount_point)),
        Err(error) => {
            log.announce(&format!("no full disks: mounting a small file system is not permitted ({error})"))?;
            Ok(None)
        }
    }
}

/// Mounts a small file system for each master if the `full-log` fault is enabled.
fn mount_master_disks(
    kinds: &mut Vec<Kind>,
    masters: u16,
    run_dir: &mut RunDir,
    log: &mut Log,
) -> Result<Vec<PathBuf>> {
    if !kinds.contains(&Kind::FullLog) {
        return Ok(Vec::new());
    }
    let mounted =
        (0..usize::from(masters)).map(|master| run_dir.mount_log(&Participant::Master(master).to_string()));
    match mounted.collect() {
        Ok(disks) => Ok(disks),
        Err(error) => {
            kinds.retain(|kind| *kind != Kind::FullLog);
            log.announce(&format!(
                "no full disks of masters: mounting a small file system is not permitted ({error})"
            ))?;
            Ok(Vec::new())
        }
    }
}

/// The state of a chaos run, apart from the daemons.
struct ChaosRun<'a> {
    args: &'a ChaosArgs,
    round_config: RoundConfig,
    workload_params: WorkloadParams,
    injector: Injector,
    /// The workload of `--fill-up`, which replaces all others.
    fill_workload: Option<FillWorkload>,
    /// The cold-file workload, if the cluster can erasure-code.
    cold_workload: Option<ColdWorkload>,
    users: Vec<User>,
    /// The append logs of each round, retained as long as that round's users.
    logs: Vec<Logs>,
    /// The overwritten files of each round, retained likewise.
    edited_files: Vec<EditedFiles>,
    /// The last round's history of the shared directory, until it is checked.
    shared_history: Option<SharedDirHistory>,
    run_dir: &'a Path,
    /// The last round's workload of the file system's model, until it is checked.
    model_workload: Option<FileSystemWorkload>,
    mount_history: Option<MountHistory>,
    violations: Violations,
    report: Report,
    log: &'a mut Log,
}

impl ChaosRun<'_> {
    /// Runs rounds until the time is up, then kills and restarts all daemons at once.
    async fn run_rounds(&mut self, cluster: &mut ChaosCluster) -> Result<()> {
        if self.fill_workload.is_none() {
            self.cold_workload = ColdWorkload::new(cluster, self.args.seed).await?;
        }
        let end = self.log.seconds() + self.args.minutes * 60.0;
        while self.log.seconds() < end && !self.violations.any() {
            match self.fill_workload.take() {
                Some(fill_workload) => self.fill_up(cluster, fill_workload).await?,
                None => self.round(cluster).await?,
            }
            self.converge_and_check(cluster).await?;
            if self.users.len() > RETAINED_ROUNDS * USERS {
                self.delete(cluster, USERS).await;
            }
        }
        if self.violations.any() {
            return Ok(());
        }
        self.log.announce("kill -9 all daemons at once")?;
        cluster.kill_all();
        for participant in cluster.participants() {
            cluster.start_daemon(participant).await?;
        }
        self.converge_and_check(cluster).await
    }

    /// Runs new workloads while injecting faults, then heals the faults.
    async fn round(&mut self, cluster: &mut ChaosCluster) -> Result<()> {
        let round = self.report.rounds;
        let seed = self.args.seed;
        let injections = self.round_config.draw(&mut Rng::stream(seed, &format!("round {round}")));
        self.log.announce(&format!("round {round}"))?;
        let workload_params = &self.workload_params;
        let violations = &self.violations;
        let round = Round { access: cluster.access(), seed, number: round, workload_params, violations };
        let mounts =
            if self.args.mount { Some(MountWorkload::start(&round, self.run_dir).await?) } else { None };
        let options = file_system::Options {
            run_dir: self.run_dir,
            has_mounts: self.args.mount,
            has_holds: self.args.minutes > 1.0,
        };
        let mut model_workload = FileSystemWorkload::start(&round, options).await?;
        let file_workload = FileWorkload::start(&round);
        let shared_dir = SharedDirWorkload::start(&round).await;
        let writers = Writers::start(&round);
        let editors = Editors::start(&round).await;
        let end = Instant::now() + self.round_config.length;
        let violations = self.violations.clone();
        let cold_task = self
            .cold_workload
            .take()
            .map(|cold_workload| tokio::spawn(cold_workload.run_with_faults(end, violations)));
        self.report.rounds += 1;
        let clients =
            [&file_workload.kill_switches[..], writers.kill_switches(), editors.kill_switches()].concat();
        let injected = self
            .injector
            .inject_for(cluster, &injections, self.round_config.length, &clients, self.log)
            .await;
        let healed = self.injector.heal(cluster, self.log).await;
        self.log.announce("healed")?;
        // A client keeps an abandoned upload alive for as long as it exists, so drop the clients here.
        let (users, stats) = file_workload.stop_users(&self.violations).await;
        self.users.extend(users);
        self.shared_history = Some(shared_dir.stop(&self.violations).await);
        self.report.stats.add(stats);
        let (logs, records) = writers.stop(&self.violations).await;
        self.logs.push(logs);
        self.report.records.add(records);
        let (edited, edits) = editors.stop(&self.violations).await;
        self.edited_files.push(edited);
        self.report.edits.add(edits);
        model_workload.stop(&self.violations).await;
        self.model_workload = Some(model_workload);
        if let Some(cold_task) = cold_task {
            self.cold_workload = Some(cold_task.await?);
        }
        if let Some(mounts) = mounts {
            self.mount_history = Some(mounts.stop().await);
        }
        injected.and(healed)
    }

    /// Runs a round in which the cluster is repeatedly filled.
    async fn fill_up(&mut self, cluster: &mut ChaosCluster, fill_workload: FillWorkload) -> Result<()> {
        let round = format!("round {}", self.report.rounds);
        let injections = self.round_config.draw(&mut Rng::stream(self.args.seed, &round));
        self.log.announce(&round)?;
        self.report.rounds += 1;
        let filling = tokio::spawn(fill_workload.run_with_faults(Instant::now() + self.round_config.length));
        self.injector.inject_for(cluster, &injections, self.round_config.length, &[], self.log).await?;
        self.injector.heal(cluster, self.log).await?;
        self.log.announce("healed")?;
        let summary = self.fill_workload.insert(filling.await?).run_without_faults(&self.violations).await;
        self.log.announce(&summary)
    }

    /// Checks that the cluster converges and matches the responses that the users received.
    async fn converge_and_check(&mut self, cluster: &ChaosCluster) -> Result<()> {
        if self.violations.any() {
            return Ok(());
        }
        let start = Instant::now();
        let mut checked = users::verify_cluster(cluster, start, &mut self.users, &self.violations).await;
        for logs in &self.logs {
            let (stats, records) = logs.check(cluster, start, &self.violations).await;
            checked.add(stats);
            self.report.records.found += records;
        }
        for edited in &mut self.edited_files {
            let (stats, files) = edited.check(cluster, start, &self.violations).await;
            checked.add(stats);
            self.report.edits.checked += files;
        }
        if let Some(fill_workload) = &self.fill_workload {
            checked.add(fill_workload.check(cluster, start, &self.violations).await);
        }
        if let Some(cold_workload) = &mut self.cold_workload
            && !self.violations.any()
        {
            checked.add(cold_workload.check(cluster, start, &self.violations).await);
        }
        self.report.checked.add(checked);
        if let Some(shared_history) = self.shared_history.take() {
            self.report.linearized_calls += shared_history.verify(&cluster.client(), &self.violations).await;
        }
        if let Some(model_workload) = self.model_workload.take() {
            for (name, count) in model_workload.verify(&self.violations).await {
                *self.report.model.entry(name).or_default() += count;
            }
        }
        if let Some(history) = self.mount_history.take() {
            self.log.announce(&history.verify(&cluster.client()).await)?;
        }
        for participant in self.injector.undetected_corruption(cluster) {
            self.violations
                .add("journals", format!("{participant} read a corrupt journal and did not detect it"));
        }
        if cluster.masters() > 1 && !self.violations.any() {
            let last = histories::check(cluster, &self.violations).await?;
            self.log.record(&format!("all masters agree up to record {last}"))?;
        }
        if self.violations.any() {
            return Ok(());
        }
        self.log.announce(&format!(
            "converged after {:.1} s: {} files, {} replicas of chunks, every byte as acknowledged",
            checked.convergence_seconds, checked.files, checked.replicas
        ))
    }

    /// Deletes the files of the first `count` users, and the logs and overwritten files of their rounds.
    async fn delete(&mut self, cluster: &ChaosCluster, count: usize) {
        let client = cluster.client();
        for mut user in self.users.drain(..count) {
            users::delete_home(&client, &mut user, &self.violations).await;
        }
        for logs in self.logs.drain(..count / USERS) {
            logs.delete(&client, &self.violations).await;
        }
        for edited in self.edited_files.drain(..count / USERS) {
            edited.delete(&client, &self.violations).await;
        }
    }

    /// Deletes everything, then checks that no data remains and that every daemon shuts down cleanly.
    async fn end(&mut self, cluster: &mut ChaosCluster, undelete: Duration) -> Result<()> {
        if !self.violations.any() {
            self.log.announce("deleting everything and checking for leaks")?;
            self.delete(cluster, self.users.len()).await;
            if let Some(fill_workload) = self.fill_workload.take() {
                fill_workload.delete(&self.violations).await;
            }
            if let Some(cold_workload) = &mut self.cold_workload {
                cold_workload.delete(&cluster.client(), &self.violations).await;
            }
            check::delete_parts(&cluster.client(), &self.violations).await;
            check::verify_no_leaks(
                cluster,
                undelete,
                self.injector.servers_with_corrupt_journal(),
                &self.violations,
            )
            .await;
        }
        if !self.violations.any()
            && let Err(text) = cluster.shut_down().await
        {
            self.violations.add("shutdown", text);
        }
        [self.report.failovers, self.report.vanished] = self.injector.failovers().await;
        if self.args.record {
            cluster.kill_all();
            self.log.announce("replaying the masters' recordings")?;
            let replay = || recordings::replay_all(self.run_dir, cluster.masters(), &self.violations);
            self.report.replayed = Some(tokio::task::block_in_place(replay)?);
        }
        self.report.cold = self.cold_workload.as_ref().map(|cold_workload| cold_workload.stats);
        self.report.violations = self.violations.take();
        for violation in &self.report.violations {
            self.log.record(&format!("VIOLATION {violation}"))?;
        }
        Ok(())
    }
}
