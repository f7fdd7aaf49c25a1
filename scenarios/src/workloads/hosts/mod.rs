//! Checks that programs on several hosts, working in one directory through mounts, get the results that a
//! single disk would give: an `open` sees everything that was closed before (invariant 64).
//!
//! The programs take turns, so the expected result of each call is known, and they keep files and directories
//! open in between. `mount` runs the product below a model of the `kernel`, `program` generates calls,
//! `model` gives a local disk's results, and `oracle` handles calls with an unknown outcome.

mod delegations;
mod faults;
mod kernel;
mod model;
mod mount;
mod oracle;
mod program;
mod quotas;
mod revocations;
mod users;

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::master::levels;
use cairn_core::message::{FileStatus, MasterReply, MasterRequest};
use cairn_core::mount::write_path::Target;
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time};
use runtime_sim::ClientHandle;

use self::faults::ExitedClients;
use self::model::{Call, CallResult, TOP, Tag};
pub(crate) use self::mount::SharedMount;
use self::mount::{Mount, MountOptions};
use self::oracle::TreeOracle;
use self::program::{Claim, Host, NAMES, NAMES_WITH_ESCAPE, Node, ROOT_NODE};
use self::quotas::{Operator, is_over_quota};
use self::revocations::Revocations;
use crate::cluster::Cluster;
use crate::plan::profile::Profile;
use crate::plan::{Fault, Injection, Plan};
use crate::violation::Violations;
use crate::workload::perform::{RequestResult, master};

const NAME: &str = "hosts";
const MOUNTED: &str = "/mounted";

/// Maximum number of calls in a full-size run, and in a small one.
const CALLS: u64 = 250;
const SMALL_CALLS: u64 = 80;

/// How long the master retains an unlinked file in a calm run, in which the mounts' holds must keep it from
/// then on.
const SHORT_UNLINK_GRACE: Span = Span::from_ms(3_000);
/// The same in other runs, in which holds may expire and clocks may jump.
const LONG_UNLINK_GRACE: Span = Span::from_ms(7 * 24 * 3_600_000);

/// After healing, everything must be readable within this time.
const WITHIN: Span = Span::from_ms(35_000);

/// The hosts of a run, and the results that their programs received.
pub struct Hosts {
    cluster: Cluster,
    rng: Rng,
    /// The time at which the programs stop.
    until: Time,
    root: FileStatus,
    options: MountOptions,
    names: [&'static str; 3],
    clients: Vec<ClientHandle>,
    exited_clients: ExitedClients,
    hosts: Vec<Host>,
    oracle: TreeOracle,
    revocations: Revocations,
    /// The plan has no faults besides those of the hosts.
    is_calm: bool,
    /// The plan has nothing but the hosts, so no other load can make their calls time out.
    is_alone: bool,
    /// The masters have yet to stall during a recall.
    is_stall_due: bool,
    /// Whether files that are deleted while open must stay readable, even if the disks fill up.
    retains_open_files: bool,
    /// For each host, whether its mount uses directory delegations.
    write_back: Vec<bool>,
    /// Whether the programs concentrate on two files, and take shorter turns.
    shares_files: bool,
    /// Whether operators stop mounts cleanly.
    stops_mounts: bool,
    /// The end of the latest fault of a host, or stall of the masters.
    disturbed_until: Option<Time>,
    /// The numbers of tags and of handles issued.
    last_tag: u16,
    handles: u64,
    numbers: BTreeMap<Tag, u64>,
    /// Files that a change with an unknown outcome may still reach, and files to which such a change may have
    /// been partly applied.
    unsettled: BTreeSet<Tag>,
    torn: BTreeSet<Tag>,
    claims: Vec<Claim>,
    /// The host that has just unpacked a tree and, if other hosts can know of it, the directory.
    unpacked: Option<(usize, Option<Node>)>,
}

/// Starts the hosts of a plan. The future completes when their programs have ended.
pub fn start_workload(
    cluster: &Cluster,
    plan: &Plan,
    violations: &Violations,
) -> impl Future<Output = Option<Hosts>> + use<> {
    let is_mounts = |injection: &Injection| matches!(injection.fault, Fault::Hosts | Fault::Mounts { .. });
    let injection = plan.injections.iter().find(|injection| is_mounts(injection));
    let task = injection.map(|injection| {
        let cluster = cluster.clone();
        let violations = violations.clone();
        let retains_open_files = plan.keeps_trash();
        let at = Span::from_ms(injection.at_ms);
        let duration = Span::from_ms(injection.for_ms);
        let max_calls = if plan.small { SMALL_CALLS } else { CALLS };
        let allows_write_back = plan.allows_write_back();
        let others = || plan.injections.iter().filter(|injection| !is_mounts(injection));
        let is_calm = others().all(|injection| is_harmless(&injection.fault));
        let is_alone = others().next().is_none() && plan.users.iter().all(Vec::is_empty);
        // Few runs of this profile are calm, so they cannot leave that stall to chance.
        let is_stall_due = is_calm && plan.profile == Profile::All;
        let revocations = Revocations::watch(&cluster, &violations, is_calm);
        let mut rng = Rng::stream(plan.seed, "programs of hosts");
        let user = if rng.chance(1, 2) { "root" } else { "worker" };
        let identity = users::identity(user);
        let modes = match &injection.fault {
            Fault::Mounts { write_back } => Some(write_back.clone()),
            _ => None,
        };
        let shares_files = plan.small && rng.chance(1, 2);
        let count = modes.as_ref().map_or_else(|| 2 + rng.below(2) as usize, Vec::len);
        let start = |host| cluster.start_host(&format!("host{host}"), identity.clone());
        let clients: Vec<ClientHandle> = (0..count).map(start).collect();
        let operator = Operator::start(&cluster, plan.seed);
        cluster.world.clone().spawn(async move {
            cluster.world.sleep(at).await;
            let until = cluster.world.now() + duration;
            let options = MountOptions {
                identity,
                is_shared: rng.chance(3, 4),
                timeout: Span::from_ms([1_000, 60_000][rng.below(2) as usize]),
                unlink_grace: if is_calm { SHORT_UNLINK_GRACE } else { LONG_UNLINK_GRACE },
                until,
            };
            let mut hosts = Hosts::begin(cluster, clients, options, rng, retains_open_files).await?;
            hosts.stops_mounts = modes.is_some();
            hosts.shares_files = shares_files;
            let modes = modes.unwrap_or_else(|| vec![hosts.rng.chance(2, 3); count]);
            hosts.write_back = modes.into_iter().map(|mode| mode && allows_write_back).collect();
            hosts.revocations = revocations;
            hosts.is_calm = is_calm;
            hosts.is_alone = is_alone;
            hosts.is_stall_due = is_stall_due;
            let operating = operator.map(|operator| {
                let clients = hosts.clients.iter().map(|client| client.name().to_owned()).collect();
                hosts.cluster.world.spawn(operator.work(hosts.cluster.clone(), clients, hosts.names, until))
            });
            violations.add_err(NAME, hosts.run_programs(until, max_calls).await);
            if let Some(operating) = operating {
                let _ = operating.await;
            }
            Some(hosts)
        })
    });
    async move { task?.await.ok()? }
}

/// Returns whether a scheduled action leaves every mount able to renew and return its delegations.
fn is_harmless(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Snapshot
            | Fault::KeepSnapshots { .. }
            | Fault::Compact { .. }
            | Fault::SetClass { .. }
            | Fault::Locks
            | Fault::Writers
    )
}

/// Returns the number of files and directories that the programs have seen.
pub fn entries_seen(hosts: Option<&Hosts>) -> u64 {
    hosts
        .map_or(0, |hosts| hosts.numbers.values().filter(|number| **number != hosts.root.id.0).count() as u64)
}

/// Reads everything from a rebooted host.
pub async fn check(hosts: &mut Option<Hosts>, violations: &Violations) {
    if let Some(hosts) = hosts
        && let Err(text) = hosts.read_all().await
    {
        violations.add(NAME, format!("in the end, {text}"));
    }
}

/// Converts a response into a result for the model. Returns `None` for an error that says nothing about the
/// file.
fn to_call_result<T>(
    response: &RequestResult<T>,
    convert: impl FnOnce(&T) -> CallResult,
) -> Option<CallResult> {
    use MasterError::{AlreadyExists, InvalidArgument, IsADirectory, NotADirectory, NotEmpty, NotFound};
    match response {
        Ok(response) => Some(convert(response)),
        Err(error) if is_over_quota(error) => Some(CallResult::OverQuota),
        Err(ClientError::Master(
            NotFound(_) | AlreadyExists(_) | NotEmpty(_) | IsADirectory(_) | NotADirectory(_)
            | InvalidArgument(_),
        )) => Some(CallResult::Refused),
        Err(_) => None,
    }
}

impl Hosts {
    async fn begin(
        cluster: Cluster,
        clients: Vec<ClientHandle>,
        options: MountOptions,
        rng: Rng,
        retains_open_files: bool,
    ) -> Option<Hosts> {
        let until = options.until;
        let root = loop {
            let path = MOUNTED.to_owned();
            let mode = TOP.mode();
            let _ =
                master(&clients[0], MasterRequest::Mkdir { path: path.clone(), parents: true, mode }).await;
            if let Ok(MasterReply::Status(root)) = master(&clients[0], MasterRequest::Stat { path }).await {
                break root;
            }
            cluster.world.sleep(Span::from_ms(100)).await;
            if cluster.world.now() >= until {
                return None;
            }
        };
        let names = if mount::feature_level(&clients[0]).await >= levels::POSIX_FILES {
            NAMES_WITH_ESCAPE
        } else {
            NAMES
        };
        let mount = |client: &ClientHandle| Host::new(Mount::new(&cluster, client.clone(), &options, &root));
        let hosts = clients.iter().map(mount).collect();
        let exited_clients = ExitedClients::watch(&cluster.world);

        Some(Hosts {
            cluster,
            rng,
            until,
            root,
            options,
            names,
            clients,
            exited_clients,
            hosts,
            oracle: TreeOracle::default(),
            retains_open_files,
            revocations: Revocations::default(),
            is_calm: false,
            is_alone: false,
            is_stall_due: false,
            write_back: Vec::new(),
            shares_files: false,
            stops_mounts: false,
            disturbed_until: None,
            unpacked: None,
            last_tag: 0,
            handles: 0,
            numbers: BTreeMap::new(),
            unsettled: BTreeSet::new(),
            torn: BTreeSet::new(),
            claims: Vec::new(),
        })
    }

    /// Lets one host at a time make a few consecutive calls.
    async fn run_programs(&mut self, until: Time, max_calls: u64) -> Result<(), String> {
        let world = self.cluster.world.clone();
        let (max_burst, pauses) = if self.shares_files { (4, 3) } else { (12, 10) };
        let pause_ms = until.since(world.now()).as_ms() * pauses / max_calls;
        let mut calls = 0;
        while world.now() < until && calls < max_calls && !self.oracle.has_too_many_unknowns() {
            let host = self.rng.below(self.hosts.len() as u64) as usize;
            for _ in 0..1 + self.rng.below(max_burst) {
                if !self.oracle.has_too_many_unknowns() && world.now() < until && self.is_available(host)? {
                    calls += 1;
                    self.take_turn(host).await.map_err(|text| format!("on host{host}, {text}"))?;
                }
                if self.unpacked.is_some() {
                    break;
                }
            }
            self.stall_during_recall(host).await?;
            if self.is_stop_due(host)? {
                self.stop(host).await.map_err(|text| format!("on host{host}, {text}"))?;
            } else if !self.shares_files || self.rng.chance(1, 4) {
                self.maybe_inject_fault(host, until)?;
            }
            self.follow_up(until).await?;
            if self.rng.chance(1, 2) {
                world.sleep(Span::from_ms(1 + self.rng.below(pause_ms + 1))).await;
            }
        }
        Ok(())
    }

    fn record_call(&mut self, host: usize, call: Call, result: Option<CallResult>) -> Result<(), String> {
        self.cluster.world.note(format_args!("host{host}: {call:?} -> {result:?}"));
        if self.hosts[host].changes.is_fenced && call.is_change() && !self.has_died(host) {
            return match result {
                Some(CallResult::Done) => {
                    Err(format!("{call:?} was stored on top of an unacknowledged loss"))
                }
                _ => Ok(()),
            };
        }
        if call.is_change()
            && let Some(file) = call.file()
        {
            if result.is_none() {
                self.unsettled.insert(file);
            }
            let others = self.hosts.iter_mut().enumerate().filter(|(other, _)| *other != host);
            others.for_each(|(_, other)| other.changed_elsewhere(file));
        }
        if call.file().is_some_and(|file| self.torn.contains(&file)) {
            return Ok(());
        }
        let is_unsent = self.update_delegation_state(host)?;
        if matches!(call, Call::Look(..) | Call::Read(..)) && self.has_unprocessed_loss(host) {
            return Ok(());
        }
        self.revocations.note_call(self.oracle.next() + 1);
        self.oracle.record_call(host, call, result, is_unsent)
    }

    /// Checks that the inode number of a file or directory never changes and is not shared.
    fn check_number(&mut self, Node { tag, number }: Node) -> Result<(), String> {
        self.numbers.entry(tag).or_insert(number);
        match self.numbers.iter().find(|(other, other_number)| (**other == tag) != (**other_number == number))
        {
            Some((other, other_number)) => {
                Err(format!("{tag:?} has the number {number}, and {other:?} had {other_number}"))
            }
            None => Ok(()),
        }
    }

    async fn read_all(&mut self) -> Result<(), String> {
        for host in 0..self.hosts.len() {
            self.reboot(host)?;
        }
        self.hosts[0].mount.connect().await;
        let world = self.cluster.world.clone();
        let until = world.now() + WITHIN;
        let mut pending = vec![ROOT_NODE];
        while let Some(directory) = pending.pop() {
            match self.read_directory(directory).await? {
                Ok(subdirectories) => pending.extend(subdirectories),
                Err(error) if world.now() > until => {
                    return Err(format!("{:?} can't be read: {error}", directory.tag));
                }
                Err(_) => {
                    pending.push(directory);
                    world.sleep(Span::from_ms(200)).await;
                }
            }
        }
        Ok(())
    }

    /// Reads the files of a directory, and returns the directories in it.
    async fn read_directory(&mut self, directory: Node) -> Result<RequestResult<Vec<Node>>, String> {
        let entries = match self.list(0, directory).await? {
            Ok(page) => page.entries,
            Err(error) => return Ok(Err(error)),
        };
        let mut subdirectories = Vec::new();
        for entry in entries {
            let name = self.names.into_iter().find(|name| entry.path == *name).unwrap_or_default();
            let read = match self.find(0, directory, name).await? {
                Ok(node @ Node { tag: Tag::Directory(_), .. }) => {
                    subdirectories.push(node);
                    continue;
                }
                Ok(node) => self.read_file(node).await?,
                Err(error) => Err(error),
            };
            if let Err(error) = read {
                return Ok(Err(error));
            }
        }
        Ok(Ok(subdirectories))
    }

    async fn read_file(&mut self, Node { number, tag }: Node) -> Result<RequestResult<()>, String> {
        self.handles += 1;
        let target = Target { file: FileId(number), handle: self.handles, thread: 0 };
        let known = match self.hosts[0].mount.open(target.handle, number, false).await {
            Ok(known) => known,
            Err(error) => return Ok(Err(error)),
        };
        let attributes = CallResult::Attributes(known.length, Some(known.modified));
        self.record_call(0, Call::Look(tag, Vec::new()), Some(attributes))?;
        let read = self.hosts[0].mount.read(target).await;
        let _ = self.hosts[0].mount.release(target).await;
        if let Ok(bytes) = &read {
            self.record_call(0, Call::Read(tag, Vec::new()), Some(CallResult::Bytes(bytes.clone())))?;
        }
        Ok(read.map(drop))
    }
}
