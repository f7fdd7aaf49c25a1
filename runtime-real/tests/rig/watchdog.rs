//! A time limit for each test, so that no wait in a test needs its own. The tests of the programs use this
//! file too.
//!
//! A blocked thread cannot be cancelled, so a test that exceeds the limit ends the whole test process.
//! Temporary directories stay, with their logs.

use std::cell::OnceCell;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{fs, io, thread};

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, getpid, kill_process};

/// Far more than any test takes on a busy machine.
const LIMIT: Duration = Duration::from_secs(10 * 60);

/// The mount points of all tests in this process.
static MOUNT_POINTS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

thread_local! {
    /// Each test has its own thread, which drops this sender when the test ends.
    static RUNNING: OnceCell<Sender<()>> = const { OnceCell::new() };
}

/// Starts the time limit of the calling test, unless it has started already.
pub(crate) fn start() {
    // A test's thread has the name of the test. Threads that a test spawns have none.
    let Some(test) = thread::current().name().map(str::to_owned) else { return };
    RUNNING.with(|running| {
        running.get_or_init(|| {
            let (sender, receiver) = channel::<()>();
            thread::spawn(move || {
                if receiver.recv_timeout(LIMIT) == Err(RecvTimeoutError::Timeout) {
                    abort_tests(&test);
                }
            });
            sender
        });
    });
}

/// Registers a mount point in a test's temporary directory. A mount in the background is no descendant of
/// this process, and a thread that waits for a hung mount keeps this process from exiting.
pub(crate) fn register_mount_point(at: &Path) {
    MOUNT_POINTS.lock().unwrap_or_else(PoisonError::into_inner).push(at.to_owned());
}

/// Kills the processes that the tests have started, detaches their mounts, and exits as a failed test run
/// does.
fn abort_tests(test: &str) -> ! {
    // The test harness captures `eprintln!`, but not this handle.
    let _ =
        writeln!(io::stderr(), "test {test} ... FAILED: still running after {LIMIT:?}; aborting all tests");
    let mount_points = MOUNT_POINTS.lock().unwrap_or_else(PoisonError::into_inner);
    let processes = processes();
    let mut started = descendants(&processes);
    let serves_mount = |pid: &Pid| {
        arguments(*pid)
            .iter()
            .any(|argument| mount_points.iter().any(|at| at.as_os_str().as_bytes() == &argument[..]))
    };
    let mounts: Vec<Pid> = processes
        .iter()
        .map(|(pid, _)| *pid)
        .filter(|pid| !started.contains(pid) && serves_mount(pid))
        .collect();
    started.extend(mounts);
    for pid in started {
        let command = arguments(pid).join(&b' ');
        let _ = writeln!(
            io::stderr(),
            "killing {}: {:.300}",
            pid.as_raw_pid(),
            String::from_utf8_lossy(&command)
        );
        // The process may have exited already.
        let _ = kill_process(pid, Signal::KILL);
    }
    for at in mount_points.iter() {
        let _ = unmount(at.as_path(), UnmountFlags::DETACH);
    }
    std::process::exit(101)
}

/// Returns the id of each process, and that of its parent.
fn processes() -> Vec<(Pid, Pid)> {
    let parse = |text: &str| text.trim().parse::<i32>().ok().and_then(Pid::from_raw);
    let with_parent = |entry: fs::DirEntry| {
        let pid = parse(entry.file_name().to_str()?)?;
        let status = fs::read(entry.path().join("status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let parent = parse(status.lines().find_map(|line| line.strip_prefix("PPid:"))?)?;
        Some((pid, parent))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect()
}

/// Returns the descendants of this process, parents first.
fn descendants(processes: &[(Pid, Pid)]) -> Vec<Pid> {
    let mut found = vec![getpid()];
    let mut next = 0;
    while let Some(ancestor) = found.get(next).copied() {
        found.extend(processes.iter().filter(|(_, parent)| *parent == ancestor).map(|(pid, _)| *pid));
        next += 1;
    }
    found.split_off(1)
}

fn arguments(pid: Pid) -> Vec<Vec<u8>> {
    let line = fs::read(format!("/proc/{}/cmdline", pid.as_raw_pid())).unwrap_or_default();
    line.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect()
}
