"""The cluster under test, on loopback. Shell scripts start it through `cluster.sh`."""

import json
import os
import socket
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from .process import (
    Failure,
    Process,
    Unavailable,
    kill,
    require,
    run,
    spawn,
    until,
    wait,
)

MIB = 1 << 20
DEV = "dev"
LOOPBACK = "127.0.0.1"


@dataclass(frozen=True)
class Dev:
    """All daemons in one process, named `dev`: `cairn dev` with these options."""

    options: tuple[str, ...] = ()


@dataclass(frozen=True)
class Daemons:
    """A process for each daemon, so that a test can tune it, kill it or fill its disk."""

    master_count: int = 1
    # One entry for each chunkserver. An empty one leaves the default.
    racks: tuple[str, ...] = ("", "", "")
    master_tuning: dict[str, int] = field(default_factory=dict)
    chunkserver_tuning: dict[str, int] = field(default_factory=dict)
    # Makes each chunkserver's disk a tmpfs of this size. The caller must `isolate` itself, and unmount `disks`.
    disk_bytes: int | None = None
    # A loopback address for each chunkserver, if they must look like separate machines.
    hosts: tuple[str, ...] = ()
    # Requires mutual TLS. The cluster's `environment` then names root's identity.
    is_secure: bool = False

    @property
    def masters(self) -> tuple[str, ...]:
        return tuple(f"master-{number + 1}" for number in range(self.master_count))

    @property
    def chunkservers(self) -> tuple[str, ...]:
        return tuple(f"chunkserver-{number + 1}" for number in range(len(self.racks)))


def reserve_port(host: str = LOOPBACK) -> socket.socket:
    """Binds without listening. A daemon can use the port, but the kernel assigns it to no other program in an outage."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind((host, 0))
    return reservation


class Cluster:
    """`create` starts it and `close` stops it; `with` does both. A process writes NAME.log and NAME.pid."""

    def __init__(self, programs: Path, root: Path, shape: Dev | Daemons, logs: Path | None = None) -> None:
        self.programs = programs
        self.root = root
        self.shape = shape
        self.logs = logs or root
        self.master = ""  # the value for `--master`, once the cluster is created
        self.ports: dict[str, socket.socket] = {}
        self.commands: dict[str, tuple[str | Path, ...]] = {}
        self.running: dict[str, Process] = {}
        self.disks: list[Path] = []
        # The machine's own settings must not lead to another cluster.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(root), "CAIRN_CONFIG": str(root / "client.yaml")}

    def __enter__(self) -> Self:
        try:
            self.create()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def client(self) -> tuple[str, ...]:
        return (str(self.programs / "cairn"), "--master", self.master)

    def address(self, name: str) -> str:
        host, port = self.ports[name].getsockname()
        return f"{host}:{port}"

    def create(self) -> None:
        (self.root / "client.yaml").write_text("identity: none\n")
        if isinstance(self.shape, Dev):
            self.create_dev(self.shape)
        else:
            self.create_daemons(self.shape)

    def create_dev(self, shape: Dev) -> None:
        self.commands[DEV] = (self.programs / "cairn", "dev", "--json", "--listen", "127.0.0.1:0", *shape.options)
        log = self.logs / f"{DEV}.log"
        log.unlink(missing_ok=True)  # it may have the address of an earlier start
        self.start(DEV)

        def has_greeted() -> bool:
            self.check_running()
            for line in log.read_text(errors="replace").splitlines(keepends=True):
                if line.startswith("{") and line.endswith("\n"):
                    self.master = json.loads(line)["master"]
                    return True
            return False

        until("`cairn dev` prints its address", has_greeted, 0.05)

    def create_daemons(self, shape: Daemons) -> None:
        hosts = dict(zip(shape.chunkservers, shape.hosts, strict=bool(shape.hosts)))
        self.ports = {name: reserve_port(hosts.get(name, LOOPBACK)) for name in shape.masters + shape.chunkservers}
        masters = [self.address(name) for name in shape.masters]
        self.master = ",".join(masters)
        for name in shape.masters:
            security = {"secure": True} if shape.is_secure else {}
            self.configure("cairn-master", name, masters=masters, data=str(self.root / name), tuning=shape.master_tuning, **security)
            self.start_new_master(name, shape)
        join = ("--join", self.call("invite", "servers")["invitation"]) if shape.is_secure else ()
        for name, rack in zip(shape.chunkservers, shape.racks, strict=True):
            disk = self.root / name
            settings = ({"rack": rack} if rack else {}) | ({"media": "ssd"} if shape.disk_bytes else {})
            self.configure("cairn-chunkserver", name, masters=masters, data=[str(disk)], tuning=shape.chunkserver_tuning, **settings)
            if shape.disk_bytes:
                self.disks.append(disk)
                run("mount", "-t", "tmpfs", "-o", f"size={shape.disk_bytes}", "tmpfs", disk)
            self.start(name, *join)
        until("a master leads", self.status)
        for address in masters[1:]:
            self.call("admin", "masters", "add", address)
        self.await_ready()

    def start_new_master(self, name: str, shape: Daemons) -> None:
        is_first = name == shape.masters[0]
        options = ["--new-cluster"] if is_first else []
        if not shape.is_secure:
            self.start(name, *options)
            return
        secure = (self.programs / "cairn-master", "--config", self.root / f"{name}.yaml", "secure")
        invitation = [] if is_first else [self.call("invite", "masters")["invitation"]]
        output = run(*secure, *invitation, environment=self.environment)
        self.start(name, *options)
        if is_first:
            identity = self.root / "root.identity"
            run(self.programs / "cairn", "join", "--save", identity, output.split()[-1], environment=self.environment)
            self.environment["CAIRN_IDENTITY"] = str(identity)

    def configure(self, program: str, name: str, **settings: object) -> None:
        (self.root / name).mkdir()
        config = self.root / f"{name}.yaml"
        config.write_text(json.dumps({"listen": self.address(name), "http_listen": "127.0.0.1:0", **settings}, indent=2))
        self.commands[name] = (self.programs / program, "--config", config, "--ports-file", self.root / f"{name}.ports")

    def start(self, name: str, *options: str) -> None:
        self.running[name] = spawn(self.logs / f"{name}.log", *self.commands[name], *options, environment=self.environment)
        (self.root / f"{name}.pid").write_text(f"{self.running[name].pid}\n")

    def kill(self, name: str) -> None:
        kill(self.running.pop(name))

    def stop(self, name: str) -> None:
        """Stops a process that must shut down cleanly."""
        process = self.running.pop(name)
        process.terminate()
        require(wait(process) == 0, f"{name} exited with {process.returncode} after SIGTERM")

    def close(self) -> None:
        for process in self.running.values():
            process.kill()
            wait(process)
        self.running.clear()

    def check_running(self) -> None:
        for name, process in self.running.items():
            if process.poll() is not None:
                log = (self.logs / f"{name}.log").read_text(errors="replace")
                raise Failure(f"{name} exited unexpectedly with {process.returncode}\n{log[-2000:]}")

    def call(self, *arguments: str, timeout: int = 120) -> Any:
        self.check_running()
        return json.loads(run(*self.client, "--json", "--timeout", str(timeout), *arguments, environment=self.environment))

    def status(self) -> Any:
        return self.call("status", timeout=60)

    def leader(self) -> str:
        leaders = [master["address"] for master in self.status()["masters"] if master["leads"]]
        for name in self.ports:
            if self.address(name) in leaders:
                return name
        raise Unavailable("no master leads")

    def await_ready(self) -> None:
        """Waits until all daemons have joined, and the cluster can store data."""
        shape = self.shape
        assert isinstance(shape, Daemons), "`cairn dev` is ready when it prints its address"
        min_free_bytes = shape.master_tuning.get("min_free_bytes", 0)

        def is_ready() -> bool:
            status = self.status()
            voters = sum(master["live"] and master["votes"] for master in status["masters"])
            servers = sum(server["connected"] and server["free_bytes"] > min_free_bytes for server in status["servers"])
            # A single master has no Raft group to list.
            if max(voters, 1) != shape.master_count or servers != len(shape.racks) or status["starting"] or status["missing"]:
                raise Unavailable(status["headline"])
            return True

        until("the cluster is ready", is_ready, 0.5)
