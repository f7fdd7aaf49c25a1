"""Step 3: mounts survive restarts of the node plugin, and kills of any one process."""

import errno
import fcntl
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from ..harness.process import require
from .node import home, run, spawn, until
from .release import (
    await_pods,
    claim,
    directory_of,
    pods,
    processes,
    remove,
    sidecars,
    start_pod,
    stopping,
)
from .test_volumes import await_cleanup

ROLLOUTS = 20
LONGEST_PAUSE = 10


@contextmanager
def repeating(step: Callable[[], None]) -> Iterator[None]:
    """Repeats a step in the background. Its exception is raised at the end."""
    stop = threading.Event()

    def loop() -> None:
        while not stop.wait(0.1):
            step()

    with ThreadPoolExecutor() as pool:
        task = pool.submit(loop)
        try:
            yield
        finally:
            stop.set()
        task.result()


def is_locked(file: Path) -> bool:
    with file.open("rb") as opened:
        try:
            fcntl.flock(opened, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


@contextmanager
def mounted_elsewhere(directory: str) -> Iterator[Path]:
    """Mounts a directory of the cluster without the driver, as another node's pod would see it."""
    place = home() / "elsewhere"
    place.mkdir(exist_ok=True)
    with stopping(spawn("cairn", "mount", "--foreground", f"--path={directory}", place)):
        until("the directory is mounted", place.is_mount)
        yield place


def rollouts_cause_no_error() -> None:
    with sidecars():
        claim("busy")
    data = start_pod("busy", "busy")
    records: list[str] = []
    pauses: list[float] = []
    artifacts = home() / "fsx"
    artifacts.mkdir(exist_ok=True)
    # Without -N it runs until it is stopped, on one open file.
    fsx = spawn("fsx", "-S", "7", "-P", artifacts, data / "fsx")
    with mounted_elsewhere(directory_of("busy")) as elsewhere, (data / "log").open("ab", 0) as log, (data / "lock").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)

        def append() -> None:
            began, record = time.monotonic(), f"record {len(records)}\n"
            log.write(record.encode())
            os.fsync(log.fileno())
            records.append(record)
            pauses.append(time.monotonic() - began)

        def contend() -> None:
            require(is_locked(elsewhere / "lock"), "another mount got the lock")

        with stopping(fsx), repeating(append), repeating(contend):
            for number in range(ROLLOUTS):
                (old,) = pods("node")
                run("kubectl", "rollout", "restart", "daemonset/cairn-node")
                run("kubectl", "wait", "--for=delete", "--timeout=5m", f"pod/{old['metadata']['name']}")
                await_pods("node", 1)
                require(is_locked(data / "lock"), f"the lock is gone after rollout {number + 1}")
                require(fsx.poll() is None, f"fsx ended in rollout {number + 1}: {(home() / 'log/fsx').read_text()[-2000:]}")
        fcntl.flock(lock, fcntl.LOCK_UN)
        until("the lock is free", lambda: not is_locked(elsewhere / "lock"), 20)
        require((elsewhere / "log").read_text() == "".join(records), "the log differs from what was appended")
    print(f"    {len(records)} appends in {ROLLOUTS} rollouts; the longest took {max(pauses):.1f} s", flush=True)
    require(max(pauses) <= LONGEST_PAUSE, "a pause was too long")
    remove("pod/busy")
    with sidecars():
        await_cleanup("busy")


def running(component: str) -> tuple[list[int], list[int]]:
    """Returns the main process of the component's pod, and its other processes."""
    (pod,) = pods(component)
    found = processes(pod["metadata"]["name"])
    main = [id for id, line in found.items() if line[1:2] in (["node"], ["keep"])]
    return main, [id for id in found if id not in main]


def kill(victims: list[int]) -> None:
    require(victims, "there is no such process")
    for victim in victims:
        with suppress(ProcessLookupError):
            os.kill(victim, signal.SIGKILL)


def holds_mount(process: int) -> bool:
    with suppress(OSError):
        return any(os.readlink(link).endswith("/fuse") for link in Path(f"/proc/{process}/fd").iterdir())
    return False


def kills_never_disconnect() -> None:
    with sidecars():
        claim("killed")
    data = start_pod("killed", "killed")
    closed: list[str] = []
    errors: list[int | None] = []

    def store() -> None:
        name = f"file-{len(closed) + len(errors)}"
        try:
            (data / name).write_text(name * 1000)
            closed.append(name)
        except OSError as error:
            errors.append(error.errno)

    def both_hold_the_mount() -> bool:
        return all(any(map(holds_mount, running(component)[0])) for component in ("node", "keeper"))

    def plugin_with_its_children() -> list[int]:
        # A runtime with cgroups kills all processes of a container whose main process has died.
        main, others = running("node")
        return main + others

    # The plugin dies again last, so that the restarted keeper must do its job.
    victims: list[Callable[[], list[int]]] = [lambda: running("node")[1], plugin_with_its_children, lambda: running("keeper")[0]]
    with repeating(store):
        for choose in [*victims, plugin_with_its_children]:
            until("the plugin and the keeper hold the mount", both_hold_the_mount)
            chosen = choose()
            kill(chosen)
            until("the processes are gone", lambda: not any(Path(f"/proc/{id}").exists() for id in chosen))  # noqa: B023
            enough = len(closed) + 5
            until("files are stored again", lambda: len(closed) >= enough)  # noqa: B023
    names = sorted(errno.errorcode.get(number or 0, "?") for number in errors)
    print(f"    {len(closed)} files closed; errors: {names}", flush=True)
    require(set(errors) <= {errno.ESTALE, errno.ECONNABORTED}, "a pod saw an error other than those of a lost call or file")
    stored = run("cairn", "cat", *(f"{directory}/{name}" for directory in [directory_of("killed")] for name in closed))
    require(stored == "".join(name * 1000 for name in closed), "a file that was closed is not in the cluster")
    remove("pod/killed")
    with sidecars():
        await_cleanup("killed")


def new_pod_works_after_both_holders_die() -> None:
    """The old pod's mount is dead then. It must not hang, keep a new pod from starting, or prevent its own removal."""
    with sidecars():
        claim("orphan")
    data = start_pod("old", "orphan")
    (data / "file").write_text("kept")
    kill([id for component in ("node", "keeper") for group in running(component) for id in group])

    def is_dead() -> bool:
        return subprocess.run(["touch", data / "new"], stderr=subprocess.DEVNULL, timeout=200, check=False).returncode != 0

    until("the old mount fails", is_dead)
    require((start_pod("new", "orphan") / "file").read_text() == "kept", "the new pod sees another file")
    remove("pod/old", "pod/new")
    with sidecars():
        await_cleanup("orphan")
