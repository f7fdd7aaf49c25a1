"""Where the data of a file is."""

from typing import NamedTuple


class Replica(NamedTuple):
    """A chunkserver that holds a block."""

    host: str
    """The host name or IP address in `address`."""
    address: str
    rack: str


class Block(NamedTuple):
    """A range of a file, as `CairnFileSystem.locations` returns it."""

    offset: int
    length: int
    replicas: list[Replica]
    """Best first. Empty for a hole, and while no replica is available."""
    is_corrupt: bool
