"""The client program, which creates, writes or verifies the tables of one database.

Each writer has two tables. Transaction N inserts row N into the first, and adds N to a sum in the second. The rows thus
reveal lost commits, and the sums reveal lost updates and partial transactions.
"""

import itertools
import random
import signal
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from ..harness.process import Failure, Unavailable
from .ledger import Ledger
from .sql import JOURNAL_MODES, POSTGRES, Connection, Malformed, connect

LIFETIMES = ("short", "long")  # of a writer's connections
SHORT_CONNECTION_COMMITS = 4
SUMS = 32
BURST_COMMITS = 12  # more than fit in a page
MIN_PAUSE, MAX_PAUSE = 0.4, 2.0  # mean seconds between a writer's transactions
PAUSE_FACTOR = 10  # the pause as a multiple of the transaction's duration, so that a slower build gets less load


def open_ledger(logs: Path, database: str, lifetime: str) -> Ledger:
    return Ledger(logs / f"{database}-{lifetime}.ledger").refresh()


def stop_requested(pause: float) -> bool:
    return signal.sigtimedwait([signal.SIGTERM], pause) is not None


@dataclass
class Client:
    database: str
    location: Path
    logs: Path
    seed: str

    def body(self, lifetime: str, number: int) -> str:
        rng = random.Random(f"{self.seed} {self.database} {lifetime} {number}")
        # A few rows need TOAST or overflow pages.
        return rng.randbytes(3000 if number % 32 == 0 else rng.randrange(200, 800)).hex()

    def create(self) -> None:
        with connect(self.database, self.location) as connection:
            mode = JOURNAL_MODES.get(self.database)
            if mode and connection.query(f"pragma journal_mode = {mode}") != [[mode]]:
                raise Failure(f"SQLite rejects the journal mode {mode}")
            sums = ", ".join(f"({slot}, 0, '{'.' * 500}')" for slot in range(SUMS))
            connection.query("begin")
            for lifetime in LIFETIMES:
                create = f"create table if not exists {lifetime}"
                connection.query(f"{create}_rows (number bigint primary key, body text)")
                connection.query(f"{create}_sums (slot bigint primary key, total bigint, padding text)")
                connection.query(f"insert into {lifetime}_sums values {sums} on conflict do nothing")
            connection.query("commit")

    def transact(self, connection: Connection, ledger: Ledger, lifetime: str, number: int) -> None:
        ledger.record("attempt", number)
        connection.query("begin" if self.database == POSTGRES else "begin immediate")
        connection.query(f"insert into {lifetime}_rows values ({number}, '{self.body(lifetime, number)}')")
        connection.query(f"update {lifetime}_sums set total = total + {number} where slot = {number % SUMS}")
        connection.query("commit")
        ledger.record("commit", number)

    def burst(self) -> None:
        """Makes one PostgreSQL backend extend a table, evict the new pages, and exit without checking `close`."""
        ledger = open_ledger(self.logs, self.database, "short")
        try:
            with connect(self.database, self.location) as connection:
                for index in range(BURST_COMMITS):
                    self.transact(connection, ledger, "short", ledger.last_attempt + 1 + index)
                connection.query("select pg_prewarm('pg_proc') from generate_series(1, 6)")
        except Unavailable as error:
            ledger.record("error", error)

    def write(self, lifetime: str) -> None:
        """Commits until SIGTERM. A failed transaction may have committed, so its number is never reused."""
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        ledger = open_ledger(self.logs, self.database, lifetime)
        numbers = itertools.count(ledger.last_attempt + 1)
        rng = random.Random(f"{self.seed} {self.database} {lifetime} pauses {ledger.last_attempt}")
        while True:
            try:
                with connect(self.database, self.location) as connection:
                    for number in itertools.islice(numbers, SHORT_CONNECTION_COMMITS if lifetime == "short" else None):
                        began = time.monotonic()
                        self.transact(connection, ledger, lifetime, number)
                        pause = min(max(PAUSE_FACTOR * (time.monotonic() - began), MIN_PAUSE), MAX_PAUSE)
                        if stop_requested(pause * rng.uniform(0.5, 1.5)):
                            return
            except (Unavailable, Malformed) as error:  # `verify` tells real corruption from an outage
                ledger.record("error", error)
                if stop_requested(1):
                    return

    def compare(self, connection: Connection, lifetime: str) -> list[str]:
        ledger = open_ledger(self.logs, self.database, lifetime)
        # One statement, so that both tables come from one snapshot.
        found = connection.query(
            f"select 'row', number, body from {lifetime}_rows"
            f" union all select 'sum', slot, cast(total as text) from {lifetime}_sums"
        )
        rows = sorted((int(key), value) for kind, key, value in found if kind == "row")
        sums = [(int(key), int(value)) for kind, key, value in found if kind == "sum"]
        numbers = [number for number, _ in rows]
        findings = {
            f"of {len(ledger.commits)} acknowledged commits are lost": sorted(ledger.commits.difference(numbers)),
            "rows have wrong contents": [number for number, body in rows if body != self.body(lifetime, number)],
            "rows were never written": [number for number in numbers if not 0 < number <= ledger.last_attempt],
            "rows are duplicated": [first for first, second in itertools.pairwise(numbers) if first == second],
            "sums do not match the rows": [
                slot
                for slot in range(SUMS)
                if [total for key, total in sums if key == slot] != [sum(n for n in numbers if n % SUMS == slot)]
            ],
        }
        return [f"{ledger.path.stem}: {len(keys)} {what}, such as {keys[:5]}" for what, keys in findings.items() if keys]

    def verify(self) -> None:
        with connect(self.database, self.location) as connection:
            if self.database == POSTGRES:
                connection.query("checkpoint")  # a later crash recovery must not conceal lost pages
            problems = [problem for lifetime in LIFETIMES for problem in self.compare(connection, lifetime)]
            if problems:
                raise Failure("; ".join(problems))
            if self.database != POSTGRES and (result := connection.query("pragma integrity_check")) != [["ok"]]:
                raise Failure(f"integrity_check: {result}")


def main(database: str, location: str, logs: str, seed: str, action: str) -> None:
    """Prints any damage that it finds. It exits with 1 only if a retry may succeed."""
    client = Client(database, Path(location), Path(logs), seed)
    try:
        if action == "create":
            client.create()
        elif action == "verify":
            client.verify()
        elif action == "burst":
            client.burst()
        else:
            client.write(action)
    except Unavailable as error:
        sys.exit(str(error))
    except Failure as error:
        print(error)


if __name__ == "__main__":
    main(*sys.argv[1:])
