"""What a test program consists of."""

from dataclasses import dataclass

HOSTS = ("a", "b")
# The first ID of each has a local account, so the cluster stores it by name. It stores the others by number.
USERS = (1, 61001, 61002)
GROUPS = (2, 61011, 61012)
# Where the IDs of the user namespace begin on the machine.
NAMESPACE_BASE = 100_000
MAPPING_BYTES = 32 << 10
# Programs lock whole records, which share pages. A lock of length 0 also covers one further record, which stands for the rest.
RECORD_BYTES = 1500
RECORDS = 6
ACCESS_ACL = "system.posix_acl_access"
DEFAULT_ACL = "system.posix_acl_default"
CAPABILITY = "security.capability"
XATTRS = ("user.a", "user.b", "trusted.a", "security.a", CAPABILITY)


@dataclass(frozen=True)
class Mode:
    """How both hosts mount."""

    name: str
    options: str
    weight: int = 1
    # The user that mounts. Every process of a private mount runs as that user.
    user: int = 0

    def has(self, option: str) -> bool:
        return option in self.options.split(",")

    @property
    def cache_seconds(self) -> int:
        return int(self.options.partition("actimeo=")[2].partition(",")[0] or 1)


MODES = (
    Mode("default", "", 2),
    Mode("sync", "sync"),
    Mode("writeback", "writeback"),
    Mode("cached", "actimeo=3600,trash"),
    Mode("user", "", 2, user=USERS[0]),
    Mode("user-writeback", "writeback", user=USERS[0]),
    Mode("shared", "allow_other,idmap", 4),
    Mode("shared-sync", "allow_other,noidmap,sync"),
    Mode("shared-writeback", "allow_other,idmap,writeback", 2),
    Mode("shared-uncached", "allow_other,idmap,actimeo=0,suid,dev", 2),
    Mode("shared-cached", "allow_other,idmap,actimeo=3600", 3),
    Mode("shared-cached-writeback", "allow_other,noidmap,writeback,actimeo=3600"),
)


@dataclass(frozen=True)
class View:
    """How processes reach the files."""

    name: str
    weight: int
    has_namespace: bool = False
    has_id_mapping: bool = False
    # For an overlay, where its lower layer is: "local" or "mount".
    lower: str = ""


VIEWS = (
    View("direct", 9),
    View("namespace", 1, has_namespace=True),
    View("id-mapping", 4, has_id_mapping=True),
    View("overlay", 2, lower="local"),
    View("overlay-of-mount", 1, lower="mount"),
    View("overlay-in-namespace", 2, has_namespace=True, lower="local"),
)


@dataclass(frozen=True)
class Process:
    host: str
    user: int = 0
    groups: tuple[int, ...] = (0,)
    umask: int = 0o022
    # Whether it runs in the user namespace. With an ID mapping, such a process uses the mapped mount.
    in_namespace: bool = False


@dataclass(frozen=True)
class Setup:
    mode: Mode
    view: View
    # The first two belong to the user that has mounted, one on each host. They only synchronize, so their `close`
    # ends no lock.
    processes: tuple[Process, ...]


@dataclass(frozen=True)
class Step:
    """One call of one process. The method of `calls.Calls` with the same name defines the arguments."""

    process: int
    call: str
    path: str = ""
    new_path: str = ""
    # The descriptor, mapping or file handle that the call uses, and the one that it creates. Numbers are never
    # reused, so a step that has lost its descriptor in shrinking cannot reach another file.
    slot: int | None = None
    new_slot: int | None = None
    flags: str = ""
    mode: int | None = None
    offset: int | None = None
    length: int | None = None
    owner: int | None = None
    group: int | None = None
    time: int | None = None
    name: str = ""
    value: str = ""

    def has(self, flag: str) -> bool:
        return flag in self.flags.split("|")


@dataclass(frozen=True)
class Error:
    """The result of a call that has failed."""

    name: str

    def __repr__(self) -> str:
        return self.name


def other_host(host: str) -> str:
    return HOSTS[1 - HOSTS.index(host)]
