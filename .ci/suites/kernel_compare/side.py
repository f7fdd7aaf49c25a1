"""The directories and processes of one program, on one side of the comparison."""

import os
import shutil
from pathlib import Path

from . import calls, linux
from .calls import Attributes, Calls
from .cluster import ROOT_HOST, Host
from .program import GROUPS, HOSTS, NAMESPACE_BASE, USERS, Process, Setup, Step
from .workers import UserNamespace, Worker, become


def create_directories(_: Calls, directories: list[Path], base: int) -> None:
    for directory in directories:
        directory.parent.mkdir(exist_ok=True)
        directory.mkdir()
        os.chown(directory, base + USERS[0], base + GROUPS[0])
        directory.chmod(0o777)


def remove_tree(_: Calls, directory: Path) -> None:
    shutil.rmtree(directory)


def read_tree(_: Calls, top: str) -> dict[str, Attributes]:
    return calls.tree(top)


def evict(_: Calls, mount_point: Path) -> None:
    linux.evict(str(mount_point))


def descriptor_of(state: Calls, slot: int) -> int:
    return state.descriptors[slot]


class Side:
    """On the local side, both hosts are the same directory."""

    def __init__(self, setup: Setup, hosts: dict[str, Host], name: str, scratch: Path, namespace: UserNamespace) -> None:
        self.setup = setup
        self.hosts = hosts
        self.name = name
        self.scratch = scratch
        self.namespace = namespace
        # The hosts on which root prepares and reads the tree.
        self.inspectors = (ROOT_HOST,) if setup.mode.user else HOSTS
        self.workers: dict[int, Worker] = {}
        # For each host, the process whose working directory is the ID-mapped mount or the overlay.
        self.holders: dict[str, Worker] = {}

    def directory(self, host: str, name: str) -> Path:
        is_local = name == "merged" or (name == "lower" and self.setup.view.lower == "local")
        return self.scratch / name if is_local else self.hosts[host].directory / self.name / name

    def create(self) -> None:
        names = ("lower", "upper", "work", "merged") if self.setup.view.lower else ("top",)
        base = NAMESPACE_BASE if self.setup.view.has_namespace else 0
        self.hosts[self.inspectors[0]].administrator.call(create_directories, [self.directory(self.inspectors[0], name) for name in names], base)

    def top(self, host: str) -> str:
        """Where the program's paths begin. Until an overlay is mounted, programs fill its lower layer."""
        if not self.setup.view.lower:
            return str(self.directory(host, "top"))
        return self.holders[host].directory if host in self.holders else str(self.directory(host, "lower"))

    def start_directory(self, process: Process) -> str:
        top = self.top(process.host)
        if not (self.setup.view.has_id_mapping and process.in_namespace):
            return top
        if process.host not in self.holders:
            self.holders[process.host] = Worker(lambda: os.fchdir(linux.id_mapped_mount(top, self.namespace.open())))
        return self.holders[process.host].directory

    def mount_overlay(self, host: str) -> None:
        """Ends all processes first, because the layers may be in use on only one host at a time."""
        self.stop()
        options = [f"{layer}dir={self.directory(host, layer)}" for layer in ("lower", "upper", "work")]
        merged = str(self.directory(host, "merged"))

        def mount() -> None:
            if self.setup.view.has_namespace:
                self.namespace.enter()
                options.append("userxattr")
            linux.isolate_mounts()
            linux.call("mount", "overlay", merged, "overlay", 0, ",".join(options))
            os.chdir(merged)

        self.holders[host] = Worker(mount)

    def worker(self, index: int) -> Worker:
        if index not in self.workers:
            process = self.setup.processes[index]
            top = self.start_directory(process)

            def prepare() -> None:
                # A private mount rejects root, and only root can follow a path to another user's working directory.
                if self.setup.mode.user:
                    become(process)
                    os.chdir(top)
                    return
                os.chdir(top)
                if process.in_namespace:
                    self.namespace.enter()
                become(process)

            self.workers[index] = Worker(prepare)
        return self.workers[index]

    def run(self, step: Step) -> object:
        return self.worker(step.process).call(Calls.run, step)

    def descriptor_path(self, process: int, slot: int | None) -> str:
        worker = self.workers[process]
        return f"/proc/{worker.pid}/fd/{worker.call(descriptor_of, slot)}"

    def evict(self, host: str) -> None:
        if not self.hosts[host].is_local:
            self.hosts[host].administrator.call(evict, self.hosts[host].directory)

    def finish_processes(self) -> list[object]:
        """Returns the errors of their last calls."""
        errors = [error for worker in self.workers.values() for error in worker.call(Calls.finish)]
        while self.workers:
            self.workers.popitem()[1].stop()
        return errors

    def tree(self, host: str) -> dict[str, Attributes]:
        found: dict[str, Attributes] = self.hosts[host].administrator.call(read_tree, self.top(host))
        return found

    def stop(self) -> None:
        for worker in (*self.workers.values(), *self.holders.values()):
            worker.stop()
        self.workers.clear()
        self.holders.clear()

    def remove(self) -> None:
        self.stop()
        host = self.hosts[self.inspectors[0]]
        # Removal goes by name, and another host may have changed any.
        self.evict(self.inspectors[0])
        host.administrator.call(remove_tree, host.directory / self.name)
        if self.scratch.exists():
            shutil.rmtree(self.scratch)
