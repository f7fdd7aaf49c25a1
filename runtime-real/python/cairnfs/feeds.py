"""Change feeds, which record the changes below a directory in order."""

from datetime import UTC, datetime
from typing import NamedTuple, Self

from . import _native
from ._values import PathLike, Urls


class Event(NamedTuple):
    cursor: str
    """The position after this event."""
    time: datetime
    kind: str
    """One of `create`, `write`, `attributes`, `rename`, `delete` and `rescan`. Treat any other like `rescan`."""
    path: str
    """Relative to the watched directory, and empty for that directory."""
    old_path: str | None


class Feed(NamedTuple):
    path: str
    limit_bytes: int
    group: str | None
    used_bytes: int
    oldest: str
    newest: str


class Watch:
    """An iterator over the events of a feed. See `CairnFileSystem.watch`."""

    def __init__(self, native: _native.Watcher, timeout_ms: int | None) -> None:
        self._native = native
        self._timeout_ms = timeout_ms

    @property
    def cursor(self) -> str:
        """The position after the last event that was returned. Store it to resume from there."""
        return self._native.cursor()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        event = self._native.read(self._timeout_ms)
        if event is None:
            raise StopIteration
        cursor, ms, kind, path, old_path = event
        return Event(cursor, datetime.fromtimestamp(ms / 1000, UTC), kind, path, old_path)


class Feeds:
    """The feed settings of a file system, available as `CairnFileSystem.feeds`."""

    def __init__(self, client: _native.Client, urls: Urls) -> None:
        self._client = client
        self._urls = urls

    def enable(self, directory: PathLike, limit_bytes: int = 64 << 20, group: str | None = None) -> None:
        """Enables a feed, or replaces its settings. Members of `group` see every name below the directory."""
        self._client.enable_feed(self._urls.absolute(directory), limit_bytes, group)

    def disable(self, directory: PathLike) -> None:
        """Disables a feed, and drops its events."""
        self._client.disable_feed(self._urls.absolute(directory))

    def list(self) -> list[Feed]:
        """Returns the feeds that this user may read."""
        return [Feed(*feed) for feed in self._client.feeds()]
