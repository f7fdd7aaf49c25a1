//! The lifecycle of nodes: start, kill, power cut, pause and restart.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::hash::Hash;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use cairn_consensus::Member;
use cairn_core::access::{Access, Secret};
use cairn_core::chunkserver::{Chunkserver, ChunkserverSetup};
use cairn_core::client::{Client, ClientSetup, Host};
use cairn_core::config::{ChunkserverConfig, ClientConfig, MasterConfig};
use cairn_core::driver::drive;
use cairn_core::id::{Address, BootId, ProcessId};
use cairn_core::machine::{Halt, Machine};
use cairn_core::master::{Master, MasterSetup};
use cairn_core::message::Identity;
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time};

use super::recovery_check::interrupt_operations;
use super::{State, World};
use crate::client::ClientHandle;
use crate::clock::Clock;
use crate::disk::Volume;
use crate::environment::SimEnvironment;
use crate::node::{Node, NodeIndex, NodeState, ProcessFactory, ProcessParams};
use crate::shared_machine::SharedMachine;

impl World {
    /// Starts a master with a blank data directory.
    pub fn start_master(&self, name: &str, config: MasterConfig) {
        self.start_master_with(name, config, false, Vec::new());
    }

    /// Starts a master with a blank data directory, which waits to be added to a cluster.
    pub fn start_joining_master(&self, name: &str, config: MasterConfig) {
        self.start_master_with(name, config, true, Vec::new());
    }

    /// Starts a master as [`World::start_joining_master`] does, with these addresses in its `masters`
    /// setting.
    pub fn start_master_with_peers(&self, name: &str, config: MasterConfig, masters: &[impl AsRef<str>]) {
        self.start_master_with(name, config, true, addresses(masters));
    }

    /// Sets the highest feature level that masters propose, from their next start on.
    pub fn set_max_level(&self, level: u32) {
        self.inner.max_level.store(level, Ordering::Relaxed);
    }

    fn start_master_with(&self, name: &str, config: MasterConfig, joins: bool, masters: Vec<Address>) {
        self.start_machine(name, 1, self.master_factory(config, joins, masters));
    }

    /// Returns a function that creates the state machine of each new process of a master.
    pub fn master_factory(
        &self,
        config: MasterConfig,
        joins: bool,
        masters: Vec<Address>,
    ) -> impl Fn(&ProcessParams) -> Master + Send + use<> {
        let members = self.lock().options.members;
        let max_level = self.inner.max_level.clone();
        move |params| {
            let max_level = config.max_level.min(max_level.load(Ordering::Relaxed));
            let mut secret = Secret([0; 32]);
            let mut rng = Rng::stream(params.seed, "secret of chunk tokens");
            secret.0.as_chunks_mut().0.iter_mut().for_each(|part| *part = rng.u64().to_le_bytes());
            Master::new(MasterSetup {
                config: MasterConfig { max_level, ..config.clone() },
                seed: params.seed,
                wall: params.wall,
                adopt: params.accepts_backup,
                group: Box::new(Member::new(params.seed)),
                address: params.address.clone(),
                joins: joins || params.joins,
                masters: masters.clone(),
                // Simulated clients do not authenticate to the master.
                access: members.map(|members| Access {
                    closed: false,
                    private: members.private,
                    requires_encryption: params.requires_encryption,
                    secret,
                }),
                encryption: params.encryption,
            })
        }
    }

    /// Starts a chunkserver with blank volumes.
    pub fn start_chunkserver(
        &self,
        name: &str,
        rack: &str,
        volumes: u16,
        config: ChunkserverConfig,
        masters: &[impl AsRef<str>],
    ) {
        let masters = addresses(masters);
        let rack = rack.to_string();
        let closed = self.lock().options.members.is_some();
        self.start_machine(name, volumes, move |params| {
            let setup = params.chunkserver(&rack, volumes, config.clone(), masters.clone());
            let chunkserver = Chunkserver::new(ChunkserverSetup { closed, ..setup });
            // Some processes report as earlier releases do, as during a rolling upgrade.
            if params.seed.is_multiple_of(4) { chunkserver.without_paged_reports() } else { chunkserver }
        });
    }

    pub fn start_client(
        &self,
        name: &str,
        config: ClientConfig,
        identity: Identity,
        masters: &[impl AsRef<str>],
    ) -> ClientHandle {
        self.start_client_on(Host::default(), name, config, identity, masters)
    }

    /// Starts a client that takes the chunkservers on `host` for its neighbors. It still fails separately.
    pub fn start_client_on(
        &self,
        host: Host,
        name: &str,
        config: ClientConfig,
        identity: Identity,
        masters: &[impl AsRef<str>],
    ) -> ClientHandle {
        let masters = addresses(masters);
        self.start_machine(name, 0, move |params| {
            let mut client = Client::new(ClientSetup {
                config: config.clone(),
                seed: params.seed,
                identity: identity.clone(),
                masters: masters.clone(),
            });
            client.set_host(host.clone());
            client
        });
        ClientHandle { world: self.clone(), name: name.to_string() }
    }

    /// Starts any state machine, with blank volumes. `create` is called again at each restart.
    pub fn start_machine<M>(
        &self,
        name: &str,
        volumes: u16,
        mut create: impl FnMut(&ProcessParams) -> M + Send + 'static,
    ) where
        M: Machine + Send + 'static,
        M::Request: Hash + Send + 'static,
        M::Response: Send + 'static,
    {
        let spawn: ProcessFactory = Box::new(move |world, index, incarnation, params| {
            let machine = Arc::new(Mutex::new(create(params)));
            let shared = SharedMachine(machine.clone());
            let env = SimEnvironment::<M>::new(world.clone(), index, incarnation);
            (machine as Arc<dyn Any + Send + Sync>, Box::pin(process_main(shared, env)))
        });
        let name: Arc<str> = Arc::from(name);
        let now = self.now();
        let index = {
            let mut state = self.lock();
            assert!(!state.by_name.contains_key(&name), "a node is called {name:?} already");
            let index = state.nodes.len() as NodeIndex;
            let mut rng = Rng::stream(self.seed(), &format!("node {name}"));
            let disk = state.options.disk;
            let medium = |volume| state.options.media.get(&(name.to_string(), volume)).copied();
            let node = Node {
                state: NodeState::Down,
                is_powered_off: false,
                incarnation: 0,
                boot: BootId(rng.u64()),
                process: ProcessId::default(),
                clock: boot_clock(&state, now, &mut rng),
                mailbox: VecDeque::new(),
                accepts_backup: false,
                rack: None,
                joins: false,
                encryption: state.encryption_of(&name),
                requires_encryption: state.options.members.is_some_and(|members| members.requires_encryption),
                is_ready: false,
                wake: None,
                timer_number: 0,
                timer_at: None,
                volumes: (0..volumes).map(|volume| Volume::new(disk, medium(volume))).collect(),
                in_flight: BTreeMap::new(),
                next_op: 0,
                crash_point: None,
                stuck_ops: Vec::new(),
                stuck_lists: Vec::new(),
                time_per_input: Span(0),
                busy_until: Time(0),
                calls: BTreeMap::new(),
                outgoing_links: BTreeMap::new(),
                machine: None,
                future: None,
                spawn: Some(spawn),
                rng,
                disk_rng: Rng::stream(self.seed(), &format!("disk {name}")),
                name: name.clone(),
            };
            state.nodes.push(node);
            if let Some(recorder) = &mut state.trace.recorder {
                recorder.node(&name);
            }
            state.by_name.insert(name, index);
            index
        };
        self.start_process(index);
    }

    fn start_process(&self, index: NodeIndex) {
        let now = self.now();
        let (mut spawn, incarnation, params) = {
            let mut state = self.lock();
            let node = &mut state.nodes[usize::from(index)];
            node.state = NodeState::Up;
            node.is_powered_off = false;
            let params = ProcessParams {
                seed: node.rng.u64(),
                process: ProcessId(node.rng.u64()),
                ..node.process_params(now)
            };
            node.process = params.process;
            node.accepts_backup = false;
            let spawn = node.spawn.take().expect("the spawn function is kept between starts");
            let incarnation = node.incarnation;
            let name = node.name.clone();
            state.trace.line(now, "world", format_args!("! {name} starts under {}", params.boot));
            (spawn, incarnation, params)
        };
        let (machine, future) = spawn(self, index, incarnation, &params);
        let mut state = self.lock();
        let node = &mut state.nodes[usize::from(index)];
        node.spawn = Some(spawn);
        node.machine = Some(machine);
        node.future = Some(future);
        state.make_ready(index);
    }

    /// Returns the names of all nodes, in order of first start.
    pub fn nodes(&self) -> Vec<String> {
        self.lock().nodes.iter().map(|node| node.name.to_string()).collect()
    }

    /// Returns the state of a node's process.
    pub fn state(&self, name: &str) -> NodeState {
        self.lock().node(name).state.clone()
    }

    /// Returns whether a node is running and not paused.
    pub fn is_up(&self, name: &str) -> bool {
        self.state(name) == NodeState::Up
    }

    /// Returns the id of a node's latest process.
    pub fn process(&self, name: &str) -> ProcessId {
        self.lock().node(name).process
    }

    /// Returns a node's current boot id.
    pub fn boot(&self, name: &str) -> BootId {
        self.lock().node(name).boot
    }

    /// Kills a process. Its memory and connections are lost, the page cache and the disk survive, and each
    /// operation in flight may or may not take effect.
    pub fn kill(&self, name: &str) {
        self.stop(name, false);
    }

    /// Kills the process, and starts the next one at once.
    pub fn kill_and_restart(&self, name: &str) {
        self.kill(name);
        self.restart(name);
    }

    /// Kills the process, and empties one of its volumes.
    pub fn kill_and_wipe(&self, name: &str, volume: u16) {
        self.kill(name);
        self.wipe_volume(name, volume);
    }

    /// Cuts the power. This is like [`World::kill`], but unsynced data is at risk, and the node gets a new
    /// boot id and clock. It also works if the process is not running.
    pub fn power_cut(&self, name: &str) {
        self.stop(name, true);
    }

    /// Sets a crash point: the process dies, or its machine loses power, after its `operation`-th next disk
    /// operation (1, 2, …) has executed but before it sees the result. With `counts_only_creations`, only
    /// operations that create a name count. The crash point is cancelled if the process ends first.
    pub fn crash_at_operation(&self, name: &str, operation: u64, counts_only_creations: bool, power: bool) {
        let mut state = self.lock();
        let node = state.node(name);
        if node.has_process() {
            node.crash_point = Some(crate::node::CrashPoint {
                operations_left: operation.max(1),
                counts_only_creations,
                power,
            });
        }
    }

    /// Crashes the nodes that have reached their crash points.
    pub(crate) fn run_due_crashes(&self) {
        let due_crashes = std::mem::take(&mut self.lock().due_crashes);
        for (index, power) in due_crashes {
            let name = {
                let mut state = self.lock();
                state.faults.crash_points += 1;
                state.nodes[usize::from(index)].name.clone()
            };
            self.stop(&name, power);
        }
    }

    fn stop(&self, name: &str, power: bool) {
        let now = self.now();
        let index = self.lock().index_of(name);
        self.notify_end_observers(index);
        let mut guard = self.lock();
        let state = &mut *guard;
        let has_process = state.nodes[usize::from(index)].has_process();
        if !has_process && !power {
            return;
        }
        let verb = if power { "loses power" } else { "is killed" };
        state.trace.line(now, "world", format_args!("! {name} {verb}"));
        if power {
            state.faults.power_cuts += 1;
        } else {
            state.faults.kills += 1;
        }
        state.end_process(now, index, NodeState::Down, power);
        if power {
            state.lose_power(now, index);
        }
    }

    /// Starts a node that is down or halted. Does nothing if it is running.
    pub fn restart(&self, name: &str) {
        let index = {
            let mut state = self.lock();
            let index = state.index_of(name);
            state.nodes[usize::from(index)].crash_point = None;
            if state.nodes[usize::from(index)].has_process() {
                return;
            }
            state.faults.restarts += 1;
            index
        };
        self.start_process(index);
    }

    /// Changes the rack in a chunkserver's settings. It takes effect at the next start.
    pub fn set_rack(&self, name: &str, rack: &str) {
        self.lock().node(name).rack = Some(rack.to_owned());
    }

    /// Starts a master that is down with `--accept-backup`. It makes the cluster continue with its log, and
    /// then exits.
    pub fn accept_backup(&self, name: &str) {
        self.lock().node(name).accepts_backup = true;
        self.restart(name);
    }

    /// Sets whether a master with a blank directory joins an existing cluster, from its next start on. This
    /// is initially false for the first master.
    pub fn set_joins(&self, name: &str, joins: bool) {
        self.lock().node(name).joins = joins;
    }

    /// Pauses a process. Its kernel and its clock keep running.
    pub fn pause(&self, name: &str) {
        let now = self.now();
        let mut state = self.lock();
        if state.node(name).state != NodeState::Up {
            return;
        }
        state.faults.pauses += 1;
        state.trace.line(now, "world", format_args!("! {name} is paused"));
        state.node(name).state = NodeState::Paused;
    }

    /// Resumes a paused process.
    pub fn resume(&self, name: &str) {
        let now = self.now();
        let mut state = self.lock();
        if state.node(name).state != NodeState::Paused {
            return;
        }
        state.trace.line(now, "world", format_args!("! {name} goes on"));
        state.node(name).state = NodeState::Up;
        let index = state.index_of(name);
        state.make_ready(index);
    }

    /// Makes a node's clock run at another rate from now on, without a jump.
    pub fn set_clock_drift(&self, name: &str, ppm: i32) {
        let now = self.now();
        let mut state = self.lock();
        let node = state.node(name);
        node.clock.set_drift(now, ppm);
        state.rearm_timer(name);
    }

    /// Makes a node's clock jump ahead, as after a suspension. It never goes back.
    pub fn jump_clock(&self, name: &str, ahead: Span) {
        let mut state =
            self.lock_and_trace(format_args!("the clock of {name} jumps ahead by {} ms", ahead.as_ms()));
        state.faults.clock_jumps += 1;
        let node = state.node(name);
        node.clock.jump(ahead);
        state.rearm_timer(name);
    }

    /// Sets the time that a node takes for each input. Other inputs queue meanwhile.
    pub fn set_slowness(&self, name: &str, time_per_input: Span) {
        let mut state =
            self.lock_and_trace(format_args!("each input of {name} takes {} us", time_per_input.0 / 1_000));
        if time_per_input.0 > 0 {
            state.faults.slowdowns += 1;
        }
        state.node(name).time_per_input = time_per_input;
    }

    /// Returns the reading of a node's clock.
    pub fn clock(&self, name: &str) -> Time {
        let now = self.now();
        self.lock().node(name).clock.read(now)
    }

    /// Returns the true time at which a node's clock will show `reading`, at its current rate.
    pub fn true_time_at_reading(&self, name: &str, reading: Time) -> Option<Time> {
        self.lock().node(name).clock.true_time_of(reading)
    }

    /// Returns the node and the reason of each failure halt so far.
    pub fn failures(&self) -> Vec<(String, ProcessId, String)> {
        self.lock().failures.clone()
    }

    /// Ends the process of a state machine that has halted.
    fn on_halt(&self, index: NodeIndex, incarnation: u64, reason: String, failed: bool) {
        let now = self.now();
        if self.lock().nodes[usize::from(index)].incarnation != incarnation {
            return;
        }
        self.notify_end_observers(index);
        let name = self.lock().nodes[usize::from(index)].name.clone();
        let wants_restart = self.inspect(&name, Chunkserver::wants_restart) == Some(true);
        let mut guard = self.lock();
        let state = &mut *guard;
        let verb = if failed { "fails" } else { "ends" };
        state.trace.line(now, &name, format_args!("! {verb}: {reason}"));
        if let Some(recorder) = &mut state.trace.recorder {
            recorder.mark_conditions_stale();
        }
        if failed {
            state.failures.push((name.to_string(), state.nodes[usize::from(index)].process, reason.clone()));
        }
        state.end_process(now, index, NodeState::Halted { reason, failed }, false);
        drop(guard);
        if wants_restart && !failed {
            self.start_process(index);
        }
    }
}

/// The main loop of a process.
async fn process_main<M>(mut machine: SharedMachine<M>, mut env: SimEnvironment<M>)
where
    M: Machine + Send + 'static,
    M::Request: Hash + Send + 'static,
    M::Response: Send + 'static,
{
    if let Some(Halt { reason, failed }) = drive(&mut machine, &mut env).await {
        env.world.on_halt(env.node, env.incarnation, reason, failed);
    }
}

impl State {
    /// Makes a process re-arm its timer after its clock has changed.
    fn rearm_timer(&mut self, name: &str) {
        let node = self.node(name);
        node.wake = None;
        node.timer_at = None;
        let index = self.index_of(name);
        self.make_ready(index);
    }

    fn end_process(&mut self, now: Time, index: NodeIndex, state: NodeState, is_silent: bool) {
        self.drop_connections_of(now, index, is_silent);
        let node = &mut self.nodes[usize::from(index)];
        node.state = state;
        node.forget_process();
        let in_flight =
            std::mem::take(&mut node.in_flight).into_values().map(|op| (op.request, op.sync_horizon));
        interrupt_operations(&mut node.volumes, in_flight.collect(), &mut node.disk_rng, &mut self.faults);
    }

    fn lose_power(&mut self, now: Time, index: NodeIndex) {
        let mut rng = self.nodes[usize::from(index)].rng.clone();
        let clock = boot_clock(self, now, &mut rng);
        let node = &mut self.nodes[usize::from(index)];
        node.boot = BootId(rng.u64());
        node.rng = rng;
        node.clock = clock;
        node.is_powered_off = true;
        for volume in &mut node.volumes {
            let before = volume.list_all();
            volume.cut_power(&mut node.disk_rng, &mut self.faults);
            let files = before.into_iter().chain(volume.list_all());
            self.files_at_power_cuts.extend(files.map(|(path, _)| (index, path)));
        }
    }
}

/// Returns a random clock for a new boot.
fn boot_clock(state: &State, now: Time, rng: &mut Rng) -> Clock {
    let offset = rng.between(0, state.options.clock_offset_ms_max);
    let drift = rng.between(0, 2 * u64::from(state.options.clock_drift_ppm_max));
    Clock::new(now, offset, drift as i32 - state.options.clock_drift_ppm_max as i32)
}

fn addresses(names: &[impl AsRef<str>]) -> Vec<Address> {
    names.iter().map(|name| Address::new(name.as_ref())).collect()
}
