"""One interface to both databases. It speaks PostgreSQL's simple query protocol, which saves a dependency."""

import socket
import sqlite3
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..harness.process import DEADLINE, Failure, Unavailable

POSTGRES = "postgres"
JOURNAL_MODES = {"sqlite-journal": "delete", "sqlite-wal": "wal"}
DATABASES = (POSTGRES, *JOURNAL_MODES)
USER = "nobody"
PROTOCOL_VERSION = 3 << 16
CORRUPTION_STATES = ("XX001", "XX002")

Rows = list[list[str]]


class Malformed(Failure):
    """SQLite reports corruption, which it also does when a read fails with EIO."""


@contextmanager
def classified_errors() -> Iterator[None]:
    """A fault may make a database `Unavailable`, but corruption is a `Failure`."""
    try:
        yield
    except (OSError, sqlite3.OperationalError) as error:
        raise Unavailable(str(error)) from error
    except sqlite3.DatabaseError as error:
        raise (Malformed if "malformed" in str(error) else Failure)(str(error)) from error


class PostgresConnection:
    def __init__(self, socket_directory: Path) -> None:
        with socket.socket(socket.AF_UNIX) as peer:
            peer.settimeout(DEADLINE)
            peer.connect(str(socket_directory / ".s.PGSQL.5432"))
            self.stream = peer.makefile("rwb")
        self.exchange(b"", struct.pack("!i", PROTOCOL_VERSION) + f"user\0{USER}\0database\0postgres\0\0".encode())

    def query(self, sql: str) -> Rows:
        return self.exchange(b"Q", sql.encode() + b"\0")

    def close(self) -> None:
        self.stream.close()

    def read(self, size: int) -> bytes:
        data = self.stream.read(size)
        if len(data) < size:
            raise Unavailable("the server closed the connection")
        return data

    def exchange(self, kind: bytes, body: bytes) -> Rows:
        self.stream.write(kind + struct.pack("!i", len(body) + 4) + body)
        self.stream.flush()
        rows: Rows = []
        while True:
            kind, size = struct.unpack("!ci", self.read(5))
            body = self.read(size - 4)
            if kind == b"Z":  # ReadyForQuery
                return rows
            if kind == b"D":  # DataRow
                rows.append(list(columns(body)))
            if kind == b"E":  # ErrorResponse
                fields = {field[:1]: field[1:] for field in body.decode(errors="replace").split("\0")}
                raise (Failure if fields["C"] in CORRUPTION_STATES else Unavailable)(fields["M"])


def columns(row: bytes) -> Iterator[str]:
    end = 2  # after the column count
    while end < len(row):
        start = end + 4
        end = start + max(0, struct.unpack_from("!i", row, end)[0])  # NULL has the length -1
        yield row[start:end].decode(errors="replace")


class SqliteConnection:
    def __init__(self, path: Path) -> None:
        self.connection = sqlite3.connect(path, timeout=60, isolation_level=None)

    def query(self, sql: str) -> Rows:
        return [[str(value) for value in row] for row in self.connection.execute(sql)]

    def close(self) -> None:
        self.connection.close()


Connection = PostgresConnection | SqliteConnection


@contextmanager
def connect(database: str, location: Path) -> Iterator[Connection]:
    """`location` is PostgreSQL's socket directory or SQLite's file. A connection is not usable after an error."""
    with classified_errors():
        connection = PostgresConnection(location) if database == POSTGRES else SqliteConnection(location)
        try:
            if database != POSTGRES:
                connection.query("pragma synchronous = full")
                connection.query("pragma wal_autocheckpoint = 50")
            yield connection
        finally:
            connection.close()
