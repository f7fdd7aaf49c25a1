"""The mount under test. Only child processes access it, so that the stage itself cannot hang in it."""

from ..harness.process import Failure, Process, Unavailable, run, spawn, until, wait
from .cluster import Cluster

TIMEOUT = 8  # seconds
DIRECTORY = "/databases"  # in the cluster


class Mount:
    process: Process

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.point = cluster.root / "mount"
        self.directory = self.point / DIRECTORY.lstrip("/")
        self.point.mkdir()

    def start(self) -> None:
        options = ("--timeout", str(TIMEOUT), "mount", "--foreground", "--allow-other")
        self.process = spawn(self.cluster.logs / "mount.log", *self.cluster.client, *options, self.point)
        self.await_writable()

    def stop(self) -> None:
        run(*self.cluster.client, "umount", self.point)
        if wait(self.process):
            raise Failure(f"the mount exited with {self.process.returncode} after `cairn umount`")

    def check_running(self) -> None:
        if self.process.poll() is not None:
            raise Failure(f"the mount exited unexpectedly with {self.process.returncode}")

    def probe_command(self, size: int = 4096) -> tuple[str, ...]:
        return ("dd", "if=/dev/urandom", f"of={self.directory}/probe", f"bs={size}", "count=1", "conv=fsync", "status=none")

    def probe(self, size: int = 4096) -> str:
        """Writes and syncs a file next to the databases. Returns the error message, which is empty after a success."""
        try:
            run(*self.probe_command(size))
        except Unavailable as error:
            return str(error)
        return ""

    def await_writable(self) -> None:
        def is_writable() -> bool:
            self.check_running()
            run(*self.probe_command())
            return True

        until("the mount stores a file", is_writable)
