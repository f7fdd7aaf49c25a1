"""Runs one program on both sides, and compares the results."""

import itertools
import stat
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path

from . import allowed, consistency
from .cluster import ROOT_HOST, Cluster, Host
from .program import HOSTS, Error, Setup, Step
from .side import Side
from .state import Operands, State
from .text import format_program
from .workers import Broken, Hung, UserNamespace

# The kernel rounds the expiry of its caches up to a clock tick.
EXPIRY_MARGIN = 0.05


@dataclass
class Difference(Exception):
    # The same for all programs that fail in the same way.
    kind: str
    details: list[str]


@dataclass
class Report:
    setup: Setup
    history: list[tuple[Step, object]] = field(default_factory=list)
    difference: Difference | None = None
    has_hung: bool = False

    @property
    def steps(self) -> list[Step]:
        return [step for step, _ in self.history]

    def lines(self) -> list[str]:
        return format_program(self.setup, self.history) + (self.difference.details if self.difference else [])


def compare(what: str, where: str, expected: object, actual: object) -> None:
    if expected == actual:
        return
    if isinstance(expected, dict) and isinstance(actual, dict):
        keys = sorted(key for key in expected.keys() | actual.keys() if expected.get(key) != actual.get(key))
        kind = "other names" if "listing" in what else f"other {', '.join(keys)}"
        expected = {key: expected.get(key) for key in keys}
        actual = {key: actual.get(key) for key in keys}
    elif isinstance(expected, Error) or isinstance(actual, Error):
        kind = " instead of ".join(result.name if isinstance(result, Error) else "success" for result in (actual, expected))
    else:
        kind = "other result"
    details = [f"{label} {'success' if result is None else str(result)[:600]}" for label, result in (("  local:", expected), ("  mount:", actual))]
    raise Difference(f"{what}: {kind}", [f"{where} differs", *details])


def is_defined(state: State, operands: Operands) -> bool:
    """Returns whether synchronization can give the step a defined result."""
    step = operands.step
    if step.call in ("load", "store") and operands.file:
        # What a mapping holds beyond the end of the file is unspecified.
        return (step.offset or 0) + (step.length or 0) <= operands.file.status.st_size
    if step.call == "read_sparse" and operands.descriptor and operands.descriptor.opening.has("WRONLY"):
        # Whether it gets as far as a read depends on the holes.
        return False
    if step.has("SEEK") and operands.file and not operands.file.status.st_nlink:
        # No position is valid in a deleted directory, and the error depends on its value.
        return False
    if step.has("TMPFILE") and operands.file and not operands.file.status.st_nlink:
        # In a deleted directory, ext4 gives EPERM, unlike for any other creation.
        return False
    if step.has("CHR") and state.setup.mode.user and not operands.walks[0].entries[-1][0].status.st_mode & stat.S_IWUSR:
        # Two errors apply, and POSIX allows either. The kernel returns EPERM before a private mount can check the directory.
        return False
    if step.call == "link" and operands.file and state.setup.view.lower == "local" and state.is_from_lower_layer(operands.file):
        # An overlay in a user namespace, or with a lower layer on another file system without a UUID, cannot trace a copy to
        # its origin. The new name then gets a second inode, with its own locks and cached mode, also with tmpfs as the upper layer.
        return False
    return not allowed.is_omitted(state, operands)


class Execution:
    def __init__(self, setup: Setup, local: Side, mounted: Side) -> None:
        self.setup = setup
        self.local = local
        self.mounted = mounted
        self.state = State(setup, local)
        self.report = Report(setup)

    def run(self, step: Step) -> None:
        """Leaves out a step without a defined result, so that any part of a program is a valid program too."""
        operands = self.state.operands(step)
        if not operands or not is_defined(self.state, operands) or consistency.need(operands):
            return
        self.report.history.append((step, None))
        expected: object = None
        match step.call:
            case "wait":
                time.sleep(self.setup.mode.cache_seconds + EXPIRY_MARGIN)
            case "evict":
                self.mounted.evict(operands.process.host)
            case "mount_overlay":
                self.finish_processes()
                self.state.forget_processes()
                self.local.mount_overlay("a")
                self.mounted.mount_overlay("a")
            case _:
                expected = self.run_call(operands)
        consistency.Effects(self.state, operands).apply(expected)

    def run_call(self, operands: Operands) -> object:
        step = operands.step
        # Processes take turns, so one may wait only for a lock that is free.
        immediate = replace(step, flags=step.flags.removesuffix("|WAIT"))
        expected = self.local.run(immediate)
        self.report.history[-1] = (step, expected)
        actual = self.mounted.run(immediate if isinstance(expected, Error) else step)
        if actual != expected and isinstance(actual, Error) and allowed.may_retry(self.state, operands, actual):
            self.refresh(step)
            actual = self.mounted.run(step)
        if isinstance(expected, Error) and isinstance(actual, Error) and allowed.is_equivalent(self.state, operands, expected, actual):
            return expected
        listed = operands.descriptor if step.call == "finish_listing" else None
        results = [allowed.comparable(self.state, result, operands.file, listed) for result in (expected, actual)]
        compare(step.call, "the last step", *results)
        return expected

    def refresh(self, step: Step) -> None:
        for path in filter(None, (step.path, step.new_path)):
            for flags in ("", "FOLLOW"):
                self.mounted.run(Step(step.process, "refresh", path, flags=flags))
        if step.slot in self.state.descriptors:
            self.mounted.run(Step(step.process, "refresh", slot=step.slot))

    def finish_processes(self) -> None:
        compare("exit", "closing all files", self.local.finish_processes(), self.mounted.finish_processes())

    def compare_trees(self) -> None:
        self.finish_processes()
        files = self.state.tree()
        has_overlay = self.state.has_overlay
        for host in self.mounted.inspectors:
            if has_overlay and host != "a":
                self.local.mount_overlay(host)
                self.mounted.mount_overlay(host)
            # Symbolic links and special files have no `open` that would check their names.
            self.mounted.evict(host)
            expected = self.local.tree(host)
            actual = self.mounted.tree(host)
            compare("final listing", f"the final tree on host {host}", dict.fromkeys(expected, "exists"), dict.fromkeys(actual, "exists"))
            for path in expected:
                if has_overlay:
                    # An overlay's inode numbers depend on whether its layers share a file system, as only the local ones do.
                    expected[path]["first name"] = actual[path]["first name"] = None
                results = [allowed.comparable(self.state, tree[path], files.get(path)) for tree in (expected, actual)]
                compare("final tree", f"at the end, {path} on host {host}", *results)


class Bench:
    """What all programs share."""

    def __init__(self, cluster: Cluster, local: Path) -> None:
        self.cluster = cluster
        self.local = Host(local, is_local=True)
        self.namespace = UserNamespace()
        self.numbers = itertools.count()
        self.results: Counter[tuple[str, bool]] = Counter()

    def stop(self) -> None:
        self.local.administrator.stop()
        self.namespace.holder.stop()

    def execute(self, setup: Setup, program: Callable[[State], Iterable[Step]]) -> Report:
        name = str(next(self.numbers))
        local = Side(setup, dict.fromkeys((*HOSTS, ROOT_HOST), self.local), name, self.local.directory / f"{name}-local", self.namespace)
        mounted = Side(setup, self.cluster.hosts(setup.mode), name, self.local.directory / f"{name}-mounted", self.namespace)
        execution = Execution(setup, local, mounted)
        report = execution.report
        try:
            local.create()
            mounted.create()
            try:
                for step in program(execution.state):
                    execution.run(step)
                execution.compare_trees()
            except Difference as difference:
                report.difference = difference
            execution.state.forget_processes()
            local.remove()
            mounted.stop()
            self.cluster.check_running()
            mounted.remove()
        except Broken as error:
            lines = str(error).splitlines()
            report.difference = report.difference or Difference(lines[0], lines)
            report.has_hung = isinstance(error, Hung)
            self.cluster.abort(setup.mode)
        finally:
            execution.state.forget_processes()
            local.stop()
            mounted.stop()
        self.results.update((step.call, isinstance(result, Error)) for step, result in report.history)
        return report
