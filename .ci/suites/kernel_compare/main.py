"""The command line, and the loop over seeds."""

import argparse
import itertools
import os
import shlex
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from ..harness import cluster as harness
from ..harness.process import Failure
from . import linux
from .cluster import Cluster
from .execution import Bench, Report
from .generation import Generator, choose_setup
from .program import MODES, VIEWS, Setup, Step
from .shrinking import shrink
from .text import parse_program
from .workers import Broken

DESCRIPTION = """Runs the same random programs on two mounts of one cluster and on a local directory, and compares the results.
Needs root and FUSE. See docs/internals/testing/kernel-comparison.md."""
# The local file system must support ACLs, file handles, ID mappings and overlays.
LOCAL_FILE_SYSTEM = "ext4"
FIRST_KERNEL_WITH_ID_MAPPINGS = (6, 12)


def read_program(path: str) -> tuple[Setup, list[Step]]:
    try:
        return parse_program(Path(path).read_text())
    except (OSError, ValueError) as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=DESCRIPTION)
    parser.add_argument("binaries", metavar="BIN_DIR", type=Path, help="Cairn's programs, such as target/debug")
    parser.add_argument("--seed", metavar="S", type=int, default=1, help="seed of the first program; each further one adds 1")
    parser.add_argument("--programs", metavar="N", type=int, help="stop after N programs (default: 100, unless --minutes is given)")
    parser.add_argument("--minutes", metavar="N", type=float, help="start no program after N minutes")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failure, and group failures by kind")
    parser.add_argument("--no-shrink", action="store_true", help="print failing programs in full")
    parser.add_argument("--mode", choices=[mode.name for mode in MODES], action="append", help="only seeds with this mode; repeatable")
    parser.add_argument("--view", choices=[view.name for view in VIEWS], action="append", help="only seeds with this view; repeatable")
    parser.add_argument("--replay", metavar="FILE", type=read_program, help="run a printed program instead of random ones")
    parser.add_argument("--verbose", action="store_true", help="also print the programs that pass, and how often each call failed")
    arguments = parser.parse_args()
    if arguments.programs is None and arguments.minutes is None:
        arguments.programs = 100
    if any(limit is not None and not limit > 0 for limit in (arguments.programs, arguments.minutes)):
        parser.error("--programs and --minutes must be greater than 0")
    if not (arguments.binaries / "cairn").is_file():
        parser.error(f"{arguments.binaries} has no cairn; run `cargo build -p bins`")
    if not any(is_selected(arguments, choose_setup(seed)) for seed in range(10_000)):
        parser.error("no program has such a mode and view on this kernel")
    return arguments


def kernel_has_id_mappings() -> bool:
    major, minor = os.uname().release.partition("-")[0].split(".")[:2]
    return (int(major), int(minor)) >= FIRST_KERNEL_WITH_ID_MAPPINGS


def is_selected(arguments: argparse.Namespace, setup: Setup) -> bool:
    if setup.view.has_id_mapping and not kernel_has_id_mappings():
        return False
    return setup.mode.name in (arguments.mode or [setup.mode.name]) and setup.view.name in (arguments.view or [setup.view.name])


def obstacle() -> str:
    if os.geteuid() != 0 or not os.access("/dev/fuse", os.W_OK):
        return "root and /dev/fuse"
    device = os.stat(tempfile.gettempdir()).st_dev
    mounts = [line.split() for line in Path("/proc/self/mountinfo").read_text().splitlines()]
    types = {words[words.index("-") + 1] for words in mounts if words[2] == f"{os.major(device)}:{os.minor(device)}"}
    return "" if LOCAL_FILE_SYSTEM in types else f"a TMPDIR on {LOCAL_FILE_SYSTEM}"


@contextmanager
def started_bench(binaries: Path) -> Iterator[Bench]:
    linux.isolate_mounts()
    os.umask(0o022)
    with ExitStack() as cleanup:
        root = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="kernel-compare-")))
        root.chmod(0o755)
        for name in ("local", "cairn"):
            (root / name).mkdir()
        # Durability is not under test, and syncs to a busy disk would take most of the time.
        linux.call("mount", "tmpfs", str(root / "cairn"), "tmpfs", 0, "mode=755")
        cleanup.callback(linux.call, "umount2", str(root / "cairn"), linux.MNT_FORCE_DETACH)
        cluster = Cluster(cleanup.enter_context(harness.Cluster(binaries, root / "cairn", harness.Dev())))
        cleanup.callback(cluster.stop)
        bench = Bench(cluster, root / "local")
        cleanup.callback(bench.stop)
        yield bench


def run_seed(bench: Bench, seed: int) -> Report:
    return bench.execute(choose_setup(seed), lambda state: Generator(seed, state).program())


def show(title: str, lines: list[str]) -> None:
    print(title, *lines, sep="\n    ", flush=True)


def replay(bench: Bench, setup: Setup, steps: list[Step]) -> bool:
    report = bench.execute(setup, lambda _: steps)
    verdict = f"fails: {report.difference.kind}" if report.difference else "passes"
    show(f"the program {verdict}; {len(report.history)} of its {len(steps)} steps have run", report.lines())
    return not report.difference


def run_programs(bench: Bench, arguments: argparse.Namespace) -> bool:
    """Returns whether all programs have passed."""
    start = time.monotonic()
    failures: dict[str, list[int]] = {}
    programs = 0
    steps = 0
    seeds = (seed for seed in itertools.count(arguments.seed) if is_selected(arguments, choose_setup(seed)))
    for seed in itertools.islice(seeds, arguments.programs):
        report = run_seed(bench, seed)
        programs += 1
        steps += len(report.history)
        if report.difference:
            kind = f"{report.difference.kind} ({report.setup.view.name})"
            failures.setdefault(kind, []).append(seed)
            if len(failures[kind]) == 1:
                print(f"seed {seed} fails after {time.monotonic() - start:.0f} s: {kind}", flush=True)
                shrunk = report if arguments.no_shrink else shrink(bench, report)
                command = shlex.join([sys.argv[0], str(arguments.binaries), "--seed", str(seed), "--programs", "1"])
                show(f"  {len(shrunk.history)} of its {len(report.history)} steps, with the local results:", [*shrunk.lines(), f"replay: {command}"])
            if not arguments.keep_going:
                break
        elif arguments.verbose:
            show(f"seed {seed} passes", report.lines())
        if arguments.minutes and time.monotonic() - start > 60 * arguments.minutes:
            break
    if arguments.verbose:
        calls = sorted({call for call, _ in bench.results})
        show("calls", [f"{call}: {bench.results[call, False]} succeeded, {bench.results[call, True]} failed" for call in calls])
    failed = sum(map(len, failures.values()))
    groups = [f"{len(group)} x {kind}: seeds {' '.join(map(str, group[:8]))}" for kind, group in sorted(failures.items())]
    show(f"{programs} programs with {steps} steps in {time.monotonic() - start:.0f} s; {failed} failed", groups)
    return not failures


def main() -> int:
    arguments = parse_arguments()
    if missing := obstacle():
        print(f"skipped: the comparison needs {missing}")
        return 0
    if not kernel_has_id_mappings():
        print("skipped: programs with an ID mapping, which this kernel lacks for FUSE")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        with started_bench(arguments.binaries.resolve()) as bench:
            has_passed = replay(bench, *arguments.replay) if arguments.replay else run_programs(bench, arguments)
            bench.cluster.unmount_all()
    except (Broken, Failure) as error:
        print(f"failed: {error}")
        return 1
    return 0 if has_passed else 1
