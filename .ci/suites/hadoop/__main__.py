"""Tests the Hadoop connector on clusters of its own. Needs a JDK, and pyspark or $SPARK_HOME for Hadoop's jars."""

import argparse
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ..harness.process import Failure
from . import behavior, comparison, log
from .context import JAR, Context, Hdfs, report


@dataclass(frozen=True)
class Part:
    run: Callable[[Context], None]
    needs_hdfs: bool = False


PARTS = {
    "behavior": Part(behavior.run),
    "comparison": Part(comparison.run, needs_hdfs=True),
    "log": Part(log.run),
}


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=".ci/hadoop", description=__doc__)
    parser.add_argument("programs", metavar="BIN_DIR", type=Path, help=f"Cairn's programs and {JAR}")
    parser.add_argument("parts", metavar="PART", choices=PARTS, nargs="+", help=", ".join(PARTS))
    parser.add_argument("--hdfs", metavar="URL", help="a disposable HDFS whose superuser is root")
    parser.add_argument("--hdfs-conf", metavar="DIR", type=Path, help="the directory with its hdfs-site.xml")
    parser.add_argument("--seed", metavar="S", type=int, default=1, help="seed of the random choices")
    parser.add_argument("--count", metavar="N", type=int, help="operations of `comparison`, or recoveries of `log`")
    parser.add_argument("--round", metavar="N", type=int, action="append", default=[], help="only this round of `comparison`; repeatable")
    args = parser.parse_args()
    for name in ("cairn", "cairn-master", "cairn-chunkserver", JAR):
        if not (args.programs / name).is_file():
            parser.error(f"{args.programs} has no {name}; run `cargo build -p bins` and `packaging/hadoop --profile dev`")
    if args.count is not None and args.count < 1:
        parser.error("--count must be 1 or more")
    if bool(args.hdfs) != bool(args.hdfs_conf):
        parser.error("--hdfs and --hdfs-conf need each other")
    for name in args.parts:
        if PARTS[name].needs_hdfs and not args.hdfs:
            parser.error(f"{name} needs --hdfs and --hdfs-conf")
    return args


def main() -> int:
    args = parse()
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    hdfs = Hdfs(args.hdfs, args.hdfs_conf.resolve()) if args.hdfs else None
    for name in args.parts:
        root = Path(tempfile.mkdtemp(prefix=f"cairn-hadoop-{name}-")).resolve()
        report(f"{name}: starting in {root}")
        try:
            PARTS[name].run(Context(args.programs.resolve(), root, hdfs, args.seed, args.count, tuple(args.round)))
        except Failure as failure:
            report(f"{name}: FAILED: {failure}\nThe logs remain in {root}")
            return 1
        shutil.rmtree(root)
        report(f"{name}: passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
