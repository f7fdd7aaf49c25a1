"""Files, append logs and snapshots of a Cairn cluster. Start with `CairnFileSystem`, or pass a `cairn://` URL to a library."""

from .errors import CursorExpired, Fenced, LengthMismatch
from .feeds import Event, Feed, Feeds, Watch
from .files import CairnEditor, CairnReader, CairnWriter
from .filesystem import CairnFileSystem
from .locations import Block, Replica
from .logs import Log, Record
from .snapshots import Change, Snapshot, Snapshots

__all__ = [
    "Block",
    "CairnEditor",
    "CairnFileSystem",
    "CairnReader",
    "CairnWriter",
    "Change",
    "CursorExpired",
    "Event",
    "Feed",
    "Feeds",
    "Fenced",
    "LengthMismatch",
    "Log",
    "Record",
    "Replica",
    "Snapshot",
    "Snapshots",
    "Watch",
]
