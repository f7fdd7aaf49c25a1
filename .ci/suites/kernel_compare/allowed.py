"""The table of allowed differences. A row needs a statement in the manual; anything else is a fault."""

import os
import stat
from collections.abc import Callable
from dataclasses import dataclass

from .consistency import ATTRIBUTE_CHANGES, OPENS
from .program import ACCESS_ACL, CAPABILITY, XATTRS, Error, Step, other_host
from .state import Descriptor, File, Operands, State


@dataclass(frozen=True)
class Allowance:
    # A section of docs/reference/posix-compatibility.md or docs/guides/mount.md, and what it says.
    section: str
    statement: str
    # Whether programs leave a step out.
    omits: Callable[[State, Operands, File], object] = lambda *_: False
    # The attributes of a file, or the names in a listing, that are not compared.
    ignores: Callable[[File, Descriptor | None], set[str] | None] = lambda *_: None
    # Whether the mount may return this error until the file's attributes are refreshed. The step is then repeated.
    retries: Callable[[Operands, File, Error], object] = lambda *_: False
    # Errors of which the mount may return another one than the local disk.
    equates: Callable[[Operands], set[str] | None] = lambda _: None
    # Whether the row applies only to a mount without root's identity.
    without_root: bool = False


def denies_owner(step: Step, permissions: int) -> bool:
    """Returns whether the step sets a mode or an ACL in which the owner lacks one of these permissions."""
    if step.call == "setxattr" and step.value.startswith("u::"):
        return int(step.value[3]) & permissions != permissions
    return step.call in ("chmod", "mkdir") and (step.mode or 0) >> 6 & permissions != permissions


# Access times and block counts ("stat and timestamps", "Sparse files and fallocate") are never read.
ALLOWED = (
    Allowance(
        "Unsupported features", "The link count of a directory is always 1.",
        ignores=lambda file, _: {"links"} if file.kind == "d" else None,
    ),
    Allowance(
        "Unsupported features", "Device nodes can be opened only with the option dev.",
        omits=lambda _, at, file: at.step.call in OPENS and file.kind == "c",
    ),
    Allowance(
        "Permissions", "A new owner may be rejected until the cache expires, or once if the ACL has changed too.",
        retries=lambda at, file, error: (
            ("owner" in file.caches[at.process.host].outdated or file.caches[at.process.host].unseen_changes == {"owner", "acl"})
            and error.name in ("EPERM", "EACCES")
        ),
    ),
    Allowance(
        "Permissions", "Where the master decides, a forbidden removal of the wrong kind of file fails with ENOTDIR or EISDIR.",
        equates=lambda at: {"EACCES", "ENOTDIR", "EISDIR"} if at.step.call in ("rmdir", "unlink", "rename") else None, without_root=True,
    ),
    Allowance(
        "Permissions", "Under an ID mapping, a call on a descriptor's attributes gets ESTALE if the cached permissions are outdated.",
        retries=lambda at, file, error: (
            "permissions" in file.caches[at.process.host].outdated and at.descriptor and at.is_id_mapped and error.name == "ESTALE"
        ),
    ),
    Allowance(
        "Permissions", "Any change of a file's data by a user other than root clears set-ID bits, so a store through a mapping does.",
        ignores=lambda file, _: {"mode"} if file.was_stored_through_mapping and file.status.st_mode & 0o6000 else None, without_root=True,
    ),
    Allowance(
        "Permissions", "Where the master decides, a process needs search permission on every directory above the one that it works in.",
        omits=lambda _, at, file: file.kind == "d" and denies_owner(at.step, os.X_OK), without_root=True,
    ),
    Allowance(
        "Permissions", "If another machine removes a permission soon after open, read and write fail with EIO.",
        omits=lambda state, at, file: denies_owner(at.step, os.R_OK | os.W_OK) and state.hosts_using(file) - {at.process.host}, without_root=True,
    ),
    Allowance(
        "Permissions", "The mount shows no extended attributes of a file that the caller may not read, other than ACLs.",
        ignores=lambda file, _: None if file.status.st_mode & stat.S_IRUSR else set(XATTRS), without_root=True,
    ),
    Allowance(
        "Names and directories", "Pipes connect only processes on the same machine.",
        omits=lambda _, at, file: at.step.call == "open" and file.kind == "p" and not at.step.has("RDONLY"),
    ),
    Allowance(
        "Names and directories", "A handle is stale once the file is deleted and no longer open on this machine.",
        omits=lambda state, at, file: (
            at.step.call == "open_by_handle" and not state.path_of(file) and state.hosts_using(file) - {at.process.host}
        ),
    ),
    Allowance(
        "Names and directories", "Calls that change a deleted directory's attributes or read the extended ones may fail.",
        omits=lambda _, at, file: file is at.file and file.kind == "d" and not file.status.st_nlink and at.step.call in ATTRIBUTE_CHANGES | {"stat"},
    ),
    Allowance(
        "readdir", "An entry that is created or deleted during a listing may or may not appear. Before the first readdir, a rewind has no effect.",
        ignores=lambda _, listing: listing.changed_names if listing else None,
    ),
    Allowance(
        "readdir", "Where the master decides, a listing fails once the caller may no longer read the directory.",
        omits=lambda state, at, file: file.kind == "d" and denies_owner(at.step, os.R_OK) and state.hosts_using(file), without_root=True,
    ),
    Allowance(
        "fsync, fdatasync and sync", "If another machine has changed the owner, a deferred change of attributes fails only when it is sent.",
        omits=lambda _, at, file: (
            at.step.call in ATTRIBUTE_CHANGES and file.caches[at.process.host].creator and "owner" in file.caches[at.process.host].outdated
        ),
    ),
    Allowance(
        "mmap", "Mappings follow mmap(2), which leaves open when a store updates the modification time.",
        ignores=lambda file, _: {"mtime"} if file.was_stored_through_mapping else None,
    ),
    Allowance(
        "Sparse files and fallocate", "A call that changes neither the size nor the data leaves the modification time as it is.",
        ignores=lambda file, _: {"mtime"} if file.was_last_preallocated else None,
    ),
    Allowance(
        "Locks", "Locks on directories apply only to the local machine.",
        omits=lambda _, at, file: at.step.call in ("lock", "test_lock") and file.kind != "-",
    ),
    Allowance(
        "Locks", "A lock that ends with munmap is released a moment later.",
        omits=lambda _, at, file: at.step.call == "munmap" and at.descriptor and not at.descriptor.is_open and file.locks.get(at.descriptor),
    ),
    Allowance(
        "ACLs", "Removing the access ACL keeps the set-group-ID bit, even through an overlay.",
        omits=lambda state, at, file: (
            state.has_overlay and (at.step.call, at.step.name) == ("removexattr", ACCESS_ACL) and file.status.st_mode & stat.S_ISGID
        ),
    ),
    Allowance(
        "Extended attributes", "A write through a shared mapping removes security.capability.",
        omits=lambda _, at, file: file.was_stored_through_mapping and at.step.name == CAPABILITY,
        ignores=lambda file, _: {CAPABILITY} if file.was_stored_through_mapping else None,
    ),
    Allowance(
        "Deleted files and snapshots", "A file that another client moves to the trash within 2 seconds of its open can become stale.",
        omits=lambda state, at, _: (
            state.setup.mode.has("trash") and at.removed and at.removed.status.st_nlink == 1
            and state.hosts_using(at.removed) == {other_host(at.process.host)}
        ),
    ),
    Allowance(
        "Volumes and overlays", "If the hard link by which an overlay first found a file is removed, the others fail with ESTALE.",
        omits=lambda state, at, _: at.removed and at.removed.status.st_nlink > 1 and state.in_upper_layer(at.removed),
    ),
    Allowance(
        "Volumes and overlays", "A call that renames onto a file from O_TMPFILE, or tries to create its name, fails with ESTALE.",
        omits=lambda state, at, _: state.has_overlay and at.displaced and at.displaced.was_created_unnamed,
    ),
)


def rows(state: State) -> list[Allowance]:
    return [row for row in ALLOWED if state.setup.mode.user or not row.without_root]


def is_omitted(state: State, operands: Operands) -> bool:
    """A step whose file does not exist is judged by the directory."""
    file = operands.file or next((walk.entries[-1][0] for walk in operands.walks), None)
    return file is not None and any(row.omits(state, operands, file) for row in rows(state))


def may_retry(state: State, operands: Operands, error: Error) -> bool:
    return any(row.retries(operands, file, error) for row in rows(state) for file in operands.files)


def is_equivalent(state: State, operands: Operands, expected: Error, actual: Error) -> bool:
    return any({expected.name, actual.name} <= (row.equates(operands) or set()) for row in rows(state))


def comparable(state: State, result: object, file: File | None, listing: Descriptor | None = None) -> object:
    if not isinstance(result, dict) or not file:
        return result
    ignored = {key for row in rows(state) for key in row.ignores(file, listing) or ()}
    return {key: value for key, value in result.items() if key not in ignored}
