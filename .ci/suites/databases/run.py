"""The course of a run: setup, faults with a check after each, the final check, and cleanup."""

import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from ..harness.cluster import MIB
from ..harness.process import (
    Failure,
    detach,
    isolate,
    kill_descendants,
    processor_seconds,
    run,
)
from .cluster import Cluster
from .faults import FAULTS, Fixture
from .mount import DIRECTORY, Mount
from .postgres import Postgres, install
from .workload import Workload

CALM_COMMITS = 8  # per writer, between the faults of a timed run
PROCESSOR_SHARE = 1 / 3  # of one core, in a timed run
MAX_REST = 60  # seconds
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def report(message: str) -> None:
    print(time.strftime("%H:%M:%S", time.gmtime()), message, flush=True)


def schedule(faults: list[str], minutes: float, seed: int) -> Iterator[str]:
    if not minutes:
        yield from faults
        return
    rng, end = random.Random(seed), time.monotonic() + 60 * minutes
    while True:
        for fault in rng.sample(faults, len(faults)):
            yield fault
            if time.monotonic() > end:
                return


def recover_and_verify(fixture: Fixture) -> None:
    fixture.cluster.await_ready()
    fixture.mount.await_writable()
    fixture.workload.stop()
    fixture.workload.perform("verify")
    fixture.postgres.amcheck("--schema=public")


def rest(began: float) -> None:
    """Idles until the run's average load has fallen to its share."""
    end = time.monotonic() + MAX_REST
    while time.monotonic() < min(end, began + processor_seconds() / PROCESSOR_SHARE):
        time.sleep(1)


def verify_through_fresh_mount(fixture: Fixture) -> None:
    fixture.workload.stop()
    fixture.postgres.stop()
    fixture.mount.stop()
    fixture.mount.start()
    fixture.postgres.verify_checksums()
    fixture.workload.perform("verify")
    fixture.postgres.amcheck()
    fixture.postgres.stop()
    fixture.mount.stop()
    fixture.cluster.check_running()


def exercise(fixture: Fixture, faults: Iterator[str], is_timed: bool) -> None:
    workload = fixture.workload
    total, began = workload.progress(), time.monotonic()
    fixture.cluster.create()
    fixture.cluster.call("mkdir", DIRECTORY)
    fixture.mount.start()
    report("creating the databases")
    template = fixture.postgres.create_template()
    run(*fixture.cluster.client, "put", "--recursive", "--preserve", template, f"{DIRECTORY}/{fixture.postgres.data.name}")
    workload.perform("create")
    workload.start()
    for fault in faults:
        if is_timed:
            workload.await_commits(CALM_COMMITS)
        report(fault)
        progress = workload.progress()
        FAULTS[fault](fixture)
        report("  healed")
        recover_and_verify(fixture)
        report(f"  verified: {progress}, {fixture.cluster.used_bytes() // MIB} MiB on the fullest disk")
        if is_timed:
            rest(began)
        workload.start()
    report("verifying through a fresh mount")
    verify_through_fresh_mount(fixture)
    report(f"passed: {total}, no commit lost, {processor_seconds():.0f} processor seconds")


def set_environment(root: Path, logs: Path) -> None:
    """Keeps the machine's own settings and clusters out of the run."""
    for name in list(os.environ):
        if name.startswith(("CAIRN_", "PG")):
            del os.environ[name]
    os.environ.update(
        PYTHONPATH=str(Path(__file__).parents[2]),  # for the database clients
        CAIRN_CONFIG=str(root / "client.yaml"),  # the cluster writes it
        XDG_CONFIG_HOME=str(root / "config"),
        XDG_CACHE_HOME=str(root / "cache"),
        XDG_STATE_HOME=str(logs),  # for rescue directories
        LC_ALL="C",
        TZ="UTC",
    )


def clean_up(cluster: Cluster, mount: Mount) -> None:
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    detach(mount.point)
    kill_descendants()
    for path in (mount.point, *cluster.disks):  # a mount that was starting may have attached itself meanwhile
        detach(path)
    shutil.rmtree(cluster.root)


def run_in_temporary_directory(programs: Path, postgres_programs: Path, faults: list[str], minutes: float, seed: int) -> None:
    logs = Path(tempfile.mkdtemp(prefix="cairn-databases-")).resolve()
    os.umask(0o022)
    logs.chmod(0o755)  # PostgreSQL does not run as root
    root = logs / "run"
    root.mkdir()
    set_environment(root, logs)
    cluster = Cluster(programs, root, logs)
    mount = Mount(cluster)
    postgres = Postgres(postgres_programs, mount.directory / "postgres", root / "sockets", logs)
    workload = Workload(postgres, mount.directory, logs, seed)
    try:
        report(f"starting a cluster in {logs}, with seed {seed}")
        fixture = Fixture(cluster, mount, postgres, workload, random.Random(seed))
        exercise(fixture, schedule(faults, minutes, seed), is_timed=minutes > 0)
    except BaseException:
        for log in filter(Path.exists, (logs / "mount.log", logs / "postgres.log")):
            print(f"--- end of {log.name}", *log.read_text(errors="replace").splitlines()[-10:], sep="\n")
        report(f"the logs and ledgers remain in {logs}")
        raise
    finally:
        clean_up(cluster, mount)
    shutil.rmtree(logs)


def main(programs: Path, faults: list[str], minutes: float, seed: int) -> int:
    if os.geteuid() != 0:
        print("skipped: the database stage needs root")
        return 0
    try:
        os.close(os.open("/dev/fuse", os.O_RDWR))
        isolate()
    except OSError as error:
        print(f"skipped: the database stage needs /dev/fuse and the permission to mount: {error}")
        return 0
    for number in STOP_SIGNALS:
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    try:
        run_in_temporary_directory(programs, install(), faults, minutes, seed)
    except Failure as failure:
        report(f"FAILED: {failure}")
        return 1
    return 0
