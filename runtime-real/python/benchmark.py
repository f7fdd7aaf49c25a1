"""Compares cairnfs with the Rust library and with s3fs, on a temporary cluster: `python -I benchmark.py PROGRAMS`.

PROGRAMS is the directory of a release build. The Rust library is measured through `cairn put` and `cairn cat`.
`-I` makes Python import the installed package instead of the sources beside this script.
"""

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


def compare(name: str, ours: Callable[[], object], other_name: str, other: Callable[[], object]) -> None:
    """Prints the medians of interleaved runs."""
    times: tuple[list[float], list[float]] = ([], [])
    for _ in range(ROUNDS):
        for work, taken in zip((ours, other), times, strict=True):
            start = time.perf_counter()
            work()
            taken.append(time.perf_counter() - start)
    mine, theirs = map(statistics.median, times)
    print(f"{name}: {mine:.2f} s; {other_name} {theirs:.2f} s; {theirs / mine:.2f} times its speed", flush=True)


def measure(cairn: str, greeting: dict[str, str], s3: dict[str, str], source: str) -> None:
    fs = CairnFileSystem(masters=greeting["master"], identity="none")

    def cli(*arguments: str) -> None:
        subprocess.run([cairn, "-q", "--master", greeting["master"], *arguments], stdout=subprocess.DEVNULL, check=True)

    def write() -> None:
        with open(source, "rb") as local, fs.open("/bench/large", "wb") as file:
            while block := local.read(BLOCK):
                file.write(block)

    def read(path: str = "/bench/large") -> None:
        with fs.open(path) as file:
            while file.read(BLOCK):
                pass

    def print_memory(after: str) -> None:
        print(f"peak memory after {after}: {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10} MiB", flush=True)

    compare("write 512 MiB", write, "Rust", lambda: cli("put", "-f", source, "/bench/large"))
    compare("read 512 MiB", read, "Rust", lambda: cli("cat", "/bench/large"))
    cli("concat", *["/bench/large"] * 20, "/bench/huge")
    read("/bench/huge")
    small = [f"bench/small/{number}" for number in range(1000)]
    fs.pipe({path: os.urandom(4096) for path in small})
    fs.cat(small)
    print_memory("reading 10 GiB and the small files")
    gateway = fsspec.filesystem("s3", endpoint_url=s3["endpoint"], key=s3["access_key"], secret=s3["secret_key"])
    compare("read 1,000 files of 4 KiB", lambda: fs.cat(small), "s3fs", lambda: gateway.cat(small))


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
