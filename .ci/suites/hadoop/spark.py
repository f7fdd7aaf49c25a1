"""Runs Spark as a standalone cluster whose two workers share their hosts with two of six chunkservers."""

import json
import re
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ..harness import process
from ..harness.cluster import MIB, Cluster, Daemons
from ..harness.process import require, until
from . import spark_jobs as jobs
from .context import Context, report
from .spark_processes import Driver, result_of, standalone

# With three replicas, a reader that ignored their locations would get a sixth of its bytes from its own host.
HOSTS = tuple(f"127.0.0.{number}" for number in range(2, 8))
WORKER_HOSTS = HOSTS[:2]
MIN_LOCAL_SHARE = 0.9
MAX_SCANS = 10
TABLE = "cairn://lake/table"
ROWS_PER_TASK = 500_000  # four files of 1.5 MiB, which are too large for a pack
SETTINGS = {
    "spark.executor.memory": "1g",
    # The connector must hide the faults without the help of Spark's retries.
    "spark.task.maxFailures": "1",
    # Each file gets its own task. On a busy machine, a task waits for its host instead of moving to another.
    "spark.sql.files.openCostInBytes": "128m",
    "spark.locality.wait": "10s",
}
HIVE_SETTINGS = {
    "spark.sql.catalogImplementation": "hive",
    "spark.sql.warehouse.dir": "cairn://lake/warehouse",
    "spark.hadoop.hive.exec.dynamic.partition.mode": "nonstrict",
    "spark.hadoop.javax.jdo.option.ConnectionURL": "jdbc:derby:memory:metastore;create=true",
}


def run(context: Context) -> None:
    tasks = 2 if context.is_short else 4
    with deployment(context, "insecure", Daemons(racks=("",) * len(HOSTS), hosts=HOSTS)) as (cluster, driver):
        check_locality(cluster, driver, tasks)
        check_workloads(context, cluster, driver, tasks)
    if context.is_short:
        return
    with deployment(context, "secure", Daemons(3, ("",) * len(HOSTS), hosts=HOSTS, is_secure=True)) as (cluster, driver):
        check_locality(cluster, driver, tasks)
        kill_during_job(cluster, driver, tasks)
        check_workloads(context, cluster, driver, tasks)


@contextmanager
def deployment(context: Context, name: str, shape: Daemons) -> Iterator[tuple[Cluster, Driver]]:
    root = context.root / name
    root.mkdir()
    with Cluster(context.programs, root, shape) as cluster, standalone(context, cluster, WORKER_HOSTS) as master:
        settings = SETTINGS | {"spark.master": master}
        if not context.is_short:
            settings |= HIVE_SETTINGS | {"spark.hadoop.hive.exec.scratchdir": str(root / "hive")}
        with Driver(context, cluster, settings) as driver:
            driver.call(jobs.await_executors, len(WORKER_HOSTS))
            report(f"spark: the {name} cluster has started")
            yield cluster, driver


def check_locality(cluster: Cluster, driver: Driver, tasks: int) -> None:
    driver.call(jobs.write_table, TABLE, tasks * ROWS_PER_TASK, tasks)
    # On a busy machine, a slow read is hedged, and a waiting task moves. Without locality, every scan would fail.
    is_local = any(measure_locality(cluster, driver, tasks) >= MIN_LOCAL_SHARE for _ in range(MAX_SCANS))
    require(is_local, f"too few tasks or bytes were local in each of {MAX_SCANS} scans")


def measure_locality(cluster: Cluster, driver: Driver, tasks: int) -> float:
    """Scans the table, and returns the local share of its tasks or of its bytes, whichever is lower."""
    stored = sum(file["length"] for file in files(cluster, "/lake/table"))
    before = served_bytes(cluster)
    scan = driver.call(jobs.scan_table, TABLE, tasks * ROWS_PER_TASK)
    consumed = sum(task.read_bytes for task in scan)
    require(consumed >= MIN_LOCAL_SHARE * stored, f"Spark counted {consumed} bytes for a table of {stored}")
    # A chunkserver's metrics may lag behind its replies.
    until("the chunkservers have counted the scan", lambda: (served_bytes(cluster) - before).total() >= min(stored, consumed))
    served = served_bytes(cluster) - before
    # What a chunkserver served beyond the needs of its own host's tasks does not count as local.
    local_bytes = sum(min(served[host], sum(task.read_bytes for task in scan if task.host == host)) for host in WORKER_HOSTS)
    local_tasks = sum(task.locality == "NODE_LOCAL" for task in scan)
    report(f"spark: {local_tasks} of {len(scan)} tasks and {local_bytes / served.total():.1%} of {served.total() / MIB:.1f} MiB were local")
    require({task.host for task in scan} == set(WORKER_HOSTS), f"a worker took no part in the scan: {scan}")
    return min(local_tasks / len(scan), local_bytes / served.total())


def served_bytes(cluster: Cluster) -> Counter[str]:
    """Returns what the chunkserver of each host has sent to readers."""
    assert isinstance(cluster.shape, Daemons)
    served: Counter[str] = Counter()
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for name, host in zip(cluster.shape.chunkservers, HOSTS, strict=True):
        address = (cluster.root / f"{name}.ports").read_text().partition("http=")[2].strip()
        with without_proxy.open(f"http://{address}/metrics", timeout=process.DEADLINE) as response:
            values = re.findall(r"(?m)^cairn_chunkserver_read_bytes_total\S* (\d+)$", response.read().decode())
        served[host] = sum(map(int, values))
    return served


def files(cluster: Cluster, directory: str) -> list[Any]:
    listing = process.run(*cluster.client, "--json", "find", directory, "-type", "f", environment=cluster.environment)
    return [json.loads(line) for line in listing.splitlines()]


def kill_during_job(cluster: Cluster, driver: Driver, tasks: int) -> None:
    """Kills the chunkserver of one worker, and the leader. Both stay down."""
    stop = cluster.root / "stop"
    leader = cluster.leader()
    job = driver.submit(jobs.rewrite_until, "cairn://lake/rewritten", tasks * ROWS_PER_TASK, tasks, stop)
    until("the job writes files", lambda: job.done() or files(cluster, "/lake/rewritten/_temporary"), 0.05)
    cluster.kill("chunkserver-1")
    cluster.kill(leader)
    stop.touch()
    result_of(job)
    report(f"spark: a job survived the loss of chunkserver-1 and of the leader, {leader}")


def check_workloads(context: Context, cluster: Cluster, driver: Driver, tasks: int) -> None:
    driver.call(jobs.overwrite_partitions, TABLE, tasks * ROWS_PER_TASK)
    report("spark: a dynamic overwrite replaced only its partitions")
    driver.call(jobs.restart_stream, "cairn://lake/stream")
    report("spark: a stateful stream continued from its checkpoint")
    if not context.is_short:
        driver.call(jobs.use_hive_table)
        partitions = {file["path"].split("/")[4] for file in files(cluster, "/lake/warehouse/events")}
        require(partitions == {"part=0", "part=1", "part=2"}, f"the Hive table's directory has {partitions}")
        report("spark: a Hive table was written, overwritten and renamed")
    check_sealed(cluster)


def check_sealed(cluster: Cluster) -> None:
    """Only packs may stay open, which hold the small files of many writers. A large file has a checksum once it is sealed."""
    written = files(cluster, "/lake")
    unsealed = [file["path"] for file in written if file["growing"] or (file["length"] >= MIB and file["crc32"] is None)]
    require(not unsealed, f"these files have an open chunk: {unsealed}")
    report(f"spark: none of {len(written)} files has an open chunk")
