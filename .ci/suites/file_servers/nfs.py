"""An NFS client that needs no support from the kernel: the synchronous calls of libnfs 4."""

import ctypes
import errno
import fcntl
import os
import pwd
import struct
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import byref, c_char_p, c_int, c_uint32, c_uint64, c_void_p
from functools import cache

from ..harness.process import Failure
from .host import DEADLINE, EXPORT


class Entry(ctypes.Structure):
    """The start of `struct nfsdirent`."""

    _fields_ = (("next", c_void_p), ("name", c_char_p))


class Handle(ctypes.Structure):
    """The start of `struct nfsfh`."""

    _fields_ = (("length", c_int), ("bytes", c_void_p))


class Lock(ctypes.Structure):
    """`struct nfs4_flock`."""

    _fields_ = (("kind", c_int), ("whence", c_int), ("pid", c_uint32), ("start", c_uint64), ("length", c_uint64))


@cache
def libnfs() -> ctypes.CDLL:
    library = ctypes.CDLL("libnfs.so.13")
    library.nfs_init_context.restype = c_void_p
    library.nfs_get_rpc_context.restype = c_void_p
    library.nfs_get_error.restype = c_char_p
    library.nfs_readdir.restype = ctypes.POINTER(Entry)
    return library


class Nfs:
    """Mounts a directory of the export. All paths are resolved from that directory's file handle."""

    def __init__(self, version: int, user: str, directory: str = "", group: int | None = None) -> None:
        self.version, self.context = version, c_void_p(libnfs().nfs_init_context())
        account = pwd.getpwnam(user)
        libnfs().nfs_set_version(self.context, version)
        libnfs().nfs4_set_client_name(self.context, uuid.uuid4().hex.encode())
        libnfs().nfs_set_uid(self.context, account.pw_uid)
        # libnfs sends no supplementary groups.
        libnfs().nfs_set_gid(self.context, EXPORT.stat().st_gid if group is None else group)
        libnfs().nfs_set_dircache(self.context, 0)
        libnfs().nfs_set_timeout(self.context, DEADLINE * 1000)
        self.call("mount", "127.0.0.1", str(EXPORT / directory))
        # Only version 3 reconnects by default.
        libnfs().rpc_set_autoreconnect(c_void_p(libnfs().nfs_get_rpc_context(self.context)), -1)

    def call(self, name: str, *arguments: object) -> int:
        encoded = [argument.encode() if isinstance(argument, str) else argument for argument in arguments]
        result: int = libnfs()[f"nfs_{name}"](self.context, *encoded)
        if result < 0:
            detail = libnfs().nfs_get_error(self.context).decode(errors="replace")
            raise Failure(f"NFS version {self.version}, {name}: {errno.errorcode.get(-result)}: {detail}")
        return result

    def open(self, path: str, flags: int = os.O_RDWR) -> "NfsFile":
        handle = c_void_p()
        if flags & os.O_CREAT:
            self.call("create", path, flags, 0o660, byref(handle))
        else:
            self.call("open", path, flags, byref(handle))
        return NfsFile(self, handle)

    @contextmanager
    def opened(self, path: str, flags: int = os.O_RDWR) -> Iterator["NfsFile"]:
        file = self.open(path, flags)
        yield file
        file.close()

    def put(self, path: str, content: bytes) -> None:
        with self.opened(path, os.O_RDWR | os.O_CREAT) as file:
            file.write(content)

    def get(self, path: str) -> bytes:
        with self.opened(path, os.O_RDONLY) as file:
            return file.read()

    def names(self, path: str) -> list[str]:
        directory, names = c_void_p(), []
        self.call("opendir", path, byref(directory))
        while entry := libnfs().nfs_readdir(self.context, directory):
            names.append(entry.contents.name.decode())
        libnfs().nfs_closedir(self.context, directory)
        return sorted(name for name in names if name not in (".", ".."))


class NfsFile:
    PIECE = 1 << 18

    def __init__(self, client: Nfs, handle: c_void_p) -> None:
        self.client, self.handle = client, handle
        self.has_tried_lock = False
        self.locks: list[tuple[int, int]] = []

    def read(self) -> bytes:
        content, buffer = b"", ctypes.create_string_buffer(self.PIECE)
        while length := self.client.call("pread", self.handle, c_uint64(len(content)), c_uint64(self.PIECE), buffer):
            content += buffer.raw[:length]
        return content

    def write(self, content: bytes) -> None:
        """Writes from the start of the file, and commits."""
        offset, size = 0, self.PIECE if self.client.version == 3 else 2048  # libnfs cannot encode larger writes of version 4
        while piece := content[offset : offset + size]:
            offset += self.client.call("pwrite", self.handle, c_uint64(offset), c_uint64(len(piece)), piece)
        self.client.call("fsync", self.handle)

    def redirect(self, old_inode: int, new_inode: int) -> None:
        """Changes the inode number in the handle."""
        handle = Handle.from_address(self.handle.value or 0)
        old, new = (struct.pack("II", inode >> 32, inode & 0xFFFFFFFF) for inode in (old_inode, new_inode))
        ctypes.memmove(handle.bytes + ctypes.string_at(handle.bytes, handle.length).index(old), new, len(new))

    def stat(self) -> None:
        self.client.call("fstat64", self.handle, ctypes.create_string_buffer(256))

    def set_lock(self, kind: int, offset: int, length: int) -> None:
        self.client.call("fcntl", self.handle, 0, byref(Lock(kind, os.SEEK_SET, 1, offset, length)))

    def try_lock(self, offset: int, length: int) -> bool:
        self.has_tried_lock = True
        try:
            self.set_lock(fcntl.F_WRLCK, offset, length)
        except Failure as error:
            # libnfs maps this status to no errno of its own.
            if "NFS4ERR_DENIED" not in str(error):
                raise
            return False
        self.locks.append((offset, length))
        return True

    def close(self) -> None:
        for offset, length in self.locks:
            self.set_lock(fcntl.F_UNLCK, offset, length)
        # After a lock request, libnfs sends a wrong sequence number with CLOSE.
        if not self.has_tried_lock:
            self.client.call("close", self.handle)
