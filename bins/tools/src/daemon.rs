//! Runs daemons as child processes, for `cairn chaos`, `cairn bench` and the end-to-end tests.

use std::fmt;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::net::TcpSocket;

use crate::poll::poll;

const ANY_PORT: &str = "127.0.0.1:0";
/// A chunkserver that joins a secure cluster first waits for a leader.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// A child process that is killed on drop.
#[derive(Debug)]
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A port that the kernel assigns to no other socket. It refuses connections, unless a daemon listens on it.
#[derive(Debug)]
pub struct ReservedPort {
    address: SocketAddr,
    _socket: TcpSocket,
}

impl ReservedPort {
    /// Reserves a free port on loopback.
    pub fn new() -> std::io::Result<ReservedPort> {
        // Two sockets with SO_REUSEADDR can share a port, provided that only one of them listens.
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        Ok(ReservedPort { address: socket.local_addr()?, _socket: socket })
    }

    /// Returns `127.0.0.1:PORT`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }
}

/// A master, chunkserver or gateway that can be started and killed repeatedly. Changes to its arguments take
/// effect at the next start.
pub struct Daemon {
    name: String,
    new_command: Box<dyn Fn() -> Command + Send + Sync>,
    /// Precedes `arguments`.
    subcommand: Vec<String>,
    arguments: Vec<String>,
    log_file: PathBuf,
    ports_file: PathBuf,
    reserved_port: Option<ReservedPort>,
    /// The contents of `ports_file` after the last start.
    ports: String,
    process: Option<KillOnDrop>,
    exit_status: Option<ExitStatus>,
}

impl fmt::Debug for Daemon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Daemon").field("name", &self.name).field("pid", &self.pid()).finish_non_exhaustive()
    }
}

impl Daemon {
    /// Configures a daemon that gets a free port at each start, and logs to `dir/NAME.log`.
    pub fn new(
        dir: &Path,
        name: &str,
        new_command: impl Fn() -> Command + Send + Sync + 'static,
        arguments: &[&str],
    ) -> Daemon {
        let mut daemon = Daemon {
            name: name.to_owned(),
            new_command: Box::new(new_command),
            subcommand: Vec::new(),
            arguments: Vec::new(),
            log_file: dir.join(format!("{name}.log")),
            ports_file: dir.join(format!("{name}.ports")),
            reserved_port: None,
            ports: String::new(),
            process: None,
            exit_status: None,
        };
        daemon.add_arguments(&["--listen", ANY_PORT, "--http-listen", ANY_PORT]);
        daemon.add_arguments(&["--end-with-parent", &std::process::id().to_string()]);
        daemon.add_arguments(arguments);
        daemon
    }

    /// Returns the name, such as `master` or `cs1`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Chooses a new port that the daemon keeps across restarts.
    pub fn reserve_port(&mut self) -> std::io::Result<()> {
        let port = ReservedPort::new()?;
        self.set_option("--listen", &port.address());
        self.reserved_port = Some(port);
        Ok(())
    }

    /// Adds an option, or replaces its value.
    pub fn set_option(&mut self, name: &str, value: &str) {
        match self.arguments.iter().position(|argument| argument == name) {
            Some(index) => self.arguments[index + 1] = value.into(),
            None => self.add_arguments(&[name, value]),
        }
    }

    /// Appends to the command line.
    pub fn add_arguments(&mut self, arguments: &[&str]) {
        self.arguments.extend(arguments.iter().map(|argument| (*argument).to_owned()));
    }

    /// Removes a flag that has no value.
    pub fn remove_flag(&mut self, flag: &str) {
        self.arguments.retain(|argument| argument != flag);
    }

    /// Returns the address that the daemon bound at its last start.
    pub fn address(&self) -> &str {
        self.bound_address("listen=")
    }

    /// Like [`Daemon::address`], for `/health` and `/metrics`.
    pub fn http_address(&self) -> &str {
        self.bound_address("http=")
    }

    fn bound_address(&self, prefix: &str) -> &str {
        self.ports.lines().find_map(|line| line.strip_prefix(prefix)).unwrap_or_default()
    }

    /// Starts the process. The caller then polls [`Daemon::has_bound_ports`].
    pub fn spawn(&mut self) -> Result<()> {
        if self.ports_file.exists() {
            std::fs::remove_file(&self.ports_file)?;
        }
        let log = File::options().create(true).append(true).open(&self.log_file)?;
        let mut command = (self.new_command)();
        command.args(&self.subcommand).args(&self.arguments).arg("--ports-file").arg(&self.ports_file);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.process = Some(KillOnDrop(command.spawn().with_context(|| format!("starting {}", self.name))?));
        self.exit_status = None;
        Ok(())
    }

    /// Returns whether the process has written its ports file. Fails if it has exited without doing so.
    pub fn has_bound_ports(&mut self) -> Result<bool> {
        if let Ok(ports) = std::fs::read_to_string(&self.ports_file) {
            self.ports = ports;
            return Ok(true);
        }
        if !self.is_running() {
            let name = &self.name;
            let log = self.log_file.display();
            bail!("{name} exited during startup; its log is {log}, which ends: {}", self.last_log_line());
        }
        Ok(false)
    }

    /// Returns how the process ended, unless it is running or [`Daemon::kill`] ended it.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        if let Some(process) = &mut self.process
            && let Ok(Some(status)) = process.0.try_wait()
        {
            // The kernel may now reuse the process id, so it must never be signalled again.
            self.process = None;
            self.exit_status = Some(status);
        }
        self.exit_status
    }

    /// Returns whether the process was started and has not exited.
    pub fn is_running(&mut self) -> bool {
        self.exit_status().is_none() && self.process.is_some()
    }

    /// Returns the process id, until the process is known to have exited.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.0.id())
    }

    /// Sends a signal to the process, if there is one.
    pub fn send_signal(&self, signal: Signal) -> Result<()> {
        let Some(process) = &self.process else { return Ok(()) };
        kill_process(Pid::from_child(&process.0), signal).with_context(|| format!("signalling {}", self.name))
    }

    /// Returns whether no thread of the process runs. After SIGSTOP, a write in progress completes first.
    pub fn is_suspended(&self) -> Result<bool> {
        let Some(process) = &self.process else { return Ok(true) };
        let options =
            WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        Ok(waitid(WaitId::Pid(Pid::from_child(&process.0)), options)?.is_some())
    }

    /// Sends SIGKILL and waits for the process to exit, if there is one.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Returns the log of all starts.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log_file).unwrap_or_default()).into_owned()
    }

    /// The last line normally says why the daemon exited.
    pub(crate) fn last_log_line(&self) -> String {
        self.log().lines().next_back().unwrap_or_default().to_owned()
    }
}

/// Daemons that run as `cairn daemon ROLE`, from the current executable.
impl Daemon {
    /// Configures a master with the directory `dir/name`, on a reserved port.
    pub(crate) fn master(dir: &Path, name: &str, config: Option<&Path>) -> Result<Daemon> {
        let mut daemon = Daemon::from_current_exe(dir, name, "master", config)?.in_directory(dir)?;
        daemon.reserve_port()?;
        Ok(daemon)
    }

    /// Configures a chunkserver with the directory `dir/cs<index>`.
    pub(crate) fn chunkserver(dir: &Path, index: u16, master: &str, config: Option<&Path>) -> Result<Daemon> {
        let daemon = Daemon::from_current_exe(dir, &format!("cs{index}"), "chunkserver", config)?;
        daemon.with_option("--master", master).in_directory(dir)
    }

    pub(crate) fn gateway(dir: &Path, master: &str) -> Result<Daemon> {
        Ok(Daemon::from_current_exe(dir, "gateway", "gateway", None)?.with_option("--master", master))
    }

    fn from_current_exe(dir: &Path, name: &str, role: &str, config: Option<&Path>) -> Result<Daemon> {
        let program = std::env::current_exe()?;
        let mut daemon = Daemon::new(dir, name, move || without_own_cluster(Command::new(&program)), &[]);
        daemon.subcommand = vec!["daemon".into(), role.into()];
        if let Some(config) = config {
            daemon.set_option("--config", utf8(config)?);
        }
        Ok(daemon)
    }

    fn in_directory(self, dir: &Path) -> Result<Daemon> {
        let data = dir.join(&self.name);
        std::fs::create_dir_all(&data)?;
        self.on_volume(&data)
    }

    pub(crate) fn on_volume(self, volume: &Path) -> Result<Daemon> {
        Ok(self.with_option("--data", utf8(volume)?))
    }

    /// `launcher` is a program with its arguments, which must exec the daemon.
    pub(crate) fn launched_by(mut self, launcher: Vec<String>) -> Result<Daemon> {
        let program = std::env::current_exe()?;
        self.new_command = Box::new(move || {
            let mut command = Command::new(&launcher[0]);
            command.args(&launcher[1..]).arg(&program);
            without_own_cluster(command)
        });
        Ok(self)
    }

    pub(crate) fn with_option(mut self, name: &str, value: &str) -> Daemon {
        self.set_option(name, value);
        self
    }

    pub(crate) fn with_flag(mut self, flag: &str) -> Daemon {
        self.add_arguments(&[flag]);
        self
    }

    /// Returns the address of a master, which is known before it starts.
    pub(crate) fn reserved_address(&self) -> String {
        self.reserved_port.as_ref().map(ReservedPort::address).unwrap_or_default()
    }

    /// Starts the process and waits until it has bound its ports.
    pub(crate) async fn launch(&mut self) -> Result<()> {
        self.spawn()?;
        let bound = poll(START_TIMEOUT, async || Ok(self.has_bound_ports()?.then_some(()))).await?;
        bound.with_context(|| {
            format!("{} did not start within 60 s; its log is {}", self.name, self.log_file.display())
        })
    }

    /// Stops the process while `read_files` runs, so that they form a crash-consistent image.
    pub(crate) async fn while_stopped<T>(&self, read_files: impl FnOnce() -> T) -> Result<T> {
        self.send_signal(Signal::STOP)?;
        while !self.is_suspended()? {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let result = tokio::task::block_in_place(read_files);
        self.send_signal(Signal::CONT)?;
        Ok(result)
    }

    /// Sends SIGTERM and waits. Returns the exit code, or `None` if a signal ended the process.
    pub(crate) async fn shut_down(&mut self) -> Result<Option<i32>> {
        self.send_signal(Signal::TERM)?;
        let exited = poll(SHUTDOWN_TIMEOUT, async || Ok((!self.is_running()).then_some(()))).await?;
        if exited.is_none() {
            self.kill();
            bail!(
                "{} did not exit within 20 s of SIGTERM; its log is {}",
                self.name,
                self.log_file.display()
            );
        }
        Ok(self.exit_status.and_then(|status| status.code()))
    }
}

/// Keeps a daemon away from the cluster that this account normally uses.
fn without_own_cluster(mut command: Command) -> Command {
    command.env_remove("CAIRN_MASTER").env("CAIRN_IDENTITY", "none");
    command
}

fn utf8(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}
