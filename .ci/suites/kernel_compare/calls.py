"""Executes steps in a worker process. The same code runs on the local file system and on the mounts."""

import ctypes
import errno
import fcntl
import os
import stat
import struct
from collections.abc import Callable

from . import linux
from .program import ACCESS_ACL, CAPABILITY, DEFAULT_ACL, MAPPING_BYTES, Error, Step

FLAGS = {
    "NOREPLACE": 1, "EXCHANGE": 2, "WHITEOUT": 4,
    "KEEP_SIZE": 1, "PUNCH_HOLE": 2, "ZERO_RANGE": 16,
    "CREATE": os.XATTR_CREATE, "REPLACE": os.XATTR_REPLACE,
}
ACL_TAGS = {"u": 1, "g": 4, "m": 16, "o": 32}  # the tag of a named entry is twice as large
NO_ID = 0xFFFFFFFF
# Programs set times outside this range, so a time within it comes from a clock.
CLOCK_TIMES = range(1_500_000_000 * 10**9, 4_000_000_000 * 10**9)
LOCK_LAYOUT = "hhqqi4x"

Attributes = dict[str, object]


def outcome(action: Callable[[], object]) -> object:
    try:
        return action()
    except OSError as error:
        return Error(errno.errorcode[error.errno or errno.EIO])


def bits(step: Step) -> int:
    return sum(FLAGS[flag] if flag in FLAGS else getattr(os, f"O_{flag}") for flag in step.flags.split("|") if flag)


def runs(data: bytes) -> str:
    """Describes data without loss as runs of equal bytes. Each write has its own letter, and `_` is a zero byte."""
    words = []
    while data:
        rest = data.lstrip(data[:1])
        letter = repr(data[:1])[2:-1] if data[0] else "_"
        words.append(f"{letter}*{len(data) - len(rest)}")
        data = rest
    return " ".join(words) or "empty"


def encode_xattr(name: str, value: str) -> bytes:
    if name == CAPABILITY:
        return struct.pack("<5I", 0x2000001, 1 << int(value), 0, 0, 0)
    if name not in (ACCESS_ACL, DEFAULT_ACL):
        return value.encode()
    encoded = struct.pack("<I", 2)
    for entry in filter(None, value.split(",")):
        tag, number, permissions = entry.split(":")
        encoded += struct.pack("<HHI", ACL_TAGS[tag] * (2 if number else 1), int(permissions), int(number or NO_ID))
    return encoded


def decode_xattr(name: str, value: bytes) -> str:
    if name not in (ACCESS_ACL, DEFAULT_ACL):
        return value.hex() if name == CAPABILITY else value.decode("latin-1")
    letters = {tag * factor: letter for letter, tag in ACL_TAGS.items() for factor in (1, 2)}
    entries = struct.iter_unpack("<HHI", value[4:])
    return ",".join(f"{letters[tag]}:{'' if number == NO_ID else number}:{permissions}" for tag, permissions, number in entries)


def attributes(file: str | int) -> Attributes:
    """Does not follow a symbolic link."""
    follow = isinstance(file, int)
    status = os.stat(file, follow_symlinks=follow)
    found: Attributes = {
        "mode": stat.filemode(status.st_mode),
        "owner": status.st_uid,
        "group": status.st_gid,
        "links": status.st_nlink,
        "mtime": "now" if status.st_mtime_ns in CLOCK_TIMES else status.st_mtime_ns,
    }
    if not stat.S_ISDIR(status.st_mode):  # POSIX leaves the size of a directory unspecified
        found["size"] = status.st_size

    def read(name: str) -> object:
        return outcome(lambda: decode_xattr(name, os.getxattr(file, name, follow_symlinks=follow)))

    listed = os.listxattr(file, follow_symlinks=follow)
    found.update((name, read(name)) for name in listed)
    # The kernel caches ACLs, but not the list of names, so the two can disagree.
    for name in (ACCESS_ACL, DEFAULT_ACL):
        if name not in listed and not isinstance(value := read(name), Error):
            found[f"unlisted {name}"] = value
    return found


def tree(top: str) -> dict[str, Attributes]:
    """Describes everything at and below `top`."""
    found: dict[str, Attributes] = {}
    first_names: dict[tuple[int, int], str] = {}

    def visit(name: str) -> None:
        path = f"{top}/{name}"
        linux.refresh_attributes(path, follow=False)
        status = os.lstat(path)
        found[name] = attributes(path)
        if stat.S_ISDIR(status.st_mode):
            for child in sorted(os.listdir(path)):
                visit(os.path.normpath(f"{name}/{child}"))
            return
        found[name]["first name"] = first_names.setdefault((status.st_dev, status.st_ino), name)
        if stat.S_ISLNK(status.st_mode):
            found[name]["target"] = os.readlink(path)
        elif stat.S_ISREG(status.st_mode):
            with open(path, "rb") as file:
                found[name]["data"] = runs(file.read())

    visit(".")
    return found


class Calls:
    """The state of one process, with a method for each kind of step."""

    def __init__(self) -> None:
        self.top = os.open("/proc/self/cwd", os.O_PATH)  # "." would need search permission
        self.descriptors: dict[int | None, int] = {}
        self.mappings: dict[int | None, int] = {}
        self.handles: dict[int | None, bytes] = {}
        self.listed: dict[int | None, list[tuple[str, int, int]]] = {}

    def run(self, step: Step) -> object:
        return outcome(lambda: getattr(self, step.call)(step))

    def file(self, step: Step) -> str | int:
        return step.path or self.descriptors[step.slot]

    def finish(self) -> list[object]:
        """Stores and closes everything, and returns the errors."""
        steps = [Step(0, call, slot=slot) for slot in self.mappings for call in ("msync", "munmap")]
        steps += [Step(0, "close", slot=slot) for slot in self.descriptors]
        return [(step.call, result) for step in steps if (result := self.run(step))]

    # Descriptors

    def open(self, step: Step) -> None:
        self.descriptors[step.new_slot] = os.open(step.path, bits(step) | os.O_NONBLOCK, step.mode or 0)

    def reopen(self, step: Step) -> None:
        os.close(os.open(step.path, os.O_RDONLY | os.O_NONBLOCK))

    def close(self, step: Step) -> None:
        os.close(self.descriptors.pop(step.slot))

    def name_to_handle(self, step: Step) -> None:
        self.handles[step.new_slot] = linux.file_handle(step.path)

    def open_by_handle(self, step: Step) -> None:
        mount = os.open(f"/proc/self/fd/{self.top}", os.O_RDONLY)
        try:
            self.descriptors[step.new_slot] = linux.call("open_by_handle_at", mount, self.handles[step.slot], bits(step))
        finally:
            os.close(mount)

    def chdir(self, step: Step) -> None:
        os.chdir(step.path)

    def chdir_top(self, _: Step) -> None:
        os.fchdir(self.top)

    # Names

    def mkdir(self, step: Step) -> None:
        os.mkdir(step.path, step.mode or 0)

    def mknod(self, step: Step) -> None:
        os.mknod(step.path, getattr(stat, f"S_IF{step.flags}") | (step.mode or 0), os.makedev(1, 3))

    def symlink(self, step: Step) -> None:
        os.symlink(step.value, step.path)

    def readlink(self, step: Step) -> str:
        return os.readlink(step.path)

    def link(self, step: Step) -> None:
        source = step.path or f"/proc/self/fd/{self.descriptors[step.slot]}"
        linux.call("linkat", linux.AT_FDCWD, source, linux.AT_FDCWD, step.new_path, 0 if step.path else linux.AT_SYMLINK_FOLLOW)

    def rename(self, step: Step) -> None:
        linux.call("renameat2", linux.AT_FDCWD, step.path, linux.AT_FDCWD, step.new_path, bits(step))

    def unlink(self, step: Step) -> None:
        os.unlink(step.path)

    def rmdir(self, step: Step) -> None:
        os.rmdir(step.path)

    def start_listing(self, step: Step) -> None:
        os.lseek(self.descriptors[step.slot], 0, os.SEEK_SET)
        self.listed[step.slot] = []
        self.listed[step.slot] = linux.read_directory(self.descriptors[step.slot], step.length or 0)

    def finish_listing(self, step: Step) -> Attributes:
        """Returns the types under which each name has appeared. With SEEK, it first returns to the second entry."""
        entries = self.listed.pop(step.slot)
        if step.has("SEEK") and entries:
            del entries[1:]
            os.lseek(self.descriptors[step.slot], entries[0][2], os.SEEK_SET)
        while more := linux.read_directory(self.descriptors[step.slot], step.length or 0):
            entries += more
        return {name: "".join(stat.filemode(kind << 12)[0] for other, kind, _ in entries if other == name) for name, _, _ in entries}

    # Attributes

    def stat(self, step: Step) -> Attributes:
        return attributes(self.file(step))

    def refresh(self, step: Step) -> None:
        linux.refresh_attributes(self.file(step), follow=step.has("FOLLOW"))

    def access(self, step: Step) -> None:
        linux.call("access", step.path, step.mode or 0)

    def chmod(self, step: Step) -> None:
        os.chmod(self.file(step), step.mode or 0)

    def chown(self, step: Step) -> None:
        os.chown(self.file(step), -1 if step.owner is None else step.owner, -1 if step.group is None else step.group)

    def utimes(self, step: Step) -> None:
        if step.time is None:
            os.utime(self.file(step))
        else:
            os.utime(self.file(step), ns=(step.time, step.time))

    def setxattr(self, step: Step) -> None:
        os.setxattr(self.file(step), step.name, encode_xattr(step.name, step.value), bits(step))

    def removexattr(self, step: Step) -> None:
        os.removexattr(self.file(step), step.name)

    # Data

    def read(self, step: Step) -> str:
        return runs(os.pread(self.descriptors[step.slot], step.length or 0, step.offset or 0))

    def size(self, step: Step) -> int:
        return os.fstat(self.descriptors[step.slot]).st_size

    def read_sparse(self, step: Step) -> str:
        """Reads as `cp` does. File systems may report different holes, but never data as a hole."""
        descriptor = self.descriptors[step.slot]
        size = os.lseek(descriptor, 0, os.SEEK_END)
        data = b""
        while len(data) < size:
            try:
                start = os.lseek(descriptor, len(data), os.SEEK_DATA)
            except OSError as error:
                if error.errno != errno.ENXIO:
                    raise
                break
            piece = os.pread(descriptor, max(os.lseek(descriptor, start, os.SEEK_HOLE) - start, 0), start)
            if not piece:
                return f"no data at {start}, where SEEK_DATA points"
            data = data.ljust(start, b"\0") + piece
        return runs(data.ljust(size, b"\0"))

    def write(self, step: Step) -> int:
        return os.pwrite(self.descriptors[step.slot], step.value.encode() * (step.length or 0), step.offset or 0)

    def truncate(self, step: Step) -> None:
        os.truncate(self.file(step), step.length or 0)

    def fallocate(self, step: Step) -> None:
        linux.call("fallocate", self.descriptors[step.slot], bits(step), step.offset, step.length)

    def fsync(self, step: Step) -> None:
        os.fsync(self.descriptors[step.slot])

    def mmap(self, step: Step) -> None:
        self.mappings[step.new_slot] = linux.map_shared(self.descriptors[step.slot], MAPPING_BYTES, step.has("WRITE"))

    def load(self, step: Step) -> str:
        buffer = ctypes.create_string_buffer(step.length or 0)
        length = linux.copy_memory(buffer, self.mappings[step.slot] + (step.offset or 0), len(buffer))
        return runs(buffer.raw[:length])

    def store(self, step: Step) -> int:
        data = step.value.encode() * (step.length or 0)
        return linux.copy_memory(self.mappings[step.slot] + (step.offset or 0), data, len(data))

    def msync(self, step: Step) -> None:
        linux.call("msync", self.mappings[step.slot], MAPPING_BYTES, linux.MS_SYNC)

    def munmap(self, step: Step) -> None:
        linux.call("munmap", self.mappings.pop(step.slot), MAPPING_BYTES)

    # Locks. The name is the interface: posix, ofd or flock.

    def record_lock(self, step: Step, command: str) -> bytes:
        kind = fcntl.F_WRLCK if step.has("EX") else fcntl.F_RDLCK if step.has("SH") else fcntl.F_UNLCK
        request = struct.pack(LOCK_LAYOUT, kind, os.SEEK_SET, step.offset or 0, step.length or 0, 0)
        number: int = getattr(fcntl, f"F_OFD_{command}" if step.name == "ofd" else f"F_{command}")
        return fcntl.fcntl(self.descriptors[step.slot], number, request)

    def lock(self, step: Step) -> None:
        if step.name == "flock":
            kind = fcntl.LOCK_EX if step.has("EX") else fcntl.LOCK_SH if step.has("SH") else fcntl.LOCK_UN
            fcntl.flock(self.descriptors[step.slot], kind | (0 if step.has("WAIT") else fcntl.LOCK_NB))
        else:
            self.record_lock(step, "SETLKW" if step.has("WAIT") else "SETLK")

    def test_lock(self, step: Step) -> str:
        """Which of several conflicting locks the kernel reports is unspecified."""
        return "free" if struct.unpack(LOCK_LAYOUT, self.record_lock(step, "GETLK"))[0] == fcntl.F_UNLCK else "locked"
