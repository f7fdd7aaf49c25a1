"""Two mounts of the cluster for each mode."""

import os
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from ..harness import cluster
from ..harness.process import Failure
from . import linux
from .program import GROUPS, HOSTS, Mode
from .workers import DEADLINE, Broken, Worker

# Root cannot enter another user's private mounts, so it has a third one next to them.
ROOT_HOST = "c"
# With these, the mount depends on neither fusermount3 nor the mode of /dev/fuse. They give it nothing in the cluster.
MOUNT_CAPABILITIES = "+sys_admin,+dac_override"


class Daemon:
    def __init__(self, log: Path, *arguments: str | Path, user: int = 0) -> None:
        self.log = log
        identity = [f"--reuid={user}", f"--regid={GROUPS[0]}", "--clear-groups"]
        capabilities = [f"--{kind}-caps={MOUNT_CAPABILITIES}" for kind in ("inh", "ambient")]
        # The caller's settings must not lead to another cluster, and rescue directories must not outlast the test.
        environment = {"PATH": os.environ["PATH"], "HOME": str(log.parent)}
        with log.open("ab") as output:
            # In a session of its own, the process does not receive Ctrl-C, so the cleanup decides the order of shutdown.
            self.process = subprocess.Popen(
                ["setpriv", *(identity + capabilities if user else []), "--pdeathsig", "KILL", *arguments],
                stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd="/", env=environment, start_new_session=True,
            )

    def failure(self, what: str) -> Broken:
        return Broken(f"{self.log.stem} {what}\n{self.log.read_text(errors='replace')[-2000:]}")

    def check_running(self) -> None:
        if self.process.poll() is not None:
            raise self.failure(f"has exited with {self.process.returncode}")

    def await_start(self, is_ready: Callable[[], object]) -> None:
        deadline = time.monotonic() + DEADLINE
        while not is_ready():
            self.check_running()
            if time.monotonic() > deadline:
                raise self.failure("does not start")
            time.sleep(0.02)

    def await_success(self) -> None:
        try:
            if self.process.wait(DEADLINE):
                self.check_running()
        except subprocess.TimeoutExpired:
            raise self.failure("does not end") from None

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Host:
    """A directory in which programs run, with a process of root that prepares and inspects them."""

    def __init__(self, directory: Path, is_local: bool = False) -> None:
        self.directory = directory
        self.is_local = is_local
        self.administrator = Worker(lambda: os.chdir("/"))


class Cluster:
    def __init__(self, servers: cluster.Cluster) -> None:
        self.servers = servers
        self.root = servers.root
        self.daemons: dict[Path, Daemon] = {}
        self.mounts: dict[Mode, dict[str, Host]] = {}
        self.started = 0

    def client(self, name: str, *arguments: str | Path, user: int = 0) -> Daemon:
        return Daemon(self.root / f"{name}.log", *self.servers.client, *arguments, user=user)

    def hosts(self, mode: Mode) -> dict[str, Host]:
        """Mounts on first use. Each pair has its own directory, so that no other pair recalls its delegations."""
        if mode not in self.mounts:
            self.started += 1
            name = f"{mode.name}-{self.started}"
            self.client("mkdir", "mkdir", f"/{name}").await_success()
            self.mounts[mode] = {}
            for host in HOSTS:
                self.mounts[mode][host] = self.mount(name, host, mode.options, mode.user)
            if mode.user:
                self.mounts[mode][ROOT_HOST] = self.mount(name, ROOT_HOST, "", 0)
        return self.mounts[mode]

    def mount(self, name: str, host: str, options: str, user: int) -> Host:
        point = self.root / f"{name}-{host}"
        point.mkdir()
        arguments = ("-o", options) if options else ()
        self.daemons[point] = self.client(point.name, "mount", "--foreground", "--path", f"/{name}", *arguments, point, user=user)
        self.daemons[point].await_start(lambda: f"/{point.name} " in Path("/proc/self/mountinfo").read_text())
        return Host(point)

    def check_running(self) -> None:
        try:
            self.servers.check_running()
        except Failure as failure:
            raise Broken(failure) from None
        for daemon in self.daemons.values():
            daemon.check_running()

    def unmount_all(self) -> None:
        """Fails if a mount reports a loss, or cannot store what it has accepted."""
        for mode, hosts in self.mounts.items():
            for name, host in hosts.items():
                self.client("umount", "umount", host.directory, user=mode.user if name in HOSTS else 0).await_success()
                self.daemons[host.directory].await_success()

    def abort(self, mode: Mode) -> None:
        for host in self.mounts.pop(mode, {}).values():
            self.remove(host.directory)
            host.administrator.stop()

    def remove(self, point: Path) -> None:
        with suppress(OSError):
            linux.call("umount2", str(point), linux.MNT_FORCE_DETACH)
        self.daemons.pop(point).kill()

    def stop(self) -> None:
        for mode in list(self.mounts):
            self.abort(mode)
        for point in reversed(list(self.daemons)):
            self.remove(point)
