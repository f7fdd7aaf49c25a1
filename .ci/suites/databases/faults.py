"""The faults. Each function injects one, waits for evidence of its effect, and heals it."""

import errno
import os
import random
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

from ..harness.cluster import MIB
from ..harness.process import Failure, detach, freeze, kill, spawn, until, wait
from .cluster import SHAPE, Cluster
from .mount import DIRECTORY, TIMEOUT, Mount
from .postgres import Postgres
from .sql import POSTGRES
from .workload import Workload

SHORT_OUTAGE = TIMEOUT / 4
COMMITS_OVER_QUOTA = 12  # more than fit in a page


@dataclass
class Fixture:
    cluster: Cluster
    mount: Mount
    postgres: Postgres
    workload: Workload
    rng: random.Random


def await_error(mount: Mount, code: int, size: int) -> None:
    until(f"a write fails with {errno.errorcode[code]}", lambda: os.strerror(code) in mount.probe(size))


@contextmanager
def invisible_to_clients(workload: Workload) -> Iterator[None]:
    """Permits errors only if a busy machine has stretched the fault to the mount's timeout."""
    began = time.monotonic()
    workload.await_commits(1)  # every transaction in flight has now begun after `began`
    progress = workload.progress()
    yield
    workload.await_commits(1)
    if (errors := progress.all_errors()) and time.monotonic() - began < TIMEOUT:
        raise Failure(f"transactions failed before the mount's timeout: {errors}")


def quota(fixture: Fixture) -> None:
    """Uses a single backend. Under load, another one would see an error, and crash recovery would conceal any loss."""
    cluster, workload = fixture.cluster, fixture.workload
    workload.stop()
    workload.perform("burst", (POSTGRES,))  # creates the table's free space map, whose errors PostgreSQL notices
    fixture.postgres.execute("checkpoint")
    cluster.call("quota", "set", DIRECTORY, "--bytes", str(cluster.call("du", DIRECTORY)["bytes"]))
    workload.perform("burst", (POSTGRES,))
    fixture.postgres.await_idle()
    await_error(fixture.mount, errno.EDQUOT, 16 * MIB)
    cluster.call("quota", "clear", DIRECTORY)


def quota_under_load(fixture: Fixture) -> None:
    cluster, progress = fixture.cluster, fixture.workload.progress()
    usage: list[int] = []

    def is_exceeded() -> bool:
        # The databases also delete files, so the limit follows the usage down.
        usage.append(cluster.call("du", DIRECTORY)["bytes"])
        cluster.call("quota", "set", DIRECTORY, "--bytes", str(min(usage)))
        for writer in progress.writers:
            writer.supervise()
        # A mount that loses data may report nothing, so do not wait for an error from every writer.
        return (
            all(progress.errors(writer) or progress.commits(writer) >= COMMITS_OVER_QUOTA for writer in progress.writers)
            and bool(progress.all_errors())
            and os.strerror(errno.EDQUOT) in fixture.mount.probe(MIB)
        )

    until("the databases exceed the quota", is_exceeded, 1)
    cluster.call("quota", "clear", DIRECTORY)


def full_cluster(fixture: Fixture) -> None:
    cluster, progress = fixture.cluster, fixture.workload.progress()

    def is_full() -> bool:
        cluster.shrink_disks()  # repeatedly, because the cluster reclaims space
        # The probe also uses up the mount's open pack. With a short timeout, its error may be EIO instead of ENOSPC.
        return cluster.status()["health"] == "no-writes" and bool(fixture.mount.probe(MIB // 2))

    def is_noticed() -> bool:
        return progress.every_database_failed() or (is_full() and progress.every_database_failed(or_retries=True))

    until("the cluster is full", is_full)
    until("every database reports an error", is_noticed)
    cluster.restore_disks()


def short_outage(names: tuple[str, ...], fixture: Fixture) -> None:
    """Freezes the daemons, because a restart could take longer than the timeout."""
    daemons = [fixture.cluster.running[name] for name in names]
    with invisible_to_clients(fixture.workload):
        for daemon in daemons:
            freeze(daemon)
        probe = spawn(fixture.cluster.logs / "probe.log", *fixture.mount.probe_command())
        time.sleep(SHORT_OUTAGE)
        if probe.poll() == 0:
            raise Failure("fsync succeeded during the outage")
        for daemon in daemons:
            daemon.send_signal(signal.SIGCONT)
        wait(probe)


def long_outage(names: tuple[str, ...], fixture: Fixture) -> None:
    progress = fixture.workload.progress()
    for name in names:
        fixture.cluster.kill(name)
    end = time.monotonic() + TIMEOUT * fixture.rng.uniform(1.2, 2)
    if not fixture.mount.probe():
        raise Failure("fsync succeeded during the outage")
    # Not every database: cleaning up after a failed call can take several more timeouts.
    until("a database reports an error", lambda: time.monotonic() > end and progress.all_errors())
    for name in names:
        fixture.cluster.start(name)


def killed_leader(fixture: Fixture) -> None:
    cluster = fixture.cluster
    with invisible_to_clients(fixture.workload):
        leader = cluster.leader()
        cluster.kill(leader)
        until("another master leads", lambda: cluster.leader() != leader)
    cluster.start(leader)


def killed_mount(fixture: Fixture) -> None:
    progress = fixture.workload.progress()
    kill(fixture.mount.process)
    await_error(fixture.mount, errno.ENOTCONN, 1)
    until("every database reports an error", progress.every_database_failed)
    # Their descriptors and working directories refer to the dead mount.
    fixture.workload.stop(signal.SIGKILL)
    fixture.postgres.kill()
    detach(fixture.mount.point)
    fixture.mount.start()


def killed_database(fixture: Fixture) -> None:
    def recoveries() -> int:
        return (fixture.cluster.logs / "postgres.log").read_bytes().count(b"automatic recovery in progress")

    before = recoveries()
    for writer in fixture.rng.sample(fixture.workload.writers, len(fixture.workload.writers)):
        if writer.database != POSTGRES:
            until(f"{writer.name} is in a transaction", writer.ledger.is_in_transaction, 0.002)
            time.sleep(fixture.rng.uniform(0, 0.02))
            kill(writer.process)
    fixture.postgres.kill()
    fixture.postgres.execute("select")
    if recoveries() == before:
        raise Failure("PostgreSQL started without crash recovery")


FAULTS: dict[str, Callable[[Fixture], None]] = {
    "quota": quota,
    "quota-under-load": quota_under_load,
    "full-cluster": full_cluster,
    "short-chunkserver-outage": partial(short_outage, SHAPE.chunkservers),
    "long-chunkserver-outage": partial(long_outage, SHAPE.chunkservers),
    "short-master-outage": partial(short_outage, SHAPE.masters),
    "long-master-outage": partial(long_outage, SHAPE.masters),
    "killed-leader": killed_leader,
    "killed-mount": killed_mount,
    "killed-database": killed_database,
}
