"""The system calls that Python's library lacks. Each raises OSError on failure."""

import ctypes
import mmap
import os
import struct

CLONE_NEWNS = 0x20000
CLONE_NEWUSER = 0x10000000
AT_FDCWD = -100
AT_SYMLINK_NOFOLLOW = 0x100
AT_SYMLINK_FOLLOW = 0x400
AT_EMPTY_PATH = 0x1000
AT_STATX_FORCE_SYNC = 0x2000
STATX_BASIC_STATS = 0x7FF
MS_REC_PRIVATE = 0x44000
MS_SYNC = 4
MNT_FORCE_DETACH = 3
MAX_HANDLE_BYTES = 128
OPEN_TREE_CLONE = 1
MOUNT_ATTR_IDMAP = 0x100000
FSCONFIG_CMD_RECONFIGURE = 7
# These numbers are the same on all architectures.
SYS_OPEN_TREE = 428
SYS_FSCONFIG = 431
SYS_FSPICK = 433
SYS_MOUNT_SETATTR = 442

LIBC = ctypes.CDLL(None, use_errno=True)
for _name in ("mmap", "syscall", "getdents64"):
    getattr(LIBC, _name).restype = ctypes.c_long


def call(name: str, *arguments: object) -> int:
    def convert(argument: object) -> object:
        if isinstance(argument, int):
            return ctypes.c_long(argument)
        return os.fsencode(argument) if isinstance(argument, str) else argument

    result: int = getattr(LIBC, name)(*map(convert, arguments))
    if result == -1:
        raise OSError(ctypes.get_errno(), f"{name}: {os.strerror(ctypes.get_errno())}")
    return result


def isolate_mounts() -> None:
    """Makes later mounts private, so that they end with this process and its children."""
    call("unshare", CLONE_NEWNS)
    call("mount", None, "/", None, MS_REC_PRIVATE, None)


def refresh_attributes(file: str | int, follow: bool = True) -> None:
    """Takes the place of waiting for the attribute cache to expire."""
    flags = AT_STATX_FORCE_SYNC | (0 if follow else AT_SYMLINK_NOFOLLOW)
    where = (file, "", flags | AT_EMPTY_PATH) if isinstance(file, int) else (AT_FDCWD, file, flags)
    # A mount does not see the flag, and may serve one request from its own cache, within the time that the manual allows.
    for _ in range(2):
        call("statx", *where, STATX_BASIC_STATS, ctypes.create_string_buffer(256))


def evict(mount_point: str) -> None:
    """Drops the unused names and inodes of one file system. Unlike `drop_caches`, a reconfiguration spares the others."""
    context = call("syscall", SYS_FSPICK, AT_FDCWD, mount_point, 0)
    try:
        call("syscall", SYS_FSCONFIG, context, FSCONFIG_CMD_RECONFIGURE, None, None, 0)
    finally:
        os.close(context)


def id_mapped_mount(path: str, namespace: int) -> int:
    """Returns a descriptor of a mount that is attached nowhere."""
    tree = call("syscall", SYS_OPEN_TREE, AT_FDCWD, path, OPEN_TREE_CLONE)
    attributes = struct.pack("4Q", MOUNT_ATTR_IDMAP, 0, 0, namespace)
    call("syscall", SYS_MOUNT_SETATTR, tree, "", AT_EMPTY_PATH, attributes, len(attributes))
    return tree


def file_handle(path: str) -> bytes:
    handle = ctypes.create_string_buffer(struct.pack("I", MAX_HANDLE_BYTES), 8 + MAX_HANDLE_BYTES)
    call("name_to_handle_at", AT_FDCWD, path, handle, ctypes.byref(ctypes.c_int()), AT_SYMLINK_FOLLOW)
    return handle.raw


def map_shared(descriptor: int, length: int, is_writable: bool) -> int:
    return call("mmap", None, length, mmap.PROT_READ | (mmap.PROT_WRITE if is_writable else 0), mmap.MAP_SHARED, descriptor, 0)


def copy_memory(destination: object, source: object, length: int) -> int:
    """Copies through a pipe, so that a missing page gives EFAULT instead of SIGBUS."""
    reader, writer = os.pipe()
    try:
        return call("read", reader, destination, call("write", writer, source, length))
    finally:
        os.close(reader)
        os.close(writer)


def read_directory(descriptor: int, buffer_bytes: int) -> list[tuple[str, int, int]]:
    """Returns the name, the type and the following position of the entries that fit into one buffer."""
    buffer = ctypes.create_string_buffer(buffer_bytes)
    length = call("getdents64", descriptor, buffer, buffer_bytes)
    data = buffer.raw[:length]
    entries = []
    while data:
        position, size, kind = struct.unpack_from("=8xqHB", data)
        entries.append((os.fsdecode(data[19:size].partition(b"\0")[0]), kind, position))
        data = data[size:]
    return entries
