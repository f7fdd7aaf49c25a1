//! Injects faults into processes, proxies and disks, and reverts them.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cairn_core::rng::Rng;
use runtime_real::daemon::{CA_FILE, IDENTITY};
use rustix::process::Signal;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::arena::clear;
use super::cluster::Processes;
use super::copies::Copies;
use super::damage;
use super::log::Log;
use super::network::NetworkFault;
use super::participant::Participant;
use super::plan::{Fault, Injection};

/// Interval between checks for daemons that have exited unexpectedly.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time for which write availability is probed after the leader is lost.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the leader stays stopped when a master returns with an old disk.
const FROZEN: Duration = Duration::from_secs(4);
/// A throttled master alternates between being stopped and running. These are the maximum milliseconds of
/// each phase.
const THROTTLE_MS: [u64; 2] = [400, 40];

/// The action that ends a fault or begins its next phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Undo {
    Nothing,
    Start(Participant),
    /// Starts a master on a copy of its disk of this age, if there is one.
    StartOld {
        master: usize,
        age: Duration,
    },
    /// Rolls back `master`, which formed the majority with `leader` while `behind` was stopped. Then `behind`
    /// resumes and the leader is stopped.
    SwapOld {
        master: usize,
        age: Duration,
        leader: Participant,
        behind: Participant,
    },
    /// Starts a master and throttles it for this long.
    StartThrottled(usize, Duration),
    /// Switches a throttled master, which is running if the flag is set, to its other phase. From the given
    /// time on it runs normally.
    Turn(usize, bool, Instant),
    Continue(Participant),
    /// Reconnects a vanished machine and resumes its process.
    ReviveMachine(Participant, u64),
    FreeLog(usize),
    EndNetworkFault(u64),
    FreeDisk(usize),
    Mount(usize),
}

/// Injects faults and tracks the active ones.
pub(super) struct Injector {
    rng: Rng,
    /// A separate stream for throttling phases, because their number depends on the machine's timing.
    turns: Rng,
    active: Vec<(Instant, Undo)>,
    /// Chunkservers whose journals were corrupted, with their volume ids at that time.
    corrupted: Vec<(usize, Option<u64>)>,
    /// All chunkservers whose journals were corrupted during this run.
    keepers: BTreeSet<usize>,
    /// The mount point of the small file system.
    small: Option<PathBuf>,
    /// The mount points of the masters' disks, if `full-log` is enabled.
    disks: Vec<PathBuf>,
    /// Copies of the masters' disks, if `old-disk` is enabled.
    copies: Option<Copies>,
    /// The master whose clone runs until the faults are healed. Either of the two may be told to exit.
    cloned_master: Option<usize>,
    /// For each lost leader: whether its machine vanished, and how long writes were unavailable.
    failovers: JoinSet<(bool, Duration)>,
}

impl Injector {
    pub(super) fn new(
        seed: u64,
        small: Option<&Path>,
        disks: &[PathBuf],
        copies: Option<Copies>,
    ) -> Injector {
        Injector {
            rng: Rng::stream(seed, "damage"),
            turns: Rng::stream(seed, "turns"),
            active: Vec::new(),
            corrupted: Vec::new(),
            keepers: BTreeSet::new(),
            small: small.map(Path::to_owned),
            disks: disks.to_vec(),
            copies,
            cloned_master: None,
            failovers: JoinSet::new(),
        }
    }

    /// Injects the scheduled faults for `length`, and reverts those that expire. Longer ones are left to
    /// [`Injector::heal`]. Notifying one of `clients` kills that client.
    pub(super) async fn chaos(
        &mut self,
        cluster: &mut Processes,
        injections: &[Injection],
        length: Duration,
        clients: &[Arc<Notify>],
        log: &mut Log,
    ) -> Result<()> {
        let start = Instant::now();
        let mut coming = injections.iter().peekable();
        while start.elapsed() < length {
            let now = Instant::now();
            if let Some(i) = self.active.iter().position(|(end, _)| *end <= now) {
                let (_, undo) = self.active.remove(i);
                self.undo(cluster, undo, log).await?;
            } else if let Some(injection) = coming.next_if(|injection| start + injection.at <= now) {
                log.injection(injection)?;
                let undo = self.injection(cluster, injection, clients, log).await;
                let undo = undo.with_context(|| injection.to_string())?;
                // Use the planned end time, however long the injection took: a later fault on the same
                // process relies on it.
                self.active.push((start + injection.at + injection.lasts, undo));
            } else {
                self.copy_disks(cluster).await?;
                let expected =
                    [self.down(), self.cloned_master.map(Participant::Master).into_iter().collect()].concat();
                for party in cluster.exited(&expected) {
                    // A chunkserver may exit if its disk was unmounted while it was starting.
                    if !self.lacks_disk(party) || !cluster.found_no_disk(party)? {
                        bail!("{party} exited unexpectedly");
                    }
                }
                let ends = self.active.iter().map(|(end, _)| *end);
                let next = ends.chain(coming.peek().map(|injection| start + injection.at)).min();
                let wait =
                    next.map_or(POLL_INTERVAL, |next| next.saturating_duration_since(now).min(POLL_INTERVAL));
                tokio::time::sleep(wait).await;
            }
        }
        Ok(())
    }

    /// Reverts all active faults.
    pub(super) async fn heal(&mut self, cluster: &mut Processes, log: &mut Log) -> Result<()> {
        for (_, undo) in std::mem::take(&mut self.active) {
            let at_once = match undo {
                Undo::SwapOld { behind, .. } => Undo::Continue(behind),
                Undo::StartOld { master, .. } | Undo::StartThrottled(master, _) => {
                    Undo::Start(Participant::Master(master))
                }
                Undo::Turn(master, ..) => Undo::Continue(Participant::Master(master)),
                undo => undo,
            };
            self.undo(cluster, at_once, log).await?;
        }
        cluster.network.heal().await?;
        let Some(master) = self.cloned_master.take() else { return Ok(()) };
        let counts = if cluster.stop_clone(master).await? { "the clone" } else { "the original" };
        log.note(&format!("    {} was cloned; {counts} is the voter", Participant::Master(master)))
    }

    /// Returns the chunkservers that have read a corrupt journal since the last call but kept their volume
    /// id, which violates invariant 31.
    pub(super) fn undetected_corruption(&mut self, cluster: &Processes) -> Vec<Participant> {
        let corrupted = std::mem::take(&mut self.corrupted).into_iter();
        let same = corrupted.filter(|(server, id)| damage::volume_id(&cluster.disk(*server)) == *id);
        same.map(|(server, _)| Participant::Server(server)).collect()
    }

    /// Returns the chunkservers that may permanently retain files that their corrupt journals no longer
    /// describe.
    pub(super) fn keepers(&self) -> &BTreeSet<usize> {
        &self.keepers
    }

    /// Returns the daemons that are down because of a fault.
    fn down(&self) -> Vec<Participant> {
        let down = self.active.iter().filter_map(|(_, undo)| match undo {
            Undo::Start(party) => Some(*party),
            Undo::StartOld { master, .. } | Undo::StartThrottled(master, _) => {
                Some(Participant::Master(*master))
            }
            _ => None,
        });
        down.collect()
    }

    /// Returns the masters that are down or stopped because of a fault. A throttled master counts as
    /// available.
    fn held_masters(&self) -> Vec<Participant> {
        let held = self.active.iter().filter_map(|(_, undo)| match undo {
            Undo::Continue(party) | Undo::ReviveMachine(party, _) | Undo::SwapOld { behind: party, .. } => {
                Some(*party)
            }
            _ => None,
        });
        held.chain(self.down()).filter(|party| matches!(party, Participant::Master(_))).collect()
    }

    /// Returns the leader if all masters are available. Otherwise losing it could cost the majority.
    async fn leader(&self, cluster: &Processes, log: &mut Log) -> Result<Option<Participant>> {
        let leader = if self.held_masters().is_empty() { cluster.leader().await } else { None };
        if leader.is_none() {
            log.note("    skipped: there is no leader, or a master is already unavailable")?;
        }
        Ok(leader)
    }

    /// Returns how long writes were unavailable after each kill of the leader, and after each time that it
    /// vanished, both in ascending order.
    pub(super) async fn failovers(&mut self) -> [Vec<Duration>; 2] {
        let mut all = std::mem::take(&mut self.failovers).join_all().await;
        all.sort_unstable();
        [false, true].map(|vanished| all.iter().filter(|one| one.0 == vanished).map(|one| one.1).collect())
    }

    /// Takes the leader out with `lose`, and measures how long writes are then unavailable.
    async fn lose_leader<T>(
        &mut self,
        cluster: &mut Processes,
        vanishes: bool,
        lose: impl AsyncFnOnce(&mut Processes) -> Result<T>,
    ) -> Result<T> {
        let client = cluster.operator();
        let root = tokio::time::timeout(POLL_INTERVAL, client.stat("/")).await.ok().and_then(Result::ok);
        // A throttled master may be needed for the majority, which would distort the measurement.
        let is_fair = !self.active.iter().any(|(_, undo)| matches!(undo, Undo::Turn(..)));
        let lost = lose(cluster).await?;
        if let Some(mode) = root.map(|root| root.mode).filter(|_| is_fair) {
            self.failovers.spawn(async move {
                let died = Instant::now();
                // An ordinary logged change that has no lasting effect.
                while client.chmod("/", mode).await.is_err() && died.elapsed() < FAILOVER_TIMEOUT {}
                (vanishes, died.elapsed())
            });
        }
        Ok(lost)
    }

    /// Periodically copies the masters' disks for later rollbacks, skipping masters that a fault currently
    /// affects.
    async fn copy_disks(&mut self, cluster: &Processes) -> Result<()> {
        let held = self.held_masters();
        let slow = |master| {
            self.active.iter().any(|(_, undo)| matches!(undo, Undo::Turn(slow, ..) if *slow == master))
        };
        let free: Vec<usize> = (0..cluster.masters())
            .filter(|master| !held.contains(&Participant::Master(*master)) && !slow(*master))
            .collect();
        match &mut self.copies {
            Some(copies) => copies.take(cluster, &free).await,
            None => Ok(()),
        }
    }

    /// Starts a master that is down, after rolling its disk back. Every acknowledged change is on all other
    /// disks by then, so none may be lost.
    async fn start_old(
        &mut self,
        cluster: &mut Processes,
        (master, age): (usize, Duration),
        log: &mut Log,
    ) -> Result<()> {
        let leader =
            if self.held_masters().is_empty() { cluster.wait_caught_up_except(master).await } else { None };
        let back = match (&self.copies, leader) {
            (Some(copies), Some(_)) => copies.roll_back(master, cluster.log_of(master), age)?,
            _ => None,
        };
        let name = Participant::Master(master);
        let disk = match (back, leader) {
            (Some(back), _) => format!("a copy that is {:.1} s old", back.as_secs_f64()),
            (None, Some(_)) => "its own disk: there is no copy of it yet".to_owned(),
            (None, None) => "its own disk: another master is unavailable or lagging".to_owned(),
        };
        log.note(&format!("    {name} is back on {disk}"))?;
        cluster.up(name).await
    }

    /// Stops a third master, so that it misses what the leader and `master` commit from now on. Returns the
    /// leader and that master, or `None` if there is no leader, `master` is the leader, or a master is
    /// unavailable.
    async fn leave_behind(
        &self,
        cluster: &mut Processes,
        master: usize,
    ) -> Result<Option<(Participant, Participant)>> {
        let leader = if self.held_masters().is_empty() { cluster.leader().await } else { None };
        let Some(leader) = leader.filter(|leader| *leader != Participant::Master(master)) else {
            return Ok(None);
        };
        let is_third = |party: &Participant| *party != leader && *party != Participant::Master(master);
        let Some(behind) = (0..cluster.masters()).map(Participant::Master).find(is_third) else {
            return Ok(None);
        };
        cluster.signal(behind, Signal::STOP)?;
        Ok(Some((leader, behind)))
    }

    fn lacks_disk(&self, party: Participant) -> bool {
        self.active
            .iter()
            .any(|(_, undo)| matches!(undo, Undo::Mount(server) if Participant::Server(*server) == party))
    }

    async fn injection(
        &mut self,
        cluster: &mut Processes,
        Injection { fault, lasts, .. }: &Injection,
        clients: &[Arc<Notify>],
        log: &mut Log,
    ) -> Result<Undo> {
        match fault {
            Fault::Kill(party) => {
                cluster.down(*party).await?;
                return Ok(Undo::Start(*party));
            }
            Fault::KillLeader => {
                let Some(leader) = self.leader(cluster, log).await? else { return Ok(Undo::Nothing) };
                self.lose_leader(cluster, false, async |cluster| cluster.down(leader).await).await?;
                return Ok(Undo::Start(leader));
            }
            Fault::Vanish => {
                let Some(leader) = self.leader(cluster, log).await? else { return Ok(Undo::Nothing) };
                let vanish = async |cluster: &mut Processes| {
                    let others = cluster.parties().into_iter().chain([Participant::Users]);
                    let others = others.filter(|party| *party != leader).collect();
                    let cut = NetworkFault::Cut { some: vec![leader], others, one_way: false };
                    let number = cluster.network.begin(cut).await?;
                    cluster.signal(leader, Signal::STOP)?;
                    anyhow::Ok(number)
                };
                return Ok(Undo::ReviveMachine(leader, self.lose_leader(cluster, true, vanish).await?));
            }
            Fault::Unreached(by) => {
                let Some(leader) = self.leader(cluster, log).await? else { return Ok(Undo::Nothing) };
                let cut = NetworkFault::Cut { some: vec![leader], others: by.clone(), one_way: false };
                return Ok(Undo::EndNetworkFault(cluster.network.begin(cut).await?));
            }
            Fault::OldDisk { master, age, freezes } => {
                let (master, age) = (*master, *age);
                // With five masters, two would have to miss the changes.
                if *freezes
                    && cluster.masters() == 3
                    && let Some((leader, behind)) = self.leave_behind(cluster, master).await?
                {
                    log.note(&format!("    {leader} is the leader, and {behind} is stopped"))?;
                    return Ok(Undo::SwapOld { master, age, leader, behind });
                }
                cluster.down(Participant::Master(master)).await?;
                return Ok(Undo::StartOld { master, age });
            }
            Fault::CopiedDisk { master, hangs } => {
                if *hangs {
                    self.active.push((Instant::now() + *lasts, Undo::Continue(Participant::Master(*master))));
                }
                cluster.start_clone(*master, *hangs).await?;
                self.cloned_master = Some(*master);
            }
            Fault::SlowCopy(master) => {
                cluster.down(Participant::Master(*master)).await?;
                return Ok(Undo::StartThrottled(*master, *lasts));
            }
            Fault::FullLog => {
                let is_full = self.active.iter().any(|(_, undo)| matches!(undo, Undo::FreeLog(_)));
                let leader = if is_full { None } else { self.leader(cluster, log).await? };
                let Some(Participant::Master(leader)) = leader else { return Ok(Undo::Nothing) };
                let disk = self.disks.get(leader).context("the master has no small disk")?;
                tokio::task::block_in_place(|| damage::fill(disk))?;
                return Ok(Undo::FreeLog(leader));
            }
            Fault::WipeMaster(master) => {
                cluster.down(Participant::Master(*master)).await?;
                replace_disk(cluster.log_of(*master))?;
                return Ok(Undo::Start(Participant::Master(*master)));
            }
            Fault::Pause(party) => {
                cluster.signal(*party, Signal::STOP)?;
                return Ok(Undo::Continue(*party));
            }
            Fault::FullDisk(server) => {
                if let Some(small) = &self.small {
                    tokio::task::block_in_place(|| damage::fill(small))?;
                }
                return Ok(Undo::FreeDisk(*server));
            }
            Fault::Wipe(server) => {
                cluster.down(Participant::Server(*server)).await?;
                replace_disk(&cluster.disk(*server))?;
                return Ok(Undo::Start(Participant::Server(*server)));
            }
            Fault::Unmount(server) => {
                cluster.volume(*server).take_away()?;
                return Ok(Undo::Mount(*server));
            }
            Fault::FlipJournal(server) => {
                cluster.down(Participant::Server(*server)).await?;
                let disk = cluster.disk(*server);
                let flipped = tokio::task::block_in_place(|| damage::flip_journal(&disk, &mut self.rng))?;
                if flipped.is_some() {
                    self.corrupted.push((*server, damage::volume_id(&disk)));
                    self.keepers.insert(*server);
                }
                tell(flipped.as_slice(), log)?;
                return Ok(Undo::Start(Participant::Server(*server)));
            }
            Fault::Flip { server, bits } => {
                tell(&damage::flip(&cluster.disk(*server), *bits, &mut self.rng)?, log)?;
            }
            Fault::Client(user) => clients[*user].notify_one(),
            Fault::Reset(one, other) => cluster.network.reset(*one, *other),
            Fault::Slow(..) | Fault::Garble(..) | Fault::Cut { .. } => {}
        }
        let troubles = match fault {
            Fault::Slow(party, delay) => NetworkFault::Slow(*party, *delay),
            Fault::Garble(party, of) => NetworkFault::Garbled(*party, *of),
            Fault::Cut { some, others, one_way } => {
                NetworkFault::Cut { some: some.clone(), others: others.clone(), one_way: *one_way }
            }
            _ => return Ok(Undo::Nothing),
        };
        Ok(Undo::EndNetworkFault(cluster.network.begin(troubles).await?))
    }

    async fn undo(&mut self, cluster: &mut Processes, undo: Undo, log: &mut Log) -> Result<()> {
        match undo {
            Undo::Nothing => {}
            Undo::Start(party) => cluster.up(party).await?,
            Undo::StartOld { master, age } => self.start_old(cluster, (master, age), log).await?,
            Undo::SwapOld { master, age, leader, behind } => {
                let name = Participant::Master(master);
                // Without witnesses, no running node would know that the other two masters are outdated.
                if !cluster.has_witnesses(leader).await {
                    log.note(&format!("    {name} keeps its disk: too few chunkservers reach {leader}"))?;
                    return cluster.signal(behind, Signal::CONT);
                }
                // The changes acknowledged meanwhile remain on the leader's disk.
                cluster.signal(leader, Signal::STOP)?;
                self.active.push((Instant::now() + FROZEN, Undo::Continue(leader)));
                cluster.down(name).await?;
                let back = match &self.copies {
                    Some(copies) => copies.roll_back(master, cluster.log_of(master), age)?,
                    None => None,
                };
                let back = back.unwrap_or_default().as_secs_f64();
                log.note(&format!(
                    "    {name} is back on a copy that is {back:.1} s old, {leader} is stopped"
                ))?;
                cluster.signal(behind, Signal::CONT)?;
                cluster.up(name).await?;
            }
            Undo::StartThrottled(master, lasts) => {
                cluster.up(Participant::Master(master)).await?;
                let now = Instant::now();
                self.active.push((now, Undo::Turn(master, true, now + lasts)));
            }
            Undo::Turn(master, runs, until) => {
                // Switch between running and stopped.
                let stands = runs && Instant::now() < until;
                cluster
                    .signal(Participant::Master(master), if stands { Signal::STOP } else { Signal::CONT })?;
                if Instant::now() < until {
                    let pause =
                        Duration::from_millis(1 + self.turns.below(THROTTLE_MS[usize::from(!stands)]));
                    self.active.push((Instant::now() + pause, Undo::Turn(master, !runs, until)));
                }
            }
            Undo::Continue(party) => cluster.signal(party, Signal::CONT)?,
            Undo::ReviveMachine(party, cut) => {
                cluster.signal(party, Signal::CONT)?;
                cluster.network.end(cut).await?;
            }
            Undo::FreeLog(master) => {
                damage::free(self.disks.get(master).context("the master has no small disk")?)?
            }
            Undo::EndNetworkFault(number) => cluster.network.end(number).await?,
            Undo::Mount(server) => {
                let strange = cluster.volume(server).put_back()?;
                let party = Participant::Server(server);
                if let Some(path) = strange.first() {
                    bail!("{party} wrote {} while its disk was unmounted", path.display());
                }
                // A volume that went out of service stays so until its server is restarted.
                cluster.down(party).await?;
                cluster.up(party).await?;
            }
            Undo::FreeDisk(server) => {
                if let Some(small) = &self.small {
                    damage::free(small)?;
                }
                // A volume that had an error stays out of service until its server is restarted.
                cluster.down(Participant::Server(server)).await?;
                cluster.up(Participant::Server(server)).await?;
            }
        }
        Ok(())
    }
}

/// Records the flipped bits in `events.log`.
fn tell(flipped: &[String], log: &mut Log) -> Result<()> {
    if flipped.is_empty() {
        return log.note("    no data to corrupt");
    }
    flipped.iter().try_for_each(|what| log.note(&format!("    flipped {what}")))
}

/// Empties a directory except for the credentials of a secure cluster, which an operator would put on the new
/// disk.
fn replace_disk(directory: &Path) -> Result<()> {
    let kept = [CA_FILE, IDENTITY].map(|name| directory.join(name));
    let kept: Vec<_> = kept.into_iter().filter_map(|file| Some((std::fs::read(&file).ok()?, file))).collect();
    clear(directory)?;
    for (bytes, file) in kept {
        std::fs::write(&file, bytes)?;
        std::fs::set_permissions(&file, Permissions::from_mode(0o600))?;
    }
    Ok(())
}
