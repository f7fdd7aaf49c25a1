"""Files, append logs and snapshots of a Cairn cluster. Start with `CairnFileSystem`, or pass a `cairn://` URL to a library."""

from .errors import Fenced, LengthMismatch
from .files import CairnEditor, CairnReader, CairnWriter
from .filesystem import CairnFileSystem
from .logs import Log, Record
from .snapshots import Change, Snapshot, Snapshots

__all__ = [
    "CairnEditor",
    "CairnFileSystem",
    "CairnReader",
    "CairnWriter",
    "Change",
    "Fenced",
    "LengthMismatch",
    "Log",
    "Record",
    "Snapshot",
    "Snapshots",
]
