"""A writer's record of its transactions, in a local file: one line for each attempt, commit and error."""

import time
from pathlib import Path


class Ledger:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.offset = 0
        self.last_attempt = 0
        self.commits: set[int] = set()
        self.errors: list[str] = []
        path.touch()

    def record(self, event: str, detail: object) -> None:
        line = f"{time.strftime('%H:%M:%S', time.gmtime())} {event} {' '.join(str(detail).split())}\n"
        with self.path.open("ab", buffering=0) as file:
            file.write(line.encode())

    def refresh(self) -> "Ledger":
        """Reads the complete lines that were added since the last call."""
        with self.path.open("rb") as file:
            file.seek(self.offset)
            for line in file:
                if not line.endswith(b"\n"):
                    break
                self.offset += len(line)
                _, event, detail = line[:-1].decode().split(" ", 2)
                if event == "attempt":
                    self.last_attempt = int(detail)
                elif event == "commit":
                    self.commits.add(int(detail))
                else:
                    self.errors.append(detail)
        return self

    def is_in_transaction(self) -> bool:
        return self.refresh().last_attempt not in self.commits
