# mypy: disable-error-code="import-not-found,import-untyped"
"""SMB clients: Samba's own programs, and smbprotocol for byte-range locks, which smbclient cannot take with SMB 2."""

import re
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from smbprotocol import open as smb2
from smbprotocol.connection import Connection
from smbprotocol.exceptions import SMBResponseException
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect

from ..harness.process import Failure
from .host import PASSWORD, run


class Smb:
    def __init__(self, user: str, share: str = "projects") -> None:
        self.user, self.address = user, f"//127.0.0.1/{share}"
        self.login = (f"--user={user}%{PASSWORD}", self.address)

    def command(self, command: str) -> str:
        """Runs one command of smbclient, whose exit code misses some errors."""
        output = run("smbclient", *self.login, "--command", command).decode()
        if "NT_STATUS_" in output:
            raise Failure(f"{command}: {output}")
        return output

    def put(self, name: str, content: bytes) -> None:
        with tempfile.NamedTemporaryFile() as local:
            Path(local.name).write_bytes(content)
            self.command(f"put {local.name} {name}")

    def get(self, name: str) -> bytes:
        with tempfile.NamedTemporaryFile() as local:
            self.command(f"get {name} {local.name}")
            return Path(local.name).read_bytes()

    def acl(self, name: str, *options: str) -> str:
        return run("smbcacls", *self.login, name, *options).decode()

    def versions(self, name: str) -> list[str]:
        """Returns the times of a file's previous versions, oldest first."""
        return sorted(set(re.findall(r"^@GMT-[\d.-]+", self.command(f"allinfo {name}"), re.MULTILINE)))

    @contextmanager
    def open(self, name: str, exclusive: bool = False) -> Iterator["SmbFile"]:
        connection = Connection(uuid.uuid4(), "127.0.0.1")
        connection.connect()
        try:
            session = Session(connection, self.user, PASSWORD, auth_protocol="ntlm")
            session.connect()
            tree = TreeConnect(session, self.address.replace("/", "\\"))
            tree.connect()
            file = smb2.Open(tree, name)
            file.create(
                smb2.ImpersonationLevel.Impersonation,
                smb2.FilePipePrinterAccessMask.GENERIC_READ | smb2.FilePipePrinterAccessMask.GENERIC_WRITE,
                smb2.FileAttributes.FILE_ATTRIBUTE_NORMAL,
                0 if exclusive else smb2.ShareAccess.FILE_SHARE_READ | smb2.ShareAccess.FILE_SHARE_WRITE,
                smb2.CreateDisposition.FILE_OPEN,
                smb2.CreateOptions.FILE_NON_DIRECTORY_FILE,
                oplock_level=smb2.RequestedOplockLevel.SMB2_OPLOCK_LEVEL_BATCH,
            )
            yield SmbFile(file)
        finally:
            connection.disconnect()


class SmbFile:
    def __init__(self, file: smb2.Open) -> None:
        self.file = file

    def try_lock(self, offset: int, length: int) -> bool:
        element = smb2.SMB2LockElement()
        element["offset"], element["length"] = offset, length
        element["flags"] = smb2.LockFlags.SMB2_LOCKFLAG_EXCLUSIVE_LOCK | smb2.LockFlags.SMB2_LOCKFLAG_FAIL_IMMEDIATELY
        try:
            self.file.lock([element])
        except SMBResponseException as error:
            if error.status not in (0xC0000054, 0xC0000055):  # FILE_LOCK_CONFLICT, LOCK_NOT_GRANTED
                raise
            return False
        return True
