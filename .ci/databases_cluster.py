"""Three masters and three chunkservers on loopback, with disks that can be resized."""

import json
import shutil
import socket
from pathlib import Path
from typing import Any

from databases_process import Failure, Process, Unavailable, kill, run, spawn, until

MASTERS = ("master-1", "master-2", "master-3")
CHUNKSERVERS = ("chunkserver-1", "chunkserver-2", "chunkserver-3")
MIB = 1 << 20
DISK_BYTES = 2048 * MIB
MIN_FREE_BYTES = 64 * MIB

# Small chunks let a full cluster affect writers soon. Short retention times bound the garbage.
MASTER_TUNING = {
    "heartbeat_ms": 1000,
    "startup_grace_ms": 3000,
    "repair_delay_ms": 1000,
    "undelete_ms": 10_000,
    "chunk_bytes": 4 * MIB,
    "min_free_bytes": MIN_FREE_BYTES,
}
CHUNKSERVER_TUNING = {"reconnect_ms": 200, "reserve_bytes": 0, "quarantine_ms": 1000, "journal_bytes": 8 * MIB}


def reserve_port() -> socket.socket:
    """Binds without listening. A daemon can use the port, but the kernel assigns it to no other program in an outage."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return reservation


class Cluster:
    def __init__(self, programs: Path, root: Path, logs: Path) -> None:
        self.programs, self.root, self.logs = programs, root, logs
        self.ports = {name: reserve_port() for name in MASTERS + CHUNKSERVERS}
        self.running: dict[str, Process] = {}
        self.disks: list[Path] = []
        self.client = (str(programs / "cairn"), "--master", ",".join(map(self.address, MASTERS)))

    def address(self, name: str) -> str:
        return f"127.0.0.1:{self.ports[name].getsockname()[1]}"

    def create(self) -> None:
        for name in MASTERS + CHUNKSERVERS:
            data = self.root / name
            data.mkdir()
            settings: dict[str, object] = {
                "listen": self.address(name),
                "http_listen": "",
                "masters": [self.address(master) for master in MASTERS],
            }
            if name in MASTERS:
                settings.update(data=str(data), tuning=MASTER_TUNING)
            else:
                self.disks.append(data)
                run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", data)
                settings.update(data=[str(data)], media="ssd", rack=name, tuning=CHUNKSERVER_TUNING)
            (self.root / f"{name}.yaml").write_text(json.dumps(settings, indent=2))
            self.start(name, *(["--new-cluster"] if name == MASTERS[0] else []))
        until("a master leads", self.status)
        for name in MASTERS[1:]:
            self.call("admin", "masters", "add", self.address(name))
        self.await_ready()

    def start(self, name: str, *options: str) -> None:
        program = self.programs / ("cairn-master" if name in MASTERS else "cairn-chunkserver")
        self.running[name] = spawn(self.logs / f"{name}.log", program, "--config", self.root / f"{name}.yaml", *options)

    def kill(self, name: str) -> None:
        kill(self.running.pop(name))

    def check_running(self) -> None:
        for name, process in self.running.items():
            if process.poll() is not None:
                raise Failure(f"{name} exited unexpectedly with {process.returncode}")

    def call(self, *arguments: str, timeout: int = 120) -> Any:
        self.check_running()
        return json.loads(run(*self.client, "--json", "--timeout", str(timeout), *arguments))

    def status(self) -> Any:
        return self.call("status", timeout=60)

    def leader(self) -> str:
        leaders = [master["address"] for master in self.status()["masters"] if master["leads"]]
        for name in MASTERS:
            if self.address(name) in leaders:
                return name
        raise Unavailable("no master leads")

    def await_ready(self) -> None:
        def is_ready() -> bool:
            status = self.status()
            voters = sum(master["live"] and master["votes"] for master in status["masters"])
            servers = sum(server["connected"] and server["free_bytes"] > MIN_FREE_BYTES for server in status["servers"])
            if (voters, servers) != (len(MASTERS), len(CHUNKSERVERS)) or status["starting"] or status["missing"]:
                raise Unavailable(status["headline"])
            return True

        until("the cluster is ready", is_ready, 0.5)

    def used_bytes(self) -> int:
        return max(shutil.disk_usage(disk).used for disk in self.disks)

    def shrink_disks(self) -> None:
        """Leaves less free space than writers need for a new chunk."""
        for disk in self.disks:
            run("mount", "-o", f"remount,size={shutil.disk_usage(disk).used + MIN_FREE_BYTES // 4}", disk)

    def restore_disks(self) -> None:
        for disk in self.disks:
            run("mount", "-o", f"remount,size={DISK_BYTES}", disk)
