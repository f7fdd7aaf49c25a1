"""The table of allowed differences. A row needs a statement in the manual; anything else is a fault."""

from collections.abc import Callable
from dataclasses import dataclass

from .consistency import OPENS
from .program import CAPABILITY, Error
from .state import Descriptor, File, Operands, State


@dataclass(frozen=True)
class Allowance:
    # A section of docs/reference/posix-compatibility.md, and what it says.
    section: str
    statement: str
    # Whether programs leave a step out.
    omits: Callable[[State, Operands, File], object] = lambda *_: False
    # The attributes of a file, or the names in a listing, that are not compared.
    ignores: Callable[[File, Descriptor | None], set[str] | None] = lambda *_: None
    # Whether the mount may return this error until the file's attributes are refreshed. The step is then repeated.
    retries: Callable[[Operands, File, Error], object] = lambda *_: False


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
        "Permissions", "Cached permissions are checked as well as current ones, so a new right may wait until the cache expires.",
        retries=lambda at, file, error: "permissions" in file.caches[at.process.host].outdated and error.name in ("EPERM", "EACCES"),
    ),
    Allowance(
        "Permissions", "Changing attributes through a descriptor can give ESTALE after another machine has changed the owner.",
        retries=lambda at, file, error: "owner" in file.caches[at.process.host].outdated and at.descriptor and error.name == "ESTALE",
    ),
    Allowance(
        "Permissions", "chown keeps the set-ID bits of a file that root owns and that has no name.",
        omits=lambda _, at, file: at.step.call == "chown" and file.owner == 0 and file.status.st_nlink == 0,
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
        "readdir", "An entry that is created or deleted during a listing may or may not appear.",
        ignores=lambda _, listing: listing.changed_names if listing else None,
    ),
    Allowance(
        "mmap", "Mappings follow mmap(2), which leaves open when a store updates the modification time.",
        ignores=lambda file, _: {"mtime"} if file.was_stored_through_mapping else None,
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
        "Extended attributes", "A write through a shared mapping removes security.capability.",
        omits=lambda _, at, file: file.was_stored_through_mapping and at.step.name == CAPABILITY,
        ignores=lambda file, _: {CAPABILITY} if file.was_stored_through_mapping else None,
    ),
)


def is_omitted(state: State, operands: Operands) -> bool:
    return operands.file is not None and any(row.omits(state, operands, operands.file) for row in ALLOWED)


def may_retry(operands: Operands, error: Error) -> bool:
    return any(row.retries(operands, file, error) for row in ALLOWED for file in operands.files)


def comparable(result: object, file: File | None, listing: Descriptor | None = None) -> object:
    if not isinstance(result, dict) or not file:
        return result
    ignored = {key for row in ALLOWED for key in row.ignores(file, listing) or ()}
    return {key: value for key, value in result.items() if key not in ignored}
