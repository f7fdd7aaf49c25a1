"""What the command line gives to each part."""

import time
from dataclasses import dataclass
from pathlib import Path

JAR = "cairn-hadoop.jar"


@dataclass(frozen=True)
class Hdfs:
    url: str
    configuration: Path  # a directory for the class path


@dataclass(frozen=True)
class Context:
    programs: Path
    root: Path  # an empty directory, which remains after a failure
    hdfs: Hdfs | None
    seed: int
    count: int | None  # None leaves the part's default
    rounds: tuple[int, ...] = ()  # of the comparison; empty for all
    trino: Path | None = None  # the directory with Trino's `lib` and `plugin`
    is_short: bool = False

    @property
    def jar(self) -> Path:
        return self.programs / JAR


def report(message: str) -> None:
    print(time.strftime("%H:%M:%S", time.gmtime()), message, flush=True)
