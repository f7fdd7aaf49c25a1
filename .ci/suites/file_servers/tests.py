"""The claims of the guide to Samba and NFS-Ganesha, one test for each."""

import fcntl
import os
import pwd
import struct
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import Protocol

from ..harness.process import Failure, require
from .host import OTHER, OTHER_MOUNT, Host, describe, follow, refusal, run, until
from .nfs import Nfs
from .smb import Smb

Test = Callable[[Host], None]
ANN, BOB = Smb("ann"), Smb("bob")
DENIAL = r"ACL:LOCALHOST\bob:DENIED/0x0/W"


def stored(name: str) -> bytes:
    """Reads a file from the cluster, past all mounts."""
    return run("cairn", "cat", f"/projects/{name}")


def create(name: str, content: bytes) -> None:
    """Creates a file for the group, on the other host."""
    (OTHER / name).write_bytes(content)
    (OTHER / name).chmod(0o660)


def smb_stores_files(_: Host) -> None:
    content = os.urandom(3 << 20)
    ANN.command("mkdir plans")
    ANN.put("plans/draft", content)
    require(stored("plans/draft") == content, "the cluster has another file")
    require((OTHER / "plans/draft").owner() == "ann", "the file has another owner")
    BOB.command("rename plans/draft plans/Final")
    require(BOB.get("PLANS/FINAL") == content, "another member of the group reads another file")
    (OTHER / "plans/Final").write_bytes(b"changed")
    until("Samba sees another host's change", lambda: BOB.get("plans/Final") == b"changed")
    with ANN.open("plans\\Final") as file:
        require(file.file.oplock_level == 0, "a client may cache the file")
    BOB.command("rm plans/Final")
    BOB.command("rmdir plans")
    require(b"plans" not in run("cairn", "ls", "/projects"), "the directory remains")


def windows_acls_are_stored_and_inherited(_: Host) -> None:
    ann, bob, office = Smb("ann", "office"), Smb("bob", "office"), OTHER_MOUNT / "office"
    ann.command("mkdir board")
    ann.put("board/minutes", b"first")
    bob.put("board/minutes", b"second")
    ann.acl("board/minutes", "--add", DENIAL)
    ann.put("board/minutes", b"third")
    require(DENIAL in ann.acl("board/minutes"), "a write has removed the entry")
    require("ACCESS_DENIED" in refusal(lambda: bob.put("board/minutes", b"more")), "the write failed for another reason")
    require(os.getxattr(office / "board/minutes", "security.NTACL"), "another host does not see the ACL")

    ann.command("mkdir private")
    ann.acl("private", "--set", r"REVISION:1,ACL:LOCALHOST\ann:ALLOWED/OI|CI/FULL,ACL:LOCALHOST\bob:ALLOWED/OI|CI/READ")
    ann.put("private/salaries", b"numbers")
    require(bob.get("private/salaries") == b"numbers", "the inherited entry does not allow reading")
    require("ACCESS_DENIED" in refusal(lambda: bob.put("private/salaries", b"more")), "the write failed for another reason")
    # Samba also stores the closest POSIX ACL, which Cairn's own interfaces obey.
    as_bob = ("setpriv", "--reuid=bob", "--regid=bob", "--init-groups")
    require(run(*as_bob, "cat", office / "private/salaries") == b"numbers", "the mount does not allow reading")
    require("denied" in refusal(lambda: run(*as_bob, "tee", office / "private/salaries")), "tee failed for another reason")


def snapshots_are_previous_versions(_: Host) -> None:
    shares = [(Smb("ann", share), Smb("bob", share)) for share in ("projects", "office")]
    for ann, _bob in shares:
        ann.command("mkdir history")
        ann.put("history/report", b"old")
        ann.put("history/deleted", b"gone")
    follow("Previous Versions")
    for ann, bob in shares:
        version = until("the schedule has taken a snapshot", partial(ann.versions, "history/report"))[0]
        ann.put("history/report", b"new")
        ann.command("rm history/deleted")
        require(bob.get(f"{version}/history/report") == b"old", "the previous version differs")
        require(bob.get(f"{version}/history/deleted") == b"gone", "the deleted file differs")
        require("WRITE_PROTECTED" in refusal(partial(ann.put, f"{version}/history/report", b"forged")), "another error")
        require(ann.get("history/report") == b"new", "the current version differs")


def streams_are_stored(_: Host) -> None:
    finder_info = struct.pack(">4sIII32s12x", b"AFP", 0x100, 0, 0x80000000, b"TEXTttxt")
    streams = {"Zone.Identifier": b"[ZoneTransfer]", "AFP_AfpInfo": finder_info, "AFP_Resource": os.urandom(100_000)}
    streams["largest"] = os.urandom(16 * 1024 - 1)
    ANN.put("photo", b"pixels")
    for name, content in streams.items():
        ANN.put(f"photo:{name}", content)
    ANN.command("rename photo picture")
    for name, content in streams.items():
        require(BOB.get(f"picture:{name}") == content, f"the stream {name} differs")
    refusal(lambda: ANN.put("picture:large", os.urandom(16 * 1024)))
    require(stored("picture") == b"pixels", "the file differs")


def nfs_stores_files(_: Host) -> None:
    names = [f"{number:03}-{'long' * 20}" for number in range(150)]  # several replies
    (OTHER / "many").mkdir()
    for name in names:
        (OTHER / "many" / name).touch()
    for version in (3, 4):
        nfs, top, content = Nfs(version, "ann"), f"nfs{version}", os.urandom(600_000)
        nfs.call("mkdir", f"/{top}")
        with nfs.opened(f"/{top}/draft", os.O_RDWR | os.O_CREAT) as file:
            file.write(content)
            require(stored(f"{top}/draft") == content, "a commit has not stored the file")
        require((OTHER / top / "draft").owner() == "ann", "the file has another owner")
        nfs.call("chmod", f"/{top}/draft", 0o640)
        nfs.call("rename", f"/{top}/draft", f"/{top}/final")
        require(nfs.get(f"/{top}/final") == content == BOB.get(f"{top}/final"), "NFS or SMB reads another file")
        require(nfs.names(f"/{top}") == ["final"] and nfs.names("/many") == names, "a listing differs")
        (OTHER / top / "final").write_bytes(b"changed")
        (OTHER / top / "added").touch()
        require(nfs.names(f"/{top}") == ["added", "final"], "the listing lacks another host's file")
        until("Ganesha sees another host's change", partial(lambda nfs, top: nfs.get(f"/{top}/final") == b"changed", nfs, top))
        nfs.call("unlink", f"/{top}/final")
        refusal(partial(stored, f"{top}/final"))


def nfs_checks_only_the_mode(_: Host) -> None:
    for name in ("plain", "with-acl"):
        create(name, b"text")
    (OTHER / "plain").chmod(0o640)
    run("setfacl", "--modify", "group::-,user:ann:rw", OTHER / "with-acl")
    for version in (3, 4):
        bob = Nfs(version, "bob")
        require(bob.get("/plain") == b"text", "the group cannot read")
        require("ACCES" in refusal(partial(bob.open, "/plain")), "opening for writing failed for another reason")
        require("ACCES" in refusal(partial(Nfs(version, "root", group=0).get, "/plain")), "root failed for another reason")
        # The guide warns of this.
        require(bob.get("/with-acl") == b"text", "Ganesha obeys ACLs")


def nfs_handles_are_confined_to_the_export(_: Host) -> None:
    files = [OTHER / "first", OTHER / "second", OTHER_MOUNT / "office/outside"]
    for file in files:
        file.write_bytes(file.name.encode())
    first, second, outside = (file.stat().st_ino for file in files)
    handle = Nfs(3, "ann").open("/first", os.O_RDONLY)
    handle.redirect(first, second)
    require(handle.read() == b"second", "the test cannot construct handles")
    handle.redirect(second, outside)
    require("STALE" in refusal(handle.stat), "the handle fails for another reason")


def nfs_needs_a_privileged_port(_: Host) -> None:
    for version in (3, 4):
        Nfs(version, "ann").names("/")
        os.seteuid(pwd.getpwnam("bob").pw_uid)
        try:
            error = refusal(partial(Nfs, version, "ann"))
        finally:
            os.seteuid(0)
        require(f"NFS version {version}, mount" in error, f"it failed for another reason: {error}")


class Lockable(Protocol):
    def try_lock(self, offset: int, length: int) -> bool: ...


class LocalFile:
    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor

    def try_lock(self, offset: int, length: int) -> bool:
        try:
            fcntl.lockf(self.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, length, offset)
        except BlockingIOError:
            return False
        return True


@contextmanager
def on_other_host(name: str) -> Iterator[LocalFile]:
    with (OTHER / name).open("r+b") as file:
        yield LocalFile(file.fileno())


def byte_range_locks_cover_all_protocols(_: Host) -> None:
    openers: dict[str, Callable[[str], AbstractContextManager[Lockable]]] = {
        "smb": ANN.open,
        "nfs": lambda name: Nfs(4, "ann").opened(f"/{name}"),
        "mount": on_other_host,
    }
    for holder, rival in ((holder, rival) for holder in openers for rival in openers if (holder, rival) != ("mount", "mount")):
        name = f"{holder}-before-{rival}"
        create(name, bytes(100))
        with openers[holder](name) as first:
            require(first.try_lock(0, 10), f"{name}: the first lock was refused")
            with openers[rival](name) as second:
                require(not second.try_lock(5, 10), f"{name}: both hold the range")
            with openers[rival](name) as second:
                require(second.try_lock(50, 10), f"{name}: another range was refused")
            if rival == "smb":
                require("LOCK_CONFLICT" in refusal(partial(BOB.get, name)), f"{name}: the read failed for another reason")

        def is_released(name: str = name, rival: str = rival) -> bool:
            with openers[rival](name) as file:
                return file.try_lock(0, 10)

        until(f"{name}: the lock is released", is_released)


def share_modes_cover_only_samba(_: Host) -> None:
    create("budget", b"first")
    with ANN.open("budget", exclusive=True):
        require("SHARING_VIOLATION" in refusal(lambda: BOB.get("budget")), "the read failed for another reason")
        (OTHER / "budget").write_bytes(b"second")
        nfs = Nfs(4, "bob")
        until("NFS reads the change", lambda: nfs.get("/budget") == b"second")


def handles_survive_a_restart(host: Host) -> None:
    """Must be last, because Ganesha then refuses to open files during its grace period."""
    (OTHER / "deep/down").mkdir(parents=True)
    for name in ("kept", "deleted"):
        create(f"deep/down/{name}", name.encode())
    office = Smb("ann", "office")
    office.put("labelled", b"text")
    office.acl("labelled", "--add", DENIAL)
    nfs3, nfs4 = Nfs(3, "ann"), Nfs(4, "ann", "deep/down")
    kept, deleted = nfs3.open("/deep/down/kept"), nfs3.open("/deep/down/deleted")
    kept.write(b"before")

    host.kill_servers()
    host.remount()
    (OTHER / "deep").rename(OTHER / "moved")
    (OTHER / "moved/down/deleted").unlink()
    host.start_servers()

    require(kept.read() == b"before", "the handle leads to another file")
    kept.write(b"afterwards")
    require(stored("moved/down/kept") == b"afterwards", "the write went elsewhere")
    require("ESTALE" in refusal(deleted.stat), "the deleted file fails for another reason")
    require(nfs4.names("/") == ["kept"], "the handle leads to another directory")
    require(DENIAL in office.acl("labelled"), "the Windows ACL is lost")


TESTS: list[Test] = [
    smb_stores_files,
    windows_acls_are_stored_and_inherited,
    snapshots_are_previous_versions,
    streams_are_stored,
    nfs_stores_files,
    nfs_checks_only_the_mode,
    nfs_handles_are_confined_to_the_export,
    nfs_needs_a_privileged_port,
    byte_range_locks_cover_all_protocols,
    share_modes_cover_only_samba,
    handles_survive_a_restart,
]


def select(names: list[str]) -> list[Test]:
    known = [test.__name__ for test in TESTS]
    if unknown := [name for name in names if name not in known]:
        sys.exit(f"unknown test {unknown[0]}; choose from {', '.join(known)}")
    return [test for test in TESTS if not names or test.__name__ in names]


def run_all(programs: Path, tests: list[Test]) -> int:
    failures = 0
    try:
        host = Host(programs)
    except (Failure, OSError, subprocess.SubprocessError):
        print(describe(), traceback.format_exc(), "FAILED to start", sep="\n")
        return 1
    for test in tests:
        began = time.monotonic()
        try:
            test(host)
            print(f"ok  {test.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
        except (Failure, OSError, subprocess.SubprocessError):
            failures += 1
            print(f"FAILED  {test.__name__}\n{traceback.format_exc()}", flush=True)
    if failures:
        print(describe(), f"{failures} of {len(tests)} tests failed", sep="\n")
    return 1 if failures else 0
