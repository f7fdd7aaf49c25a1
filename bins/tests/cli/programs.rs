//! Helpers that run the programs, wait for them, and check their results.

use std::process::{ExitStatus, Output};

use cairn_tools::poll_blocking;
use rustix::process::{Pid, kill_process};

use super::*;

pub(crate) const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");
pub(crate) const MASTER: &str = env!("CARGO_BIN_EXE_cairn-master");
pub(crate) const CHUNKSERVER: &str = env!("CARGO_BIN_EXE_cairn-chunkserver");
pub(crate) const GATEWAY: &str = env!("CARGO_BIN_EXE_cairn-gateway");

pub(crate) const WAITING_NOTE: &str = "cairn: waiting for the master at ";

/// The maximum time that a test waits for a condition.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Under `nohup`, or as a background job, this process ignores SIGHUP or SIGINT, and its children would
/// inherit that. A signal that has a handler is reset to its default action in a child instead.
fn handle_ignored_signals() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        let status = fs::read_to_string("/proc/self/status").expect("the process has a status");
        let mask =
            status.lines().find_map(|line| line.strip_prefix("SigIgn:")).expect("it lists ignored signals");
        let ignored = u64::from_str_radix(mask.trim(), 16).expect("the mask is hexadecimal");
        for signal in [Signal::HUP, Signal::INT, Signal::QUIT].map(Signal::as_raw) {
            if ignored & (1 << (signal - 1)) != 0 {
                signal_hook::flag::register(
                    signal,
                    std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false)),
                )
                .expect("a handler can be installed");
            }
        }
    });
}

/// Builds a command that is isolated from the host's environment and configuration.
pub(crate) fn command(program: &str, home: &Path) -> Command {
    watchdog::start();
    handle_ignored_signals();
    let mut command = Command::new(program);
    command.env_clear().env("HOME", home).env("XDG_DATA_HOME", home.join("data")).current_dir(home);
    command.stdin(Stdio::null());
    command
}

pub(crate) trait Run {
    /// Runs the command to completion.
    fn run_to_end(&mut self) -> Finished;
}

impl Run for Command {
    fn run_to_end(&mut self) -> Finished {
        watchdog::start();
        Finished::of(self.output().expect("the program runs"))
    }
}

/// Returns the exit code as shells report it: 128 plus the signal number if a signal killed the process.
pub(crate) fn code(status: ExitStatus) -> i32 {
    status.code().or(status.signal().map(|signal| 128 + signal)).expect("the process has exited")
}

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) code: i32,
    pub(crate) out: Vec<u8>,
    pub(crate) err: String,
}

impl Finished {
    pub(crate) fn of(output: Output) -> Finished {
        Finished {
            code: code(output.status),
            out: output.stdout,
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Waits for a running process to exit.
    pub(crate) fn after(child: Child) -> Finished {
        Finished::of(child.wait_with_output().expect("the process exits"))
    }

    /// Removes the note that a command prints whenever the master has been silent for two seconds, as it can
    /// be on a busy machine.
    pub(crate) fn without_waiting_note(mut self) -> Finished {
        self.err = self.err.split_inclusive('\n').filter(|line| !line.starts_with(WAITING_NOTE)).collect();
        self
    }

    /// Asserts success and returns standard output.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        String::from_utf8(self.bytes()).expect("text")
    }

    /// Asserts success and returns standard output as bytes.
    #[track_caller]
    pub(crate) fn bytes(self) -> Vec<u8> {
        assert_eq!(self.code, 0, "{}", self.err);
        self.out
    }

    /// Asserts success and parses each line of standard output as JSON.
    #[track_caller]
    pub(crate) fn json(self) -> Vec<Value> {
        self.ok().lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    /// Returns standard output, regardless of the exit code.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.out).into_owned()
    }

    /// Asserts the exit code and returns standard error.
    #[track_caller]
    pub(crate) fn error_with_code(self, code: i32) -> String {
        assert_eq!(self.code, code, "stdout: {}\nstderr: {}", self.text(), self.err);
        self.err.trim_end().to_owned()
    }

    /// Asserts the exit code, and that standard error contains `fragment`.
    #[track_caller]
    pub(crate) fn assert_error(self, code: i32, fragment: &str) {
        assert_contains(&self.error_with_code(code), fragment);
    }

    /// Asserts the exit code, and that standard error equals `error`.
    #[track_caller]
    pub(crate) fn assert_error_is(self, code: i32, error: &str) {
        assert_eq!(self.error_with_code(code), error);
    }

    /// Asserts the exit code, and that standard error contains all `fragments`.
    #[track_caller]
    pub(crate) fn assert_error_has_all(self, code: i32, fragments: &[&str]) {
        assert_contains_all(&self.error_with_code(code), fragments);
    }
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, fragment: &str) {
    assert!(text.contains(fragment), "no {fragment:?} in {text}");
}

#[track_caller]
pub(crate) fn assert_contains_all(text: &str, fragments: &[&str]) {
    for fragment in fragments {
        assert_contains(text, fragment);
    }
}

/// Iterates over the lines from a child's pipe.
pub(crate) fn lines(pipe: Option<impl Read>) -> impl Iterator<Item = String> {
    BufReader::new(pipe.expect("piped")).lines().map(Result::unwrap)
}

/// Waits until `condition` holds.
#[track_caller]
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    eventually(what, || condition().then_some(()));
}

/// Polls `condition` until it returns a value.
#[track_caller]
pub(crate) fn eventually<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    let Some(value) = poll_blocking(TIMEOUT, condition) else {
        panic!("timed out waiting until {what} ({TIMEOUT:?})")
    };
    value
}

pub(crate) trait StopWithSignal {
    /// Sends a signal, waits for the process to exit, and returns its exit code.
    fn end(&mut self, signal: Signal) -> i32;
}

impl StopWithSignal for KillOnDrop {
    fn end(&mut self, signal: Signal) -> i32 {
        send_signal(&self.0, signal);
        code(eventually("the process exits", || self.0.try_wait().expect("own child")))
    }
}

pub(crate) fn send_signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("a running process");
}

/// Fetches a page over HTTP, asserts status 200, and returns the body.
#[track_caller]
pub(crate) fn http_get(address: &str, path: &str) -> String {
    try_http_get(address, path).unwrap()
}

/// Like [`http_get`], but returns the whole response as the error if the status is not 200.
pub(crate) fn try_http_get(address: &str, path: &str) -> Result<String, String> {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    if head.starts_with("HTTP/1.1 200 ") { Ok(body.to_owned()) } else { Err(response) }
}

/// Runs a daemon that is expected to exit without being stopped, on free ports.
pub(crate) fn run_daemon_to_exit(program: &str, home: &impl Home, arguments: &[&str]) -> Finished {
    let mut daemon = command(program, home.home());
    daemon.args(["--end-with-parent", &std::process::id().to_string()]).args(arguments);
    if !arguments.contains(&"--http-listen") {
        daemon.args(["--http-listen", "127.0.0.1:0"]);
    }
    if !arguments.contains(&"--listen") && !arguments.contains(&"--config") {
        daemon.args(["--listen", "127.0.0.1:0"]);
    }
    let out = tempfile::NamedTempFile::new_in(home.home()).unwrap();
    daemon.stdout(out.reopen().unwrap()).stderr(out.reopen().unwrap());
    let mut process = KillOnDrop(daemon.spawn().unwrap());
    let status = eventually("the daemon exits", || process.0.try_wait().unwrap());
    let err = fs::read_to_string(out.path()).unwrap();
    Finished { code: status.code().unwrap_or(-1), out: Vec::new(), err }
}

pub(crate) fn cairn_without_cluster(arguments: &[&str], variables: &[(&str, &str)]) -> Finished {
    let home = tempdir().unwrap();
    let mut result = command(CAIRN, home.path()).args(arguments).envs(variables.iter().copied()).run_to_end();
    result.err = result.err.replace(home.path().to_str().unwrap(), "[home]");
    result
}
