"""Append logs, in which each record is stored whole and exactly once."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple, NoReturn, Self

from . import _native
from ._values import view

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

_MAX_RECORD_BYTES = 16 << 20


class Log:
    """A file that is open for record appends, also by other processes. See `CairnFileSystem.log`.

    After a timeout or an interrupt, the records of that call are each in the file once or not at all, and the log
    rejects further records until it is opened again.
    """

    def __init__(self, native: _native.Log) -> None:
        self._native = native

    @property
    def opened_at(self) -> int:
        """The length of the file when it was opened. For an exclusive log, no earlier writer can add to it."""
        return self._native.opened_at

    def append(self, record: "ReadableBuffer", expected_length: int | None = None) -> int:
        """Stores a record durably, and returns its offset.

        With `expected_length`, raises `LengthMismatch` and appends nothing unless the file has that length.
        """
        return self._native.append(view(record), expected_length)

    def append_many(self, records: Iterable["ReadableBuffer"]) -> list[int]:
        """Stores records in order without waiting for each one, and returns their offsets."""
        return self._native.append_many([view(record) for record in records])

    def close(self) -> None:
        """Closes the log, and lets other writers in if it was exclusive."""
        self._native.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __reduce__(self) -> NoReturn:
        raise TypeError("an open log cannot be pickled; open it in each process")


class Record(NamedTuple):
    """A record that `CairnFileSystem.follow` has read."""

    data: bytes
    """The record without its delimiter."""
    next_offset: int
    """The offset at which to resume after this record."""


def records(follower: _native.Follower, offset: int, delimiter: bytes, timeout_ms: int | None) -> Iterator[Record]:
    rest = b""
    while data := follower.read(timeout_ms):
        *complete, rest = (rest + data).split(delimiter)
        for record in complete:
            offset += len(record) + len(delimiter)
            yield Record(record, offset)
        if len(rest) > _MAX_RECORD_BYTES:
            raise ValueError(f"there is no delimiter {delimiter!r} in the 16 MiB after offset {offset}")
