"""Starts, awaits and ends the processes of a suite."""

import ctypes
import os
import select
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

DEADLINE = 300  # seconds; only a failing run waits this long
CLONE_NEWNS, CLONE_NEWIPC, PR_SET_CHILD_SUBREAPER = 0x20000, 0x8000000, 36

Process = subprocess.Popen[bytes]
Environment = dict[str, str] | None  # None inherits the suite's


class Failure(Exception):
    """A check or a command has failed."""


class Unavailable(Failure):
    """An operation has failed, but may succeed later."""


def require(holds: object, what: str) -> None:
    if not holds:
        raise Failure(what)


def until(what: str, condition: Callable[[], object], interval: float = 0.2) -> None:
    """Polls until `condition` is true. `Unavailable` counts as false."""
    deadline = time.monotonic() + DEADLINE
    while True:
        reason = ""
        try:
            if condition():
                return
        except Unavailable as error:
            reason = f": {error}"
        if time.monotonic() > deadline:
            raise Failure(f"timed out waiting until {what}{reason}")
        time.sleep(interval)


def isolate() -> None:
    """Makes mounts and shared memory private, so that they cannot outlast the suite, and adopts orphans."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(CLONE_NEWNS | CLONE_NEWIPC) or libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    run("mount", "--make-rprivate", "/")


def run_in_namespaces(command: list[str], environment: dict[str, str]) -> int:
    """Runs a command as process 1 of new namespaces. When it ends, the kernel ends all that it has started."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    unshare = ["unshare", "--net", "--mount", "--uts", "--ipc", "--pid", "--mount-proc", "--fork", "--kill-child"]
    with subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *unshare, *command], env=environment) as process:
        try:
            return process.wait()
        except KeyboardInterrupt:
            # Ending process 1 makes `unshare` return only after all other processes are gone.
            for child in children(process.pid):
                os.kill(child, signal.SIGKILL)
            process.wait()
            return 130


def launch(command: tuple[str | Path, ...], stdout: int, stderr: int, environment: Environment) -> Process:
    # In a session of its own, the process does not receive Ctrl-C, so the cleanup decides the order of shutdown.
    return subprocess.Popen(
        ["setpriv", "--pdeathsig", "KILL", *command],
        stdin=subprocess.DEVNULL,
        stdout=stdout,
        stderr=stderr,
        cwd="/",
        env=environment,
        start_new_session=True,
    )


def spawn(log: Path, *command: str | Path, environment: Environment = None) -> Process:
    with log.open("ab") as output:
        return launch(command, output.fileno(), output.fileno(), environment)


def wait(process: Process) -> int:
    try:
        return process.wait(DEADLINE)
    except subprocess.TimeoutExpired as error:
        raise Failure(str(error)) from None


def run(*command: str | Path, environment: Environment = None) -> str:
    """Returns a command's output. Unlike `subprocess.run`, it never waits indefinitely for one that hangs in FUSE."""
    with tempfile.TemporaryFile("w+") as stdout, tempfile.TemporaryFile("w+") as stderr:
        code = wait(launch(command, stdout.fileno(), stderr.fileno(), environment))
        stdout.seek(0)
        stderr.seek(0)
        if code:
            output = (stdout.read() + stderr.read()).strip()[-2000:]
            raise Unavailable(f"`{' '.join(map(str, command))}` exited with {code}: {output}")
        return stdout.read()


def detach(path: Path) -> None:
    """Removes the mount at `path`, if any. `--force` also releases the processes that hang in it."""
    with suppress(Unavailable):
        run("umount", "--force", "--lazy", "--no-canonicalize", path)


def kill(process: Process) -> None:
    """Kills a process that must still be running."""
    was_running = process.poll() is None
    process.kill()
    if wait(process) != -signal.SIGKILL or not was_running:
        raise Failure(f"{process.args!r} had already exited with {process.returncode}")


def freeze(process: Process) -> None:
    process.send_signal(signal.SIGSTOP)
    until("a process is frozen", lambda: os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WNOHANG), 0.01)


def stat_fields(pid: int) -> list[bytes]:
    """The fields of /proc/PID/stat that follow the program's name."""
    return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()


def processor_seconds() -> float:
    """The time used by the suite, its children, and the processes that they have reaped."""
    ticks = sum(int(field) for pid in (os.getpid(), *children(os.getpid())) for field in stat_fields(pid)[11:15])
    return ticks / os.sysconf("SC_CLK_TCK")


def children(parent: int) -> list[int]:
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(FileNotFoundError, ProcessLookupError):
            if int(stat_fields(int(pid))[1]) == parent:
                found.append(int(pid))
    return found


def kill_with_children(process: Process) -> None:
    """Kills a process, if it still runs, and its children, which may be in other process groups."""
    process.send_signal(signal.SIGSTOP)  # it must neither fork nor reap while its children are listed
    if process.poll() is not None:
        return
    handles = []
    for pid in children(process.pid):
        with suppress(ProcessLookupError):
            handles.append(os.pidfd_open(pid))
            signal.pidfd_send_signal(handles[-1], signal.SIGKILL)
    process.kill()
    wait(process)
    until("killed processes exit", lambda: len(select.select(handles, [], [], 0)[0]) == len(handles))
    for handle in handles:
        os.close(handle)


def kill_descendants() -> None:
    """Ends all that the suite started. Since `isolate`, the children of a killed child become the suite's own."""

    def none_left() -> bool:
        remaining = children(os.getpid())
        for pid in remaining:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, os.WNOHANG)
        return not remaining

    until("all processes exit", none_left, 0.05)
