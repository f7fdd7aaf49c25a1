"""Tests the Hadoop connector on clusters of its own. Needs a JDK, and pyspark or $SPARK_HOME for Hadoop's jars."""

import argparse
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from ..harness.process import Failure
from . import behavior, benchmark, comparison, distcp, hdfs, log, spark, trino
from .context import JAR, Context, Hdfs, report


@dataclass(frozen=True)
class Part:
    run: Callable[[Context], None]
    needs_hdfs: bool = False
    needs_trino: bool = False


PARTS = {
    "behavior": Part(behavior.run),
    "benchmark": Part(benchmark.run, needs_hdfs=True),
    "comparison": Part(comparison.run, needs_hdfs=True),
    "distcp": Part(distcp.run, needs_hdfs=True, needs_trino=True),
    "log": Part(log.run),
    "spark": Part(spark.run),
    "trino": Part(trino.run, needs_trino=True),
}


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=".ci/hadoop", description=__doc__)
    parser.add_argument("programs", metavar="BIN_DIR", type=Path, help=f"Cairn's programs and {JAR}")
    parser.add_argument("parts", metavar="PART", choices=PARTS, nargs="+", help=", ".join(PARTS))
    parser.add_argument("--hdfs", metavar="URL", help="a disposable HDFS whose superuser is root")
    parser.add_argument("--hdfs-conf", metavar="DIR", type=Path, help="the directory with its hdfs-site.xml")
    parser.add_argument("--trino", metavar="DIR", type=Path, help="Trino 434's server; its jars also provide DistCp and a default HDFS")
    parser.add_argument("--short", action="store_true", help="`spark` without Hive and faults, and `benchmark` with tiny data")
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
        if PARTS[name].needs_trino and not args.trino:
            parser.error(f"{name} needs --trino")
        if PARTS[name].needs_hdfs and not (args.hdfs or args.trino):
            parser.error(f"{name} needs --hdfs and --hdfs-conf, or --trino")
    if args.trino and not (args.trino / "plugin/hive/hdfs").is_dir():
        parser.error(f"{args.trino} has no plugin/hive/hdfs; name the directory of Trino's server")
    return args


def run_part(part: Part, context: Context) -> None:
    with ExitStack() as stack:
        if part.needs_hdfs and not context.hdfs:
            context = replace(context, hdfs=stack.enter_context(hdfs.start(context)))
        part.run(context)


def main() -> int:
    args = parse()
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    given_hdfs = Hdfs(args.hdfs, args.hdfs_conf.resolve()) if args.hdfs else None
    trino_home = args.trino.resolve() if args.trino else None
    for name in args.parts:
        root = Path(tempfile.mkdtemp(prefix=f"cairn-hadoop-{name}-")).resolve()
        report(f"{name}: starting in {root}")
        try:
            context = Context(args.programs.resolve(), root, given_hdfs, args.seed, args.count, tuple(args.round), trino_home, args.short)
            run_part(PARTS[name], context)
        except Failure as failure:
            report(f"{name}: FAILED: {failure}\nThe logs remain in {root}")
            return 1
        shutil.rmtree(root)
        report(f"{name}: passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
