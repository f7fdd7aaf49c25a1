"""Supervises the client processes, and follows their progress in the ledgers."""

import signal
import sys
import time
from functools import partial
from pathlib import Path

from ..harness.process import Failure, Process, Unavailable, run, spawn, until, wait
from .client import LIFETIMES, open_ledger
from .mount import TIMEOUT
from .postgres import Postgres
from .sql import DATABASES, POSTGRES


class Writer:
    process: Process

    def __init__(self, logs: Path, database: str, lifetime: str, client: tuple[str, ...]) -> None:
        self.name = f"{database}-{lifetime}"
        self.database = database
        self.command = (*client, lifetime)
        self.log = logs / f"{self.name}.log"
        self.ledger = open_ledger(logs, database, lifetime)

    def start(self) -> None:
        self.process = spawn(self.log, *self.command)

    def check(self) -> None:
        """Fails if the writer has reported corruption or has crashed."""
        if output := self.log.read_text().strip():
            raise Failure(f"{self.name}: {output}")
        # SIGBUS is how an I/O error in SQLite's mapped WAL index is reported.
        if self.process.poll() not in (None, 0, -signal.SIGTERM, -signal.SIGKILL, -signal.SIGBUS):
            raise Failure(f"{self.name} exited with {self.process.returncode}")

    def is_retrying_a_lock(self) -> bool:
        """SQLite repeats a failed lock of its WAL index 100 times before it reports the error, and each attempt can take the timeout."""
        return self.database == "sqlite-wal" and time.time() - self.ledger.path.stat().st_mtime > 5 * TIMEOUT

    def supervise(self) -> None:
        self.check()
        if self.process.returncode == -signal.SIGBUS:
            self.ledger.record("error", "SIGBUS")
            self.start()


class Progress:
    """What the writers have done since this object was created."""

    def __init__(self, writers: list[Writer]) -> None:
        self.writers = writers
        self.old_commits = {writer: len(writer.ledger.refresh().commits) for writer in writers}
        self.old_errors = {writer: len(writer.ledger.errors) for writer in writers}

    def commits(self, writer: Writer) -> int:
        return len(writer.ledger.refresh().commits) - self.old_commits[writer]

    def errors(self, writer: Writer) -> list[str]:
        return writer.ledger.refresh().errors[self.old_errors[writer] :]

    def all_errors(self) -> list[str]:
        return [f"{writer.name}: {error}" for writer in self.writers for error in self.errors(writer)]

    def every_database_failed(self, *, or_retries: bool = False) -> bool:
        for writer in self.writers:
            writer.supervise()
        failed = [writer for writer in self.writers if self.errors(writer) or (or_retries and writer.is_retrying_a_lock())]
        return {writer.database for writer in failed} == set(DATABASES)

    def __str__(self) -> str:
        return f"{sum(map(self.commits, self.writers))} commits, {len(self.all_errors())} errors"


class Workload:
    def __init__(self, postgres: Postgres, directory: Path, logs: Path, seed: int) -> None:
        self.postgres, self.directory, self.logs, self.seed = postgres, directory, logs, seed
        self.writers = [Writer(logs, name, lifetime, self.client(name)) for name in DATABASES for lifetime in LIFETIMES]

    def client(self, database: str) -> tuple[str, ...]:
        location = self.postgres.sockets if database == POSTGRES else self.directory / f"{database}.db"
        return (sys.executable, "-Sm", f"{__package__}.client", database, str(location), str(self.logs), str(self.seed))

    def perform(self, action: str, databases: tuple[str, ...] = DATABASES) -> None:
        def succeeds(database: str) -> bool:
            self.postgres.ensure_running()
            if damage := run(*self.client(database), action).strip():
                raise Failure(f"{database} is damaged: {damage}")
            return True

        for database in databases:
            until(f"a client can {action} {database}", partial(succeeds, database), 1)

    def start(self) -> None:
        for writer in self.writers:
            writer.start()
        self.await_commits(1)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        for writer in self.writers:
            writer.process.send_signal(how)
        for writer in self.writers:
            wait(writer.process)
            writer.check()

    def progress(self) -> Progress:
        return Progress(self.writers)

    def await_commits(self, count: int) -> None:
        progress = self.progress()

        def all_committed() -> bool:
            self.postgres.ensure_running()
            for writer in self.writers:
                writer.supervise()
                if progress.commits(writer) < count:
                    raise Unavailable(f"{writer.name} is stuck; its last errors are {progress.errors(writer)[-2:]}")
            return True

        until("every writer commits", all_committed)
