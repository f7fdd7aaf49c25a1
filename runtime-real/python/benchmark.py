"""Compares cairnfs with the Rust library and with s3fs, on a temporary cluster: `python -I benchmark.py PROGRAMS`.

PROGRAMS is the directory of a release build. The Rust library is measured through `cairn put`, `cat` and `get`.
Each line ends with the speed of cairnfs relative to the other program, for a file of 512 MiB.
`-I` makes Python import the installed package instead of the sources beside this script.
"""

import functools
import json
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

import fsspec

from cairnfs import CairnFileSystem

BLOCK, BLOCKS, ROUNDS = 1 << 20, 512, 3
SMALL_BLOCK = 64 << 10
LARGE = "/bench/large"

Work = Callable[[], object]


def compare(ours: dict[str, Work], other_name: str, other: Work) -> None:
    """Prints the medians of runs that alternate with `other`."""
    for name, mine in ours.items():
        times: tuple[list[float], list[float]] = ([], [])
        for _ in range(ROUNDS):
            for work, taken in zip((mine, other), times, strict=True):
                start = time.perf_counter()
                work()
                taken.append(time.perf_counter() - start)
        our_time, other_time = map(statistics.median, times)
        print(f"{name}: {our_time:.2f} s; {other_name} {other_time:.2f} s; {other_time / our_time:.0%}", flush=True)


def print_memory(after: str) -> None:
    print(f"peak memory after {after}: {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10} MiB", flush=True)


def measure(cairn: str, greeting: dict[str, str], s3: dict[str, str], source: str) -> None:
    fs = CairnFileSystem(masters=greeting["master"], identity="none")
    target = f"{source}.copy"

    def cli(*arguments: str) -> None:
        subprocess.run([cairn, "-q", "--master", greeting["master"], *arguments], stdout=subprocess.DEVNULL, check=True)

    def write(size: int) -> None:
        with open(source, "rb") as local, fs.open(LARGE, "wb") as file:
            while block := local.read(size):
                file.write(block)

    def read(size: int, path: str = LARGE) -> None:
        with fs.open(path) as file:
            while file.read(size):
                pass

    def readinto() -> None:
        buffer = bytearray(BLOCK)
        with fs.open(LARGE) as file:
            while file.readinto(buffer):
                pass

    def download(get: Callable[[str, str], object]) -> None:
        get(LARGE, target)
        os.remove(target)

    def compare_writes(ours: dict[str, Work]) -> None:
        compare(ours, "cairn put", lambda: cli("put", "-f", source, LARGE))

    def compare_reads(ours: dict[str, Work]) -> None:
        # Chunkservers cache a replica only when it is read again.
        for _ in range(2):
            cli("cat", LARGE)
        compare(ours, "cairn cat", lambda: cli("cat", LARGE))

    compare_writes(
        {
            "write(1 MiB)": lambda: write(BLOCK),
            "write(64 KiB)": lambda: write(SMALL_BLOCK),
            "put": lambda: fs.put(source, LARGE),
        }
    )
    compare_reads({"read(1 MiB)": lambda: read(BLOCK), "read(64 KiB)": lambda: read(SMALL_BLOCK), "readinto": readinto})
    compare({"get": lambda: download(fs.get)}, "cairn get", lambda: download(functools.partial(cli, "get")))
    cli("concat", *[LARGE] * 20, "/bench/huge")
    read(BLOCK, "/bench/huge")
    small = [f"bench/small/{number}" for number in range(1000)]
    fs.pipe({path: os.urandom(4096) for path in small})
    fs.cat(small)
    print_memory("reading 10 GiB and the small files")

    # The remaining calls hold the whole file in memory.
    compare_reads(
        {
            "read()": lambda: read(-1),
            "cat_file": lambda: fs.cat_file(LARGE),
            "cat of a list": lambda: fs.cat([LARGE]),
        }
    )
    data = fs.cat_file(LARGE)
    compare_writes({"pipe": lambda: fs.pipe(LARGE, data), "pipe of a dictionary": lambda: fs.pipe({LARGE: data})})
    print_memory("holding the whole file")
    gateway = fsspec.filesystem("s3", endpoint_url=s3["endpoint"], key=s3["access_key"], secret=s3["secret_key"])
    compare({"cat of 1,000 files of 4 KiB": lambda: fs.cat(small)}, "s3fs", lambda: gateway.cat(small))


def main() -> None:
    cairn = os.path.join(sys.argv[1], "cairn")
    command = [cairn, "dev", "--ephemeral", "--json", "--listen", "127.0.0.1:0", "--s3"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as cluster, tempfile.NamedTemporaryFile() as source:
        try:
            source.writelines([os.urandom(BLOCK)] * BLOCKS)
            source.flush()
            assert cluster.stdout is not None
            greeting = json.loads(cluster.stdout.readline())
            measure(cairn, greeting, greeting["s3"], source.name)
        finally:
            cluster.terminate()


if __name__ == "__main__":
    main()
