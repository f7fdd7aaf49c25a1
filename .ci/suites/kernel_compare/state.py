"""What the test knows about the files, descriptors and caches of a running program.

The local file system supplies the tree, so nothing here predicts a result.
"""

import os
import stat
from dataclasses import dataclass, field

from .program import HOSTS, NAMESPACE_BASE, Process, Setup, Step
from .side import Side

MAX_SYMLINKS = 40
# The calls that act on a symbolic link itself.
NOT_FOLLOWING = {"mkdir", "mknod", "symlink", "readlink", "link", "rename", "unlink", "rmdir", "stat", "refresh"}

# What `flock` locks, in place of a record's number. It does not conflict with record locks.
WHOLE_FILE = -1


@dataclass
class Cache:
    """The state of one file on one host."""

    # What the other host has changed since this one was last guaranteed to see it: "data", "attributes",
    # "permissions" or "owner".
    outdated: set[str] = field(default_factory=set)
    # Which of "owner" and "acl" the other host has changed since this one last looked the file up, even without a cache timeout.
    unseen_changes: set[str] = field(default_factory=set)
    # The outdated names in a directory. Each has the kinds of file for which it may still be cached.
    outdated_names: dict[str, set[str]] = field(default_factory=dict)
    # The descriptors and mappings whose writes may still be buffered.
    unsent: list["Descriptor | Mapping"] = field(default_factory=list)
    # The descriptor that created the file, while it is open, and whether attribute changes wait for it.
    creator: "Descriptor | None" = None
    has_deferred: bool = False
    # The exclusive locks that this host has released since its last write.
    released: set[int] = field(default_factory=set)
    # The records that the other host has written under their locks, and whether it has written without such a lock.
    unseen_records: set[int] = field(default_factory=set)
    has_unseen_unlocked_write: bool = False


@dataclass(eq=False)
class File:
    status: os.stat_result
    caches: dict[str, Cache] = field(default_factory=lambda: {host: Cache() for host in HOSTS})
    # The locked records of each process number or descriptor. True if exclusive.
    locks: dict["int | Descriptor", dict[int, bool]] = field(default_factory=dict)
    was_stored_through_mapping: bool = False
    was_created_unnamed: bool = False
    # Whether the last call to set the local modification time was an `fallocate` that changed neither size nor data.
    was_last_preallocated: bool = False

    @property
    def kind(self) -> str:
        """The first letter in `ls -l`."""
        return stat.filemode(self.status.st_mode)[0]

    @property
    def is_special(self) -> bool:
        return self.kind not in "-dl"

    @property
    def owner(self) -> int:
        return self.status.st_uid % NAMESPACE_BASE


@dataclass(eq=False)
class Descriptor:
    opening: Step
    file: File
    # The test's own O_PATH descriptor of the local file, which also works once the file has no name.
    local: int
    is_open: bool = True
    is_listing: bool = False
    has_listed: bool = False
    # The names that have changed since a listing began. The first one begins with `open`.
    changed_names: set[str] = field(default_factory=set)


@dataclass(eq=False)
class Mapping:
    opening: Step
    descriptor: Descriptor


@dataclass
class Walk:
    """The directories and names that resolve a path, and the file at its end."""

    entries: list[tuple[File, str]]
    file: File | None
    # The positions of the entries that further names follow.
    inner: set[int]


@dataclass
class Operands:
    """A step, with what it refers to before it runs."""

    step: Step
    process: Process
    walks: list[Walk]
    file: File | None
    descriptor: Descriptor | None
    mapping: Mapping | None
    is_id_mapped: bool

    @property
    def files(self) -> list[File]:
        return [file for file in (self.file, *(walk.file for walk in self.walks)) if file]

    @property
    def displaced(self) -> File | None:
        """The file that has the name which the step is to give to another."""
        gives_name = self.step.call in ("rename", "link", "mkdir", "mknod", "symlink") or self.step.has("EXCL")
        return self.walks[-1].file if gives_name else None

    @property
    def removed(self) -> File | None:
        """The file other than a directory that loses a name if the step succeeds."""
        is_replacing = self.step.call == "rename" and self.step.flags in ("", "WHITEOUT") and self.walks[0].file is not self.walks[1].file
        file = self.walks[-1].file if is_replacing or self.step.call == "unlink" else None
        return file if file and file.kind != "d" else None


class State:
    def __init__(self, setup: Setup, local: Side) -> None:
        self.setup = setup
        self.local = local
        self.files: dict[int, File] = {}
        self.descriptors: dict[int | None, Descriptor] = {}
        self.mappings: dict[int | None, Mapping] = {}
        self.handles: dict[int | None, tuple[int, File]] = {}

    def record(self, status: os.stat_result, is_new: bool = False) -> File:
        """A new file can have the inode number of a deleted one."""
        if is_new or status.st_ino not in self.files:
            self.files[status.st_ino] = File(status)
        self.files[status.st_ino].status = status
        return self.files[status.st_ino]

    def working_directory(self, process: int) -> str:
        worker = self.local.workers.get(process)
        return worker.directory if worker else self.local.top("a")

    def tree(self, process: int | None = None) -> dict[str, File]:
        """All paths below a process's working directory, or below the top."""
        top = self.local.top("a") if process is None else self.working_directory(process)
        found = {".": self.record(os.stat(top))}

        def visit(prefix: str) -> None:
            for name in sorted(os.listdir(f"{top}/{prefix}")):
                path = prefix + name
                # An overlay can list a whiteout of its lower layer.
                if os.path.lexists(f"{top}/{path}"):
                    found[path] = self.record(os.lstat(f"{top}/{path}"))
                    if found[path].kind == "d":
                        visit(f"{path}/")

        if found["."].status.st_nlink:
            visit("")
        return found

    def path_of(self, file: File) -> str | None:
        return next((path for path, found in self.tree().items() if found is file), None)

    @property
    def has_overlay(self) -> bool:
        return bool(self.setup.view.lower and self.local.holders)

    def in_upper_layer(self, file: File) -> str | None:
        """Where the local overlay's upper layer has a file."""
        paths = (f"{self.local.directory('a', 'upper')}/{path}" for path, found in self.tree().items() if found is file)
        return next(filter(os.path.lexists, paths), None) if self.has_overlay else None

    def is_from_lower_layer(self, file: File) -> bool:
        if upper := self.in_upper_layer(file):
            return any(name.endswith(".overlay.origin") for name in os.listxattr(upper, follow_symlinks=False))
        return self.has_overlay and self.path_of(file) is not None

    def walk(self, process: int, path: str, follow: bool, is_new: bool = False) -> Walk:
        place = self.working_directory(process)
        file = self.record(os.stat(place))
        entries: list[tuple[File, str]] = []
        names = path.split("/")
        inner: set[int] = set()
        symlinks = 0
        while names:
            name = names.pop(0)
            if file.kind != "d":
                return Walk(entries, None, inner)
            if names:
                inner.add(len(entries))
            entries.append((file, name))
            try:
                status = os.lstat(f"{place}/{name}")
            except OSError:
                return Walk(entries, None, inner)
            if stat.S_ISLNK(status.st_mode) and (names or follow):
                symlinks += 1
                if symlinks > MAX_SYMLINKS:
                    return Walk(entries, None, inner)
                names[:0] = os.readlink(f"{place}/{name}").split("/")
            else:
                place += f"/{name}"
                file = self.record(status, is_new and not names)
        return Walk(entries, file, inner)

    def operands(self, step: Step) -> Operands | None:
        """Returns None if the step lacks its descriptor, mapping, handle or listing."""
        follow = step.has("FOLLOW") or not (step.call in NOT_FOLLOWING or step.has("EXCL"))
        walks = [self.walk(step.process, path, follow) for path in (step.path, step.new_path) if path]
        mapping = self.mappings.get(step.slot)
        descriptor = mapping.descriptor if mapping else self.descriptors.get(step.slot)
        if descriptor:
            # A copy-up can change the inode number.
            descriptor.file = self.record(os.fstat(descriptor.local))
            if step.call == "finish_listing" and not descriptor.is_listing:
                return None
            file: File | None = descriptor.file
        elif step.slot in self.handles:
            file = self.handles[step.slot][1]
        elif step.slot is not None:
            return None
        else:
            file = walks[0].file if walks else None
        process = self.setup.processes[step.process]
        return Operands(step, process, walks, file, descriptor, mapping, self.setup.view.has_id_mapping and process.in_namespace)

    def descriptors_in_use(self) -> set[Descriptor]:
        return {*self.descriptors.values(), *(mapping.descriptor for mapping in self.mappings.values())}

    def hosts_using(self, file: File) -> set[str]:
        return {self.setup.processes[each.opening.process].host for each in self.descriptors_in_use() if each.file is file}

    def forget_processes(self) -> None:
        for descriptor in self.descriptors_in_use():
            os.close(descriptor.local)
        self.descriptors.clear()
        self.mappings.clear()
        self.handles.clear()
        self.files.clear()
