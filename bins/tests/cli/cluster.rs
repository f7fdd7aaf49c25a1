//! Test clusters: `cairn dev` for testing commands, and separate daemons for testing kills and restarts. Each
//! cluster lives in a temporary directory, uses ephemeral ports, and stops when the test ends.

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use super::*;

/// The default for [`Daemons`]: long enough that a stall of a busy machine does not make the master declare chunkservers dead.
const DEAD_AFTER: &str = "dead_after_ms: 10000";
/// For tests in which killed chunkservers must count as dead before a client's short timeout expires.
pub(crate) const DEAD_SOON: &str = "dead_after_ms: 1500";

/// A cluster that commands connect to, and the directory in which they run.
pub(crate) trait Target: Home {
    fn master(&self) -> &str;

    /// Builds a `cairn` command with these arguments that runs as the user root.
    fn cairn_command(&self, arguments: &[&str]) -> Command {
        let mut command = command(CAIRN, self.home());
        command.args(arguments).env("CAIRN_MASTER", self.master()).env("CAIRN_USER", "root");
        // The default timeout of `status` is only five seconds.
        if matches!(arguments, ["status", ..] | ["--json", "status", ..]) && !arguments.contains(&"--timeout")
        {
            command.args(["--timeout", "90"]);
        }
        command
    }

    fn cairn(&self, arguments: &[&str]) -> Done {
        self.cairn_command(arguments).done().without_waiting_note()
    }

    /// Starts `cairn` with pipes for all three standard streams.
    fn spawn(&self, arguments: &[&str]) -> Child {
        let mut command = self.cairn_command(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().expect("cairn runs")
    }

    /// Runs `cairn` with `input` on standard input.
    fn cairn_with(&self, arguments: &[&str], input: &[u8]) -> Done {
        let mut child = self.spawn(arguments);
        let mut stdin = child.stdin.take().expect("piped");
        std::thread::scope(|scope| {
            // A command that fails early closes the pipe.
            scope.spawn(move || drop(stdin.write_all(input)));
            Done::after(child).without_waiting_note()
        })
    }

    /// Builds a `cairn` command that `launcher` executes.
    fn cairn_through(&self, launcher: &[&str], arguments: &[&str]) -> Command {
        let cairn = self.cairn_command(arguments);
        let mut outer = Command::new(launcher[0]);
        // Keep only `PATH` from the host environment, to find the launcher.
        outer.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        outer.args(&launcher[1..]).arg(CAIRN).args(arguments).current_dir(self.home());
        outer.envs(cairn.get_envs().filter_map(|(name, value)| Some((name, value?))));
        outer
    }

    /// Stores a file with these bytes in the cluster.
    #[track_caller]
    fn put(&self, path: &str, bytes: &[u8]) {
        self.cairn_with(&["put", "-", path], bytes).ok();
    }

    /// Asserts that the file in the cluster contains exactly these bytes.
    #[track_caller]
    fn assert_has(&self, path: &str, bytes: &[u8]) {
        assert!(self.cairn(&["cat", path]).bytes() == bytes, "{path} differs");
    }

    /// Returns the chunks that the extents of these files refer to.
    fn chunks_of(&self, paths: &[String]) -> std::collections::BTreeSet<u64>
    where
        Self: Sized,
    {
        use runtime_real::client::{MasterReply, MasterRequest};
        ask(self, "root", async |client| {
            let mut chunks = std::collections::BTreeSet::new();
            for path in paths {
                let locate = MasterRequest::Locate { path: path.clone(), offset: 0, length: 1 << 30 };
                let Ok(MasterReply::Located(plan)) = client.master(locate).await else { panic!("no {path}") };
                chunks.extend(plan.extents.iter().map(|extent| extent.chunk.chunk.0));
            }
            chunks
        })
    }

    /// Runs a command with `--json` and returns its first line.
    #[track_caller]
    fn json(&self, arguments: &[&str]) -> Value {
        self.cairn(&[&["--json"], arguments].concat()).json().remove(0)
    }

    /// Replaces the parts of `text` that differ between runs with placeholders.
    fn scrub(&self, text: &str) -> String {
        text.replace(self.home().to_str().expect("UTF-8"), "[home]").replace(self.master(), "[master]")
    }
}

/// Runs `question` with a client of the library that acts as `user`.
pub(crate) fn ask<T>(cluster: &impl Target, user: &str, question: impl AsyncFnOnce(Cluster) -> T) -> T {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let identity = Identity { user: user.into(), groups: vec![user.into()] };
        question(Cluster::builder().masters([cluster.master()]).identity(identity).connect()).await
    })
}

/// A cluster in one process: `cairn dev`.
#[derive(Debug)]
pub(crate) struct Dev {
    process: KillOnDrop,
    master: String,
    /// The JSON that `cairn dev` printed at startup.
    pub(crate) greeting: Value,
    home: TempDir,
}

impl Dev {
    pub(crate) fn start() -> Dev {
        Dev::start_with(tempdir().expect("temporary directory"), &[])
    }

    /// Starts a cluster on the existing contents of `home`, with additional options.
    pub(crate) fn start_with(home: TempDir, options: &[&str]) -> Dev {
        let mut command = command(CAIRN, home.path());
        command.args(["dev", "--json", "--listen", "127.0.0.1:0"]).args(options);
        let log = File::options().create(true).append(true).open(home.path().join("dev.log"));
        command.stdout(Stdio::piped()).stderr(log.expect("log"));
        let mut process = KillOnDrop(command.spawn().expect("cairn dev runs"));
        let line = lines(process.0.stdout.take()).next().unwrap_or_default();
        let log = || fs::read_to_string(home.path().join("dev.log")).unwrap_or_default();
        let greeting: Value = serde_json::from_str(&line).unwrap_or_else(|_| panic!("{line:?}; {}", log()));
        let master = greeting["master"].as_str().expect("an address").to_owned();
        Dev { home, master, greeting, process }
    }

    /// Stops the cluster with a signal. Returns its exit code and its directory.
    pub(crate) fn end(mut self, signal: Signal) -> (i32, TempDir) {
        (self.process.end(signal), self.home)
    }
}

impl Home for Dev {
    fn home(&self) -> &Path {
        self.home.path()
    }
}

impl Target for Dev {
    fn master(&self) -> &str {
        &self.master
    }
}

/// One daemon of a [`Daemons`].
#[derive(Debug)]
pub(crate) struct Daemon {
    name: String,
    program: &'static str,
    arguments: Vec<String>,
    /// The port for all starts. Without one, each start gets a free port.
    port: Option<ReservedPort>,
    /// The address that the daemon last listened on.
    address: String,
    home: PathBuf,
    process: Option<KillOnDrop>,
}

impl Daemon {
    fn new(home: &Path, name: &str, program: &'static str, arguments: &[&str]) -> Daemon {
        let (name, address) = (name.to_owned(), String::new());
        let arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        Daemon { name, program, arguments, port: None, address, home: home.to_owned(), process: None }
    }

    /// Starts the daemon and returns the address it listens on.
    pub(crate) fn start(&mut self) -> String {
        let ports = self.home.join(format!("{}.ports", self.name));
        if ports.exists() {
            fs::remove_file(&ports).expect("own file");
        }
        let log_path = self.home.join(format!("{}.log", self.name));
        let log = File::options().create(true).append(true).open(&log_path).expect("log");
        let mut command = command(self.program, &self.home);
        command.args(&self.arguments).args(["--http-listen", "127.0.0.1:0"]);
        command.args(["--end-with-parent", &std::process::id().to_string()]);
        let listen = self.port.as_ref().map_or_else(|| "127.0.0.1:0".to_owned(), ReservedPort::address);
        command.args(["--listen", &listen]).arg("--ports-file").arg(&ports);
        command.stdout(log.try_clone().expect("log")).stderr(log);
        let process = self.process.insert(KillOnDrop(command.spawn().expect("the daemon runs")));
        let text = eventually(&format!("{} binds its ports", self.name), || {
            let ended = process.0.try_wait().expect("own child");
            assert!(ended.is_none(), "{}", fs::read_to_string(&log_path).unwrap_or_default());
            fs::read_to_string(&ports).ok()
        });
        self.address =
            text.lines().find_map(|line| line.strip_prefix("listen=")).expect("an address").to_owned();
        self.address.clone()
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Starts the daemon on another port, and returns its new address.
    pub(crate) fn start_elsewhere(&mut self) -> String {
        self.port = Some(ReservedPort::new());
        self.start()
    }

    /// Adds command-line arguments for all later starts.
    pub(crate) fn add_arguments(&mut self, more: &[&str]) {
        self.arguments.extend(more.iter().map(|argument| (*argument).to_owned()));
    }

    /// Removes a command-line argument for all later starts.
    pub(crate) fn drop_argument(&mut self, argument: &str) {
        self.arguments.retain(|given| given != argument);
    }

    /// Returns the daemon's log, across all its starts.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.home.join(format!("{}.log", self.name))).expect("its log")
    }

    /// Kills the daemon with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    /// Kills the daemon with SIGKILL and starts it again.
    pub(crate) fn restart(&mut self) {
        self.kill();
        self.start();
    }

    /// Restarts the daemon with additional arguments, which also apply to later starts.
    pub(crate) fn restart_with(&mut self, more: &[&str]) {
        self.add_arguments(more);
        self.restart();
    }

    /// Sends a signal without waiting for the daemon to exit.
    pub(crate) fn signal(&self, signal: Signal) {
        let child = &self.process.as_ref().expect("the daemon is running").0;
        send_signal(child, signal);
        if signal == Signal::STOP {
            // The other threads keep serving until one of them is scheduled to take the signal.
            waitid(WaitId::Pid(Pid::from_child(child)), WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT)
                .expect("own child");
        }
    }

    /// Stops the daemon with SIGTERM and returns its exit code.
    pub(crate) fn terminate(&mut self) -> i32 {
        self.process.take().expect("the daemon is running").end(Signal::TERM)
    }
}

/// A cluster of separate processes.
#[derive(Debug)]
pub(crate) struct Daemons {
    pub(crate) master_daemon: Daemon,
    pub(crate) servers: Vec<Daemon>,
    master: String,
    home: TempDir,
}

impl Daemons {
    /// Starts a master and `servers` chunkservers, and waits until the master can place chunks on all of
    /// them.
    pub(crate) fn start(servers: usize) -> Daemons {
        Daemons::start_with(servers, DEAD_AFTER)
    }

    /// Like `start`, with an additional tuning setting for the master.
    pub(crate) fn start_with(servers: usize, setting: &str) -> Daemons {
        Daemons::start_in(tempdir().expect("temporary directory"), servers, setting)
    }

    /// Like `start_with`, on the data directories that `home` may already have.
    pub(crate) fn start_in(home: TempDir, servers: usize, setting: &str) -> Daemons {
        // Short intervals: steps that take seconds in production take a fraction of a second here.
        let chunk_size = if setting.contains("chunk_bytes") { "" } else { ", chunk_bytes: 1048576" };
        let master = format!(
            "tuning: {{ heartbeat_ms: 200, {setting}, block_report_ms: 1000, lease_ms: 1500, startup_grace_ms: 1500, \
             repair_delay_ms: 300, min_free_bytes: 1048576{chunk_size} }}\n"
        );
        let server = "media: hdd\ntuning: { reserve_bytes: 1048576, reconnect_ms: 100 }\n";
        home.local("master.yaml", master.as_bytes());
        home.local("server.yaml", server.as_bytes());
        let mut master_daemon = daemon(&home, "master", MASTER, "master.yaml", &[]);
        // Keep this port across restarts, because the chunkservers and clients are configured with it.
        master_daemon.port = Some(ReservedPort::new());
        let master = master_daemon.start();
        let servers = (1..=servers)
            .map(|index| {
                let name = format!("cs{index}");
                let mut server = daemon(&home, &name, CHUNKSERVER, "server.yaml", &["--master", &master]);
                server.start();
                server
            })
            .collect();
        let cluster = Daemons { master_daemon, servers, master, home };
        cluster.wait_settled();
        cluster
    }

    /// Starts two more masters without adding them to the Raft group. Configures clients and chunkservers
    /// with all three addresses.
    pub(crate) fn more_masters(&mut self) -> [Daemon; 2] {
        let masters = ["m2", "m3"].map(|name| {
            let mut master = daemon(&self.home, name, MASTER, "master.yaml", &["--join"]);
            master.port = Some(ReservedPort::new());
            master.start();
            master
        });
        for master in &masters {
            self.master.push(',');
            self.master.push_str(&master.address);
        }
        for server in &mut self.servers {
            let at = server
                .arguments
                .iter()
                .position(|given| given == "--master")
                .expect("the arguments include --master");
            server.arguments[at + 1].clone_from(&self.master);
            server.restart();
        }
        masters
    }

    /// Starts two more masters and adds them to the Raft group.
    pub(crate) fn add_masters(&mut self) -> [Daemon; 2] {
        let masters = self.more_masters();
        for master in &masters {
            self.cairn(&["admin", "masters", "add", master.address()]).ok();
        }
        masters
    }

    pub(crate) fn kill_servers(&mut self) {
        self.servers.iter_mut().for_each(Daemon::kill);
    }

    /// Starts all chunkservers, and waits until the cluster has settled.
    #[track_caller]
    pub(crate) fn start_servers(&mut self) {
        self.servers.iter_mut().for_each(|server| drop(server.start()));
        self.wait_settled();
    }

    /// Starts an S3 gateway.
    pub(crate) fn gateway(&self, name: &str) -> Daemon {
        self.gateway_with(name, &[])
    }

    pub(crate) fn gateway_with(&self, name: &str, flags: &[&str]) -> Daemon {
        let arguments = [&["--master", &self.master], flags].concat();
        let mut gateway = Daemon::new(self.home(), name, GATEWAY, &arguments);
        gateway.start();
        gateway
    }

    pub(crate) fn status(&self) -> Option<Value> {
        let done = self.cairn(&["status", "--json", "--timeout", "30"]);
        (done.code == 0).then(|| serde_json::from_slice(&done.out).expect("JSON"))
    }

    /// Waits until the cluster status satisfies the predicate.
    #[track_caller]
    pub(crate) fn wait_for(&self, what: &str, predicate: impl Fn(&Value) -> bool) {
        until(what, || self.status().is_some_and(|status| predicate(&status)));
    }

    /// Waits until there are exactly `count` masters, all of them live, caught-up voters, and returns them.
    #[track_caller]
    pub(crate) fn await_voters(&self, count: usize) -> Vec<Value> {
        eventually("all masters have caught up", || {
            let masters = self.status()?["masters"].as_array()?.clone();
            let is_caught_up =
                |master: &Value| master["votes"] == true && master["live"] == true && master["behind"] == 0;
            (masters.len() == count && masters.iter().all(is_caught_up)).then_some(masters)
        })
    }

    /// Waits until every server is connected and every chunk at its replication factor.
    #[track_caller]
    pub(crate) fn wait_settled(&self) {
        self.wait_for("every server connected, every chunk replicated", |status| {
            // A server still counts as live for a while after it or the master has restarted.
            let is_connected = |daemon: &Daemon| {
                let mut listed = status["servers"].as_array().into_iter().flatten();
                listed.any(|server| server["address"] == daemon.address() && server["connected"] == true)
            };
            status["starting"] == false
                && is_replicated(status)
                && servers(status, true) == self.servers.len()
                && self.servers.iter().all(is_connected)
        });
    }

    /// Returns the index of the chunkserver with the most replicas, and its replica count.
    pub(crate) fn busiest(&self, status: &Value) -> Option<(usize, u64)> {
        let servers = status["servers"].as_array()?;
        let told = |daemon: &Daemon| servers.iter().find(|server| server["address"] == *daemon.address);
        let replicas = |daemon: &Daemon| told(daemon).and_then(|server| server["replicas"].as_u64());
        let counts = self.servers.iter().map(|daemon| replicas(daemon).unwrap_or(0));
        counts.enumerate().max_by_key(|(_, count)| *count)
    }

    /// Returns the data directory of a daemon.
    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }
}

impl Home for Daemons {
    fn home(&self) -> &Path {
        self.home.path()
    }
}

impl Target for Daemons {
    fn master(&self) -> &str {
        &self.master
    }
}

fn daemon(home: &TempDir, name: &str, program: &'static str, config: &str, more: &[&str]) -> Daemon {
    let (data, config) = (home.directory(name), home.path().join(config));
    let [data, config] = [&data, &config].map(|path| path.to_str().expect("UTF-8"));
    Daemon::new(home.path(), name, program, &[&["--data", data, "--config", config], more].concat())
}

/// Counts the chunkservers in `status` whose liveness equals `live`.
pub(crate) fn servers(status: &Value, live: bool) -> usize {
    status["servers"].as_array().into_iter().flatten().filter(|server| server["live"] == live).count()
}

pub(crate) fn is_replicated(status: &Value) -> bool {
    status["under_replicated"] == 0 && status["missing"] == 0
}
