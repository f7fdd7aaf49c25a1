"""Read-only snapshots of directories."""

from datetime import UTC, datetime
from typing import NamedTuple

from . import _native
from ._unclosed import store_postponed
from ._values import PathLike, Urls


class Snapshot(NamedTuple):
    name: str
    url: str
    """The root of the snapshot's contents."""
    created: datetime


class Change(NamedTuple):
    kind: str
    """One of `created`, `changed`, `deleted` and `moved`."""
    path: str
    moved_from: str | None


class Snapshots:
    """The snapshot operations of a file system, available as `CairnFileSystem.snapshots`."""

    def __init__(self, client: _native.Client, urls: Urls) -> None:
        self._connection = client
        self._urls = urls

    @property
    def _client(self) -> _native.Client:
        store_postponed()
        return self._connection

    def _url(self, directory: PathLike, name: str) -> str:
        return f"{self._urls.url(directory).removesuffix('/')}/.snapshot/{name}"

    def create(self, directory: PathLike, name: str) -> str:
        """Creates a snapshot, and returns the URL under which any reader finds the directory as it is now."""
        self._client.create_snapshot(self._urls.absolute(directory), name)
        return self._url(directory, name)

    def diff(self, directory: PathLike, old: str, new: str | None = None) -> list[Change]:
        """Returns the changes between two snapshots, or between one and the directory as it is now."""
        return [Change(*change) for change in self._client.diff_snapshots(self._urls.absolute(directory), old, new)]

    def restore(self, directory: PathLike, name: str, keep_as: str | None = None) -> str:
        """Atomically restores a snapshot. The current state becomes the snapshot `keep_as`, whose URL is returned."""
        keep_as = keep_as or datetime.now(UTC).strftime("before-restore-%Y%m%d-%H%M%S-%f")
        self._client.restore_snapshot(self._urls.absolute(directory), name, keep_as)
        return self._url(directory, keep_as)

    def delete(self, directory: PathLike, name: str) -> None:
        """Deletes a snapshot permanently."""
        self._client.delete_snapshot(self._urls.absolute(directory), name)

    def list(self, directory: PathLike) -> list[Snapshot]:
        """Returns the snapshots of a directory, oldest first."""
        return [
            Snapshot(name, self._url(directory, name), datetime.fromtimestamp(ms / 1000, UTC))
            for name, ms in self._client.snapshots(self._urls.absolute(directory))
        ]
