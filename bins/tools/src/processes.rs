//! Runs daemons as child processes, for `cairn chaos` and `cairn bench`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cairn_core::id::Address;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};

/// One daemon, started from the current executable.
#[derive(Debug)]
pub(crate) struct Daemon {
    /// `master` or `cs1`, `cs2`, …
    pub(crate) name: String,
    /// An optional command prefix that execs the daemon.
    launcher: Vec<String>,
    arguments: Vec<String>,
    log: PathBuf,
    ports: PathBuf,
    child: Option<Child>,
    /// Keeps the kernel from assigning the daemon's port to another socket while the daemon is not running.
    _reservation: Option<TcpSocket>,
}

impl Daemon {
    /// Configures a master with the directory `dir/name`, on a free port that it keeps across restarts.
    pub(crate) fn master(dir: &Path, name: &str, config: Option<&Path>) -> Result<Daemon> {
        // Two sockets with SO_REUSEADDR can share a port, provided that only one of them listens.
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let arguments = ["master", "--listen", &socket.local_addr()?.to_string()];
        Daemon { _reservation: Some(socket), ..Daemon::new(dir, name, &arguments, config)? }.in_directory(dir)
    }

    /// Configures chunkserver number `index`, with the directory `dir/cs<index>`.
    pub(crate) fn chunkserver(dir: &Path, index: u16, master: &str, config: Option<&Path>) -> Result<Daemon> {
        let arguments = ["chunkserver", "--listen", "127.0.0.1:0", "--master", master];
        Daemon::new(dir, &format!("cs{index}"), &arguments, config)?.in_directory(dir)
    }

    /// Configures an S3 gateway.
    pub(crate) fn gateway(dir: &Path, master: &str) -> Result<Daemon> {
        Daemon::new(dir, "gateway", &["gateway", "--listen", "127.0.0.1:0", "--master", master], None)
    }

    fn new(dir: &Path, name: &str, own: &[&str], config: Option<&Path>) -> Result<Daemon> {
        let ports = dir.join(format!("{name}.ports"));
        let (parent, ports_file) = (std::process::id().to_string(), path(&ports)?);
        let common =
            ["--end-with-parent", &parent, "--http-listen", "127.0.0.1:0", "--ports-file", &ports_file];
        let mut arguments: Vec<String> =
            [&["daemon"], own, &common].concat().into_iter().map(String::from).collect();
        if let Some(config) = config {
            arguments.extend(["--config".into(), path(config)?]);
        }
        let log = dir.join(format!("{name}.log"));
        Ok(Daemon {
            name: name.into(),
            launcher: Vec::new(),
            arguments,
            log,
            ports,
            child: None,
            _reservation: None,
        })
    }

    /// Creates a data directory in `dir`, named after the daemon.
    fn in_directory(self, dir: &Path) -> Result<Daemon> {
        let data = dir.join(&self.name);
        std::fs::create_dir_all(&data)?;
        self.on_volume(&data)
    }

    /// Sets the data directory.
    pub(crate) fn on_volume(self, volume: &Path) -> Result<Daemon> {
        Ok(self.with_argument("--data", &path(volume)?))
    }

    /// Sets the command prefix that execs the daemon.
    pub(crate) fn launched_by(mut self, launcher: Vec<String>) -> Daemon {
        self.launcher = launcher;
        self
    }

    /// Sets or replaces a command-line option.
    pub(crate) fn with_argument(mut self, name: &str, value: &str) -> Daemon {
        match self.arguments.iter().position(|argument| argument == name) {
            Some(at) => self.arguments[at + 1] = value.into(),
            None => self.arguments.extend([name.into(), value.into()]),
        }
        self
    }

    /// Adds a command-line flag.
    pub(crate) fn with_flag(mut self, name: &str) -> Daemon {
        self.add_flag(name);
        self
    }

    /// Adds a command-line flag, which takes effect at the next start.
    pub(crate) fn add_flag(&mut self, name: &str) {
        self.arguments.push(name.into());
    }

    /// Removes a flag that [`Daemon::add_flag`] added, with effect from the next start.
    pub(crate) fn drop_flag(&mut self, name: &str) {
        self.arguments.retain(|argument| argument != name);
    }

    /// Returns the address that the running process has bound.
    pub(crate) fn address(&self) -> Result<SocketAddr> {
        let text = std::fs::read_to_string(&self.ports)?;
        let address = text.lines().find_map(|line| line.strip_prefix("listen=")).unwrap_or_default();
        address.parse().with_context(|| format!("{}: no address in {text:?}", self.ports.display()))
    }

    /// Returns whether the running process listens on this address.
    pub(crate) fn is_at(&self, address: &Address) -> bool {
        self.address().is_ok_and(|own| own.to_string() == *address.0)
    }

    /// Returns the value of `--listen`.
    pub(crate) fn listen(&self) -> &str {
        let at = self.arguments.iter().position(|a| a == "--listen").map_or(0, |i| i + 1);
        &self.arguments[at]
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Returns the process id, if the daemon is running.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Starts the process and waits until it has bound its ports.
    pub(crate) async fn start(&mut self) -> Result<()> {
        if self.ports.exists() {
            std::fs::remove_file(&self.ports)?;
        }
        let log = std::fs::File::options().create(true).append(true).open(&self.log)?;
        let program = std::env::current_exe()?;
        let mut command = match self.launcher.split_first() {
            Some((launcher, arguments)) => {
                let mut command = Command::new(launcher);
                command.args(arguments).arg(program);
                command
            }
            None => Command::new(program),
        };
        let child = command
            .args(&self.arguments)
            .env_remove("CAIRN_MASTER")
            .env("CAIRN_IDENTITY", "none")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting {}", self.name))?;
        self.child = Some(child);
        // A chunkserver that joins a secure cluster first waits for a leader.
        let deadline = Instant::now() + Duration::from_secs(60);
        while !self.ports.exists() {
            if !self.is_running() {
                let (name, log) = (&self.name, self.log.display());
                bail!(
                    "{name} exited during startup; its log is {log}, which ends: {}",
                    self.last_log_line()?
                );
            }
            if Instant::now() > deadline {
                bail!("{} did not start within 60 s; its log is {}", self.name, self.log.display());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Sends SIGKILL and waits for the process to exit. Does nothing if it already has.
    pub(crate) async fn kill(&mut self) -> Result<()> {
        let is_running = self.is_running();
        if let Some(mut child) = self.child.take().filter(|_| is_running) {
            child.kill().await?;
        }
        Ok(())
    }

    /// Returns the last line of the log, which normally says why the daemon exited.
    pub(crate) fn last_log_line(&self) -> Result<String> {
        let log = std::fs::read_to_string(&self.log)?;
        Ok(log.lines().next_back().unwrap_or_default().to_owned())
    }

    /// Sends a signal to the process, if it is running.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        match self.pid().and_then(|pid| Pid::from_raw(pid as i32)) {
            Some(pid) => kill_process(pid, signal).with_context(|| format!("signalling {}", self.name)),
            None => Ok(()),
        }
    }

    /// Stops the process while `look` reads its files, so that they form a crash-consistent image. The
    /// process may be down.
    pub(crate) async fn while_stopped<T>(&self, look: impl FnOnce() -> T) -> Result<T> {
        let Some(pid) = self.pid().and_then(|pid| Pid::from_raw(pid as i32)) else { return Ok(look()) };
        self.signal(Signal::STOP)?;
        // Wait until all threads have stopped; a write in progress completes first.
        let ways =
            WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        while waitid(WaitId::Pid(pid), ways)?.is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let seen = tokio::task::block_in_place(look);
        self.signal(Signal::CONT)?;
        Ok(seen)
    }

    /// Sends SIGTERM and waits. Returns the exit code, or `None` if a signal ended the process.
    pub(crate) async fn shut_down(&mut self) -> Result<Option<i32>> {
        self.signal(Signal::TERM)?;
        let Some(mut child) = self.child.take() else { return Ok(None) };
        let ended = tokio::time::timeout(Duration::from_secs(20), child.wait()).await;
        match ended {
            Ok(status) => Ok(status?.code()),
            Err(_) => {
                bail!("{} did not exit within 20 s of SIGTERM; its log is {}", self.name, self.log.display())
            }
        }
    }
}

/// Returns the peak resident memory of a process in bytes, from `/proc/PID/status`.
pub(crate) fn peak_memory(pid: u32) -> Option<u64> {
    memory(pid, "VmHWM:")
}

/// Returns the current resident memory of a process in bytes.
pub(crate) fn resident_memory(pid: u32) -> Option<u64> {
    memory(pid, "VmRSS:")
}

/// Returns the CPU time that a process has used.
pub(crate) fn processor_time(pid: u32) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name in parentheses may contain any character; user and system time are the 12th and 13th fields
    // after it.
    let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    let hundredths: u64 = fields.filter_map(|field| field.parse::<u64>().ok()).sum();
    Some(Duration::from_millis(hundredths * 10))
}

fn memory(pid: u32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with(field))?;
    line.split_whitespace().nth(1)?.parse::<u64>().ok().map(|kib| kib * 1024)
}

fn path(path: &Path) -> Result<String> {
    path.to_str().map(String::from).with_context(|| format!("{} is not UTF-8", path.display()))
}
