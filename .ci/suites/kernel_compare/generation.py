"""Generates random programs. A program depends only on its seed and on the results of the local file system."""

import itertools
import os
import random
import string
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from . import consistency
from .consistency import Need, exclusive_records
from .execution import is_defined
from .program import (
    ACCESS_ACL,
    DEFAULT_ACL,
    GROUPS,
    HOSTS,
    MAPPING_BYTES,
    MODES,
    RECORD_BYTES,
    RECORDS,
    USERS,
    VIEWS,
    XATTRS,
    Process,
    Setup,
    Step,
    other_host,
)
from .state import Descriptor, File, Mapping, State

# How often each method of `Generator` is chosen. A program multiplies the weights of each topic by its own factor,
# because a fault often needs several steps of a few kinds on one file.
TOPICS: dict[str, dict[str, float]] = {
    "files": {"create": 5, "open": 6, "close": 4, "read_file": 4, "append": 3, "stat": 4},
    "caches": {"revisit": 8},
    "data": {"write": 8, "read": 8, "truncate": 3, "fallocate": 3, "fsync": 1},
    "mappings": {"mapped_access": 8, "unmap": 1},
    "locks": {"transaction": 8, "lock": 4},
    "records": {"use_record": 12},
    "names": {"rename": 7, "link": 3, "remove": 4, "mkdir": 3, "symlink": 1, "mknod": 0.4, "tmpfile": 1},
    "directories": {"list_directory": 4, "chdir": 1, "mkdir": 2},
    "modes": {"chmod": 8, "chown": 6, "access": 3},
    "acls": {"set_acl": 10, "remove_acl": 2, "read_file": 4, "access": 3},
    "attributes": {"utimes": 4, "set_xattr": 6, "remove_xattr": 2},
    "handles": {"handle": 4, "evict": 1},
}
# What `revisit` combines.
USES = ("read_file", "read_file", "read_file", "append", "append", "access", "stat", "truncate", "utimes", "set_xattr", "chmod", "set_acl")
CHANGES = ("chmod", "chmod", "chown", "set_acl", "set_acl", "remove_acl", "rename", "rename", "link", "remove", "append", "truncate")
MAX_DESCRIPTORS = 4  # of one process
MAX_WAITS = 2
OFFSETS = (0, 0, 0, 1, 100, 4000, 4096, 5000, 8192, 12_288, 20_000)
LENGTHS = (1, 10, 100, 100, 4096, 5000, 8192, 16_384)
LARGE = (70_000, 600_000, 1 << 20, 1_200_000)
TIMES = (0, 1, -1_000_000_000_123_456_789, 1_000_000_000_123_456_789, 4_200_000_000_000_000_001)

Steps = Iterator[Step]


def choose_setup(seed: int) -> Setup:
    rng = random.Random(f"setup {seed}")
    mode = rng.choices(MODES, [mode.weight for mode in MODES])[0]
    is_shared = mode.has("allow_other")
    views = [view for view in VIEWS if mode.has("idmap") or not view.has_id_mapping] if is_shared else [VIEWS[0]]
    view = rng.choices(views, [view.weight for view in views])[0]
    # A write-back mount keeps its delegations only while the other host stays away.
    is_alone = view.lower or rng.random() < (0.4 if mode.has("writeback") else 0.1)
    hosts = ("a", "a") if is_alone else HOSTS
    mounter_groups = GROUPS[:2] if mode.user else (0,)
    processes = [Process(host, mode.user, mounter_groups, in_namespace=view.has_namespace) for host in hosts]
    for index in range(rng.randint(3, 6)):
        user = rng.choice(USERS) if is_shared and index > 0 and rng.random() < 0.85 else mode.user
        groups = tuple(rng.sample(GROUPS, rng.randint(1, 2))) if is_shared and user else mounter_groups
        in_namespace = view.has_namespace or (view.has_id_mapping and rng.random() < 0.8)
        processes.append(Process(hosts[(index + seed) % 2], user, groups, rng.choice((0, 0, 0, 0o002, 0o022, 0o027, 0o077)), in_namespace))
    return Setup(mode, view, tuple(processes))


class Generator:
    """Each step runs before the next one is chosen, so the choices can suit the current files."""

    def __init__(self, seed: int, state: State) -> None:
        self.rng = random.Random(f"steps {seed}")
        self.state = state
        self.setup = state.setup
        self.slots = itertools.count(1)
        self.letters = itertools.cycle(string.ascii_letters)
        self.actors = range(len(HOSTS), len(self.setup.processes))
        self.process = self.actors[0]
        self.names = self.rng.choice((1, 2, 2, 3, 5))
        self.lock_interface = self.rng.choice(("posix", "ofd", "flock"))
        self.set_id_rate = self.rng.choice((0, 0.1, 0.6))
        # The file to which `revisit` confines the other actions.
        self.focus: File | None = None
        self.waits = MAX_WAITS if self.setup.mode.cache_seconds == 1 and self.chance(0.15) else 0
        self.weights: dict[str, float] = {}
        for topic, weights in TOPICS.items():
            factor = 1 if topic == "files" else self.rng.choice((0, 0, 0.3, 1, 3))
            for name, weight in weights.items():
                self.weights[name] = self.weights.get(name, 0) + weight * factor

    def program(self) -> Steps:
        yield from self.actions({"create": 3, "mkdir": 1}, self.rng.randint(1, 5))
        if self.setup.view.lower:
            yield from self.actions({"create": 5, "mkdir": 2, "chmod": 4, "chown": 3, "set_acl": 1, "set_xattr": 3, "symlink": 1, "link": 1}, 14)
            yield Step(0, "mount_overlay")
        yield from self.actions(self.weights, self.rng.choice((20, 40, 80)))

    def actions(self, weights: dict[str, float], count: int) -> Steps:
        for name in self.rng.choices(list(weights), list(weights.values()), k=count):
            for step in self.act(self.rng.choice(self.actors), name):
                yield from self.synchronized(step)

    def act(self, process: int, *names: str) -> Steps:
        for name in names:
            self.process = process
            action: Callable[[], Steps] = getattr(self, name)
            yield from action()

    # Synchronization

    def synchronized(self, step: Step) -> Steps:
        """Yields the step after what it needs, or gives up if no step can provide that."""
        pending = [step]
        tried = set()
        while pending:
            operands = self.state.operands(pending[-1])
            if not operands or not is_defined(self.state, operands):
                return
            if not (need := consistency.need(operands)):
                yield pending.pop()
            elif (remedy := self.remedy(pending[-1], need)) and (remedy, need) not in tried:
                tried.add((remedy, need))
                pending.append(remedy)
            else:
                return

    def remedy(self, step: Step, need: Need) -> Step | None:
        host = self.setup.processes[step.process].host
        observer = HOSTS.index(host)
        if need.kind == "msync":
            return replace(step, call="msync")
        if need.kind == "send":
            cache = need.file.caches[other_host(host)]
            writer = cache.creator if cache.has_deferred and cache.creator else cache.unsent[0]
            if isinstance(writer, Mapping) and writer.opening.new_slot in self.state.mappings:
                return Step(writer.opening.process, "msync", slot=writer.opening.new_slot)
            opening = (writer.descriptor if isinstance(writer, Mapping) else writer).opening
            return Step(opening.process, self.rng.choice(("fsync", "close")), slot=opening.new_slot)
        if need.kind != "data" and self.waits and (need.kind == "expiry" or self.chance(0.2)):
            self.waits -= 1
            return Step(observer, "wait")
        if need.kind == "attributes" and step.slot in self.state.descriptors and self.state.descriptors[step.slot].file is need.file:
            return Step(step.process, "refresh", slot=step.slot)
        path = self.state.path_of(need.file)
        if not path or need.kind == "expiry":
            return None
        return Step(observer, "refresh" if need.kind == "attributes" else "reopen", os.path.normpath(f"{path}/{need.name}"))

    # Arguments

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def step(self, call: str, path: str = "", **arguments: Any) -> Step:
        return Step(self.process, call, path, **arguments)

    def new_path(self, kind: str) -> str:
        """Each kind of file has its own names, with few exceptions, so that most calls get past the check of the type."""
        directories = [path for path, file in self.state.tree(self.process).items() if file.kind == "d" and path.count("/") < 2]
        prefix = self.rng.choice("fdl") if self.chance(0.03) else {"-": "f", "d": "d", "l": "l"}.get(kind, "s")
        return os.path.normpath(f"{self.rng.choice(['.', *directories])}/{prefix}{self.rng.randrange(self.names + (prefix == 'f'))}")

    def existing(self, kinds: str = "-dlpsc") -> tuple[str, File | None]:
        """Usually a path that exists, and its file."""
        tree = self.state.tree(self.process)
        paths = [path for path, file in tree.items() if file.kind in kinds and (path != "." or kinds == "d" or self.chance(0.1))]
        paths = [path for path in paths if tree[path] is self.focus] or paths
        path = self.rng.choice(paths) if paths and self.chance(0.95) else self.new_path(kinds[0])
        links = [path for path, file in tree.items() if file.kind == "l"]
        if links and self.chance(0.1):
            path = self.rng.choice(links) + self.rng.choice(("", "", "/f0"))
        return path, tree.get(path)

    def own_descriptors(self, kinds: str = "-") -> list[Descriptor]:
        return [each for each in self.state.descriptors.values() if each.opening.process == self.process and each.file.kind in kinds]

    def on_file(self, call: str, kinds: str = "-dlpsc", by_owner: float = 0.7, **arguments: Any) -> Steps:
        """Makes a call by path or by descriptor, often as a user that may."""
        descriptors = [each for each in self.own_descriptors(kinds) if self.focus in (None, each.file)]
        if descriptors and self.chance(0.25):
            yield self.step(call, slot=self.rng.choice(descriptors).opening.new_slot, **arguments)
            return
        path, file = self.existing(kinds)
        if file and not self.focus and self.chance(by_owner):
            self.process = self.rng.choice([index for index in self.actors if self.setup.processes[index].user in (0, file.owner)])
        yield self.step(call, path, **arguments)
        if call != "stat" and not self.focus and self.chance(0.2):
            yield self.step("stat", path)

    def file_mode(self, is_directory: bool = False) -> int:
        common = (0o777, 0o777, 0o777, 0o775, 0o755) if is_directory else (0o666, 0o666, 0o777, 0o664, 0o644, 0o600)
        special = self.rng.choice((0o2000, 0o2000, 0o4000, 0o6000, 0o1000)) if self.chance(self.set_id_rate) else 0
        return self.rng.choice((*common, self.rng.randrange(0o1000))) | special

    def extent(self) -> dict[str, Any]:
        offset = self.rng.choice(LARGE if self.chance(0.03) else OFFSETS)
        return {"offset": offset, "length": self.rng.choice(LARGE if self.chance(0.03) else LENGTHS)}

    def acl(self) -> str:
        names = ["u:", *(f"u:{user}" for user in USERS if self.chance(0.4)), "g:", *(f"g:{group}" for group in GROUPS if self.chance(0.3)), "m:", "o:"]
        if self.chance(0.15):
            names = ["u:", "g:", "o:"]
        if self.chance(0.03):  # usually invalid
            names.pop(self.rng.randrange(len(names)))
        return ",".join(f"{name}:{self.rng.choice((7, 7, 7, 7, 6, 6, 5, 4, 3, 2, 1, 0, 0, 0))}" for name in names)

    def opened(self, path: str, flags: str, mode: int | None = None) -> tuple[Step, int]:
        slot = next(self.slots)
        return self.step("open", path, new_slot=slot, flags=flags, mode=mode), slot

    def descriptor(self, *unsuitable: str) -> tuple[list[Step], int | None]:
        """A descriptor of a regular file, and the step that opens it if there is none yet."""
        descriptors = [each for each in self.own_descriptors() if not any(map(each.opening.has, unsuitable)) or self.chance(0.03)]
        if descriptors:
            return [], self.rng.choice(descriptors).opening.new_slot
        step, slot = self.opened(self.existing("-")[0], "RDWR")
        return [step], slot

    def write_step(self, slot: int | None) -> Step:
        return self.step("write", slot=slot, value=next(self.letters), **self.extent())

    def lock_step(self, slot: int | None, kind: str) -> Step:
        name = self.lock_interface if self.chance(0.85) else self.rng.choice(("posix", "ofd", "flock"))
        step = self.step("lock", slot=slot, name=name, flags=kind + ("|WAIT" if kind != "UN" and self.chance(0.3) else ""))
        if name == "flock" or self.chance(0.4):
            return step
        return replace(step, offset=RECORD_BYTES * self.rng.randrange(RECORDS - 2), length=RECORD_BYTES * self.rng.randrange(4))

    def mapping(self, descriptor: Descriptor) -> tuple[list[Step], int | None]:
        """A mapping of the descriptor, and the step that creates it if there is none yet."""
        for slot, mapping in self.state.mappings.items():
            if mapping.descriptor is descriptor:
                return [], slot
        step = self.step("mmap", slot=descriptor.opening.new_slot, new_slot=next(self.slots))
        return [replace(step, flags="READ" if descriptor.opening.has("RDONLY") else "WRITE")], step.new_slot

    def access_mapping(self, slot: int | None) -> Steps:
        if descriptor := self.state.descriptors.get(slot):
            steps, mapping = self.mapping(descriptor)
            yield from steps
            yield from self.load_or_store(mapping)

    def load_or_store(self, slot: int | None) -> Steps:
        if not (mapping := self.state.mappings.get(slot)):
            return
        size = min(os.fstat(mapping.descriptor.local).st_size, MAPPING_BYTES)
        if size and self.chance(0.5):
            yield self.step("load", slot=slot, offset=0, length=size)
        if size and mapping.opening.has("WRITE") and self.chance(0.7):
            offset = self.rng.choice(OFFSETS) % size
            yield self.step("store", slot=slot, offset=offset, length=min(self.rng.choice(LENGTHS), size - offset), value=next(self.letters))

    # Actions

    def revisit(self) -> Steps:
        """Uses a file in the same way before and after another process changes it, because only then can a cache be wrong."""
        self.focus = self.existing("-" if self.chance(0.8) else "d")[1]
        if not self.focus:
            return
        user = self.process
        use = self.rng.choice(USES)
        changer = self.rng.choice([index for index in self.actors if self.setup.processes[index].user in (0, self.focus.owner)])
        yield from self.act(user, use)
        for _ in range(self.rng.randint(1, 3)):
            yield from self.act(changer, *self.rng.choices(CHANGES, k=self.rng.randint(1, 3)))
            yield from self.act(user, use)
        self.focus = None

    def create(self) -> Steps:
        step, slot = self.opened(self.new_path("-"), "RDWR|CREAT" + self.rng.choice(("", "|EXCL", "|TRUNC")), self.file_mode())
        yield step
        if self.chance(0.8):
            yield self.write_step(slot)
        if self.chance(0.7):
            yield self.step("close", slot=slot)

    def tmpfile(self) -> Steps:
        step, slot = self.opened(self.existing("d")[0], "RDWR|TMPFILE", self.file_mode())
        yield step
        yield self.write_step(slot)
        if self.chance(0.6):
            yield self.step("link", slot=slot, new_path=self.new_path("-"))

    def open(self) -> Steps:
        if len(self.own_descriptors("-dp")) >= MAX_DESCRIPTORS:
            yield from self.close()
        flags = self.rng.choice(("RDONLY", "RDONLY", "WRONLY", "RDWR", "RDWR"))
        if flags != "RDONLY":
            flags += "".join(f"|{flag}" for flag in ("APPEND", "TRUNC", "SYNC") if self.chance(0.1))
        yield self.opened(self.existing("-" if self.chance(0.9) else "dps")[0], flags)[0]

    def close(self) -> Steps:
        if descriptors := self.own_descriptors("-dp"):
            yield self.step("close", slot=self.rng.choice(descriptors).opening.new_slot)

    def read_file(self) -> Steps:
        step, slot = self.opened(self.existing("-")[0], "RDONLY")
        yield from (step, self.step("read", slot=slot, length=2 * max(LARGE)), self.step("close", slot=slot))

    def append(self) -> Steps:
        step, slot = self.opened(self.existing("-")[0], "WRONLY|APPEND")
        yield from (step, self.write_step(slot), self.step("close", slot=slot))

    def write(self) -> Steps:
        steps, slot = self.descriptor("RDONLY")
        yield from (*steps, self.write_step(slot))

    def read(self) -> Steps:
        steps, slot = self.descriptor("WRONLY")
        call = self.rng.choice(("read", "read", "read", "size", "read_sparse"))
        yield from (*steps, self.step(call, slot=slot, **(self.extent() if call == "read" else {})))

    def truncate(self) -> Steps:
        yield from self.on_file("truncate", "-", by_owner=0.2, length=self.extent()["offset"])

    def fallocate(self) -> Steps:
        steps, slot = self.descriptor("RDONLY")
        flags = self.rng.choice(("", "KEEP_SIZE", "PUNCH_HOLE|KEEP_SIZE", "PUNCH_HOLE|KEEP_SIZE", "ZERO_RANGE", "ZERO_RANGE|KEEP_SIZE"))
        yield from (*steps, self.step("fallocate", slot=slot, flags=flags, **self.extent()))

    def fsync(self) -> Steps:
        if descriptors := self.own_descriptors("-d"):
            yield self.step("fsync", slot=self.rng.choice(descriptors).opening.new_slot)

    def mapped_access(self) -> Steps:
        slots = [slot for slot, each in self.state.mappings.items() if each.opening.process == self.process]
        if slots and self.chance(0.7):
            yield from self.load_or_store(self.rng.choice(slots))
            return
        steps, slot = self.descriptor("WRONLY")
        yield from steps
        yield from self.access_mapping(slot)

    def unmap(self) -> Steps:
        if slots := [slot for slot, each in self.state.mappings.items() if each.opening.process == self.process]:
            yield self.step(self.rng.choice(("munmap", "munmap", "msync")), slot=self.rng.choice(slots))

    def lock(self) -> Steps:
        steps, slot = self.descriptor()
        step = self.lock_step(slot, self.rng.choice(("EX", "SH", "UN", "UN")))
        is_test = step.name != "flock" and step.flags in ("EX", "SH") and self.chance(0.4)
        yield from (*steps, replace(step, call="test_lock") if is_test else step)

    def transaction(self) -> Steps:
        """Uses a file under a lock, as a database does."""
        steps, slot = self.descriptor("RDONLY", "WRONLY")
        lock = self.lock_step(slot, "EX")
        yield from (*steps, lock)
        for _ in range(self.rng.randint(1, 3)):
            if self.weights["mapped_access"] and self.chance(0.6):
                yield from self.access_mapping(slot)
            else:
                yield self.write_step(slot) if self.chance(0.5) else self.step("read", slot=slot, length=MAPPING_BYTES)
        yield self.step("close", slot=slot) if self.chance(0.1) else replace(lock, flags="UN" if self.chance(0.95) else "SH")

    def use_record(self) -> Steps:
        """Often keeps the record locked, so that other processes use its neighbors meanwhile."""
        steps, slot = self.descriptor("RDONLY", "WRONLY", "APPEND")
        yield from steps
        if not (descriptor := self.state.descriptors.get(slot)):
            return
        if os.fstat(descriptor.local).st_size < RECORDS * RECORD_BYTES:
            yield self.step("truncate", slot=slot, length=RECORDS * RECORD_BYTES)
        held = sorted(exclusive_records(descriptor))
        start = RECORD_BYTES * self.rng.choice(held or range(RECORDS))
        name = "ofd" if self.lock_interface == "ofd" else "posix"
        lock = self.step("lock", slot=slot, flags="EX", offset=start, length=RECORD_BYTES, name=name)
        if not held:
            yield lock
        is_mapped = self.chance(0.6)
        steps, target = self.mapping(descriptor) if is_mapped else ([], slot)
        yield from steps
        if self.chance(0.6):
            yield self.step("load" if is_mapped else "read", slot=target, offset=start, length=RECORD_BYTES)
        extent: dict[str, Any] = {"offset": start + self.rng.choice((0, 1, 700)), "length": self.rng.choice((1, 100, 800))}
        yield self.step("store" if is_mapped else "write", slot=target, value=next(self.letters), **extent)
        if self.chance(0.5):
            yield replace(lock, flags="UN")

    def mkdir(self) -> Steps:
        yield self.step("mkdir", self.new_path("d"), mode=self.file_mode(is_directory=True))

    def mknod(self) -> Steps:
        yield self.step("mknod", self.new_path("p"), flags=self.rng.choice(("IFO", "IFO", "SOCK", "CHR")), mode=self.file_mode())

    def symlink(self) -> Steps:
        # No target leads upward, so no path can leave the program's directory.
        yield self.step("symlink", self.new_path("l"), value=self.rng.choice(("f0", "f0", "f1", "d0", "d0/f0", "l0")))
        yield self.step("readlink", self.existing("l")[0])

    def link(self) -> Steps:
        path, file = self.existing("-lp")
        yield self.step("link", path, new_path=self.new_path(file.kind if file else "-"))

    def rename(self) -> Steps:
        path, file = self.existing()
        flags = self.rng.choices(("", "NOREPLACE", "EXCHANGE", "WHITEOUT"), (30, 5, 8, 1))[0]
        kind = file.kind if file else "-"
        yield self.step("rename", path, new_path=self.existing(kind)[0] if flags == "EXCHANGE" else self.new_path(kind), flags=flags)

    def remove(self) -> Steps:
        path, file = self.existing()
        is_directory = file is not None and file.kind == "d"
        yield self.step("rmdir" if is_directory != self.chance(0.03) else "unlink", path)

    def list_directory(self) -> Steps:
        descriptors = self.own_descriptors("d")
        if descriptors and self.chance(0.7):
            slot = self.rng.choice(descriptors).opening.new_slot
        else:
            step, slot = self.opened(self.existing("d")[0], "RDONLY|DIRECTORY")
            yield step
        if slot in self.state.descriptors and not self.state.descriptors[slot].is_listing:
            yield self.step("start_listing", slot=slot, length=self.rng.choice((32, 80, 4096)))
        if self.chance(0.7):
            yield self.step("finish_listing", slot=slot, length=self.rng.choice((32, 80, 4096)), flags=self.rng.choice(("", "SEEK")))

    def chdir(self) -> Steps:
        yield self.step("chdir", self.existing("d")[0]) if self.chance(0.5) else self.step("chdir_top")

    def stat(self) -> Steps:
        yield from self.on_file("stat", by_owner=0)

    def access(self) -> Steps:
        yield self.step("access", self.existing()[0], mode=self.rng.randint(1, 7))

    def chmod(self) -> Steps:
        is_directory = self.chance(0.25)
        yield from self.on_file("chmod", "d" if is_directory else "-lpsc", mode=self.file_mode(is_directory))

    def chown(self) -> Steps:
        yield from self.on_file("chown", owner=self.rng.choice((None, None, None, 0, *USERS)), group=self.rng.choice((None, *GROUPS)))

    def utimes(self) -> Steps:
        yield from self.on_file("utimes", by_owner=0.4, time=self.rng.choice(TIMES) if self.chance(0.5) else None)

    def set_acl(self) -> Steps:
        is_default = self.chance(0.25)
        kinds = "d" if is_default and self.chance(0.95) else "-dp"
        yield from self.on_file("setxattr", kinds, by_owner=0.85, name=DEFAULT_ACL if is_default else ACCESS_ACL, value=self.acl())

    def remove_acl(self) -> Steps:
        yield from self.on_file("removexattr", name=self.rng.choice((ACCESS_ACL, ACCESS_ACL, DEFAULT_ACL)))

    def xattr_name(self) -> str:
        return self.rng.choices(XATTRS, (3, 1, 1, 1, 1))[0]

    def set_xattr(self) -> Steps:
        name = self.xattr_name()
        flags = self.rng.choice(("", "", "", "CREATE", "REPLACE"))
        by_owner = 0.3 if name.startswith("user.") else 0.9
        yield from self.on_file("setxattr", by_owner=by_owner, name=name, value=str(self.rng.randrange(30)), flags=flags)

    def remove_xattr(self) -> Steps:
        yield from self.on_file("removexattr", by_owner=0.4, name=self.xattr_name())

    def handle(self) -> Steps:
        """Opening a handle needs a capability in the machine's user namespace, and an overlay has no handles."""
        processes = self.setup.processes
        privileged = [index for index in self.actors if not processes[index].user and not processes[index].in_namespace]
        if not privileged or self.setup.view.lower:
            return
        self.process = self.rng.choice(privileged)
        slots = [slot for slot, (process, _) in self.state.handles.items() if process == self.process]
        if slots and self.chance(0.7):
            slot = next(self.slots)
            yield self.step("open_by_handle", slot=self.rng.choice(slots), new_slot=slot, flags=self.rng.choice(("RDONLY", "RDWR")))
            yield self.step("read", slot=slot, length=MAPPING_BYTES)
            if self.chance(0.7):
                yield self.step("close", slot=slot)
            return
        path, file = self.existing("-")
        if file and file.kind == "-":
            yield self.step("name_to_handle", path, new_slot=next(self.slots))

    def evict(self) -> Steps:
        yield self.step("evict")
