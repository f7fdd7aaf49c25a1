//! `cairn chaos`: runs the simulator's workloads, model and checkers against real daemons that are killed,
//! paused, partitioned and deprived of their disks. The simulator tests the state machines; this tests the
//! runtime around them.
//!
//! A run is a series of rounds. In each, the workloads run while faults are injected. All faults are then
//! healed, and the cluster must converge.

mod arena;
mod check;
mod cluster;
mod copies;
mod damage;
mod deadline;
mod histories;
mod injection;
mod log;
mod namespaces;
mod network;
mod participant;
mod plan;
mod report;
mod sockets;
mod stripes;
mod switch;
mod transport;
mod volume;
mod workloads;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_common::exit::{Exit, usage};
use cairn_common::output::Output;
use cairn_core::rng::Rng;
use tokio::signal::unix::{SignalKind, signal};
use workload::generate::Habits;
use workload::violation::Violations;

use self::arena::RunDir;
use self::cluster::Processes;
use self::copies::Copies;
use self::injection::Injector;
use self::log::Log;
use self::namespaces::Isolation;
pub(crate) use self::namespaces::{NetworkArg, Reentry};
use self::participant::Participant;
pub(crate) use self::plan::Kind;
use self::plan::RoundConfig;
use self::report::Report;
use self::switch::Switch;
use self::transport::Transport;
use self::workloads::archive::ColdWorkload;
use self::workloads::editors::{EDITORS, EditedFiles, Editors};
use self::workloads::fill_up::FillWorkload;
use self::workloads::mounts::{Hosts, Work};
use self::workloads::shared_dir::{Record, SharedDirWorkload};
use self::workloads::team::Round;
use self::workloads::users::{FileWorkload, USERS, User};
use self::workloads::writers::{Logs, WRITERS, Writers};
use crate::args::ChaosArgs;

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
    if !(args.minutes > 0.0 && args.minutes <= 24.0 * 60.0) {
        return Err(usage("--minutes must be greater than 0 and at most 1440"));
    }
    let Some(enclosure) = namespaces::enter(args.network, &args.told).await? else { return Ok(()) };
    if args.mount && !enclosure.mounts {
        return Err(usage("--mount needs a mount namespace: run this as root"));
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut arena = RunDir::new(args.dir.as_deref(), enclosure.mounts)?;
    let mut log = Log::new(out, arena.dir())?;
    let mut cluster = None;
    let told = tokio::select! {
        biased;
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        told = run_cluster(&args, &enclosure, &mut arena, &mut log, &mut cluster) => Some(told),
    };
    // Stop all writers before the directories are removed.
    if let Some(cluster) = &mut cluster {
        cluster.kill_all().await?;
    }
    let Some(told) = told else {
        return Err(Exit::Failed.because("interrupted"));
    };
    if args.keep || !told.as_ref().is_ok_and(Report::is_clean) {
        arena.keep();
    }
    let kept = format!("directories and logs are kept in {}", arena.dir().display());
    let report = told.map_err(|error| error.context(kept.clone()))?;
    out.result(&report.text(&log), &report.json(args.seed, &log))?;
    if report.is_clean() {
        return Ok(());
    }
    let again = format!("{kept}; to repeat the run: {}", command(&args, report.network));
    Err(Exit::Failed.because(again))
}

/// Returns the command line that selects the same faults. Their timing still depends on the machine.
fn command(args: &ChaosArgs, network: &str) -> String {
    let mut text = format!(
        "cairn chaos --minutes {} --seed {} --chunkservers {} --network {network}",
        args.minutes, args.seed, args.chunkservers
    );
    if args.masters > 1 {
        text.push_str(&format!(" --masters {}", args.masters));
    }
    for (is_given, flag) in
        [(args.closed, " --secure"), (args.fill_up, " --fill-up"), (args.mount, " --mount")]
    {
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
    enclosure: &Isolation,
    arena: &mut RunDir,
    log: &mut Log,
    cluster: &mut Option<Processes>,
) -> Result<Report> {
    let (mut kinds, left_out) = plan::kinds(&args.faults, args.masters, args.fill_up);
    if args.fill_up {
        arena
            .mount_small_disks(args.chunkservers)
            .map_err(|error| usage(format!("--fill-up needs small disks: {error}")))?;
    }
    let wires = wires(enclosure, args, arena).await?;
    let network = wires.name();
    log.say(&format!("{} in {}", command(args, network), arena.dir().display()))?;
    if let Some(why) = &enclosure.denied {
        log.say(&format!("proxies on loopback: network namespaces are not permitted ({why})"))?;
    }
    left_out.iter().try_for_each(|line| log.say(line))?;
    let small = small(&kinds, arena, log)?;
    let disks = disks(&mut kinds, args.masters, arena, log)?;
    let log_bytes = if kinds.contains(&Kind::SlowCopy) { SMALL_LOG_BYTES } else { LOG_BYTES };
    let copies = kinds.contains(&Kind::OldDisk).then(|| Copies::new(arena.dir().join("copies")));
    let restores = Rng::stream(args.seed, "trash").chance(1, 2);
    let undelete = UNDELETE[usize::from(restores)];
    let undelete_ms = undelete.as_millis() as u64;
    let started = Processes::start(
        arena,
        wires,
        (small.as_deref(), &disks),
        (args.masters, args.chunkservers, args.closed),
        args.seed,
        (undelete_ms, log_bytes),
    );
    let cluster = cluster.insert(started.await?);
    let servers = usize::from(args.chunkservers);
    let length = ROUND.min(Duration::from_secs_f64(args.minutes * 60.0));
    let (users, small_disk) = (USERS + WRITERS + EDITORS, small.as_ref().map(|_| servers - 1));
    let masters = usize::from(args.masters);
    let stage = RoundConfig { kinds, masters, servers, users, small: small_disk, length };
    let mut chaos = ChaosRun {
        args,
        stage,
        habits: workloads::users::habits(args.seed, args.chunkservers, restores),
        injector: Injector::new(args.seed, small.as_deref(), &disks, copies),
        hoard: if args.fill_up { Some(FillWorkload::new(cluster.entry(), args.seed).await?) } else { None },
        archive: None,
        users: Vec::new(),
        logs: Vec::new(),
        edited_files: Vec::new(),
        shared_history: None,
        places: args.mount.then(|| arena.dir().to_owned()),
        worked: None,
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
async fn wires(enclosure: &Isolation, args: &ChaosArgs, arena: &mut RunDir) -> Result<Transport> {
    if !enclosure.network {
        return Ok(Transport::Loopback);
    }
    let mut parties = vec![Participant::Users];
    // Add a spare machine for the clone of a master.
    parties.extend((0..usize::from(args.masters + u16::from(args.masters > 1))).map(Participant::Master));
    parties.extend((0..usize::from(args.chunkservers)).map(Participant::Server));
    Ok(Transport::Switch(Switch::build(&arena.mount_names()?, parties).await?))
}

/// Mounts the small file system if a fault needs it.
fn small(kinds: &[Kind], arena: &mut RunDir, log: &mut Log) -> Result<Option<PathBuf>> {
    if !kinds.contains(&Kind::FullDisk) {
        return Ok(None);
    }
    match arena.mount_small() {
        Ok(place) => Ok(Some(place)),
        Err(error) => {
            log.say(&format!("no full disks: mounting a small file system is not permitted ({error})"))?;
            Ok(None)
        }
    }
}

/// Mounts a small file system for each master if the `full-log` fault is enabled.
fn disks(kinds: &mut Vec<Kind>, masters: u16, arena: &mut RunDir, log: &mut Log) -> Result<Vec<PathBuf>> {
    if !kinds.contains(&Kind::FullLog) {
        return Ok(Vec::new());
    }
    let mounted =
        (0..usize::from(masters)).map(|master| arena.mount_log(&Participant::Master(master).to_string()));
    match mounted.collect() {
        Ok(disks) => Ok(disks),
        Err(error) => {
            kinds.retain(|kind| *kind != Kind::FullLog);
            log.say(&format!(
                "no full disks of masters: mounting a small file system is not permitted ({error})"
            ))?;
            Ok(Vec::new())
        }
    }
}

/// The state of a chaos run, apart from the daemons.
struct ChaosRun<'a> {
    args: &'a ChaosArgs,
    stage: RoundConfig,
    habits: Habits,
    injector: Injector,
    /// The workload of `--fill-up`, which replaces all others.
    hoard: Option<FillWorkload>,
    /// The cold-file workload, if the cluster can erasure-code.
    archive: Option<ColdWorkload>,
    users: Vec<User>,
    /// The append logs of each round, retained as long as that round's users.
    logs: Vec<Logs>,
    /// The overwritten files of each round, retained likewise.
    edited_files: Vec<EditedFiles>,
    /// The last round's history of the shared directory, until it is checked.
    shared_history: Option<Record>,
    /// The parent directory of the mounts, if `--mount` is given.
    places: Option<PathBuf>,
    worked: Option<Work>,
    violations: Violations,
    report: Report,
    log: &'a mut Log,
}

impl ChaosRun<'_> {
    /// Runs rounds until the time is up, then kills and restarts all daemons at once.
    async fn run_rounds(&mut self, cluster: &mut Processes) -> Result<()> {
        if self.hoard.is_none() {
            self.archive = ColdWorkload::new(cluster, self.args.seed).await?;
        }
        let end = self.log.seconds() + self.args.minutes * 60.0;
        while self.log.seconds() < end && !self.violations.any() {
            match self.hoard.take() {
                Some(hoard) => self.fill_up(cluster, hoard).await?,
                None => self.round(cluster).await?,
            }
            self.settle(cluster).await?;
            if self.users.len() > RETAINED_ROUNDS * USERS {
                self.delete(cluster, USERS).await;
            }
        }
        if self.violations.any() {
            return Ok(());
        }
        self.log.say("kill -9 all daemons at once")?;
        cluster.kill_all().await?;
        for party in cluster.parties() {
            cluster.up(party).await?;
        }
        self.settle(cluster).await
    }

    /// Runs new workloads while injecting faults, then heals the faults.
    async fn round(&mut self, cluster: &mut Processes) -> Result<()> {
        let (round, seed) = (self.report.rounds, self.args.seed);
        let injections = self.stage.draw(&mut Rng::stream(seed, &format!("round {round}")));
        self.log.say(&format!("round {round}"))?;
        let (habits, violations) = (&self.habits, &self.violations);
        let round = Round { entry: cluster.entry(), seed, number: round, habits, violations };
        let hosts = match &self.places {
            Some(at) => Some(Hosts::start(&round, at).await?),
            None => None,
        };
        let crowd = FileWorkload::start(&round);
        let meeting = SharedDirWorkload::start(&round).await;
        let writers = Writers::start(&round);
        let editors = Editors::start(&round).await;
        let (end, violations) = (Instant::now() + self.stage.length, self.violations.clone());
        let archiving =
            self.archive.take().map(|archive| tokio::spawn(archive.run_with_faults(end, violations)));
        self.report.rounds += 1;
        let clients = [&crowd.killers[..], writers.killers(), editors.killers()].concat();
        let struck = self.injector.chaos(cluster, &injections, self.stage.length, &clients, self.log).await;
        let healed = self.injector.heal(cluster, self.log).await;
        self.log.say("healed")?;
        // A client keeps an abandoned upload alive for as long as it exists, so drop the clients here.
        let (users, figures) = crowd.stop_users(&self.violations).await;
        self.users.extend(users);
        self.shared_history = Some(meeting.stop(&self.violations).await);
        self.report.figures.add(figures);
        let (logs, records) = writers.stop(&self.violations).await;
        self.logs.push(logs);
        self.report.records.add(records);
        let (edited, edits) = editors.stop(&self.violations).await;
        self.edited_files.push(edited);
        self.report.edits.add(edits);
        if let Some(archiving) = archiving {
            self.archive = Some(archiving.await?);
        }
        if let Some(hosts) = hosts {
            self.worked = Some(hosts.stop().await);
        }
        struck.and(healed)
    }

    /// Runs a round in which the cluster is repeatedly filled.
    async fn fill_up(&mut self, cluster: &mut Processes, hoard: FillWorkload) -> Result<()> {
        let round = format!("round {}", self.report.rounds);
        let injections = self.stage.draw(&mut Rng::stream(self.args.seed, &round));
        self.log.say(&round)?;
        self.report.rounds += 1;
        let hoarding = tokio::spawn(hoard.run_with_faults(Instant::now() + self.stage.length));
        self.injector.chaos(cluster, &injections, self.stage.length, &[], self.log).await?;
        self.injector.heal(cluster, self.log).await?;
        self.log.say("healed")?;
        let told = self.hoard.insert(hoarding.await?).run_without_faults(&self.violations).await;
        self.log.say(&told)
    }

    /// Checks that the cluster converges and matches the responses that the users received.
    async fn settle(&mut self, cluster: &Processes) -> Result<()> {
        if self.violations.any() {
            return Ok(());
        }
        let start = Instant::now();
        let mut checked = check::whole(cluster, start, &mut self.users, &self.violations).await;
        for logs in &self.logs {
            let (more, records) = logs.check(cluster, start, &self.violations).await;
            checked.add(more);
            self.report.records.found += records;
        }
        for edited in &mut self.edited_files {
            let (more, files) = edited.check(cluster, start, &self.violations).await;
            checked.add(more);
            self.report.edits.checked += files;
        }
        if let Some(hoard) = &self.hoard {
            checked.add(hoard.check(cluster, start, &self.violations).await);
        }
        if let Some(archive) = self.archive.as_mut().filter(|_| !self.violations.any()) {
            checked.add(archive.check(cluster, start, &self.violations).await);
        }
        self.report.checked.add(checked);
        if let Some(shared_history) = self.shared_history.take() {
            self.report.ordered += shared_history.judge(&cluster.client(), &self.violations).await;
        }
        if let Some(work) = self.worked.take() {
            self.log.say(&work.judge(&cluster.client()).await)?;
        }
        for party in self.injector.undetected_corruption(cluster) {
            self.violations.add("journals", format!("{party} read a corrupt journal and did not detect it"));
        }
        if cluster.masters() > 1 && !self.violations.any() {
            let last = histories::check(cluster, &self.violations).await?;
            self.log.note(&format!("all masters agree up to record {last}"))?;
        }
        if self.violations.any() {
            return Ok(());
        }
        self.log.say(&format!(
            "converged after {:.1} s: {} files, {} replicas of chunks, every byte as acknowledged",
            checked.after, checked.files, checked.replicas
        ))
    }

    /// Deletes the files of the first `count` users, and the logs and overwritten files of their rounds.
    async fn delete(&mut self, cluster: &Processes, count: usize) {
        let client = cluster.client();
        for mut user in self.users.drain(..count) {
            check::delete_home(&client, &mut user, &self.violations).await;
        }
        for logs in self.logs.drain(..count / USERS) {
            logs.delete(&client, &self.violations).await;
        }
        for edited in self.edited_files.drain(..count / USERS) {
            edited.delete(&client, &self.violations).await;
        }
    }

    /// Deletes everything, then checks that no data remains and that every daemon shuts down cleanly.
    async fn end(&mut self, cluster: &mut Processes, undelete: Duration) -> Result<()> {
        if !self.violations.any() {
            self.log.say("deleting everything and checking for leaks")?;
            self.delete(cluster, self.users.len()).await;
            if let Some(hoard) = self.hoard.take() {
                hoard.delete(&self.violations).await;
            }
            if let Some(archive) = &mut self.archive {
                archive.delete(&cluster.client(), &self.violations).await;
            }
            check::delete_parts(&cluster.client(), &self.violations).await;
            check::empty(cluster, undelete, self.injector.keepers(), &self.violations).await;
        }
        if !self.violations.any()
            && let Err(text) = cluster.shut_down().await
        {
            self.violations.add("shutdown", text);
        }
        [self.report.failovers, self.report.vanished] = self.injector.failovers().await;
        self.report.cold = self.archive.as_ref().map(|archive| archive.figures);
        self.report.violations = self.violations.take();
        for violation in &self.report.violations {
            self.log.note(&format!("VIOLATION {violation}"))?;
        }
        Ok(())
    }
}
